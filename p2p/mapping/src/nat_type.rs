//! NAT types by mapping behaviour (RFC 4787).
//!
//! The filtering behaviour is not detected, since no choice of a path depends on it, nor on what a
//! dependent mapping depends. The values that name these details are part of the released JSON-RPC
//! interface.

use schemars::JsonSchema;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

/// Mapping behaviour: how a NAT assigns public ports to one socket (RFC 4787, section 4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MappingBehaviour {
    /// Endpoint-independent: one public port for all destinations.
    Independent,
    /// A different port for each destination address. Retired: reported as `dependent`.
    AddressDependent,
    /// A different port for each destination address and port. Retired: reported as `dependent`.
    PortDependent,
    /// Different ports, but it is unknown on what they depend.
    Dependent,
}

/// Filtering behaviour: which inbound packets a NAT passes to a mapped port (RFC 4787, section 5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FilteringBehaviour {
    /// Endpoint-independent: packets from everywhere.
    Independent,
    /// Packets from addresses to which the socket has sent.
    AddressDependent,
    /// Packets from addresses and ports to which the socket has sent.
    PortDependent,
}

/// NAT type; also a metric label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NatType {
    /// Not detected yet.
    #[default]
    Unknown,
    /// No NAT.
    None,
    /// Endpoint-independent mapping and filtering.
    FullCone,
    /// Endpoint-independent mapping, address-dependent filtering. Retired: reported as `cone`.
    RestrictedCone,
    /// Endpoint-independent mapping, address and port-dependent filtering. Retired: reported as `cone`.
    PortRestrictedCone,
    /// Endpoint-independent mapping, unknown filtering.
    Cone,
    /// A different public port for each destination.
    Symmetric,
    /// UDP is blocked.
    UdpBlocked,
}

impl NatType {
    /// All types.
    pub const ALL: [Self; 8] = [
        Self::Unknown,
        Self::None,
        Self::FullCone,
        Self::RestrictedCone,
        Self::PortRestrictedCone,
        Self::Cone,
        Self::Symmetric,
        Self::UdpBlocked,
    ];

    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::None => "none",
            Self::FullCone => "full_cone",
            Self::RestrictedCone => "restricted_cone",
            Self::PortRestrictedCone => "port_restricted_cone",
            Self::Cone => "cone",
            Self::Symmetric => "symmetric",
            Self::UdpBlocked => "udp_blocked",
        }
    }

    /// Classifies a NAT by its mapping behaviour.
    pub fn classify(mapping: Option<MappingBehaviour>) -> Self {
        match mapping {
            None => Self::Unknown,
            Some(MappingBehaviour::Independent) => Self::Cone,
            Some(_) => Self::Symmetric,
        }
    }
}

/// Infers the mapping behaviour from the reflexive addresses of one socket, one per observer. Only
/// addresses with the most frequent IP are compared, as another one may be false or belong to
/// another uplink. `None` if fewer than two remain.
pub fn infer_mapping(addrs: impl IntoIterator<Item = SocketAddr>) -> Option<MappingBehaviour> {
    let mut ports = BTreeMap::<IpAddr, Vec<u16>>::new();
    for addr in addrs {
        ports.entry(addr.ip().to_canonical()).or_default().push(addr.port());
    }
    let mut largest = ports.into_values().max_by_key(Vec::len)?;
    if largest.len() < 2 {
        return None;
    }
    largest.sort_unstable();
    // Two equal ports are sufficient: different mappings rarely coincide.
    let has_equal_ports = largest.windows(2).any(|pair| pair.first() == pair.last());
    Some(if has_equal_ports { MappingBehaviour::Independent } else { MappingBehaviour::Dependent })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn infer(addrs: &[&str]) -> Option<MappingBehaviour> {
        infer_mapping(addrs.iter().map(|addr| addr.parse().unwrap()))
    }

    #[test]
    fn equal_ports_mean_endpoint_independent_mapping() {
        assert_eq!(infer(&[]), None);
        assert_eq!(infer(&["8.8.8.8:1"]), None);
        assert_eq!(infer(&["8.8.8.8:1", "8.8.8.8:1"]), Some(MappingBehaviour::Independent));
        assert_eq!(infer(&["8.8.8.8:1", "8.8.8.8:2"]), Some(MappingBehaviour::Dependent));
        assert_eq!(infer(&["8.8.8.8:1", "9.9.9.9:1"]), None, "the addresses differ");
    }

    #[test]
    fn one_false_observation_is_ignored() {
        let addrs = ["8.8.8.8:7", "1.2.3.4:5", "8.8.8.8:7"];
        assert_eq!(infer(&addrs), Some(MappingBehaviour::Independent));
        let addrs = ["8.8.8.8:7", "8.8.8.8:5", "8.8.8.8:7"];
        assert_eq!(infer(&addrs), Some(MappingBehaviour::Independent));
    }

    #[test]
    fn type_follows_from_mapping() {
        assert_eq!(NatType::classify(None), NatType::Unknown);
        assert_eq!(NatType::classify(Some(MappingBehaviour::Independent)), NatType::Cone);
        assert_eq!(NatType::classify(Some(MappingBehaviour::Dependent)), NatType::Symmetric);
    }
}
