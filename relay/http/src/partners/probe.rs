//! Requests a small document of an HTTPS front, on a new connection as a new viewer does.

use crate::{public_url::PublicUrl, tls::client::client_config};
use bytes::Bytes;
use http::{
    HeaderValue, Request, Response,
    header::{HOST, IF_NONE_MATCH},
};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use nsn_base::resolver::Resolver;
use rustls::pki_types::ServerName;
use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

/// Maximum time to resolve a name, and for one request.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum number of addresses of a name.
const MAX_ADDRESSES: usize = 16;

/// A GET request.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a> {
    /// Path and query, relative to the front's address.
    pub(crate) path: &'a str,
    /// The value of `If-None-Match`.
    pub(crate) etag: Option<&'a HeaderValue>,
    /// Maximum length of the answer's body in bytes.
    pub(crate) max_len: usize,
}

/// The request for whether a node serves.
pub(crate) const HEALTH: Query<'static> = Query { path: "health", etag: None, max_len: 1024 };

/// A client for the fronts of other nodes. It follows no redirects.
pub(crate) struct Prober(TlsConnector);

impl Prober {
    /// Trusts the certificate authorities in a PEM file, or else those of the system.
    pub(crate) fn new(ca_file: Option<&Path>) -> io::Result<Self> {
        Ok(Self(Arc::new(client_config(ca_file).map_err(io::Error::other)?).into()))
    }

    /// Asks the front of `url` at one of its addresses.
    pub(crate) async fn get(
        &self,
        url: &PublicUrl,
        addr: SocketAddr,
        query: Query<'_>,
    ) -> io::Result<Response<Bytes>> {
        timeout(TIMEOUT, Box::pin(self.request(url, addr, query))).await?
    }

    async fn request(
        &self,
        url: &PublicUrl,
        addr: SocketAddr,
        query: Query<'_>,
    ) -> io::Result<Response<Bytes>> {
        let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other)?;
        let stream = self.0.connect(name, TcpStream::connect(addr).await?).await?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));

        let path = format!("/{}/{}", url.folder(), query.path).replace("//", "/");
        let request = Request::get(path).header(HOST, url.authority()).body(Empty::<Bytes>::new());
        let mut request = request.map_err(io::Error::other)?;
        request.headers_mut().extend(query.etag.map(|etag| (IF_NONE_MATCH, etag.clone())));
        let response = sender.send_request(request).await.map_err(io::Error::other)?;

        // Every answer of a node has this header.
        if !response.headers().contains_key("timing-allow-origin") {
            return Err(io::Error::other(format!(
                "something else answers with {}",
                response.status()
            )));
        }

        let (head, body) = response.into_parts();
        let body = Limited::new(body, query.max_len).collect().await.map_err(io::Error::other)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// The addresses of the host of `url`.
pub(crate) async fn resolve(url: &PublicUrl) -> io::Result<Vec<SocketAddr>> {
    let lookup = Resolver::for_settings().sockets(url.host(), url.port().unwrap_or(443));
    let mut found = timeout(TIMEOUT, lookup).await??;
    found.truncate(MAX_ADDRESSES);
    Ok(found)
}
