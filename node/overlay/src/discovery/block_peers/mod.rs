//! Finds peers of the block network through the overlay: the reverse of [`crate::discovery::first_peers`].
//!
//! The block network stores no peers, and behind a NAT it learns its own address only from three of them. On its
//! own it would depend on the boot nodes of the chain's first day. The overlay proves its address, and dials its
//! stored peers after a restart, under the same PeerIds. So while the block network has few peers, this node
//! asks its overlay peers for their addresses there.
//!
//! They become known addresses, never reserved peers, so the slots and bans of the block network apply.

mod addresses;

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use futures::future::join_all;
use libp2p::Multiaddr;
use nsn_base::clock::tick;
use nsn_p2p::{AddressPolicy, Overlay, peers::PeerView};
use rand::seq::SliceRandom as _;
use sc_network::{PeerId, config::NetworkConfiguration};

pub(crate) use self::addresses::Exposure;
use self::addresses::usable_addrs;
use crate::{
    chain::BlockNetwork,
    discovery::first_peers::{overlay_addr, overlay_id},
    discovery::schedule::Schedule,
    supervisor::ServiceSlot,
};

/// Interval at which the number of peers is checked.
const INTERVAL: Duration = Duration::from_secs(2);

/// Number of peers from which the block network is left to its own discovery: the SDK's default of `--out-peers`.
const ENOUGH_PEERS: usize = 8;

/// Maximum numbers of different addresses that are ever offered, of bound and of unbound peers. The block
/// network keeps each one until the node stops.
const MAX_BOUND_ADDRS: usize = 4096;
const MAX_UNBOUND_ADDRS: usize = 256;

/// Gives the block network the IP addresses of the setting `overlay.public_addrs`, unless its own options say
/// otherwise. The SDK takes them only before its start, so peers learn of proven addresses by asking.
pub(crate) fn add_public_addrs(config: &mut NetworkConfiguration, configured: &[Multiaddr]) {
    if let exposure @ Exposure::Listeners(_) = Exposure::of(config) {
        config
            .public_addresses
            .extend(exposure.addrs(configured, &[]).iter().filter_map(block_addr));
    }
}

/// Names this node's addresses to overlay peers, and offers theirs to the block network.
pub(crate) struct BlockPeers {
    pub(crate) blocks: BlockNetwork,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) exposure: Exposure,
    pub(crate) policy: AddressPolicy,
}

/// An overlay peer that is no peer of the block network.
struct Candidate {
    peer: PeerId,
    is_bound: bool,
    /// Its addresses in the overlay.
    advertised: Vec<Multiaddr>,
}

/// The addresses that were offered so far.
#[derive(Default)]
struct Offers {
    bound: HashSet<(PeerId, Multiaddr)>,
    unbound: HashSet<(PeerId, Multiaddr)>,
}

impl BlockPeers {
    /// Runs until it is dropped. Returns at once under `--reserved-only`.
    pub(crate) async fn run(&self) {
        if self.exposure == Exposure::ReservedOnly {
            return;
        }

        let mut schedule = Schedule::default();
        let mut offers = Offers::default();
        loop {
            if let Some(overlay) = self.overlay.current() {
                self.name_own_addrs(&overlay).await;
                self.offer_peers(&overlay, &mut schedule, &mut offers).await;
            }
            tick(INTERVAL).await;
        }
    }

    async fn name_own_addrs(&self, overlay: &Overlay) {
        let Ok(status) = overlay.peers.status().await else { return };
        let open: Vec<_> =
            self.blocks.network.listen_addresses().iter().filter_map(overlay_addr).collect();
        let addrs = self.exposure.addrs(&parse(&status.external_addrs), &open);
        // A busy overlay gets them in the next round.
        let _ = overlay.peers.set_block_addrs(addrs).await;
    }

    async fn offer_peers(&self, overlay: &Overlay, schedule: &mut Schedule, offers: &mut Offers) {
        let candidates = self.candidates(overlay).await.unwrap_or_default();
        let peers: Vec<_> = candidates.iter().map(|it| it.peer).collect();
        let due = schedule.due(&peers, Instant::now());
        let asked = || candidates.iter().filter(|it| due.contains(&it.peer));
        let answers = join_all(asked().map(|it| self.ask(overlay, it))).await;

        for (candidate, addrs) in asked().zip(answers) {
            let addrs = addrs.unwrap_or_default();
            schedule.answered(candidate.peer, Some(addrs.is_empty()), Instant::now());

            for addr in
                addrs.iter().filter(|addr| offers.admit(candidate, addr)).filter_map(block_addr)
            {
                tracing::debug!(target: "nsn::services", peer = %candidate.peer, %addr, "block address from an overlay peer");
                self.blocks.network.add_known_address(candidate.peer, addr);
            }
        }
    }

    /// The peers to ask, bound ones first; `None` if the block network has enough, or a network is busy.
    async fn candidates(&self, overlay: &Overlay) -> Option<Vec<Candidate>> {
        let connected = self.blocks.sync.peers_info().await.ok()?;
        if connected.iter().filter(|(_, info)| info.roles.is_full()).count() >= ENOUGH_PEERS {
            return None;
        }

        let peers = overlay.peers.connected_peers().await.ok()?;
        let is_new = |it: &Candidate| connected.iter().all(|(peer, _)| *peer != it.peer);
        let mut candidates: Vec<_> =
            peers.iter().filter_map(Candidate::of).filter(is_new).collect();
        candidates.shuffle(&mut rand::rng());
        candidates.sort_by_key(|it| !it.is_bound);
        Some(candidates)
    }

    async fn ask(&self, overlay: &Overlay, candidate: &Candidate) -> Option<Vec<Multiaddr>> {
        let answer = overlay.peers.block_addrs(overlay_id(&candidate.peer)?).await?;
        Some(usable_addrs(answer, &candidate.advertised, self.policy))
    }
}

impl Candidate {
    fn of(view: &PeerView) -> Option<Self> {
        let peer = view.peer_id.parse().ok()?;
        Some(Self { peer, is_bound: view.reputation.is_some(), advertised: parse(&view.addresses) })
    }
}

impl Offers {
    /// Records an address, and returns whether it may be offered.
    fn admit(&mut self, candidate: &Candidate, addr: &Multiaddr) -> bool {
        let limit = if candidate.is_bound { MAX_BOUND_ADDRS } else { MAX_UNBOUND_ADDRS };
        let offered = if candidate.is_bound { &mut self.bound } else { &mut self.unbound };
        let offer = (candidate.peer, addr.clone());
        offered.contains(&offer) || (offered.len() < limit && offered.insert(offer))
    }
}

fn parse(addrs: &[String]) -> Vec<Multiaddr> {
    addrs.iter().filter_map(|addr| addr.parse().ok()).collect()
}

/// An address in the type of the block network.
pub(crate) fn block_addr(addr: &Multiaddr) -> Option<sc_network::Multiaddr> {
    addr.to_vec().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unbound_peers_do_not_displace_others() {
        let addr = "/ip4/1.2.3.4/tcp/1".parse().unwrap();
        let candidate =
            |is_bound| Candidate { peer: PeerId::random(), is_bound, advertised: vec![] };
        let flood: Vec<_> = (0..1000).map(|_| candidate(false)).collect();
        let mut offers = Offers::default();

        assert_eq!(flood.iter().filter(|it| offers.admit(it, &addr)).count(), MAX_UNBOUND_ADDRS);
        assert!(offers.admit(&flood[0], &addr));
        assert!(offers.admit(&candidate(true), &addr));
    }
}
