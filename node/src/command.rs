//! Runs the node or the subcommand that the command line names.

use std::{
    env,
    io::{self, ErrorKind, Write as _},
    process::ExitCode,
};

use nsn_client::{doctor, exit, print_remark};
use nsn_runtime::opaque::Block;
use nsn_service::config::{self, ChainDefaults, EffectiveSettings, Settings};
use sc_cli::{CliConfiguration, Runner, SubstrateCli};
use sc_service::{ChainSpec, PartialComponents as Parts};

use crate::{
    cli::{self, Cli, ConfigCmd, DoctorCmd, Subcommand},
    error::{application, check_home},
    old_blocks,
    service::{self, StoredChain},
    start,
};

/// Parses the command line and runs the command. Returns the exit status.
///
/// # Errors
/// The error of the command. The caller prints it and exits with its [`status`].
pub fn run() -> sc_cli::Result<ExitCode> {
    let cli = match cli::parse(&env::args_os().collect::<Vec<_>>()) {
        Ok(cli) => cli,
        // The status of clap is 2, which means that no node answers.
        Err(error) => {
            let _ = error.print();
            return Ok(if error.use_stderr() { exit::USAGE.into() } else { ExitCode::SUCCESS });
        }
    };
    let done = match &cli.subcommand {
        None => return start::run(cli).map_err(explain),
        Some(Subcommand::Client(command)) => command.run().map_err(application),
        Some(Subcommand::Doctor(command)) => {
            let settings = || settings_for_doctor(command, &cli);
            let doctor = command.doctor.with_port(command.run.rpc_params.rpc_port);
            return doctor.run(settings).map_err(application);
        }
        Some(Subcommand::Health(command)) => return command.run().map_err(application),
        Some(Subcommand::Benchmark(command)) => {
            return Ok(command.run().unwrap_or_else(|error| {
                print_remark(format_args!("Error: cannot write to the data folder: {error}"));
                exit::NOT_WRITABLE.into()
            }));
        }
        Some(Subcommand::Chain(command)) => nsn_client::run(command.run()).map_err(application),
        Some(Subcommand::Network(command)) => nsn_client::run(command.run()).map_err(application),
        Some(Subcommand::Config(command)) => {
            let chain = command.chain.as_ref().map(|chain| cli.load_spec(chain)).transpose()?;
            print_config(command, chain.as_deref()).map_err(application)
        }
        Some(Subcommand::Key(command)) => command.run(&cli),
        #[allow(deprecated, reason = "zombienet uses this name")]
        Some(Subcommand::BuildSpec(command)) => {
            runner(&cli, command)?.sync_run(|config| command.run(config.chain_spec, config.network))
        }
        Some(Subcommand::ExportChainSpec(command)) => command.run(cli.load_spec(&command.chain)?),
        Some(Subcommand::CheckBlock(command)) => runner(&cli, command)?.async_run(|config| {
            let Parts { client, task_manager, import_queue, .. } = service::partial(&config)?;
            old_blocks::check_reexecution(&client, command)?;
            Ok((command.run(client, import_queue), task_manager))
        }),
        Some(Subcommand::ExportBlocks(command)) => runner(&cli, command)?.async_run(|config| {
            let StoredChain { client, task_manager, .. } = service::stored_chain(&config)?;
            old_blocks::check_export_blocks(&client, command)?;
            Ok((command.run(client, config.database), task_manager))
        }),
        Some(Subcommand::ImportBlocks(command)) => runner(&cli, command)?.async_run(|config| {
            let Parts { client, task_manager, import_queue, .. } = service::partial(&config)?;
            Ok((command.run(client, import_queue), task_manager))
        }),
        Some(Subcommand::ExportState(command)) => runner(&cli, command)?.async_run(|config| {
            let StoredChain { client, task_manager, .. } = service::stored_chain(&config)?;
            old_blocks::check_export_state(&client, command)?;
            print_remark("an exported state can be queried, but no block can be built on it; docs/rescue.md says how to save a chain");
            Ok((command.run(client, config.chain_spec), task_manager))
        }),
        Some(Subcommand::PurgeChain(command)) => {
            runner(&cli, command)?.sync_run(|config| command.run(config.database))
        }
        Some(Subcommand::Revert(command)) => runner(&cli, command)?.async_run(|config| {
            let StoredChain { client, task_manager, backend } = service::stored_chain(&config)?;
            let grandpa = Box::new(|client, _, blocks| {
                sc_consensus_grandpa::revert(client, blocks)?;
                Ok(())
            });
            Ok((command.run(client, backend, Some(grandpa)), task_manager))
        }),
        Some(Subcommand::ChainInfo(command)) => {
            runner(&cli, command)?.sync_run(|config| command.run::<Block>(&config))
        }
    };
    match done {
        Err(waiting) if status(&waiting) == exit::WAITING => {
            print_remark(waiting);
            Ok(exit::WAITING.into())
        }
        Err(error) if !is_closed_output(&error) => Err(explain(error)),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// The runner of a command of the SDK that uses the node's data.
fn runner(cli: &Cli, command: &impl CliConfiguration) -> sc_cli::Result<Runner<Cli>> {
    let shared = command.shared_params();
    if shared.base_path.is_none() && !shared.is_dev() {
        check_home()?;
    }
    cli.create_runner(command)
}

/// Exit status of a command that ends with this error.
pub fn status(error: &sc_cli::Error) -> u8 {
    match error {
        sc_cli::Error::Application(error) => {
            error.downcast_ref().map_or(exit::FAILED, nsn_client::Error::status)
        }
        _ => exit::FAILED,
    }
}

/// Prints the effective settings.
fn print_config(command: &ConfigCmd, chain: Option<&dyn ChainSpec>) -> Result<(), config::Error> {
    let mut effective = EffectiveSettings::resolve(&command.nsn)?;
    if let Some(chain) = chain {
        effective = effective.for_chain(ChainDefaults::of(chain)?, true)?;
    }
    let text = if command.markdown {
        config::describe::to_markdown(command.all)?
    } else if command.commands_markdown {
        cli::reference::to_markdown()
    } else if command.json {
        effective.to_json()?
    } else {
        effective.to_toml(command.all)?
    };
    // A closed pipe, as with `| head`, is not an error.
    let _ = writeln!(io::stdout(), "{}", text.trim_end());
    Ok(())
}

/// The settings that `doctor` checks when no node answers.
fn settings_for_doctor(command: &DoctorCmd, cli: &Cli) -> Result<doctor::Settings, String> {
    let shared = &command.run.shared_params;
    let chain = cli.load_spec(&shared.chain_id(shared.is_dev()))?;
    let effective = EffectiveSettings::resolve(&command.nsn)
        .and_then(|settings| settings.for_chain(ChainDefaults::of(&*chain)?, false))
        .map_err(|error| error.to_string())?;
    let Settings { no_overlay, overlay, relay, super_node, shards, .. } = effective.settings;
    Ok(doctor::Settings {
        overlay: (!no_overlay).then_some(overlay),
        shard_addr: (relay || super_node).then_some(shards.server.listen_addr),
    })
}

/// Whether standard output was closed before the end, as by `| head`. That is no failure.
fn is_closed_output(error: &sc_cli::Error) -> bool {
    let error = match error {
        sc_cli::Error::Io(error) => error,
        sc_cli::Error::Application(error) => match error.downcast_ref() {
            Some(nsn_client::Error::Io(error)) => error,
            _ => return false,
        },
        // `export-chain-spec` passes only the text on.
        sc_cli::Error::Input(text) => return text.starts_with("Broken pipe"),
        _ => return false,
    };
    error.kind() == ErrorKind::BrokenPipe
}

/// Explains errors of the SDK that do not state what to do.
fn explain(error: sc_cli::Error) -> sc_cli::Error {
    // The text of ParityDB; the SDK passes no other sign of it on.
    if error.to_string().contains("Database file is in use") {
        return sc_cli::Error::Application(
            "another nsn-node uses this data folder; wait until it has stopped, or choose another folder with --base-path"
                .into(),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_output_is_no_failure() {
        let error = |kind: ErrorKind| io::Error::from(kind);
        let closed = ErrorKind::BrokenPipe;
        assert!(is_closed_output(&error(closed).into()));
        assert!(is_closed_output(&application(nsn_client::Error::Io(error(closed)))));
        assert!(is_closed_output(&sc_cli::Error::Input("Broken pipe (os error 32)".to_owned())));
        assert!(!is_closed_output(&error(ErrorKind::NotFound).into()));
        let other = nsn_client::Error::File { path: "x".into(), source: error(closed) };
        assert!(!is_closed_output(&application(other)), "a file is not standard output");
    }
}
