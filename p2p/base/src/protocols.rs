//! Protocol names, which contain the chain's identifier.

use libp2p::StreamProtocol;

/// The protocol names of one chain: `/nsn/<first 8 hex digits of the genesis hash>/...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocols {
    prefix: String,
}

impl Protocols {
    /// The protocol names of the chain with this genesis hash.
    pub fn new(genesis_hash: &[u8; 32]) -> Self {
        let [a, b, c, d, ..] = *genesis_hash;
        Self { prefix: format!("/nsn/{}", hex::encode([a, b, c, d])) }
    }

    /// Prefix of all names. Identify sends it as the protocol version, which identifies peers of
    /// another chain.
    pub fn chain(&self) -> &str {
        &self.prefix
    }

    /// Whether a peer belongs to this chain, by the protocol version and the protocols that identify reports.
    /// js-libp2p cannot set the version, so one that names no chain leaves it to the protocols.
    pub fn is_same_chain(&self, version: &str, protocols: &[StreamProtocol]) -> bool {
        if version.starts_with("/nsn/") {
            return version == self.prefix;
        }

        let mut own = protocols.iter().filter_map(|name| name.as_ref().strip_prefix(&self.prefix));
        own.any(|rest| rest.starts_with('/'))
    }

    /// Requests of the directory.
    pub fn kad(&self) -> StreamProtocol {
        self.name("kad/1")
    }

    /// Requests for service records.
    pub fn services(&self) -> StreamProtocol {
        self.name("services/1")
    }

    /// Requests for a peer's addresses in the block network.
    pub fn block_addrs(&self) -> StreamProtocol {
        self.name("block-addrs/1")
    }

    /// Streams to the shard service.
    pub fn shard(&self) -> StreamProtocol {
        self.name("shard/1")
    }

    /// Agreement on relayed addresses at TURN servers.
    pub fn turn(&self) -> StreamProtocol {
        self.name("turn/1")
    }

    /// Offers and pieces of gossip messages, and catching up.
    pub fn pull(&self) -> StreamProtocol {
        self.name("pull/1")
    }

    /// Name prefix of gossip on the control topics. gossipsub appends `/1.1.0`.
    pub fn control(&self) -> String {
        format!("{}/control", self.prefix)
    }

    /// Name prefix of gossip on topic `video`. gossipsub appends `/1.1.0`.
    pub fn bulk(&self) -> String {
        format!("{}/bulk", self.prefix)
    }

    fn name(&self, rest: &str) -> StreamProtocol {
        // Fails only for a name without a leading slash. The fallback contains no chain and matches
        // no peer.
        StreamProtocol::try_from_owned(format!("{}/{rest}", self.prefix))
            .unwrap_or(StreamProtocol::new("/nsn/none"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_contain_the_chain() {
        let mut genesis = [0; 32];
        genesis[..5].copy_from_slice(&[0xde, 0xad, 0xbe, 0xef, 0x01]);
        let names = Protocols::new(&genesis);
        assert_eq!(names.chain(), "/nsn/deadbeef");
        assert_eq!(names.kad().as_ref(), "/nsn/deadbeef/kad/1");
        assert_eq!(names.services().as_ref(), "/nsn/deadbeef/services/1");
        assert_eq!(names.shard().as_ref(), "/nsn/deadbeef/shard/1");
        assert_eq!(names.turn().as_ref(), "/nsn/deadbeef/turn/1");
        assert_eq!(names.control(), "/nsn/deadbeef/control");
        assert_eq!(names.bulk(), "/nsn/deadbeef/bulk");
    }

    #[test]
    fn protocols_decide_unless_the_version_names_a_chain() {
        let [ours, theirs] = [[1; 32], [2; 32]].map(|genesis| Protocols::new(&genesis));
        let ping = StreamProtocol::new("/ipfs/ping/1.0.0");

        assert!(ours.is_same_chain(ours.chain(), &[]));
        assert!(ours.is_same_chain("ipfs/0.1.0", &[ping.clone(), ours.kad()]));
        assert!(!ours.is_same_chain("ipfs/0.1.0", &[ping, theirs.kad()]));
        assert!(!ours.is_same_chain(theirs.chain(), &[ours.kad()]));
    }
}
