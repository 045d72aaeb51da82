//! Saves and restores a node that has used every feature, with the commands of the manual.

mod page;

use std::{collections::BTreeMap, fs, net::TcpStream, path::Path};

use jsonrpsee::rpc_params;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{self, Bob, Charlie, Dave};
use tokio::process::Command;

pub(crate) use self::page::check_names_all_files;
use crate::harness::{
    NODE, Node, Setup, TIMEOUT, curl, fast, ffmpeg, free_port, has_clients, key_file, origin,
    outcome, path_of, signed, stdout, stop_all, until,
};

/// The two parts of an upload, of which the backup has the first.
const PARTS: [&str; 2] = ["before the backup, ", "and after it"];

/// What the node's users have got from it.
struct Handouts {
    token: String,
    /// Path of the unfinished upload.
    unfinished: String,
    /// Path and key of the private film.
    private: String,
    /// Id of the film on the deny list.
    denied: String,
    /// Paths of links.
    links: Vec<String>,
}

/// A node with all roles but that of a validator, on the machine with this root folder.
async fn setup(machine: &Path, validator: &Node) -> Setup {
    let settings = machine.join("etc/nsn-node/nsn.toml");
    let roles = ["--super-node", "--relay", "--region=eu", "--rpc-methods=unsafe"];
    let setup = Setup::of_chain(&fast("dev"), &machine.join(page::BASE_PATH), &roles);
    setup.with(&["--nsn-config", settings.to_str().unwrap()]).joining(validator).await
}

fn write_settings(machine: &Path, shared_deny_list: &Path) {
    fs::write(shared_deny_list, "11".repeat(32)).unwrap();

    let folder = machine.join("etc/nsn-node");
    let text = format!("http.upload.room = '1GiB'\nshards.deny_list = {shared_deny_list:?}");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("nsn.toml"), text).unwrap();

    // An ACME server needs port 443. The client's own tests show that it keeps its files here.
    let certificates = machine.join(page::BASE_PATH).join("http");
    fs::create_dir_all(&certificates).unwrap();
    fs::write(certificates.join("certificate.pem"), "").unwrap();
}

async fn register_storage(node: &Node, dir: &Path, account: Sr25519Keyring) {
    let key = key_file(dir, account);
    signed(node, &["peer", "bind"], &key).await.unwrap();
    signed(node, &["storage", "register", "--room", "64GiB"], &key).await.unwrap();
}

/// Streams `live.mp4` on a new channel, and waits until the sender has ended.
async fn stream(node: &Node, dir: &Path) {
    let listen = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(&*NODE);
    command.args(["live", "--name=News", "--listen", &listen, "--rpc", &node.rpc_url]);
    command.arg("--account").arg(key_file(dir, Dave));
    let mut sender = command.current_dir(dir).kill_on_drop(true).spawn().unwrap();

    until(TIMEOUT, "RTMP", async || TcpStream::connect(&listen).ok()).await;
    ffmpeg(dir, &format!("-re -i live.mp4 -c copy -f flv rtmp://{listen}/live"));
    node.query_until("live_v1_list", |streams| streams[0].is_object()).await;

    let pid = Pid::from_raw(sender.id().unwrap().try_into().unwrap());
    kill(pid, Signal::SIGUSR1).unwrap();
    node.query_until("content_v1_list", |all| all.to_string().contains(";channel=")).await;
    sender.kill().await.unwrap();
}

async fn use_every_feature(node: &Node, validator: &Node, dir: &Path) -> Handouts {
    for (name, source) in [("live", "testsrc"), ("talk", "smptebars"), ("upload", "rgbtestsrc")] {
        ffmpeg(dir, &format!("-f lavfi -i {source}=s=160x90:d=2 -pix_fmt yuv420p {name}.mp4"));
    }
    node.wait_height(validator.height().await).await;
    node.query("author_rotateKeys").await;
    tokio::join!(
        Box::pin(register_storage(node, dir, Bob)),
        Box::pin(register_storage(validator, dir, Charlie)),
        Box::pin(stream(node, dir)),
    );

    let talk = dir.join("talk.mp4");
    let publish = ["content", "publish", talk.to_str().unwrap()];
    let with_link = [&publish[..], &["--copies=2", "--link=talk"]].concat();
    let registered = signed(node, &with_link, &key_file(dir, Dave)).await.unwrap();
    let private = node.run(&[&publish[..], &["--private", "--json"]].concat()).await;
    let private = outcome(private).unwrap();

    let invitation = stdout(node.run(&["upload", "invite", "lectures"]).await);
    let (_, token) = invitation.trim().split_once('#').unwrap();
    let uploaded = node.upload(token, &dir.join("upload.mp4")).await;
    let unfinished = node.begin_upload(token, PARTS.concat().len()).await;
    node.continue_upload(&unfinished, 0, PARTS[0]).await;

    let cached = validator.publish_film("cached.mp4", 100_000).await;
    node.wait_providers(&cached.id).await;
    stdout(node.run(&["relay", "pin", &cached.id]).await);

    let removed = node.publish_film("removed.mp4", 2_000).await.id;
    stdout(node.run(&["content", "remove", &removed]).await);

    let denied = node.publish_film("denied.mp4", 1_000).await.id;
    node.call("content_v1_setPicture", rpc_params![&denied, "ffd8"]).await;
    stdout(node.run(&["relay", "deny", &denied]).await);
    node.call("p2p_v1_ban", rpc_params!["203.0.113.7"]).await;

    Handouts {
        token: token.to_owned(),
        unfinished,
        private: path_of(private["link"].as_str().unwrap()),
        denied,
        links: vec![uploaded, path_of(registered["link"].as_str().unwrap())],
    }
}

/// What the operator and viewers see of a node, by method or path.
async fn observe(node: &Node, handouts: &Handouts) -> BTreeMap<String, Value> {
    let mut seen = BTreeMap::new();
    for link in &handouts.links {
        let url = node.url(&format!("{}.mp4", link.replace("/film/", "/v1/link/"))).await;
        let plays = async || Some(curl(&url, &["--location"]).await).filter(|it| it.status == 200);
        let film = until(TIMEOUT, link, plays).await;
        seen.insert(link.clone(), json!(blake3::hash(&film.body).to_string()));
    }

    let removals = curl(&node.url("/v1/removals").await, &[]).await;
    seen.insert("removals".into(), serde_json::from_slice(&removals.body).unwrap());

    for method in ["system_localPeerId", "content_v1_list", "upload_v1_list", "p2p_v1_bans"] {
        seen.insert(method.to_owned(), node.query(method).await);
    }
    for content in node.query("content_v1_list").await.as_array().unwrap() {
        let id = content["content_id"].as_str().unwrap();
        let film = node.curl_content(id).await;
        assert_eq!(film.status, if id == handouts.denied { 451 } else { 200 }, "{content}");
        seen.insert(id.to_owned(), json!(blake3::hash(&film.body).to_string()));
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_node_has_all_that_it_had_and_the_manual_names_each_path() {
    if !has_clients() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
    write_settings(&old, &dir.path().join("denied.txt"));

    let validator = origin();
    let node = Node::start(&setup(&old, &validator).await);
    let handouts = Box::pin(use_every_feature(&node, &validator, dir.path())).await;
    let before = observe(&node, &handouts).await;
    // Some files are first written after minutes, or at a stop.
    stop_all([node]);
    check_names_all_files(&old.join(page::BASE_PATH));

    page::save(&old);
    fs::create_dir(&new).unwrap();
    page::restore(&old, &new);
    fs::remove_dir_all(old).unwrap();
    page::check_has_all_saved_paths(&new.join(page::BASE_PATH));

    let node = Node::start(&setup(&new, &validator).await);
    assert_eq!(observe(&node, &handouts).await, before);
    node.query_until("storage_v1_status", |status| status["whole"] == 1).await;

    let copy = dir.path().join("copy.mp4");
    let private = node.url(&handouts.private).await;
    stdout(node.run(&["content", "get", &private, "-o", copy.to_str().unwrap()]).await);
    let frames = |file: &str| ffmpeg(dir.path(), &format!("-i {file} -f md5 -"));
    assert_eq!(frames("copy.mp4"), frames("talk.mp4"));

    node.continue_upload(&handouts.unfinished, PARTS[0].len(), PARTS[1]).await;
    assert_eq!(node.uploaded_text(&handouts.unfinished).await, PARTS.concat());
    node.upload(&handouts.token, &dir.path().join("live.mp4")).await;
    stop_all([node, validator]);
}
