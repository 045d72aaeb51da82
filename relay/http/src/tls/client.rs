//! HTTP client for the ACME server, which trusts the system's CAs or one from a file.

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{
    Request,
    header::{DATE, USER_AGENT},
};
use http_body_util::Empty;
use hyper::body::Body;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{HttpConnector, dns::Name},
    },
    rt::TokioExecutor,
};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use nsn_base::resolver::{ResolveError, Resolver};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, pem::PemObject},
};
use std::{
    net::SocketAddr,
    path::Path,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::SystemTime,
    vec,
};

/// The client of `instant_acme`, with this node's TLS provider.
pub(crate) struct AcmeHttp(pub(crate) Client<Connector, BodyWrapper<Bytes>>);

type Connector = HttpsConnector<HttpConnector<NameService>>;

/// The node's resolver, in the form that hyper takes.
#[derive(Clone, Copy)]
pub(crate) struct NameService;

impl tower::Service<Name> for NameService {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = ResolveError;
    type Future = BoxFuture<'static, Result<Self::Response, ResolveError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ResolveError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        // hyper sets the port.
        async move { Ok(Resolver::for_settings().sockets(name.as_str(), 0).await?.into_iter()) }
            .boxed()
    }
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// TLS settings that trust the certificates in the PEM file `ca`, or those of the system.
pub(crate) fn client_config(ca: Option<&Path>) -> Result<ClientConfig, BoxError> {
    let mut roots = RootCertStore::empty();
    match ca {
        Some(path) => {
            for certificate in CertificateDer::pem_file_iter(path)? {
                roots.add(certificate?)?;
            }
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(config)
}

/// A client with the settings of [`client_config`].
pub(crate) fn https_client<B: Body<Data: Send> + Send>(
    ca: Option<&Path>,
) -> Result<Client<Connector, B>, BoxError> {
    let config = client_config(ca)?;
    let mut tcp = HttpConnector::new_with_resolver(NameService);
    tcp.enforce_http(false);
    let tls = HttpsConnectorBuilder::new().with_tls_config(config).https_only().enable_http1();
    let connector = tls.wrap_connector(tcp);
    Ok(Client::builder(TokioExecutor::new()).build(connector))
}

/// The time in the header `Date` of a server's answer; `None` if it has none.
pub(crate) async fn server_time(
    url: &str,
    ca: Option<&Path>,
) -> Result<Option<SystemTime>, BoxError> {
    let request = Request::get(url).header(USER_AGENT, "nsn-node").body(Empty::<Bytes>::new())?;
    let response = https_client(ca)?.request(request).await?;
    Ok(response
        .headers()
        .get(DATE)
        .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok()))
}

impl HttpClient for AcmeHttp {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let response = self.0.request(request);
        Box::pin(async move {
            response.await.map(BytesResponse::from).map_err(|error| Error::Other(error.into()))
        })
    }
}
