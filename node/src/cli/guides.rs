//! The page of the manual that explains each command.

use crate::chain_spec::EXECUTABLE;

/// Guides by command. A subcommand that is not listed has the guide of its parent.
const GUIDES: &[(&str, &str)] = &[
    ("nsn-node", "docs/tutorial.md"),
    ("nsn-node account", "docs/accounts.md"),
    ("nsn-node benchmark", "docs/validator.md"),
    ("nsn-node build-spec", "docs/own-chain.md"),
    ("nsn-node chain", "docs/own-chain.md"),
    ("nsn-node chain upgrade", "docs/upgrading.md"),
    ("nsn-node chain-info", "docs/rescue.md"),
    ("nsn-node channel", "docs/reference/live.md"),
    ("nsn-node channel bar", "docs/takedown.md"),
    ("nsn-node check-block", "docs/rescue.md"),
    ("nsn-node config", "docs/settings.md"),
    ("nsn-node content", "docs/publishing.md"),
    ("nsn-node content get", "docs/watching.md"),
    ("nsn-node content list", "docs/your-films.md"),
    ("nsn-node content raise-copies", "docs/your-films.md"),
    ("nsn-node content release", "docs/takedown.md"),
    ("nsn-node content remove", "docs/takedown.md"),
    ("nsn-node content renew", "docs/your-films.md"),
    ("nsn-node content retire", "docs/takedown.md"),
    ("nsn-node content show", "docs/reference/films.md"),
    ("nsn-node content spare", "docs/takedown.md"),
    ("nsn-node content take-down", "docs/takedown.md"),
    ("nsn-node doctor", "docs/troubleshooting.md"),
    ("nsn-node export-blocks", "docs/rescue.md"),
    ("nsn-node export-chain-spec", "docs/own-chain.md"),
    ("nsn-node export-state", "docs/upgrading.md"),
    ("nsn-node gossip", "docs/messages.md"),
    ("nsn-node health", "docs/containers.md"),
    ("nsn-node import-blocks", "docs/rescue.md"),
    ("nsn-node key", "docs/accounts.md"),
    ("nsn-node key generate-node-key", "docs/validator.md"),
    ("nsn-node key insert", "docs/validator.md"),
    ("nsn-node link", "docs/links.md"),
    ("nsn-node live", "docs/live.md"),
    ("nsn-node network", "docs/network.md"),
    ("nsn-node network remove", "docs/machines.md"),
    ("nsn-node network status", "docs/network-status.md"),
    ("nsn-node peer", "docs/accounts.md"),
    ("nsn-node peer explain", "docs/discovery.md"),
    ("nsn-node peer list", "docs/discovery.md"),
    ("nsn-node purge-chain", "docs/rescue.md"),
    ("nsn-node relay", "docs/relay.md"),
    ("nsn-node relay deny", "docs/takedown.md"),
    ("nsn-node revert", "docs/rescue.md"),
    ("nsn-node root", "docs/root.md"),
    ("nsn-node root referee", "docs/referee.md"),
    ("nsn-node storage", "docs/storage-node.md"),
    ("nsn-node upload", "docs/uploads.md"),
    ("nsn-node upload work", "docs/upload-worker.md"),
    ("nsn-node validator", "docs/validator.md"),
];

/// The guide of the command `path`, such as `nsn-node content get`.
pub(super) fn find(path: &str) -> Option<&'static str> {
    if let Some((_, page)) = GUIDES.iter().find(|(command, _)| *command == path) {
        return Some(page);
    }

    // The program's own guide does not stand in for that of a new command.
    let (parent, _) = path.rsplit_once(' ').filter(|(parent, _)| *parent != EXECUTABLE)?;
    find(parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::testing::{commands, read_page};

    #[test]
    fn every_command_names_a_page_of_the_book() {
        let contents = read_page("SUMMARY.md");
        for (path, mut command) in commands() {
            let guide = find(&path).unwrap_or_else(|| panic!("{path} has no guide"));
            let page = guide.strip_prefix("docs/").unwrap();
            assert!(contents.contains(&format!("]({page})")), "{guide} is not in the book");

            for help in [command.render_help(), command.render_long_help()] {
                assert!(help.to_string().contains(&format!("\nGuide: {guide}\n")), "{help}");
            }
        }
    }

    #[test]
    fn listed_commands_exist() {
        let commands = commands();
        for (path, _) in GUIDES {
            assert!(commands.contains_key(*path), "{path}");
        }
    }

    #[test]
    fn unlisted_command_has_no_guide() {
        assert_eq!(find("nsn-node new"), None);
        assert_eq!(find("nsn-node new list"), None);
    }
}
