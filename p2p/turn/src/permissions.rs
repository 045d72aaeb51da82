//! Permissions and channels of an allocation. The caller passes the time.
//!
//! A permission is for an IP address, lasts five minutes and takes one request. Without it, the
//! server drops data from and to that address (RFC 8656, 9). A channel is for an address with port,
//! lasts ten minutes and saves 32 bytes per datagram (12). Both are renewed while they are used.

use super::{frame::CHANNELS, message::Request};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

/// Lifetime of a permission (RFC 8656, 9).
const PERMISSION: Duration = Duration::from_secs(300);

/// Lifetime of a channel, and the time after it in which neither its number nor its address may be
/// bound to another one (RFC 8656, 12).
const CHANNEL: Duration = Duration::from_secs(600);
const QUARANTINE: Duration = Duration::from_secs(300);

/// How long before its expiry a permission or channel is renewed. A request may take 7.5 s.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);

/// Pause after a server refused a channel. Data is sent without one meanwhile.
const CHANNEL_RETRY: Duration = Duration::from_secs(60);

/// Channels for each permission: several peers may share an IP address and differ by port.
const CHANNELS_PER_PEER: usize = 2;

/// How data is sent to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// On this channel.
    Channel(u16),
    /// In a Send indication.
    Indication,
    /// Not at all, since the server would drop it.
    NotPermitted,
}

#[derive(Debug)]
struct Permission {
    /// `None` until the server has created it.
    ends: Option<Instant>,
    pending: bool,
    last_used: Instant,
}

#[derive(Debug)]
struct Channel {
    peer: SocketAddr,
    /// `None` until the server has bound it.
    ends: Option<Instant>,
    pending: bool,
    last_used: Instant,
    /// Not requested again before this time.
    not_before: Instant,
}

/// Permissions and channels of one allocation: at most `max` permissions of 60 bytes, and twice as
/// many channels of 120 bytes.
#[derive(Debug)]
pub(super) struct PermissionTable {
    max: usize,
    idle: Duration,
    permissions: BTreeMap<IpAddr, Permission>,
    channels: BTreeMap<u16, Channel>,
    numbers: BTreeMap<SocketAddr, u16>,
}

impl PermissionTable {
    /// Creates a table for `max` permissions, which are renewed until they are unused for `idle`.
    pub(super) fn new(max: usize, idle: Duration) -> Self {
        Self {
            max,
            idle,
            permissions: BTreeMap::new(),
            channels: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    /// Adds a permission, or marks it as used. Returns whether the server has created it, or `None`
    /// if the table is full. A full table evicts the least recently used permission, if that is
    /// idle.
    pub(super) fn permit(&mut self, ip: IpAddr, now: Instant) -> Option<bool> {
        if !self.permissions.contains_key(&ip) && self.permissions.len() >= self.max {
            let oldest = self.permissions.iter().min_by_key(|(_, entry)| entry.last_used);
            let idle =
                oldest.filter(|(_, entry)| entry.last_used + self.idle <= now && !entry.pending);
            let evicted = *idle?.0;
            self.permissions.remove(&evicted);
        }
        let entry = self.permissions.entry(ip).or_insert(Permission {
            ends: None,
            pending: false,
            last_used: now,
        });
        entry.last_used = now;
        Some(entry.ends.is_some_and(|ends| now < ends))
    }

    /// Returns the requests that are due, and marks them as sent.
    pub(super) fn due_requests(&mut self, now: Instant) -> Vec<Request> {
        let idle = self.idle;
        let due = |ends: Option<Instant>, pending: bool, last_used: Instant| {
            !pending
                && last_used + idle > now
                && ends.is_none_or(|ends| ends <= now + RENEWAL_MARGIN)
        };
        let mut requests = Vec::new();
        for (ip, entry) in &mut self.permissions {
            if due(entry.ends, entry.pending, entry.last_used) {
                entry.pending = true;
                requests.push(Request::CreatePermission(*ip));
            }
        }
        for (number, entry) in &mut self.channels {
            if due(entry.ends, entry.pending, entry.last_used) && entry.not_before <= now {
                entry.pending = true;
                requests.push(Request::ChannelBind { number: *number, peer: entry.peer });
            }
        }
        requests
    }

    /// When the next request or expiry is due; `None` if the server has neither permissions nor
    /// channels.
    pub(super) fn wakes_at(&self, now: Instant) -> Option<Instant> {
        let idle = self.idle;
        let next = |ends: Option<Instant>, pending: bool, last_used: Instant, after: Duration| {
            let ends = ends.filter(|_| !pending)?;
            let renew_at = ends.checked_sub(RENEWAL_MARGIN).unwrap_or(ends);
            let is_used = last_used + idle > renew_at.max(now);
            Some(if is_used { renew_at } else { (ends + after).max(last_used + idle) })
        };
        let permissions = self.permissions.values();
        let permissions = permissions
            .filter_map(|entry| next(entry.ends, entry.pending, entry.last_used, Duration::ZERO));
        let channels = self.channels.values().filter_map(|entry| {
            let at = next(entry.ends, entry.pending, entry.last_used, QUARANTINE)?;
            Some(at.max(entry.not_before))
        });
        permissions.chain(channels).min()
    }

    /// Records the result of a CreatePermission request.
    pub(super) fn on_permission_result(&mut self, ip: IpAddr, granted: bool, now: Instant) {
        if !granted {
            self.permissions.remove(&ip);
        } else if let Some(entry) = self.permissions.get_mut(&ip) {
            entry.pending = false;
            entry.ends = Some(now + PERMISSION);
        }
    }

    /// Records that a CreatePermission request got no response. Returns whether the permission still
    /// exists at the server: then its renewal is due again.
    pub(super) fn on_permission_timeout(&mut self, ip: IpAddr, now: Instant) -> bool {
        let active = self.permissions.get_mut(&ip);
        let Some(entry) = active.filter(|entry| entry.ends.is_some_and(|ends| now < ends)) else {
            return false;
        };
        entry.pending = false;
        true
    }

    /// Records the result of a ChannelBind request.
    pub(super) fn on_channel_result(&mut self, number: u16, granted: bool, now: Instant) {
        let Some(entry) = self.channels.get_mut(&number) else { return };
        entry.pending = false;
        if !granted {
            entry.not_before = now + CHANNEL_RETRY;
            return;
        }
        entry.ends = Some(now + CHANNEL);
        // ChannelBind also refreshes the permission.
        if let Some(permission) = self.permissions.get_mut(&entry.peer.ip()) {
            permission.ends = Some(now + PERMISSION);
        }
    }

    /// Removes expired entries.
    pub(super) fn expire(&mut self, now: Instant) {
        let idle = self.idle;
        self.permissions.retain(|_, entry| {
            entry.pending
                || entry.last_used + idle > now
                || entry.ends.is_some_and(|ends| now < ends)
        });
        let numbers = &mut self.numbers;
        self.channels.retain(|_, entry| {
            let expires_at = entry.ends.map_or(entry.last_used + idle, |ends| ends + QUARANTINE);
            let keep = entry.pending || entry.last_used + idle > now || now < expires_at;
            if !keep {
                numbers.remove(&entry.peer);
            }
            keep
        });
    }

    /// How to send data to an address. The first call also requests a channel.
    pub(super) fn route(&mut self, to: SocketAddr, now: Instant) -> Route {
        let Some(permission) = self.permissions.get_mut(&to.ip()) else {
            return Route::NotPermitted;
        };
        permission.last_used = now;
        if permission.ends.is_none_or(|ends| ends <= now) {
            return Route::NotPermitted;
        }
        match self.channel(to, now) {
            Some((number, true)) => Route::Channel(number),
            _ => Route::Indication,
        }
    }

    /// Whether data from an address is accepted. If so, a channel is requested for it.
    pub(super) fn accepts_from(&mut self, from: SocketAddr, now: Instant) -> bool {
        let Some(permission) = self.permissions.get_mut(&from.ip()) else { return false };
        permission.last_used = now;
        self.channel(from, now);
        true
    }

    /// The address of a channel, if it is bound or requested.
    pub(super) fn peer_of_channel(&mut self, number: u16, now: Instant) -> Option<SocketAddr> {
        let entry = self.channels.get_mut(&number)?;
        if !entry.pending && entry.ends.is_none_or(|ends| ends <= now) {
            return None;
        }
        entry.last_used = now;
        let peer = entry.peer;
        if let Some(permission) = self.permissions.get_mut(&peer.ip()) {
            permission.last_used = now;
        }
        Some(peer)
    }

    /// The channel of an address, and whether it is bound. Adds one if there is none and the table
    /// has space.
    fn channel(&mut self, peer: SocketAddr, now: Instant) -> Option<(u16, bool)> {
        if let Some(number) = self.numbers.get(&peer) {
            let entry = self.channels.get_mut(number)?;
            entry.last_used = now;
            return Some((*number, entry.ends.is_some_and(|ends| now < ends)));
        }
        if self.channels.len() >= self.max.saturating_mul(CHANNELS_PER_PEER) {
            return None;
        }
        let number = CHANNELS.into_iter().find(|number| !self.channels.contains_key(number))?;
        let channel = Channel { peer, ends: None, pending: false, last_used: now, not_before: now };
        self.channels.insert(number, channel);
        self.numbers.insert(peer, number);
        Some((number, false))
    }

    /// Number of permissions and channels at the server.
    pub(super) fn counts(&self, now: Instant) -> (usize, usize) {
        let is_active = |ends: Option<Instant>| ends.is_some_and(|ends| now < ends);
        let permissions = self.permissions.values().filter(|entry| is_active(entry.ends)).count();
        (permissions, self.channels.values().filter(|entry| is_active(entry.ends)).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{at, secs};
    use proptest::prelude::*;

    const IDLE: Duration = Duration::from_secs(300);

    /// Answers all due requests with success.
    fn grant(peers: &mut PermissionTable, now: Instant) -> Vec<Request> {
        let requests = peers.due_requests(now);
        for request in &requests {
            match *request {
                Request::CreatePermission(ip) => peers.on_permission_result(ip, true, now),
                Request::ChannelBind { number, .. } => peers.on_channel_result(number, true, now),
                _ => panic!("{request:?}"),
            }
        }
        requests
    }

    #[test]
    fn data_uses_a_channel_once_bound() {
        let (mut peers, now, peer) =
            (PermissionTable::new(4, IDLE), Instant::now(), at("9.9.9.9:1"));
        assert_eq!(peers.route(peer, now), Route::NotPermitted);
        assert_eq!(peers.permit(peer.ip(), now), Some(false));
        assert_eq!(peers.route(peer, now), Route::NotPermitted, "not granted yet");
        assert_eq!(grant(&mut peers, now), [Request::CreatePermission(peer.ip())]);
        assert_eq!(peers.permit(peer.ip(), now), Some(true));
        assert_eq!(peers.route(peer, now), Route::Indication);
        assert_eq!(grant(&mut peers, now), [Request::ChannelBind { number: 0x4000, peer }]);
        assert_eq!(peers.route(peer, now), Route::Channel(0x4000));
        assert_eq!(peers.peer_of_channel(0x4000, now), Some(peer));
        assert_eq!(peers.peer_of_channel(0x4001, now), None);
        assert_eq!(peers.counts(now), (1, 1));
    }

    #[test]
    fn used_entries_are_renewed_and_others_expire() {
        let (mut peers, began, peer) =
            (PermissionTable::new(4, IDLE), Instant::now(), at("9.9.9.9:1"));
        peers.permit(peer.ip(), began);
        grant(&mut peers, began);
        peers.route(peer, began);
        grant(&mut peers, began);
        let mut now = began;
        let mut renewed = [0, 0];
        // In use for half an hour.
        while now < began + secs(1800) {
            now = peers.wakes_at(now).unwrap().min(now + secs(10));
            peers.expire(now);
            assert!(matches!(peers.route(peer, now), Route::Channel(_)), "{:?}", now - began);
            for request in grant(&mut peers, now) {
                renewed[usize::from(matches!(request, Request::ChannelBind { .. }))] += 1;
            }
        }
        assert!((6..=8).contains(&renewed[0]) && (3..=4).contains(&renewed[1]), "{renewed:?}");
        // Unused: everything expires, the channel's number last.
        let ended = now;
        let mut wakes = 0;
        while let Some(at) = peers.wakes_at(now) {
            now = at.max(now);
            peers.expire(now);
            grant(&mut peers, now);
            wakes += 1;
            assert!(wakes < 20, "too many wake-ups");
        }
        assert!(now < ended + secs(1500), "{:?}", now - ended);
        assert_eq!((peers.permissions.len(), peers.channels.len(), peers.numbers.len()), (0, 0, 0));
    }

    #[test]
    fn refused_channel_is_retried_later() {
        let (mut peers, now, peer) =
            (PermissionTable::new(4, IDLE), Instant::now(), at("9.9.9.9:1"));
        peers.permit(peer.ip(), now);
        grant(&mut peers, now);
        peers.route(peer, now);
        assert_eq!(peers.due_requests(now).len(), 1);
        peers.on_channel_result(0x4000, false, now);
        assert_eq!(peers.route(peer, now), Route::Indication);
        assert_eq!(peers.due_requests(now), []);
        assert_eq!(peers.due_requests(now + secs(60)).len(), 1);
    }

    #[test]
    fn refused_permission_is_removed() {
        let (mut peers, now) = (PermissionTable::new(4, IDLE), Instant::now());
        let ip = at("9.9.9.9:1").ip();
        peers.permit(ip, now);
        peers.due_requests(now);
        peers.on_permission_result(ip, false, now);
        assert_eq!(peers.route(at("9.9.9.9:1"), now), Route::NotPermitted);
        assert!(!peers.accepts_from(at("9.9.9.9:1"), now));
    }

    #[test]
    fn full_table_evicts_only_idle_permissions() {
        let (mut peers, now) = (PermissionTable::new(2, IDLE), Instant::now());
        let ip = |n: u8| IpAddr::from([9, 9, 9, n]);
        peers.permit(ip(1), now);
        peers.permit(ip(2), now + secs(1));
        grant(&mut peers, now + secs(1));
        assert_eq!(peers.permit(ip(3), now + secs(2)), None);
        assert_eq!(peers.permit(ip(3), now + secs(300)), Some(false), "the first is idle");
        assert!(!peers.permissions.contains_key(&ip(1)));
        assert_eq!(peers.permit(ip(4), now + secs(300)), None);
    }

    proptest! {
        /// The order of operations does not matter.
        #[test]
        fn tables_stay_bounded_and_consistent(
            steps in proptest::collection::vec((0..7u8, 0..12u8, 0..3u16, 0..400u64), 1..200),
        ) {
            let mut peers = PermissionTable::new(4, IDLE);
            let mut now = Instant::now();
            for (operation, n, port, wait) in steps {
                let peer = SocketAddr::new([9, 9, 9, n].into(), port + 1);
                let number = 0x4000 + u16::from(n);
                match operation {
                    0 => { peers.permit(peer.ip(), now); }
                    1 => { peers.route(peer, now); }
                    2 => { peers.accepts_from(peer, now); }
                    3 => { grant(&mut peers, now); }
                    4 => { peers.peer_of_channel(number, now); }
                    5 => peers.on_channel_result(number, false, now),
                    _ => peers.on_permission_result(peer.ip(), n % 2 == 0, now),
                }
                now += secs(wait);
                peers.expire(now);
                prop_assert!(peers.permissions.len() <= 4);
                prop_assert!(peers.channels.len() <= 8);
                prop_assert_eq!(peers.channels.len(), peers.numbers.len());
                for (number, channel) in &peers.channels {
                    prop_assert_eq!(peers.numbers.get(&channel.peer), Some(number));
                }
            }
        }
    }
}
