//! Service records: the services of a node, their addresses and their validity, signed by the
//! node's overlay key.

use super::Region;
use crate::{
    AddressPolicy, Identity, Multiaddr, OverlayKey, PeerId, Protocols,
    address::{MAX_ADDRESS_BYTES, quic_addr},
    identity::key_of,
};
use codec::{Decode, DecodeAll, Encode};
use libp2p::{core::SignedEnvelope, multiaddr::Protocol};
use nsn_base::arrivals::Arrivals;
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use thiserror::Error;

/// Maximum number of addresses in a record.
pub(crate) const MAX_ADDRESSES: usize = 8;

/// Maximum number of these that are HTTPS addresses.
const MAX_HTTPS_ADDRESSES: usize = 2;

/// Maximum number of certificate hashes: the current one, the next one, and two in reserve.
pub(crate) const MAX_CERTIFICATES: usize = 4;

/// Maximum validity of a record.
pub(crate) const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Tolerated clock difference between the signer and this node, in milliseconds.
const MAX_SKEW_MS: u64 = 60_000;

/// Payload type in the libp2p signed envelope.
const PAYLOAD_TYPE: &[u8] = b"/nsn/service-record/1";

/// Services that a node offers to others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Roles {
    /// The node keeps published content permanently.
    pub super_node: bool,
    /// The node caches shards and serves them.
    pub relay: bool,
}

impl Roles {
    fn bits(self) -> u8 {
        u8::from(self.super_node) | u8::from(self.relay) << 1
    }

    /// Ignores unknown bits, which future versions may use.
    fn from_bits(bits: u8) -> Self {
        Self { super_node: bits & 1 != 0, relay: bits & 2 != 0 }
    }
}

/// The services of this node, from which the overlay creates its signed record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalServices {
    /// Roles of the node.
    pub roles: Roles,
    /// Region of the node.
    pub region: Option<Region>,
    /// Addresses at which the node serves content over HTTPS, such as
    /// `/dns4/films.example/tcp/443/tls/http`. Others than HTTP addresses are ignored; at most two
    /// are used.
    pub https_addrs: Vec<Multiaddr>,
    /// UDP addresses of the shard service. `0.0.0.0` stands for every IPv4 address of this node, and
    /// `[::]` for those of both families. The port of the first one is mapped on the router.
    pub shard_listen: Vec<SocketAddr>,
    /// TCP address of the HTTPS front, whose port is mapped too.
    pub https_listen: Option<SocketAddr>,
    /// Its second port, for routers that map no port below 1024.
    pub https_high_port: Option<u16>,
    /// Whether HTTPS is of no use at another public port than 443, as with ACME.
    pub needs_443: bool,
    /// What arrives at these ports, which proves that they are reachable.
    pub arrivals: Option<Arrivals>,
    /// SHA-256 hashes of the certificates that browsers should trust, the current one first.
    pub certificate_hashes: Vec<[u8; 32]>,
    /// Load of the node, from 0 (idle) to 255 (full).
    pub load: u8,
}

/// A verified service record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRecord {
    /// Overlay key of the node.
    pub key: OverlayKey,
    /// Sequence number, which increases with every record that the key signs.
    pub sequence: u64,
    /// Period in which the record is valid.
    pub validity: Validity,
    /// Roles of the node.
    pub roles: Roles,
    /// Region that the node reports.
    pub region: Option<Region>,
    /// Addresses of the shard service, `/ip4/.../udp/.../quic-v1`. Empty if it is reachable only
    /// over the overlay.
    pub shard_addrs: Vec<Multiaddr>,
    /// Addresses at which the node serves content over HTTPS,
    /// `/{dns4,ip4,ip6}/.../tcp/.../tls/http`.
    pub https_addrs: Vec<Multiaddr>,
    /// SHA-256 hashes of the certificates that browsers should trust.
    pub certificate_hashes: Vec<[u8; 32]>,
    /// Load that the node reports, from 0 (idle) to 255 (full).
    pub load: u8,
}

/// Validity period of a record, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Validity {
    /// Time of signing.
    pub issued_ms: u64,
    /// Time from which the record is invalid.
    pub expires_ms: u64,
}

/// SCALE-encoded form of a record.
#[derive(Encode, Decode)]
struct Wire {
    version: u8,
    key: OverlayKey,
    sequence: u64,
    validity: Validity,
    roles: u8,
    region: Option<Vec<u8>>,
    /// Those of the shard service, then those for HTTPS.
    addrs: Vec<Vec<u8>>,
    certificate_hashes: Vec<[u8; 32]>,
    load: u8,
}

const VERSION: u8 = 1;

/// Why a record failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// Not a signed envelope with a record, or an unknown version.
    #[error("malformed record")]
    Malformed,
    /// The signature is invalid, or made for another chain or purpose.
    #[error("invalid signature")]
    Signature,
    /// Signed by a key other than the peer's.
    #[error("not signed by the peer's key")]
    Signer,
    /// The validity period has ended.
    #[error("expired")]
    Expired,
    /// Signed in the future, or valid for too long.
    #[error("invalid validity period")]
    Validity,
    /// Too many addresses or hashes, or an invalid one.
    #[error("too many addresses or certificate hashes, or an invalid one")]
    Content,
    /// Older than a record already seen.
    #[error("older than a record already seen")]
    Sequence,
}

impl RecordError {
    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Signature => "signature",
            Self::Signer => "signer",
            Self::Expired => "expired",
            Self::Validity => "validity",
            Self::Content => "content",
            Self::Sequence => "sequence",
        }
    }
}

impl ServiceRecord {
    /// Signs the record for the chain of `protocols` and returns its encoded form. Fails only if
    /// the key cannot sign.
    pub fn sign(
        &self,
        identity: &Identity,
        protocols: &Protocols,
    ) -> Result<Vec<u8>, libp2p::identity::SigningError> {
        let wire = Wire {
            version: VERSION,
            key: self.key,
            sequence: self.sequence,
            validity: self.validity,
            roles: self.roles.bits(),
            region: self.region.as_ref().map(|r| r.as_str().as_bytes().to_vec()),
            addrs: self
                .shard_addrs
                .iter()
                .chain(&self.https_addrs)
                .map(Multiaddr::to_vec)
                .collect(),
            certificate_hashes: self.certificate_hashes.clone(),
            load: self.load,
        };
        let envelope = SignedEnvelope::new(
            identity.keypair(),
            domain(protocols),
            PAYLOAD_TYPE.to_vec(),
            wire.encode(),
        )?;
        Ok(envelope.into_protobuf_encoding())
    }

    /// Decodes and verifies a record of `peer`. Drops addresses that the policy does not allow.
    /// `seen` is the sequence number of the newest known record of the peer.
    pub fn verify(
        bytes: &[u8],
        peer: &PeerId,
        protocols: &Protocols,
        policy: AddressPolicy,
        seen: Option<u64>,
        now_ms: u64,
    ) -> Result<Self, RecordError> {
        let envelope =
            SignedEnvelope::from_protobuf_encoding(bytes).map_err(|_| RecordError::Malformed)?;
        let (payload, signer) = envelope
            .payload_and_signing_key(domain(protocols), PAYLOAD_TYPE)
            .map_err(|_| RecordError::Signature)?;
        if signer.to_peer_id() != *peer {
            return Err(RecordError::Signer);
        }
        let mut payload = payload;
        if payload.first() != Some(&VERSION) {
            return Err(RecordError::Malformed);
        }
        let wire = Wire::decode_all(&mut payload).map_err(|_| RecordError::Malformed)?;
        if key_of(peer) != Some(wire.key) {
            return Err(RecordError::Signer);
        }
        let record = wire.read(policy)?;
        let Validity { issued_ms, expires_ms } = record.validity;
        let max_lifetime = u64::try_from(MAX_LIFETIME.as_millis()).unwrap_or(u64::MAX);
        if issued_ms > now_ms.saturating_add(MAX_SKEW_MS)
            || expires_ms.saturating_sub(issued_ms) > max_lifetime
        {
            return Err(RecordError::Validity);
        }
        if expires_ms <= now_ms {
            return Err(RecordError::Expired);
        }
        if seen.is_some_and(|seen| record.sequence < seen) {
            return Err(RecordError::Sequence);
        }
        Ok(record)
    }

    /// Whether the record has not expired.
    pub fn is_valid_at(&self, now_ms: u64) -> bool {
        now_ms < self.validity.expires_ms
    }
}

impl Wire {
    fn read(self, policy: AddressPolicy) -> Result<ServiceRecord, RecordError> {
        if self.addrs.len() > MAX_ADDRESSES
            || self.certificate_hashes.len() > MAX_CERTIFICATES
            || self.addrs.iter().any(|a| a.len() > MAX_ADDRESS_BYTES)
        {
            return Err(RecordError::Content);
        }
        let region = match self.region {
            Some(bytes) => {
                let name = String::from_utf8(bytes).map_err(|_| RecordError::Content)?;
                Some(name.parse().map_err(|_| RecordError::Content)?)
            }
            None => None,
        };
        let mut addrs = Vec::with_capacity(self.addrs.len());
        for bytes in self.addrs {
            addrs.push(Multiaddr::try_from(bytes).map_err(|_| RecordError::Content)?);
        }
        addrs.retain(|addr| policy.allows(addr));
        let (https_addrs, shard_addrs) = addrs.into_iter().partition(is_http);
        Ok(ServiceRecord {
            key: self.key,
            sequence: self.sequence,
            validity: self.validity,
            roles: Roles::from_bits(self.roles),
            region,
            shard_addrs,
            https_addrs,
            certificate_hashes: self.certificate_hashes,
            load: self.load,
        })
    }
}

fn is_http(addr: &Multiaddr) -> bool {
    addr.iter().any(|part| part == Protocol::Http)
}

/// The HTTPS addresses for this node's record: at most two that the policy allows.
pub(crate) fn https_addresses(offered: &[Multiaddr], policy: AddressPolicy) -> Vec<Multiaddr> {
    let valid = offered.iter().filter(|addr| is_http(addr) && policy.allows(addr));
    valid.take(MAX_HTTPS_ADDRESSES).cloned().collect()
}

/// Domain of the signature. It contains the chain, so that a record is valid on one chain only.
fn domain(protocols: &Protocols) -> String {
    format!("{}/service-record", protocols.chain())
}

/// The shard addresses for this node's record, from the addresses that the service is bound to. An
/// unspecified IPv4 address stands for each IPv4 address in `hosts`, and an unspecified IPv6 address
/// for all of `hosts`, since the service accepts both families there. Returns only addresses that
/// the policy allows, without duplicates, at most [`MAX_ADDRESSES`]. Behind a NAT there may be none.
pub(crate) fn shard_addresses(
    listen: &[SocketAddr],
    hosts: &[IpAddr],
    policy: AddressPolicy,
) -> Vec<Multiaddr> {
    let hosts = rank_hosts(hosts, policy);
    let mut addrs: Vec<Multiaddr> = Vec::new();
    for bound in listen {
        let ips = if bound.ip().is_unspecified() {
            hosts.iter().filter(|ip| bound.is_ipv6() || ip.is_ipv4()).copied().collect()
        } else {
            vec![bound.ip()]
        };
        for ip in ips {
            let addr = quic_addr(SocketAddr::new(ip, bound.port()));
            if policy.allows(&addr) && !addrs.contains(&addr) && addrs.len() < MAX_ADDRESSES {
                addrs.push(addr);
            }
        }
    }
    addrs
}

/// The allowed IPs, each once. Globally routable ones come first and loopback last. The families
/// alternate, so that many addresses of one leave room for the other.
fn rank_hosts(hosts: &[IpAddr], policy: AddressPolicy) -> Vec<IpAddr> {
    let mut ranked: Vec<((u8, usize), IpAddr)> = Vec::new();
    for ip in hosts.iter().copied().filter(|ip| policy.allows_ip(*ip)) {
        let scope = u8::from(!AddressPolicy::Global.allows_ip(ip)) + u8::from(ip.is_loopback());
        let is_alike = |(rank, other): &&((u8, usize), IpAddr)| {
            rank.0 == scope && other.is_ipv4() == ip.is_ipv4()
        };
        if ranked.iter().all(|(_, other)| *other != ip) {
            ranked.push(((scope, ranked.iter().filter(is_alike).count()), ip));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, ip)| ip).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: u64 = 1_800_000_000_000;

    fn identity(n: u8) -> Identity {
        Identity::from_secret([n; 32]).unwrap()
    }

    fn chain(n: u8) -> Protocols {
        Protocols::new(&[n; 32])
    }

    fn record(signer: &Identity) -> ServiceRecord {
        ServiceRecord {
            key: signer.key(),
            sequence: 5,
            validity: Validity { issued_ms: NOW - 1000, expires_ms: NOW + 1000 },
            roles: Roles { super_node: true, relay: false },
            region: Some("eu-1".parse().unwrap()),
            shard_addrs: vec!["/ip4/8.8.8.8/udp/9003/quic-v1".parse().unwrap()],
            https_addrs: vec!["/dns4/films.example/tcp/443/tls/http".parse().unwrap()],
            certificate_hashes: vec![[9; 32]],
            load: 3,
        }
    }

    fn verify(bytes: &[u8], peer: &Identity) -> Result<ServiceRecord, RecordError> {
        ServiceRecord::verify(bytes, &peer.peer_id(), &chain(1), AddressPolicy::Global, None, NOW)
    }

    #[test]
    fn released_record_keeps_its_bytes() {
        // As version 6e46441 signs it.
        let released = "\
            0a24080112208a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c1215\
            2f6e736e2f736572766963652d7265636f72642f311a8601018a88e3dd7409f195fd52db2d3cba5d\
            72ca6709bf1d94121bf3748801b40f6f5c0500000000000000184c5c18a3010000e8535c18a30100\
            0001011065752d31082c04080808089102232bcd0358360d66696c6d732e6578616d706c650601bb\
            c003e003040909090909090909090909090909090909090909090909090909090909090909032a40\
            fc86696d850171c81fd69286cd2859f0e123ff3432f59e5084bd8fda4da0522405428d46aac16143\
            19788f22fd025fabefd221048b700f798e7a87c1ed0b6c07";
        let (me, released) = (identity(1), hex::decode(released).unwrap());
        assert_eq!(verify(&released, &me), Ok(record(&me)));
        assert_eq!(record(&me).sign(&me, &chain(1)).unwrap(), released);
        assert_eq!(Roles { super_node: false, relay: true }.bits(), 2);
    }

    #[test]
    fn record_of_another_signer_is_rejected() {
        let (me, other) = (identity(1), identity(2));
        let forged = record(&me).sign(&other, &chain(1)).unwrap();
        assert_eq!(verify(&forged, &me), Err(RecordError::Signer));
        assert_eq!(verify(&forged, &other), Err(RecordError::Signer));
        let theirs = record(&other).sign(&other, &chain(1)).unwrap();
        assert_eq!(verify(&theirs, &me), Err(RecordError::Signer));
    }

    #[test]
    fn record_of_another_chain_is_rejected() {
        let me = identity(1);
        let bytes = record(&me).sign(&me, &chain(2)).unwrap();
        assert_eq!(verify(&bytes, &me), Err(RecordError::Signature));
    }

    #[test]
    fn any_changed_byte_invalidates_the_record() {
        let me = identity(1);
        let bytes = record(&me).sign(&me, &chain(1)).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(verify(&changed, &me).is_err(), "byte {at}");
        }
    }

    #[test]
    fn validity_period_is_checked() {
        let me = identity(1);
        let with = |issued_ms, expires_ms| {
            let validity = Validity { issued_ms, expires_ms };
            let bytes = ServiceRecord { validity, ..record(&me) }.sign(&me, &chain(1)).unwrap();
            verify(&bytes, &me).map(|_| ())
        };
        assert_eq!(with(NOW - 10, NOW), Err(RecordError::Expired));
        assert_eq!(with(NOW - 10, NOW + 1), Ok(()));
        assert_eq!(with(NOW + 60_001, NOW + 70_000), Err(RecordError::Validity));
        assert_eq!(with(NOW, NOW + 24 * 3600 * 1000 + 1), Err(RecordError::Validity));
        assert_eq!(with(0, u64::MAX), Err(RecordError::Validity));
        assert_eq!(with(u64::MAX, 0), Err(RecordError::Validity));
    }

    #[test]
    fn older_record_is_rejected() {
        let me = identity(1);
        let bytes = record(&me).sign(&me, &chain(1)).unwrap();
        let with = |seen| {
            let policy = AddressPolicy::Global;
            ServiceRecord::verify(&bytes, &me.peer_id(), &chain(1), policy, seen, NOW).map(|_| ())
        };
        assert_eq!(with(Some(5)), Ok(()));
        assert_eq!(with(Some(6)), Err(RecordError::Sequence));
    }

    #[test]
    fn limits_and_address_policy_are_enforced() {
        let me = identity(1);
        let sign = |r: ServiceRecord| r.sign(&me, &chain(1)).unwrap();
        let addr: Multiaddr = "/ip4/8.8.8.8/udp/9003/quic-v1".parse().unwrap();
        let many = ServiceRecord { shard_addrs: vec![addr; 9], ..record(&me) };
        assert_eq!(verify(&sign(many), &me), Err(RecordError::Content));
        let hashes = ServiceRecord { certificate_hashes: vec![[0; 32]; 5], ..record(&me) };
        assert_eq!(verify(&sign(hashes), &me), Err(RecordError::Content));
        let private = ServiceRecord {
            shard_addrs: vec!["/ip4/10.0.0.1/udp/9003/quic-v1".parse().unwrap()],
            ..record(&me)
        };
        assert!(verify(&sign(private), &me).unwrap().shard_addrs.is_empty());
    }

    #[test]
    fn unspecified_ip_expands_to_host_addresses() {
        let hosts = ["127.0.0.1", "8.8.8.8", "8.8.8.8", "::1", "2606:4700::1"];
        let hosts = hosts.map(|ip| ip.parse().unwrap());
        let text = |listen: &str, policy| -> Vec<String> {
            shard_addresses(&[listen.parse().unwrap()], &hosts, policy)
                .iter()
                .map(Multiaddr::to_string)
                .collect()
        };
        let any = AddressPolicy::Any;
        assert_eq!(
            text("0.0.0.0:9003", any),
            ["/ip4/8.8.8.8/udp/9003/quic-v1", "/ip4/127.0.0.1/udp/9003/quic-v1"]
        );
        assert_eq!(text("0.0.0.0:9003", AddressPolicy::Global), ["/ip4/8.8.8.8/udp/9003/quic-v1"]);
        assert_eq!(text("127.0.0.1:7", any), ["/ip4/127.0.0.1/udp/7/quic-v1"]);
        assert!(text("127.0.0.1:7", AddressPolicy::Global).is_empty());
        assert_eq!(
            text("[::]:7", AddressPolicy::Global),
            ["/ip4/8.8.8.8/udp/7/quic-v1", "/ip6/2606:4700::1/udp/7/quic-v1"]
        );
        assert_eq!(text("[::]:7", any).len(), 4);
        let listen = ["[::]:9003".parse().unwrap()];
        let home = ["192.168.1.7".parse().unwrap()];
        assert!(shard_addresses(&listen, &home, AddressPolicy::Global).is_empty(), "a NAT");
    }

    #[test]
    fn many_addresses_of_one_family_leave_room() {
        let mut hosts: Vec<IpAddr> =
            (1..=20).map(|n| format!("2606:4700::{n}").parse().unwrap()).collect();
        hosts.push("8.8.8.8".parse().unwrap());
        let addrs = shard_addresses(&["[::]:1".parse().unwrap()], &hosts, AddressPolicy::Global);
        assert_eq!(addrs.len(), MAX_ADDRESSES);
        assert!(addrs.contains(&"/ip4/8.8.8.8/udp/1/quic-v1".parse().unwrap()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            prop_assert!(verify(&bytes, &identity(1)).is_err());
        }

        /// A signed envelope with an arbitrary payload: only a record is accepted, and nothing
        /// panics.
        #[test]
        fn arbitrary_signed_payload_never_panics(mut payload: Vec<u8>, versioned: bool) {
            if versioned && !payload.is_empty() {
                payload[0] = VERSION;
            }
            let me = identity(1);
            let envelope = SignedEnvelope::new(
                me.keypair(), domain(&chain(1)), PAYLOAD_TYPE.to_vec(), payload,
            ).unwrap();
            let _ = verify(&envelope.into_protobuf_encoding(), &me);
        }
    }
}
