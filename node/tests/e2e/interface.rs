//! Interfaces that programs rely on: metrics, JSON-RPC, HTTP, command line, settings, protocols, the
//! runtime, npm packages, and the statuses and output of commands and requests.
//!
//! `tests/released/VERSION/interface.txt` lists what a released version has added, one interface a
//! line. Later versions may add lines and must keep these. To list those of another program:
//!
//! ```text
//! NSN_TEST_PROGRAM=/path/to/nsn-node NSN_INTERFACE_FILE=/path/to/interface.txt \
//!     scripts/test.sh -E 'test(released_interfaces)'
//! ```
//!
//! This adds lines to the file, which is created if needed. A node lists neither the parameters of
//! its methods nor metrics without a value, so add new ones by hand before. Afterwards, delete the
//! lines that depend on the machine or on timing, such as its addresses or the history of scores.

mod behaviour;
mod http;
mod packages;
mod runtime;

use std::{
    collections::BTreeSet,
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use jsonrpsee::{
    core::{ClientError, client::ClientT as _, params::ObjectParams},
    rpc_params,
    types::error::INVALID_PARAMS_CODE,
};
use libp2p::{
    Multiaddr, SwarmBuilder, identify, identity::Keypair, noise, swarm::SwarmEvent, tcp, yamux,
};
use serde_json::Value;
use sp_keyring::Sr25519Keyring;

use crate::{
    harness::{Node, Setup, TIMEOUT, free_port, get, make_file, run, stdout, subscribe},
    released::{VERSIONS, recorded, unpack},
};

/// Interfaces, one a line: section, name, and what else programs rely on.
type Lines = BTreeSet<String>;

#[tokio::test(flavor = "multi_thread")]
async fn released_interfaces_are_kept() {
    let output = env::var_os("NSN_INTERFACE_FILE").map(PathBuf::from);
    let read = |path: &Path| -> Lines {
        fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
    };
    let mut released = Lines::new();
    for version in VERSIONS {
        let path = recorded(version, "interface.txt");
        if output.as_ref() != Some(&path) {
            released.extend(read(&path));
        }
    }
    let earlier = released.clone();
    released.extend(output.iter().filter(|path| path.exists()).flat_map(|path| read(path)));

    let dir = tempfile::tempdir().unwrap();
    let mut found = Lines::new();
    packages::collect(&mut found);
    options(&mut found).await;
    let settings = dir.path().join("settings.toml");
    for optional in OPTIONAL_SETTINGS {
        fs::write(&settings, optional).unwrap();
        for (name, value) in config(&settings).await.as_object().unwrap() {
            fields("setting", name, value, &mut found);
        }
    }
    // The released chain has the runtime of its version. A new chain has that of the program.
    let node = Node::start(&Setup::dev(&["--alice", "--relay"]));
    runtime::collect(&node, &mut found).await;
    methods(&node, &released, &mut found).await;
    let drained = node.query_until("relay_v1_drain", |_| true).await;
    fields("answer", "relay_v1_drain", &drained, &mut found);
    drop(node);

    // The released data has bindings, bans and registered contents, so that answers are complete. The
    // recorded output of lists is that for the data of this version.
    unpack("622e5927", dir.path());
    let unreachable = format!("/ip4/127.0.0.1/tcp/{}/p2p/{BANNED}", free_port());
    // A deny list that cannot be read is a problem for the operator.
    let settings = format!("shards.deny_list = {:?}\nhttp.upload.room = '1GiB'", dir.path());
    let args = ["--alice", "--validator", "--super-node", "--region=eu", "--rpc-methods=unsafe"];
    let origin = Setup::of_chain("dev", &dir.path().join("v"), &args);
    let origin = origin.with(&["--overlay-bootnodes", &unreachable]);
    let origin = Node::start(&origin.with_settings(&settings));
    // Without a region, the relay measures super-nodes.
    let relay = Setup::of_chain("dev", &dir.path().join("r"), &["--relay", "--rpc-methods=unsafe"]);
    let relay = relay.with_settings("shards.region.retry = \"1s\"");
    let relay = Node::start(&relay.joining(&origin).await);
    relay.wait_overlay_peers(1).await;
    let content = exercise(&origin, &relay, dir.path(), &mut found).await;
    protocols(&origin, &mut found).await;
    behaviour::collect(&origin, &relay, dir.path(), &mut found).await;
    // Some fields and metrics have a value only after a while.
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until && (output.is_some() || !missing(&released, &found).is_empty()) {
        http::collect(&origin, &content, &mut found).await;
        observe(&origin, &relay, &content, &mut found).await;
        observe(&relay, &origin, &content, &mut found).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let missing = missing(&released, &found).join("\n");
    let Some(output) = output else {
        assert!(missing.is_empty(), "released interfaces were removed or changed:\n{missing}");
        return;
    };
    found.extend(released);
    let lines = found.difference(&earlier);
    let lines = lines.filter(|line| !(line.ends_with(" null") && has_value(&found, line)));
    fs::write(output, lines.map(|line| format!("{line}\n")).collect::<String>()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn options_give_the_plain_output_of_the_first_versions() {
    let dir = tempfile::tempdir().unwrap();
    unpack("b303d338", dir.path());
    let node =
        Node::start(&Setup::of_chain("dev", &dir.path().join("v"), &["--alice", "--super-node"]));
    node.wait_finalized(1).await;

    let film = node.publish_film("film.bin", 1_000).await;
    let publish = ["content", "publish", film.file.to_str().unwrap(), "--no-url"];
    let printed = stdout(node.run(&publish).await);
    assert_eq!(printed.lines().skip(1).collect::<Vec<_>>(), [&film.id]);

    // This account has deposits for films and a channel.
    let account = Sr25519Keyring::Dave.to_account_id().to_string();
    let printed = stdout(node.run(&["account", "balance", &account, "--no-deposits"]).await);
    assert!(printed.lines().count() == 1 && printed.ends_with(" UNIT\n"), "{printed}");
}

/// Settings that have no value by default, or an empty list. The second file has those that exclude
/// some of the first.
const OPTIONAL_SETTINGS: [&str; 2] = [
    r#"
region = "eu"
overlay.public_addrs = ["/ip4/192.0.2.1/tcp/9000"]
overlay.dht = { max_group_in_lookup = 2, max_group_in_bucket = 2, max_group_in_table = 9 }
overlay.gossip.mesh_per_group = 2
overlay.peers.dials_per_ip = 1
overlay.bootstrap.bootnodes = ["/ip4/192.0.2.1/tcp/9000/p2p/12D3KooWK99VoVxNE7XzyBwXEzW7xhK7Gpv85r9F3V3fyKSUKPH5"]
overlay.nat.stun.servers = ["stun.example:3478"]
overlay.nat.mapping.gateway = "192.0.2.1"
overlay.nat.turn = { servers = ["turn:turn.example"], credentials = "secret" }
shards.upstream.super_nodes = ["/ip4/192.0.2.1/udp/9003/quic-v1/p2p/12D3KooWK99VoVxNE7XzyBwXEzW7xhK7Gpv85r9F3V3fyKSUKPH5"]
shards.deny_list = "denied.txt"
shards.server.access_log = { file = "access.log", lines = "requests" }
http.listen_addr = "127.0.0.1:9080"
http.https_listen_addr = "127.0.0.1:443"
http.acme = { names = ["films.example"], email = "me@films.example", profile = "shortlived", server_ca = "ca.pem" }
"#,
    r#"
relay = true
[http]
https_listen_addr = "127.0.0.1:443"
certificate = "chain.pem"
key = "key.pem"
partners = ["5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY"]
public_url = "https://one.films.example"
shared_url = "https://films.example"
upload = { room = "1GiB", accounts = ["*"] }
"#,
];

/// A peer that the relay of the released data has banned. It is not running, so a node that has it
/// as a bootnode has a dial backoff.
const BANNED: &str = "12D3KooWEyoppNCUx8Yx66oV9fJnriXwCcXwDDUA2kj6vnc6iDEp";

/// An application's key in the directory.
const KEY: &str = "example/workers";

/// Lines of `released` that `found` lacks. Metrics of the video network are exported only after
/// their first use, so a unit test of the services checks the rest of them, except for those on
/// validators, disks and the JSON-RPC server.
fn missing<'a>(released: &'a Lines, found: &'a Lines) -> Vec<&'a str> {
    let missing = released.difference(found).map(String::as_str);
    let is_of_chain =
        |line: &str| ["validator", " nsn_disk_", " nsn_rpc_"].iter().any(|it| line.contains(it));
    missing
        .filter(|line| match line.starts_with("metric nsn_") && !is_of_chain(line) {
            true => has_value(found, line),
            false => !(line.ends_with(" null") && has_value(found, line)),
        })
        .collect()
}

/// Whether `lines` have another line with the section and name of `line`.
fn has_value(lines: &Lines, line: &str) -> bool {
    let words: Vec<&str> = line.splitn(3, ' ').collect();
    let start = format!("{} {} ", words[0], words[1]);
    lines.iter().any(|other| other.starts_with(&start) && other != line)
}

/// Adds the path and the kind of `value`, and of all that it contains.
fn fields(section: &str, path: &str, value: &Value, lines: &mut Lines) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    };
    lines.insert(format!("{section} {path} {kind}"));
    for item in value.as_array().into_iter().flatten() {
        fields(section, &format!("{path}[]"), item, lines);
    }
    for (name, value) in value.as_object().into_iter().flatten() {
        fields(section, &format!("{path}.{name}"), value, lines);
    }
}

/// Adds the options of all commands, the values that they name, and the number of arguments.
async fn options(lines: &mut Lines) {
    let mut commands = vec!["nsn-node".to_owned()];
    while let Some(command) = commands.pop() {
        let args: Vec<&str> = command.split(' ').skip(1).chain(["--help"]).collect();
        let help = String::from_utf8(run(&args).await.stdout).unwrap();
        let (mut heading, mut option, mut arguments) = ("", String::new(), 0);
        for line in help.lines().filter(|line| !line.trim().is_empty()) {
            let text = line.trim_start();
            let indent = line.len() - text.len();
            let word = text.split(' ').next().unwrap();
            if indent == 0 {
                heading = text;
            } else if heading.to_lowercase().ends_with("commands:") && indent == 2 && word != "help"
            {
                commands.push(format!("{command} {word}"));
            } else if heading == "Arguments:" && indent == 2 {
                arguments += 1;
                lines.insert(format!("argument {command} {arguments}"));
            } else if indent < 10 && text.starts_with('-') {
                // Two spaces separate the option from its description.
                let names = text.split("  ").next().unwrap();
                let value = if names.contains('<') { " VALUE" } else { "" };
                for name in names.split([' ', ',']).filter(|name| name.starts_with('-')) {
                    option = format!("option {command} {name}");
                    lines.insert(format!("{option}{value}"));
                }
            } else if let Some((value, _)) = text.strip_prefix("- ").and_then(|x| x.split_once(':'))
                && !value.contains('`')
            {
                lines.insert(format!("{option}={value}"));
            }
        }
        let words: Vec<&str> = help.split_whitespace().collect();
        for aliases in words.join(" ").split("[alias").skip(1) {
            let names = aliases.split(']').next().unwrap().split([' ', ',']);
            let names = names.filter(|name| name.starts_with("--"));
            lines.extend(names.map(|name| format!("option {command} {name}")));
        }
        // The help shows a value only with an option's first name. These have become aliases.
        for (old, new) in [
            ("--rpc-url", "--rpc"),
            ("--account", "--key-file"),
            ("--account", "--account-address"),
            ("--account", "--account-key-file"),
            ("--key", "--live-key-file"),
            ("--register", "--register-key-file"),
            ("--register", "--register-title"),
            ("--room", "--capacity"),
            ("--room", "--quota"),
        ] {
            let [old, new] = [old, new].map(|name| format!("option {command} {name}"));
            if lines.contains(&old) && lines.contains(&format!("{new} VALUE")) {
                lines.extend([format!("{old} VALUE"), new]);
            }
        }
    }
}

/// All settings as `nsn-node config` prints them for the settings file `file`.
pub(crate) async fn config(file: &Path) -> Value {
    let file = file.to_str().unwrap();
    let mut out = run(&["config", "--all", "--nsn-config", file]).await;
    if !out.status.success() {
        // Version 2c9b1cb has no `--all` and prints all settings.
        out = run(&["config", "--nsn-config", file]).await;
    }
    toml::from_str(&stdout(out)).unwrap()
}

/// Adds the JSON-RPC methods, each with the parameters of `released` that it still takes.
async fn methods(node: &Node, released: &Lines, lines: &mut Lines) {
    let client = node.websocket().await;
    let methods = node.query("rpc_methods").await;
    for method in methods["methods"].as_array().unwrap() {
        let method = method.as_str().unwrap();
        let start = format!("method {method} ");
        // Several lines if a later version has added parameters.
        let mut known = released.iter().filter_map(|line| line.strip_prefix(&start)).peekable();
        if known.peek().is_none() {
            lines.insert(format!("{start}()"));
        }
        for names in known {
            let mut taken = Vec::new();
            for name in names.trim_matches(['(', ')']).split(", ").filter(|name| !name.is_empty()) {
                // No parameter takes a fraction. Unknown names are refused, or others are missing.
                let mut params = ObjectParams::new();
                params.insert(name, 1.5).unwrap();
                let answer: Result<Value, ClientError> = client.request(method, params).await;
                if let Err(ClientError::Call(error)) = answer
                    && error.code() == INVALID_PARAMS_CODE
                    && !error.to_string().contains("missing field")
                    && !error.to_string().contains("has no parameter")
                {
                    taken.push(name);
                }
            }
            lines.insert(format!("{start}({})", taken.join(", ")));
        }
    }
}

/// Publishes a file on `origin`, fetches it from `relay`, and calls the methods that change
/// something. Returns the content id.
async fn exercise(origin: &Node, relay: &Node, dir: &Path, lines: &mut Lines) -> String {
    origin.shard_addr().await;
    let inbox = origin.query("content_v1_inbox").await;
    make_file(&Path::new(inbox.as_str().unwrap()).join("film.mp4"), 50_000_000);
    let publishing = origin.call("content_v1_publish", rpc_params!["film.mp4"]);
    tokio::pin!(publishing);
    let published = loop {
        let progress = origin.call("content_v1_publishProgress", rpc_params!["film.mp4"]);
        tokio::select! {
            published = &mut publishing => break published,
            progress = progress => fields("answer", "content_v1_publishProgress", &progress, lines),
        }
    };
    fields("answer", "content_v1_publish", &published, lines);
    let id = published["content_id"].as_str().unwrap().to_owned();

    relay.wait_providers(&id).await;
    get(&id, &relay.shard_addr().await, &dir.join("film.mp4")).await.unwrap();
    let other = &origin.publish_film("other.mp4", 1_000).await.id;
    let cached = |explained: &Value| explained["why"].is_string();
    let explained = relay.call_until("relay_v1_explain", rpc_params![&id], cached).await;
    fields("answer", "relay_v1_explain", &explained, lines);
    let (ip, seconds) = ("203.0.113.9", 60);
    let account = Sr25519Keyring::Alice.to_account_id().to_string();
    for (node, method, params) in [
        (origin, "content_v1_cancelPublish", rpc_params!["film.mp4"]),
        (origin, "content_v1_setPicture", rpc_params![other, "ffd8"]),
        (origin, "content_v1_remove", rpc_params![other]),
        (origin, "upload_v1_invite", rpc_params!["anna", 1_000, 1]),
        (origin, "upload_v1_revoke", rpc_params!["anna"]),
        (origin, "upload_v1_retry", rpc_params![]),
        (origin, "p2p_v1_bindProof", rpc_params![account, 0]),
        (origin, "p2p_v1_provide", rpc_params![KEY]),
        (relay, "p2p_v1_provide", rpc_params![KEY]),
        (relay, "p2p_v1_stopProviding", rpc_params![KEY]),
        (relay, "p2p_v1_connect", rpc_params![origin.peer_id().await]),
        (relay, "relay_v1_deny", rpc_params!["11".repeat(32), "test"]),
        (relay, "relay_v1_pin", rpc_params![&id]),
        (relay, "relay_v1_unpin", rpc_params![&id]),
        (relay, "relay_v1_purge", rpc_params![&id]),
        (origin, "p2p_v1_ban", rpc_params![ip, seconds, "test"]),
        (origin, "p2p_v1_unban", rpc_params![ip]),
    ] {
        fields("answer", method, &node.call(method, params).await, lines);
    }

    let client = relay.websocket().await;
    let mut messages = subscribe::<Value>(&client, "tasks").await.unwrap();
    let sent = origin.call_until("p2p_v1_publish", rpc_params!["tasks", "0x01"], |_| true).await;
    fields("answer", "p2p_v1_publish", &sent, lines);
    let message = tokio::time::timeout(TIMEOUT, messages.next()).await.expect("in time");
    fields("answer", "p2p_v1_subscribe", &message.unwrap().unwrap(), lines);
    id
}

/// Adds the fields that `node` answers about itself, its peer `other` and `content`, and its
/// metrics.
async fn observe(node: &Node, other: &Node, content: &str, lines: &mut Lines) {
    let other = other.query("system_localPeerId").await;
    let is_known = |registered: &Value| registered[0].is_object();
    let registered = node.query_until("content_v1_registered", is_known).await;
    let length = &registered[0]["total_len"];
    let registered = &registered[0]["content_id"];
    let publisher = Sr25519Keyring::Dave.to_account_id();
    for (method, params) in [
        ("content_v1_announced", rpc_params![]),
        ("content_v1_byLength", rpc_params![length]),
        ("content_v1_byPublisher", rpc_params![&publisher]),
        ("content_v1_findProviders", rpc_params![content]),
        ("content_v1_inbox", rpc_params![]),
        ("content_v1_link", rpc_params![format!("{publisher}/talk")]),
        ("content_v1_list", rpc_params![]),
        ("content_v1_registered", rpc_params![]),
        ("content_v1_registration", rpc_params![registered]),
        ("content_v1_storageNodes", rpc_params![registered]),
        ("live_v1_channel", rpc_params![&publisher]),
        ("network_v1_relays", rpc_params![8]),
        ("network_v1_status", rpc_params![]),
        ("node_v1_failedDials", rpc_params![]),
        ("node_v1_problems", rpc_params![]),
        ("p2p_v1_bans", rpc_params![]),
        ("p2p_v1_breakers", rpc_params![]),
        ("p2p_v1_dhtStatus", rpc_params![]),
        ("p2p_v1_findProviders", rpc_params![KEY]),
        ("p2p_v1_messages", rpc_params!["tasks"]),
        ("p2p_v1_natStatus", rpc_params![]),
        ("p2p_v1_peer", rpc_params![&other]),
        ("p2p_v1_peer", rpc_params![BANNED]),
        ("p2p_v1_peers", rpc_params![]),
        ("p2p_v1_reputation", rpc_params![&other]),
        ("p2p_v1_status", rpc_params![]),
        ("relay_v1_explain", rpc_params![content]),
        ("relay_v1_find", rpc_params!["eu"]),
        ("relay_v1_limits", rpc_params![]),
        ("relay_v1_served", rpc_params![]),
        ("relay_v1_status", rpc_params![]),
        ("storage_v1_status", rpc_params![]),
        ("upload_v1_list", rpc_params![]),
        ("upload_v1_worker", rpc_params![]),
    ] {
        if let Ok(answer) = node.try_call(method, params).await {
            fields("answer", method, &answer, lines);
        }
    }
    let metrics = node.metrics_text();
    let mut family = "";
    for line in metrics.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            family = name_and_type;
        } else if let Some((_, labels)) = line.split_once('{')
            && !line.starts_with('#')
        {
            let labels = labels.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0));
            let labels: BTreeSet<&str> = labels.filter(|name| *name != "le").collect();
            let labels: Vec<&str> = labels.into_iter().collect();
            lines.insert(format!("metric {family} {}", labels.join(",")));
        }
    }
}

/// Adds the protocols of the overlay, of the block network and of the shard service, and the
/// gossip topics.
async fn protocols(node: &Node, lines: &mut Lines) {
    let genesis = node.block_hash(0).await;
    let genesis = genesis.as_str().unwrap().trim_start_matches("0x");
    let chain = format!("/nsn/{}", &genesis[..8]);
    let overlay = node.overlay_addrs().await.into_iter().find(|addr| addr.contains("/tcp/"));
    let blocks = node.chain_addrs().await.into_iter().find(|addr| !addr.contains("/ws"));
    for (network, addr) in [("overlay", overlay), ("blocks", blocks)] {
        for protocol in offered(&addr.unwrap(), &chain).await {
            let name = protocol.replace(genesis, "GENESIS").replace(&chain, "/nsn/CHAIN");
            lines.insert(format!("protocol {network} {name}"));
        }
    }

    let status = node.query("relay_v1_status").await;
    let shards = status["listen_addr"].as_str().unwrap().parse().unwrap();
    if accepts(shards, "nsn-shard/1").await {
        lines.insert("protocol shards nsn-shard/1".to_owned());
    }

    let client = node.websocket().await;
    let status = node.query("p2p_v1_status").await;
    for topic in status["topics"].as_array().unwrap() {
        let name = format!("/nsn/{}/1.0.0", topic["topic"].as_str().unwrap());
        if subscribe::<Value>(&client, &name).await.is_ok() {
            lines.insert(format!("protocol topic {name}"));
        }
    }
}

/// Protocols that the node at `addr` reports by identify. `version` is the protocol version that it
/// expects of overlay peers.
async fn offered(addr: &str, version: &str) -> Vec<String> {
    let mut swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::default(), noise::Config::new, yamux::Config::default)
        .unwrap()
        .with_behaviour(|key| {
            identify::Behaviour::new(identify::Config::new(version.to_owned(), key.public()))
        })
        .unwrap()
        .build();
    swarm.dial(addr.parse::<Multiaddr>().unwrap()).unwrap();
    let identified = async {
        loop {
            let event = swarm.select_next_some().await;
            if let SwarmEvent::Behaviour(identify::Event::Received { info, .. }) = event {
                break info.protocols;
            }
        }
    };
    let protocols = tokio::time::timeout(TIMEOUT, identified).await.expect("identified in time");
    protocols.iter().map(ToString::to_string).collect()
}

/// Whether the shard service at `addr` accepts connections with the ALPN name `protocol`.
async fn accepts(addr: SocketAddr, protocol: &str) -> bool {
    let mut tls = libp2p_tls::make_client_config(&Keypair::generate_ed25519(), None).unwrap();
    tls.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    endpoint.connect_with(config, addr, "nsn").unwrap().await.is_ok()
}
