//! `nsn-node content`: publishes, fetches and lists contents.

mod file_name;
mod get;
mod inbox;
mod interrupt;
mod known;
mod lifetime;
pub(crate) mod link;
mod list;
mod material;
mod nodes;
mod output;
mod parts;
mod publication;
mod publish;
mod remove;
mod renew;
mod show;
mod source;
mod stream;
mod takedown;

use std::io;

use clap::Subcommand;
use nsn_relay::{Stage, client::DownloadError};

use self::{
    get::Get,
    lifetime::{RaiseCopies, Retire},
    list::List,
    nodes::Nodes,
    publish::Publish,
    remove::Remove,
    renew::Renew,
    show::Show,
    takedown::{Release, Spare, TakeDown},
};
pub(crate) use self::{
    interrupt::Interrupt,
    known::{GivenId, describe_known, registration},
    parts::PartsArgs,
    publish::registration::{Entry, Registrar, parse_line, parse_title},
    source::addresses_of,
};
use super::{Error, print_line, print_remark, text::escape};

/// Subcommands of `nsn-node content`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Publish files on a super-node that runs on this machine, or with --key-file from any machine.
    Publish(Publish),
    /// Download a content from a relay and verify it.
    Get(Get),
    /// Show the shards of a content with their ids, as used by `relay_v1_explain` and
    /// `relay_v1_pin`.
    #[command(visible_alias = "info")]
    Show(Show),
    /// List the contents published on a super-node, or with --all those on the chain, the newest
    /// first.
    ///
    /// In JSON, those of a super-node are sorted by id.
    #[command(visible_alias = "ls")]
    List(List),
    /// Remove contents from the super-node that has published them. Relays may serve copies until
    /// these are evicted from their caches.
    #[command(visible_alias = "rm")]
    Remove(Remove),
    /// Show the storage nodes that keep a registered content, and how much of it each one has.
    Nodes(Nodes),
    /// Take back a registered content, as its publisher: storage nodes refuse it at once, and delete it
    /// a day later. Other nodes may have copies.
    Retire(Retire),
    /// Bar a content, as root: relays refuse it and all others with its bytes, and storage nodes delete it.
    TakeDown(TakeDown),
    /// Let a content play although another one with the same bytes was taken down, as root.
    Spare(Spare),
    /// Lift a takedown, or retire a content in place of its publisher, as root. It can then be published again.
    Release(Release),
    /// Pay for more weeks of a registered content, or of all of an account, until four weeks after the end. Any
    /// account can.
    Renew(Renew),
    /// Pay for more copies of a registered content, as its publisher.
    RaiseCopies(RaiseCopies),
}

impl Command {
    pub(crate) async fn run(&self) -> Result<(), Error> {
        let result = match self {
            Self::Publish(command) => command.run().await,
            Self::Get(command) => command.run().await,
            Self::Show(command) => command.run().await,
            Self::List(command) => command.run().await,
            Self::Remove(command) => command.run().await,
            Self::Nodes(command) => command.run().await,
            Self::Retire(command) => command.run().await,
            Self::TakeDown(command) => command.run().await,
            Self::Spare(command) => command.run().await,
            Self::Release(command) => command.run().await,
            Self::RaiseCopies(command) => command.run().await,
            Self::Renew(command) => command.run().await,
        };
        // The reader has got what it wanted, as with `| head`.
        if result.as_ref().is_err_and(is_closed_pipe) { Ok(()) } else { result }
    }
}

/// Whether the program that reads the output has ended.
fn is_closed_pipe(error: &Error) -> bool {
    let (Error::Io(source) | Error::Fetch(DownloadError::Write { source, .. })) = error else {
        return false;
    };
    source.kind() == io::ErrorKind::BrokenPipe
}

/// Prints the result of work that does not end with its reader.
fn print_result(line: impl std::fmt::Display) -> io::Result<()> {
    match print_line(line) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Runs `work` for each item. The error of an only item is returned. Of several items, the others
/// are not affected: errors are printed, and the returned one states how many items were not
/// `done`.
pub(crate) async fn for_each<T>(
    items: &[T],
    done: &str,
    mut work: impl AsyncFnMut(&T) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut failed = 0;
    for item in items {
        match work(item).await {
            Ok(()) => {}
            Err(error) if items.len() == 1 || ends_command(&error) => return Err(error),
            Err(error) => {
                failed += 1;
                print_remark(format_args!("Error: {}", escape(&error.to_string())));
            }
        }
    }
    match failed {
        0 => Ok(()),
        _ => Err(Error::Argument(format!("{failed} of {} were not {done}", items.len()))),
    }
}

/// Whether the following items would fail like this one, or the user has ended the command.
const fn ends_command(error: &Error) -> bool {
    matches!(
        error,
        Error::Interrupted(_)
            | Error::Io(_)
            | Error::NoConnectionLeft { .. }
            | Error::Unreachable { .. }
            | Error::Unsafe
            | Error::WrongHost { .. }
    )
}

/// Label of a stage in the progress bar.
const fn stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Starting => "starting",
        Stage::Storing => "storing",
        Stage::Checking => "checking",
        Stage::Fetching => "fetching",
        Stage::Finishing => "finishing",
        Stage::Done => "done",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_pipe_is_no_error() {
        let error = |kind| io::Error::from(kind);
        let write = |kind| DownloadError::Write { path: "-".into(), source: error(kind) };
        assert!(is_closed_pipe(&Error::Io(error(io::ErrorKind::BrokenPipe))));
        assert!(is_closed_pipe(&Error::Fetch(write(io::ErrorKind::BrokenPipe))));
        assert!(!is_closed_pipe(&Error::Fetch(write(io::ErrorKind::StorageFull))));
        assert!(!is_closed_pipe(&Error::Unsafe));
    }

    #[tokio::test]
    async fn failed_item_does_not_stop_the_others() {
        let mut tried = Vec::new();
        let result = for_each(&[1, 2, 3], "published", async |item: &i32| {
            tried.push(*item);
            if *item == 2 { Err(Error::Argument("empty".into())) } else { Ok(()) }
        });
        assert_eq!(result.await.unwrap_err().to_string(), "1 of 3 were not published");
        assert_eq!(tried, [1, 2, 3]);

        let mut tried = 0;
        let result = for_each(&[1, 2, 3], "published", async |_: &i32| {
            tried += 1;
            Err(Error::Interrupted("nothing was published".into()))
        });
        assert!(matches!(result.await, Err(Error::Interrupted(_))));
        assert_eq!(tried, 1);
        let only = for_each(&[1], "removed", async |_: &i32| Err(Error::Argument("why".into())));
        assert_eq!(only.await.unwrap_err().to_string(), "why");
    }
}
