//! Parses the command line, and completes its help: examples, exit statuses, and a short `-h`.

use std::ffi::OsString;

use clap::{
    Arg, Command, CommandFactory as _, FromArgMatches as _,
    error::{ContextKind, ContextValue, ErrorKind},
};
use sc_cli::SubstrateCli as _;

use super::Cli;

/// Heading of the SDK's options.
pub(super) const SDK: &str = "Chain (Polkadot SDK)";

/// The SDK's options that the node's `-h` shows.
const COMMON: [&str; 9] = [
    "base_path",
    "bootnodes",
    "chain",
    "dev",
    "name",
    "port",
    "prometheus_port",
    "rpc_port",
    "validator",
];

/// The SDK's options that `doctor` uses.
const OF_DOCTOR: [&str; 3] = ["chain", "dev", "rpc_port"];

/// Examples, one a line. A command shows those that begin with its name.
const EXAMPLES: &str = include_str!("examples.txt");

const STATUSES: &str = "Exit status:
  0   done
  1   failed; doctor, health and benchmark: found a fault
  2   no node answers; health: 1
  3   the call may still take effect: look before you try again
  64  the command line is wrong
  74  benchmark cannot write to the folder
  78  another node uses this validator's keys";

/// Parses the program's name and arguments. The help and the version are errors too.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let mut root = command();
    let matches = root.try_get_matches_from_mut(args).map_err(|mut error| {
        if error.kind() == ErrorKind::InvalidSubcommand {
            let mut parent = &root;
            for arg in args.iter().skip(1) {
                let Some(command) = parent.find_subcommand(arg) else { break };
                parent = command;
            }
            let names: Vec<_> = parent.get_subcommands().map(Command::get_name).collect();
            let tip = format!("the commands are {}", names.join(", "));
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })?;

    let has_sync_mode =
        matches.value_source("sync") == Some(clap::parser::ValueSource::CommandLine);
    Ok(Cli { has_sync_mode, ..Cli::from_arg_matches(&matches)? })
}

fn command() -> Command {
    let is_rare = |arg: &Arg, shown: &[&str]| {
        arg.get_help_heading() == Some(SDK) && !shown.contains(&arg.get_id().as_str())
    };
    let hide = |arg: Arg| if is_rare(&arg, &OF_DOCTOR) { arg.hide(true) } else { arg };
    let root = Cli::setup_command(Cli::command())
        .mut_args(|arg| if is_rare(&arg, &COMMON) { arg.hide_short_help(true) } else { arg })
        .mut_subcommands(|it| if it.get_name() == "doctor" { it.mut_args(hide) } else { it });
    let root = complete(root, "nsn-node");
    let examples = root.get_after_help().map(ToString::to_string).unwrap_or_default();
    root.after_long_help(format!("{STATUSES}\n\n{examples}"))
}

/// Adds the examples to the command `path` and to its subcommands. Describes `--chain` anew, since the
/// SDK names chains that this program does not have.
fn complete(command: Command, path: &str) -> Command {
    let of = |path: &str| {
        let start = format!("{path} ");
        EXAMPLES.lines().filter(move |line| format!("{line} ").starts_with(&start))
    };
    let examples: Vec<&str> = match path {
        "nsn-node" => of(path).take_while(|line| line.starts_with("nsn-node --")).collect(),
        _ => of(path).collect(),
    };
    let chain = "The chain: `dev`, `local`, or the file of a specification [default: local]";
    command
        .after_help(format!("Examples:\n  {}", examples.join("\n  ")))
        .mut_args(|arg| match arg.get_long_help() {
            Some(help) if help.to_string().contains("staging") => arg.help(chain).long_help(None),
            _ => arg,
        })
        .mut_subcommands(|command| {
            let path = format!("{path} {}", command.get_name());
            complete(command, &path)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Cli, clap::Error> {
        parse(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn examples_are_valid_and_fit_a_line() {
        for example in EXAMPLES.lines().filter(|line| !line.is_empty()) {
            assert!(example.len() <= 98, "clap would wrap {example}");
            let line = example.split(['#', '>']).next().unwrap();
            let line = line
                .replace("CONTENT_ID", &"ab".repeat(32))
                .replace("PEER_ID", &libp2p::PeerId::random().to_string())
                .replace("ADDRESS", "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty");
            parse_line(&line).unwrap_or_else(|error| panic!("{example}: {error}"));
        }
    }

    #[test]
    fn every_command_has_an_example_and_json() {
        let root = command();
        root.clone().debug_assert();
        let mut commands = vec![(&root, 0)];
        while let Some((command, depth)) = commands.pop() {
            let (name, help) = (command.get_name(), command.clone().render_long_help().to_string());
            assert!(help.contains("Examples:\n  nsn-node ") && !help.contains("staging"), "{help}");
            // The SDK's commands are at the top, and `key insert` prints nothing.
            let needs_json = help.contains("--rpc <URL>") || (depth == 2 && name != "insert");
            assert!(!needs_json || help.contains("--json"), "{name}");
            commands.extend(command.get_subcommands().map(|command| (command, depth + 1)));
        }
    }

    #[test]
    fn own_options_come_first() {
        let [short, long] = ["nsn-node -h", "nsn-node --help"]
            .map(|line| parse_line(line).unwrap_err().to_string());
        assert!(short.lines().count() < 110, "{short}");
        for help in [&short, &long] {
            assert!(help.find("Video network:").unwrap() < help.find(SDK).unwrap(), "{help}");
        }
        assert!(COMMON.iter().all(|id| short.contains(&format!("--{}", id.replace('_', "-")))));
    }

    #[test]
    fn unknown_command_lists_the_others() {
        let error = parse_line("nsn-node peer foo").unwrap_err().to_string();
        assert!(error.contains("the commands are bind, unbind, "), "{error}");
    }
}
