//! The work on one revision of a link, from its original to the link on the chain.

use std::path::{Path, PathBuf};

use nsn_relay::{
    BlobId, ContentId,
    client::ViewError,
    offer::LocalContent,
    wire::{Code, ExchangeError},
};
use nsn_runtime::{Balance, catalogue::State};
use nsn_upload::{Link, Report, Stage};
use serde_json::json;
use tokio::time::timeout;

use super::{POLL_INTERVAL, Worker, node::revision, packing::FILM};
use crate::{
    Error,
    catalogue::{self, Terms},
    content::{
        Entry, link,
        steps::{FilmBytes, offer, registered_title},
    },
    progress::Bar,
    tx::Chain,
    upload::funds::Funds,
};

/// The failure of a film that root has taken down, or that the operator has retired by hand.
const WITHDRAWN: &str = "The film was withdrawn from the network.";

/// A revision of a link that waits for its finished film.
pub(super) struct Job<'a> {
    pub(super) worker: &'a Worker<'a>,
    pub(super) link: Link,
    /// `LINK.REVISION`. It is part of the film's media type, so no other upload gets the same id.
    pub(super) name: String,
    pub(super) folder: PathBuf,
}

/// Why a job ends early.
enum Stop {
    /// The uploader has removed or changed the film.
    Outdated,
    /// Another attempt would fail too. The sentence is for the uploader.
    Failed(&'static str),
    /// Another attempt may succeed.
    Delayed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error {
            Error::Relay(ViewError::Exchange(ExchangeError::Refused {
                code: Code::NotFound,
                ..
            })) => Self::Failed("The node has lost this film, or withholds it."),
            error => Self::Delayed(error),
        }
    }
}

impl<'a> Job<'a> {
    pub(super) fn new(worker: &'a Worker<'a>, link: Link) -> Self {
        let name = format!("{}.{}", link.name, revision(&link));
        Self { worker, link, folder: worker.folder.of_job(&name), name }
    }

    /// Does the work, and tells the node and the operator how it has ended. Fails if it has to be tried again.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let node = &self.worker.node;
        match Box::pin(self.publish()).await {
            Ok(()) => Ok(()),
            Err(Stop::Outdated) => {
                self.print("cancelled", "cancelled, since the film was removed or changed");
                Ok(())
            }
            Err(Stop::Failed(message)) => {
                self.print("failed", message);
                node.report(&self.link, Report::Failed { message: message.into() }).await.map(drop)
            }
            Err(Stop::Delayed(error)) => {
                self.print("delayed", &format!("trying again later: {error}"));
                // The error may name paths and addresses.
                let message =
                    "A problem at the node delays this film. Tell its operator if this lasts."
                        .into();
                node.report(&self.link, Report::Delayed { message }).await?;
                Err(error)
            }
        }
    }

    async fn publish(&self) -> Result<(), Stop> {
        if self.adopt_linked_film().await? {
            self.print("done", "done, since the chain has its film already");
            return Ok(());
        }

        self.print("packing", "making the film");
        let packed = self.step(Stage::Converting, async |bar| Ok(self.pack(bar).await?)).await?;

        let bytes = FilmBytes::of_file(&self.folder.join(FILM), packed.media_type)?;
        let registering = async |bar: &mut Bar| {
            let content = bytes.identify(&format!("v={}", self.name), bar).await?;
            self.register(&content, bar).await.map(|copies| (content, copies))
        };
        let (content, wanted) = self.step(Stage::Registering, registering).await?;
        let content_id = content.id();

        self.print("copying", "copying it to storage nodes");
        let copying = async |bar: &mut Bar| {
            let delivery = offer(&self.worker.node.rpc, &content, wanted, bar).await?;
            self.set_link(content_id).await.map(|()| delivery)
        };
        let delivery = self.step(Stage::Copying, copying).await?;

        let copies = delivery.copies;
        let message = packed.notes.join(" ");
        self.report(Report::Done { content_id, copies, message: message.clone() }).await?;

        let outcome = delivery.shortfall.unwrap_or_else(|| format!("{copies} copies"));
        self.print("done", format!("done, {outcome}. {message}").trim_end());
        Ok(())
    }

    /// Tells the node of a film that the link has on the chain, if the node has forgotten it in a restore. Returns
    /// whether that film is of this revision or a later one.
    async fn adopt_linked_film(&self) -> Result<bool, Stop> {
        let Worker { args, account, node, .. } = self.worker;
        let chain = Chain::connect(&args.node.rpc_url).await?;
        let Some(linked) = link::read(&chain, &account.id, &self.link.name).await? else {
            return Ok(false);
        };

        let content_id = ContentId(BlobId(linked.target.content));
        let is_known = self.link.finished_ids().any(|id| id == content_id);
        let copies = match catalogue::content(&chain, content_id).await? {
            Some(it) if it.state == State::TakenDown => return Err(Stop::Failed(WITHDRAWN)),
            Some(it) if it.state == State::Active && !is_known => it.copies,
            _ => return Ok(false),
        };

        chain.require_current()?;
        let manifest = node.manifest(content_id).await.map_err(Stop::Delayed)?;
        let linked_revision =
            manifest.media_type().rsplit('.').next().and_then(|it| it.parse().ok());
        let is_current = linked_revision >= Some(revision(&self.link));
        let report = match is_current {
            true => Report::Done { content_id, copies, message: String::new() },
            false => Report::Registering { content_id },
        };
        self.report(report).await.map(|_| is_current)
    }

    /// Pays for a film, unless an earlier attempt has. Returns the number of its copies.
    async fn register(&self, content: &LocalContent, bar: &mut Bar) -> Result<u8, Stop> {
        let turn = self.worker.account.take_turn().await?;
        let registrar = &turn.registrar;
        let known = catalogue::content(&registrar.chain, content.id()).await?;
        match &known {
            Some(it) if matches!(it.state, State::Retired | State::TakenDown) => {
                return Err(Stop::Failed(WITHDRAWN));
            }
            Some(it) if it.publisher != self.worker.account.id => {
                return Err(Stop::Failed(
                    "Another account has registered this film: upload it again.",
                ));
            }
            Some(_) => {}
            None => {
                turn.require_balance(self.price(&registrar.chain, content.len()).await?).await?
            }
        }

        // Within the turn, so that a retirement either prevents the payment or follows it.
        let link = self.report(Report::Registering { content_id: content.id() }).await?;
        if let Some(known) = known.filter(|it| it.state == State::Active) {
            return Ok(known.copies);
        }

        self.print("registering", &format!("registering {}", content.id()));
        let title = registered_title(&link.title);
        Ok(registrar
            .register(Path::new(&link.name), &Entry::of(content, &title), bar)
            .await?
            .copies)
    }

    /// The most that a film of `len` bytes and its link cost, and the renewals that come before new films.
    async fn price(&self, chain: &Chain, len: u64) -> Result<Balance, Error> {
        let args = self.worker.args;
        let rent = Terms::read(chain).await?.rent(len, args.copies, args.weeks);
        let funds = Funds::read(chain, &self.worker.account.id, args.weeks).await?;
        Ok(rent.saturating_add(funds.deposits).saturating_add(funds.renewals))
    }

    async fn set_link(&self, id: ContentId) -> Result<(), Stop> {
        let turn = self.worker.account.take_turn().await?;
        let link = self.report(Report::Progress { stage: Stage::Copying, percent: 100 }).await?;

        self.print("linking", "setting its link");
        Ok(turn.set_link(&link, id).await?)
    }

    /// Runs a step and reports its progress. Drops it once the job is outdated.
    async fn step<T>(
        &self,
        stage: Stage,
        work: impl AsyncFnOnce(&mut Bar) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let mut bar = Bar::new("", true);
        let latest = bar.percent();
        let mut percent = 0;
        let mut work = Box::pin(work(&mut bar));

        loop {
            // The bar begins again after the first copy.
            percent = u8::max(percent, *latest.borrow());
            let progress = Report::Progress { stage, percent };
            // A conversion goes on while the node restarts.
            if matches!(self.report(progress).await, Err(Stop::Outdated)) {
                return Err(Stop::Outdated);
            }
            if let Ok(result) = timeout(POLL_INTERVAL, &mut work).await {
                return result;
            }
        }
    }

    /// Returns the link with its present title and description.
    async fn report(&self, report: Report) -> Result<Link, Stop> {
        self.worker.node.report(&self.link, report).await?.ok_or(Stop::Outdated)
    }

    fn print(&self, event: &str, message: &str) {
        let name = &self.link.name;
        self.worker.print(
            json!({ "event": event, "link": name, "message": message }),
            &format!("{name}: {message}"),
        );
    }
}
