//! Admission control: decides which connections are accepted, dialled or evicted. Pure: time and
//! reputation are passed in.

use super::{
    Ban, BanError, BanTarget, Config, ConnectionRefusal, Direction, Settings, Status,
    bans::BanList,
    counts::{ConnectionCounts, EstablishedConnection},
    known_sources::KnownSources,
    rate_limiter::ConnectionRateLimiter,
};
use crate::{PeerId, Standing, address::SourcePrefix, identity::key_of};
use libp2p::swarm::ConnectionId;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    net::IpAddr,
    time::{Duration, Instant},
};

/// Maximum number of evicted connections that are still closing. The connection limit may be
/// exceeded by as many for a moment.
const MAX_EVICTIONS: usize = 16;

/// Maximum number of peers that may temporarily exceed their connection limit; 60 bytes each.
/// Dial-backs and hole punches need it, and few of them run at a time.
const MAX_EXTRA_ALLOWED: usize = 256;

/// Decision on an inbound connection that is not refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InboundDecision {
    /// Start the handshake.
    Accept,
    /// Validate the client's address first (QUIC Retry). The connection is not counted yet.
    ValidateAddress,
}

/// Address probes that are tracked, the oldest dropped first; 8 bytes each. Fewer run at a time.
const MAX_ADDRESS_PROBES: usize = 256;

/// Monotonic and wall-clock time of an event.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timestamp {
    pub(crate) instant: Instant,
    /// Milliseconds since the Unix epoch.
    pub(crate) unix_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Admission {
    config: Config,
    max_connections: usize,
    max_inbound: usize,
    max_per_peer: usize,
    max_pending_inbound: usize,
    /// Whether the limits per source and per IP group apply.
    is_capped_by_address: bool,
    local: PeerId,
    pub(super) rate_limiter: ConnectionRateLimiter,
    pub(super) counts: ConnectionCounts,
    pub(super) known_sources: KnownSources,
    pub(super) bans: BanList,
    /// Evicted connections that are still closing. Bounded by [`MAX_EVICTIONS`].
    evicted: HashSet<ConnectionId>,
    /// Peers that may temporarily exceed their limit, with the end of that time. Bounded by
    /// [`MAX_EXTRA_ALLOWED`].
    extra_allowed: HashMap<PeerId, Instant>,
    /// Dials that only test an address. Bounded by [`MAX_ADDRESS_PROBES`].
    address_probes: VecDeque<ConnectionId>,
}

/// Whether the peer is bound to an account of at least neutral reputation. Binding requires a
/// deposit, which makes large numbers of such peers expensive.
fn is_bound_in_good_standing(standing: Option<Standing>) -> bool {
    standing.is_some_and(|s| s.total >= Standing::NEUTRAL.total && !s.graylisted())
}

impl Admission {
    pub(crate) fn new(
        settings: Settings<'_>,
        local: PeerId,
        saved_bans: Vec<Ban>,
        now: Timestamp,
    ) -> Self {
        let admission = settings.admission;
        Self {
            config: admission.clone(),
            max_connections: settings.max_connections,
            max_inbound: admission.inbound_of(settings.max_connections),
            max_per_peer: settings.max_per_peer,
            max_pending_inbound: settings.max_pending_inbound,
            is_capped_by_address: admission.caps_by_address.is_enabled(settings.policy),
            local,
            rate_limiter: ConnectionRateLimiter::new(admission),
            counts: ConnectionCounts::default(),
            known_sources: KnownSources::new(admission.max_known, admission.known_lifetime),
            bans: BanList::new(admission.max_bans, saved_bans, now.unix_ms),
            evicted: HashSet::new(),
            extra_allowed: HashMap::new(),
            address_probes: VecDeque::new(),
        }
    }

    /// Allows a peer extra connections for a short time, for a dial-back or a hole punch. Has no
    /// effect if too many peers have this permission.
    pub(crate) fn allow_extra_connection(&mut self, peer: &PeerId, now: Instant) {
        self.extra_allowed.retain(|_, until| *until > now);
        if self.extra_allowed.len() < MAX_EXTRA_ALLOWED || self.extra_allowed.contains_key(peer) {
            self.extra_allowed.insert(*peer, now + self.config.extra_for);
        }
    }

    /// Marks a dial as an address probe: its failure concerns the address, not the peer.
    pub(crate) fn register_address_probe(&mut self, id: ConnectionId) {
        if self.address_probes.len() >= MAX_ADDRESS_PROBES {
            self.address_probes.pop_front();
        }
        self.address_probes.push_back(id);
    }

    pub(crate) fn is_address_probe(&self, id: ConnectionId) -> bool {
        self.address_probes.contains(&id)
    }

    /// Current connection limit of a peer.
    fn peer_limit(&self, peer: &PeerId, now: Instant) -> usize {
        let allowed = self.extra_allowed.get(peer).is_some_and(|until| *until > now);
        let extra = if allowed { self.config.extra_per_peer } else { 0 };
        self.max_per_peer.saturating_add(extra)
    }

    /// Decides on a new inbound connection by its IP address, which is `None` for in-process
    /// connections. `is_validated` states whether the address is validated: always with TCP, and
    /// with QUIC after a Retry.
    pub(crate) fn check_inbound(
        &mut self,
        from: Option<IpAddr>,
        is_validated: bool,
        now: Timestamp,
    ) -> Result<InboundDecision, ConnectionRefusal> {
        let known =
            from.and_then(|ip| self.known_sources.standing(SourcePrefix::from_ip(ip), now.instant));
        self.check_address(from, now)?;
        if let Some(reason) = self.reached_limit() {
            known
                .and_then(|bound| self.select_eviction_victim(bound, now.instant))
                .ok_or(reason)?;
        }
        self.check_pending_limit(known.is_some() || from.is_none())?;
        let Some(ip) = from else { return Ok(InboundDecision::Accept) };
        let (pending, source_total) = self.counts.of_ip(ip);
        if pending >= self.config.max_pending_per_source {
            return Err(ConnectionRefusal::Pending);
        }
        if self.is_capped_by_address {
            if source_total >= self.config.max_per_ip {
                return Err(ConnectionRefusal::Ip);
            }
            if self.counts.of_group(ip) >= self.config.max_per_ip_group {
                return Err(ConnectionRefusal::IpGroup);
            }
        }
        let source = SourcePrefix::from_ip(ip);
        // Check the rate first, so that no client validates its address only to be refused.
        self.rate_limiter.check(source, known.is_some(), now.instant)?;
        // Spoofed addresses never complete a handshake. Under load, address validation keeps them
        // from using up the tokens and handshake slots of the spoofed source and of unknown
        // clients.
        let is_under_load = self.rate_limiter.is_under_load(source, now.instant)
            || pending * 4 >= self.config.max_pending_per_source
            || self.counts.pending_inbound() * 4 >= self.max_pending_inbound;
        if !is_validated && is_under_load {
            return Ok(InboundDecision::ValidateAddress);
        }
        self.rate_limiter.take(source, known.is_some(), now.instant)?;
        Ok(InboundDecision::Accept)
    }

    /// Decides on an inbound connection through a relay. Its IP address is unknown, and its peer as
    /// well until the handshake, so it counts as an unknown source.
    pub(crate) fn check_inbound_circuit(
        &mut self,
        now: Timestamp,
    ) -> Result<InboundDecision, ConnectionRefusal> {
        if let Some(reason) = self.reached_limit() {
            return Err(reason);
        }
        self.check_pending_limit(false)?;
        self.rate_limiter.take_unknown_source(now.instant)?;
        Ok(InboundDecision::Accept)
    }

    /// Checks the limit of pending handshakes. Half of it is reserved for known sources, since an
    /// unknown client may occupy a slot until the handshake times out.
    fn check_pending_limit(&self, known: bool) -> Result<(), ConnectionRefusal> {
        let total = self.max_pending_inbound;
        let limit = if known { total } else { total.div_ceil(2) };
        if self.counts.pending_inbound() < limit { Ok(()) } else { Err(ConnectionRefusal::Pending) }
    }

    /// Returns the limit that prevents another inbound connection, if one is reached.
    fn reached_limit(&self) -> Option<ConnectionRefusal> {
        if self.counts.open() >= self.max_connections {
            Some(ConnectionRefusal::Total)
        } else if self.counts.inbound() >= self.max_inbound {
            Some(ConnectionRefusal::OutboundReserve)
        } else {
            None
        }
    }

    /// Selects the connection to evict for a returning peer when the connection limit is reached.
    ///
    /// A flood can take all inbound slots within seconds and would lock out honest peers for as
    /// long as it lasts. So a client from a known source may evict an inbound connection that is
    /// younger than `known_after` and from an unknown source. Among these, the IP group with the
    /// most connections loses its youngest one. A peer bound to an account (`is_bound`) may also
    /// evict older connections, if no bound peer is known at their source.
    fn select_eviction_victim(&self, is_bound: bool, now: Instant) -> Option<ConnectionId> {
        if self.evicted.len() >= MAX_EVICTIONS {
            return None;
        }
        let is_evictable = |(id, connection): &(ConnectionId, &EstablishedConnection)| {
            let source = connection.remote.map(SourcePrefix::from_ip);
            let standing = source.and_then(|source| self.known_sources.standing(source, now));
            let young = now.saturating_duration_since(connection.since) < self.config.known_after;
            connection.direction == Direction::Inbound
                && !self.evicted.contains(id)
                && match standing {
                    None => young || is_bound,
                    Some(is_source_bound) => is_bound && !is_source_bound,
                }
        };
        let candidates: Vec<_> = self.counts.iter().filter(is_evictable).collect();
        let mut groups = HashMap::<_, usize>::new();
        let group = |connection: &EstablishedConnection| {
            connection.remote.map(crate::address::IpGroup::from_ip)
        };
        for (_, connection) in &candidates {
            *groups.entry(group(connection)).or_default() += 1;
        }
        let size = |connection: &EstablishedConnection| {
            groups.get(&group(connection)).copied().unwrap_or_default()
        };
        let victim = candidates
            .into_iter()
            .max_by_key(|(_, connection)| (size(connection), connection.since));
        victim.map(|(id, _)| id)
    }

    /// Number of dials that are possible now, and after the evicted connections have closed.
    pub(super) fn free(&self) -> (usize, usize) {
        let taken = self.counts.open() + self.counts.pending_outbound();
        let soon = (self.max_connections + self.evicted.len()).saturating_sub(taken);
        (self.max_connections.saturating_sub(taken), soon)
    }

    /// Number of further connections that may be evicted now.
    pub(super) fn eviction_capacity(&self) -> usize {
        MAX_EVICTIONS.saturating_sub(self.evicted.len())
    }

    /// Marks a connection as evicted. Returns `false` if too many are closing already.
    pub(super) fn mark_evicted(&mut self, id: ConnectionId) -> bool {
        self.evicted.len() < MAX_EVICTIONS && self.evicted.insert(id)
    }

    /// Checks a peer that is to be dialled or has completed the handshake. This node may open one
    /// connection beyond the peer's limit: otherwise two nodes with one key, which share the limit,
    /// could keep the addresses of that key from being checked, and so never find each other.
    fn check_peer(
        &self,
        peer: &PeerId,
        direction: Direction,
        standing: Option<Standing>,
        now: Timestamp,
    ) -> Result<(), ConnectionRefusal> {
        if *peer == self.local {
            return Err(ConnectionRefusal::OwnKey);
        }
        if key_of(peer).is_none() {
            return Err(ConnectionRefusal::KeyType);
        }
        if self.bans.is_banned(BanTarget::Peer(*peer), now.unix_ms) {
            return Err(ConnectionRefusal::Banned);
        }
        if standing.is_some_and(|s| s.graylisted()) {
            return Err(ConnectionRefusal::Graylisted);
        }
        let own = usize::from(direction == Direction::Outbound);
        if self.counts.of_peer(peer) >= self.peer_limit(peer, now.instant).saturating_add(own) {
            return Err(ConnectionRefusal::PerPeer);
        }
        Ok(())
    }

    /// Refuses a banned address. It is checked again after the handshake, during which it may have
    /// been banned.
    pub(super) fn check_address(
        &self,
        at: Option<IpAddr>,
        now: Timestamp,
    ) -> Result<(), ConnectionRefusal> {
        if at.is_some_and(|ip| self.bans.is_banned(BanTarget::Ip(ip), now.unix_ms)) {
            return Err(ConnectionRefusal::Banned);
        }
        Ok(())
    }

    /// Decides on an inbound connection after its handshake. Returns the connection to evict, if
    /// any.
    pub(crate) fn admit_inbound(
        &mut self,
        peer: &PeerId,
        from: Option<IpAddr>,
        standing: Option<Standing>,
        now: Timestamp,
    ) -> Result<Option<ConnectionId>, ConnectionRefusal> {
        self.check_peer(peer, Direction::Inbound, standing, now)?;
        self.check_address(from, now)?;
        let Some(reason) = self.reached_limit() else { return Ok(None) };
        let source_standing =
            from.and_then(|ip| self.known_sources.standing(SourcePrefix::from_ip(ip), now.instant));
        let bound = is_bound_in_good_standing(standing);
        if source_standing.is_none() && !bound {
            return Err(reason);
        }
        let victim = self.select_eviction_victim(bound, now.instant).ok_or(reason)?;
        self.evicted.insert(victim);
        Ok(Some(victim))
    }

    /// Decides on a dial; `peer` is `None` if the peer is unknown.
    pub(crate) fn check_dial(
        &self,
        peer: Option<&PeerId>,
        standing: Option<Standing>,
        now: Timestamp,
    ) -> Result<(), ConnectionRefusal> {
        if let Some(peer) = peer {
            self.check_peer(peer, Direction::Outbound, standing, now)?;
        }
        if self.counts.open() >= self.max_connections {
            return Err(ConnectionRefusal::Total);
        }
        if self.counts.pending_outbound() >= self.config.max_pending_outbound {
            return Err(ConnectionRefusal::Pending);
        }
        Ok(())
    }

    /// Decides on an outbound connection after its handshake.
    pub(crate) fn admit_outbound(
        &self,
        peer: &PeerId,
        at: Option<IpAddr>,
        standing: Option<Standing>,
        now: Timestamp,
    ) -> Result<(), ConnectionRefusal> {
        self.check_peer(peer, Direction::Outbound, standing, now)?;
        self.check_address(at, now)?;
        if self.counts.open() >= self.max_connections {
            return Err(ConnectionRefusal::Total);
        }
        Ok(())
    }

    pub(crate) fn opened(
        &mut self,
        id: ConnectionId,
        connection: EstablishedConnection,
        standing: Option<Standing>,
    ) {
        if is_bound_in_good_standing(standing)
            && let Some(ip) = connection.remote
        {
            self.known_sources.record(SourcePrefix::from_ip(ip), true, connection.since);
        }
        self.counts.opened(id, connection);
    }

    pub(crate) fn closed(&mut self, id: ConnectionId) -> Option<EstablishedConnection> {
        self.evicted.remove(&id);
        self.counts.closed(id)
    }

    /// Adds a ban. Returns it with the connected peers to disconnect.
    pub(crate) fn ban(
        &mut self,
        target: BanTarget,
        duration: Option<Duration>,
        reason: String,
        now: Timestamp,
    ) -> Result<(Ban, HashSet<PeerId>), BanError> {
        if target == BanTarget::Peer(self.local) {
            return Err(BanError::OwnKey);
        }
        let ban = Ban::new(target, duration, reason, now.unix_ms)?;
        self.bans.set(ban.clone(), now.unix_ms)?;
        if let BanTarget::Ip(ip) = ban.target {
            self.known_sources.forget(SourcePrefix::from_ip(ip));
        }
        let affected = self.counts.iter().filter(|(_, open)| {
            ban.target == BanTarget::Peer(open.peer)
                || open.remote.is_some_and(|ip| ban.target == BanTarget::Ip(ip).canonical())
        });
        let to_disconnect = affected.map(|(_, open)| open.peer).collect();
        Ok((ban, to_disconnect))
    }

    /// Updates the known sources and removes expired entries. Returns whether any ban has expired.
    pub(crate) fn tick(
        &mut self,
        standing: impl Fn(&PeerId) -> Option<Standing>,
        now: Timestamp,
    ) -> bool {
        for (_, connection) in self.counts.iter() {
            let Some(ip) = connection.remote else { continue };
            let standing = standing(&connection.peer);
            let lasted =
                now.instant.saturating_duration_since(connection.since) >= self.config.known_after;
            let good = !standing.is_some_and(|s| s.graylisted());
            let is_bound = is_bound_in_good_standing(standing);
            if good && (lasted || is_bound) {
                self.known_sources.record(SourcePrefix::from_ip(ip), is_bound, now.instant);
            }
        }
        self.rate_limiter.expire(now.instant);
        self.known_sources.expire(now.instant);
        self.bans.expire(now.unix_ms)
    }

    /// Whether no evicted connection is still closing.
    #[cfg(test)]
    pub(super) fn has_no_evictions(&self) -> bool {
        self.evicted.is_empty()
    }

    pub(crate) fn status(&self, now: Timestamp) -> Status {
        let (open, inbound) = (self.counts.open(), self.counts.inbound());
        let (banned_peers, banned_sources) = self.bans.counts();
        Status {
            inbound,
            inbound_limit: self.max_inbound,
            outbound: open.saturating_sub(inbound),
            pending_inbound: self.counts.pending_inbound(),
            pending_outbound: self.counts.pending_outbound(),
            capped_by_address: self.is_capped_by_address,
            tokens: self.rate_limiter.level(now.instant).into(),
            tokens_limit: self.config.burst,
            recent_sources: self.rate_limiter.sources(),
            known_sources: self.known_sources.len(),
            banned_peers,
            banned_sources,
        }
    }
}
