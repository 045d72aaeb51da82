//! Starts the node: checks the settings, prepares the options that the SDK reads, and runs the
//! services.

use std::{
    fs,
    path::PathBuf,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use nsn_base::{input::parse_hex_array, json_file};
use nsn_client::node_key;
use nsn_service::config::{self, EffectiveSettings, Settings};
use sc_cli::SubstrateCli;
use sc_service::Configuration;

use crate::{
    chain_spec, cli::Cli, error::application, journal, library_logs, service, shell::quoted,
};

/// Log levels unless `--log` is given. At level `info`, libp2p logs a key without explanation for each search
/// of the node; the SDK describes the machine and the transaction pool, and each step of building a block.
const LOG_LEVELS: &str = "libp2p_swarm=warn,sc_sysinfo=warn,txpool=warn,sc_basic_authorship=warn";

/// Maximum time for the end of the RPC server, and the interval at which that is checked.
const RPC_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const RPC_STOP_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the node until it is stopped, or stops itself.
pub(crate) fn run(mut cli: Cli) -> sc_cli::Result<ExitCode> {
    // Validated before anything is opened or started, so that a bad setting gives a one-line error.
    let settings = EffectiveSettings::resolve(&cli.nsn).map_err(application)?;
    let new_key = prepare(&mut cli)?;
    let runner = journal::create_runner(&cli).map_err(|error| explain(error, &cli))?;
    if let Some(file) = new_key {
        // The SDK does not sync it: a power failure could leave an empty file.
        json_file::sync(&file)?;
    }
    let Configuration { chain_spec, base_path, .. } = runner.config();
    let data_dir = base_path.config_dir(chain_spec.id());
    config::ensure_data_dir(&data_dir).map_err(application)?;
    let settings = settings.for_node(runner.config()).map_err(application)?;
    let keeps_content = settings.settings.super_node || settings.settings.relay;
    let loses_content = keeps_content && cli.has_temporary_data();
    let options = cli.options();
    let ending = options.ending.clone();
    let done = runner.run_node_until_exit(|config| async move {
        log_roles(config.role.is_authority(), &settings.settings);
        if loses_content {
            tracing::warn!(
                target: "nsn::services",
                "this node's data folder is temporary: published and cached content is deleted when the node stops; start it with --base-path DIR to keep it"
            );
        }
        service::full(config, settings, options).map_err(sc_cli::Error::Service)
    });
    wait_for_rpc_threads();

    if let Some(reason) = ending.reason() {
        tracing::error!(target: "nsn::services", "Error: {}", reason.message);
        return Ok(ExitCode::from(reason.status));
    }
    if done.is_err() {
        // The database fails first if the disk fills within seconds, and its errors do not name the disk.
        service::check_disk(&data_dir)?;
    }
    done.map(|()| ExitCode::SUCCESS)
}

/// Waits until the RPC server, which the SDK ends in the background, has released its ports and the database.
/// The kernel would keep them for as long as any thread of the process waits for a disk that hangs.
fn wait_for_rpc_threads() {
    let is_rpc = |thread: fs::DirEntry| {
        fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"rpc\n")
    };
    let is_running = || fs::read_dir("/proc/self/task").is_ok_and(|all| all.flatten().any(is_rpc));

    let deadline = Instant::now() + RPC_STOP_TIMEOUT;
    while is_running() && Instant::now() < deadline {
        thread::sleep(RPC_STOP_INTERVAL);
    }
}

/// Logs what this node is and does.
fn log_roles(is_validator: bool, settings: &Settings) {
    let Settings { super_node, relay, .. } = *settings;
    let roles = [
        (is_validator, "validator: it makes and finalises blocks once the chain lists its keys"),
        (
            super_node,
            "super-node: it stores and serves the films that `nsn-node content publish` gives it",
        ),
        (relay, "relay: it fetches films from other nodes and caches them for viewers"),
        (
            !(is_validator || super_node || relay),
            "full node: it follows the chain and answers JSON-RPC; --relay lets it serve films",
        ),
    ];
    for (_, role) in roles.iter().filter(|(has_role, _)| *has_role) {
        tracing::info!(target: "nsn::services", "this node is a {role}");
    }
}

/// Makes the base path absolute, since the node names files in it to programs in other folders, sets
/// the log levels, and reads the network key, since the SDK refuses a key file that ends with
/// a line break. Returns the file in which the SDK will create a key.
fn prepare(cli: &mut Cli) -> sc_cli::Result<Option<PathBuf>> {
    if let Some(path) = &mut cli.run.shared_params.base_path {
        *path = std::path::absolute(&*path)?;
    } else if !cli.has_temporary_data() {
        crate::error::check_home()?;
    }
    let levels = &mut cli.run.shared_params.log;
    if levels.is_empty() {
        levels.push(LOG_LEVELS.into());
    }
    let variable = std::env::var("RUST_LOG").unwrap_or_default();
    let given = format!("{variable},{}", levels.join(","));
    levels.extend(library_logs::directives(&given));

    // The SDK creates no key for a validator, but none can be put into a temporary folder beforehand.
    if cli.has_temporary_data() && cli.run.network_params.node_key_params.node_key_file.is_none() {
        cli.run.network_params.node_key_params.unsafe_force_node_key_generation = true;
    }

    let secret = match &cli.run.network_params.node_key_params.node_key {
        Some(key) => parse_hex_array(key).map_err(|error| {
            sc_cli::Error::Application(format!("--node-key is not a network key: {error}").into())
        })?,
        None => match network_key_file(cli)? {
            Some(file) if file.exists() => node_key::read(&file).map_err(application)?,
            new => return Ok(new),
        },
    };
    cli.run.network_params.node_key_params.node_key = Some(hex::encode(secret));
    Ok(None)
}

/// The file of the network key. `None` if the data folder is temporary, so that there is no key yet.
fn network_key_file(cli: &Cli) -> sc_cli::Result<Option<PathBuf>> {
    if let Some(file) = &cli.run.network_params.node_key_params.node_key_file {
        return Ok(Some(file.clone()));
    }
    if cli.has_temporary_data() {
        return Ok(None);
    }
    let shared = &cli.run.shared_params;
    let chain = cli.load_spec(&shared.chain_id(shared.is_dev()))?;
    Ok(Some(chain_spec::network_key_file(shared.base_path.as_deref(), chain.id())))
}

/// Explains that a validator has no network key. The SDK's message takes eight lines, and its
/// command creates the key for another chain.
fn explain(error: sc_cli::Error, cli: &Cli) -> sc_cli::Error {
    let sc_cli::Error::NetworkKeyNotFound(file) = &error else { return error };
    let shared = &cli.run.shared_params;
    let mut options = match &shared.base_path {
        _ if cli.run.network_params.node_key_params.node_key_file.is_some() => {
            format!("--file {}", quoted(&file.to_string_lossy()))
        }
        Some(path) => format!("--base-path {}", quoted(&path.to_string_lossy())),
        None => "--default-base-path".to_owned(),
    };
    if let Some(chain) = &shared.chain {
        options += &format!(" --chain {}", quoted(chain));
    }
    let text = format!(
        "this validator has no network key, by which others know it: {} does not exist; create it once with `nsn-node key generate-node-key {options}`",
        file.display()
    );
    sc_cli::Error::Application(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(args: &[&str]) -> Cli {
        <Cli as SubstrateCli>::from_iter([&["nsn-node"], args].concat())
    }

    fn key_of(cli: &Cli) -> Option<&str> {
        cli.run.network_params.node_key_params.node_key.as_deref()
    }

    #[test]
    fn base_path_becomes_absolute() {
        let mut cli = parse(&["--dev", "--base-path", "some/folder"]);
        prepare(&mut cli).unwrap();
        let path = cli.run.shared_params.base_path.unwrap();
        assert!(path.is_absolute() && path.ends_with("some/folder"), "{}", path.display());
    }

    #[test]
    fn given_log_levels_are_kept() {
        for (args, levels) in [(&["--dev"][..], LOG_LEVELS), (&["--dev", "-ldebug"], "debug")] {
            let mut cli = parse(args);
            prepare(&mut cli).unwrap();
            assert_eq!(cli.run.shared_params.log[0], levels);
        }
    }

    #[test]
    fn network_key_is_read_wherever_it_comes_from() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().to_str().unwrap();
        let digits = hex::encode([7; 32]);
        let given = folder.path().join("key");
        fs::write(&given, format!("\u{feff}0x{digits}\r\n")).unwrap();
        let spaced = format!(" 0x{digits}\n");
        for args in [["--node-key-file", given.to_str().unwrap()], ["--node-key", &spaced]] {
            let mut cli = parse(&[&["--chain", "dev", "--base-path", base], &args[..]].concat());
            prepare(&mut cli).unwrap();
            assert_eq!(key_of(&cli), Some(digits.as_str()), "{args:?}");
        }

        let mut cli = parse(&["--chain", "dev", "--base-path", base]);
        let file = network_key_file(&cli).unwrap().unwrap();
        prepare(&mut cli).unwrap();
        assert_eq!(key_of(&cli), None, "the SDK creates a key");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, format!("{digits}\n")).unwrap();
        prepare(&mut cli).unwrap();
        assert_eq!(key_of(&cli), Some(digits.as_str()));

        fs::write(&given, "not a key").unwrap();
        let mut cli = parse(&["--dev", "--node-key-file", given.to_str().unwrap()]);
        let error = prepare(&mut cli).unwrap_err().to_string();
        assert!(error.contains(given.to_str().unwrap()), "{error}");
    }

    #[test]
    fn missing_validator_key_gets_a_working_command() {
        let cli = parse(&["--validator", "--chain", "dev", "--base-path", "/data"]);
        let file = network_key_file(&cli).unwrap().unwrap();
        let text = explain(sc_cli::Error::NetworkKeyNotFound(file), &cli).to_string();
        assert!(text.ends_with("generate-node-key --base-path /data --chain dev`"), "{text}");
        assert_eq!(quoted("/Ann's data"), r"'/Ann'\''s data'");
    }

    #[test]
    fn development_node_without_base_path_is_temporary() {
        for (args, expected) in [
            (&["--dev"][..], true),
            (&["--tmp"][..], true),
            (&["--dev", "--base-path", "x"][..], false),
            (&["--chain", "dev"][..], false),
        ] {
            assert_eq!(parse(args).has_temporary_data(), expected, "{args:?}");
        }
    }
}
