//! The headings under which the help lists commands and options.

use clap::{Arg, Command};

use super::help::SDK;

/// The layout of a help whose groups of commands are in `before-help`.
const TEMPLATE: &str =
    "{about-with-newline}\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

/// Commands or long options that are listed together, in this order.
pub(super) struct Group {
    pub(super) heading: &'static str,
    pub(super) names: &'static [&'static str],
}

/// The commands that the SDK implements.
pub(super) const SDK_COMMANDS: Group = Group {
    heading: "Polkadot SDK commands",
    names: &[
        "export-chain-spec",
        "build-spec",
        "chain-info",
        "check-block",
        "export-blocks",
        "import-blocks",
        "export-state",
        "revert",
        "purge-chain",
    ],
};

/// The top-level commands. Scripts recognise a heading by its last word, "commands".
pub(super) const TOP_LEVEL: &[Group] = &[
    Group { heading: "Video commands", names: &["content", "link", "upload", "live", "channel"] },
    Group {
        heading: "Node commands",
        names: &["relay", "storage", "config", "doctor", "health", "benchmark"],
    },
    Group {
        heading: "Network commands",
        names: &["network", "peer", "gossip", "validator", "root", "chain"],
    },
    Group { heading: "Account commands", names: &["key", "account"] },
    SDK_COMMANDS,
];

const CONTENT: &[Group] = &[
    Group { heading: "Commands", names: &["publish", "get", "list", "show", "remove"] },
    Group {
        heading: "Paid storage commands",
        names: &["nodes", "renew", "raise-copies", "retire"],
    },
    Group { heading: "Moderation commands", names: &["take-down", "spare", "release"] },
];

const PUBLISH: &[Group] = &[
    Group {
        heading: "Paid storage",
        names: &["key-file", "register-key-file", "copies", "weeks", "own-id"],
    },
    Group { heading: "Title and link", names: &["title", "description", "link", "site"] },
    Group { heading: "Privacy", names: &["private", "strip-location"] },
    Group { heading: "Format", names: &["convert", "faststart", "media-type", "detect-type"] },
    Group { heading: "Additional files", names: &["subtitles", "audio", "poster", "quality"] },
];

const SOURCE: Group =
    Group { heading: "Source", names: &["from", "region", "strict-region", "node-key-file"] };

const LIVE: &[Group] = &[
    Group { heading: "Channel", names: &["account-key-file", "live-key-file", "name"] },
    Group { heading: "Stream", names: &["title", "chat", "to"] },
    Group { heading: "Recording", names: &["film", "folder", "register-title", "register-link"] },
    Group { heading: "Encoder", names: &["listen", "stream-key", "stream-key-file"] },
];

const UPLOAD_WORKER: &[Group] = &[
    Group { heading: "Registration", names: &["key-file", "all-uploads", "copies", "weeks"] },
    Group { heading: "Conversion", names: &["convert", "max-time", "max-memory", "folder"] },
];

const MACHINE: Group =
    Group { heading: "This machine", names: &["host", "region", "key-file", "dir", "partner"] };

const HTTPS: Group = Group { heading: "HTTPS", names: &["certificate", "certificate-key"] };

const FOUND: &[Group] = &[
    Group { heading: "New network", names: &["root", "units", "local", "stun-server"] },
    Group { heading: "Roles (at least one)", names: &["relay", "capacity"] },
    MACHINE,
    HTTPS,
];

const JOIN: &[Group] = &[
    Group {
        heading: "Roles (at least one)",
        names: &["relay", "capacity", "uploads", "validator"],
    },
    MACHINE,
    HTTPS,
];

const NEW_CHAIN: &[Group] = &[
    Group { heading: "Accounts", names: &["root", "units", "balance"] },
    Group { heading: "Network", names: &["name", "local", "stun-server"] },
    Group { heading: "Output file", names: &["output", "plain"] },
];

const KEYSTORE: Group = Group {
    heading: SDK,
    names: &["keystore-path", "password", "password-filename", "password-interactive"],
};

const NODE_START: Group = Group {
    heading: SDK,
    names: &[
        "dev",
        "log",
        "detailed-log-output",
        "disable-log-color",
        "enable-log-reloading",
        "tracing-targets",
        "tracing-receiver",
    ],
};

/// The groups of the subcommands of the command `path`. They are empty, or have all subcommands.
fn command_groups(path: &str) -> &'static [Group] {
    match path {
        "nsn-node" => TOP_LEVEL,
        "nsn-node content" => CONTENT,
        _ => &[],
    }
}

/// The groups of the options of the command `path`. Its other options keep their heading.
fn option_groups(path: &str) -> &'static [Group] {
    match path {
        "nsn-node chain new" => NEW_CHAIN,
        "nsn-node content get" | "nsn-node content show" => &[SOURCE],
        "nsn-node content publish" => PUBLISH,
        "nsn-node key generate" | "nsn-node key inspect" => &[KEYSTORE],
        "nsn-node key insert" => &[KEYSTORE, NODE_START],
        "nsn-node live" => LIVE,
        "nsn-node network found" => FOUND,
        "nsn-node network join" => JOIN,
        "nsn-node upload work" => UPLOAD_WORKER,
        _ => &[],
    }
}

/// Groups the options and subcommands in the help of the command `path`.
pub(super) fn apply(command: Command, path: &str) -> Command {
    let command = command.mut_args(|arg| place_option(arg, option_groups(path)));
    let groups = command_groups(path);
    if groups.is_empty() {
        return command;
    }

    // clap has only one heading for subcommands, so they are hidden and listed as text. Hiding them
    // would also remove them from the usage.
    let usage = if command.is_subcommand_required_set() {
        format!("{path} <COMMAND>")
    } else {
        format!("{path} [OPTIONS]\n       {path} <COMMAND>")
    };
    let lists: Vec<_> = groups.iter().map(|group| group.render(&command)).collect();
    command
        .mut_subcommands(|it| it.hide(true))
        .override_usage(usage)
        .before_help(lists.join("\n\n"))
        .help_template(TEMPLATE)
}

/// The subcommands that the help of `parent` lists. It leaves out those that only the program itself runs.
pub(super) fn public_commands(parent: &Command) -> impl Iterator<Item = &Command> {
    // `apply` hides all grouped commands.
    let is_grouped = parent.get_before_help().is_some();
    parent.get_subcommands().filter(move |it| is_grouped || !it.is_hide_set())
}

fn place_option(arg: Arg, groups: &[Group]) -> Arg {
    let options =
        groups.iter().flat_map(|group| group.names.iter().map(|name| (group.heading, *name)));
    for (position, (heading, name)) in options.enumerate() {
        if arg.get_long() == Some(name) {
            return arg.help_heading(heading).display_order(position);
        }
    }
    arg
}

impl Group {
    /// The subcommands of `parent` that belong to this group.
    pub(super) fn commands<'a>(&self, parent: &'a Command) -> impl Iterator<Item = &'a Command> {
        self.names.iter().filter_map(|name| parent.find_subcommand(name))
    }

    /// The heading and its commands, with clap's styles and wrapping.
    fn render(&self, parent: &Command) -> String {
        let commands = self.commands(parent).cloned().enumerate();
        let mut list = Command::new(self.heading)
            .subcommands(commands.map(|(position, it)| it.display_order(position)))
            .subcommand_help_heading(self.heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        list.render_help().ansi().to_string().trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::testing::{commands, parse_line};

    /// Number of options from which a command needs groups.
    const MANY_OPTIONS: usize = 9;

    /// The commands that a script finds in a help.
    fn listed_commands(help: &str) -> Vec<&str> {
        help.split("\n\n")
            .filter_map(|section| section.split_once(":\n"))
            .filter(|(heading, _)| heading.to_lowercase().ends_with("commands"))
            .flat_map(|(_, entries)| entries.lines())
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !["", "help"].contains(name))
            .collect()
    }

    #[test]
    fn help_lists_every_command_once() {
        for (path, command) in commands().iter().filter(|(_, it)| it.has_subcommands()) {
            let mut expected: Vec<_> = public_commands(command).map(Command::get_name).collect();
            expected.sort_unstable();

            for flag in ["-h", "--help"] {
                let help = parse_line(&format!("{path} {flag}")).unwrap_err().to_string();
                let mut listed = listed_commands(&help);
                listed.sort_unstable();
                assert_eq!(listed, expected, "{help}");
            }
        }
    }

    #[test]
    fn grouped_options_exist() {
        for (path, command) in commands() {
            for name in option_groups(&path).iter().flat_map(|group| group.names) {
                assert!(
                    command.get_arguments().any(|it| it.get_long() == Some(name)),
                    "{path} --{name}"
                );
            }
        }
    }

    #[test]
    fn own_commands_have_few_ungrouped_options() {
        for (path, command) in commands() {
            let options = command.get_arguments().filter(|it| !it.is_positional());
            let ungrouped = options.filter(|it| it.get_help_heading().is_none()).count();
            let is_from_sdk = SDK_COMMANDS.names.contains(&command.get_name());
            assert!(is_from_sdk || ungrouped < MANY_OPTIONS, "{path} has {ungrouped}");
        }
    }
}
