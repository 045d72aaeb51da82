//! Runs the commands of `docs/own-chain.md`: they create a chain, and let new operators join one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use jsonrpsee::rpc_params;
use serde_json::{Value, json};

use crate::harness::{NODE, Node, Setup, files, free_port, run, signed, stdout};

/// The `bash` code blocks of a section of `docs/own-chain.md`.
fn commands(section: &str) -> String {
    let page = include_str!("../../../docs/own-chain.md");
    let (_, section) = page.split_once(&format!("\n## {section}\n")).unwrap();
    let section = section.split("\n## ").next().unwrap();
    let blocks = section.split("```bash\n").skip(1);
    blocks.map(|block| block.split("```").next().unwrap()).collect()
}

/// Runs `script` in `dir`, with the binary under test in `PATH` as `nsn-node`.
fn bash(script: &str, dir: &Path) -> Output {
    let programs = Path::new(&*NODE).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", script]).current_dir(dir).env("PATH", path);
    command.output().unwrap()
}

/// All files below `dir` with their contents.
fn read_all(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = files(dir).into_iter().map(|name| dir.join(name));
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// The phrases of the accounts, and those in the keystores of the nodes.
fn phrases(files: &BTreeMap<PathBuf, Vec<u8>>) -> (Vec<String>, Vec<String>) {
    let (mut accounts, mut session) = (Vec::new(), Vec::new());
    for (path, content) in files {
        if path.extension().is_some_and(|extension| extension == "key") {
            let key: Value = serde_json::from_slice(content).unwrap();
            accounts.push(key["secretPhrase"].as_str().unwrap().to_owned());
        } else if path.parent().unwrap().ends_with("keystore") {
            session.push(serde_json::from_slice(content).unwrap());
        }
    }
    (accounts, session)
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_created_by_documented_commands_finalises() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let script = commands("Create the chain").replace("30333", &port);
    assert!(script.contains("nsn-node chain new") && script.contains(&port), "{script}");
    let folder = dir.path().to_owned();
    let (first, second) = tokio::task::spawn_blocking(move || {
        let out = bash(&script, &folder);
        assert!(out.status.success(), "{script}\n{}", String::from_utf8_lossy(&out.stderr));
        let first = read_all(&folder);
        assert!(!bash(&script, &folder).status.success());
        (first, read_all(&folder))
    })
    .await
    .unwrap();
    assert!(first == second, "running the commands again replaces no key");
    let (accounts, session) = phrases(&first);
    assert_eq!((accounts.len(), session.len()), (3, 6), "root and two accounts; three keys each");
    let distinct: BTreeSet<&String> = accounts.iter().chain(&session).collect();
    assert_eq!(distinct.len(), 9, "each key has a phrase of its own");
    assert!(session.iter().all(|phrase| !phrase.contains('/')), "and is not derived from another");

    // The specification names the first node, so the second one needs no bootnodes.
    let chain = dir.path().join("my_chain.json");
    let chain = chain.to_str().unwrap();
    let setup = |name: &str| Setup::of_chain(chain, &dir.path().join(name), &["--validator"]);
    let mut one = setup("one");
    *one.args.iter_mut().find(|arg| *arg == "--port=0").unwrap() = format!("--port={port}");
    let [one, two] = [one, setup("two")].map(|setup| Node::start(&setup));

    // Finality needs the votes of both validators, so this shows that the session keys of both
    // work.
    let genesis = one.block_hash(0).await;
    for node in [&one, &two] {
        node.query_until("chain_getFinalizedHead", |head| *head != genesis).await;
    }
    let properties = one.query("system_properties").await;
    let expected = json!({ "ss58Format": 42, "tokenDecimals": 12, "tokenSymbol": "UNIT" });
    assert_eq!(properties, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_asks_the_stun_server_of_its_chain() {
    let dir = tempfile::tempdir().unwrap();
    let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let script = format!(
        r#"one=$(nsn-node key generate --file one.key)
        nsn-node chain keys --id mine --account $one --base-path one >one.json
        new="nsn-node chain new --local --root $one one.json --stun-server"
        $new without-port || echo refused
        $new {address}
        for setting in 'from_chain = false' 'servers = ["own.example:3478"]'; do
            echo "overlay.nat.stun.$setting" >nsn.toml
            nsn-node config --chain mine.json --nsn-config nsn.toml --json | jq -c .overlay.nat.stun.servers
        done"#
    );
    let printed = stdout(bash(&script, dir.path()));
    assert_eq!(printed.trim(), "refused\nmine.json\n[]\n[\"own.example:3478\"]");

    let chain = dir.path().join("mine.json");
    let _node =
        Node::start(&Setup::of_chain(chain.to_str().unwrap(), &dir.path().join("two"), &[]));
    let mut request = [0; 1500];
    server.set_read_timeout(Some(std::time::Duration::from_secs(90))).unwrap();
    server.recv(&mut request).unwrap();
    assert_eq!(request[..2], [0, 1], "a binding request");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_operator_joins_with_a_key_file() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&Setup::validator(&[]));
    let [root, own] = ["root.key", "own.key"].map(|name| dir.path().join(name));
    // Saved by an editor on Windows.
    fs::write(&root, "\u{feff}//Alice\r\n").unwrap();
    let out = run(&["key", "generate", "--file", own.to_str().unwrap()]).await;
    let address = String::from_utf8(out.stdout).unwrap().trim().to_owned();

    let bind = async || signed(&node, &["peer", "bind"], &own).await;
    let error = bind().await.unwrap_err();
    assert!(error.contains(&format!("{address} has 0 UNIT")), "{error}");
    assert!(error.contains("Send it at least 10.0"), "{error}");
    let sent = signed(&node, &["account", "send", &address, "12.5"], &root).await.unwrap();
    assert_eq!((&sent["account"], &sent["finalized"]), (&json!(address), &json!(true)));
    let mut balance = signed(&node, &["account", "balance"], &own).await.unwrap();
    let deposits = balance.as_object_mut().unwrap().remove("deposits").unwrap();
    assert_eq!(deposits["reserved"], "0");
    assert_eq!(balance, json!({ "account": address, "free": "12500000000000", "waiting": 0 }));
    let bound = bind().await.unwrap();
    let key = format!("0x{}", key_of(&node).await);
    assert_eq!(bound["key"], key, "{bound}");
    let error = bind().await.unwrap_err();
    assert!(error.contains(&format!("already bound to {address}")), "{error}");

    let unbind = async |key| signed(&node, &["peer", "unbind"], key).await;
    assert!(unbind(&root).await.unwrap_err().contains("only that account"));
    assert_eq!(unbind(&own).await.unwrap()["bound"], true);
    let error = unbind(&own).await.unwrap_err();
    assert!(error.contains("stays bound for"), "{error}");

    let add = ["validator", "add", &address];
    let error = signed(&node, &add, &root).await.unwrap_err();
    assert!(error.contains("Validators.NoSessionKeys") && error.contains("set-keys"), "{error}");
    let set = signed(&node, &["validator", "set-keys", "--force"], &own).await.unwrap();
    let has = node.call("author_hasSessionKeys", rpc_params![&set["keys"]]).await;
    assert_eq!(has, true);
    let error = signed(&node, &add, &own).await.unwrap_err();
    assert!(error.contains("only root can do this"), "{error}");
    let error = signed(&node, &["validator", "rejoin"], &own).await.unwrap_err();
    assert!(error.contains("Validators.NotSuspended"), "{error}");
    signed(&node, &add, &root).await.unwrap();
    let error = signed(&node, &add, &root).await.unwrap_err();
    assert!(error.contains("Validators.AlreadyValidator"), "{error}");

    let call = stdout(node.run(&["validator", "remove", &address, "--print-call"]).await);
    // Sudo.sudo (6, 0) with Validators.remove (8, 1).
    assert!(call.starts_with("0x06000801"), "{call}");
    let error = signed(&node, &["validator", "note-stalled", "1"], &root).await.unwrap_err();
    assert!(error.contains("blocks are being finalised"), "{error}");
}

/// The overlay key of a node, in hexadecimal.
async fn key_of(node: &Node) -> String {
    let peer = node.peer_id().await;
    let reputation = node.call("p2p_v1_reputation", rpc_params![peer]).await;
    reputation["finalized"]["peer"]["key"].as_str().unwrap().trim_start_matches("0x").to_owned()
}
