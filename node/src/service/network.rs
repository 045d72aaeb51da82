//! The chain's own block network, not the overlay.

use std::sync::Arc;

use nsn_base::{routes::is_ipv6_beside_vpn, uplink::Uplink};
use nsn_runtime::opaque::Block;
use sc_client_api::HeaderBackend;
use sc_consensus::ImportQueue as _;
use sc_network::{
    NetworkBackend, NotificationService, ProtocolName,
    config::{FullNetworkConfiguration, NetworkBackendType, NetworkConfiguration},
    multiaddr::Protocol,
};
use sc_network_sync::{engine::SyncingEngine, service::network::NetworkServiceProvider};
use sc_service::{
    BuildNetworkAdvancedParams, Configuration, TaskManager, error::Error as ServiceError,
};

use super::{
    Backend, Client, GrandpaLink, Pool,
    clock::{Clock, ClockAnnounce},
    halt::HaltGuard,
    syncing,
};

/// Dependencies of [`build`].
pub(super) struct Params<'a> {
    pub(super) config: &'a Configuration,
    pub(super) client: Arc<Client>,
    pub(super) backend: Arc<Backend>,
    pub(super) pool: Arc<Pool>,
    pub(super) grandpa_link: &'a GrandpaLink,
    pub(super) import_queue: sc_consensus::DefaultImportQueue<Block>,
    pub(super) clock: Clock,
    pub(super) min_warp_blocks: u32,
    pub(super) task_manager: &'a TaskManager,
}

/// The running block network.
pub(super) struct Network {
    pub(super) service: Arc<dyn sc_network::service::traits::NetworkService>,
    pub(super) sync: Arc<sc_network_sync::SyncingService<Block>>,
    pub(super) system_rpc: sc_utils::mpsc::TracingUnboundedSender<sc_rpc::system::Request<Block>>,
    pub(super) transactions:
        sc_network_transactions::TransactionsHandlerController<nsn_runtime::Hash>,
    pub(super) grandpa_protocol: ProtocolName,
    pub(super) grandpa_notifications: Box<dyn NotificationService>,
    /// Halts the syncing task.
    pub(super) halt: HaltGuard,
}

/// Chooses the backend. litep2p does not start on a machine without a name server, so libp2p replaces it
/// there.
///
/// # Errors
/// If a peer is given with `/wss` and a name then. The services resolve all other names, but these stay with the
/// backend, which reads the name servers only once.
pub(super) fn backend(config: &NetworkConfiguration) -> Result<NetworkBackendType, ServiceError> {
    let resolvers = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let has_name_server = resolvers.lines().any(|line| line.trim_start().starts_with("nameserver"));
    if matches!(config.network_backend, NetworkBackendType::Libp2p) {
        tracing::warn!(target: "nsn::services", "with --network-backend libp2p, a malformed reply for any name that a peer advertises ends the node; remove that option");
        return Ok(config.network_backend);
    }
    if has_name_server {
        return Ok(config.network_backend);
    }
    let is_name =
        |part: Protocol| matches!(part, Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_));
    let has_tls = |part: Protocol| matches!(part, Protocol::Wss(_) | Protocol::Tls);
    let needs_name =
        |addr: &sc_network::Multiaddr| addr.iter().any(is_name) && addr.iter().any(has_tls);
    let mut peers = config.boot_nodes.iter().chain(&config.default_peers_set.reserved_nodes);
    if let Some(peer) = peers.find(|peer| needs_name(&peer.multiaddr)) {
        return Err(ServiceError::Other(format!(
            "/etc/resolv.conf names no name server, which the peer {} needs; start the node once the network is up",
            peer.multiaddr
        )));
    }
    tracing::warn!(target: "nsn::services", "/etc/resolv.conf names no name server: the block network runs on libp2p, and resolves only the names of its boot nodes and reserved nodes until a restart");
    Ok(NetworkBackendType::Libp2p)
}

/// Removes the listener on all IPv6 addresses while a VPN carries only IPv4, since the block network sends
/// its listen addresses to each peer. It stays if it is the only one, or if an IPv6 address is public anyway.
pub(super) fn hide_ipv6_beside_vpn(config: &mut NetworkConfiguration) {
    let ipv6 = |address: &sc_network::Multiaddr| match address.iter().next() {
        Some(Protocol::Ip6(ip)) => Some(ip),
        _ => None,
    };
    let is_needed = config.listen_addresses.iter().all(|address| ipv6(address).is_some())
        || config.public_addresses.iter().any(|address| ipv6(address).is_some());

    if !is_needed && is_ipv6_beside_vpn(Uplink::read()) {
        config
            .listen_addresses
            .retain(|address| ipv6(address).is_none_or(|ip| !ip.is_unspecified()));
    }
}

pub(super) fn build<N: NetworkBackend<Block, nsn_runtime::Hash>>(
    params: Params<'_>,
    mut net_config: FullNetworkConfiguration<Block, nsn_runtime::Hash, N>,
) -> Result<Network, ServiceError> {
    let Params {
        config,
        client,
        backend,
        pool,
        grandpa_link,
        import_queue,
        clock,
        min_warp_blocks,
        task_manager,
    } = params;
    let metrics = N::register_notification_metrics(config.prometheus_registry());

    let grandpa_protocol = sc_consensus_grandpa::protocol_standard_name(
        &client.info().genesis_hash,
        &config.chain_spec,
    );
    let (protocol_config, grandpa_notifications) =
        sc_consensus_grandpa::grandpa_peers_set_config::<_, N>(
            grandpa_protocol.clone(),
            metrics.clone(),
            net_config.peer_store_handle(),
        );
    // Without the voter nothing reads this protocol, and the network would refuse all connections.
    if !config.disable_grandpa {
        net_config.add_notification_protocol(protocol_config);
    }

    let provider = NetworkServiceProvider::new();
    let params = syncing::Params {
        config,
        client: client.clone(),
        backend,
        grandpa_link,
        network: provider.handle(),
        spawner: task_manager.spawn_handle(),
        min_warp_blocks,
    };
    let strategy = syncing::strategy(params, &mut net_config)?;
    let (engine, sync_service, block_announce_config) = SyncingEngine::new(
        (&config.role).into(),
        client.clone(),
        config.prometheus_registry(),
        metrics.clone(),
        &net_config,
        config.protocol_id(),
        config.chain_spec.fork_id(),
        Box::new(ClockAnnounce(clock)),
        strategy,
        provider.handle(),
        import_queue.service(),
        net_config.peer_store_handle(),
    )?;
    let mut halt = HaltGuard::default();
    task_manager.spawn_essential_handle().spawn_blocking("syncing", None, halt.add(engine.run()));

    let (service, system_rpc, transactions, sync, _bitswap) =
        sc_service::build_network_advanced(BuildNetworkAdvancedParams {
            role: config.role,
            protocol_id: config.protocol_id(),
            fork_id: config.chain_spec.fork_id(),
            announce_block: config.announce_block,
            net_config,
            client,
            transaction_pool: pool,
            spawn_handle: task_manager.spawn_handle(),
            spawn_essential_handle: task_manager.spawn_essential_handle(),
            import_queue,
            sync_service,
            block_announce_config,
            network_service_provider: provider,
            metrics_registry: config.prometheus_registry(),
            metrics,
            blocks_pruning: config.blocks_pruning,
        })?;
    Ok(Network {
        service,
        sync,
        system_rpc,
        transactions,
        grandpa_protocol,
        grandpa_notifications,
        halt,
    })
}
