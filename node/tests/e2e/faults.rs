//! Faults of a machine: a power failure, a wrong clock, a slow disk, and unusual networks and users.

mod clock;
mod network;
mod power_failure;
mod slow_disk;
mod slow_index;
mod users;

pub(crate) use clock::Clock;

use std::{path::Path, process::Command};

/// Whether a test has what it needs. Where nothing may be skipped, as in CI, a lack fails it.
pub(crate) fn is_there(found: bool, what: &str) -> bool {
    let required = std::env::var("NSN_REQUIRE_NATLAB").is_ok_and(|value| value == "1");
    assert!(
        found || !required,
        "{what} is missing; `scripts/setup.sh --natlab --web` installs programs"
    );
    if !found {
        eprintln!("SKIPPED, nothing was tested: {what} is missing");
    }
    found
}

pub(crate) fn has_root() -> bool {
    is_there(rustix::process::geteuid().is_root(), "root")
}

/// The command that runs another one under strace, which writes its calls to `trace`. `None` without
/// strace.
fn strace(trace: &Path, options: &[&str]) -> Option<Vec<String>> {
    let found = Command::new("strace").arg("--version").output().is_ok();
    // -D: the program stays the child of this process, which signals it.
    let all = ["strace", "-D", "-f", "-q", "--seccomp-bpf", "-e", "signal=none", "-o"];
    let trace = trace.to_str().unwrap();
    let command = all.iter().chain([&trace]).chain(options).map(|word| (*word).to_owned());
    is_there(found, "strace").then(|| command.collect())
}
