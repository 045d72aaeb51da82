//! Installed programs that tests run together with a node.

use crate::node::eventually;
use std::{env, net::Ipv4Addr, path::PathBuf, process::Stdio};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

/// Finds a program. If it is missing, the test is skipped, or fails if `NSN_REQUIRE_WEB` is set.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    // Debian keeps servers where the PATH of users does not lead.
    let found = env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join(name))
        .find(|program| program.exists());
    if found.is_none() {
        skip(&format!("{name} is not installed; scripts/setup.sh --web installs it"));
    }
    found
}

/// Names the test as skipped, or fails it if `NSN_REQUIRE_WEB` is set.
pub(crate) fn skip(reason: &str) {
    assert!(env::var_os("NSN_REQUIRE_WEB").is_none(), "{reason}");
    eprintln!("SKIPPED, nothing was tested: {reason}");
}

/// Starts a server, and waits until it listens on a port of loopback. It is killed when dropped.
pub(crate) async fn serve(command: &mut Command, port: u16) -> Child {
    let server = command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let listens = async || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_ok();
    assert!(eventually(20, listens).await, "{command:?} does not listen");
    server
}
