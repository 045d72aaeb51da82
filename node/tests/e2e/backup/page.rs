//! The commands and tables of `docs/backup.md`.

use std::{collections::BTreeSet, path::Path, process::Command};

use crate::harness::{files, stdout};

const PAGE: &str = include_str!("../../../../docs/backup.md");

/// Heading of the table of the paths that a backup must contain.
const SAVED: &str = "What the backup contains";
/// Heading of the table of all other paths.
const NOT_SAVED: &str = "What needs no backup";

/// The package's base path, below the root folder of a machine.
pub(super) const BASE_PATH: &str = "var/lib/nsn-node";

fn section(heading: &str) -> &'static str {
    PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap()
}

fn commands(heading: &str) -> &'static str {
    section(heading).split("```").nth(1).unwrap().strip_prefix("sh\n").unwrap()
}

fn bash(folder: &Path, script: &str) -> String {
    stdout(Command::new("bash").args(["-ec", script]).current_dir(folder).output().unwrap())
}

/// Saves the machine whose root folder is `machine`. The archive is written into that folder.
pub(super) fn save(machine: &Path) {
    bash(machine, &commands("Save").replace(" /", " "));
}

/// Unpacks the archive of `machine` on another one. The package's test runs the other commands.
pub(super) fn restore(machine: &Path, other: &Path) {
    let unpack = commands("Restore").lines().find(|line| line.starts_with("tar ")).unwrap();
    bash(machine, &unpack.replace("-C /", &format!("-C '{}'", other.display())));
}

/// The patterns in the first column of a table.
fn patterns(heading: &str) -> impl Iterator<Item = &'static str> {
    let cells = section(heading).lines().filter_map(|row| row.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
}

/// The files of a base path that match a pattern, or are in a folder that does.
fn matching(base: &Path, pattern: &str) -> Vec<String> {
    let found = bash(base, &format!("find {pattern} -type f || true"));
    found.lines().map(str::to_owned).collect()
}

/// Checks that a base path has files for each path that the page says to save.
pub(super) fn check_has_all_saved_paths(base: &Path) {
    let missing: Vec<_> = patterns(SAVED).filter(|it| matching(base, it).is_empty()).collect();
    assert!(missing.is_empty(), "{} lacks {missing:?}", base.display());
}

/// Checks that the page names each file in the base path of a stopped node.
pub(crate) fn check_names_all_files(base: &Path) {
    let all_patterns = patterns(SAVED).chain(patterns(NOT_SAVED));
    let named: BTreeSet<_> = all_patterns.flat_map(|pattern| matching(base, pattern)).collect();

    let unnamed = &files(base) - &named;
    assert!(unnamed.is_empty(), "docs/backup.md must say whether to save {unnamed:#?}");
}
