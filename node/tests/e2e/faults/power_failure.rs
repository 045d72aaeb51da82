//! What is left of a node's files when the power fails: only what was synced for certain. A trace of the
//! system calls shows it.

use std::{
    collections::{BTreeSet, HashMap},
    fs,
    path::Path,
    process::Command,
    time::Duration,
};

use crate::{
    faults::strace,
    harness::{NODE, Node, origin, relay_setup, stdout, stop_all, until},
};

/// The calls by which files change, and those that report to a client.
const CALLS: &str = "trace=openat,?rename,renameat,?renameat2,write,writev,pwrite64,pwritev,sendto,\
     fsync,fdatasync";

/// Files of a node that may be lost or damaged, and why that harms nobody.
const REPLACEABLE: [(&str, &str); 9] = [
    ("paritydb/", "the chain's database goes back to an older block, and peers send the rest"),
    ("catalogue.redb", "the index goes back to its last commit, and the chain has the rest"),
    ("/lock", "locks are taken again"),
    ("/probe", "checks of the disk ignore what it contains"),
    ("tmp/", "deleted at the start"),
    ("publishing/", "journals of unfinished publications; room is made without them too"),
    ("outboards/", "checked when they are read, and computed again"),
    ("gossip.journal", "readers get messages of the last two minutes again"),
    ("inbox/", "the command sends the file again"),
];

/// Reads a trace when it is complete.
async fn read_trace(trace: &Path) -> String {
    until(Duration::from_secs(60), "end of the trace", async || {
        let text = String::from_utf8_lossy(&fs::read(trace).ok()?).into_owned();
        let first = text.split(' ').next()?.to_owned();
        let has_ended = |line: &str| line.starts_with(&first) && line.contains(" +++ ");
        text.lines().any(has_ended).then_some(text)
    })
    .await
}

/// Files below `folder` whose bytes or names would not survive, if the power failed in front of the first
/// call that contains `report`, or at the end of the trace.
///
/// A name survives once its folder was synced. Folders count as synced with the files in them, as Linux's
/// file systems do it.
fn lost(trace: &str, folder: &Path, report: Option<&str>) -> BTreeSet<String> {
    // The line of the last change that was not synced.
    let mut bytes = HashMap::<String, usize>::new();
    let mut names = HashMap::<String, Option<usize>>::new();
    let mut begun = HashMap::new();
    for (line, text) in trace.lines().enumerate() {
        if report.is_some_and(|report| text.contains(report)) {
            break;
        }
        let (thread, call) = text.split_once(' ').unwrap();
        let (since, call) = if let Some(call) = call.strip_suffix("<unfinished ...>") {
            begun.insert(thread, (line, call));
            continue;
        } else if call.trim_start().starts_with("<... ") {
            let (since, begin) = begun.remove(thread).unwrap();
            (since, format!("{begin}{}", call.split_once("resumed>").unwrap().1))
        } else {
            (line, call.to_owned())
        };
        let Some((name, arguments)) = call.split_once('(') else { continue };
        let (arguments, result) = arguments.rsplit_once(" = ").unwrap();
        let in_brackets = |text: &str| text.split(['<', '>']).nth(1).unwrap_or("").to_owned();
        if result.starts_with('-') {
            continue;
        }
        match name.trim_start() {
            "openat" if arguments.contains("O_CREAT") => {
                names.entry(in_brackets(result)).or_insert(Some(line));
            }
            "openat" => {}
            "fsync" | "fdatasync" => {
                let synced = in_brackets(arguments);
                bytes.retain(|file, change| *file != synced || *change > since);
                for (file, change) in &mut names {
                    if Path::new(file).parent() == Some(Path::new(&synced)) {
                        *change = change.filter(|change| *change > since);
                    }
                }
            }
            "rename" | "renameat" | "renameat2" => {
                let paths: Vec<_> = arguments.split('"').map(str::to_owned).collect();
                let [_, from, _, to, ..] = &paths[..] else { panic!("{call}") };
                bytes.remove(to);
                if let Some(change) = bytes.remove(from) {
                    bytes.insert(to.clone(), change);
                }
                names.remove(from);
                names.insert(to.clone(), Some(line));
            }
            _ => {
                bytes.insert(in_brackets(arguments), line);
            }
        }
    }
    let names = names.into_iter().filter_map(|(file, change)| change.and(Some(file)));
    let files = names.chain(bytes.into_keys()).filter(|file| Path::new(file).is_file());
    let relative =
        |file: String| Some(Path::new(&file).strip_prefix(folder).ok()?.to_str()?.to_owned());
    files.filter_map(relative).collect()
}

/// Of the files of a node, those that must not be lost.
fn needed(mut files: BTreeSet<String>) -> BTreeSet<String> {
    files.retain(|file| !REPLACEABLE.iter().any(|(part, _)| file.contains(part)));
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn reported_films_and_state_survive_power_failures() {
    let dir = tempfile::tempdir().unwrap();
    let trace = dir.path().join("trace");
    let Some(runner) = strace(&trace, &["-y", "-s", "400", "-e", CALLS]) else { return };
    let origin = origin();
    let mut setup = relay_setup(&origin, &["--super-node"]).await;
    setup.runner = runner;
    let node = Node::start(&setup);
    let shards = node.shard_addr().await;
    node.publish_film("own.mp4", 2_500_000).await;
    node.wait_overlay_peers(1).await;
    let other = origin.publish_film("other.mp4", 2_500_000).await;
    other.fetch(&shards).await;
    stdout(node.run(&["relay", "deny", &other.id]).await);
    stop_all([node]);

    let trace = read_trace(&trace).await;
    let mut published = needed(lost(&trace, &setup.base, Some("content_id")));
    // The overlay may write just then.
    published.retain(|file| !file.starts_with("overlay/"));
    assert_eq!(published, BTreeSet::new());
    assert_eq!(needed(lost(&trace, &setup.base, None)), BTreeSet::new());
}

#[test]
fn files_of_commands_survive_power_failures() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (trace, base) = (dir.path().join("trace"), path("base"));
    let Some(runner) = strace(&trace, &["-y", "-s", "0", "-e", CALLS]) else { return };
    let root = "5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY";
    let (output, spec) = (path("output"), path("films.json"));
    let commands: [&[&str]; 6] = [
        &["key", "generate", "--file", &path("account")],
        &["key", "generate-node-key", "--file", &path("network")],
        &["key", "generate-node-key", "--base-path", &base, "--chain", "local"],
        &[
            "key",
            "insert",
            "--base-path",
            &base,
            "--chain=dev",
            "--key-type=aura",
            "--suri=//Alice",
        ],
        &["chain", "keys", "--id", "films", "--account", root, "--base-path", &base],
        &["chain", "new", "--root", root, "--output", &spec, &output],
    ];
    // Without -D, the trace is complete when the command ends.
    let runner: Vec<_> = runner.iter().filter(|word| *word != "-D").collect();
    for words in commands {
        let mut command = Command::new(runner[0]);
        let out = command.args(&runner[1..]).arg(&*NODE).args(words).output().unwrap();
        assert!(out.status.success(), "{words:?}: {}", String::from_utf8_lossy(&out.stderr));
        fs::write(&output, out.stdout).unwrap();
        let trace = fs::read_to_string(&trace).unwrap();
        assert!(trace.contains("O_CREAT"), "{words:?} writes no file");
        assert_eq!(lost(&trace, dir.path(), None), BTreeSet::new(), "{words:?}");
    }
}
