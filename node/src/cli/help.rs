//! Parses the command line, and completes its help: examples, guides, statuses, and a short `-h`.

use std::ffi::OsString;

use clap::{
    Arg, Command, CommandFactory as _, FromArgMatches as _,
    error::{ContextKind, ContextValue, ErrorKind},
};
use sc_cli::SubstrateCli as _;

use super::{Cli, groups, guides, links, trie_cache};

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

/// The exit statuses and their meanings.
pub(super) const STATUSES: [(u8, &str); 8] = [
    (0, "The command succeeded."),
    (1, "The command failed, or its check found a problem."),
    (2, "No node answers. `health` exits with 1 instead."),
    (3, "A transaction was sent and may still take effect. Check before you try again."),
    (4, "Root is a group, and the call waits for the approval of other members."),
    (64, "The command line is wrong."),
    (74, "`benchmark` cannot write to the data folder."),
    (78, "Another node uses this validator's keys."),
];

/// The end of the program's own help.
const MANUAL: &str = "\
`nsn-node help COMMAND` explains a command and names its guide.
The package has the manual in /usr/share/doc/nsn-node.
To read it as a book, open /usr/share/doc/nsn-node/html/index.html.";

/// Parses the program's name and arguments. The help and the version are errors too.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let mut root = command();
    let matches =
        root.try_get_matches_from_mut(links::mark_as_values(args)).map_err(|mut error| {
            links::trim_quotes(&mut error);
            if error.kind() == ErrorKind::InvalidSubcommand {
                let mut parent = &root;
                for arg in args.iter().skip(1) {
                    let Some(command) = parent.find_subcommand(arg) else { break };
                    parent = command;
                }
                let names: Vec<_> =
                    groups::public_commands(parent).map(Command::get_name).collect();
                let tip = format!("the commands are {}", names.join(", "));
                error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
            }
            error
        })?;

    let has_sync_mode =
        matches.value_source("sync") == Some(clap::parser::ValueSource::CommandLine);
    Ok(Cli { has_sync_mode, ..Cli::from_arg_matches(&matches)? })
}

/// The command line with its complete help.
pub(super) fn command() -> Command {
    let is_rare = |arg: &Arg, shown: &[&str]| {
        arg.get_help_heading() == Some(SDK) && !shown.contains(&arg.get_id().as_str())
    };
    let hide = |arg: Arg| if is_rare(&arg, &OF_DOCTOR) { arg.hide(true) } else { arg };
    let root = Cli::setup_command(Cli::command())
        .mut_args(|arg| if is_rare(&arg, &COMMON) { arg.hide_short_help(true) } else { arg })
        .mut_args(trie_cache::set_default)
        .mut_subcommands(|it| if it.get_name() == "doctor" { it.mut_args(hide) } else { it });
    let root = complete(root, "nsn-node");

    let footer = format!("{}\n\n{MANUAL}", footer("nsn-node"));
    let statuses = STATUSES.map(|(status, meaning)| format!("  {status:<4}{meaning}")).join("\n");
    root.after_long_help(format!("Exit status:\n{statuses}\n\n{footer}")).after_help(footer)
}

/// The examples of the command `path`, such as `nsn-node content get`.
pub(super) fn examples(path: &str) -> Vec<&'static str> {
    let start = if path == "nsn-node" { format!("{path} --") } else { format!("{path} ") };
    EXAMPLES.lines().filter(|line| format!("{line} ").starts_with(&start)).collect()
}

/// The examples and the guide of the command `path`.
fn footer(path: &str) -> String {
    let guide = guides::find(path).map(|page| format!("\n\nGuide: {page}")).unwrap_or_default();
    format!("Examples:\n  {}{guide}", examples(path).join("\n  "))
}

/// Adds groups, examples and guides to the command `path` and to its subcommands. Describes `--chain`
/// anew, since the SDK names chains that this program does not have.
fn complete(command: Command, path: &str) -> Command {
    let chain = "The chain: `dev`, `local`, or the file of a specification [default: local]";
    groups::apply(command, path)
        .after_help(footer(path))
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
    use crate::cli::testing::parse_line;

    #[test]
    fn examples_are_valid_and_fit_a_line() {
        for example in EXAMPLES.lines().filter(|line| !line.is_empty()) {
            assert!(example.len() <= 98, "clap would wrap {example}");
            let line = example.split(['#', '>']).next().unwrap();
            parse_line(line).unwrap_or_else(|error| panic!("{example}: {error}"));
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
            commands.extend(groups::public_commands(command).map(|command| (command, depth + 1)));
        }
    }

    #[test]
    fn own_options_come_first() {
        let [short, long] = ["nsn-node -h", "nsn-node --help"]
            .map(|line| parse_line(line).unwrap_err().to_string());
        assert!(short.lines().count() < 110, "{short}");
        for help in [&short, &long] {
            assert!(help.find("Overlay and video:").unwrap() < help.find(SDK).unwrap(), "{help}");
        }
        assert!(COMMON.iter().all(|id| short.contains(&format!("--{}", id.replace('_', "-")))));
    }

    #[test]
    fn old_and_new_option_names_parse_alike() {
        let machine = "--host 203.0.113.7 --region eu --key-file a.key";
        let found = format!("network found club --root ADDRESS {machine} OPTION 1TiB");
        let join = format!("network join token {machine} OPTION 1TiB");
        let address = ["--account", "--account-address"];
        let capacity = ["--room", "--capacity"];

        for (line, names) in [
            ("live OPTION a.key --name News", ["--account", "--account-key-file"]),
            ("live OPTION a.key", ["--key-file", "--account-key-file"]),
            ("live OPTION a.key", ["--key", "--live-key-file"]),
            ("live --account a.key OPTION News", ["--register", "--register-title"]),
            ("content publish a.mp4 OPTION a.key", ["--account", "--key-file"]),
            (
                "content publish a.mp4 OPTION a.key --copies 2",
                ["--register", "--register-key-file"],
            ),
            ("chain keys --id club --base-path data OPTION ADDRESS", address),
            ("channel set --print-call OPTION ADDRESS", address),
            ("link set news --print-call OPTION ADDRESS", address),
            ("peer bind --print-call OPTION ADDRESS", address),
            ("peer bind-proof --node-key-file a.key --genesis 00 OPTION ADDRESS", address),
            ("validator set-keys --print-call OPTION ADDRESS", address),
            ("storage register --print-call OPTION 1TiB", capacity),
            (found.as_str(), capacity),
            (join.as_str(), capacity),
            ("upload invite lectures OPTION 1GiB", ["--room", "--quota"]),
        ] {
            let [old, new] = names.map(|name| {
                let cli = parse_line(&format!("nsn-node {}", line.replace("OPTION", name)));
                format!("{:?}", cli.unwrap().subcommand)
            });
            assert_eq!(old, new);
        }
    }

    #[test]
    fn unknown_command_lists_the_others() {
        let error = parse_line("nsn-node peer foo").unwrap_err().to_string();
        assert!(error.contains("the commands are list, explain, bind, unbind, "), "{error}");
    }
}
