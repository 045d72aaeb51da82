//! Data and settings of released versions, opened by the program under test.

mod catalogue;
mod founded;
mod root;
mod sharing;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use codec::Encode as _;
use jsonrpsee::rpc_params;
use serde_json::{Value, json};

use crate::{
    backup::check_names_all_files,
    harness::{
        NODE, Node, Setup, TIMEOUT, curl, ffmpeg, files, get, has_clients, outcome, stop_all, until,
    },
    interface::config,
};

/// Released versions, oldest first. Each has a folder in `tests/released`; see the README there.
pub(crate) const VERSIONS: [&str; 6] =
    ["2c9b1cb", "6e46441", "b303d338", "622e5927", "910eca11", "e4dc9869"];

/// A file that was recorded for a released version.
pub(crate) fn recorded(version: &str, file: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "released", version, file].iter().collect()
}

/// Unpacks the base paths `v` (validator and super-node) and `r` (relay) of a released version into
/// `dir`.
pub(crate) fn unpack(version: &str, dir: &Path) {
    let archive = recorded(version, "data.tar.xz");
    let status = Command::new("tar").arg("xJf").arg(archive).arg("-C").arg(dir).status().unwrap();
    assert!(status.success(), "tar: {status}");
}

/// The `spec_version` of a released version's runtime.
pub(crate) fn spec_version(version: &str) -> u32 {
    let line = fs::read_to_string(recorded(version, "runtime")).unwrap();
    line.split(' ').next().unwrap().parse().unwrap()
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_the_last_release_opens_whole() {
    open(VERSIONS.last().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_earlier_releases_opens_whole() {
    for version in &VERSIONS[..VERSIONS.len() - 1] {
        eprintln!("opening the data of {version}");
        open(version).await;
    }
}

/// Starts both nodes of a released version, and compares what they answer with what was recorded.
async fn open(version: &str) {
    let facts = read_json(&recorded(version, "facts.json"));
    let dir = tempfile::tempdir().unwrap();
    unpack(version, dir.path());
    let book = read_json(&dir.path().join("r/overlay/peers.json"));
    // Missing in the first version.
    let traffic = dir.path().join("v/traffic.json");
    let sent = if traffic.exists() { read_json(&traffic) } else { Value::Null };

    // Alone, the relay gets no blocks, so that its scores do not decay. Known peers expire by their
    // age, and that of this data grows.
    let settings = "overlay.peers.book.max_age = \"100years\"";
    let options = |node: &str| -> Vec<&str> { strings(&facts["options"][node]).collect() };
    let relay = Setup::of_chain("dev", &dir.path().join("r"), &options("r"));
    let relay = Node::start(&relay.with_settings(settings));
    let finalized = &facts["finalized"];
    let peer = &finalized["peer"]["key"];
    let is_known = |answer: &Value| answer["finalized"]["number"].as_u64() > Some(0);
    let answer = relay.call_until("p2p_v1_reputation", rpc_params![peer], is_known).await;
    assert!(answer["finalized"]["number"].as_u64() >= finalized["number"].as_u64(), "{answer}");
    for field in ["revision", "day", "peers", "digest", "peer"] {
        assert_eq!(answer["finalized"][field], finalized[field], "{field}");
    }
    let relay_addr = relay.shard_addr().await;
    let is_listed = |status: &Value| status["region"] == facts["relay"]["region"];
    let status = relay.query_until("relay_v1_status", is_listed).await;
    let entries = |status: &Value| status["relay"]["cache"]["entries"].clone();
    assert_eq!(entries(&status), entries(&facts["relay"]));
    let explained = relay.call("relay_v1_explain", rpc_params![&facts["pinned"]]).await;
    assert_eq!(explained["pinned"], true);
    for kind in ["contents", "accounts"] {
        let denied = facts["relay"]["denied"][kind].as_u64().unwrap_or(0);
        assert_eq!(status["denied"][kind], denied, "denied {kind}");
    }
    assert_eq!(relay.query("p2p_v1_bans").await, facts["bans"]);
    if facts["retired"].is_object() && has_clients() {
        catalogue::check_retired(&relay, &facts["retired"]).await;
    }
    for entry in book["peers"].as_array().unwrap() {
        let known = relay.call("p2p_v1_peer", rpc_params![&entry["peer"]]).await;
        let known: Vec<_> = strings(&known["book"]["addresses"]).collect();
        for address in entry["addresses"].as_array().unwrap() {
            let address = address["address"].as_str().unwrap();
            assert!(known.iter().any(|known| known.starts_with(address)), "{address}: {known:?}");
        }
    }

    let origin = Setup::of_chain("dev", &dir.path().join("v"), &options("v"));
    sharing::refresh_uploads(&origin.base);
    let origin = Node::start(&origin.with_settings(facts["settings"].as_str().unwrap_or_default()));
    let origin_addr = origin.shard_addr().await;
    let contents = origin.query("content_v1_list").await;
    check_list(&contents, &facts["contents"]);
    for content in contents.as_array().unwrap() {
        assert_eq!(content["damaged_shards"], 0);
    }
    for (node, role) in [(&origin, "super_node"), (&relay, "relay")] {
        assert_eq!(node.peer_id().await, facts["peer_id"][role], "{role}");
        let hash = node.block_hash(finalized["number"].as_u64().unwrap()).await;
        assert_eq!(hash, finalized["hash"], "{role}");
    }
    for number in 0..=finalized["number"].as_u64().unwrap() {
        let hash = origin.block_hash(number).await;
        let block = origin.call("chain_getBlock", rpc_params![hash]).await;
        assert!(block["block"]["extrinsics"].is_array(), "block {number} was lost");
    }
    // An empty list is returned once a new block is finalised.
    let registered = origin.query_until("content_v1_registered", |_| true).await;
    check_list(&registered, &facts["registered"]);
    for (field, value) in facts["storage"].as_object().into_iter().flatten() {
        let is_kept = |status: &Value| status[field] == *value;
        origin.query_until("storage_v1_status", is_kept).await;
    }
    let denied: Vec<&str> = strings(&facts["denied"]).collect();
    let published = contents.as_array().unwrap().iter();
    for content in published.chain(registered.as_array().unwrap()) {
        let id = content["content_id"].as_str().unwrap();
        if facts["catalogue"]["barred"] == id {
            continue;
        }
        // A removed upload stays registered until the worker retires it.
        if strings(&facts["catalogue"]["removed"]).any(|removed| removed == id) {
            assert!(get(id, &origin_addr, &dir.path().join("removed.mp4")).await.is_err());
            continue;
        }
        for from in [&origin_addr, &relay_addr] {
            let file = dir.path().join("film.mp4");
            if from == &relay_addr && denied.contains(&id) {
                continue;
            }
            let fetched = get(id, from, &file).await.unwrap();
            assert_eq!(fetched["from_upstream"], 0, "{fetched}");
            let media_type = fetched["media_type"].as_str().unwrap();
            // The shards of a recording are the parts of its stream.
            if !media_type.contains(";channel=") {
                assert_eq!(content_id(&fs::read(&file).unwrap(), media_type), id, "{fetched}");
            }
            fs::remove_file(file).unwrap();
        }
    }
    if facts["catalogue"].is_object() && has_clients() {
        catalogue::check(&origin, &relay, &facts["catalogue"]).await;
    }
    if facts["channel"].is_object() && has_clients() {
        check_film_files(&origin, &facts).await;
        check_sender(&origin, &facts, &dir.path().join("s")).await;
    }
    if facts["sharing"].is_object() && has_clients() {
        sharing::check(&origin, &facts["sharing"], dir.path()).await;
    }
    if facts["root"].is_object() {
        root::check(&origin, &facts["root"], dir.path()).await;
    }
    // The chain continues.
    let height = origin.height().await;
    origin.wait_height(height + 2).await;
    stop_all([origin, relay]);
    for (day, bytes) in sent.as_object().into_iter().flatten() {
        let now = read_json(&traffic)[day].as_u64();
        assert!(now >= bytes.as_u64(), "{day}: {now:?} instead of {bytes} bytes");
    }
    // Files that cannot be read are renamed or moved.
    let rejected = |file: &String| {
        file.ends_with(".bad") || file.ends_with("catalogue.old") || file.contains("/quarantine/")
    };
    let rejected: Vec<String> = files(dir.path()).into_iter().filter(rejected).collect();
    assert!(rejected.is_empty(), "{rejected:?}");
    for base in ["v", "r"] {
        check_names_all_files(&dir.path().join(base));
    }
}

/// Checks that films, playlists, posters and subtitles have the recorded bytes.
async fn check_film_files(origin: &Node, facts: &Value) {
    for (path, hash) in facts["served"].as_object().unwrap() {
        let body = curl(&origin.url(path).await, &["--location"]).await.body;
        assert_eq!(*hash, hex::encode(sp_io::hashing::blake2_256(&body)), "{path}");
    }
}

/// Checks the channel, and that its key publishes the stream that a killed sender has left in `folder`.
async fn check_sender(origin: &Node, facts: &Value, folder: &Path) {
    let account = facts["channel"]["account"].as_str().unwrap();
    let channel = outcome(origin.run(&["channel", "show", account, "--json"]).await).unwrap();
    check_list(&vec![channel].into(), &vec![facts["channel"].clone()].into());

    let mut sender = tokio::process::Command::new(&*NODE);
    sender.args(["live", "--listen=127.0.0.1:0", "--rpc-url", &origin.rpc_url]);
    let _sender = sender.current_dir(folder).kill_on_drop(true).spawn().unwrap();

    let known = facts["contents"].to_string();
    let new_film = async || {
        let contents = origin.query("content_v1_list").await;
        let mut ids = contents.as_array()?.iter().filter_map(|film| film["content_id"].as_str());
        ids.find(|id| !known.contains(id)).map(str::to_owned)
    };
    let id = until(TIMEOUT, "the film of the killed stream", new_film).await;

    // The stream had 4 s with 25 frames each, of which the last part was not written.
    let url = origin.url(&format!("/v1/content/{id}")).await;
    let frames = ffmpeg(folder, &format!("-xerror -i {url} -f framecrc -"));
    assert!(frames.lines().filter(|line| line.starts_with("0,")).count() >= 75, "{frames}");
}

/// Checks that a list has the released items. Each may have further fields.
fn check_list(list: &Value, released: &Value) {
    let (list, released) = (list.as_array().unwrap(), released.as_array().unwrap());
    assert_eq!(list.len(), released.len());
    for (item, released) in list.iter().zip(released) {
        for (field, value) in released.as_object().unwrap() {
            if value[0].is_object() {
                check_list(&item[field], value);
            } else if value.is_object() {
                check_list(&json!([item[field]]), &json!([value]));
            } else {
                assert_eq!(item[field], *value, "{field}");
            }
        }
    }
}

/// The strings in a JSON list.
fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Hash of the manifest of a file with shards of 1 MiB; `docs/protocol.md` describes its encoding.
pub(crate) fn content_id(file: &[u8], media_type: &str) -> String {
    let shards = file.chunks(1 << 20).map(|shard| {
        let len = u32::try_from(shard.len()).unwrap();
        (*blake3::hash(shard).as_bytes(), len)
    });
    let shards: Vec<([u8; 32], u32)> = shards.collect();
    let manifest = (1_u8, media_type, file.len() as u64, shards).encode();
    blake3::hash(&manifest).to_hex().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn released_settings_keep_their_meaning() {
    for version in VERSIONS {
        let file = recorded(version, "settings.toml");
        let released: Value = toml::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        let mut changed = Vec::new();
        compare("", &released, &config(&file).await, &mut changed);
        assert!(changed.is_empty(), "settings of {version} changed:\n{}", changed.join("\n"));
    }
}

/// Adds the values of `released` that differ from those of `today`.
fn compare(path: &str, released: &Value, today: &Value, changed: &mut Vec<String>) {
    match released.as_object() {
        Some(fields) => {
            for (name, value) in fields {
                compare(&format!("{path}.{name}"), value, &today[name], changed);
            }
        }
        None if released != today => changed.push(format!("{path}: {released}, now {today}")),
        None => {}
    }
}
