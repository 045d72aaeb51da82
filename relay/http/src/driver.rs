//! Starts the HTTP front and runs it until the node stops.

use crate::{
    access_log::AccessLog,
    catalogue::{CachedCatalogue, Catalogue},
    config::{Config, DEFAULT_LISTEN},
    handlers::{
        Front,
        json_rpc::{Endpoint, PublicRpc},
        pages::Pages,
        removals::RemovalBudget,
        uploads,
    },
    metrics::Metrics,
    network::Network,
    partners::{
        Checker, client::PartnerClient, probe::Prober, removals::RemovalPoller, shared_url,
    },
    response::encoding::Encoder,
    server::{
        self,
        congestion::BbrSelector,
        listener::{Listener, SharedPort, bind, https_port_cure},
    },
    tls::{self, CertificateFiles, Certificates, acme},
};
use nsn_base::{
    Problems,
    host::MIN_UNPRIVILEGED_PORT,
    uplink::{Family, Uplink},
};
use nsn_relay::{gateway::Gateway, traffic};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

/// Kind of [`Problems`] while the address for HTTPS cannot be used.
const PORT_PROBLEM: &str = "https_port";

/// Second port of HTTPS behind a NAT, since most routers map no port below 1024.
const HIGH_PORT: u16 = 9443;

/// Time after the drain in which connections write what they have buffered.
const FLUSH_TIME: Duration = Duration::from_millis(500);

/// What the HTTP front needs from the node.
pub struct Deps {
    /// The settings as they are now. `partners` and `trusted_proxies` follow them.
    pub reloaded: watch::Receiver<Config>,
    /// The running shard service; `None` while it restarts.
    pub gateway: watch::Receiver<Option<Gateway>>,
    /// The month's traffic, which explains a shard service that does not serve.
    pub traffic: watch::Receiver<traffic::Status>,
    /// Contents and relays that the node knows.
    pub catalogue: Arc<dyn Catalogue>,
    /// Metrics, registered once.
    pub metrics: Metrics,
    /// Problems that the operator can fix.
    pub problems: Problems,
    /// Directory for the certificate and the account of the ACME client.
    pub data_dir: PathBuf,
    /// The IPv4 address at which peers have reached port 443, for `auto` in `acme.names`.
    pub public_ip: watch::Receiver<Option<IpAddr>>,
    /// Receives the addresses once the front listens.
    pub status: watch::Sender<Status>,
    /// The other nodes.
    pub network: Network,
    /// Answers JSON-RPC if the settings permit it.
    pub rpc: Option<Arc<dyn PublicRpc>>,
    /// Takes uploads if the settings permit them.
    pub uploads: Option<Arc<nsn_upload::Uploads>>,
}

/// Where the front listens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "HttpStatus")]
pub struct Status {
    /// Address of plain HTTP.
    pub http: Option<SocketAddr>,
    /// Address of HTTPS.
    pub https: Option<SocketAddr>,
    /// Second port of HTTPS behind a NAT, for routers that map no port below 1024.
    pub https_high_port: Option<u16>,
    /// Domain names and IP addresses at which clients can use HTTPS: those in the certificate, while
    /// it is valid.
    pub names: Vec<String>,
    /// Address at which viewers reach it through a reverse proxy.
    pub public_url: Option<String>,
}

/// Why the front cannot run.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The port for plain HTTP is taken or not permitted.
    #[error(
        "cannot listen on TCP {addr}: {source}; choose another address with --http-listen-addr"
    )]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// TLS cannot be set up.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The client that checks other fronts cannot be set up.
    #[error("cannot set up the HTTPS client: {0}")]
    Client(#[from] io::Error),
    /// A task ended unexpectedly.
    #[error("HTTP task failed")]
    Task,
}

/// Runs the front until `shutdown`. Running responses end with those of the shard service. Plain HTTP
/// does not depend on HTTPS, which begins as soon as its address and certificate can be used.
///
/// # Errors
/// If the address for plain HTTP cannot be used.
pub async fn run(config: Config, deps: Deps, shutdown: CancellationToken) -> Result<(), RunError> {
    let Deps {
        reloaded,
        gateway,
        traffic,
        catalogue,
        metrics,
        problems,
        data_dir,
        public_ip,
        status,
        network,
        rpc,
        uploads,
    } = deps;
    let mut tasks = JoinSet::new();
    let plain = listen_plain(config.listen_addr)?;
    let http = plain.local_addr().ok();
    let mut https = None;
    if let Some(addr) = config.https_listen_addr {
        let certificates = Arc::new(Certificates::new(&config));
        if let Some((certificate, key)) = config.certificate.clone().zip(config.key.clone()) {
            let files = CertificateFiles { certificate, key };
            files.refresh(&certificates, &problems);
            let (certificates, problems) = (Arc::clone(&certificates), problems.clone());
            tasks.spawn(files.watch(certificates, problems));
        } else {
            let (config, certificates) = (config.acme.clone(), Arc::clone(&certificates));
            let client = acme::Client { config, dir: data_dir, certificates };
            let renewing = Box::pin(client.run(public_ip, problems.clone()));
            let mut status = status.subscribe();
            tasks.spawn(async move {
                // Without the port each validation would fail, and ACME servers limit failures.
                let is_listening = status.wait_for(|status| status.https.is_some()).await.is_ok();
                if is_listening {
                    renewing.await;
                }
            });
        }
        let (status, expiry) = (status.clone(), metrics.certificate_expiry.clone());
        let watching = Arc::clone(&certificates);
        tasks.spawn(watching.watch_expiry(problems.clone(), expiry, move |names| {
            status.send_if_modified(|status| {
                let is_new = status.names != names;
                status.names = names;
                is_new
            });
        }));
        https = Some((addr, bind(addr), tls::server_config(certificates)?));
    }
    if let Some(addr) = http {
        tracing::info!(target: "nsn::http", "films of this node: http://{addr}/");
    }
    status.send_modify(|status| {
        let socket = https.as_ref().and_then(|(_, bound, _)| bound.as_ref().ok());
        status.https = socket.and_then(|socket| socket.local_addr().ok());
        status.http = http;
        status.public_url = config.public_url.as_ref().map(ToString::to_string);
    });

    if let Some(url) = config.public_url.clone() {
        tasks.spawn(url.watch(problems.clone()));
    }
    if let Some(url) = config.shared_url.clone() {
        tasks.spawn(shared_url::watch(
            url,
            Prober::new(network.ca_file.as_deref())?,
            problems.clone(),
        ));
    }
    tasks.spawn(follow_partners(
        reloaded.clone(),
        network.clone(),
        gateway.clone(),
        metrics.clone(),
    ));

    let has_shared_name = config.shared_url.is_some();
    let pages = Pages::new(&config, Arc::clone(&catalogue), network.clone());
    let front = Arc::new(Front {
        pages,
        gateway: gateway.clone(),
        traffic,
        catalogue: CachedCatalogue::new(catalogue),
        metrics,
        reloaded,
        encoder: Encoder::default(),
        removal_budget: RemovalBudget::default(),
        access_log: AccessLog { is_enabled: config.access_log },
        overview: network.overview,
        json_rpc: rpc.filter(|_| config.json_rpc).map(Endpoint::new),
        uploads: uploads.filter(|_| config.upload.is_enabled()).map(uploads::Endpoint::new),
        has_shared_name,
    });
    let mut serving = JoinSet::new();
    let abort = CancellationToken::new();
    let serve = {
        let (stop, abort) = (shutdown.clone(), abort.clone());
        let bbr = Arc::new(BbrSelector::new(problems.clone()));
        move |listener, tls| {
            let (front, stop, abort) = (Arc::clone(&front), stop.clone(), abort.clone());
            server::serve(listener, tls, front, Arc::clone(&bbr), config.idle_timeout, stop, abort)
        }
    };
    serving.spawn(serve(Listener::Open(plain), None));
    if let Some((addr, bound, tls)) = https {
        let (status, stop) = (status.clone(), shutdown.clone());
        let gateway = gateway.clone();
        serving.spawn(async move {
            let bound = until_bound(addr, bound, &problems);
            let Some(socket) = stop.run_until_cancelled(bound).await else { return };
            let addr = socket.local_addr().unwrap_or(addr);
            tracing::info!(target: "nsn::http", %addr, "HTTPS is served");
            status.send_if_modified(|status| status.https.replace(addr) != Some(addr));

            let listener = |addr, socket| match has_shared_name {
                true => Listener::Shared(SharedPort {
                    addr,
                    socket: Some(socket),
                    gateway: gateway.clone(),
                    stop: stop.clone(),
                }),
                false => Listener::Open(socket),
            };
            let high = high_addr(addr).and_then(|addr| Some(listener(addr, bind(addr).ok()?)));
            if high.is_some() {
                status.send_modify(|status| status.https_high_port = Some(HIGH_PORT));
            }

            let listeners = [listener(addr, socket)].into_iter().chain(high);
            let serving: Vec<_> = listeners.map(|it| serve(it, Some(Arc::clone(&tls)))).collect();
            futures::future::join_all(serving).await;
        });
    }
    let ended = tokio::select! {
        // First, since the other tasks end then too.
        biased;
        () = shutdown.cancelled() => Ok(()),
        _ = serving.join_next() => Err(RunError::Task),
        Some(_) = tasks.join_next(), if !tasks.is_empty() => Err(RunError::Task),
    };
    // The shard service aborts what is left when its drain ends.
    let aborted = gateway.borrow().as_ref().map(Gateway::aborted);
    let finished = async { while serving.join_next().await.is_some() {} };
    tokio::select! {
        () = finished => {}
        () = async {
            if let Some(aborted) = aborted {
                aborted.cancelled().await;
                sleep(FLUSH_TIME).await;
            }
        } => {}
    }
    abort.cancel();
    serving.shutdown().await;
    status.send_replace(Status::default());
    ended
}

/// Checks the partners and polls their removals, as soon as the settings have any. Returns only after a failure.
async fn follow_partners(
    mut settings: watch::Receiver<Config>,
    network: Network,
    gateway: watch::Receiver<Option<Gateway>>,
    metrics: Metrics,
) {
    if settings.wait_for(|config| config.partners.is_some()).await.is_err() {
        return std::future::pending().await;
    }
    let prober = match Prober::new(network.ca_file.as_deref()) {
        Ok(prober) => prober,
        Err(error) => {
            return tracing::error!(target: "nsn::http", %error, "cannot set up the HTTPS client");
        }
    };

    let Network { overview, partners, policy, links, .. } = network;
    let client = Arc::new(PartnerClient::new(prober, overview.clone(), policy));
    links.set_client(Arc::clone(&client));

    let poller = RemovalPoller { client: Arc::clone(&client), links, gateway: gateway.clone() };
    let checker = Checker { partners, overview, gateway, client, gauge: metrics.partners };
    tokio::join!(Box::pin(poller.run()), Box::pin(checker.run()));
}

/// The second address of HTTPS, if the first has a low port and may need a port mapping.
fn high_addr(first: SocketAddr) -> Option<SocketAddr> {
    let is_needed = first.port() < MIN_UNPRIVILEGED_PORT
        && !first.ip().is_loopback()
        && Uplink::read().global_source(Family::V4).is_none();
    is_needed.then(|| SocketAddr::new(first.ip(), HIGH_PORT))
}

/// Binds the address for HTTPS again until that succeeds.
async fn until_bound(
    addr: SocketAddr,
    mut bound: io::Result<TcpListener>,
    problems: &Problems,
) -> TcpListener {
    loop {
        match bound {
            Ok(socket) => {
                problems.clear(PORT_PROBLEM);
                return socket;
            }
            Err(error) => problems.report(
                PORT_PROBLEM,
                format!("cannot listen for HTTPS on TCP {addr}: {error}"),
                https_port_cure(&error),
            ),
        }
        sleep(tls::CHECK_INTERVAL).await;
        bound = bind(addr);
    }
}

/// Binds the address for plain HTTP. Without one in the settings, a free port replaces the default
/// if that is taken, since several nodes may run on one machine.
fn listen_plain(addr: Option<SocketAddr>) -> Result<TcpListener, RunError> {
    let failed = |addr| move |source| RunError::Listen { addr, source };
    if let Some(addr) = addr {
        return bind(addr).map_err(failed(addr));
    }
    match bind(DEFAULT_LISTEN) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            tracing::warn!(target: "nsn::http", "port {} for HTTP is taken, perhaps by another node, so this node uses a free one; --http-listen-addr chooses a port", DEFAULT_LISTEN.port());
            let any_port = SocketAddr::new(DEFAULT_LISTEN.ip(), 0);
            bind(any_port).map_err(failed(any_port))
        }
        bound => bound.map_err(failed(DEFAULT_LISTEN)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unspecified_addresses_accept_ipv4() {
        let ipv6 = nsn_base::host::has_ipv6().then_some("[::]:0");
        for addr in ipv6.into_iter().chain(["0.0.0.0:0"]) {
            let socket = listen_plain(Some(addr.parse().unwrap())).unwrap();
            std::net::TcpStream::connect(("127.0.0.1", socket.local_addr().unwrap().port()))
                .unwrap();
        }
    }

    #[tokio::test]
    async fn taken_port_is_an_error_if_it_was_named() {
        let first = listen_plain(Some(SocketAddr::from(([127, 0, 0, 1], 0)))).unwrap();
        let taken = first.local_addr().unwrap();
        let error = listen_plain(Some(taken)).unwrap_err().to_string();
        assert!(
            error.contains("--http-listen-addr") && error.contains(&taken.to_string()),
            "{error}"
        );
        let (one, other) = (listen_plain(None).unwrap(), listen_plain(None).unwrap());
        assert_ne!(one.local_addr().unwrap(), other.local_addr().unwrap());
    }
}
