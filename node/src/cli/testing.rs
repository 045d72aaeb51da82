//! What the tests of the command line share.

use std::{collections::BTreeMap, ffi::OsString, fs};

use clap::Command;

use super::{Cli, groups, help};
use crate::chain_spec::EXECUTABLE;

/// Parses a command line, with valid values for the placeholders of the examples.
pub(super) fn parse_line(line: &str) -> Result<Cli, clap::Error> {
    let line = line
        .replace("CONTENT_ID", &"ab".repeat(32))
        .replace("PEER_ID", &libp2p::PeerId::random().to_string())
        .replace("ADDRESS", "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty");
    help::parse(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
}

/// The program and all its commands by their paths, such as `nsn-node content get`.
pub(super) fn commands() -> BTreeMap<String, Command> {
    let mut found = BTreeMap::new();
    let mut pending = vec![(EXECUTABLE.to_owned(), help::command())];
    while let Some((path, command)) = pending.pop() {
        for child in groups::public_commands(&command) {
            pending.push((format!("{path} {}", child.get_name()), child.clone()));
        }
        found.insert(path, command);
    }
    found
}

/// Reads a page of the manual.
pub(super) fn read_page(name: &str) -> String {
    fs::read_to_string(format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}
