//! Follows the names in the setting `public_addrs`.
//!
//! Peers can dial such a name themselves. But the shard service is advertised by IP address, and only an IP
//! address can be tested by dial-backs. A network's first node has no peer that could observe one.

use crate::{AddressPolicy, Multiaddr, PeerId};
use futures::future::join_all;
use nsn_base::{
    failed_dials::{DialFault, DialTarget, FailedDials},
    resolver::Resolver,
};
use std::time::{Duration, Instant};
use tokio::{sync::watch, time::sleep};

/// Interval of the lookups.
const INTERVAL: Duration = Duration::from_secs(15);

/// The configured addresses of this node that have a name.
pub(crate) struct OwnNames {
    pub(crate) local: PeerId,
    pub(crate) names: Vec<Multiaddr>,
    pub(crate) policy: AddressPolicy,
    pub(crate) failures: FailedDials,
}

impl OwnNames {
    /// Sends the addresses of all names whenever they change, until the receiver is dropped.
    pub(crate) async fn run(self, resolved: watch::Sender<Vec<Multiaddr>>) {
        let follow = async {
            while !self.names.is_empty() {
                let addrs =
                    join_all(self.names.iter().map(|name| self.resolve(name))).await.concat();
                let is_same = {
                    let known = resolved.borrow();
                    known.len() == addrs.len() && addrs.iter().all(|addr| known.contains(addr))
                };
                if !is_same {
                    resolved.send_replace(addrs);
                }
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = follow => {}
            () = resolved.closed() => {}
        }
    }

    /// The addresses of a name that the policy allows. On its own machine, a name often leads to a private one.
    async fn resolve(&self, name: &Multiaddr) -> Vec<Multiaddr> {
        let target = DialTarget::new(self.local, name);
        let result = Resolver::for_settings().multiaddrs(name).await;
        self.failures.record_resolution(&target, &result, Instant::now());

        let (allowed, private): (Vec<_>, Vec<_>) =
            result.into_iter().flatten().partition(|addr| self.policy.allows(addr));
        for addr in private {
            self.failures.record(target.resolved_to(&addr), DialFault::NotAllowed, Instant::now());
        }
        allowed
    }
}
