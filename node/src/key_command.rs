//! `nsn-node key`. The commands have the options of the SDK's, but read key files as people save
//! them, and take no other text for a key.

mod account;

use std::{
    fs,
    io::{self, Write as _},
    path::PathBuf,
};

use clap::Args;
use nsn_client::{node_key, print_as, print_line};
use sc_cli::SubstrateCli;
use serde_json::json;

use crate::{
    chain_spec,
    error::{application, check_home},
};

/// Subcommands of `nsn-node key`.
#[derive(Debug, clap::Subcommand)]
#[allow(clippy::large_enum_variant, reason = "created once, at the start of the process")]
pub enum Command {
    /// Generate a node key, which identifies a node.
    ///
    /// The key goes to a file or standard output, and its PeerId to standard error.
    GenerateNodeKey(GenerateNodeKey),

    /// Create an account: a secret key and its public address.
    Generate(account::Generate),

    /// Print the address of the account in a key file.
    Address(account::Address),

    /// Print the secret seed, public key and address of a key file or secret phrase.
    Inspect(account::Inspect),

    /// Print the PeerId of a node key.
    InspectNodeKey(InspectNodeKey),

    /// Insert a key into the keystore of a node.
    Insert(account::Insert),
}

/// `key generate-node-key`.
#[derive(Debug, Args)]
pub struct GenerateNodeKey {
    /// File to write the key to; replaces its content [default: standard output].
    #[arg(long)]
    file: Option<PathBuf>,

    /// Write 32 bytes instead of 64 hexadecimal digits.
    #[arg(long)]
    bin: bool,

    /// Chain of the node that will use the key, for --base-path and --default-base-path [default:
    /// local].
    #[arg(long, value_name = "CHAIN_SPEC")]
    chain: Option<String>,

    /// Write the key to where a node with this base path finds it, unless there is one already.
    #[arg(long, conflicts_with_all = ["file", "default_base_path"])]
    base_path: Option<PathBuf>,

    /// Write the key to where a node without --base-path finds it, unless there is one already.
    #[arg(long, conflicts_with_all = ["base_path", "file"])]
    default_base_path: bool,

    /// Print JSON with the PeerId, and with the key unless that is written to a file.
    #[arg(long)]
    json: bool,
}

/// `key inspect-node-key`.
#[derive(Debug, Args)]
pub struct InspectNodeKey {
    /// File with the key: 64 hexadecimal digits, or 32 bytes [default: standard input].
    #[arg(long)]
    pub file: Option<PathBuf>,

    /// The key is in binary. Not needed: both formats are recognised.
    #[arg(long)]
    pub bin: bool,

    /// Has no effect; kept for scripts that use it.
    #[arg(short, long, value_name = "NETWORK")]
    pub network: Option<String>,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Command {
    /// Runs the command.
    pub(crate) fn run(&self, cli: &impl SubstrateCli) -> sc_cli::Result<()> {
        match self {
            Self::GenerateNodeKey(command) => command.run(cli),
            Self::Generate(command) => command.run(),
            Self::Address(command) => command.run(),
            Self::Inspect(command) => command.run(),
            Self::InspectNodeKey(command) => command.run(),
            Self::Insert(command) => command.run(cli),
        }
    }
}

impl GenerateNodeKey {
    fn run(&self, cli: &impl SubstrateCli) -> sc_cli::Result<()> {
        let secret: [u8; 32] = rand::random();
        let content = if self.bin { secret.to_vec() } else { hex::encode(secret).into_bytes() };
        let (peer, mut printed) = (peer_id(secret)?.to_string(), None);
        if let Some(file) = &self.file {
            node_key::write(file, &content).map_err(application)?;
        } else if self.base_path.is_some() || self.default_base_path {
            if self.default_base_path {
                check_home()?;
            }
            let chain = cli.load_spec(self.chain.as_deref().unwrap_or_default())?;
            let file = chain_spec::network_key_file(self.base_path.as_deref(), chain.id());
            if file.exists() {
                return Err(sc_cli::Error::KeyAlreadyExistsInPath(file));
            }
            if let Some(folder) = file.parent() {
                fs::create_dir_all(folder)?;
            }
            writeln!(io::stderr(), "Generating key in {}", file.display())?;
            node_key::write(&file, &content).map_err(application)?;
        } else if self.json {
            printed = Some(hex::encode(secret));
        } else {
            io::stdout().write_all(&content)?;
        }
        if self.json {
            return Ok(print_line(json!({ "peer_id": peer, "secret": printed }))?);
        }
        writeln!(io::stderr(), "{peer}")?;
        Ok(())
    }
}

impl InspectNodeKey {
    fn run(&self) -> sc_cli::Result<()> {
        let secret = match &self.file {
            Some(file) => node_key::read(file).map_err(application)?,
            None => {
                let content = node_key::read_all(io::stdin().lock())?;
                node_key::parse(&content).map_err(application)?
            }
        };
        let peer = peer_id(secret)?.to_string();
        Ok(print_as(self.json, json!({ "peer_id": peer }), &peer)?)
    }
}

fn peer_id(secret: [u8; 32]) -> sc_cli::Result<nsn_p2p::PeerId> {
    Ok(nsn_p2p::Identity::from_secret(secret).map_err(application)?.peer_id())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::cli::{Cli, Subcommand};

    #[test]
    fn generated_key_is_where_the_node_finds_it() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().to_str().unwrap();
        let cli = |args: &[&str]| Cli::from_iter([&["nsn-node"], args].concat());
        let generate = cli(&["key", "generate-node-key", "--chain", "dev", "--base-path", base]);
        let Some(Subcommand::Key(command)) = &generate.subcommand else { panic!() };
        command.run(&generate).unwrap();
        let chain = generate.load_spec("dev").unwrap();
        let file = chain_spec::network_key_file(Some(folder.path()), chain.id());
        node_key::read(&file).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(matches!(command.run(&generate), Err(sc_cli::Error::KeyAlreadyExistsInPath(_))));
    }
}
