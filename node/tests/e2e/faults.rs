//! Faults of a machine: a power failure, a wrong clock, a slow disk, and unusual networks and users.

mod clock;
mod network;
mod power_failure;
mod slow_disk;
mod slow_index;
mod split;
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

/// Whether a command succeeds. Its words are separated by spaces.
pub(crate) fn succeeds(command: &str) -> bool {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output();
    output.is_ok_and(|output| output.status.success())
}

/// Whether this process may create network namespaces, which root in a container may not.
pub(crate) fn may_create_networks() -> bool {
    is_there(succeeds("unshare --net ip link set lo up"), "the right to create network namespaces")
}

/// Whether this process may mount a file system in a namespace of its own.
pub(crate) fn may_mount() -> bool {
    is_there(succeeds("unshare --mount mount -t tmpfs tmpfs /tmp"), "the right to mount")
}

/// The command that runs another one under strace, which writes its calls to `trace`. `None` if
/// strace is missing or may not trace.
fn strace(trace: &Path, options: &[&str]) -> Option<Vec<String>> {
    let found = succeeds("strace -e trace=none true");
    // -D: the program stays the child of this process, which signals it.
    let all = ["strace", "-D", "-f", "-q", "--seccomp-bpf", "-e", "signal=none", "-o"];
    let trace = trace.to_str().unwrap();
    let command = all.iter().chain([&trace]).chain(options).map(|word| (*word).to_owned());
    is_there(found, "strace, or the right to trace,").then(|| command.collect())
}
