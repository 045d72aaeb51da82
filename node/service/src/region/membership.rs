//! A relay in its region: determines the region unless it is set, announces the relay there, and finds its siblings.

use std::time::Duration;

use libp2p::{PeerId, multiaddr::Protocol};
use nsn_relay::SiblingRelay;

use super::{Finder, announcer::RegionAnnouncer, find::FoundRelay};

/// Interval at which the region's sibling relays are updated. The shard service names them to
/// viewers under load.
const SIBLINGS_INTERVAL: Duration = Duration::from_secs(60);

/// First interval of these updates, doubled with each: at the start, few peers or none can be asked.
const FIRST_SIBLINGS_PAUSE: Duration = Duration::from_secs(5);

/// The tasks of a relay in its region.
pub(crate) struct Membership {
    pub(crate) announcer: RegionAnnouncer,
    pub(crate) finder: Finder,
}

impl Membership {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let RegionAnnouncer { region, relay, .. } = &self.announcer;
        let follow = async {
            if !region.is_set() {
                region.follow(relay).await;
            }
        };
        tokio::join!(follow, self.announcer.run(), self.refresh_siblings());
    }

    /// Keeps the shard service's list of sibling relays current.
    async fn refresh_siblings(&self) {
        let mut relays = self.announcer.relay.watch();
        let mut regions = self.announcer.region.watch();
        let mut pause = FIRST_SIBLINGS_PAUSE;
        loop {
            let relay = relays.borrow_and_update().clone();
            let region = regions.borrow_and_update().clone();
            if let (Some(relay), Some(region)) = (relay, region) {
                match self.finder.find(&region).await {
                    Ok(found) => relay.set_siblings(&siblings(&found, relay.peer_id())),
                    Err(error) => {
                        tracing::debug!(target: "nsn::services", %error, "cannot find sibling relays");
                    }
                }
            }
            tokio::select! {
                _ = relays.changed() => {}
                _ = regions.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
            pause = (pause * 2).min(SIBLINGS_INTERVAL);
        }
    }
}

/// The relays in `found` except `own_id`, with one address each and in the same order.
fn siblings(found: &[FoundRelay], own_id: PeerId) -> Vec<SiblingRelay> {
    let others = found.iter().filter(|relay| relay.peer != own_id);
    others
        .filter_map(|relay| {
            let addr = relay.shard_addrs.first()?.clone().with(Protocol::P2p(relay.peer));
            Some(SiblingRelay { addr, seeder_score: relay.seeder_score, load: relay.load })
        })
        .collect()
}
