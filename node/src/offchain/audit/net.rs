//! Network access of the auditor: directory lookups, service records and probes.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use libp2p::PeerId;
use nsn_base::{address::quic_socket, clock::unix_ms, sync::lock};
use nsn_p2p::{
    AddressPolicy, OverlayKey,
    dht::Key,
    identity::{key_of, peer_id_of},
    peers::{ServiceError, ServiceRecord},
};
use nsn_relay::{
    BlobId, ContentId,
    client::probe::{self, Outcome, Peer, ProbeFailure, Prober},
    placement::audit::witnesses,
};
use nsn_runtime::catalogue::State;
use tokio::time::timeout;

use super::{
    Config,
    cache::{AuditCache, KnownManifest, MAX_ADDRS, ShardEndpoint, target},
    driver::{AuditNetwork, ProbeReport},
    plan::{Basis, Blob, Probe, ProbeResult},
};
use crate::offchain::Handles;

/// Maximum number of providers per lookup.
const PROVIDERS: usize = 20;

/// Timeout for asking the other storage nodes for what a subject has refused.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends lookups and probes. All clones share one UDP socket.
#[derive(Clone)]
pub(super) struct ProbeNetwork {
    pub(super) config: Config,
    pub(super) node: Handles,
    pub(super) cache: Arc<Mutex<AuditCache>>,
    pub(super) policy: AddressPolicy,
    pub(super) prober: Prober,
}

impl AuditNetwork for ProbeNetwork {
    async fn lookup(&self, blob: Blob) -> Option<Vec<OverlayKey>> {
        let overlay = self.node.overlay.current()?;
        let key = match blob {
            Blob::Content(id) => Key::content(&BlobId::from(id).0),
            Blob::Shard { id, .. } => Key::shard(&BlobId::from(id).0),
        };
        match overlay.dht.find_providers(key, PROVIDERS).await {
            Ok(found) => Some(found.iter().filter_map(key_of).collect()),
            Err(error) => {
                tracing::debug!(target: "nsn::audit", ?blob, %error, "directory lookup failed");
                None
            }
        }
    }

    async fn probe(&self, probe: Probe) -> ProbeReport {
        let not_sent = |result| ProbeReport { result, super_node: false, took: Duration::ZERO };
        let key = probe.subject.key;
        let Some(id) = peer_id_of(&key) else { return not_sent(ProbeResult::NoAddress) };
        let ShardEndpoint { addrs, super_node, .. } = match self.endpoint(key).await {
            Ok(endpoint) => endpoint,
            Err(result) => return not_sent(result),
        };
        let peer = Peer { id, addrs };
        let known = match probe.claim.blob {
            Blob::Content(content) if probe.claim.basis != Basis::Listed => {
                self.manifest(&peer, content).await
            }
            Blob::Content(_) | Blob::Shard { .. } => None,
        };
        let requested = request(&probe, known.as_ref());
        let outcome = self.prober.probe(&peer, &requested, self.config.deadline).await;
        let (mut result, took) = match outcome {
            Outcome::Served { took, .. } => (ProbeResult::Served, took),
            Outcome::NotFound => (ProbeResult::NotFound, Duration::ZERO),
            Outcome::Failed(reason) => (ProbeResult::Missed(reason), Duration::ZERO),
            Outcome::NotAsked(error) => {
                tracing::debug!(target: "nsn::audit", peer = %peer.id, %error, "cannot send a probe");
                (ProbeResult::NotAsked, Duration::ZERO)
            }
        };
        if result == ProbeResult::Missed(ProbeFailure::Unreachable) {
            self.expire_endpoint(key, id);
        }
        let is_refusal =
            matches!(result, ProbeResult::NotFound | ProbeResult::Missed(ProbeFailure::Refused));
        if is_refusal && probe.claim.basis == Basis::Assigned {
            let others = self.is_served_by_others(&probe);
            if !timeout(OTHERS_TIMEOUT, others).await.unwrap_or(false) {
                result = ProbeResult::Unavailable;
            }
        }
        ProbeReport { result, super_node, took }
    }
}

/// The bytes that a probe asks for. The lower half of its random number selects the blob, the upper half the
/// chunk group.
fn request(probe: &Probe, known: Option<&KnownManifest>) -> probe::Target {
    let blob = target(&probe.claim, known, probe.random & u64::from(u32::MAX));
    probe::Target { blob: blob.id, len: blob.len, choice: probe.random >> 32 }
}

impl ProbeNetwork {
    /// Whether enough other storage nodes serve what the subject has refused, so that the refusal counts.
    async fn is_served_by_others(&self, probe: &Probe) -> bool {
        let Blob::Content(content) = probe.claim.blob else { return false };
        let registered = match self.node.catalogue.registration(content).await {
            // The subject may have deleted a content that has ended meanwhile.
            Ok(Some(registered)) if registered.state == State::Active => registered,
            _ => return false,
        };
        let (nodes, subject) = (self.node.catalogue.nodes(), probe.subject.binding);
        let (others, needed) =
            witnesses(&nodes.view.placement, subject, registered.number, registered.copies);
        let others = others.into_iter().filter_map(|index| Some(nodes.get(index)?.key));
        let answers: FuturesUnordered<_> =
            others.map(|key| self.serves(key, content, registered.bytes, probe)).collect();
        answers.filter(|serves| std::future::ready(*serves)).take(needed).count().await == needed
    }

    /// Whether the node with `key` serves what `probe` asks for, of a content of `bytes` bytes.
    async fn serves(&self, key: OverlayKey, content: ContentId, bytes: u64, probe: &Probe) -> bool {
        let (Some(id), Ok(endpoint)) = (peer_id_of(&key), self.endpoint(key).await) else {
            return false;
        };
        let peer = Peer { id, addrs: endpoint.addrs };
        // Storage nodes refuse a content of another length than registered.
        let known = self.manifest(&peer, content).await;
        let Some(known) = known.filter(|known| known.manifest.total_len() == bytes) else {
            return false;
        };
        let outcome =
            self.prober.probe(&peer, &request(probe, Some(&known)), self.config.deadline).await;
        matches!(outcome, Outcome::Served { .. })
    }

    /// Addresses of a subject: from a service record that is still valid, or else from a new one.
    /// If a super-node does not respond, its last known addresses are used, since the overlay
    /// disconnects graylisted peers.
    ///
    /// # Errors
    /// [`ProbeResult::NoAddress`], or [`ProbeResult::NotAsked`] if this node could not look for it.
    async fn endpoint(&self, key: OverlayKey) -> Result<ShardEndpoint, ProbeResult> {
        if key == self.node.identity.key() {
            return self.own_endpoint().ok_or(ProbeResult::NoAddress);
        }
        let last_known = lock(&self.cache).endpoint(&key);
        let now_ms = unix_ms();
        if let Some(endpoint) = last_known.as_ref().filter(|endpoint| endpoint.is_current(now_ms)) {
            return Ok(endpoint.clone());
        }
        let is_usable = |endpoint: &ShardEndpoint| endpoint.is_usable(now_ms);
        let last_known = last_known.filter(is_usable);
        let (Some(overlay), Some(peer)) = (self.node.overlay.current(), peer_id_of(&key)) else {
            return last_known.ok_or(ProbeResult::NotAsked);
        };
        match timeout(self.config.record_timeout, overlay.peers.service_record(peer)).await {
            Ok(Ok(record)) => {
                let endpoint = self.endpoint_of(&record);
                lock(&self.cache).set_endpoint(key, Some(endpoint.clone()));
                Some(endpoint).filter(is_usable).ok_or(ProbeResult::NoAddress)
            }
            Ok(Err(ServiceError::NotOffered)) => {
                lock(&self.cache).set_endpoint(key, None);
                Err(ProbeResult::NoAddress)
            }
            Ok(Err(ServiceError::Busy | ServiceError::Closed(_))) => {
                last_known.ok_or(ProbeResult::NotAsked)
            }
            _ => last_known.ok_or(ProbeResult::NoAddress),
        }
    }

    /// Lets the next probe ask for a new service record: a node may return with another address.
    fn expire_endpoint(&self, key: OverlayKey, peer: PeerId) {
        if let Some(overlay) = self.node.overlay.current() {
            overlay.peers.report_unresponsive(peer);
        }
        let mut cache = lock(&self.cache);
        if let Some(endpoint) = cache.endpoint(&key).filter(|endpoint| endpoint.super_node) {
            cache.set_endpoint(key, Some(ShardEndpoint { expires_ms: 0, ..endpoint }));
        }
    }

    /// Where this node listens. Many routers do not let it reach its own public address.
    fn own_endpoint(&self) -> Option<ShardEndpoint> {
        let mut addr = self.node.relay.current()?.local_addr()?;
        if addr.ip().is_unspecified() {
            addr.set_ip(if addr.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        Some(ShardEndpoint { addrs: vec![addr], super_node: true, expires_ms: u64::MAX })
    }

    fn endpoint_of(&self, record: &ServiceRecord) -> ShardEndpoint {
        let allowed = record.shard_addrs.iter().filter(|addr| self.policy.allows(addr));
        // That this node lacks a family must not count against the peer.
        let routed =
            allowed.filter_map(quic_socket).filter(|addr| nsn_base::uplink::has_route(addr.ip()));
        let addrs: Vec<SocketAddr> = routed.take(MAX_ADDRS).collect();
        ShardEndpoint {
            addrs,
            super_node: record.roles.super_node,
            expires_ms: record.validity.expires_ms,
        }
    }

    /// The manifest of a content that `peer` should hold, from the cache or from the peer. A
    /// failure here does not count: the probe then requests a part of the manifest itself, and that
    /// result counts.
    async fn manifest(&self, peer: &Peer, content: ContentId) -> Option<KnownManifest> {
        if let Some(known) = lock(&self.cache).manifest(content) {
            return Some(known);
        }
        let (max_len, timeout) = (self.config.max_manifest_len(), self.config.deadline);
        match self.prober.manifest(peer, content, max_len, timeout).await {
            Ok(manifest) => {
                let known = KnownManifest::new(manifest)?;
                lock(&self.cache).store_manifest(content, known.clone());
                Some(known)
            }
            Err(error) => {
                tracing::debug!(target: "nsn::audit", %content, %error, "cannot fetch a manifest");
                None
            }
        }
    }
}
