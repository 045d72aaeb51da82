//! Regions: relays announce where they are, and are found by region.
//!
//! The operator sets the region of a node, or its relay determines the nearest one
//! ([`nsn_relay::region`]). [`LocalRegion`] holds the current one.
//!
//! A relay provides the key of its region in the directory (`wiring::region`). To find relays, a node
//! looks up the providers of that key and requests the signed service record of each ([`find`]).
//! Provider records are not signed, so any peer can be listed under any region: the region in the
//! service record decides. Overlay keys are free, so only relays that are bound to an account
//! count.

pub(crate) mod announcer;
pub(crate) mod find;
pub(crate) mod membership;

use nsn_p2p::peers::Region;
use nsn_relay::Relay;
use tokio::sync::watch;

use nsn_overlay::extension::{ServiceSlot, next_change};

pub(crate) use find::Finder;

/// The region of this node and its changes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalRegion {
    set: bool,
    region: watch::Sender<Option<Region>>,
    /// The region under which the directory lists this node.
    pub(crate) listed: watch::Sender<Option<Region>>,
}

impl LocalRegion {
    /// Creates it with the region set by the operator, if any.
    pub(crate) fn new(set: Option<Region>) -> Self {
        Self {
            set: set.is_some(),
            region: watch::Sender::new(set),
            listed: watch::Sender::new(None),
        }
    }

    /// Name of the region; `None` if none is set and none was determined yet.
    pub(crate) fn name(&self) -> Option<Region> {
        self.region.borrow().clone()
    }

    /// Whether the operator set the region.
    pub(crate) fn is_set(&self) -> bool {
        self.set
    }

    /// Whether the directory lists this node under its region.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed.borrow().is_some()
    }

    /// The region and its changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Region>> {
        self.region.subscribe()
    }

    /// Keeps the region at the one determined by the relay, also while that restarts. Never returns.
    pub(crate) async fn follow(&self, relay: &ServiceSlot<Relay>) {
        let mut relays = relay.watch();
        loop {
            let mut found = relays.borrow_and_update().as_ref().map(Relay::region);
            let current = found.as_mut().and_then(|found| found.borrow_and_update().clone());
            if let Some(name) = current {
                self.region.send_if_modified(|region| {
                    let is_new = region.as_ref() != Some(&name);
                    *region = Some(name);
                    is_new
                });
            }
            tokio::select! {
                _ = relays.changed() => {}
                () = next_change(found.as_mut()) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_set_by_the_operator_or_unknown() {
        let set = LocalRegion::new(Some("eu".parse().unwrap()));
        assert!(set.is_set() && !set.is_listed());
        assert_eq!(set.name().unwrap().as_str(), "eu");
        let automatic = LocalRegion::new(None);
        assert!(!automatic.is_set());
        assert_eq!(automatic.name(), None);
    }
}
