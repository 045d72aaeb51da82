//! Detection of another node that uses this node's key, for example after a copy of its disk.
//!
//! Two such nodes never meet: neither dials its own PeerId, and directory responses omit the peer
//! that sent the request. So from time to time a [`search`] with a throwaway key asks the peers
//! closest to this node in the directory where its PeerId is reachable, and dials the addresses that
//! are not this node's. A node that proves the key there, while this node sees no connection from
//! the throwaway key, is another one. A node that moved or was restarted causes no alarm, because
//! nothing answers at its old addresses, or a node with another key.
//!
//! Both nodes have the same closest peers, and each of these lists the addresses of one of the two.
//! So the other one finds it with its next search, and connects to it, which makes that one search
//! as well. Only nodes that no peer can reach are not listed, and go unnoticed.

mod search;

use crate::{
    Config, Deps, Multiaddr, PeerId, Protocols, address::strip_peer_id,
    connections::ConnectionGate, dht::rpc::Contact,
};
use nsn_base::{Problems, Tasks};
use search::Search;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::oneshot;

/// Kind of the reported problem.
const PROBLEM: &str = "duplicate_key";

/// Time from the start of the overlay to the first search, and minimum time between two searches,
/// unless the configured interval is shorter.
const MIN_PAUSE: Duration = Duration::from_secs(30);

/// Time between two searches after many have found nothing. Each takes a transport and three connections.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// Maximum addresses from which a connection with this node's key has arrived and that are dialled
/// in the next search.
const MAX_HINTS: usize = 4;

/// Number of peers that a search asks.
pub(crate) const SERVERS: usize = 3;

/// A search in progress.
struct RunningSearch {
    /// PeerId of the throwaway key.
    searcher: PeerId,
    /// Number of connections of the throwaway key to this node.
    arrivals: Arc<AtomicU32>,
    result: oneshot::Receiver<Option<Multiaddr>>,
}

/// Schedules the searches and reports their result.
pub(crate) struct DuplicateKeyDetector {
    config: Config,
    protocols: Protocols,
    local: PeerId,
    gate: ConnectionGate,
    tasks: Tasks,
    problems: Problems,
    next: Instant,
    /// Time from the latest search to the next.
    pause: Duration,
    hints: Vec<Multiaddr>,
    running: Option<RunningSearch>,
    /// Where the other node was last seen.
    found: Option<Multiaddr>,
}

impl DuplicateKeyDetector {
    /// `tasks` runs the searches, which end when the detector is dropped.
    pub(crate) fn new(
        config: &Config,
        deps: &Deps,
        gate: &ConnectionGate,
        tasks: &Tasks,
        now: Instant,
    ) -> Self {
        let pause = config.peers.duplicate_key_search.min(MIN_PAUSE);
        Self {
            config: config.clone(),
            protocols: Protocols::new(&deps.genesis_hash),
            local: deps.identity.peer_id(),
            gate: gate.clone(),
            tasks: tasks.clone(),
            problems: deps.problems.clone(),
            next: now + pause,
            pause,
            hints: Vec::new(),
            running: None,
            found: None,
        }
    }

    /// Whether to start a search now.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        let is_enabled = !self.config.peers.duplicate_key_search.is_zero();
        is_enabled && self.running.is_none() && now >= self.next
    }

    /// Starts a search that asks `servers`. `own` are the addresses of this node.
    pub(crate) fn start(&mut self, servers: Vec<Contact>, own: &[Multiaddr], now: Instant) {
        let is_quiet = self.found.is_none() && self.hints.is_empty() && !servers.is_empty();
        let longer = if is_quiet { MAX_PAUSE.min(2 * self.pause) } else { Duration::ZERO };
        self.pause = self.config.peers.duplicate_key_search.max(longer);
        self.next = now + self.pause;
        let mut addresses = std::mem::take(&mut self.hints);
        // Confirms or ends the reported problem.
        addresses.extend(self.found.clone());
        if servers.is_empty() && addresses.is_empty() {
            return;
        }
        let arrivals = Arc::new(AtomicU32::new(0));
        let own = own.iter().map(strip_peer_id).collect();
        let search =
            Search { target: self.local, servers, addresses, own, arrivals: arrivals.clone() };
        match search.prepare(&self.config, &self.protocols, &self.gate, &self.tasks) {
            Ok((searcher, search)) => {
                let (mut sender, result) = oneshot::channel();
                self.tasks.spawn(async move {
                    tokio::select! {
                        found = search => {
                            // Fails only if the overlay has ended.
                            let _ = sender.send(found);
                        }
                        () = sender.closed() => {}
                    }
                });
                self.running = Some(RunningSearch { searcher, arrivals, result });
            }
            Err(error) => {
                tracing::debug!(target: "nsn::overlay", %error, "cannot search for a node with the same key");
            }
        }
    }

    /// Handles an inbound connection or attempt of this peer.
    pub(crate) fn on_inbound(&self, peer: &PeerId) {
        if let Some(running) = self.running.as_ref().filter(|running| running.searcher == *peer) {
            running.arrivals.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Handles an inbound connection that proved this node's own key. It may come from this node:
    /// an outdated address of a peer can lead back to it.
    pub(crate) fn on_own_key(&mut self, from: &Multiaddr, now: Instant) {
        if self.found.is_some() || self.hints.len() >= MAX_HINTS || self.hints.contains(from) {
            return;
        }
        self.hints.push(from.clone());
        let every = self.config.peers.duplicate_key_search;
        let earliest =
            self.next.checked_sub(self.pause).map_or(now, |last| last + every.min(MIN_PAUSE));
        self.next = self.next.min(earliest.max(now));
    }

    /// Takes the result of a finished search. Returns the address of the other node if it was not
    /// known before.
    pub(crate) fn poll_result(&mut self) -> Option<Multiaddr> {
        let found = match self.running.as_mut()?.result.try_recv() {
            Ok(found) => found,
            Err(oneshot::error::TryRecvError::Empty) => return None,
            Err(oneshot::error::TryRecvError::Closed) => self.found.clone(),
        };
        self.running = None;
        if found.is_some() {
            self.next = self.next.min(Instant::now() + self.config.peers.duplicate_key_search);
        }
        self.record(found)
    }

    fn record(&mut self, found: Option<Multiaddr>) -> Option<Multiaddr> {
        match &found {
            Some(address) => self.problems.report(
                PROBLEM,
                format!(
                    "another node uses this node's key ({}); it was seen at {address}",
                    self.local
                ),
                "stop one of the two nodes, delete chains/CHAIN/network/secret_ed25519 in its base path, and start it again to get a new key",
            ),
            None => self.problems.clear(PROBLEM),
        }
        let is_new = self.found.is_none();
        self.found = found;
        self.found.clone().filter(|_| is_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testnet;

    fn detector(every: Duration, now: Instant) -> DuplicateKeyDetector {
        let mut config = testnet::config();
        config.peers.duplicate_key_search = every;
        let deps = testnet::deps(1);
        let gate = testnet::gate(&config, &deps);
        DuplicateKeyDetector::new(&config, &deps, &gate, &Tasks::default(), now)
    }

    #[test]
    fn hint_brings_the_next_search_forward() {
        let (every, now) = (Duration::from_secs(600), Instant::now());
        let mut detector = detector(every, now);
        let seconds = Duration::from_secs;
        assert!(!detector.is_due(now + seconds(29)) && detector.is_due(now + seconds(30)));
        detector.start(Vec::new(), &[], now + seconds(30));
        assert!(!detector.is_due(now + seconds(629)));
        detector.on_own_key(&"/ip4/127.0.0.1/tcp/1".parse().unwrap(), now + seconds(31));
        assert!(!detector.is_due(now + seconds(59)), "searches are at least 30 s apart");
        assert!(detector.is_due(now + seconds(60)));
    }

    #[test]
    fn zero_interval_disables_the_search() {
        let now = Instant::now();
        let mut detector = detector(Duration::ZERO, now);
        detector.on_own_key(&"/ip4/127.0.0.1/tcp/1".parse().unwrap(), now);
        assert!(!detector.is_due(now + Duration::from_secs(3600)));
    }

    #[test]
    fn problem_ends_when_the_other_node_is_gone() {
        let mut detector = detector(Duration::from_secs(600), Instant::now());
        let address: Multiaddr = "/ip4/8.8.8.8/tcp/9000".parse().unwrap();
        assert_eq!(detector.record(Some(address.clone())), Some(address.clone()));
        assert_eq!(detector.record(Some(address)), None, "known");
        let problems = detector.problems.list();
        assert!(problems[0].message.contains("8.8.8.8") && problems[0].cure.contains("secret"));
        assert_eq!(detector.record(None), None);
        assert!(detector.problems.list().is_empty());
    }
}
