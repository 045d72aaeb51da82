//! State of the port mappings in the NAT status.

use super::{ActiveMapping, MappingProtocol, MappingState, Transport};
use schemars::JsonSchema;
use serde::Serialize;
use std::{net::SocketAddr, time::Instant};

/// Port mapping on the router.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct MappingView {
    /// Mapping protocol.
    pub protocol: MappingProtocol,
    /// Transport protocol of the port.
    pub transport: Transport,
    /// Listen port of this node.
    pub port: u16,
    /// External address, as reported by the router.
    pub external: SocketAddr,
    /// Time until the lease expires unless it is renewed, in seconds.
    pub lease_left_secs: u64,
}

/// Last mapping attempt for one port and method.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct MappingAskView {
    /// `upnp`; `pcp`, which includes NAT-PMP for routers without PCP; or `pcp_ipv6`, which opens the
    /// firewall of the IPv6 router.
    pub way: &'static str,
    /// Transport protocol of the port.
    pub transport: Transport,
    /// Listen port of this node.
    pub port: u16,
    /// `mapped` or the reason of the failure: `no_router`, `timeout`, `refused`, `malformed`, `io`,
    /// `impossible`, `no_address` (mapped, but the router reports no public address) or `bypassed` (by a VPN);
    /// null while there is no result.
    pub last: Option<&'static str>,
}

impl MappingState {
    /// Returns the active mappings, and the last attempt for each port and method.
    pub(crate) fn views(&self, now: Instant) -> (Vec<MappingView>, Vec<MappingAskView>) {
        let mapping = |active: &ActiveMapping| MappingView {
            protocol: active.protocol,
            transport: active.port.transport,
            port: active.port.port,
            external: active.external,
            lease_left_secs: active.ends.saturating_duration_since(now).as_secs(),
        };
        (self.active.iter().map(mapping).collect(), self.attempts.clone())
    }
}
