//! `nsn-node live`: takes the stream of an encoder, and sends it to a super-node.
//!
//! ```text
//!  encoder ─ RTMP ─▶ ingest ─ frames ─▶ stream ─ parts ─▶ recording (on disk)
//!                                         └─ head ─▶ sender ◀─ Follow, Get ─ super-node
//! ```

mod ingest;
mod key;
mod recording;
mod sender;
mod stream;

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use clap::Args;
use jsonrpsee::rpc_params;
use nsn_relay::client::Address;
use serde_json::Value;

use self::{key::LiveKey, sender::Sender, stream::Streamer};
use crate::{
    Error,
    content::{Interrupt, Registrar, addresses_of, parse_title},
    print_remark,
    rpc::ClientArgs,
};

/// `nsn-node live`.
#[derive(Debug, Args)]
pub struct Command {
    /// Key file of the channel's account. With it, the live key and the channel are created if they are missing.
    /// Later, the live key is enough.
    #[arg(long, visible_alias = "key-file", value_name = "FILE")]
    account: Option<PathBuf>,

    /// File of the live key, which signs the streams and can do nothing else.
    #[arg(long, value_name = "FILE", default_value = "live.key")]
    key: PathBuf,

    /// Name of the channel, at most 64 bytes [default: the present one, or one from the account's address].
    #[arg(long, value_name = "TEXT", value_parser = parse_title, requires = "account")]
    name: Option<String>,

    /// Shard service of a super-node that accepts the channel, with `/p2p/PEER_ID`. Can be repeated: if one
    /// fails, the next takes over [default: that of the node at --rpc].
    #[arg(long, value_name = "MULTIADDR")]
    to: Vec<Address>,

    /// Address at which the encoder connects. One that other machines reach needs --stream-key.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:1935")]
    listen: SocketAddr,

    /// Stream key that the encoder must name. RTMP does not encrypt it [default: any].
    #[arg(long, value_name = "TEXT")]
    stream_key: Option<String>,

    /// Folder for the recording of a stream. That is deleted when the super-node has the film.
    #[arg(long, value_name = "FOLDER", default_value = "live")]
    folder: PathBuf,

    /// Register each film under this title with the account, for 3 copies and 52 weeks, so that storage nodes
    /// keep it.
    #[arg(long, value_name = "TITLE", value_parser = parse_title, requires = "account")]
    register: Option<String>,

    #[command(flatten)]
    node: ClientArgs,
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        if !self.listen.ip().is_loopback() && self.stream_key.is_none() {
            return Err(Error::Argument(
                "anybody who reaches --listen could stream as you: add --stream-key".into(),
            ));
        }
        let (listen, inputs) =
            ingest::listen(self.listen, self.stream_key.clone()).map_err(|error| {
                Error::Argument(format!(
                    "cannot listen on {}: {error}; choose another address with --listen",
                    self.listen
                ))
            })?;
        let nodes = if self.to.is_empty() { self.local_node().await? } else { self.to.clone() };
        let key = match &self.account {
            Some(account) => {
                LiveKey::set_up(&self.key, account, self.name.as_deref(), &self.node).await?
            }
            None => LiveKey::read(&self.key)?,
        };
        let registrar = match self.account.as_ref().zip(self.register.clone()) {
            Some((account, title)) => {
                Some((Registrar::with_defaults(account, &self.node).await?.checked().await?, title))
            }
            None => None,
        };
        let (address, sender) = (key.account.to_string(), Arc::new(Sender::new(key, nodes)));
        sender.check().await?;
        print_remark(format_args!(
            "waiting for the encoder at rtmp://{listen}/live (OBS: Settings, Stream, Custom)"
        ));
        let site = self.site().await.unwrap_or_else(|| "https://RELAY".into());
        print_remark(format_args!("viewers open {site}/channel/{address}"));
        let streamer =
            Streamer::new(Arc::clone(&sender), self.folder.clone(), registrar, self.node.clone());
        tokio::select! {
            ended = Box::pin(streamer.run(inputs, Interrupt::new()?)) => ended,
            error = sender.send() => Err(error),
        }
    }

    async fn local_node(&self) -> Result<Vec<Address>, Error> {
        let mut addresses = addresses_of(&self.node.rpc()?).await?;
        addresses.truncate(1);
        if addresses.is_empty() {
            return Err(Error::Argument(
                "the node serves no shards: name a super-node with --to".into(),
            ));
        }
        Ok(addresses)
    }

    /// The address of the pages of the node at --rpc.
    async fn site(&self) -> Option<String> {
        let status: Value =
            self.node.rpc().ok()?.request("relay_v1_status", rpc_params![]).await.ok()?;
        let addr: SocketAddr = status.get("http")?.get("http")?.as_str()?.parse().ok()?;
        Some(if addr.ip().is_unspecified() {
            format!("http://127.0.0.1:{}", addr.port())
        } else {
            format!("http://{addr}")
        })
    }
}
