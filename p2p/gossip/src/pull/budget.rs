//! Limits the bytes that this node serves to a peer, to an address, and to all peers.
//!
//! An honest peer needs each message once, whatever the rate of the network. So a budget is a multiple of what this
//! node holds, and is refilled by as much for each byte that it takes in. Asking again and again gains nothing, and
//! neither does reconnecting.

use crate::{PeerId, address::SourcePrefix};
use lru::LruCache;
use std::num::NonZeroUsize;

/// Copies of all messages that a peer may get, an address, all neighbours together, and all other peers together.
const PEER_COPIES: u64 = 2;
const ADDRESS_COPIES: u64 = 32;
const NEIGHBOURS_COPIES: u64 = 128;
const STRANGERS_COPIES: u64 = 8;

/// Bytes that count as taken in at each tick, and as held at all times. They pay for lists and for requests that a
/// broken connection has wasted.
const BYTES_PER_TICK: u64 = 16 << 10;
const BASE_BYTES: u64 = 256 << 10;

/// Number of peers, and of addresses, whose use is remembered. Each takes 150 bytes.
const ACCOUNTS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// The peer that asks.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) peer: PeerId,
    /// `None` at a circuit relay and over the in-process transport.
    pub(super) address: Option<SourcePrefix>,
    pub(super) is_neighbour: bool,
}

/// Each account is the point in `supply` up to which it has been used.
pub(super) struct Budget {
    /// All bytes that this node has taken in.
    supply: u64,
    /// Those of them that it no longer holds.
    floor: u64,
    peers: LruCache<PeerId, u64>,
    addresses: LruCache<SourcePrefix, u64>,
    neighbours: u64,
    strangers: u64,
}

impl Budget {
    pub(super) fn new(held: usize) -> Self {
        Self {
            supply: BASE_BYTES + held as u64,
            floor: 0,
            peers: LruCache::sparse(ACCOUNTS),
            addresses: LruCache::sparse(ACCOUNTS),
            neighbours: 0,
            strangers: 0,
        }
    }

    /// Counts bytes that this node has taken in.
    pub(super) fn add(&mut self, bytes: usize) {
        self.supply += bytes as u64;
    }

    pub(super) fn on_tick(&mut self, held: usize) {
        self.supply += BYTES_PER_TICK;
        self.floor = self.supply.saturating_sub(BASE_BYTES + held as u64);
    }

    /// Charges all accounts of a client and returns true, or charges none if one is used up.
    pub(super) fn take(&mut self, client: Client, bytes: usize) -> bool {
        let all = match client.is_neighbour {
            true => (&mut self.neighbours, NEIGHBOURS_COPIES),
            false => (&mut self.strangers, STRANGERS_COPIES),
        };
        let mut accounts =
            vec![all, (self.peers.get_or_insert_mut(client.peer, || 0), PEER_COPIES)];
        if let Some(address) = client.address {
            accounts.push((self.addresses.get_or_insert_mut(address, || 0), ADDRESS_COPIES));
        }

        let after = |used: u64, copies: u64| used.max(self.floor) + (bytes as u64).div_ceil(copies);
        if accounts.iter().any(|(used, copies)| after(**used, *copies) > self.supply) {
            return false;
        }
        for (used, copies) in accounts {
            *used = after(*used, copies);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: usize = 10 << 20;
    const MIB: usize = 1 << 20;

    fn client(is_neighbour: bool) -> Client {
        Client { peer: PeerId::random(), address: None, is_neighbour }
    }

    fn mebibytes(budget: &mut Budget, client: impl Fn() -> Client) -> usize {
        (0..10_000).take_while(|_| budget.take(client(), MIB)).count()
    }

    #[test]
    fn peer_gets_twice_what_the_node_holds_and_then_twice_what_is_new() {
        let mut budget = Budget::new(HELD);
        budget.add(100 * MIB);
        budget.on_tick(HELD);
        let greedy = client(true);
        assert_eq!(mebibytes(&mut budget, || greedy), 20);
        budget.add(3 * MIB);
        assert_eq!(mebibytes(&mut budget, || greedy), 6);
    }

    #[test]
    fn new_keys_do_not_use_up_the_budget_of_neighbours() {
        let mut budget = Budget::new(HELD);
        assert_eq!(mebibytes(&mut budget, || client(false)), 82);
        let address = Some(SourcePrefix::from_ip([192, 0, 2, 1].into()));
        assert_eq!(mebibytes(&mut budget, || Client { address, ..client(true) }), 328);
        assert!(budget.take(client(true), MIB));
    }
}
