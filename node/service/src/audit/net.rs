//! Network access of the auditor: directory lookups, service records and probes.

mod claims;

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use libp2p::PeerId;
use nsn_base::{
    address::{ip_of, quic_socket},
    clock::unix_ms,
    sync::lock,
};
use nsn_overlay::extension::ServiceSlot;
use nsn_p2p::{
    AddressPolicy, OverlayKey,
    dht::Key,
    identity::{key_of, peer_id_of},
    nat,
    peers::{ServiceError, ServiceRecord},
};
use nsn_primitives::catalogue::State;
use nsn_relay::{
    BlobId, ContentId,
    client::probe::{self, Outcome, Peer, ProbeFailure, ProbeFetchError, Prober},
    placement::audit::witnesses,
};
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use tokio::time::timeout;

use super::{
    Config,
    cache::{AuditCache, KnownManifest, MAX_ADDRS, ShardEndpoint, target},
    driver::{AuditNetwork, ProbeReport},
    plan::{Basis, Blob, Probe, ProbeResult},
    shortlist::Shortlist,
};
use crate::catalogue::Catalogue;

/// Maximum number of providers per lookup.
const PROVIDERS: usize = 20;

/// Timeout for asking the other storage nodes for what a subject has refused.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of connected peers that are asked whether this node is online.
const LINE_WITNESSES: usize = 4;

/// Sends lookups and probes. All clones share one UDP socket.
#[derive(Clone)]
pub(super) struct ProbeNetwork {
    pub(super) config: Config,
    pub(super) own_key: OverlayKey,
    pub(super) overlay: ServiceSlot<nsn_p2p::Overlay>,
    pub(super) relay: ServiceSlot<nsn_relay::Relay>,
    pub(super) catalogue: Catalogue,
    pub(super) cache: Arc<Mutex<AuditCache>>,
    pub(super) policy: AddressPolicy,
    pub(super) prober: Prober,
    /// First block of the open window.
    pub(super) window_begins: u32,
    /// Those of this window, by the index of the storage node.
    pub(super) shortlists: Arc<Mutex<HashMap<u32, Shortlist>>>,
}

impl AuditNetwork for ProbeNetwork {
    fn open_window(&mut self, begins: u32, deadline: Duration) {
        self.window_begins = begins;
        self.shortlists = Arc::default();
        self.config.deadline = deadline;
    }

    async fn lookup(&self, blob: Blob) -> Option<Vec<OverlayKey>> {
        let overlay = self.overlay.current()?;
        let key = match blob {
            Blob::Content(id) => Key::content(&BlobId::from(id).0),
            Blob::Shard { id, .. } => Key::shard(&BlobId::from(id).0),
            Blob::Registered(content) => {
                // A content that no storage node delivers says nothing about the directory.
                let known = self.registered_manifest(content).await;
                let first = known.and_then(|known| known.manifest.shards().first().copied());
                let Some(first) = first else { return Some(Vec::new()) };
                Key::shard(&BlobId::from(first.id).0)
            }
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
        let not_sent = |result| ProbeReport {
            result,
            super_node: false,
            took: Duration::ZERO,
            upcoming: None,
        };
        let key = probe.subject.key;
        let Some(id) = peer_id_of(&key) else { return not_sent(ProbeResult::NoAddress) };
        let ShardEndpoint { addrs, super_node, .. } = match self.endpoint(key).await {
            Ok(endpoint) => endpoint,
            Err(result) => return not_sent(result),
        };
        let peer = Peer { id, addrs };
        let (mut result, took) = match self.ask(&peer, &probe).await {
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
            if !super_node && self.has_withdrawn(key, &peer).await {
                result = ProbeResult::NoAddress;
            }
        }
        let is_refusal =
            matches!(result, ProbeResult::NotFound | ProbeResult::Missed(ProbeFailure::Refused));
        if is_refusal && let Blob::Content(content) = probe.claim.blob {
            lock(&self.cache).forget_announcement(&key, content);
        }

        let mut upcoming = None;
        if is_refusal
            && probe.claim.basis == Basis::Assigned
            && let Blob::Content(content) = probe.claim.blob
        {
            let mut failing = Vec::new();
            let others = self.is_served_by_others(&probe, content, &mut failing);
            if !timeout(OTHERS_TIMEOUT, others).await.unwrap_or(false) {
                result = ProbeResult::Unavailable;
                upcoming = self.upcoming(probe.subject.binding, content, &failing).await;
            }
        }
        ProbeReport { result, super_node, took, upcoming }
    }

    async fn is_online(&self, subject: OverlayKey) -> bool {
        let Some(overlay) = self.overlay.current() else { return false };
        // Probes need QUIC, while the overlay also works over TCP alone.
        let lacks_quic = |nat: nat::Status| {
            nat.is_quic_filtered || nat.verdict.state == nat::ReachabilityState::UdpBlocked
        };
        if overlay.nat.status().await.is_ok_and(lacks_quic) {
            return false;
        }

        let endpoint = lock(&self.cache).endpoint(&subject);
        let addrs = endpoint.map(|endpoint| endpoint.addrs).unwrap_or_default();
        // A peer on this host responds without any line, as all subjects of a test network do.
        let needs_line =
            self.policy == AddressPolicy::Global || addrs.iter().any(|addr| !is_own(addr.ip()));
        let is_proof = |addr: &String| {
            let ip = addr.parse().ok().and_then(|addr| ip_of(&addr));
            ip.is_some_and(|ip| self.policy.allows_ip(ip) && !(needs_line && is_own(ip)))
        };

        let connected = overlay.peers.connected_peers().await.unwrap_or_default();
        let witnesses: Vec<PeerId> = connected
            .iter()
            .filter(|peer| peer.addresses.iter().all(is_proof))
            .filter_map(|peer| peer.peer_id.parse().ok())
            .sample(&mut rand::rng(), LINE_WITNESSES);

        let answers: FuturesUnordered<_> =
            witnesses.into_iter().map(|peer| overlay.peers.fresh_service_record(peer)).collect();
        let any = answers.any(|answer| {
            std::future::ready(matches!(answer, Ok(_) | Err(ServiceError::NotOffered)))
        });
        timeout(self.config.record_timeout, any).await.unwrap_or(false)
    }
}

/// Whether an address belongs to this host.
fn is_own(ip: IpAddr) -> bool {
    ip.is_loopback() || nsn_base::uplink::source_towards(ip).is_ok_and(|source| source == ip)
}

/// The bytes that a probe asks for. The lower half of its random number selects the blob, the upper half the
/// chunk group.
fn request(probe: &Probe, known: Option<&KnownManifest>) -> probe::Target {
    let blob = target(&probe.claim, known, probe.random & u64::from(u32::MAX));
    probe::Target { blob: blob.id, len: blob.len, choice: probe.random >> 32 }
}

impl ProbeNetwork {
    /// Requests the bytes of a probe, and before them the manifest if that is needed to choose them.
    async fn ask(&self, peer: &Peer, probe: &Probe) -> Outcome {
        let known = match probe.claim.blob {
            Blob::Content(content) if probe.claim.basis != Basis::Listed => {
                match self.manifest(peer, content).await {
                    // A second timeout could end after the report.
                    Err(ProbeFetchError::Missed(reason @ ProbeFailure::Unreachable)) => {
                        return Outcome::Failed(reason);
                    }
                    // After another failure, the probe requests a part of the manifest itself.
                    known => known.ok().flatten(),
                }
            }
            Blob::Registered(content) => self.registered_manifest(content).await,
            Blob::Content(_) | Blob::Shard { .. } => None,
        };

        let requested = request(probe, known.as_ref());
        let outcome = self.prober.probe(peer, &requested, self.config.deadline).await;
        if !matches!((probe.claim.blob, &outcome), (Blob::Registered(_), Outcome::NotFound)) {
            return outcome;
        }

        // A relay has only what its viewers have read, and was listed for the first shard.
        let first = target(&probe.claim, known.as_ref(), 0);
        let first = probe::Target { blob: first.id, len: first.len, ..requested };
        self.prober.probe(peer, &first, self.config.deadline).await
    }

    /// The manifest of a registered content, from the cache or from one of its storage nodes.
    async fn registered_manifest(&self, content: ContentId) -> Option<KnownManifest> {
        if let Some(known) = lock(&self.cache).manifest(content) {
            return Some(known);
        }
        let registered = self.catalogue.registration(content).await.ok()??;
        let nodes = self.catalogue.nodes();
        let mut holders =
            nodes.view.placement.nodes_of(registered.number, registered.copies.into());
        // Otherwise a dead one would be waited for in each window.
        holders.shuffle(&mut rand::rng());

        for index in holders {
            let key = nodes.get(index)?.key;
            let Ok(endpoint) = self.endpoint(key).await else { continue };
            let peer = Peer { id: peer_id_of(&key)?, addrs: endpoint.addrs };
            if let Ok(Some(known)) = self.manifest(&peer, content).await {
                return Some(known);
            }
        }
        None
    }

    /// Whether an unreachable relay says that it serves nothing now. A relay does that when it is drained
    /// or out of traffic, and its provider records outlast that.
    async fn has_withdrawn(&self, key: OverlayKey, peer: &Peer) -> bool {
        let Some(overlay) = self.overlay.current() else { return false };
        let answer =
            timeout(self.refresh_timeout(), overlay.peers.fresh_service_record(peer.id)).await;
        let endpoint = match answer {
            Ok(Ok(record)) => Some(self.endpoint_of(&record)),
            Ok(Err(ServiceError::NotOffered)) => None,
            _ => return false,
        };

        // With a new address, the next probe goes there.
        let has_withdrawn = endpoint.as_ref().is_none_or(|endpoint| endpoint.addrs.is_empty());
        lock(&self.cache).set_endpoint(key, endpoint);
        has_withdrawn
    }

    /// Whether enough other storage nodes serve what the subject has refused, so that the refusal counts. Adds
    /// those that are asked and fail to `failing`.
    async fn is_served_by_others(
        &self,
        probe: &Probe,
        content: ContentId,
        failing: &mut Vec<u32>,
    ) -> bool {
        let registered = match self.catalogue.registration(content).await {
            // The subject may have deleted a content that has ended meanwhile.
            Ok(Some(registered)) if registered.state == State::Active => registered,
            _ => return false,
        };
        let (nodes, subject) = (self.catalogue.nodes(), probe.subject.binding);
        let (others, needed) =
            witnesses(&nodes.view.placement, subject, registered.number, registered.copies);
        let bytes = registered.bytes;
        let ask = |index| {
            let key = nodes.get(index).map(|node| node.key);
            async move { Some((index, self.serves(key?, content, bytes, probe).await?)) }
        };

        let mut answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        let mut delivered = 0;
        while delivered < needed
            && let Some(answer) = answers.next().await
        {
            match answer {
                Some((_, true)) => delivered += 1,
                Some((index, false)) => failing.push(index),
                None => {}
            }
        }
        delivered == needed
    }

    /// Whether the node with `key` serves what `probe` asks for. `None` if the content does not have `bytes` bytes,
    /// since storage nodes refuse one of another length than registered.
    async fn serves(
        &self,
        key: OverlayKey,
        content: ContentId,
        bytes: u64,
        probe: &Probe,
    ) -> Option<bool> {
        let (Some(id), Ok(endpoint)) = (peer_id_of(&key), self.endpoint(key).await) else {
            return Some(false);
        };
        let peer = Peer { id, addrs: endpoint.addrs };
        let Ok(Some(known)) = self.manifest(&peer, content).await else { return Some(false) };
        if known.manifest.total_len() != bytes {
            return None;
        }

        let outcome =
            self.prober.probe(&peer, &request(probe, Some(&known)), self.config.deadline).await;
        Some(matches!(outcome, Outcome::Served { .. }))
    }

    /// Addresses of a subject: from a service record that is still valid, or else from a new one.
    /// If a super-node does not respond, its last known addresses are used, since the overlay
    /// disconnects graylisted peers.
    ///
    /// # Errors
    /// [`ProbeResult::NoAddress`], or [`ProbeResult::NotAsked`] if this node could not look for it.
    async fn endpoint(&self, key: OverlayKey) -> Result<ShardEndpoint, ProbeResult> {
        if key == self.own_key {
            return self.own_endpoint().ok_or(ProbeResult::NoAddress);
        }
        let last_known = lock(&self.cache).endpoint(&key);
        let now_ms = unix_ms();
        if let Some(endpoint) = last_known.as_ref().filter(|endpoint| endpoint.is_current(now_ms)) {
            return Ok(endpoint.clone());
        }
        let is_usable = |endpoint: &ShardEndpoint| endpoint.is_usable(now_ms);
        let last_known = last_known.filter(is_usable);
        let (Some(overlay), Some(peer)) = (self.overlay.current(), peer_id_of(&key)) else {
            return last_known.ok_or(ProbeResult::NotAsked);
        };
        let within =
            if last_known.is_some() { self.refresh_timeout() } else { self.config.record_timeout };
        match timeout(within, overlay.peers.service_record(peer)).await {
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
        if let Some(overlay) = self.overlay.current() {
            overlay.peers.report_unresponsive(peer);
        }
        let mut cache = lock(&self.cache);
        if let Some(endpoint) = cache.endpoint(&key).filter(|endpoint| endpoint.super_node) {
            cache.set_endpoint(key, Some(ShardEndpoint { expires_ms: 0, ..endpoint }));
        }
    }

    /// Where this node listens. Many routers do not let it reach its own public address.
    fn own_endpoint(&self) -> Option<ShardEndpoint> {
        let mut addr = self.relay.current()?.local_addr()?;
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

    /// The manifest of a content that `peer` should hold, from the cache or from the peer. `None` if it is
    /// longer than any blob.
    async fn manifest(
        &self,
        peer: &Peer,
        content: ContentId,
    ) -> Result<Option<KnownManifest>, ProbeFetchError> {
        if let Some(known) = lock(&self.cache).manifest(content) {
            return Ok(Some(known));
        }
        let max_len = self.config.max_manifest_len();
        let fetched = self.prober.manifest(peer, content, max_len, self.config.deadline).await;
        let manifest = fetched.inspect_err(|error| {
            tracing::debug!(target: "nsn::audit", %content, %error, "cannot fetch a manifest");
        })?;

        let known = KnownManifest::new(manifest);
        Ok(known.inspect(|known| lock(&self.cache).store_manifest(content, known.clone())))
    }

    /// Timeout for the service record of a peer whose earlier one is known. It is short, since a dead peer
    /// costs this and a probe's timeout.
    fn refresh_timeout(&self) -> Duration {
        self.config.record_timeout.min(self.config.deadline / 2)
    }
}
