//! Requests `/health` of an HTTPS front, on a new connection as a new viewer does.

use crate::{public_url::PublicUrl, response::NSN_LOAD, tls::client::client_config};
use bytes::Bytes;
use http::{Request, StatusCode, header::HOST};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

/// Maximum time to resolve a name, and for one request.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of addresses of a name.
const MAX_ADDRESSES: usize = 16;

/// The answer of a node.
pub(crate) struct Health {
    pub(crate) is_serving: bool,
    /// `None` from nodes of earlier versions.
    pub(crate) load: Option<u8>,
}

/// A client that trusts the system's certificate authorities.
pub(crate) struct Prober(TlsConnector);

impl Prober {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(client_config(None).map_err(io::Error::other)?).into()))
    }

    /// Asks the front of `url` at one of its addresses.
    pub(crate) async fn health(&self, url: &PublicUrl, addr: SocketAddr) -> io::Result<Health> {
        timeout(TIMEOUT, self.request(url, addr)).await?
    }

    async fn request(&self, url: &PublicUrl, addr: SocketAddr) -> io::Result<Health> {
        let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other)?;
        let stream = self.0.connect(name, TcpStream::connect(addr).await?).await?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));

        let path = format!("/{}/health", url.folder()).replace("//", "/");
        let request = Request::get(path).header(HOST, url.authority()).body(Empty::<Bytes>::new());
        let response = sender.send_request(request.map_err(io::Error::other)?).await;
        let response = response.map_err(io::Error::other)?;

        // Every answer of a node has this header.
        if !response.headers().contains_key("timing-allow-origin") {
            return Err(io::Error::other(format!(
                "something else answers with {}",
                response.status()
            )));
        }
        let load = response.headers().get(NSN_LOAD).and_then(|it| it.to_str().ok()?.parse().ok());
        Ok(Health { is_serving: response.status() == StatusCode::OK, load })
    }
}

/// The addresses of the host of `url`.
pub(crate) async fn resolve(url: &PublicUrl) -> io::Result<Vec<SocketAddr>> {
    let found = timeout(TIMEOUT, lookup_host((url.host(), url.port().unwrap_or(443)))).await??;
    Ok(found.take(MAX_ADDRESSES).collect())
}
