//! `nsn-node content`: publishes, fetches and lists contents.

mod ending;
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
    lifetime::batch,
    parts::PartsArgs,
    publish::{
        registration::{Entry, Registrar, parse_line, parse_title},
        steps,
    },
    renew::{BulkRenewal, wait_for_pool},
    source::addresses_of,
};
use super::{Error, print_line, print_remark, text::escape};

/// Subcommands of `nsn-node content`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Publish films or other files, and print their content ids.
    ///
    /// By default, the super-node that runs on this machine stores the files. With --key-file, you
    /// can publish from any machine: your account registers the files on the chain, and pays
    /// storage nodes to keep them.
    Publish(Publish),
    /// Download a film or another file, and verify it.
    Get(Get),
    /// List the shards (pieces) of a content, with their ids.
    ///
    /// The JSON-RPC methods `relay_v1_explain` and `relay_v1_pin` take these ids.
    #[command(visible_alias = "info")]
    Show(Show),
    /// List what is published on a super-node, or registered on the chain.
    ///
    /// The newest content comes first. With --json, the contents of a super-node are sorted by id.
    #[command(visible_alias = "ls")]
    List(List),
    /// Delete contents from the super-node that published them.
    ///
    /// The node's partners drop their cached copies within minutes, and other relays when they
    /// need the space. To withdraw a content from storage nodes, use `content retire`. The upload
    /// worker does that by itself for a removed upload.
    #[command(visible_alias = "rm")]
    Remove(Remove),
    /// Show which storage nodes keep a content, and how complete each copy is.
    Nodes(Nodes),
    /// Withdraw a content that you registered from the storage nodes.
    ///
    /// Storage nodes stop serving the content at once, and delete it a day later. Other nodes may
    /// still have copies.
    Retire(Retire),
    /// Bar a content in the whole network. Needs the root account.
    ///
    /// Relays refuse the content and every other content with the same bytes. Storage nodes delete
    /// it.
    TakeDown(TakeDown),
    /// Exempt a content from the takedown of a duplicate. Needs the root account.
    ///
    /// A takedown bars every content with the same bytes. Use this command to keep the author's own
    /// registration online.
    Spare(Spare),
    /// Lift a takedown, or retire another account's content. Needs the root account.
    ///
    /// The content can then be published again.
    Release(Release),
    /// Pay to store a content, or all contents of an account, for more weeks.
    ///
    /// Any account can pay. You can still renew a content for four weeks after it has expired.
    Renew(Renew),
    /// Pay for more copies of a content that you registered.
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
