//! Runs commands of `nsn-node`, and makes and compares their files.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use serde_json::Value;

use super::{NODE, Node};

/// A published file.
pub(crate) struct Film {
    pub(crate) file: PathBuf,
    pub(crate) id: String,
}

impl Film {
    /// Fetches it from an address, and compares the copy with the file. Returns the JSON output.
    pub(crate) async fn fetch(&self, from: &str) -> Value {
        let copy = self.file.with_extension("copy");
        let fetched = get(&self.id, from, &copy).await.unwrap();
        assert!(same(&self.file, &copy));
        fs::remove_file(copy).unwrap();
        fetched
    }

    /// Like [`fetch`](Self::fetch), from the shard service of `node`.
    pub(crate) async fn fetch_from(&self, node: &Node) -> Value {
        self.fetch(&node.shard_addr().await).await
    }
}

/// Runs `nsn-node` with `args` and waits for it.
pub(crate) async fn run(args: &[&str]) -> Output {
    run_program(&NODE, args).await
}

/// Runs `program` with `args` and waits for it.
pub(crate) async fn run_program(program: &str, args: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.args(args);
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// Standard output of a command that must have succeeded.
#[track_caller]
pub(crate) fn stdout(out: Output) -> String {
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

/// The JSON output of a command, or standard error if it has failed.
pub(crate) fn outcome(out: Output) -> Result<Value, String> {
    if out.status.success() {
        Ok(serde_json::from_slice(&out.stdout).unwrap())
    } else {
        Err(String::from_utf8(out.stderr).unwrap())
    }
}

/// Runs a command that signs with a key file. Returns its JSON output, or its error.
pub(crate) async fn signed(node: &Node, args: &[&str], key_file: &Path) -> Result<Value, String> {
    let options = ["--key-file", key_file.to_str().unwrap(), "--rpc", &node.rpc_url, "--json"];
    let out = run(&[args, &options].concat()).await;
    assert!(matches!(out.status.code(), Some(0 | 1)), "{out:?}");
    outcome(out)
}

/// Publishes `file` on `node`. Returns the JSON output.
pub(crate) async fn publish(node: &Node, file: &Path) -> Value {
    // JSON-RPC starts before the shard service.
    node.query_until("relay_v1_status", |_| true).await;
    outcome(node.run(&["content", "publish", file.to_str().unwrap(), "--json"]).await).unwrap()
}

/// Fetches a content from `from` into `to`. Returns the JSON output, or standard error if it fails.
pub(crate) async fn get(id: &str, from: &str, to: &Path) -> Result<Value, String> {
    let to = to.to_str().unwrap();
    outcome(run(&["content", "get", id, "--from", from, "-o", to, "--json"]).await)
}

/// Writes a file of `len` pseudo-random bytes, so that all shards differ.
pub(crate) fn make_file(path: &Path, len: usize) {
    let mut bytes = vec![0; len];
    blake3::Hasher::new()
        .update(path.as_os_str().as_encoded_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Whether two files have the same bytes.
pub(crate) fn same(a: &Path, b: &Path) -> bool {
    fs::read(a).unwrap() == fs::read(b).unwrap()
}

/// Paths of all files below `folder`, relative to it.
pub(crate) fn files(folder: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() {
            found.extend(files(&path).iter().map(|file| format!("{name}/{file}")));
        } else {
            found.insert(name.to_owned());
        }
    }
    found
}
