//! Formats the help of all commands as the page `docs/commands.md`.

use std::{fmt::Display, iter};

use clap::{Arg, Command, builder::StyledStr};

use super::{
    groups::{self, SDK_COMMANDS, TOP_LEVEL},
    guides,
    help::{self, SDK, STATUSES},
};
use crate::chain_spec::EXECUTABLE;

const INTRODUCTION: &str = include_str!("introduction.txt");

/// Heading of the node's own options, which some commands accept too.
const OWN_OPTIONS: &str = "Overlay and video";

/// Formats the page.
pub(crate) fn to_markdown() -> String {
    let mut root = help::command();
    root.build();

    let mut blocks = vec![INTRODUCTION.trim_end().to_owned(), "## Overview".to_owned()];
    for group in TOP_LEVEL {
        blocks.push(overview(group.heading, group.commands(&root)));
    }

    let statuses = STATUSES.iter().map(|(status, meaning)| format!("{status} | {meaning}"));
    blocks.push("## Exit statuses".to_owned());
    blocks.push(table("Status", statuses));

    blocks.push("## Running a node".to_owned());
    blocks.extend(details(&root));

    for group in TOP_LEVEL {
        blocks.push(format!("## {}", group.heading));
        blocks.extend(group.commands(&root).flat_map(sections));
    }
    blocks.join("\n\n") + "\n"
}

/// The command as it is typed, such as `nsn-node content get`.
fn path(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(EXECUTABLE)
}

/// The command without the program's name.
fn title(command: &Command) -> &str {
    path(command).trim_start_matches(EXECUTABLE).trim_start()
}

/// A table of commands with links to their sections.
fn overview<'a>(heading: &str, commands: impl Iterator<Item = &'a Command>) -> String {
    let rows = commands.map(|command| {
        let title = title(command);
        format!("[`{title}`](#{}) | {}", title.replace(' ', "-"), cell(command.get_about()))
    });
    table(heading, rows)
}

/// The section of a command, and those of its subcommands.
fn sections(command: &Command) -> Vec<String> {
    let purpose = prose(command.get_long_about().or(command.get_about()));
    let mut blocks = vec![format!("### {}", title(command)), purpose];
    blocks.extend(note("Alias", command.get_visible_aliases()));

    if command.has_subcommands() {
        let subcommands = || groups::public_commands(command).filter(|it| it.get_name() != "help");
        blocks.push(overview("Commands", subcommands()));
        blocks.extend(subcommands().flat_map(sections));
    } else {
        blocks.extend(details(command));
    }
    blocks
}

/// The usage, options, examples and guide of a command.
fn details(command: &Command) -> Vec<String> {
    let path = path(command);
    let mut blocks = vec![format!("```text\n{}\n```", command.clone().render_usage())];

    if SDK_COMMANDS.names.contains(&title(command)) {
        blocks.push(format!("`{path} --help` lists the options."));
    } else {
        blocks.extend(options(command));
    }

    blocks.push(format!("Examples:\n\n```sh\n{}\n```", help::examples(path).join("\n")));
    if let Some(guide) = guides::find(path) {
        blocks.push(format!("Guide: [{guide}]({})", guide.trim_start_matches("docs/")));
    }
    blocks
}

/// A table for each group of options. Options that commands share with the node are not repeated.
fn options(command: &Command) -> Vec<String> {
    let path = path(command);
    let is_shown =
        |arg: &&Arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str());
    let mut args: Vec<_> = command.get_arguments().filter(is_shown).collect();

    // The order of the help: arguments, ungrouped options, and then the groups.
    args.sort_by_key(|arg| (!arg.is_positional(), arg.get_help_heading().is_some()));
    let mut headings = Vec::new();
    for heading in args.iter().copied().map(heading_of) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    args.sort_by_key(|arg| arg.get_index().unwrap_or(arg.get_display_order()));

    let mut blocks = Vec::new();
    for heading in headings {
        let group = args.iter().copied().filter(|arg| heading_of(arg) == heading);
        match heading {
            SDK => {
                if path == EXECUTABLE {
                    let common = group.filter(|arg| !arg.is_hide_short_help_set());
                    blocks.push(table(heading, common.map(option_row)));
                }
                blocks.push(format!("`{path} --help` lists further options of the Polkadot SDK."));
            }
            OWN_OPTIONS if path != EXECUTABLE => {
                blocks.push("The command also accepts the node's [options of the overlay and video](#running-a-node).".to_owned());
            }
            _ => blocks.push(table(heading, group.map(option_row))),
        }
    }
    blocks
}

fn heading_of(arg: &Arg) -> &str {
    arg.get_help_heading().unwrap_or(if arg.is_positional() { "Arguments" } else { "Options" })
}

fn option_row(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let name = arg.to_string().replace('|', "\\|");

    // The SDK's long texts name chains and defaults that this program does not have.
    let long_help = arg.get_long_help().filter(|_| heading_of(arg) != SDK);
    let mut sentences = vec![cell(long_help.or(arg.get_help()))];
    if arg.get_action().takes_values() {
        for value in arg.get_possible_values() {
            sentences.push(format!("`{}`: {}", value.get_name(), cell(value.get_help())));
        }
        sentences.extend(note("Default", arg.get_default_values().iter().map(|it| it.display())));
    }
    let aliases = arg.get_visible_aliases().unwrap_or_default();
    sentences.extend(note("Alias", aliases.iter().map(|alias| format!("--{alias}"))));

    format!("{short}`{name}` | {}", sentences.join(" "))
}

/// A sentence that lists values after a label, if there are any.
fn note(label: &str, values: impl Iterator<Item = impl Display>) -> Option<String> {
    let values: Vec<_> = values.map(|value| format!("`{value}`")).collect();
    (!values.is_empty()).then(|| format!("{label}: {}.", values.join(" or ")))
}

fn table(heading: &str, rows: impl Iterator<Item = String>) -> String {
    let head = format!("| {heading} | Description |\n| --- | --- |");
    iter::once(head).chain(rows.map(|row| format!("\n| {row} |"))).collect()
}

/// A help text as the cell of a table.
fn cell(help: Option<&StyledStr>) -> String {
    prose(help).split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// A help text as Markdown, with the final full stop that clap removes.
fn prose(help: Option<&StyledStr>) -> String {
    let mut text = help.map(ToString::to_string).unwrap_or_default();
    if let Some((before, rest)) = text.split_once(" [default: ") {
        text = format!("{before}. Default: {}", rest.replacen(']', "", 1));
    }

    let mut parts: Vec<String> = text.trim_end_matches('.').split('`').map(str::to_owned).collect();
    for outside_code in parts.iter_mut().step_by(2) {
        *outside_code = outside_code.split_inclusive(char::is_whitespace).map(escape).collect();
    }
    parts.join("`") + "."
}

/// Escapes a word. An option becomes code, since mdBook would turn its hyphens into a dash.
fn escape(word: &str) -> String {
    let option = word.trim_matches(|c: char| !c.is_alphanumeric() && c != '-');
    if option.starts_with("--") {
        return word.replace(option, &format!("`{option}`"));
    }
    word.replace('<', "\\<").replace('*', "\\*")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::testing::{commands, read_page};

    #[test]
    fn commands_page_is_current() {
        let is_current = read_page("commands.md") == to_markdown();
        assert!(is_current, "docs/commands.md is out of date: run scripts/settings.sh");
    }

    #[test]
    fn every_command_has_a_section() {
        let page = to_markdown();
        for title in commands().keys().filter_map(|path| path.strip_prefix("nsn-node ")) {
            assert!(page.contains(&format!("\n### {title}\n")), "{title}");
        }
    }

    #[test]
    fn markup_is_escaped_outside_code() {
        let help = "Reads <FILE> or `--a <B>`,\n\nx|y [default: as --rpc]".into();
        assert_eq!(cell(Some(&help)), r"Reads \<FILE> or `--a <B>`, x\|y. Default: as `--rpc`.");
    }
}
