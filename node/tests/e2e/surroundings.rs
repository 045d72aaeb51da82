//! What nodes and viewers find around them: files that change, shared addresses, limits of
//! the system, copies of a node, odd STUN servers, and files as editors save them.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    net::UdpSocket,
    os::unix::net::UnixDatagram,
    process::Command,
    time::{Duration, Instant},
};

use nsn_relay::{
    client::{Config, ViewError, Viewer},
    wire::{Code, ExchangeError},
};
use serde_json::{Value, json};

use crate::{
    faults::{is_there, succeeds},
    harness::{NODE, Node, Setup, make_file, origin, outcome, relay_setup, run, stdout, until},
};

#[test]
fn user_without_a_home_is_asked_for_a_folder() {
    let probe = "unshare --net --map-user=1000710000 true";
    if !is_there(succeeds(probe), "the right to create user namespaces") {
        return;
    }
    let mut node = Command::new("unshare");
    node.args(["--net", "--map-user=1000710000", &NODE, "--chain=dev"]).env_remove("HOME");
    let text = String::from_utf8(node.output().unwrap().stderr).unwrap();
    assert!(text.lines().count() == 1 && text.contains("--base-path"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn growing_film_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = origin();
    let film = dir.path().join("live.ts");
    make_file(&film, 50_000_000);
    let mut end = OpenOptions::new().append(true).open(&film).unwrap();
    let growing = tokio::spawn(async move {
        loop {
            end.write_all(&[7; 1000]).unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let out = node.run(&["content", "publish", film.to_str().unwrap()]).await;
    growing.abort();
    let text = String::from_utf8_lossy(&out.stderr);
    assert!(!out.status.success() && text.contains("changed while it was"), "{text}");
    assert_eq!(node.query("content_v1_list").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn eighty_viewers_behind_one_address_are_served() {
    let relay = Node::start(&Setup::dev(&["--relay"]));
    let address = relay.shard_addr().await.parse().unwrap();
    let mut viewers = Vec::new();
    while viewers.len() < 80 {
        let config = Config { socket_buffer: 64 * 1024, ..Config::default() };
        let viewer = Viewer::connect(address, None, config).await.unwrap();
        let began = Instant::now();
        // On a busy machine, the service accepts few connections a second.
        while let Err(error) = viewer.status().await {
            assert!(began.elapsed() < Duration::from_secs(30), "{}: {error}", viewers.len());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        viewers.push(viewer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_relay_says_when_to_retry() {
    let settings = "shards.server.max_connections = 2\nshards.server.shed_retry_after = \"7s\"\n";
    let relay = Node::start(&Setup::dev(&["--relay"]).with_settings(settings));
    let address = relay.shard_addr().await.parse().unwrap();
    let connect = async || Viewer::connect(address, None, Config::default()).await.unwrap();
    let served = [connect().await, connect().await];
    for viewer in &served {
        viewer.status().await.unwrap();
    }
    let error = connect().await.status().await.unwrap_err();
    let ViewError::Exchange(ExchangeError::Refused { code: Code::Busy, busy: Some(busy) }) = error
    else {
        panic!("{error}")
    };
    assert_eq!(busy.retry_after_ms, 7000);
}

#[tokio::test(flavor = "multi_thread")]
async fn socket_buffer_cut_by_the_kernel_is_reported() {
    let settings = "shards.server.socket_buffer = 1073741824";
    let mut setup = Setup::dev(&["--relay"]).with_settings(settings);
    // With this capability, a process may exceed the kernel's limit.
    let without = "setpriv --inh-caps=-net_admin --bounding-set=-net_admin";
    if succeeds(&format!("{without} true")) {
        setup.runner = without.split(' ').map(str::to_owned).collect();
    }
    let text = Node::start(&setup).wait_problem("socket_buffer").await;
    assert!(text.contains("1073741824"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over half a minute until the first search; scripts/test.sh --long runs it"]
async fn copies_of_a_node_name_each_other() {
    let bootnode = origin();
    let key = ["--node-key", &"2b".repeat(32)];
    let start = async || Node::start(&relay_setup(&bootnode, &key).await);
    for copy in &[start().await, start().await] {
        let text = copy.wait_problem("duplicate_key").await;
        assert!(text.contains("it was seen at"), "{text}");
    }
}

/// The answer of a STUN server that wants credentials: an error response (RFC 8489, 6.3.4) with code
/// 401 to the request's transaction.
fn refusal(request: &[u8]) -> Vec<u8> {
    let error_code = [0, 9, 0, 4, 0, 0, 4, 1];
    [&[1, 0x11, 0, 8], &request[4..20], &error_code[..]].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn error_of_a_stun_server_proves_that_udp_works() {
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut request = [0; 1500];
        while let Ok((length, from)) = server.recv_from(&mut request) {
            if length >= 20 {
                let _ = server.send_to(&refusal(&request[..length]), from);
            }
        }
    });
    let settings = format!("overlay.nat.stun.servers = [\"{address}\"]");
    // Connected over TCP only, so that nothing else shows that UDP works.
    let over_tcp = |mut setup: Setup| {
        let udp = setup.args.iter().position(|arg| arg.contains("/udp/")).unwrap();
        setup.args.drain(udp - 1..=udp);
        setup
    };
    let bootnode = Node::start(&over_tcp(Setup::dev(&[])));
    let setup = relay_setup(&bootnode, &[]).await.with_settings(&settings);
    let node = Node::start(&over_tcp(setup));
    node.wait_overlay_peers(1).await;
    let was_asked = |status: &Value| status["stun"][0]["last"] == "refused";
    let status = node.query_until("p2p_v1_natStatus", was_asked).await;
    assert_ne!(status["nat"], "udp_blocked", "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn service_manager_hears_from_a_healthy_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let next = || {
        let mut message = [0; 100];
        let length = manager.recv(&mut message).expect("systemd would kill the node");
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let mut setup = Setup::dev(&["--relay"]);
    let path = format!("NOTIFY_SOCKET={}", path.display());
    setup.runner = ["env", &path, "WATCHDOG_USEC=1000000"].map(str::to_owned).into();
    let node = Node::start(&setup);
    assert_eq!(next(), "READY=1\n");
    for _ in 0..3 {
        assert_eq!(next(), "WATCHDOG=1\n");
    }
    assert!(node.stop().1.success());
    while !next().starts_with("STOPPING=1\n") {}
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_read_as_editors_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let settings = dir.path().join("nsn.toml");
    fs::write(&settings, "\u{feff}[shards.cache]\r\ncapacity = \"20GiB\"\r\n").unwrap();
    let out = run(&["config", "--json", "--nsn-config", settings.to_str().unwrap()]).await;
    let config = outcome(out).unwrap();
    assert_eq!(config["shards"]["cache"]["capacity"], 20_u64 << 30);

    let key = dir.path().join("key");
    let inspect =
        async || stdout(run(&["key", "inspect-node-key", "--file", key.to_str().unwrap()]).await);
    let secret = "2b".repeat(32);
    fs::write(&key, &secret).unwrap();
    let peer = inspect().await;
    fs::write(&key, format!("\u{feff}0x{}\r\n", secret.to_uppercase())).unwrap();
    assert_eq!(inspect().await, peer);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_node_is_missed_within_seconds() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::dev(&["--super-node", "--rpc-methods=unsafe"]);
    let node =
        Node::start(&setup.with_settings("shards.server.bytes_per_second_per_viewer = 1000000"));
    let [out, log] = ["out", "log"].map(|name| dir.path().join(name));
    let id = node.publish_film("film.mp4", 40_000_000).await.id;
    let mut viewer = Command::new(&*NODE)
        .args(["content", "get", &id, "--from", &node.shard_addr().await, "-o"])
        .arg(out)
        .stderr(fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let is_fetched = |status: &Value| status["bytes_served"].as_u64() > Some(0);
    node.query_until("relay_v1_status", is_fetched).await;
    node.sigkill();
    // It says so after three seconds without data.
    let noticed = async || fs::read_to_string(&log).unwrap().find("trying again");
    until(Duration::from_secs(10), "the viewer notices it", noticed).await;
    viewer.kill().unwrap();
    viewer.wait().unwrap();
}
