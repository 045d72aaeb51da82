//! A node's JSON-RPC server on the loopback address, for tests.

use std::time::Duration;

use jsonrpsee::{
    RpcModule,
    server::{Server, ServerHandle},
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{
    api::{RegisteredContent, RegistrationState, StoredContent},
    rpc::{ClientArgs, Rpc},
};

/// The server, which stops when this is dropped.
pub(super) struct FakeNode {
    url: String,
    _server: Option<ServerHandle>,
}

impl FakeNode {
    /// Serves the methods of `module`.
    pub(super) async fn start(module: RpcModule<()>) -> Self {
        let server = Server::builder().build("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", server.local_addr().unwrap());
        Self { url, _server: Some(server.start(module)) }
    }

    /// Serves methods whose answers never change.
    pub(super) async fn answering<const N: usize>(answers: [(&'static str, Value); N]) -> Self {
        let mut module = RpcModule::new(());
        for (method, answer) in answers {
            module.register_method(method, move |_, (), _| answer.clone()).unwrap();
        }
        Self::start(module).await
    }

    /// Answers each request with an HTTP status.
    pub(super) async fn refusing(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let _ = socket.read(&mut [0; 4096]).await;
                let answer = format!(
                    "HTTP/1.1 {status} Refused\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                );
                let _ = socket.write_all(answer.as_bytes()).await;
            }
        });
        Self { url, _server: None }
    }

    /// Refuses connections.
    pub(super) fn stopped() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        Self { url: format!("http://{}", listener.local_addr().unwrap()), _server: None }
    }

    /// Arguments that select this node.
    pub(super) fn args(&self) -> ClientArgs {
        ClientArgs::of(&self.url)
    }

    /// A client of this node.
    pub(super) fn rpc(&self) -> Rpc {
        Rpc::new(&self.args(), Duration::from_secs(10)).unwrap()
    }
}

/// A film that the node has published.
pub(super) fn stored_film(content_id: &str, name: &str) -> StoredContent {
    StoredContent {
        content_id: content_id.into(),
        media_type: "video/mp4".into(),
        total_len: 3_500_000,
        shards: 4,
        name: name.into(),
        damaged_shards: 0,
        published_ms: 0,
    }
}

/// A film on the chain.
pub(super) fn registered_film(content_id: &str, title: &str) -> RegisteredContent {
    RegisteredContent {
        number: 0,
        content_id: content_id.into(),
        title: title.into(),
        media_type: "video/mp4".into(),
        total_len: 3_500_000,
        copies: 3,
        publisher: sp_keyring::Sr25519Keyring::Bob.to_account_id(),
        registered: 1,
        ends: 100,
        state: RegistrationState::Active,
    }
}
