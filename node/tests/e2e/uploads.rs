//! Uploads where they must not happen, and their announcement. `relay/web/test/uploads` has the clients.

use std::fs;

use jsonrpsee::rpc_params;
use serde_json::{Value, json};

use crate::{
    disk::Disk,
    harness::{Node, Setup, curl, files, has_clients, make_file, relay_setup, run},
};

const ROOM: &str = "http.upload.room = '1GiB'";

#[test]
fn validator_refuses_the_setting() {
    let dir = tempfile::tempdir().unwrap();
    let setup =
        Setup::of_chain("local", dir.path(), &["--alice", "--super-node"]).with_settings(ROOM);

    let log = String::from_utf8(setup.command().output().unwrap().stderr).unwrap();
    assert!(log.contains("a validator takes no uploads"), "{log}");
}

#[tokio::test]
async fn join_refuses_a_validator_with_uploads_before_it_writes() {
    for (roles, file, text, status) in [
        ("--uploads=1GiB --validator", "options", "", 64),
        ("--uploads=1GiB", "options", "NSN_OPTIONS=--validator", 1),
        ("--validator", "nsn.toml", ROOM, 1),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(file), text).unwrap();

        // Without a token and a key, it cannot pay either.
        let line = format!(
            "network join none --key-file=none --host=127.0.0.1 --region=eu {roles} --dir={}",
            dir.path().display()
        );
        let out = run(&Vec::from_iter(line.split(' '))).await;
        assert!(
            String::from_utf8_lossy(&out.stderr).contains("a validator takes no uploads"),
            "{out:?}"
        );
        assert_eq!(out.status.code(), Some(status));
        assert_eq!(files(dir.path()), [file.to_owned()].into());
        assert_eq!(fs::read_to_string(dir.path().join(file)).unwrap(), text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_goes_on_after_a_full_disk() {
    let mut setup = Setup::origin().with_settings(&format!("{ROOM}\nshards.store.reserve = 0"));
    let disk = Disk::mount(&setup.base.join("uploads"), 8);
    let Some(disk) = disk.filter(|_| has_clients()) else { return };
    setup.runner = disk.enter();
    let node = Node::start(&setup);
    node.shard_addr().await;

    let invited =
        node.call_until("upload_v1_invite", rpc_params!["anna", 1 << 30, 1], |_| true).await;
    let token = invited["token"].as_str().unwrap();
    let send = async |path: &str, options: &[&str]| {
        let common = ["-i", "--oauth2-bearer", token, "-Htus-resumable: 1.0.0"];
        curl(&node.url(&format!("/v1/{path}")).await, &[&common, options].concat()).await
    };
    assert_eq!(send("uploads", &["-XPOST", "-Hupload-length: 5000000"]).await.status, 507);

    let created = send("uploads", &["-XPOST", "-Hupload-length: 50000"]).await.text();
    let path = created.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
    let file = setup.base.join("film");
    make_file(&file, 50_000);
    let kind = "-Hcontent-type: application/offset+octet-stream";
    let patch = ["-XPATCH", "-Hupload-offset: 0", kind, "-T", file.to_str().unwrap()];

    disk.fill();
    assert_eq!(send(path, &patch).await.status, 507);

    disk.make_room();
    assert_eq!(send(path, &patch).await.status, 204);
    node.query_until("content_v1_list", |list| list[0]["total_len"] == 50_000).await;
    assert_eq!(node.metric("nsn_http_upload_bytes_total"), 100_000.0);
}

/// Uploads a new file with curl, and returns its content id.
async fn upload_film(node: &Node, len: usize) -> Value {
    node.shard_addr().await;
    let params = rpc_params!["anna", 1 << 30, 1];
    let invited = node.call_until("upload_v1_invite", params, |_| true).await;

    let file = node.base.join("film");
    fs::write(&file, vec![7; len]).unwrap();
    node.upload(invited["token"].as_str().unwrap(), &file).await;
    node.query("content_v1_list").await[0]["content_id"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_is_announced_only_with_the_setting() {
    if !has_clients() {
        return;
    }
    let settings = format!("{ROOM}\nhttp.upload.announce = true");
    let announcing = Node::start(&Setup::origin().with_settings(&settings));
    let silent = relay_setup(&announcing, &["--super-node", "--rpc-methods=unsafe"]).await;
    let silent = Node::start(&silent.with_settings(ROOM));
    silent.wait_overlay_peers(1).await;

    // A node lists its own announcements too.
    upload_film(&silent, 1_000).await;
    assert_eq!(silent.query("content_v1_announced").await, json!([]));

    let id = upload_film(&announcing, 2_000).await;
    assert!(id.is_string());
    for node in [&announcing, &silent] {
        node.query_until("content_v1_announced", |list| list[0]["content_id"] == id).await;
    }
}
