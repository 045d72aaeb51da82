//! Connections of players: HTTP/2 over TLS, as browsers use it, or plain HTTP/1.1.

use crate::Failure;
use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::Empty;
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nsn_base::resolver::Resolver;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
    sync::Arc,
};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

/// Bytes that a server can send before a player reads them: the receive buffer of its socket, and the
/// window of HTTP/2. The choice of systems and browsers would grow to several MB for each player, which
/// hides what the server does.
const WINDOW: u32 = 256 * 1024;

/// A connection to a server. Closes when dropped.
pub(crate) struct Connection {
    requests: Requests,
    _driver: AbortOnDropHandle<()>,
}

enum Requests {
    One(http1::SendRequest<Empty<Bytes>>),
    Two(http2::SendRequest<Empty<Bytes>>),
}

impl Connection {
    /// Connects player number `number` to the server of a URL.
    pub(crate) async fn open(
        url: &Uri,
        number: u32,
        tls: Option<&TlsConnector>,
    ) -> Result<Self, Failure> {
        let authority = url.authority().ok_or("the URL has no host")?;
        let port = authority.port_u16().ok_or("the URL has no port")?;
        let addrs = Resolver::for_settings().sockets(authority.host(), port).await?;
        let addr = addrs.into_iter().find(|addr| on_loopback(addr.ip()));
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(WINDOW)?;
        // Nodes dial from their listen port, which may be this one on another address.
        socket.set_reuseaddr(true)?;
        socket.bind((source(number), 0).into())?;
        let stream = socket.connect(addr.ok_or("the server is not on loopback")?).await?;
        stream.set_nodelay(true)?;
        if url.scheme_str() != Some("https") {
            let (requests, driver) = http1::handshake(TokioIo::new(stream)).await?;
            return Ok(Self { requests: Requests::One(requests), _driver: drive(driver) });
        }
        let name = ServerName::try_from(authority.host().to_owned())?;
        let stream = tls.ok_or("https:// needs --ca")?.connect(name, stream).await?;
        let (requests, driver) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(2 * WINDOW)
            .handshake(TokioIo::new(stream))
            .await?;
        Ok(Self { requests: Requests::Two(requests), _driver: drive(driver) })
    }

    /// Whether another request can be sent before the response to the last one has ended.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self.requests, Requests::Two(_))
    }

    /// Requests the film from byte `from` to its end.
    pub(crate) async fn get(
        &mut self,
        url: &Uri,
        from: u64,
    ) -> Result<Response<Incoming>, Failure> {
        let range = format!("bytes={from}-");
        let response = match &mut self.requests {
            Requests::One(requests) => {
                // HTTP/1.1 sends only the path in the request line, and the host in a header.
                let path = url.path_and_query().map_or("/", |path| path.as_str());
                let host = url.authority().map_or("localhost", |authority| authority.as_str());
                let request = Request::get(path).header(header::HOST, host);
                requests
                    .send_request(request.header(header::RANGE, range).body(Empty::new())?)
                    .await
            }
            Requests::Two(requests) => {
                let request = Request::get(url).header(header::RANGE, range);
                requests.send_request(request.body(Empty::new())?).await
            }
        }?;
        if response.status().is_success() {
            Ok(response)
        } else {
            Err(response.status().as_str().into())
        }
    }
}

/// Drives a connection until it closes. Errors reach the requests too.
fn drive<E>(
    connection: impl Future<Output = Result<(), E>> + Send + 'static,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }))
}

/// A connector that trusts only the certificate in a PEM file.
pub(crate) fn connector(ca: &Path) -> Result<TlsConnector, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add(
        CertificateDer::from_pem_file(ca)
            .map_err(|error| format!("cannot read {}: {error}", ca.display()))?,
    )?;
    let mut tls = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(tls)))
}

fn on_loopback(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_loopback())
}

/// Address of player number `number`, counted from 127.16.0.1, so that it is never one that tests use.
fn source(number: u32) -> IpAddr {
    let [_, high, middle, low] = (number + 1).to_be_bytes();
    Ipv4Addr::new(127, 16 + high % 200, middle, low).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_addresses_are_distinct_loopback_addresses() {
        let all: std::collections::HashSet<IpAddr> = (0..50_000).map(source).collect();
        assert_eq!(all.len(), 50_000);
        assert!(all.iter().all(|ip| on_loopback(*ip)));
    }
}
