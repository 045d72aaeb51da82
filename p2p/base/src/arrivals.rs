//! When the services beside the overlay were last reached from the internet.
//!
//! Their ports speak no libp2p, so a dial-back to one always fails. But the peer's handshake arrives
//! if the port is reachable, and that is the proof.

use crate::{AddressPolicy, address::SourcePrefix, uplink::Family};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// A service with a port of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The shard service, over UDP.
    Shards,
    /// The HTTPS front, over TCP.
    Https,
}

/// The last connection attempt from the internet, by service and family. Cheap to clone; clones are
/// equal.
#[derive(Clone, Debug, Default)]
pub struct Arrivals(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    own: Vec<SourcePrefix>,
    last: BTreeMap<(Service, Family), Instant>,
}

impl Arrivals {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the public addresses of this node. Clients with one of them (IPv6: in its /64) are in the
    /// same network, and prove nothing.
    pub fn set_own(&self, ips: impl Iterator<Item = IpAddr>) {
        self.lock().own = ips.map(SourcePrefix::from_ip).collect();
    }

    /// Records a connection attempt.
    pub fn record(&self, service: Service, from: IpAddr, now: Instant) {
        if AddressPolicy::Global.allows_ip(from) {
            let mut state = self.lock();
            if !state.own.contains(&SourcePrefix::from_ip(from)) {
                state.last.insert((service, Family::of(from)), now);
            }
        }
    }

    /// Time of the last attempt.
    pub fn last(&self, service: Service, family: Family) -> Option<Instant> {
        self.lock().last.get(&(service, family)).copied()
    }
}

impl PartialEq for Arrivals {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Arrivals {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_networks_count() {
        let (arrivals, now) = (Arrivals::default(), Instant::now());
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        arrivals.set_own([ip("8.8.8.8"), ip("2a00:1::2")].into_iter());
        for near in ["127.0.0.1", "192.168.1.5", "::ffff:8.8.8.8", "2a00:1::3"] {
            arrivals.record(Service::Shards, ip(near), now);
        }
        let last = |service| Family::ALL.map(|family| arrivals.last(service, family));
        assert_eq!(last(Service::Shards), [None, None]);
        arrivals.record(Service::Shards, ip("::ffff:9.9.9.9"), now);
        assert_eq!(
            (last(Service::Shards), last(Service::Https)),
            ([Some(now), None], [None, None])
        );
    }
}
