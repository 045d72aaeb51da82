//! `nsn-node live`: takes the stream of an encoder, and sends it to a super-node.
//!
//! ```text
//!  encoder ─ RTMP ─▶ ingest ─ frames ─▶ studio ─ parts ─▶ outbox ◀─ uplink ◀─ Follow, Get ─ super-node
//!                                         ├─ conversions, ffmpeg ─────┤
//!                                         └─ ended streams ─▶ films ─┘
//! ```
//!
//! The decisions are in [`nsn_live`].

mod controls;
mod conversions;
mod ffmpeg;
mod films;
mod ingest;
mod key;
mod outbox;
mod part_log;
mod quality;
mod recording;
mod registration;
mod show;
mod studio;
mod uplink;

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use nsn_relay::client::Address;
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use self::{
    controls::{EndRequests, Shutdown},
    films::Films,
    ingest::Input,
    key::LiveKey,
    outbox::Outbox,
    registration::{Registration, parse_link},
    show::{FilmMode, ShowArgs},
    studio::Studio,
    uplink::Uplink,
};
use crate::{
    Error,
    content::steps::Capability,
    content::{Registrar, addresses_of, parse_title},
    disk::free_bytes,
    print_remark,
    rpc::ClientArgs,
    site,
    text::{escape, size},
};

/// Time for the node at --rpc to name its pages.
const SITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The last line of the greeting. Without this option, x264 holds frames back for about a second.
const ENCODER_ADVICE: &str = "for the shortest delay, tune x264 for zerolatency (OBS: Settings, Output, Advanced, \
                              Tune; ffmpeg: -tune zerolatency)";

/// `nsn-node live`.
#[derive(Debug, Args)]
pub struct Command {
    /// Key file of your account. Needed the first time, to create the channel and its live key.
    ///
    /// Later, the live key is enough, unless you use --name or --register-title.
    #[arg(
        long = "account-key-file",
        visible_aliases = ["account", "key-file"],
        value_name = "FILE"
    )]
    account: Option<PathBuf>,

    /// File of the live key, which signs the streams and can do nothing else.
    #[arg(
        long = "live-key-file",
        visible_alias = "key",
        value_name = "FILE",
        default_value = "live.key"
    )]
    key: PathBuf,

    /// Name of the channel, at most 64 bytes [default: unchanged, or made from the account's
    /// address for a new channel].
    #[arg(long, value_name = "TEXT", value_parser = parse_title, requires = "account")]
    name: Option<String>,

    #[command(flatten)]
    show: ShowArgs,

    /// Send the stream to this super-node, given as `/ip4/IP/udp/9003/quic-v1/p2p/PEER_ID`
    /// [default: the node at --rpc].
    ///
    /// The super-node must accept your channel. Repeat the option for failover: if a super-node
    /// fails, the next takes over.
    #[arg(long, value_name = "MULTIADDR")]
    to: Vec<Address>,

    /// Address on which to listen for the encoder (RTMP). If other machines can reach the address,
    /// you must also set a stream key.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:1935")]
    listen: SocketAddr,

    /// Stream key (password) that the encoder must send. RTMP does not encrypt it [default: any key
    /// is accepted].
    #[arg(long, value_name = "TEXT")]
    stream_key: Option<String>,

    /// File with the stream key. A missing file is created with a random key.
    #[arg(long, value_name = "FILE", conflicts_with = "stream_key")]
    stream_key_file: Option<PathBuf>,

    /// Folder for recordings. A recording is deleted once the super-node has its film.
    #[arg(long, value_name = "FOLDER", default_value = "live")]
    folder: PathBuf,

    /// Register each film under this title, and pay storage nodes to keep 3 copies for 52 weeks.
    /// Needs --account-key-file.
    ///
    /// `{date}` in the title stands for the start of the stream.
    #[arg(
        long = "register-title",
        visible_alias = "register",
        value_name = "TITLE",
        value_parser = parse_title,
        requires = "account"
    )]
    register: Option<String>,

    /// Give each registered film a permanent link with this name. Needs --register-title.
    ///
    /// `{date}` in the name stands for the start of the stream. Without it, each film replaces the
    /// one before.
    #[arg(long, value_name = "NAME", value_parser = parse_link, requires = "register")]
    register_link: Option<String>,

    #[command(flatten)]
    node: ClientArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let file_key = self.stream_key_file.as_deref().map(key::stream_key).transpose()?;
        let stream_key = file_key.clone().or_else(|| self.stream_key.clone());
        if !self.listen.ip().is_loopback() && stream_key.is_none() {
            return Err(Error::Argument(
                "anybody who reaches --listen could stream as you: add --stream-key-file stream.key".into(),
            ));
        }
        self.check_film_mode()?;
        if self.show.qualities.as_ref().is_some_and(|list| !list.sides.is_empty()) {
            ffmpeg::check().await?;
        }
        if self.show.film == FilmMode::Convert {
            Capability::Encoding.require(tokio::process::Command::new("ffmpeg")).await?;
        }

        let (listen, inputs) = ingest::listen(self.listen, stream_key).map_err(|error| {
            Error::Argument(format!(
                "cannot listen on {}: {error}; choose another address with --listen",
                self.listen
            ))
        })?;

        let outbox = Arc::new(Outbox::new(self.live_key().await?));
        let films = Films {
            outbox: Arc::clone(&outbox),
            registration: self.registration().await?,
            node: self.node.clone(),
        };
        let mut uplink = Uplink::new(Arc::clone(&outbox), self.to.clone(), self.node.clone());
        uplink.check().await?;

        let site = timeout(SITE_TIMEOUT, self.site()).await.ok().flatten();
        let site = escape(site.as_deref().unwrap_or("https://RELAY"));
        let server = format!("rtmp://{}/live", reachable(listen));
        let mut greeting =
            format!("waiting for the encoder at {server} (OBS: Settings, Stream, Custom)\n");
        if let Some(key) = file_key {
            greeting += &format!("its stream key is {key}; as one address: {server}/{key}\n");
        }
        greeting += &format!("viewers open {site}/channel/{}\n", outbox.key.account);
        greeting += ENCODER_ADVICE;
        self.stream(inputs, uplink, films, &greeting).await
    }

    fn check_film_mode(&self) -> Result<(), Error> {
        let fault = match self.show.film {
            FilmMode::Keep | FilmMode::None if self.register.is_some() => {
                "--register-title needs --film publish or --film convert"
            }
            FilmMode::Convert if self.register.is_none() => "--film convert needs --register-title",
            _ => return Ok(()),
        };
        Err(Error::Argument(fault.into()))
    }

    /// Streams until a signal, and finishes the films. Those that cannot wait are left to the next start.
    async fn stream(
        &self,
        inputs: mpsc::Receiver<Input>,
        uplink: Uplink,
        films: Films,
        greeting: &str,
    ) -> Result<(), Error> {
        let outbox = Arc::clone(&films.outbox);
        let folder = self.folder.display().to_string();
        let (ended, queue) = mpsc::unbounded_channel();
        let studio = Studio::open(
            Arc::clone(&outbox),
            self.folder.clone(),
            self.show.clone(),
            self.node.clone(),
            ended,
        );
        let studio = studio.map_err(|source| Error::File { path: folder.clone(), source })?;

        let shutdown = Shutdown::new()?;
        let end_requests = EndRequests::new()?;
        print_remark(greeting);

        // A task of its own, so that nothing else holds the recording up.
        let stop = CancellationToken::new();
        let recording = tokio::spawn(studio.run(inputs, end_requests, stop.clone()));
        let result = tokio::select! {
            finished = Box::pin(films.run(queue)) => finished,
            error = Box::pin(uplink.run()) => Err(error),
            () = shutdown.deadline(&stop) => {
                Err(Error::Interrupted(format!("run the command again to finish the recordings in {folder}")))
            }
        };

        stop.cancel();
        recording.await.map_err(std::io::Error::from)??;
        if outbox.unwritten_len() > 0 {
            print_remark(format_args!(
                "the last {} are lost, since the disk is full",
                size(outbox.unwritten_len())
            ));
        }
        result
    }

    /// The live key. Once it exists, the command starts without the node too.
    async fn live_key(&self) -> Result<LiveKey, Error> {
        let exists = self.key.exists();
        let Some(account) = &self.account else {
            if !exists && self.to.is_empty() {
                // Scripts tell a missing node by the exit status.
                addresses_of(&self.node.rpc()?).await?;
            }
            return LiveKey::read(&self.key);
        };

        match LiveKey::set_up(&self.key, account, self.name.as_deref(), &self.node).await {
            Err(Error::Unreachable { url, .. }) if exists => {
                print_remark(format_args!(
                    "the node at {url} does not answer, so the channel stays as it is"
                ));
                LiveKey::read(&self.key)
            }
            key => key,
        }
    }

    /// How films are registered. Fails if the chain says that none could be.
    async fn registration(&self) -> Result<Option<Registration>, Error> {
        let Some((account, title)) = self.account.clone().zip(self.register.clone()) else {
            return Ok(None);
        };
        match async { Registrar::with_defaults(&account, &self.node).await?.checked().await }.await
        {
            Ok(_) | Err(Error::Unreachable { .. }) => Ok(Some(Registration {
                account,
                title,
                link: self.register_link.clone(),
                folder: self.folder.clone(),
                node: self.node.clone(),
            })),
            Err(error) => Err(error),
        }
    }

    /// The address of the pages of the node at --rpc.
    async fn site(&self) -> Option<String> {
        site::of_channel(&self.node.rpc().ok()?).await
    }
}

/// The address under which other machines reach a socket.
fn reachable(listen: SocketAddr) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }
    let source = nsn_base::uplink::Uplink::read().source(nsn_base::uplink::Family::of(listen.ip()));
    SocketAddr::new(source.unwrap_or(listen.ip()), listen.port())
}
