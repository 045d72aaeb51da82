//! The service record of this node.

use super::{LocalServices, Roles, ServiceRecord, Validity, record};
use crate::{
    AddressPolicy, Identity, Multiaddr, Protocols,
    address::{ip_of, quic_addr},
};
use libp2p::identity::SigningError;
use nsn_base::uplink::{Family, Uplink};
use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// Time without a shard address after which this is reported. After a start and a change of
/// network, addresses appear one by one.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the shard service may be reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardAddrs {
    /// IPs at which its listen port counts as reachable; see [`host_ips`].
    pub(crate) hosts: Vec<IpAddr>,
    /// The addresses that NAT traversal has found.
    pub(crate) found: Vec<SocketAddr>,
}

/// The IPs of the operator's addresses, then those of the overlay's listeners, the uplink's first. If
/// the overlay lacks a family, the uplink's address of it is added, since the shard service may listen
/// on both; but not if the overlay listens on loopback alone.
pub(crate) fn host_ips<'a>(
    configured: impl Iterator<Item = &'a Multiaddr>,
    listeners: impl Iterator<Item = &'a Multiaddr>,
    uplink: Uplink,
) -> Vec<IpAddr> {
    let mut listened: Vec<IpAddr> = listeners.filter_map(ip_of).collect();
    listened.sort_by_key(|ip| (uplink.source(Family::of(*ip)) != Some(*ip), *ip));
    let mut ips: Vec<IpAddr> = configured.filter_map(ip_of).chain(listened).collect();
    for family in Family::ALL {
        if !ips.iter().all(IpAddr::is_loopback) && ips.iter().all(|ip| Family::of(*ip) != family) {
            ips.extend(uplink.source(family));
        }
    }
    ips
}

/// The services that this node offers, and its latest signed record.
pub(crate) struct OwnRecord {
    lifetime_ms: u64,
    policy: AddressPolicy,
    offered: Option<LocalServices>,
    latest_record: Option<(ServiceRecord, Vec<u8>)>,
    sequence: u64,
    /// Since when the latest record has no address.
    without_address: Option<Instant>,
}

impl OwnRecord {
    pub(crate) fn new(lifetime: Duration, policy: AddressPolicy) -> Self {
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        Self {
            lifetime_ms,
            policy,
            offered: None,
            latest_record: None,
            sequence: 0,
            without_address: None,
        }
    }

    /// Sets the offered services. Without a role, the node offers none.
    pub(crate) fn set(&mut self, services: LocalServices) {
        if self.offered.as_ref() != Some(&services) {
            let has_role = services.roles != Roles::default();
            self.offered = has_role.then_some(services);
            self.latest_record = None;
        }
    }

    /// The port of the shard service if the latest record has had no address of it for 10 s. Must be
    /// called regularly.
    pub(crate) fn port_without_address(&mut self, now: Instant) -> Option<u16> {
        let record = self.latest_record.as_ref().map(|(record, _)| record);
        let listen = self.offered.as_ref().and_then(|offered| offered.shard_listen.first());
        let is_missing = record.is_some_and(|record| record.shard_addrs.is_empty());
        let Some(port) = listen.map(SocketAddr::port).filter(|_| is_missing) else {
            self.without_address = None;
            return None;
        };
        let since = *self.without_address.get_or_insert(now);
        (now.saturating_duration_since(since) >= ADDRESS_TIMEOUT).then_some(port)
    }

    /// The record and its encoded form; `None` if nothing is offered. Signs a new record if the
    /// services or their addresses have changed, or if half of the validity has passed.
    pub(crate) fn current(
        &mut self,
        ShardAddrs { hosts, found }: &ShardAddrs,
        identity: &Identity,
        protocols: &Protocols,
        now_ms: u64,
    ) -> Result<Option<&(ServiceRecord, Vec<u8>)>, SigningError> {
        let Some(offered) = &self.offered else { return Ok(None) };
        let https_addrs = record::https_addresses(&offered.https_addrs, self.policy);
        let mut shard_addrs = record::shard_addresses(&offered.shard_listen, hosts, self.policy);
        for addr in found.iter().copied().map(quic_addr) {
            if !shard_addrs.contains(&addr) {
                shard_addrs.push(addr);
            }
        }
        shard_addrs.truncate(record::MAX_ADDRESSES.saturating_sub(https_addrs.len()));
        let stale = self.latest_record.as_ref().is_none_or(|(signed, _)| {
            let half = signed.validity.issued_ms.saturating_add(self.lifetime_ms / 2);
            // If the clock was set back, the old record was signed in the future.
            signed.shard_addrs != shard_addrs
                || now_ms >= half
                || now_ms < signed.validity.issued_ms
        });
        if stale {
            // Starting from the time keeps the sequence increasing across restarts.
            self.sequence = now_ms.max(self.sequence.saturating_add(1));
            let record = ServiceRecord {
                key: identity.key(),
                sequence: self.sequence,
                validity: Validity {
                    issued_ms: now_ms,
                    expires_ms: now_ms.saturating_add(self.lifetime_ms),
                },
                roles: offered.roles,
                region: offered.region.clone(),
                shard_addrs,
                https_addrs,
                certificate_hashes: offered
                    .certificate_hashes
                    .iter()
                    .take(record::MAX_CERTIFICATES)
                    .copied()
                    .collect(),
                load: offered.load,
            };
            let bytes = record.sign(identity, protocols)?;
            self.latest_record = Some((record, bytes));
        }
        Ok(self.latest_record.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    /// The current record at these hosts. Checks that a peer would accept it unchanged.
    fn current(own: &mut OwnRecord, hosts: &[IpAddr], now_ms: u64) -> Option<ServiceRecord> {
        let (identity, chain) = (Identity::from_secret([1; 32]).unwrap(), Protocols::new(&[1; 32]));
        let addrs = ShardAddrs { hosts: hosts.to_vec(), found: Vec::new() };
        let (record, bytes) = own.current(&addrs, &identity, &chain, now_ms).unwrap()?.clone();
        let peer = identity.peer_id();
        let verified = ServiceRecord::verify(&bytes, &peer, &chain, own.policy, None, now_ms);
        assert_eq!(verified, Ok(record.clone()));
        Some(record)
    }

    #[test]
    fn record_is_signed_again_only_when_needed() {
        let mut own_record = OwnRecord::new(Duration::from_secs(600), AddressPolicy::Any);
        let first_addrs: Vec<IpAddr> = vec!["127.0.0.1".parse().unwrap()];
        let second_addrs: Vec<IpAddr> = vec!["127.0.0.2".parse().unwrap()];
        assert_eq!(current(&mut own_record, &first_addrs, NOW), None);

        let services = LocalServices {
            roles: Roles { super_node: true, relay: true },
            shard_listen: vec!["0.0.0.0:9003".parse().unwrap()],
            ..LocalServices::default()
        };
        let sequence = |own_record: &mut OwnRecord, overlay: &[IpAddr], now_ms| {
            current(own_record, overlay, now_ms).unwrap().sequence
        };
        own_record.set(services.clone());
        let first = sequence(&mut own_record, &first_addrs, NOW);
        own_record.set(services.clone());
        assert_eq!(sequence(&mut own_record, &first_addrs, NOW + 299_999), first);
        let moved = sequence(&mut own_record, &second_addrs, NOW + 299_999);
        assert!(moved > first);
        own_record.set(LocalServices { load: 9, ..services.clone() });
        let changed = sequence(&mut own_record, &second_addrs, NOW + 299_999);
        assert!(changed > moved, "even within one millisecond");
        assert!(
            sequence(&mut own_record, &second_addrs, NOW + 600_000) > changed,
            "half of the validity has passed"
        );

        own_record.set(LocalServices { roles: Roles::default(), ..services });
        assert_eq!(current(&mut own_record, &first_addrs, NOW), None, "no role");
    }

    #[test]
    fn https_addresses_keep_their_place() {
        let mut own_record = OwnRecord::new(Duration::from_secs(600), AddressPolicy::Global);
        let https: Multiaddr = "/dns4/films.example/tcp/443/tls/http".parse().unwrap();
        own_record.set(LocalServices {
            roles: Roles { super_node: false, relay: true },
            shard_listen: vec!["0.0.0.0:9003".parse().unwrap()],
            https_addrs: vec!["/ip4/8.8.8.8/tcp/1".parse().unwrap(), https.clone()],
            ..LocalServices::default()
        });
        let hosts: Vec<IpAddr> = (1..=20).map(|n| [8, 8, 8, n].into()).collect();
        let record = current(&mut own_record, &hosts, NOW).unwrap();
        assert_eq!((record.shard_addrs.len(), &record.https_addrs), (7, &vec![https]));
    }

    #[test]
    fn uplink_leads_and_adds_a_missing_family() {
        let uplink = Uplink { v4: Some([192, 168, 1, 2].into()), v6: "2606:4700::1".parse().ok() };
        let hosts = |listeners: &[&str]| -> Vec<String> {
            let listeners: Vec<Multiaddr> =
                listeners.iter().map(|it| it.parse().unwrap()).collect();
            host_ips([].iter(), listeners.iter(), uplink).iter().map(IpAddr::to_string).collect()
        };
        let with_docker = ["/ip4/172.17.0.1/tcp/9000", "/ip4/192.168.1.2/tcp/9000"];
        assert_eq!(hosts(&with_docker), ["192.168.1.2", "172.17.0.1", "2606:4700::1"]);
        assert_eq!(hosts(&["/ip6/::1/tcp/9000"]), ["::1"]);
        assert!(hosts(&["/memory/5"]).is_empty(), "no network");
    }

    #[test]
    fn lasting_lack_of_addresses_is_reported() {
        let mut own_record = OwnRecord::new(Duration::from_secs(600), AddressPolicy::Global);
        let start = Instant::now();
        let mut port_after = |ip: &str, seconds| {
            let hosts = [ip.parse().unwrap()];
            own_record.set(LocalServices {
                roles: Roles { super_node: false, relay: true },
                shard_listen: vec!["[::]:9003".parse().unwrap()],
                ..LocalServices::default()
            });
            current(&mut own_record, &hosts, NOW);
            own_record.port_without_address(start + Duration::from_secs(seconds))
        };
        assert_eq!(port_after("192.168.1.7", 0), None);
        assert_eq!(port_after("192.168.1.7", 10), Some(9003));
        assert_eq!(port_after("8.8.8.8", 11), None);
        assert_eq!(port_after("192.168.1.7", 12), None);
    }
}
