//! Settings for finding the first peers.

use crate::{
    BuildError, Multiaddr, PeerId,
    address::peer_of,
    setting_checks::{above_zero, require},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum number of bootnode addresses.
pub(super) const MAX_BOOTNODES: usize = 64;

/// Maximum number of simultaneous dials to peers of the peer book. Each may have several addresses.
const MAX_BOOK_DIALS: usize = 256;

/// Settings for finding the first peers. Durations are written like `10s`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Addresses of bootnodes, each ending in `/p2p/PEER_ID`. Several addresses of one peer are
    /// dialled together. `address_policy` does not apply to them. At most 64. Default: none.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub bootnodes: Vec<Multiaddr>,
    /// Number of connected peers below which bootnodes are dialled; 0 also disables the probes of
    /// `ask_every`. Default: 4.
    pub min_peers: usize,
    /// Wait after dialling a bootnode; it doubles with each failed dial. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_base: Duration,
    /// Maximum wait between dials to a bootnode; at most 15 s while no peer is connected.
    /// Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Maximum simultaneous dials to peers of the peer book, while fewer than `min_peers` are
    /// connected; 0 disables them and the probes of `ask_every`, at most 256. Default: 8.
    pub book_dials: usize,
    /// Minimum time between two dials to the same peer of the peer book. Default: 60 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub book_retry: Duration,
    /// Interval of directory lookups for more peers, while fewer than `min_peers` are connected. With
    /// any number of peers, the node also probes up to ten missing ones in this time, so that a split
    /// network joins again. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub ask_every: Duration,
    /// Discovers peers in the local network by mDNS. If mDNS is not available, the node logs one
    /// warning and continues. Meant for dev chains. Default: false.
    #[schemars(extend("operator" = true))]
    pub mdns: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            bootnodes: Vec::new(),
            min_peers: 4,
            retry_base: Duration::from_secs(1),
            retry_max: Duration::from_secs(60),
            book_dials: 8,
            book_retry: Duration::from_secs(60),
            ask_every: Duration::from_secs(10),
            mdns: false,
        }
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        if let Some(bad) = self.bootnodes.iter().find(|a| peer_of(a).is_none()) {
            let problem = format!("{bad} does not end in /p2p/<PeerId>");
            return Err(BuildError::Setting { setting: "bootstrap.bootnodes", problem });
        }
        let problem = format!("must have at most {MAX_BOOTNODES} addresses");
        require(self.bootnodes.len() <= MAX_BOOTNODES, "bootstrap.bootnodes", &problem)?;
        let problem = format!("must be at most {MAX_BOOK_DIALS}");
        require(self.book_dials <= MAX_BOOK_DIALS, "bootstrap.book_dials", &problem)?;
        above_zero(self.ask_every, "bootstrap.ask_every")?;
        let is_valid = !self.retry_base.is_zero() && self.retry_base <= self.retry_max;
        require(is_valid, "bootstrap.retry_base", "must be above zero and at most retry_max")
    }

    /// The bootnodes with all their addresses, in the configured order.
    pub(crate) fn nodes(&self) -> Vec<(PeerId, Vec<Multiaddr>)> {
        group_by_peer(&self.bootnodes)
    }
}

/// Groups addresses by the peer that they name, in the given order. Omits those without a peer.
pub(super) fn group_by_peer(addresses: &[Multiaddr]) -> Vec<(PeerId, Vec<Multiaddr>)> {
    let mut nodes: Vec<(PeerId, Vec<Multiaddr>)> = Vec::new();
    for addr in addresses {
        let Some(peer) = peer_of(addr) else { continue };
        match nodes.iter_mut().find(|(known, _)| *known == peer) {
            Some((_, addrs)) => addrs.push(addr.clone()),
            None => nodes.push((peer, vec![addr.clone()])),
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;
    use libp2p::multiaddr::Protocol;

    #[test]
    fn addresses_of_one_bootnode_are_grouped() {
        let addr = |text: &str, n: u8| {
            let peer = peer_id_of(&[n; 32]).unwrap();
            text.parse::<Multiaddr>().unwrap().with(Protocol::P2p(peer))
        };
        let config = Config {
            bootnodes: vec![
                addr("/ip4/1.1.1.1/tcp/1", 1),
                addr("/ip4/2.2.2.2/tcp/1", 2),
                addr("/ip4/1.1.1.1/udp/1/quic-v1", 1),
            ],
            ..Config::default()
        };
        config.validate().unwrap();
        let nodes = config.nodes();
        assert_eq!(nodes.len(), 2);
        assert_eq!(nodes[0].1.len(), 2);
    }
}
