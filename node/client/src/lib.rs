//! The commands of `nsn-node` that need a running node: they query it over JSON-RPC, fetch from
//! relays, and sign calls with the user's account.
//!
//! ```text
//!  content, storage, peer, validator, account ── submission ── tx ──┐
//!     │        gossip, relay, doctor ─────────────────────────── rpc ┴──> JSON-RPC of a node
//!     └── nsn_relay::client ────────────────────────────────────────────> shard services
//! ```
//!
//! The node depends on this crate, and adds the commands that need its settings or the SDK's command
//! line. Those use:
//!
//! | module | content |
//! | --- | --- |
//! | [`node_key`], [`secret`] | keys as people save them |
//! | [`network`] | invitations, and the calls by which a new node joins |
//! | [`root`] | signs root's calls, with one key or as a group |
//! | [`amount`] | balances as people write them |
//! | [`exit`] | exit statuses |

mod account;
pub mod amount;
mod catalogue;
mod channel;
mod content;
mod disk;
pub mod doctor;
pub mod exit;
#[cfg(test)]
mod fake_node;
mod gossip;
mod limits;
mod live;
pub mod network;
pub mod node_key;
mod overview;
mod peer;
mod private;
mod progress;
mod question;
mod relay;
pub mod root;
mod root_command;
mod rpc;
pub mod secret;
mod site;
mod slots;
mod storage;
mod submission;
mod text;
pub mod tx;
mod upload;
mod validator;
mod x264;

use std::{
    future::Future,
    io::{self, Write as _},
};

use clap::Subcommand;
use nsn_primitives::inbox;

pub use nsn_primitives::{api, parse_account, parse_size};
pub use private::hide_keys;
pub use rpc::ClientArgs;

/// The commands that need nothing but a running node.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "created once, at the start of the process")]
pub enum Command {
    /// Publish, download and manage films and other files.
    #[command(subcommand)]
    Content(content::Command),

    /// Stream live from OBS or ffmpeg, and publish the recording as a film.
    ///
    /// The command waits for your encoder to connect over RTMP. It prints `live` when a stream
    /// begins, and the content id of the film afterwards. Ctrl-C ends the stream.
    Live(live::Command),
    /// Manage the channel on which an account streams live.
    #[command(subcommand)]
    Channel(channel::Command),
    /// Give a film a permanent link, with a title and description that you can edit.
    #[command(subcommand)]
    Link(content::link::Command),
    /// Invite people to upload films to a super-node from a browser.
    #[command(subcommand)]
    Upload(upload::Command),

    /// See what a relay or super-node does, and control it.
    #[command(subcommand)]
    Relay(relay::Command),

    /// Run a storage node, which earns rent for storing other people's films.
    #[command(subcommand)]
    Storage(storage::Command),

    /// Send messages to other nodes, and read theirs.
    #[command(subcommand)]
    Gossip(gossip::Command),

    /// See a node's peers and their scores, or bind the node to an account.
    #[command(subcommand)]
    Peer(peer::Command),

    /// Register the session keys of a validator, and add or remove validators.
    #[command(subcommand)]
    Validator(validator::Command),

    /// Share the root account among several people, and approve its calls.
    #[command(subcommand)]
    Root(root_command::Command),

    /// Show an account's balance, or send UNIT, the chain's currency.
    #[command(subcommand)]
    Account(account::Command),
}

impl Command {
    /// Runs the command.
    ///
    /// # Errors
    /// See [`run`].
    pub fn run(&self) -> Result<(), Error> {
        match self {
            Self::Content(command) => run(command.run()),
            Self::Live(command) => run(Box::pin(command.run())),
            Self::Channel(command) => run(command.run()),
            Self::Link(command) => run(command.run()),
            Self::Upload(command) => run(command.run()),
            Self::Relay(command) => run(command.run()),
            Self::Storage(command) => run(command.run()),
            Self::Gossip(command) => run(command.run()),
            Self::Peer(command) => run(command.run()),
            Self::Validator(command) => run(command.run()),
            Self::Root(command) => run(Box::pin(command.run())),
            Self::Account(command) => run(command.run()),
        }
    }
}

/// Error of a command: one line that states what failed and what to do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node's JSON-RPC did not answer.
    #[error(
        "the node's JSON-RPC at {url} did not answer: {source}. Is the node running, and is --rpc \
         what its log says after \"Running JSON-RPC server\"?"
    )]
    Unreachable {
        /// URL of the request.
        url: String,
        /// Error of the connection.
        source: Box<jsonrpsee::core::ClientError>,
    },
    /// Arguments do not go together.
    #[error("{0}")]
    Usage(String),
    /// A proxy, or a node of an earlier version, refuses requests for this host name.
    #[error(
        "{url} refuses requests for this host name (HTTP status 403): reach the node through a tunnel \
         with its port on both sides (`ssh -L PORT:127.0.0.1:PORT NODE`)"
    )]
    WrongHost {
        /// URL of the request.
        url: String,
    },
    /// All connections to the node's JSON-RPC are taken.
    #[error(
        "the node at {url} has no JSON-RPC connection left (HTTP status 429): try again later, or \
         start it with a higher --rpc-max-connections"
    )]
    NoConnectionLeft {
        /// URL of the request.
        url: String,
    },
    /// The node refuses methods that change something.
    #[error(
        "the node accepts this command only on its own host: run it there, with the --rpc that \
         the node's log states, or through a tunnel with the node's port on both sides \
         (`ssh -L PORT:127.0.0.1:PORT NODE`). A node with --rpc-external or --rpc-methods safe refuses \
         it there too: start it without that option; json_rpc in [http] serves other machines"
    )]
    Unsafe,
    /// The node answered with an error.
    #[error("the node returned an error: {0}")]
    Refused(String),
    /// A local file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Path of the file.
        path: String,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The relay could not be reached.
    #[error(transparent)]
    Relay(#[from] nsn_relay::client::ViewError),
    /// The content could not be fetched.
    #[error(transparent)]
    Fetch(#[from] nsn_relay::client::DownloadError),
    /// A call had no effect on the chain.
    #[error(transparent)]
    Call(#[from] tx::CallError),
    /// A file with a network key cannot be used.
    #[error(transparent)]
    NodeKey(#[from] node_key::FileError),
    /// An argument is well-formed but cannot be used.
    #[error("{0}")]
    Argument(String),
    /// The ffmpeg of this machine is missing, or lacks a part. The file is not at fault.
    #[error("{0}")]
    Ffmpeg(String),
    /// Other members of root must sign. The text says what they do.
    #[error("{0}")]
    Waiting(String),
    /// A signal ended the command. The text states what became of its work.
    #[error("interrupted; {0}")]
    Interrupted(String),
    /// Standard output is closed, or a thread or signal handler could not be created.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Another error as [`run`] returns it.
    #[error("{text}")]
    Escaped {
        /// Its text, without control characters.
        text: String,
        /// Its exit status.
        status: u8,
    },
}

impl Error {
    fn unreadable_state() -> Self {
        tx::CallError::Unreadable("the state").into()
    }

    /// Adds to [`Self::Waiting`] how the command goes on.
    #[must_use]
    pub fn with_next_step(self, step: &str) -> Self {
        match self {
            Self::Waiting(text) => Self::Waiting(format!("{text}; {step}")),
            other => other,
        }
    }

    /// Exit status of a command that ends with this error.
    pub const fn status(&self) -> u8 {
        match self {
            Self::Unreachable { .. } => exit::NO_NODE,
            Self::Call(
                tx::CallError::Open { .. }
                | tx::CallError::ConnectionLost
                | tx::CallError::Unproven,
            ) => exit::OPEN,
            Self::Waiting(_) => exit::WAITING,
            Self::Usage(_) => exit::USAGE,
            Self::Escaped { status, .. } => *status,
            _ => exit::FAILED,
        }
    }
}

/// Runs an asynchronous command on a small Tokio runtime.
///
/// # Errors
/// That of the command, without control characters. A closed standard output is an [`Error::Io`].
pub fn run<T>(command: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(command);
    // A blocking write to a pipe without a reader may never return.
    runtime.shutdown_background();
    result.map_err(|error| match error {
        Error::Io(_) => error,
        // Other errors quote file names and what other programs answered.
        error => Error::Escaped { text: text::escape(&error.to_string()), status: error.status() },
    })
}

/// Writes a line to standard output.
///
/// # Errors
/// If standard output is closed.
pub fn print_line(line: impl std::fmt::Display) -> io::Result<()> {
    writeln!(io::stdout(), "{line}")
}

/// Writes a result to standard output, as `json` or as `text`.
///
/// # Errors
/// If standard output is closed.
pub fn print_as(
    is_json: bool,
    json: serde_json::Value,
    text: impl std::fmt::Display,
) -> io::Result<()> {
    if is_json { print_line(json) } else { print_line(text) }
}

/// Writes a line to standard error: progress, or a remark that is not part of the result.
pub fn print_remark(line: impl std::fmt::Display) {
    // A closed standard error does not end the command.
    let _ = writeln!(io::stderr(), "{line}");
}
