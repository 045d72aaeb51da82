//! The front while its shard service is not running yet.

use crate::node::Node;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
};

#[tokio::test]
async fn resuming_upload_gets_no_status_that_would_restart_it() {
    let gateway = watch::Sender::new(None);
    let node = Node::run_with_gateway(Default::default(), Default::default(), None, |_| {
        gateway.subscribe()
    })
    .await;
    assert_eq!(node.send("PATCH", "/v1/uploads/key", &[]).await.status(), 503);
    assert_eq!(node.send("HEAD", "/health", &[]).await.status(), 503);

    let mut socket = TcpStream::connect(node.status.http.unwrap()).await.unwrap();
    socket.write_all(b"HEAD /v1/uploads/key HTTP/1.1\r\nhost: node\r\n\r\n").await.unwrap();
    assert!(socket.read_u8().await.is_err());
}
