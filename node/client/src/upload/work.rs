//! `nsn-node upload work`: the upload worker. It holds the account's key and runs ffmpeg, so that the node does
//! neither.
//!
//! ```text
//!                ┌─ films ────────────▶ job: fetch ─▶ pack, in the sandbox ─▶ register ─▶ copy ─▶ link
//!  node ─ tasks ─┤
//!                └─ removals, titles ─▶ upkeep: retire, set links, renew
//! ```
//!
//! Both run at the same time, so a removal never waits for a conversion. `docs/design/upload-worker.md` has the
//! reasons.

mod account;
mod folder;
mod job;
mod node;
mod packing;
mod sandbox;
mod upkeep;

use std::{
    collections::HashMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::{Args, value_parser};
use nsn_primitives::parse_size;
use nsn_runtime::catalogue::{COPIES, MAX_WEEKS};
use serde_json::json;
use tokio::time::sleep;

use self::{account::Account, folder::WorkFolder, job::Job, node::Node, sandbox::Sandbox};
use crate::{
    Error,
    content::{
        Interrupt,
        steps::{DEFAULT_COPIES, DEFAULT_WEEKS},
    },
    print_remark,
    rpc::ClientArgs,
    text::escape,
};

/// Interval at which the node is asked for tasks, and told of the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which the worker looks for films to renew.
const RENEWAL_INTERVAL: Duration = Duration::from_hours(1);

/// The pause after a first failure. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(5);

/// The longest pause before a film is tried again, and before anything else is.
const MAX_FILM_BACKOFF: Duration = Duration::from_mins(15);
const MAX_BACKOFF: Duration = Duration::from_secs(20);

/// `upload work`.
#[derive(Debug, Args)]
pub struct Work {
    /// Key file of the account that pays. Use an account for this purpose only: its balance limits
    /// the cost, and the worker renews all of its films.
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,

    /// Convert each film with ffmpeg, so that all browsers play it, and make lower qualities.
    #[arg(long)]
    convert: bool,

    /// Also register earlier uploads, and those of scripts that do not send `register=yes`.
    ///
    /// Ask the uploaders first: titles and descriptions stay in the chain's history.
    #[arg(long)]
    all_uploads: bool,

    /// Number of storage nodes that keep each film, from 2 to 5.
    #[arg(
        long,
        value_name = "N",
        default_value_t = DEFAULT_COPIES,
        value_parser = value_parser!(u8).range(i64::from(*COPIES.start())..=i64::from(*COPIES.end()))
    )]
    copies: u8,

    /// Number of weeks to pay ahead, from 1 to 104. A film is renewed when eight weeks are left.
    #[arg(
        long,
        value_name = "N",
        default_value_t = DEFAULT_WEEKS,
        value_parser = value_parser!(u32).range(1..=i64::from(MAX_WEEKS))
    )]
    weeks: u32,

    /// Folder for the films that the worker has not finished yet.
    #[arg(long, value_name = "FOLDER", default_value = "upload-worker")]
    folder: PathBuf,

    /// Maximum time for the conversion of one film, such as 90min.
    #[arg(long, value_name = "TIME", default_value = "12h", value_parser = humantime_serde::re::humantime::parse_duration)]
    max_time: Duration,

    /// Maximum memory for the conversion of one film.
    #[arg(long, value_name = "SIZE", default_value = "8GiB", value_parser = parse_size)]
    max_memory: u64,

    #[command(flatten)]
    node: ClientArgs,
}

/// What the worker's loops share.
struct Worker<'a> {
    args: &'a Work,
    node: Node,
    account: Account<'a>,
    folder: WorkFolder,
    sandbox: Sandbox,
}

/// When a film that has failed is tried again.
struct Retry {
    backoff: Duration,
    at: Instant,
}

impl Work {
    /// Runs until a signal. The next start continues what that interrupts.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let mut interrupt = Interrupt::new()?;
        tokio::select! {
            // First, since the signal may end ffmpeg too.
            biased;
            () = interrupt.received() => Ok(()),
            Err(error) = Box::pin(self.work()) => Err(error),
        }
    }

    async fn work(&self) -> Result<!, Error> {
        let account = Account::open(self)?;
        let folder = WorkFolder::open(&self.folder)?;
        let sandbox = Sandbox::new(self).await?;
        let node = Node::connect(self, account.address()).await?;
        let worker = Worker { args: self, node, account, folder, sandbox };

        let address = worker.account.address();
        worker.print(
            json!({ "event": "started", "account": address }),
            &format!("waiting for uploads, which the account {address} pays for"),
        );
        worker.run().await
    }
}

impl Worker<'_> {
    async fn run(&self) -> ! {
        let mut retries = HashMap::new();
        let films = repeat("cannot begin a film", POLL_INTERVAL, async || {
            self.finish_next_film(&mut retries).await
        });
        let removals =
            repeat("cannot retire removed films", POLL_INTERVAL, async || self.retire().await);
        let titles = repeat("cannot change a title", POLL_INTERVAL, async || self.describe().await);
        let renewals = repeat("cannot renew films", RENEWAL_INTERVAL, async || self.renew().await);

        tokio::select! {
            never = Box::pin(films) => never,
            never = Box::pin(removals) => never,
            never = Box::pin(titles) => never,
            never = Box::pin(renewals) => never,
        }
    }

    /// Works on the first film that is due. `retries` has those that have failed, by the names of their jobs.
    async fn finish_next_film(&self, retries: &mut HashMap<String, Retry>) -> Result<(), Error> {
        let links = self.node.tasks().await?.films;
        let jobs: Vec<Job<'_>> = links.into_iter().map(|link| Job::new(self, link)).collect();
        let is_open = |name: &str| jobs.iter().any(|job| job.name == name);
        retries.retain(|name, _| is_open(name));
        let cleaned = self.folder.retain(is_open);

        // Untried films first, or two that fail slowly would take turns for ever.
        let due_at = |job: &&Job<'_>| retries.get(&job.name).map(|retry| retry.at);
        let next = jobs.iter().min_by_key(due_at).filter(|job| due_at(job) <= Some(Instant::now()));
        if let Some(job) = next
            && Box::pin(job.run()).await.is_err()
        {
            let backoff = retries.get(&job.name).map_or(MIN_BACKOFF, |it| it.backoff * 2);
            let backoff = backoff.min(MAX_FILM_BACKOFF);
            retries.insert(job.name.clone(), Retry { backoff, at: Instant::now() + backoff });
        }
        Ok(cleaned?)
    }

    /// Prints an event. A closed output does not stop the work.
    fn print(&self, json: serde_json::Value, text: &str) {
        let _ = self.args.node.print(json, escape(text));
    }
}

/// Runs `step` for ever. Prints its error after the words `failure`, unless that is the same as before.
async fn repeat(
    failure: &str,
    interval: Duration,
    mut step: impl AsyncFnMut() -> Result<(), Error>,
) -> ! {
    let mut last_error = None;
    let mut backoff = MIN_BACKOFF;
    loop {
        let error = Box::pin(step()).await.err().map(|error| error.to_string());
        if let Some(text) = error.as_ref().filter(|_| error != last_error) {
            print_remark(escape(&format!("{failure}, trying again: {text}")));
        }

        if error.is_some() {
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF.max(interval));
        } else {
            sleep(interval).await;
            backoff = MIN_BACKOFF;
        }
        last_error = error;
    }
}
