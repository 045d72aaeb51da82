//! Schedule of dials to bootnodes and of lookups for more peers.

use super::{Config, config::MAX_BOOTNODES};
use crate::{Multiaddr, PeerId};
use nsn_base::backoff::backoff;
use std::time::{Duration, Instant};

/// Maximum number of addresses that are added for one bootnode.
const MAX_ADDED_ADDRESSES: usize = 8;

/// Maximum wait between dials to a bootnode while no peer is connected, for example because the name
/// servers do not answer yet. The dial backoff spares bootnodes that are down.
const MAX_WAIT_ALONE: Duration = Duration::from_secs(15);

/// The bootnodes, with the time of the next dial to each. At most 64 are configured, and 64 added
/// later.
#[derive(Debug)]
pub struct DialSchedule {
    min_peers: usize,
    retry_base: Duration,
    retry_max: Duration,
    nodes: Vec<Node>,
    ask_every: Duration,
    next_lookup: Instant,
}

#[derive(Debug)]
struct Node {
    peer: PeerId,
    /// The configured addresses, and after them those added later.
    addrs: Vec<Multiaddr>,
    /// Number of configured addresses; 0 if the bootnode was added later.
    configured: usize,
    next: Instant,
    tries: u32,
}

impl DialSchedule {
    /// Creates a schedule in which all bootnodes are due immediately.
    pub fn new(
        config: &Config,
        nodes: impl IntoIterator<Item = (PeerId, Vec<Multiaddr>)>,
        now: Instant,
    ) -> Self {
        let nodes = nodes
            .into_iter()
            .map(|(peer, addrs)| {
                let configured = addrs.len();
                Node { peer, addrs, configured, next: now, tries: 0 }
            })
            .collect();
        Self {
            min_peers: config.min_peers,
            retry_base: config.retry_base,
            retry_max: config.retry_max,
            nodes,
            ask_every: config.ask_every,
            next_lookup: now + config.ask_every,
        }
    }

    /// Adds a bootnode, which is due immediately, or replaces the addresses added for it before.
    /// Beyond 64 added bootnodes, the oldest one is removed.
    pub fn add(&mut self, peer: PeerId, addrs: Vec<Multiaddr>, now: Instant) {
        let added = addrs.into_iter().take(MAX_ADDED_ADDRESSES);
        if let Some(node) = self.nodes.iter_mut().find(|node| node.peer == peer) {
            node.addrs.truncate(node.configured);
            node.addrs.extend(added);
            return;
        }
        let is_added = |node: &Node| node.configured == 0;
        if self.nodes.iter().filter(|node| is_added(node)).count() >= MAX_BOOTNODES
            && let Some(oldest) = self.nodes.iter().position(is_added)
        {
            self.nodes.remove(oldest);
        }
        self.nodes.push(Node { peer, addrs: added.collect(), configured: 0, next: now, tries: 0 });
    }

    /// Whether to search the directory for more peers now. The routing table is otherwise refreshed
    /// at long intervals, so a node that lost its connections would not soon reconnect to the peers
    /// in it.
    pub fn should_find_peers(&mut self, connected: usize, now: Instant) -> bool {
        let due = connected < self.min_peers && self.next_lookup <= now;
        if due {
            self.next_lookup = now + self.ask_every;
        }
        due
    }

    /// Returns the bootnodes to dial now. None are due while enough peers are connected; otherwise
    /// those that are not connected and whose wait is over. Their next wait doubles.
    pub fn due(
        &mut self,
        connected: usize,
        is_connected: impl Fn(&PeerId) -> bool,
        now: Instant,
    ) -> Vec<(PeerId, Vec<Multiaddr>)> {
        if connected >= self.min_peers {
            return Vec::new();
        }
        let max = if connected == 0 { self.retry_max.min(MAX_WAIT_ALONE) } else { self.retry_max };
        let base = self.retry_base;
        self.nodes
            .iter_mut()
            .filter(|node| node.next <= now && !is_connected(&node.peer))
            .map(|node| {
                node.tries = node.tries.saturating_add(1);
                node.next = now + backoff(base, node.tries, max);
                (node.peer, node.addrs.clone())
            })
            .collect()
    }

    /// Makes all bootnodes due.
    pub fn restart(&mut self, now: Instant) {
        for node in &mut self.nodes {
            (node.tries, node.next) = (0, now);
        }
    }

    /// Resets the wait of a bootnode that has connected.
    pub fn connected(&mut self, peer: &PeerId, now: Instant) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.peer == *peer) {
            node.tries = 0;
            node.next = now + self.retry_base;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::peer_id_of;

    fn peer(n: u8) -> PeerId {
        peer_id_of(&[n; 32]).unwrap()
    }

    fn schedule(now: Instant) -> DialSchedule {
        let config = Config {
            min_peers: 2,
            retry_base: Duration::from_secs(1),
            retry_max: Duration::from_secs(5),
            ..Config::default()
        };
        let addr: Multiaddr = "/memory/1".parse().unwrap();
        DialSchedule::new(&config, [(peer(1), vec![addr.clone()]), (peer(2), vec![addr])], now)
    }

    fn due(schedule: &mut DialSchedule, connected: &[PeerId], now: Instant) -> Vec<PeerId> {
        let due = schedule.due(connected.len(), |p| connected.contains(p), now);
        due.into_iter().map(|(peer, _)| peer).collect()
    }

    #[test]
    fn wait_doubles_up_to_the_maximum() {
        let mut now = Instant::now();
        let mut schedule = schedule(now);
        for wait in [1, 2, 4, 5, 5] {
            assert_eq!(due(&mut schedule, &[], now), [peer(1), peer(2)]);
            now += Duration::from_secs(wait);
            assert!(due(&mut schedule, &[], now - Duration::from_millis(1)).is_empty());
        }
    }

    #[test]
    fn added_bootnodes_are_dialled_and_limited() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        due(&mut schedule, &[], now);
        let addr = |n: u8| vec![format!("/memory/{n}").parse::<Multiaddr>().unwrap()];
        for n in 3..=67 {
            schedule.add(peer(n), addr(n), now);
        }
        schedule.add(peer(1), addr(9), now);
        schedule.add(peer(1), addr(8), now);
        schedule.add(peer(67), addr(1), now);
        let dialled = schedule.due(0, |_| false, now);
        assert_eq!(dialled.len(), 64, "the oldest was removed");
        assert_eq!(dialled.last(), Some(&(peer(67), addr(1))));
        let later = schedule.due(0, |_| false, now + Duration::from_secs(5));
        assert_eq!(later[0], (peer(1), [addr(1), addr(8)].concat()), "configured ones remain");
    }

    #[test]
    fn lookups_repeat_while_peers_are_few() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        let later = now + Config::default().ask_every;
        assert!(!schedule.should_find_peers(0, now));
        assert!(!schedule.should_find_peers(2, later), "enough peers");
        assert!(schedule.should_find_peers(1, later));
        assert!(!schedule.should_find_peers(1, later));
        assert!(schedule.should_find_peers(1, later + Config::default().ask_every));
    }

    #[test]
    fn no_dials_with_enough_peers() {
        let now = Instant::now();
        let mut schedule = schedule(now);
        assert!(due(&mut schedule, &[peer(8), peer(9)], now).is_empty());
        assert_eq!(due(&mut schedule, &[peer(1)], now), [peer(2)]);
    }

    #[test]
    fn connected_bootnode_is_retried_soon() {
        let mut now = Instant::now();
        let mut schedule = schedule(now);
        for _ in 0..4 {
            due(&mut schedule, &[], now);
            now += Duration::from_secs(5);
        }
        schedule.connected(&peer(1), now);
        now += Duration::from_secs(1);
        assert!(due(&mut schedule, &[], now).contains(&peer(1)));
    }
}
