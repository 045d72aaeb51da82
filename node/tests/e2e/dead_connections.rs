//! A connection of the block network that goes silent while both kernels see it as healthy.
//! `scripts/lab.sh nat uplink` has the connections whose packets are lost.

use std::time::Duration;

use jsonrpsee::{core::client::ClientT as _, rpc_params};
use tokio::{
    io::{copy, copy_bidirectional, sink},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::harness::{Node, Setup, TIMEOUT};

/// The two connections of a proxy.
struct Proxied {
    dialler: TcpStream,
    listener: TcpStream,
}

impl Proxied {
    async fn accept(proxy: &TcpListener, port: &str) -> Self {
        let (dialler, _) = proxy.accept().await.unwrap();
        Self { dialler, listener: TcpStream::connect(format!("127.0.0.1:{port}")).await.unwrap() }
    }

    async fn forward(&mut self) {
        let _ = copy_bidirectional(&mut self.dialler, &mut self.listener).await;
    }
}

/// Discards what a node sends, until it closes the connection.
async fn discard(mut stream: TcpStream) {
    let _ = copy(&mut stream, &mut sink()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connection_ends_on_both_sides() {
    let validator = Node::start(&Setup::validator(&["--no-overlay"]));
    let address = validator.chain_addrs().await.remove(0);
    let port = address.split('/').nth(4).unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy_port = proxy.local_addr().unwrap().port();
    let address = address.replace(&format!("/{port}/"), &format!("/{proxy_port}/"));
    let follower = Node::start(&Setup::dev(&["--no-overlay", "--bootnodes", &address]));
    let idle_client = follower.websocket().await;

    let mut first = timeout(TIMEOUT, Proxied::accept(&proxy, port)).await.unwrap();
    tokio::select! {
        () = first.forward() => panic!("a healthy connection was closed"),
        () = follower.wait_finalized(3) => {}
    }

    let closed = async { tokio::join!(discard(first.dialler), discard(first.listener)) };
    timeout(Duration::from_secs(30), closed).await.expect("a node keeps the silent connection");

    let height = validator.height().await;
    tokio::select! {
        () = async { loop { Proxied::accept(&proxy, port).await.forward().await } } => {}
        () = follower.wait_height(height) => {}
    }
    idle_client.request::<String, _>("system_name", rpc_params![]).await.unwrap();
}
