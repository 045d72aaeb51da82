//! State of a connected peer.

use crate::Multiaddr;
use std::time::Duration;

/// Maximum length of a stored agent version, in characters.
const MAX_AGENT: usize = 64;

/// Maximum number of stored addresses that a peer advertises.
const MAX_ADDRESSES: usize = 16;

/// A connected peer. Its agent version has at most 64 characters and it has at most 16 addresses,
/// so it takes less than 6 KiB.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// The address at which this node last dialled the peer successfully.
    pub(crate) dialled: Option<Multiaddr>,
    pub(crate) agent: Option<String>,
    pub(crate) has_origin: Option<bool>,
    pub(crate) addresses: Vec<Multiaddr>,
    pub(crate) ping: Option<Duration>,
}

/// How the identify information of a peer has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdentifyChange {
    /// The peer has identified itself before on these connections.
    pub(crate) again: bool,
    /// The peer no longer advertises an address that it advertised before.
    pub(crate) moved: bool,
}

impl Peer {
    /// Records the identify information of the peer.
    pub(crate) fn identified(&mut self, agent: &str, addresses: &[Multiaddr]) -> IdentifyChange {
        // The agent version is printed on terminals.
        let printable = agent.chars().filter(|c| !c.is_control());
        let addresses: Vec<_> = addresses.iter().take(MAX_ADDRESSES).cloned().collect();
        let moved = self.addresses.iter().any(|before| !addresses.contains(before));
        self.addresses = addresses;
        let again = self.agent.replace(printable.take(MAX_AGENT).collect()).is_some();
        IdentifyChange { again, moved }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identify_info_is_limited_and_compared() {
        let mut peer = Peer::default();
        let (agent, at) = (format!("a\x1b[31m{}", "b".repeat(100)), |port: u16| -> Multiaddr {
            format!("/ip4/8.8.8.8/tcp/{port}").parse().unwrap()
        });
        let change = |again, moved| IdentifyChange { again, moved };
        assert_eq!(peer.identified(&agent, &[]), change(false, false));
        assert_eq!(peer.identified(&agent, &[at(1)]), change(true, false));
        assert_eq!(peer.identified(&agent, &[at(1), at(2)]), change(true, false));
        assert_eq!(peer.identified(&agent, &[at(2)]), change(true, true));
        assert_eq!(peer.agent.as_ref().unwrap().chars().count(), MAX_AGENT);
        assert!(!peer.agent.as_ref().unwrap().contains('\x1b'));
    }
}
