//! A clock that is set while nodes run, and a machine that sleeps.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use jsonrpsee::rpc_params;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::is_there;
use crate::harness::{Film, NODE, Node, Setup, TIMEOUT, get, relay_setup, same, signal_to};

const HOUR: i64 = 3600;

/// The wall clock of some nodes, which can be set while they run. It does not affect their timers, as on
/// a real machine.
pub(crate) struct Clock {
    /// The library that replaces the system's functions.
    library: PathBuf,
    /// Has the difference to the real time.
    file: PathBuf,
}

impl Clock {
    /// A clock that is off by some seconds. `None` without libfaketime.
    pub(crate) fn new(folder: &Path, seconds: i64) -> Option<Self> {
        // The folder between has the name of the machine's architecture.
        let mut folders = fs::read_dir("/usr/lib").unwrap().flatten();
        let library = |entry: fs::DirEntry| entry.path().join("faketime/libfaketimeMT.so.1");
        let library = folders.find_map(|entry| Some(library(entry)).filter(|file| file.exists()));
        is_there(library.is_some(), "libfaketime");
        let clock = Self { library: library?, file: folder.join("clock") };
        clock.set(seconds);
        Some(clock)
    }

    /// Takes effect within a second.
    fn set(&self, seconds: i64) {
        // At once, since the library fails if it reads half a file.
        let new = self.file.with_extension("new");
        fs::write(&new, format!("{seconds:+}")).unwrap();
        fs::rename(new, &self.file).unwrap();
    }

    /// The command that runs a node with this clock.
    pub(crate) fn runner(&self) -> Vec<String> {
        let variables = [
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file.display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ];
        ["env".to_owned()].into_iter().chain(variables).collect()
    }

    /// The setup of a relay that has this clock.
    async fn relay_setup(&self, bootnode: &Node) -> Setup {
        let mut setup = relay_setup(bootnode, &[]).await;
        setup.runner = self.runner();
        setup
    }
}

/// A relay whose clock is off for a while names the fault, serves what it has, and follows the chain
/// afterwards.
async fn jump_and_return(seconds: i64) {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), 0) else { return };
    let origin = Node::start(&Setup::validator(&["--super-node"]));
    let relay = Node::start(&clock.relay_setup(&origin).await);
    relay.wait_overlay_peers(1).await;
    relay.wait_height(1).await;
    let film = origin.publish_film("film.mp4", 2_500_000).await;
    film.fetch_from(&relay).await;

    clock.set(seconds);
    relay.wait_problem("clock_wrong").await;
    film.fetch_from(&relay).await;

    clock.set(0);
    relay.wait_solved("clock_wrong").await;
    relay.wait_height(origin.height().await + 1).await;
    let log = relay.stop().2;
    assert!(!log.contains("panicked"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_survives_a_clock_that_jumps_ahead() {
    jump_and_return(HOUR).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the SDK takes no block for a minute from a peer whose blocks seemed to be of the future; scripts/test.sh --long runs it"]
async fn relay_survives_a_clock_that_jumps_back() {
    jump_and_return(-HOUR).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_fast_clock_says_that_peers_drop_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), 20) else { return };
    let origin = Node::start(&Setup::validator(&["--super-node"]));
    let fast = Node::start(&clock.relay_setup(&origin).await);
    let message = || rpc_params!["tasks", "0x01"];

    // No call may succeed between the first peer's connection and its answer about the time.
    let began = Instant::now();
    loop {
        let error = fast.try_call("p2p_v1_publish", message()).await.unwrap_err().to_string();
        if error.contains("s ahead of theirs") {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "{error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let has_lead = |status: &Value| matches!(status["clock_lead_secs"].as_i64(), Some(18..=20));
    fast.query_until("p2p_v1_status", has_lead).await;
    assert!(fast.doctor_warns("clock").await);
    origin.call_until("p2p_v1_publish", message(), |_| true).await;

    clock.set(0);
    fast.call_until("p2p_v1_publish", message(), |_| true).await;
}

/// A node whose clock is wrong by more than the lifetime of messages accepts none, and must tell its readers.
async fn read_with_a_wrong_clock(seconds: i64) {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), seconds) else { return };
    let origin = Node::start(&Setup::validator(&["--super-node"]));
    let reader = Node::start(&clock.relay_setup(&origin).await);

    let start = reader.call("p2p_v1_messages", rpc_params!["tasks"]).await;
    let after = |page: &Value| rpc_params!["tasks", json!({ "after": page["next"] })];
    let lost =
        reader.call_until("p2p_v1_messages", after(&start), |page| page["gap"] == true).await;
    assert_eq!(lost["messages"], json!([]));

    clock.set(0);
    let is_whole = |page: &Value| page["gap"] == false;
    let began = Instant::now();
    let mut page = lost;
    while !is_whole(&page) {
        assert!(began.elapsed() < TIMEOUT, "the gap outlasts the wrong clock");
        tokio::time::sleep(Duration::from_millis(100)).await;
        page = reader.call("p2p_v1_messages", after(&page)).await;
    }
    origin.call_until("p2p_v1_publish", rpc_params!["tasks", "0x02"], |_| true).await;
    reader
        .call_until("p2p_v1_messages", after(&page), |page| {
            page["messages"][0]["payload"] == "0x02"
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_with_a_wrong_clock_gets_a_gap() {
    tokio::join!(read_with_a_wrong_clock(150), read_with_a_wrong_clock(-150));
}

#[tokio::test(flavor = "multi_thread")]
async fn corrected_clock_repeats_no_message() {
    /// Several of the rounds in which neighbours compare their messages.
    const COMPARISONS: Duration = Duration::from_secs(15);

    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), 0) else { return };
    let origin = Node::start(&Setup::validator(&["--super-node"]));
    let reader = Node::start(&clock.relay_setup(&origin).await);
    let has_message = |page: &Value| page["messages"][0]["payload"] == "0x01";
    origin.call_until("p2p_v1_publish", rpc_params!["tasks", "0x01"], |_| true).await;
    let read = reader.call_until("p2p_v1_messages", rpc_params!["tasks"], has_message).await;
    let after = || rpc_params!["tasks", json!({ "after": read["next"] })];

    clock.set(HOUR);
    reader.call_until("p2p_v1_messages", after(), |page| page["gap"] == true).await;
    clock.set(0);
    tokio::time::sleep(COMPARISONS).await;

    assert_eq!(reader.call("p2p_v1_messages", after()).await["messages"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_with_a_fast_clock_repeats_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), 0) else { return };
    let origin = Node::start(&Setup::validator(&["--super-node"]));
    let setup = clock.relay_setup(&origin).await;
    let reader = Node::start(&setup);
    let has_message = |page: &Value| page["messages"][0]["payload"] == "0x01";
    origin.call_until("p2p_v1_publish", rpc_params!["tasks", "0x01"], |_| true).await;
    let read = reader.call_until("p2p_v1_messages", rpc_params!["tasks"], has_message).await;
    assert!(reader.stop().1.success());

    clock.set(HOUR);
    let reader = Node::start(&setup);
    reader.wait_overlay_peers(1).await;
    clock.set(0);
    reader.call_until("p2p_v1_messages", rpc_params!["tasks"], has_message).await;

    let after = rpc_params!["tasks", json!({ "after": read["next"] })];
    assert_eq!(reader.call("p2p_v1_messages", after).await["messages"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_and_viewer_go_on_after_sleeping() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = Clock::new(dir.path(), 0) else { return };
    let mut setup = Setup::validator(&["--super-node"]);
    setup.runner = clock.runner();
    let origin = Node::start(&setup);
    let limit = "shards.server.bytes_per_second_per_viewer = 1000000";
    let mut setup = relay_setup(&origin, &[]).await.with_settings(limit);
    setup.runner = clock.runner();
    let relay = Node::start(&setup);
    relay.wait_overlay_peers(1).await;
    let [out, again] = ["out.mp4", "again.mp4"].map(|name| dir.path().join(name));
    let Film { file: film, id } = origin.publish_film("film.mp4", 5_000_000).await;
    let from = relay.shard_addr().await;
    let runner = clock.runner();
    let mut viewer = Command::new(&runner[0]);
    viewer.args(&runner[1..]).args([NODE.as_str(), "content", "get", &id, "--from", &from, "-o"]);
    let mut viewer = viewer.arg(&out).stderr(Stdio::null()).spawn().unwrap();
    let is_fetched = |status: &Value| status["bytes_served"].as_u64() > Some(0);
    relay.query_until("relay_v1_status", is_fetched).await;
    let known = async || {
        let status = relay.query("p2p_v1_status").await;
        let cached = relay.query("relay_v1_status").await["relay"]["cache"].take();
        let numbers =
            [&status["routing_table"], &status["directory"]["records"], &cached["entries"]];
        numbers.map(|number| number.as_u64().unwrap())
    };
    let before = known().await;

    relay.signal(Signal::SIGSTOP);
    signal_to(&viewer, Signal::SIGSTOP);
    tokio::time::sleep(Duration::from_secs(3)).await;
    // The validator's clock too, since the chain would not take eight hours in between.
    clock.set(8 * HOUR);
    relay.signal(Signal::SIGCONT);
    signal_to(&viewer, Signal::SIGCONT);

    let woken = Instant::now();
    get(&id, &from, &again).await.unwrap();
    assert!(woken.elapsed() < Duration::from_secs(30) && same(&film, &again));
    assert!(viewer.wait().unwrap().success() && same(&film, &out));
    relay.wait_height(origin.height().await + 1).await;
    let after = known().await;
    assert!(
        before.iter().zip(after).all(|(before, after)| *before <= after),
        "{before:?} {after:?}"
    );
    for node in [relay, origin] {
        let log = node.stop().2;
        assert!(!log.contains("panicked"), "{log}");
    }
}
