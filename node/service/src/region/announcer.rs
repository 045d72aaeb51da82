//! Announces this relay in the directory under its region, while it serves and its overlay key is
//! bound to an account.

use std::time::Duration;

use nsn_chain_view::ChainView;
use nsn_p2p::{
    Overlay, OverlayKey,
    dht::{Key, ProvideClass, ProvideError},
    peers::Region,
};
use nsn_relay::{Phase, Relay};
use pallet_reputation_runtime_api::Scores;

use nsn_overlay::extension::{ServiceSlot, next_change};

use super::LocalRegion;

/// Pause before a retry when the directory's queue is full.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Keeps the region's provider record of this relay current.
pub(crate) struct RegionAnnouncer {
    pub(crate) own_key: OverlayKey,
    pub(crate) view: ChainView,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) region: LocalRegion,
}

/// Whether this relay is announced under its region, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    Listed,
    NoRegion,
    NotServing,
    Unbound,
    Graylisted,
}

/// Decides by the region, the shard service's state and the finalised scores.
fn listing(has_region: bool, is_serving: bool, scores: Option<Scores>) -> Listing {
    match scores {
        _ if !has_region => Listing::NoRegion,
        None => Listing::Unbound,
        Some(scores) if scores.graylisted() => Listing::Graylisted,
        Some(_) if !is_serving => Listing::NotServing,
        Some(_) => Listing::Listed,
    }
}

impl RegionAnnouncer {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let mut overlays = self.overlay.watch();
        let mut relays = self.relay.watch();
        let mut regions = self.region.watch();
        let mut scores = self.view.changes();
        let mut logged = None;
        // The region last sent to the overlay, and whether this node is to be listed there.
        let mut announced = None;
        loop {
            let overlay = {
                let slot = overlays.borrow_and_update();
                if slot.has_changed() {
                    // A new overlay has no provider records yet.
                    announced = None;
                }
                slot.clone()
            };
            let mut phase = relays.borrow_and_update().as_ref().map(Relay::phase);
            let serving = phase
                .as_mut()
                .is_some_and(|phase| matches!(*phase.borrow_and_update(), Phase::Serving { .. }));
            scores.borrow_and_update();
            let region = regions.borrow_and_update().clone();
            let listing = listing(region.is_some(), serving, self.view.scores(&self.own_key));
            if logged.as_ref() != Some(&(listing, region.clone())) {
                self.log_state(listing, region.as_ref());
                logged = Some((listing, region.clone()));
            }
            let list = listing == Listing::Listed;
            let wanted = region.map(|region| (region, list));
            match (overlay, &wanted) {
                (None, _) => {
                    self.region.listed.send_replace(None);
                }
                (Some(overlay), Some((region, list))) if announced != wanted => {
                    match self.update_record(&overlay, region, *list).await {
                        Ok(()) => announced = wanted,
                        Err(ProvideError::Busy) => {
                            tokio::time::sleep(BUSY_PAUSE).await;
                            continue;
                        }
                        // The overlay has stopped, and its slot changes next.
                        Err(ProvideError::Closed(_)) => {}
                        Err(error) => {
                            tracing::warn!(
                                target: "nsn::services",
                                %region,
                                %error,
                                "cannot announce this relay in its region"
                            );
                            announced = wanted;
                        }
                    }
                }
                (Some(_), _) => {}
            }
            tokio::select! {
                _ = overlays.changed() => {}
                _ = relays.changed() => {}
                _ = regions.changed() => {}
                () = next_change(Some(&mut scores)) => {}
                () = next_change(phase.as_mut()) => {}
            }
        }
    }

    /// Withdraws this node's provider record.
    pub(crate) async fn withdraw(&self) {
        if let Some(overlay) = self.overlay.current()
            && let Some(region) = self.region.name()
            && let Err(error) = self.update_record(&overlay, &region, false).await
        {
            tracing::debug!(target: "nsn::services", %region, %error, "cannot withdraw this relay from its region");
        }
    }

    /// Provides the key of `region`, or stops providing it if not `list`. In either case it stops
    /// providing the key of any previous region.
    async fn update_record(
        &self,
        overlay: &Overlay,
        region: &Region,
        list: bool,
    ) -> Result<(), ProvideError> {
        let previous = self.region.listed.borrow().clone().filter(|listed| listed != region);
        if let Some(previous) = previous {
            overlay.dht.stop_providing(Key::region(&previous)).await.map(drop)?;
        }
        let key = Key::region(region);
        match list {
            true => overlay.dht.provide(key, ProvideClass::Kept).await.map(drop)?,
            // Also if this run has not provided it: an earlier one may have.
            false => overlay.dht.stop_providing(key).await.map(drop)?,
        }
        self.region.listed.send_replace(list.then(|| region.clone()));
        Ok(())
    }

    fn log_state(&self, listing: Listing, region: Option<&Region>) {
        let region = region.map_or("none", Region::as_str);
        match listing {
            Listing::NoRegion => tracing::info!(
                target: "nsn::services",
                "region not known yet: a relay takes that of the nearest super-node that has a region and a key bound to an account; set one with --region, or bind the super-node's key (`nsn-node peer bind`)"
            ),
            Listing::Listed => {
                tracing::info!(target: "nsn::services", %region, "relay announced in its region");
            }
            Listing::NotServing => tracing::info!(
                target: "nsn::services",
                %region,
                "relay not announced in its region: the shard service does not serve now"
            ),
            Listing::Unbound => tracing::warn!(
                target: "nsn::services",
                %region,
                "relay not announced in its region: this node's key is not bound to an account; bind it with `nsn-node peer bind`"
            ),
            Listing::Graylisted => tracing::warn!(
                target: "nsn::services",
                %region,
                "relay not announced in its region: the node's reputation is too low"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bound_serving_relays_are_announced() {
        let neutral = Scores::default();
        let low = Scores { seeder: 100, ..neutral };
        assert_eq!(listing(true, true, Some(neutral)), Listing::Listed);
        assert_eq!(listing(true, false, Some(neutral)), Listing::NotServing);
        assert_eq!(listing(true, true, Some(low)), Listing::Graylisted);
        assert_eq!(listing(true, true, None), Listing::Unbound);
        assert_eq!(listing(false, true, Some(neutral)), Listing::NoRegion);
    }
}
