//! The command line: Substrate's options and subcommands, and those of the overlay and video.

mod groups;
mod guides;
mod help;
mod links;
pub(crate) mod reference;
#[cfg(test)]
mod testing;
mod trie_cache;

use std::path::Path;

use clap::{Args, Parser, Subcommand as ClapSubcommand};
use nsn_client::doctor;
use sc_cli::{RunCmd, SubstrateCli};

pub(crate) use self::help::parse;
use crate::{chain_command, chain_spec, key_command, network_command, service};

/// `nsn-node`.
#[derive(Debug, Parser)]
pub struct Cli {
    /// Subcommand; without one, the node runs.
    #[command(subcommand)]
    pub subcommand: Option<Subcommand>,

    /// Options of the overlay and video.
    #[command(flatten)]
    pub nsn: nsn_service::Args,

    /// Substrate's options for running a node.
    #[command(flatten, next_help_heading = help::SDK)]
    pub run: RunCmd,

    /// Options of the runtime's off-chain workers.
    #[command(flatten, next_help_heading = help::SDK)]
    workers: WorkerArgs,

    /// Whether `--sync` was given, which [`RunCmd`] does not tell from its default.
    #[arg(skip)]
    has_sync_mode: bool,
}

/// The options of off-chain workers that the SDK lacks.
#[derive(Debug, Args)]
struct WorkerArgs {
    /// Allow the runtime's off-chain workers to send HTTP requests.
    ///
    /// The runtime, and so the chain's root account, can then reach every address that this machine
    /// can reach, including this node's unsafe JSON-RPC methods.
    #[arg(long)]
    offchain_worker_http: bool,
}

/// Subcommands.
#[derive(Debug, ClapSubcommand)]
#[allow(clippy::large_enum_variant, reason = "created once, at the start of the process")]
pub enum Subcommand {
    /// Commands for a running node.
    #[command(flatten)]
    Client(nsn_client::Command),

    /// Found or join a network, and see all its nodes.
    #[command(subcommand)]
    Network(network_command::Command),

    /// Create a chain of your own, or replace the runtime of a chain.
    #[command(subcommand)]
    Chain(chain_command::Command),

    /// Print the settings that a node would use, with their descriptions.
    ///
    /// The output is a settings file for --nsn-config.
    Config(ConfigCmd),

    /// Diagnose a running node and suggest fixes.
    ///
    /// If no node answers, the command checks this machine and the settings instead. For that, pass
    /// the options with which you start the node.
    ///
    /// Exit status: 0 if there is no problem, 1 if there is a problem, 2 if no node answers.
    Doctor(DoctorCmd),

    /// Check that a node answers and its services run, as a liveness probe.
    ///
    /// Exit status: 0 if the node is healthy, 1 otherwise. The command waits 10 seconds at most. A
    /// node that is drained, has no peers or has no JSON-RPC connection left counts as healthy,
    /// since a restart would not help.
    Health(doctor::Health),

    /// Check whether this machine is fast enough for a validator.
    #[command(subcommand)]
    Benchmark(service::benchmark::Command),

    /// Create an account, and generate, inspect or insert keys.
    #[command(subcommand)]
    Key(key_command::Command),

    /// Build a chain specification (older name of export-chain-spec).
    #[allow(deprecated, reason = "zombienet uses this name")]
    BuildSpec(sc_cli::BuildSpecCmd),

    /// Write the chain specification.
    ExportChainSpec(sc_cli::ExportChainSpecCmd),

    /// Re-execute an imported block to verify it.
    CheckBlock(sc_cli::CheckBlockCmd),

    /// Write blocks to a file.
    ExportBlocks(sc_cli::ExportBlocksCmd),

    /// Read blocks from a file.
    ImportBlocks(sc_cli::ImportBlocksCmd),

    /// Write the state of a block as a chain specification.
    ExportState(sc_cli::ExportStateCmd),

    /// Remove the chain's database.
    PurgeChain(sc_cli::PurgeChainCmd),

    /// Revert blocks that are not finalised.
    Revert(sc_cli::RevertCmd),

    /// Show the chain's metadata in the database.
    ChainInfo(sc_cli::ChainInfoCmd),
}

/// `nsn-node config`.
#[derive(Debug, Args)]
pub struct ConfigCmd {
    /// Include expert settings that have their defaults. JSON always contains all settings.
    #[arg(long)]
    pub all: bool,

    /// Print JSON instead of TOML.
    #[arg(long)]
    pub json: bool,

    /// Print the page docs/settings.md.
    #[arg(long, hide = true)]
    pub markdown: bool,

    /// Print the page docs/commands.md.
    #[arg(long, hide = true)]
    pub commands_markdown: bool,

    /// Show the settings in effect on this chain; `dev` and `local` allow any address and any
    /// connection rate [default: the settings for a public chain].
    #[arg(long, value_name = "CHAIN_SPEC")]
    pub chain: Option<String>,

    /// Options to include in the printed settings.
    #[command(flatten)]
    pub nsn: nsn_service::Args,
}

/// `nsn-node doctor`.
#[derive(Debug, Args)]
pub struct DoctorCmd {
    /// The node, and the format of the report.
    #[command(flatten)]
    pub doctor: doctor::Command,

    /// Settings to check when no node answers.
    #[command(flatten)]
    pub nsn: nsn_service::Args,

    /// The node's other options, so that its whole command line can be given. Only the chain and
    /// the JSON-RPC port are used.
    #[command(flatten, next_help_heading = help::SDK)]
    pub run: RunCmd,

    #[command(flatten, next_help_heading = help::SDK)]
    _workers: WorkerArgs,
}

impl Cli {
    /// Whether the node's data folder is temporary: the SDK deletes it when the node stops.
    pub fn has_temporary_data(&self) -> bool {
        let shared = &self.run.shared_params;
        self.run.tmp || (shared.is_dev() && shared.base_path.is_none())
    }

    /// What a node takes from the command line beside its configuration and settings.
    pub(crate) fn options(&self) -> service::Options {
        let network = &self.run.network_params;
        service::Options {
            has_rpc_port: self.run.rpc_params.rpc_port.is_some(),
            has_metrics_port: self.run.prometheus_params.prometheus_port.is_some(),
            has_chain_port: network.port.is_some() || !network.listen_addr.is_empty(),
            has_sync_mode: self.has_sync_mode,
            has_offchain_http: self.workers.offchain_worker_http,
            is_temporary: self.has_temporary_data(),
            ending: Default::default(),
        }
    }
}

impl SubstrateCli for Cli {
    fn impl_name() -> String {
        "NSN node".into()
    }

    fn impl_version() -> String {
        env!("SUBSTRATE_CLI_IMPL_VERSION").into()
    }

    fn description() -> String {
        env!("CARGO_PKG_DESCRIPTION").into()
    }

    fn author() -> String {
        "the NSN developers".into()
    }

    fn support_url() -> String {
        "the issue tracker of the repository that this binary was built from".into()
    }

    fn copyright_start_year() -> i32 {
        2026
    }

    fn executable_name() -> String {
        chain_spec::EXECUTABLE.into()
    }

    fn load_spec(&self, id: &str) -> Result<Box<dyn sc_service::ChainSpec>, String> {
        if let Some(built_in) = chain_spec::built_in(id)? {
            return Ok(Box::new(built_in));
        }
        let read = chain_spec::from_file(Path::new(id));
        Ok(Box::new(read.map_err(|error| {
            format!("{error} ({id:?} is neither dev nor local, so it was read as a file)")
        })?))
    }
}
