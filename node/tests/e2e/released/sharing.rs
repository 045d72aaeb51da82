//! The links, invitations, uploads and private films of a released version.

use std::{fs, path::Path};

use jsonrpsee::rpc_params;
use nsn_base::clock::unix_ms;
use serde_json::Value;
use sp_io::hashing::blake2_256;

use super::{check_list, read_json};
use crate::harness::{Node, curl, make_file, stdout};

/// Sets the time of the uploads in a base path to now, since a node deletes them after a day.
pub(super) fn refresh_uploads(base: &Path) {
    for entry in fs::read_dir(base.join("uploads/records")).into_iter().flatten() {
        let file = entry.unwrap().path();
        let mut record = read_json(&file);
        record["progress_ms"] = unix_ms().into();
        fs::write(file, record.to_string()).unwrap();
    }
}

/// Compares the super-node with `sharing` of the recorded facts, and finishes its upload.
pub(super) async fn check(origin: &Node, facts: &Value, dir: &Path) {
    check_list(&origin.query("upload_v1_list").await, &facts["invitations"]);
    for (name, released) in facts["links"].as_object().unwrap() {
        let link = origin.call("content_v1_link", rpc_params![name]).await;
        check_list(&vec![link].into(), &vec![released.clone()].into());
    }

    let copy = dir.join("shared.mp4");
    for (path, hash) in facts["films"].as_object().unwrap() {
        let url = origin.url(path).await;
        assert_eq!(curl(&url, &[]).await.status, 200, "{path}");

        stdout(origin.run(&["content", "get", &url, "-o", copy.to_str().unwrap()]).await);
        assert_eq!(*hash, hex::encode(blake2_256(&fs::read(&copy).unwrap())), "{path}");
        fs::remove_file(&copy).unwrap();
    }

    let [path, sent, rest] =
        ["path", "sent", "rest"].map(|field| facts["unfinished"][field].as_str().unwrap());
    origin.continue_upload(path, sent.len(), rest).await;
    assert_eq!(origin.uploaded_text(path).await, [sent, rest].concat());

    make_file(&copy, 1_000);
    origin.upload(facts["token"].as_str().unwrap(), &copy).await;
    let revoked = ["--oauth2-bearer", facts["revoked_token"].as_str().unwrap()];
    assert_eq!(curl(&origin.url("/v1/uploads").await, &revoked).await.status, 401);
}
