//! Builds the services, starts them and stops them.
//!
//! ```text
//! chain view   snapshot of reputation at the best and the finalised block (nsn_chain_view)
//! catalogue    registered contents, their index, and the storage nodes that keep them, at the finalised block
//! overlay      libp2p network (nsn_p2p); owns the swarm
//! relay        origin, cache and shard service (nsn_relay); owns files and viewers' connections
//! http         serves the same contents to browsers (nsn_http)
//! uploads      stores or passes on the films that were sent to the HTTP front (nsn_upload)
//! wiring       service record, region, siblings, announcements, peers for both networks, changed settings
//! region       announces a relay in its region and finds the relays of a region
//! network      the overview of all bound nodes, their reputation and missing copies
//! audit        validators only: audits peers that serve shards and reports on them
//! ```
//!
//! The services have a tokio runtime of their own ([`runtime`]). Each runs under a supervisor
//! ([`supervisor`]), which restarts it after a panic or an error. Its handle is therefore kept in a
//! [`ServiceSlot`], which is empty while the service is down.
//!
//! Start order: chain view and catalogue, then overlay, relay, wiring and audit. The others wait for
//! the first snapshot, so that the overlay knows the reputation of its first peers. Stop order, in
//! [`run`]: wiring (withdraws the service record), audit and relay (drains its viewers), then overlay,
//! then chain view and catalogue.

use std::{future::Future, sync::Arc, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, try_join},
};
use nsn_p2p::peers::Roles;
use nsn_primitives::inbox::Inbox;
use prometheus_endpoint::{PrometheusError, Registry};
use sc_network::config::NetworkConfiguration;
use sc_service::Configuration;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    announcements::Announcements,
    announcer::{self, Announcer},
    application_keys::ApplicationKeys,
    audit,
    block_bootnodes::BlockBootnodes,
    block_peers::{BlockPeers, Exposure},
    catalogue,
    chain::ChainHandles,
    config,
    config::limits::{self, Machine},
    directory::Directory,
    first_peers::{AddressProtocol, FirstPeers},
    handles::Handles,
    http,
    live_settings::LiveSettings,
    network, overlay,
    public_rpc::PublicRpc,
    publish::Publisher,
    region, relay, runtime,
    substreams::Substreams,
    supervisor::{self, BoxError, ServiceSlot, supervise_task},
    wiring,
};

/// The started services.
pub(crate) struct Running {
    pub(crate) handles: Handles,
    /// Needs the node's methods. It is not among the handles, since the methods hold those.
    pub(crate) public_rpc: Arc<PublicRpc>,
    pub(crate) guard: runtime::DrainGuard,
    /// Cancelled when a service fails under `--service-failure=exit`.
    pub(crate) fatal: CancellationToken,
}

/// Metrics of all services. Registered once and kept across restarts of a service.
struct Metrics {
    chain_view: nsn_chain_view::Metrics,
    catalogue: catalogue::Metrics,
    supervisor: supervisor::Metrics,
    overlay: nsn_p2p::Metrics,
    relay: nsn_relay::Metrics,
    http: nsn_http::Metrics,
    announcer: announcer::Metrics,
    network: network::Metrics,
    /// `None` if the node does not audit.
    audit: Option<audit::Metrics>,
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
            network: network::Metrics::register(registry)?,
            audit: audits.then(|| audit::Metrics::register(registry)).transpose()?,
        })
    }
}

/// Upper limits for draining a validator's services, and the viewers among them; the overlay closes
/// after the viewers.
const VALIDATOR_DRAIN_LIMIT: Duration = Duration::from_secs(5);
const VALIDATOR_VIEWERS_LIMIT: Duration = Duration::from_secs(1);

/// The end of `drain_limit` that viewers do not get: the services save their state and leave the overlay in it.
const CLOSING_TIME: Duration = Duration::from_secs(3);

/// Builds the services and starts them on their own threads. `reloaded` has later values of the
/// settings that can change. `is_temporary`: whether the node's data is deleted when it stops.
///
/// # Errors
/// If the network key, a metric or the threads cannot be set up. Later failures are handled by the
/// supervisors.
pub(crate) fn start(
    node_config: &Configuration,
    chain: &ChainHandles,
    reputation: Box<dyn nsn_chain_view::Chain>,
    settings: config::EffectiveSettings,
    reloaded: watch::Receiver<config::Settings>,
    protocol: AddressProtocol,
    is_temporary: bool,
) -> Result<Running, BoxError> {
    let explicit = settings.explicit_keys();
    let config::EffectiveSettings { mut settings, fault, misbehaviour, .. } = settings;
    let ChainHandles { client, problems, .. } = chain;
    let base_path = node_config.base_path.path();
    // A restarted validator cannot start before this process has ended, and misses its blocks until
    // then.
    let is_validator = node_config.role.is_authority();
    let drain_limit = match is_validator {
        true => settings.drain_limit.min(VALIDATOR_DRAIN_LIMIT),
        false => settings.drain_limit,
    };
    let serves_shards = settings.super_node || settings.relay;
    // Without the overlay there are no peers to audit.
    let audits = is_validator && settings.audit.enabled && !settings.no_overlay;
    let metrics = Metrics::register(node_config.prometheus_registry(), audits)
        .map_err(|error| format!("metrics cannot be registered: {error}"))?;
    let secret = network_secret(&node_config.network)?;
    let (view, view_driver) = nsn_chain_view::prepare(reputation, metrics.chain_view);

    let origin_dir = base_path.join("shards");
    let cache_dir = base_path.join("relay");
    let machine = Machine::of_node(&origin_dir, &cache_dir, is_validator);
    limits::apply(&mut settings, &explicit, &machine, problems);
    let live_settings =
        Arc::new(LiveSettings { written: reloaded, started: settings.clone(), explicit, machine });

    let overlay_config = nsn_p2p::Config {
        dir: Some(base_path.join("overlay")),
        has_origin: settings.super_node,
        ..settings.overlay.clone()
    };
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
        shard_config.removals_file = Some(base_path.join("removals.json"));
        // If the file was lost, an empty one would allow what its copy denies.
        let list = base_path.join("denied.txt");
        shard_config.own_deny_list = match list.with_extension("last").exists() {
            true => Some(list),
            false => relay::own_deny_list(base_path),
        };
    }
    let viewers_limit = match is_validator {
        true => VALIDATOR_VIEWERS_LIMIT,
        false => drain_limit - CLOSING_TIME.min(drain_limit / 2),
    };
    shard_config.server.drain_timeout = shard_config.server.drain_timeout.min(viewers_limit);

    let no_threads =
        |error| format!("the threads of the off-chain services could not be started: {error}");
    let threads = runtime::Threads::new(settings.service_threads).map_err(no_threads)?;
    let identity = nsn_p2p::Identity::from_secret(secret)?;
    let (overlay, relay) = (ServiceSlot::empty(), ServiceSlot::empty());
    let announcements = Announcements::default();
    let address_policy = overlay_config.address_policy;
    let directory = Directory::new(
        settings.directory,
        overlay.clone(),
        view.clone(),
        address_policy,
        (overlay_config.dht.max_kept, overlay_config.dht.max_cached),
        announcements.clone(),
    );
    let (catalogue, follower) = catalogue::build(
        client.clone(),
        base_path.join("catalogue.redb"),
        identity.key(),
        directory.clone(),
        metrics.catalogue,
        problems.clone(),
    );
    let announcer = Announcer::new(
        overlay.clone(),
        metrics.announcer,
        identity.peer_id(),
        announcements.clone(),
    );
    let publisher = Publisher::new(
        Inbox::at(base_path.join("inbox")),
        base_path.join("pictures"),
        relay.clone(),
        announcer.clone(),
        threads.handle(),
        is_temporary,
    );
    // With uploads turned off, earlier invitations can still be revoked, and their uploads expire.
    let dir = base_path.join("uploads");
    let uploads = (settings.http.upload.is_enabled() || dir.exists()).then(|| {
        let deps = nsn_upload::Deps {
            dir,
            reserve: settings.shards.store.reserve,
            node: Box::new(publisher.clone()),
            catalogue: Box::new(catalogue.clone()),
        };
        nsn_upload::Uploads::new(settings.http.upload.clone(), deps)
    });
    let http_status = watch::Sender::new(nsn_http::Status::default());
    let traffic = watch::Sender::new(nsn_relay::traffic::Status::default());
    let overview = watch::Sender::new(Arc::new(nsn_overview::Overview::unknown()));
    let partners = nsn_http::Partners::default();
    let public_rpc = Arc::new(PublicRpc::new());
    let node = Handles {
        identity,
        genesis: client.headers().info().genesis_hash,
        relays: region::Finder::new(overlay.clone(), view.clone(), address_policy),
        chain: view,
        overlay,
        has_overlay: !settings.no_overlay,
        has_origin: settings.super_node,
        logs: nsn_p2p::gossip::Logs::new(
            &overlay_config.gossip,
            &metrics.overlay.gossip,
            overlay_config.dir.as_deref(),
        ),
        application_keys: Arc::new(ApplicationKeys::new(overlay_config.dht.record_ttl)),
        relay,
        directory,
        catalogue,
        region: region::LocalRegion::new(settings.region.clone()),
        publisher,
        uploads,
        partner_links: nsn_http::PartnerLinks::default(),
        http: http_status.subscribe(),
        http_config: Arc::new(settings.http.clone()),
        settings: Arc::clone(&live_settings),
        traffic: traffic.subscribe(),
        overview: overview.subscribe(),
        announcements,
        problems: problems.clone(),
        failed_block_dials: Default::default(),
        threads: threads.handle(),
        client: client.clone(),
    };
    let wiring = wiring::Wiring {
        node: node.clone(),
        announcer,
        announce_every: settings.announce_every,
        roles: Roles { super_node: settings.super_node, relay: settings.relay },
        first_peers: FirstPeers {
            chain: chain.clone(),
            protocol,
            bootnodes: node_config.network.boot_nodes.clone(),
            overlay: node.overlay.clone(),
            policy: address_policy,
            min_peers: overlay_config.bootstrap.min_peers,
        },
        block_bootnodes: BlockBootnodes::new(
            chain.clone(),
            &node_config.network,
            node.identity.peer_id(),
            node.failed_block_dials.clone(),
        ),
        block_peers: BlockPeers {
            chain: chain.clone(),
            overlay: node.overlay.clone(),
            exposure: Exposure::of(&node_config.network),
            policy: address_policy,
        },
        reloaded_http: watch::Sender::new(settings.http.clone()),
        gateway: watch::Sender::new(None),
        http_config: settings.http.clone(),
        address_policy,
        public_ip: watch::Sender::new(None),
    };

    let (shutdown, fatal) = (CancellationToken::new(), CancellationToken::new());
    let policy = supervisor::Policy {
        on_failure: settings.service_failure,
        fatal: fatal.clone(),
        metrics: metrics.supervisor,
        problems: problems.clone(),
        first_pause: supervisor::FIRST_PAUSE,
    };
    let fault_of = |name: &str| fault.clone().filter(|fault| fault.service == name);
    let mut stages: [Stage; 3] = Default::default();
    let [following, networking, serving] = &mut stages;

    let (view_driver, follower) = (Arc::new(view_driver), Arc::new(follower));
    let (first_driver, first_follower) = (view_driver.clone(), follower.clone());
    let index = node.catalogue.index.clone();
    let first_reads = move || {
        index.open_saved();
        first_driver.advance();
        first_follower.refresh();
    };
    let run_view = move |token| view_driver.clone().run(token).map(Ok);
    following.add(|stop| supervise_task("chain_view", policy.clone(), stop, run_view));
    let sync = Arc::clone(&chain.sync);
    let handles = node.clone();
    let run_catalogue = move |token: CancellationToken| {
        let nodes = follower.clone().run(Arc::clone(&sync), token.clone()).map(Ok);
        let index = handles.catalogue.index.clone().run(handles.problems.clone(), token);
        try_join(nodes, index).map(|ended| ended.map(drop))
    };
    following.add(|stop| supervise_task("catalogue", policy.clone(), stop, run_catalogue));
    if node.has_overlay {
        let (node, fault) = (node.clone(), fault_of("overlay"));
        let sync = Arc::clone(&chain.sync);
        networking.add(|stop| {
            overlay::run(node, sync, overlay_config, metrics.overlay, policy.clone(), fault, stop)
        });
    }
    if serves_shards {
        let relay = relay::Service {
            config: shard_config,
            secret,
            origin_dir: settings.super_node.then_some(origin_dir),
            cache_dir: settings.relay.then_some(cache_dir),
            region: settings.region.clone(),
            directory: node.directory.clone(),
            catalogue: node.catalogue.clone(),
            uploads: node.uploads.clone(),
            substreams: node.has_overlay.then(|| Substreams::new(node.overlay.clone())),
            metrics: metrics.relay,
            problems: problems.clone(),
            slot: node.relay.clone(),
            misbehaviour,
            live_settings,
            traffic_file: base_path.join("traffic.json"),
            traffic,
        };
        serving.add(|stop| relay.run(policy.clone(), fault_of("relay"), stop));
    }
    if serves_shards && settings.http.enabled {
        let http = http::Service {
            config: wiring.reloaded_http.subscribe(),
            data_dir: base_path.join("http"),
            gateway: wiring.gateway.subscribe(),
            traffic: node.traffic.clone(),
            catalogue: Arc::new(http::NodeCatalogue {
                relay: node.relay.clone(),
                is_relay: settings.relay,
                publisher: node.publisher.clone(),
                relays: node.relays.clone(),
                region: node.region.clone(),
                chain: node.catalogue.clone(),
                stored: Default::default(),
                uploads: node.uploads.clone(),
            }),
            metrics: metrics.http,
            problems: problems.clone(),
            public_ip: wiring.public_ip.subscribe(),
            status: http_status,
            network: nsn_http::Network {
                overview: node.overview.clone(),
                partners: partners.clone(),
                links: node.partner_links.clone(),
                ca_file: None,
                policy: address_policy,
            },
            rpc: Arc::clone(&public_rpc),
            uploads: node.uploads.clone(),
        };
        serving.add(|stop| http.run(policy.clone(), stop));
    }
    if let Some(uploads) = node.uploads.clone() {
        let run_uploads = move |token: CancellationToken| {
            let uploads = Arc::clone(&uploads);
            async move { Ok(token.run_until_cancelled(uploads.run()).await.unwrap_or(Ok(()))?) }
        };
        serving.add(|stop| supervise_task("uploads", policy.clone(), stop, run_uploads));
    }
    let network = Arc::new(network::Service {
        node: node.clone(),
        chain: chain.clone(),
        chain_name: node_config.chain_spec.name().to_owned(),
        is_validator,
        survey_every: settings.survey_every,
        policy: address_policy,
        partners,
        file: base_path.join("network.json"),
        metrics: metrics.network,
        overview,
    });
    let run_network = move |token| Box::pin(Arc::clone(&network).run(token));
    serving.add(|stop| supervise_task("overview", policy.clone(), stop, run_network));
    serving.add(|stop| wiring.run(policy.clone(), stop));
    serving.add(|stop| node.publisher.clone().clean_inbox(stop));
    if let Some(metrics) = metrics.audit {
        let audit = audit::Service {
            config: settings.audit,
            chain: chain.clone(),
            node: node.clone(),
            policy: address_policy,
            file: base_path.join("audit").join("known"),
            metrics,
        };
        serving.add(|stop| audit.run(policy, stop));
    }
    let services = run(first_reads, stages, shutdown.clone());
    let guard = threads.run(drain_limit, shutdown, services).map_err(no_threads)?;
    Ok(Running { handles: node, public_rpc, guard, fatal })
}

/// Secret of the node's network key. The overlay uses the same key, so a node has one PeerId.
fn network_secret(network: &NetworkConfiguration) -> Result<[u8; 32], BoxError> {
    let pair = network.node_key.clone().into_keypair();
    let pair = pair.map_err(|error| format!("the node's network key cannot be read: {error}"))?;
    Ok(pair.secret().as_ref().try_into()?)
}

/// Services that are stopped together.
#[derive(Default)]
struct Stage {
    stop: CancellationToken,
    services: Vec<BoxFuture<'static, ()>>,
}

impl Stage {
    /// Adds a service, which must end after its token is cancelled.
    fn add<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        service: impl FnOnce(CancellationToken) -> F,
    ) {
        self.services.push(Box::pin(service(self.stop.clone())));
    }
}

/// Calls `first_reads`, runs the `stages` until `shutdown`, and stops them in reverse order. All spawned
/// tasks are joined here, or aborted when this future is dropped at the drain limit.
async fn run(
    first_reads: impl FnOnce() + Send + 'static,
    stages: [Stage; 3],
    shutdown: CancellationToken,
) {
    tokio::select! {
        // A panic is logged by the panic hook, and the supervised drivers try again.
        _ = tokio::task::spawn_blocking(first_reads) => {}
        () = shutdown.cancelled() => return,
    }
    let running = stages.map(|stage| (stage.stop, JoinSet::from_iter(stage.services)));
    shutdown.cancelled().await;
    tracing::info!(target: "nsn::services", "stopping the off-chain services: draining viewers, then leaving the overlay");
    for (stop, mut tasks) in running.into_iter().rev() {
        stop.cancel();
        // The panic hook has logged any panic.
        while tasks.join_next().await.is_some() {}
    }
    tracing::info!(target: "nsn::services", "off-chain services stopped");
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
        nsn_base::Problems::new(Some(&registry)).unwrap();
        let released = [
            include_str!("../../tests/released/2c9b1cb/interface.txt"),
            include_str!("../../tests/released/6e46441/interface.txt"),
            include_str!("../../tests/released/b303d338/interface.txt"),
            include_str!("../../tests/released/622e5927/interface.txt"),
            include_str!("../../tests/released/910eca11/interface.txt"),
            include_str!("../../tests/released/e4dc9869/interface.txt"),
        ];
        let lines = released.iter().flat_map(|interfaces| interfaces.lines());
        let names = lines.filter_map(|line| line.strip_prefix("metric ")?.split(' ').next());
        // A name can be registered only once.
        let is_free = |name: &str| {
            register(Counter::<U64>::new(name, "released").unwrap(), &registry).is_ok()
        };
        // The chain node registers those on validators, disks and its JSON-RPC server, and always exports them.
        let is_of_chain =
            |name: &str| ["validator", "nsn_disk_", "nsn_rpc_"].iter().any(|it| name.contains(it));
        let names = names.filter(|name| name.starts_with("nsn_") && !is_of_chain(name));
        let missing: Vec<&str> = names.filter(|name| is_free(name)).collect();
        assert!(missing.is_empty(), "released metrics were removed:\n{}", missing.join("\n"));
    }
}
