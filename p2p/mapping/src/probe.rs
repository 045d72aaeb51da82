//! One-time network check without a running node: which STUN servers answer, the NAT type, and
//! which mapping protocols the router supports. It creates no port mapping and leaves no socket
//! open.

use crate::{
    Settings,
    metrics::MappingMetrics,
    metrics_builder::MetricsBuilder,
    nat_type::NatType,
    router::{RouterView, discover_routers},
    stun::{StunServers, StunView, Worker},
};
use prometheus_endpoint::PrometheusError;
use serde::Serialize;
use std::{net::SocketAddr, time::Instant};
use tokio::net::UdpSocket;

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

/// Queries the STUN servers and the router once. Takes at most the longer of `mapping.timeout` and
/// `stun.resolve_timeout` plus twice the sum of `stun.retransmit`.
///
/// # Errors
/// If the metrics cannot be created.
pub async fn probe(
    Settings { stun, mapping, policy }: Settings<'_>,
) -> Result<Probe, PrometheusError> {
    let outcomes = MappingMetrics::make(&MetricsBuilder(None))?.stun_answers;
    let mut worker = Worker::new(stun, policy, outcomes);
    let routers = async {
        let is_enabled = mapping.enabled.is_enabled(policy);
        if is_enabled { discover_routers(mapping, policy).await } else { Vec::new() }
    };
    let (round, routers) = tokio::join!(worker.round(true), routers);
    let mut servers = StunServers::new(&stun.servers);
    let now = Instant::now();
    servers.on_round(&round, now);
    let stun = servers.views(now);
    let nat = match stun.iter().find_map(|server| server.mapped) {
        Some(addr) if is_local(addr).await => NatType::None,
        _ => NatType::classify(round.report.mapping),
    };
    Ok(Probe { stun, nat, routers })
}

/// Whether the address belongs to this machine: only those can be bound.
async fn is_local(addr: SocketAddr) -> bool {
    UdpSocket::bind((addr.ip(), 0)).await.is_ok()
}
