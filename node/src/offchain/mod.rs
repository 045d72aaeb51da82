//! The node's off-chain services, which run beside the chain.
//!
//! ```text
//! chain view   snapshot of reputation at the best and the finalised block (nsn_chain_view)
//! catalogue    registered contents and the storage nodes that keep them, at the finalised block
//! overlay      libp2p network (nsn_p2p); owns the swarm
//! relay        origin, cache and shard service (nsn_relay); owns files and viewers' connections
//! http         serves the same contents to browsers (nsn_http)
//! wiring       service record, region, siblings, announcements, first peers, changed settings
//! region       announces a relay in its region and finds the relays of a region
//! audit        validators only: audits peers that serve shards and reports on them (with reporter)
//! ```
//!
//! The services have a tokio runtime of their own ([`runtime`]). Each runs under a supervisor
//! ([`supervisor`]), which restarts it after a panic or an error. Its handle is therefore kept in a
//! [`ServiceSlot`], which is empty while the service is down.
//!
//! Start order: chain view and catalogue, then overlay, relay, wiring and audit. The others wait for
//! the first snapshot, so that the overlay knows the reputation of its first peers. Stop order, in
//! [`run`]: wiring (withdraws the service record) and audit, relay (drains its viewers), overlay,
//! chain view and catalogue.

pub mod accounts;
pub mod announcements;
mod announcer;
pub mod audit;
pub mod catalogue;
#[cfg(test)]
mod chain_view_tests;
pub mod directory;
mod first_peers;
mod http;
mod live_settings;
mod overlay;
pub mod publish;
pub mod region;
mod relay;
mod reporter;
mod runtime;
mod substreams;
mod supervisor;
#[cfg(test)]
mod test_client;
#[cfg(test)]
mod test_view;
mod wiring;

use std::{future::Future, path::PathBuf, sync::Arc, time::Duration};

use nsn_base::Problems;
use nsn_chain_view::{ChainView, ClientChain};
use nsn_client::inbox::Inbox;
use nsn_p2p::Overlay;
use nsn_relay::Relay;
use prometheus_endpoint::{PrometheusError, Registry};
use sc_network::config::NetworkConfiguration;
use sc_service::TaskManager;
use sp_consensus::SyncOracle;
use sp_keystore::KeystorePtr;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    client::{Client, Pool},
    config,
};
use accounts::KeyBindings;
use announcements::Announcements;
use announcer::Announcer;
use catalogue::Catalogue;
use directory::Directory;
use first_peers::FirstPeers;
use publish::Publisher;
use substreams::Substreams;
use supervisor::{BoxError, ServiceFuture};

pub use first_peers::{AddressProtocol, ChainNetwork, SpecError, bootnodes_of_spec};
pub use live_settings::LiveSettings;
pub use supervisor::ServiceSlot;

/// Why the services could not be prepared. Later failures are handled by the supervisors.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's network key could not be read.
    #[error("the node's network key cannot be read: {0}")]
    NodeKey(std::io::Error),
    /// The node's network key is not an ed25519 key.
    #[error(transparent)]
    Identity(#[from] nsn_p2p::identity::IdentityError),
    /// A metric could not be registered.
    #[error("metrics cannot be registered: {0}")]
    Metrics(#[from] PrometheusError),
    /// The threads could not be started.
    #[error(transparent)]
    Runtime(#[from] runtime::StartError),
}

/// Dependencies and settings of the services.
pub struct Params<'a> {
    /// Effective settings.
    pub settings: config::EffectiveSettings,
    /// Later values of the settings that can change while the services run.
    pub live_settings: watch::Receiver<LiveSettings>,
    /// The node's list of lasting problems.
    pub problems: Problems,
    /// Whether the node's data folder is deleted when the node stops.
    pub is_temporary: bool,
    /// The chain's client.
    pub client: Arc<Client>,
    /// Hash of block 0; part of every overlay protocol's name.
    pub genesis: nsn_runtime::Hash,
    /// The chain's block time.
    pub slot: Duration,
    /// Network configuration, for the node's key.
    pub network: &'a NetworkConfiguration,
    /// The chain's block network, which knows other nodes of the overlay.
    pub chain_network: ChainNetwork,
    /// The node's data folder.
    pub base_path: PathBuf,
    /// The node's metrics registry; `None` with `--no-prometheus`.
    pub registry: Option<Registry>,
    /// Additional dependencies of a validator; `None` on other nodes.
    pub validator: Option<Validator>,
}

/// What a validator needs to audit and to report.
pub struct Validator {
    /// Holds the session keys.
    pub keystore: KeystorePtr,
    /// Transaction pool that the reports are submitted to.
    pub pool: Arc<Pool>,
    /// Whether the node is still syncing.
    pub sync: Arc<dyn SyncOracle + Send + Sync>,
}

/// Handles of the services, for the RPC. Cheap to clone.
#[derive(Clone)]
pub struct Handles {
    /// Network key of this node, which is also that of the overlay.
    pub identity: nsn_p2p::Identity,
    /// Hash of block 0.
    pub genesis: nsn_runtime::Hash,
    /// Reputation and validators by overlay key.
    pub chain: ChainView,
    /// The overlay, while it runs.
    pub overlay: ServiceSlot<Overlay>,
    /// Whether the node has an overlay, running or not (`--no-overlay`).
    pub has_overlay: bool,
    /// The shard service, while it runs.
    pub relay: ServiceSlot<Relay>,
    /// Finds the providers of a content or shard.
    pub directory: Directory,
    /// The contents registered on the chain, and their storage nodes.
    pub catalogue: Catalogue,
    /// The region of this node.
    pub region: region::LocalRegion,
    /// The account that an overlay key is bound to.
    pub accounts: KeyBindings,
    /// Finds relays by region.
    pub relays: region::Finder,
    /// Publishes files of the inbox.
    pub publisher: Publisher,
    /// Where the HTTP front listens; without addresses while it is off.
    pub http: watch::Receiver<nsn_http::Status>,
    /// The traffic of the shard service in this month, and its limits.
    pub traffic: watch::Receiver<nsn_relay::traffic::Status>,
    /// Recently announced content.
    pub announcements: Announcements,
    /// Lasting problems that the operator can fix.
    pub problems: Problems,
    /// The services' runtime, for RPC calls that would block the chain's threads too long.
    pub threads: tokio::runtime::Handle,
}

/// The started services.
pub struct Offchain {
    /// For the RPC.
    pub handles: Handles,
    guard: runtime::DrainGuard,
    fatal: CancellationToken,
}

impl Offchain {
    /// Ties the services to the node: they drain when it stops, and with `--service-failure=exit`
    /// it stops when one of them fails.
    pub fn attach(self, task_manager: &mut TaskManager) {
        let fatal = self.fatal;
        task_manager.spawn_essential_handle().spawn("nsn-services", None, async move {
            // An essential task stops the node when it returns.
            fatal.cancelled().await;
        });
        task_manager.keep_alive(self.guard);
    }
}

/// Metrics of all services. Registered once and kept across restarts of a service.
#[derive(Clone)]
struct Metrics {
    chain_view: nsn_chain_view::Metrics,
    catalogue: catalogue::Metrics,
    supervisor: supervisor::Metrics,
    overlay: nsn_p2p::Metrics,
    relay: nsn_relay::Metrics,
    http: nsn_http::Metrics,
    announcer: announcer::Metrics,
    /// `None` if the node does not audit.
    audit: Option<(audit::Metrics, reporter::Metrics)>,
}

impl Metrics {
    /// Registers the metrics in the node's registry. Without one (`--no-prometheus`) they go to a
    /// registry that is never exported.
    fn register(registry: Option<&Registry>, audits: bool) -> Result<Self, PrometheusError> {
        let unexported = Registry::new();
        let registry = registry.unwrap_or(&unexported);
        crate::retired::register_metrics(registry)?;
        Ok(Self {
            chain_view: nsn_chain_view::Metrics::register(registry)?,
            catalogue: catalogue::Metrics::register(registry)?,
            supervisor: supervisor::Metrics::register(registry)?,
            overlay: nsn_p2p::Metrics::register(registry)?,
            relay: nsn_relay::Metrics::register(registry)?,
            http: nsn_http::Metrics::new(Some(registry))?,
            announcer: announcer::Metrics::register(registry)?,
            audit: match audits {
                true => Some((
                    audit::Metrics::register(registry)?,
                    reporter::Metrics::register(registry)?,
                )),
                false => None,
            },
        })
    }
}

/// Upper limits for draining a validator's services, and the viewers among them; the overlay closes
/// after the viewers.
const VALIDATOR_DRAIN_LIMIT: Duration = Duration::from_secs(5);
const VALIDATOR_VIEWERS_LIMIT: Duration = Duration::from_secs(1);

/// Builds the services and starts them on their own threads.
///
/// # Errors
/// See [`StartError`].
pub fn start(params: Params<'_>) -> Result<Offchain, StartError> {
    let Params {
        settings,
        live_settings,
        problems,
        is_temporary,
        client,
        genesis,
        slot,
        network,
        chain_network,
        base_path,
        registry,
        validator,
    } = params;
    let config::EffectiveSettings { settings, fault, withhold } = settings;
    // A restarted validator cannot start before this process has ended, and misses its blocks until
    // then.
    let is_validator = validator.is_some();
    let drain_limit = match is_validator {
        true => settings.drain_limit.min(VALIDATOR_DRAIN_LIMIT),
        false => settings.drain_limit,
    };
    let serves_shards = settings.super_node || settings.relay;
    // Without the overlay there are no peers to audit.
    let validator = validator.filter(|_| settings.audit.enabled && !settings.no_overlay);
    let metrics = Metrics::register(registry.as_ref(), validator.is_some())?;
    let secret = network_secret(network)?;
    let (chain, chain_driver) =
        nsn_chain_view::prepare(ClientChain::new(client.clone()), metrics.chain_view.clone());
    let inbox = Inbox::at(base_path.join("inbox"));

    let overlay_config =
        nsn_p2p::Config { dir: Some(base_path.join("overlay")), ..settings.overlay.clone() };
    let mut shard_config = settings.shards.clone();
    // The timeout has to cover all steps of a directory lookup; otherwise sources found early are
    // lost.
    let directory = &settings.directory;
    let others_timeout = directory.others_within.max(directory.record_timeout);
    shard_config.upstream.directory_timeout = shard_config
        .upstream
        .directory_timeout
        .max(overlay_config.dht.query_timeout + directory.record_timeout + others_timeout);
    if serves_shards {
        // If the file was lost, an empty one would allow what its copy denies.
        let list = base_path.join("denied.txt");
        shard_config.own_deny_list = match list.with_extension("last").exists() {
            true => Some(list),
            false => relay::own_deny_list(&base_path),
        };
    }
    if is_validator {
        let viewers = &mut shard_config.server.drain_timeout;
        *viewers = VALIDATOR_VIEWERS_LIMIT.min(*viewers);
    }

    let shutdown = CancellationToken::new();
    let fatal = CancellationToken::new();
    let policy = supervisor::Policy {
        on_failure: settings.service_failure,
        fatal: fatal.clone(),
        metrics: metrics.supervisor.clone(),
        problems: problems.clone(),
        first_pause: supervisor::FIRST_PAUSE,
    };
    let overlay = ServiceSlot::empty();
    let relay = ServiceSlot::empty();
    let announcements = Announcements::default();
    let address_policy = overlay_config.address_policy;
    let max_keys = (overlay_config.dht.max_kept, overlay_config.dht.max_cached);
    let first_peers = FirstPeers::new(
        chain_network,
        overlay.clone(),
        address_policy,
        overlay_config.bootstrap.min_peers,
    );
    let directory = Directory::new(
        settings.directory,
        overlay.clone(),
        chain.clone(),
        address_policy,
        max_keys,
        announcements.clone(),
    );
    let relays = region::Finder::new(overlay.clone(), chain.clone(), address_policy);

    let threads = runtime::Threads::new(settings.service_threads)?;
    let identity = nsn_p2p::Identity::from_secret(secret)?;
    let own_key = identity.key();
    let (catalogue, follower) = catalogue::build(
        client.clone(),
        own_key,
        directory.clone(),
        metrics.catalogue.clone(),
        problems.clone(),
    );
    let announcer = Announcer::new(
        overlay.clone(),
        metrics.announcer.clone(),
        identity.peer_id(),
        announcements.clone(),
    );
    let handle = threads.handle();
    let publisher = Publisher::new(
        inbox,
        base_path.join("pictures"),
        relay.clone(),
        announcer.clone(),
        handle.clone(),
        is_temporary,
    );
    let own_region = region::LocalRegion::new(settings.region.clone());
    let region_announcer = settings.relay.then(|| {
        let region = own_region.clone();
        region::RegionAnnouncer::new(region, own_key, chain.clone(), overlay.clone(), relay.clone())
    });
    let gateway = watch::Sender::new(None);
    let http_status = watch::Sender::new(nsn_http::Status::default());
    let traffic = watch::Sender::new(nsn_relay::traffic::Status::default());
    let traffic_status = traffic.subscribe();
    let public_ip = watch::Sender::new(None);
    let http = (serves_shards && settings.http.enabled).then(|| http::Service {
        config: settings.http.clone(),
        data_dir: base_path.join("http"),
        gateway: gateway.subscribe(),
        traffic: traffic.subscribe(),
        catalogue: Arc::new(http::NodeCatalogue {
            relay: relay.clone(),
            is_relay: settings.relay,
            publisher: publisher.clone(),
            relays: relays.clone(),
            region: own_region.clone(),
            chain: catalogue.clone(),
        }),
        metrics: metrics.http.clone(),
        problems: problems.clone(),
        public_ip: public_ip.subscribe(),
        status: http_status.clone(),
    });
    let accounts = KeyBindings::new(client.clone());
    let audit = validator.zip(metrics.audit).map(|(validator, (metrics, reporter_metrics))| {
        let Validator { keystore, pool, sync } = validator;
        let reporter = reporter::Reporter {
            client: client.clone(),
            pool,
            keystore,
            genesis: genesis.0,
            metrics: reporter_metrics,
        };
        audit::Service {
            config: settings.audit.clone(),
            slot,
            client,
            reporter: Arc::new(reporter),
            sync,
            view: chain.clone(),
            catalogue: catalogue.clone(),
            overlay: overlay.clone(),
            policy: address_policy,
            file: base_path.join("audit").join("known"),
            own_key,
            announcements: announcements.clone(),
            relay: relay.clone(),
            metrics,
        }
    });
    let services = Services {
        chain_driver,
        follower,
        policy,
        overlay: (!settings.no_overlay).then(|| overlay::Service {
            config: overlay_config,
            secret,
            genesis: genesis.0,
            chain: chain.clone(),
            metrics: metrics.overlay.clone(),
            problems: problems.clone(),
            slot: overlay.clone(),
        }),
        relay: serves_shards.then(|| relay::Service {
            config: shard_config,
            secret,
            origin_dir: settings.super_node.then(|| base_path.join("shards")),
            cache_dir: settings.relay.then(|| base_path.join("relay")),
            region: settings.region.clone(),
            directory: directory.clone(),
            catalogue: catalogue.clone(),
            substreams: (!settings.no_overlay).then(|| Substreams::new(overlay.clone())),
            metrics: metrics.relay.clone(),
            problems: problems.clone(),
            slot: relay.clone(),
            withhold,
            live_settings: live_settings.clone(),
            traffic_file: base_path.join("traffic.json"),
            traffic,
        }),
        wiring: wiring::Wiring {
            overlay: overlay.clone(),
            relay: relay.clone(),
            announcements: announcements.clone(),
            announcer,
            announce_every: settings.announce_every,
            region: own_region.clone(),
            relays: relays.clone(),
            region_announcer,
            super_node: settings.super_node,
            relay_role: settings.relay,
            chain: chain.clone(),
            accounts: accounts.clone(),
            first_peers,
            live_settings,
            gateway,
            http: http_status.subscribe(),
            http_config: settings.http.clone(),
            public_ip,
        },
        http,
        publisher: publisher.clone(),
        audit,
        fault,
    };
    let guard = threads.run(drain_limit, shutdown.clone(), run(services, shutdown))?;
    let handles = Handles {
        identity,
        genesis,
        chain,
        overlay,
        has_overlay: !settings.no_overlay,
        relay,
        directory,
        catalogue,
        region: own_region,
        accounts,
        relays,
        publisher,
        http: http_status.subscribe(),
        traffic: traffic_status,
        announcements,
        problems,
        threads: handle,
    };
    Ok(Offchain { handles, guard, fatal })
}

/// Secret of the node's network key. The overlay uses the same key, so a node has one PeerId.
fn network_secret(network: &NetworkConfiguration) -> Result<[u8; 32], StartError> {
    let pair = network.node_key.clone().into_keypair().map_err(StartError::NodeKey)?;
    let mut secret = [0; 32];
    for (to, from) in secret.iter_mut().zip(pair.secret().as_ref()) {
        *to = *from;
    }
    Ok(secret)
}

/// The services that [`run`] starts and stops.
struct Services {
    chain_driver: nsn_chain_view::Driver<ClientChain<Client>>,
    follower: catalogue::Follower,
    policy: supervisor::Policy,
    overlay: Option<overlay::Service>,
    relay: Option<relay::Service>,
    http: Option<http::Service>,
    publisher: Publisher,
    wiring: wiring::Wiring,
    audit: Option<audit::Service<Client, Pool>>,
    fault: Option<config::PanicInjection>,
}

/// Runs all services until `shutdown`, then stops them in order. All spawned tasks are joined here,
/// or aborted when this future is dropped at the drain limit.
async fn run(services: Services, shutdown: CancellationToken) {
    let Services {
        chain_driver,
        follower,
        policy,
        overlay,
        relay,
        http,
        publisher,
        wiring,
        audit,
        fault,
    } = services;
    let [stop_chain, stop_overlay, stop_relay] = std::array::from_fn(|_| CancellationToken::new());
    let fault_of = |name: &str| fault.clone().filter(|fault| fault.service == name);

    let (chain_driver, follower) = (Arc::new(chain_driver), Arc::new(follower));
    let (first_driver, first_follower) = (chain_driver.clone(), follower.clone());
    let first_reads = tokio::task::spawn_blocking(move || {
        first_driver.advance();
        first_follower.refresh();
    });
    tokio::select! {
        // A panic is logged by the panic hook, and the supervised drivers try again.
        _ = first_reads => {}
        () = shutdown.cancelled() => return,
    }
    let mut chain = JoinSet::new();
    let run_driver = move |token| chain_driver.clone().run(token);
    chain.spawn(follow_chain("chain_view", policy.clone(), stop_chain.clone(), run_driver));
    let run_follower = move |token| follower.clone().run(token);
    chain.spawn(follow_chain("catalogue", policy.clone(), stop_chain.clone(), run_follower));
    let mut overlay_tasks = JoinSet::new();
    if let Some(overlay) = overlay {
        overlay_tasks.spawn(overlay.run(policy.clone(), fault_of("overlay"), stop_overlay.clone()));
    }
    let mut relay_tasks = JoinSet::new();
    if let Some(relay) = relay {
        relay_tasks.spawn(relay.run(policy.clone(), fault_of("relay"), stop_relay.clone()));
    }
    if let Some(http) = http {
        relay_tasks.spawn(http.run(policy.clone(), stop_relay.clone()));
    }
    let mut wiring_tasks = JoinSet::new();
    wiring_tasks.spawn(wiring.run(policy.clone(), stop_relay.clone()));
    wiring_tasks.spawn(publisher.clean_inbox(stop_relay.clone()));
    if let Some(audit) = audit {
        wiring_tasks.spawn(audit.run(policy, stop_relay.clone()));
    }

    shutdown.cancelled().await;
    tracing::info!(target: "nsn::services", "stopping the off-chain services: draining viewers, then leaving the overlay");
    stop_relay.cancel();
    join_all(wiring_tasks).await;
    join_all(relay_tasks).await;
    stop_overlay.cancel();
    join_all(overlay_tasks).await;
    stop_chain.cancel();
    join_all(chain).await;
    tracing::info!(target: "nsn::services", "off-chain services stopped");
}

/// Runs a service that follows the chain, under a supervisor.
async fn follow_chain<F: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    policy: supervisor::Policy,
    shutdown: CancellationToken,
    run: impl Fn(CancellationToken) -> F,
) {
    let start = move |token| -> Result<((), ServiceFuture), BoxError> {
        let running = run(token);
        Ok((
            (),
            Box::pin(async move {
                running.await;
                Ok(())
            }),
        ))
    };
    supervisor::supervise(name, policy, ServiceSlot::empty(), shutdown, start).await;
}

/// Waits for all `tasks`. The panic hook has logged any panic.
async fn join_all(mut tasks: JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}

/// Runs a driver. With `--test-panic` for this service, it panics once after the given time.
fn with_fault(
    driver: impl Future<Output = Result<(), BoxError>> + Send + 'static,
    fault: &mut Option<config::PanicInjection>,
) -> ServiceFuture {
    let Some(fault) = fault.take() else { return Box::pin(driver) };
    Box::pin(async move {
        tokio::select! {
            end = driver => end,
            () = tokio::time::sleep(fault.after) => {
                #[allow(clippy::panic, reason = "the purpose of --test-panic")]
                {
                    panic!("asked for by --test-panic");
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use prometheus_endpoint::{Counter, U64, register};

    use super::*;

    /// A node exports some metrics only after their first use, so this checks the registry.
    #[test]
    fn released_metrics_are_registered() {
        let registry = Registry::new();
        Metrics::register(Some(&registry), true).unwrap();
        Problems::new(Some(&registry)).unwrap();
        let released = [
            include_str!("../../tests/released/2c9b1cb/interface.txt"),
            include_str!("../../tests/released/6e46441/interface.txt"),
        ];
        let lines = released.iter().flat_map(|interfaces| interfaces.lines());
        let names = lines.filter_map(|line| line.strip_prefix("metric ")?.split(' ').next());
        // A name can be registered only once.
        let is_free = |name: &str| {
            register(Counter::<U64>::new(name, "released").unwrap(), &registry).is_ok()
        };
        // Those on the chain's validators are always exported.
        let names = names.filter(|name| name.starts_with("nsn_") && !name.contains("validator"));
        let missing: Vec<&str> = names.filter(|name| is_free(name)).collect();
        assert!(missing.is_empty(), "released metrics were removed:\n{}", missing.join("\n"));
    }
}
