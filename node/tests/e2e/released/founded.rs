//! The folder that `network found` of a released version has set up.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use jsonrpsee::{core::client::ClientT as _, http_client::HttpClient, rpc_params};
use nix::{
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use super::{VERSIONS, read_json, recorded, unpack};
use crate::{
    backup::check_names_all_files,
    faults::may_create_networks,
    harness::{NODE, TIMEOUT, stdout, until},
};

/// Kills the node that runs in the background from this folder when dropped.
struct NodeGuard(PathBuf);

impl NodeGuard {
    /// The node's process, unless it has ended.
    fn pid(&self) -> Option<Pid> {
        let number = fs::read_to_string(self.0.join("node.pid")).ok()?.trim().parse().ok()?;
        let folder = fs::read_link(format!("/proc/{number}/cwd")).ok()?;
        (folder == self.0).then_some(Pid::from_raw(number))
    }
}

impl Drop for NodeGuard {
    fn drop(&mut self) {
        if let Some(pid) = self.pid() {
            let _ = kill(pid, Signal::SIGKILL);
        }
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.0.join("node.log")).unwrap_or_default());
        }
    }
}

#[test]
fn released_network_goes_on_with_this_program() {
    if !may_create_networks() {
        return;
    }
    for version in VERSIONS {
        let facts = read_json(&recorded(version, "facts.json"));
        let Some(facts) = facts.get("founded") else { continue };
        let dir = tempfile::tempdir().unwrap();
        unpack(version, dir.path());

        // The node has the default ports. This applies to this thread, and to what it starts.
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(check(facts, &dir.path().canonicalize().unwrap().join("f")));
    }
}

/// Replaces the program in `home`, starts it as after a reboot, and repeats the recorded commands.
async fn check(facts: &Value, home: &Path) {
    symlink(&*NODE, home.join("nsn-node")).unwrap();
    for file in ["nsn/start", "nsn/nsn.toml"].map(|name| home.join(name)) {
        let text = fs::read_to_string(&file).unwrap();
        let moved = text.replace(facts["home"].as_str().unwrap(), home.to_str().unwrap());
        fs::write(file, moved).unwrap();
    }
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(home);
        stdout(command.env("SSL_CERT_FILE", home.join("cert.pem")).output().unwrap())
    };
    shell(facts["network"].as_str().unwrap());

    let node = NodeGuard(home.join("nsn"));
    shell("nsn/start >nsn/node.log 2>&1 &");
    let rpc = HttpClient::builder().build("http://127.0.0.1:9944").unwrap();
    let call = async |method, params| rpc.request::<Value, _>(method, params).await.ok();
    let peer_id =
        until(TIMEOUT, "JSON-RPC", async || call("system_localPeerId", rpc_params![]).await);
    assert_eq!(peer_id.await, facts["peer_id"]);

    let block = &facts["finalized"];
    let hash = call("chain_getBlockHash", rpc_params![&block["number"]]).await;
    assert_eq!(hash.unwrap(), block["hash"]);

    // The invitation is the same, and its money returns in a new block.
    let [found, invite] = ["found", "invite"].map(|name| facts[name].as_str().unwrap());
    shell(found);
    assert_eq!(shell(invite), facts["token"]);
    shell(&format!("{invite} --take-back"));

    kill(node.pid().unwrap(), Signal::SIGTERM).unwrap();
    until(TIMEOUT, "the stop", async || node.pid().is_none().then_some(())).await;
    check_names_all_files(&home.join("nsn/data"));
}
