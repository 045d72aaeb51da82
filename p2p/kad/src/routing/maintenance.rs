//! Maintenance of the routing table: which peers were reached, which to check, and which to remove.

use super::{
    Config, TableManager, TableRefusal,
    health::PeerLiveness,
    reachability_checks::{Check, CheckQueue, CheckReason, Full},
    refresh::{self, Refresh, Target},
    replacement_cache::{Replacement, ReplacementCache},
    table_addresses, table_peers,
};
use crate::{
    Multiaddr, PeerId, Reputation, disk::PersistedContact, identity::key_of, keyspace::Point,
    rpc::Contact, task::Behaviour,
};
use libp2p::swarm::ConnectionId;
use lru::LruCache;
use std::{
    net::IpAddr,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

/// Maximum peers remembered as reachable: 150 bytes each, 1.2 MB.
const MAX_REACHED: NonZeroUsize = NonZeroUsize::new(8192).unwrap();

/// Interval of the search for peers without recent contact.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Metric labels of check results, so that dashboards show them from the start.
pub(crate) const OUTCOMES: [&str; 3] = ["reached", "failed", "not_made"];

/// What is known about a connected peer after identify.
#[derive(Clone, Copy, Debug)]
pub struct IdentifiedPeer<'a> {
    /// The IP address of its connection.
    pub ip: Option<IpAddr>,
    /// Whether this node has reached it, by this connection or by an earlier or parallel one.
    pub reached: bool,
    /// Its advertised addresses.
    pub advertised: &'a [Multiaddr],
}

/// Outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialOutcome {
    /// The peer was reached.
    Reached,
    /// The peer was not reached.
    Failed,
    /// This node did not dial, for reasons of its own.
    NotMade,
}

impl DialOutcome {
    pub(super) fn label(self) -> &'static str {
        let [reached, failed, not_made] = OUTCOMES;
        match self {
            Self::Reached => reached,
            Self::Failed => failed,
            Self::NotMade => not_made,
        }
    }
}

/// Result of a reachability check.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CheckResult {
    pub(super) reason: CheckReason,
    pub(super) outcome: DialOutcome,
    /// Whether the peer was admitted to the table, or the reason why not.
    pub(super) admitted: Result<(), TableRefusal>,
}

/// State of peers that the table itself does not hold.
pub(crate) struct TableMaintenance {
    own: Point,
    reachable_for: Duration,
    reached: LruCache<PeerId, Instant>,
    pub(super) checks: CheckQueue<ConnectionId>,
    pub(super) health: PeerLiveness,
    /// Time of the last search for peers without recent contact.
    last_search: Option<Instant>,
    replacements: ReplacementCache,
    pub(super) refresh: Refresh,
    /// Peers of the table before the restart that are still to be dialled, most recent contact
    /// last. At most [`crate::disk::MAX_CONTACTS`].
    restored: Vec<Contact>,
    /// Number of peers removed from the table because they became unreachable.
    pub(super) dead: u64,
    /// Whether the table has changed since the last save.
    pub(crate) changed: bool,
}

impl TableMaintenance {
    pub(crate) fn new(local: PeerId, every: Duration, config: &Config, now: Instant) -> Self {
        Self {
            own: Point::of_peer(&local),
            reachable_for: config.reachable_for,
            reached: LruCache::sparse(MAX_REACHED),
            checks: CheckQueue::new(config),
            health: PeerLiveness::new(config),
            last_search: None,
            replacements: ReplacementCache::new(config.replacements),
            refresh: Refresh::new(every, config, now),
            restored: Vec::new(),
            dead: 0,
            changed: false,
        }
    }

    fn bucket(&self, peer: &PeerId) -> u32 {
        self.own.common_prefix(&Point::of_peer(peer))
    }

    fn on_reached(&mut self, peer: &PeerId, now: Instant) {
        self.reached.push(*peer, now);
        self.health.on_contact(peer, now);
    }

    fn is_reachable(&mut self, peer: &PeerId, now: Instant) -> bool {
        let at = self.reached.get(peer);
        at.is_some_and(|at| now.saturating_duration_since(*at) <= self.reachable_for)
    }

    /// Restores the peers that were in the table before the restart. They are dialled when no other
    /// checks are waiting, and admitted like any other peer.
    pub(crate) fn restore(
        &mut self,
        mut saved: Vec<PersistedContact>,
        contact: impl Fn(PersistedContact) -> Option<Contact>,
    ) {
        saved.sort_unstable_by_key(|contact| contact.seen_ms);
        self.restored = saved.into_iter().filter_map(contact).collect();
    }

    /// Records a lookup of a point.
    pub(crate) fn on_lookup(&mut self, target: &Point, now: Instant) {
        self.refresh.on_bucket_lookup(self.own.common_prefix(target), now);
    }

    /// The bytes to look up for a target.
    pub(super) fn bytes_of(
        &self,
        target: Target,
        local: &PeerId,
        seed: [u8; 24],
    ) -> Option<Vec<u8>> {
        match target {
            Target::Own => Some(local.to_bytes()),
            Target::Bucket(bucket) => refresh::preimage(&self.own, bucket, seed),
        }
    }
}

impl TableManager {
    /// Handles the advertised addresses of a connected peer with our kad protocol. Returns `true`
    /// if it is in the table now, `false` if it will be after a successful check, or the reason for
    /// refusing it.
    pub(crate) fn identified(
        &mut self,
        kad: &mut Behaviour,
        peer: &PeerId,
        identified: IdentifiedPeer<'_>,
        reputation: &dyn Reputation,
        now: Instant,
    ) -> Result<bool, TableRefusal> {
        if identified.reached {
            self.maintenance.on_reached(peer, now);
        }
        let stored = table_addresses(kad, peer);
        let advertised = super::allowed_addresses(peer, identified.advertised, self.policy);
        // A peer of the table must not keep its slot with arbitrary new addresses.
        let has_moved = !stored.is_empty()
            && !advertised.is_empty()
            && !advertised.iter().any(|a| stored.contains(a));
        let is_known = !stored.is_empty() || self.maintenance.is_reachable(peer, now);
        if identified.reached || (is_known && !has_moved) {
            self.admit_reached(kad, peer, identified.ip, identified.advertised, reputation)?;
            return Ok(true);
        }
        // Do not dial peers that would be refused anyway.
        let (addresses, _) =
            self.decide(kad, peer, identified.ip, identified.advertised, reputation)?;
        let check =
            Check { peer: *peer, addresses, ip: identified.ip, reason: CheckReason::Newcomer };
        self.maintenance.checks.enqueue(check).map_err(|Full| TableRefusal::Unchecked)?;
        Ok(false)
    }

    /// Admits a reachable peer; if its bucket is full, adds it to the replacement cache. This must
    /// not dial the peers of the bucket: each dial would appear as a new peer at its target, which
    /// would dial in turn, and so on without end.
    fn admit_reached(
        &mut self,
        kad: &mut Behaviour,
        peer: &PeerId,
        ip: Option<IpAddr>,
        advertised: &[Multiaddr],
        reputation: &dyn Reputation,
    ) -> Result<(), TableRefusal> {
        let bucket = self.maintenance.bucket(peer);
        let admitted = self.admit(kad, peer, ip, advertised, reputation);
        match admitted {
            Ok(()) => self.maintenance.replacements.forget(bucket, peer),
            Err(TableRefusal::BucketFull) => {
                let addresses = super::allowed_addresses(peer, advertised, self.policy);
                self.maintenance.replacements.offer(bucket, Replacement { peer: *peer, addresses });
            }
            Err(_) => {}
        }
        self.maintenance.changed = true;
        admitted
    }

    /// Handles the end of any dial to a peer. Returns the result of the reachability check, if it
    /// was one.
    pub(super) fn on_dial_ended(
        &mut self,
        kad: &mut Behaviour,
        id: ConnectionId,
        peer: &PeerId,
        outcome: DialOutcome,
        reputation: &dyn Reputation,
        now: Instant,
    ) -> Option<CheckResult> {
        match outcome {
            DialOutcome::Reached => self.maintenance.on_reached(peer, now),
            DialOutcome::Failed => self.failed(kad, peer, now),
            DialOutcome::NotMade => {}
        }
        let check = self.maintenance.checks.ended(&id)?;
        Some(self.on_check_ended(kad, check, outcome, reputation, now))
    }

    fn on_check_ended(
        &mut self,
        kad: &mut Behaviour,
        check: Check,
        outcome: DialOutcome,
        reputation: &dyn Reputation,
        now: Instant,
    ) -> CheckResult {
        let Check { peer, addresses, ip, reason } = check;
        let mut admitted = Ok(());
        match (reason, outcome) {
            (CheckReason::Newcomer, DialOutcome::Reached) => {
                admitted = self.admit_reached(kad, &peer, ip, &addresses, reputation);
            }
            (CheckReason::Newcomer, DialOutcome::Failed) => {
                // It is unreachable at its new addresses and no longer advertises the old ones.
                if !table_addresses(kad, &peer).iter().any(|stored| addresses.contains(stored)) {
                    self.forget(kad, &peer);
                }
                admitted = Err(TableRefusal::Unreachable);
            }
            (CheckReason::Newcomer, DialOutcome::NotMade) => {
                admitted = Err(TableRefusal::Unchecked)
            }
            // It is admitted when it identifies itself.
            (CheckReason::Replacement | CheckReason::Restored, DialOutcome::Reached) => {}
            (CheckReason::Replacement, _) => {
                let bucket = self.maintenance.bucket(&peer);
                self.replace(bucket);
            }
            (CheckReason::Stale, DialOutcome::NotMade) => {
                self.maintenance.health.postpone_check(&peer, now)
            }
            (CheckReason::Stale, _) | (CheckReason::Restored, _) => {}
        }
        CheckResult { reason, outcome, admitted }
    }

    /// Handles a failure to reach a peer of the table or to get a response. After repeated failures
    /// the peer is removed, and a replacement is dialled.
    pub(crate) fn failed(&mut self, kad: &mut Behaviour, peer: &PeerId, now: Instant) {
        if !self.maintenance.health.failed(peer, now) {
            return;
        }
        kad.remove_peer(peer);
        self.maintenance.reached.pop(peer);
        self.maintenance.dead += 1;
        self.maintenance.changed = true;
        let bucket = self.maintenance.bucket(peer);
        self.replace(bucket);
    }

    /// Removes a peer from the table; it counts as reachable only after it is reached again.
    /// Returns whether it was in the table.
    pub(crate) fn forget(&mut self, kad: &mut Behaviour, peer: &PeerId) -> bool {
        self.maintenance.reached.pop(peer);
        let was_present = kad.remove_peer(peer).is_some();
        self.maintenance.changed |= was_present;
        was_present
    }

    /// Dials a replacement for a free slot of a bucket.
    fn replace(&mut self, bucket: u32) {
        if let Some(Replacement { peer, addresses }) = self.maintenance.replacements.take(bucket) {
            let check = Check { peer, addresses, ip: None, reason: CheckReason::Replacement };
            // If the queue is full, the peer gets another chance when it identifies itself.
            let _ = self.maintenance.checks.enqueue(check);
        }
    }

    /// Queues checks for peers without recent contact, and for those that were in the table before
    /// the restart.
    pub(super) fn on_tick(&mut self, kad: &mut Behaviour, now: Instant) {
        if self
            .maintenance
            .last_search
            .is_none_or(|at| now.saturating_duration_since(at) >= SEARCH_INTERVAL)
        {
            self.maintenance.last_search = Some(now);
            self.check_silent_peers(kad, now);
        }
        while self.maintenance.checks.has_room()
            && let Some(Contact { peer, addresses }) = self.maintenance.restored.pop()
        {
            if table_addresses(kad, &peer).is_empty() {
                let check = Check { peer, addresses, ip: None, reason: CheckReason::Restored };
                let _ = self.maintenance.checks.enqueue(check);
            }
        }
    }

    fn check_silent_peers(&mut self, kad: &mut Behaviour, now: Instant) {
        self.maintenance.health.update(table_peers(kad).into_iter(), now);
        for peer in self.maintenance.health.due(now) {
            if self.maintenance.checks.contains(&peer) {
                continue;
            }
            let addresses = table_addresses(kad, &peer);
            let check = Check { peer, addresses, ip: None, reason: CheckReason::Stale };
            if self.maintenance.checks.enqueue(check).is_err() {
                break;
            }
        }
    }

    /// Number of buckets with more peers than a lookup of this node's own key finds: those whose
    /// peers are not among the `k` closest in the table.
    fn depth(&self, kad: &mut Behaviour, k: usize) -> u32 {
        let mut prefixes: Vec<u32> =
            table_peers(kad).iter().map(|(peer, _)| self.maintenance.bucket(peer)).collect();
        prefixes.sort_unstable_by(|a, b| b.cmp(a));
        // The bucket of the k-th closest peer; with fewer peers, there is none beyond.
        prefixes.get(k.saturating_sub(1)).copied().unwrap_or(0)
    }

    /// The next lookup of a refresh, if one is due.
    pub(super) fn next_refresh(&mut self, kad: &mut Behaviour, now: Instant) -> Option<Target> {
        if !self.maintenance.refresh.due(now) {
            return None;
        }
        let depth = self.depth(kad, self.limits.bucket);
        self.maintenance.refresh.next(depth, now)
    }

    /// Handles growth of the table to `peers` entries.
    pub(crate) fn on_growth(&mut self, peers: usize, now: Instant) {
        if peers < self.limits.bucket {
            self.maintenance.refresh.on_growth(now);
        }
    }

    /// The peers in the table to be saved: at most `max`, most recent contact first.
    pub(crate) fn contacts(
        &self,
        kad: &mut Behaviour,
        max: usize,
        now: Instant,
        now_ms: u64,
    ) -> Vec<PersistedContact> {
        let mut contacts = Vec::new();
        for bucket in kad.kbuckets() {
            contacts.extend(bucket.iter().filter_map(|entry| {
                let peer = entry.node.key.preimage();
                let last_contact = self.maintenance.health.last_contact(peer).unwrap_or(now);
                let age = now.saturating_duration_since(last_contact).as_millis();
                Some(PersistedContact {
                    peer: key_of(peer)?,
                    addresses: entry.node.value.iter().cloned().collect(),
                    seen_ms: now_ms.saturating_sub(u64::try_from(age).unwrap_or(u64::MAX)),
                })
            }));
        }
        contacts.sort_unstable_by_key(|contact| std::cmp::Reverse(contact.seen_ms));
        contacts.truncate(max);
        contacts
    }
}
