//! Shortlist of a lookup: the known contacts in order of distance, and which of them count.

use super::MAX_PATHS;
use crate::{
    PeerId,
    address::IpGroup,
    admission::group_of,
    keyspace::{Distance, Point},
    rpc::{Contact, DropReason},
};
use std::{
    collections::{BTreeMap, HashMap},
    time::Instant,
};

/// Maximum unqueried contacts of a path per peer to find: 60 with the default width of 20. A
/// response names at most 20 contacts, so a single lying peer cannot displace all earlier ones.
const UNQUERIED_PER_PEER: usize = 3;
/// Maximum addresses of a contact: QUIC and TCP, over IPv4 and IPv6.
const MAX_ADDRESSES: usize = 4;

/// Failed or late referrals after which a network is distrusted, and the further ones allowed for
/// each referral that responded. If a quarter of all peers is offline, 20 referrals contain 5
/// failures and 15 responses.
pub(super) const MAX_DEAD_REFERRALS: usize = 4;
const DEAD_REFERRALS_PER_RESPONSE: usize = 2;

/// The network of the peer that named a contact, if networks are distinguished; `None` for contacts
/// from this node's own routing table.
pub(super) type Referrer = Option<Option<IpGroup>>;

/// Progress of a contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Unqueried,
    Queried { late_at: Instant },
    Responded,
    Failed,
}

/// A contact of the shortlist.
#[derive(Debug)]
pub(super) struct ShortlistEntry {
    pub(super) contact: Contact,
    pub(super) path: usize,
    referrer: Referrer,
    /// Number of successive queries that led to it.
    pub(super) hops: u32,
    pub(super) state: State,
    /// Networks of its reported addresses, or the one in which it was reached. Unknown networks (a
    /// DNS name, a peer without addresses) count as one.
    groups: Vec<Option<IpGroup>>,
}

impl ShortlistEntry {
    /// Sets the network in which it was reached, which replaces the reported ones.
    pub(super) fn reached_in(&mut self, group: Option<IpGroup>) {
        if group.is_some() && !self.groups.is_empty() {
            self.groups = vec![group];
        }
    }

    /// The network that its referrals count for: the one in which it was reached, or the first
    /// reported one.
    pub(super) fn network(&self) -> Option<IpGroup> {
        self.groups.first().copied().flatten()
    }

    fn is_late(&self, now: Instant) -> bool {
        matches!(self.state, State::Queried { late_at } if late_at <= now)
    }
}

/// Next contacts to query and responses so far, among the closest contacts.
#[derive(Debug, Default)]
pub(super) struct LookupProgress {
    /// The closest unqueried contact of each path.
    pub(super) next: [Option<(usize, Distance)>; MAX_PATHS],
    /// Whether a query to one of the closest is in flight and not late.
    pub(super) is_waiting: bool,
    /// Number of the closest that have responded.
    pub(super) responses: usize,
}

/// All contacts of a lookup.
#[derive(Debug)]
pub(super) struct Shortlist {
    local: PeerId,
    target: Point,
    width: usize,
    /// Number of a path's own closest contacts that must have responded.
    path_width: usize,
    paths: usize,
    max_group: Option<usize>,
    by_distance: BTreeMap<Distance, ShortlistEntry>,
    by_peer: HashMap<PeerId, Distance>,
    /// Unqueried contacts of each path, at most [`UNQUERIED_PER_PEER`] times the width.
    unqueried: [usize; MAX_PATHS],
}

impl Shortlist {
    pub(super) fn new(
        local: PeerId,
        target: Point,
        width: usize,
        paths: usize,
        max_group: Option<usize>,
    ) -> Self {
        Self {
            local,
            target,
            width,
            path_width: width.div_ceil(paths),
            paths,
            max_group,
            by_distance: BTreeMap::new(),
            by_peer: HashMap::new(),
            unqueried: [0; MAX_PATHS],
        }
    }

    /// Adds a contact that was discovered on a path.
    pub(super) fn add(
        &mut self,
        mut contact: Contact,
        path: usize,
        referrer: Referrer,
        hops: u32,
    ) -> Result<(), DropReason> {
        if contact.peer == self.local {
            return Err(DropReason::Local);
        }
        let groups = self.groups_of(&contact);
        if let Some(distance) = self.by_peer.get(&contact.peer) {
            let distance = *distance;
            self.merge(&distance, contact, groups);
            return Ok(());
        }
        let distance = Point::of_peer(&contact.peer).distance(&self.target);
        let referrer = referrer.filter(|_| self.max_group.is_some());
        self.make_room(&distance, path, referrer, &groups)?;
        if let Some(count) = self.unqueried.get_mut(path) {
            *count += 1;
        }
        self.by_peer.insert(contact.peer, distance);
        contact.addresses.truncate(MAX_ADDRESSES);
        let state = State::Unqueried;
        let candidate = ShortlistEntry { contact, path, referrer, hops, state, groups };
        self.by_distance.insert(distance, candidate);
        Ok(())
    }

    /// Merges addresses that another peer reports for a known contact; they are as credible as the
    /// first ones.
    fn merge(&mut self, distance: &Distance, contact: Contact, groups: Vec<Option<IpGroup>>) {
        let Some(candidate) = self.by_distance.get_mut(distance) else { return };
        if candidate.state != State::Unqueried {
            return;
        }
        let mut before = std::mem::take(&mut candidate.contact.addresses).into_iter();
        let mut new = contact.addresses.into_iter();
        let mut addresses = Vec::new();
        // Alternate, so that a peer that reports many false addresses cannot displace the true one.
        while before.len() + new.len() > 0 {
            for address in [before.next(), new.next()].into_iter().flatten() {
                if !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
        }
        addresses.truncate(MAX_ADDRESSES);
        candidate.contact.addresses = addresses;
        for group in groups {
            if !candidate.groups.contains(&group) {
                candidate.groups.push(group);
            }
        }
        // At most one per address.
        candidate.groups.truncate(MAX_ADDRESSES);
    }

    fn groups_of(&self, contact: &Contact) -> Vec<Option<IpGroup>> {
        if self.max_group.is_none() {
            return Vec::new();
        }
        let mut groups = Vec::new();
        for group in contact.addresses.iter().take(MAX_ADDRESSES).map(group_of) {
            if !groups.contains(&group) {
                groups.push(group);
            }
        }
        if groups.is_empty() {
            groups.push(None);
        }
        groups
    }

    /// Makes room for a new contact in a full path: evicts the farthest contact of the network that
    /// named the most. Fails if that would be the new contact. One network has at most `2 *
    /// max_group` unqueried contacts per path, so that it cannot displace all others.
    fn make_room(
        &mut self,
        distance: &Distance,
        path: usize,
        referrer: Referrer,
        groups: &[Option<IpGroup>],
    ) -> Result<(), DropReason> {
        let full =
            self.unqueried.get(path).is_none_or(|count| *count >= self.width * UNQUERIED_PER_PEER);
        let last_of_network = self.max_group.and_then(|max| {
            let same = self.by_distance.iter().filter(|(_, c)| {
                c.path == path && c.state == State::Unqueried && c.groups == groups
            });
            same.map(|(distance, _)| *distance).nth((2 * max).saturating_sub(1))
        });
        let farthest = match last_of_network {
            None if full => {
                let top = self.top_referrer(path, referrer);
                let mut from_far = self.by_distance.iter().rev();
                let is_unqueried =
                    |c: &ShortlistEntry| c.path == path && c.state == State::Unqueried;
                let last = from_far.find(|(_, c)| is_unqueried(c) && c.referrer == top);
                let last = *last.ok_or(DropReason::Far)?.0;
                if top != referrer {
                    self.remove(&last, path);
                    return Ok(());
                }
                Some(last)
            }
            last => last,
        };
        let Some(farthest) = farthest else { return Ok(()) };
        if farthest < *distance {
            return Err(DropReason::Far);
        }
        self.remove(&farthest, path);
        Ok(())
    }

    /// The referrer of most unqueried contacts of a path, counting one more of `new`.
    fn top_referrer(&self, path: usize, new: Referrer) -> Referrer {
        let mut counts: Vec<(Referrer, usize)> = vec![(new, 1)];
        for candidate in self.by_distance.values() {
            if candidate.path != path || candidate.state != State::Unqueried {
                continue;
            }
            match counts.iter_mut().find(|(referrer, _)| *referrer == candidate.referrer) {
                Some((_, count)) => *count += 1,
                None => counts.push((candidate.referrer, 1)),
            }
        }
        // Prefers the referrer of the new contact in a tie.
        counts.iter().rev().max_by_key(|(_, count)| *count).map_or(new, |(referrer, _)| *referrer)
    }

    fn remove(&mut self, distance: &Distance, path: usize) {
        if let Some(removed) = self.by_distance.remove(distance) {
            self.by_peer.remove(&removed.contact.peer);
            self.decrement_unqueried(path);
        }
    }

    /// Updates the count after a contact was queried or removed.
    pub(super) fn decrement_unqueried(&mut self, path: usize) {
        if let Some(count) = self.unqueried.get_mut(path) {
            *count = count.saturating_sub(1);
        }
    }

    pub(super) fn get_mut(&mut self, distance: &Distance) -> Option<&mut ShortlistEntry> {
        self.by_distance.get_mut(distance)
    }

    pub(super) fn of_peer_mut(&mut self, peer: &PeerId) -> Option<&mut ShortlistEntry> {
        self.by_distance.get_mut(self.by_peer.get(peer)?)
    }

    /// Evaluates the closest contacts, overall and of each path, without those that failed, are
    /// late or exceed the limit of their network. Contacts named by distrusted networks are skipped
    /// while there are others.
    pub(super) fn progress(&self, now: Instant) -> LookupProgress {
        let distrusted = self.distrusted_networks(now);
        let progress = self.evaluate(now, &distrusted);
        let nothing_else = progress.next.iter().all(Option::is_none) && !progress.is_waiting;
        if !distrusted.is_empty() && nothing_else && progress.responses < self.width {
            return self.evaluate(now, &[]);
        }
        progress
    }

    /// The distrusted networks: too many of their referrals failed.
    fn distrusted_networks(&self, now: Instant) -> Vec<Option<IpGroup>> {
        let mut referrals: Vec<(Option<IpGroup>, usize, usize)> = Vec::new();
        if self.max_group.is_none() {
            return Vec::new();
        }
        for candidate in self.by_distance.values() {
            let Some(referrer) = candidate.referrer else { continue };
            let has_failed = candidate.state == State::Failed || candidate.is_late(now);
            let has_responded = candidate.state == State::Responded;
            if !has_failed && !has_responded {
                continue;
            }
            match referrals.iter_mut().find(|(network, ..)| *network == referrer) {
                Some((_, failures, responses)) => {
                    *failures += usize::from(has_failed);
                    *responses += usize::from(has_responded);
                }
                None => {
                    referrals.push((referrer, usize::from(has_failed), usize::from(has_responded)))
                }
            }
        }
        referrals.retain(|(_, failures, responses)| {
            *failures >= MAX_DEAD_REFERRALS + DEAD_REFERRALS_PER_RESPONSE * responses
        });
        referrals.into_iter().map(|(network, ..)| network).collect()
    }

    fn evaluate(&self, now: Instant, distrusted: &[Option<IpGroup>]) -> LookupProgress {
        let mut progress = LookupProgress::default();
        let mut networks = Networks::new(self.max_group);
        let mut counted = 0;
        let mut of_path = [0_usize; MAX_PATHS];
        let mut open_paths = self.paths;
        for (distance, candidate) in &self.by_distance {
            if counted >= self.width && open_paths == 0 {
                break;
            }
            if candidate.state == State::Failed || candidate.is_late(now) {
                continue;
            }
            let is_distrusted =
                candidate.referrer.is_some_and(|referrer| distrusted.contains(&referrer));
            if is_distrusted && candidate.state == State::Unqueried {
                continue;
            }
            let Some(in_path) = of_path.get_mut(candidate.path) else { continue };
            if counted >= self.width && *in_path >= self.path_width {
                continue;
            }
            if !networks.admit(&candidate.groups) {
                continue;
            }
            counted += 1;
            *in_path += 1;
            if *in_path == self.path_width {
                open_paths = open_paths.saturating_sub(1);
            }
            match candidate.state {
                State::Unqueried => {
                    if let Some(next) = progress.next.get_mut(candidate.path) {
                        next.get_or_insert((candidate.path, *distance));
                    }
                }
                State::Queried { .. } => progress.is_waiting = true,
                State::Responded => progress.responses += 1,
                State::Failed => {}
            }
        }
        progress
    }

    /// Whether more than half of a full set of closest contacts have responded. Late and failed ones
    /// belong to the set. A key is announced to more than half of it, so one of these has its record.
    pub(super) fn has_quorum(&self) -> bool {
        let mut networks = Networks::new(self.max_group);
        let counted = self.by_distance.values().filter(|it| networks.admit(&it.groups));
        let closest: Vec<_> = counted.take(self.width).collect();

        let responses = closest.iter().filter(|it| it.state == State::Responded).count();
        closest.len() == self.width && responses > self.width / 2
    }

    /// The closest contacts that responded, each with the number of queries that led to it.
    pub(super) fn closest(&self) -> Vec<(Contact, u32)> {
        let mut networks = Networks::new(self.max_group);
        let responded = self.by_distance.values().filter(|c| c.state == State::Responded);
        let counted = responded.filter(|c| networks.admit(&c.groups));
        counted.take(self.width).map(|c| (c.contact.clone(), c.hops)).collect()
    }

    /// Number of contacts.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.by_distance.len()
    }
}

/// The network of each counted peer, for at most width times paths peers.
struct Networks {
    max: Option<usize>,
    counted: Vec<Option<IpGroup>>,
}

impl Networks {
    fn new(max: Option<usize>) -> Self {
        Self { max, counted: Vec::new() }
    }

    /// Counts a peer in the first of its networks below the limit. Returns whether there was one.
    fn admit(&mut self, groups: &[Option<IpGroup>]) -> bool {
        let Some(max) = self.max else { return true };
        let count = |group| self.counted.iter().filter(|counted| *counted == group).count();
        let free = groups.iter().find(|group| count(*group) < max);
        self.counted.extend(free);
        free.is_some()
    }
}
