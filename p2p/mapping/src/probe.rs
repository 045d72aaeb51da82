//! One-time network check without a running node: which STUN servers answer, the NAT type, and
//! which mapping protocols the router supports. It creates no port mapping and leaves no socket
//! open.

use crate::{
    Settings,
    metrics::MappingMetrics,
    metrics_builder::MetricsBuilder,
    nat_type::NatType,
    router::{MappingError, MappingProtocol, RouterInfo, discover_routers},
    stun::{StunRequest, StunServers, StunView, Worker},
};
use prometheus_endpoint::PrometheusError;
use serde::Serialize;
use std::{
    net::{IpAddr, SocketAddr},
    time::Instant,
};
use tokio::{net::UdpSocket, sync::mpsc};

/// Result of the check.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Probe {
    /// Results of the configured STUN servers.
    pub stun: Vec<StunView>,
    /// NAT type that they indicate.
    pub nat: NatType,
    /// Result of each mapping protocol; empty if port mapping is disabled.
    pub routers: Vec<RouterView>,
}

/// Result of one mapping protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RouterView {
    /// The protocol.
    pub protocol: MappingProtocol,
    /// Public address reported by the router; null if it reported none.
    pub external_ip: Option<IpAddr>,
    /// Reason of a failure: `no_router`, `timeout`, `refused`, `malformed`, `io` or `impossible`;
    /// null after an answer.
    pub failed: Option<&'static str>,
}

/// Queries the STUN servers and the router once. Takes at most the longer of `mapping.timeout` and
/// `stun.resolve_timeout` plus twice the sum of `stun.retransmit`.
///
/// # Errors
/// If the metrics cannot be created.
pub async fn probe(
    Settings { stun, mapping, policy }: Settings<'_>,
) -> Result<Probe, PrometheusError> {
    let outcomes = MappingMetrics::make(&MetricsBuilder(None))?.stun_answers;
    let (requests, request_receiver) = mpsc::channel(1);
    let (result_sender, mut result_receiver) = mpsc::channel(1);
    // The channel is new and therefore has capacity; the worker ends after one round.
    let _ = requests.try_send(StunRequest { discover: true });
    drop(requests);
    let worker = Worker::new(stun, policy, request_receiver, result_sender, outcomes);
    let routers = async {
        let is_enabled = mapping.enabled.is_enabled(policy);
        if is_enabled { discover_routers(mapping, policy).await } else { Vec::new() }
    };
    let ((), round, routers) = tokio::join!(worker.run(), result_receiver.recv(), routers);
    let round = round.unwrap_or_default();
    let mut servers = StunServers::new(&stun.servers);
    let now = Instant::now();
    servers.on_round(&round, now);
    let stun = servers.views(now);
    let nat = match stun.iter().find_map(|server| server.mapped) {
        Some(addr) if is_local(addr).await => NatType::None,
        _ => NatType::classify(round.report.mapping),
    };
    let router = |found: RouterInfo| RouterView {
        protocol: found.protocol,
        external_ip: found.result.ok().flatten(),
        failed: found.result.err().map(MappingError::label),
    };
    Ok(Probe { stun, nat, routers: routers.into_iter().map(router).collect() })
}

/// Whether the address belongs to this machine: only those can be bound.
async fn is_local(addr: SocketAddr) -> bool {
    UdpSocket::bind((addr.ip(), 0)).await.is_ok()
}
