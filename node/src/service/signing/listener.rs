//! Decides when a validator may sign for the first time. Pure: no clock and no I/O.

use std::time::{Duration, Instant};

#[cfg(test)]
mod tests;

/// What a validator that has not signed yet observes at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input {
    /// Whether the node has peers in the block network.
    pub(super) has_peers: bool,
    /// Whether the node makes blocks without peers too: as the chain's only validator, or with
    /// `--force-authoring`.
    pub(super) works_alone: bool,
    /// Whether the node is far behind its peers.
    pub(super) is_syncing: bool,
    /// Whether its peers have newer blocks.
    pub(super) is_behind: bool,
    /// Number of validators.
    pub(super) validators: u32,
    /// The current slot.
    pub(super) slot: u64,
    /// Slot of the newest block that is signed with this validator's keys. `None` if there is none
    /// among the latest blocks.
    pub(super) newest: Option<u64>,
    /// Slot of the last block that this node has made.
    pub(super) made_here: Option<u64>,
}

/// What the validator does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It waits for peers or for the newest blocks.
    Wait,
    /// Another node has made the newest block with its keys, or may have. It signs after this time
    /// unless that node makes another one.
    Listen(Duration),
    Sign,
    /// Another node uses its keys now.
    End,
}

/// Listens for other nodes that use the keys of a validator.
#[derive(Debug)]
pub(super) struct Listener {
    /// The chain's block time.
    slot: Duration,
    /// Since when the node receives new blocks, and the slot of that time.
    since: Option<(Instant, u64)>,
}

impl Listener {
    pub(super) const fn new(slot: Duration) -> Self {
        Self { slot, since: None }
    }

    pub(super) fn decide(&mut self, input: &Input, now: Instant) -> Decision {
        if input.is_syncing || !(input.has_peers || input.works_alone) {
            self.since = None;
            return Decision::Wait;
        }
        let (since, slot) = *self.since.get_or_insert((now, input.slot));
        if input.newest > input.made_here.max(Some(slot)) {
            return Decision::End;
        }
        // Each validator has one slot in a round. Another node counts as stopped only when it has missed
        // two, since one block may be late or lost. The block of the last slot needs time to arrive.
        let foreign = input.newest.filter(|_| input.newest > input.made_here);
        let age = foreign.and_then(|newest| u32::try_from(slot.saturating_sub(newest)).ok());
        let extra = age.map_or(0, |age| input.validators.saturating_sub(age));
        let slots = input.validators.saturating_add(extra).saturating_add(1);
        let left = self.slot.saturating_mul(slots).saturating_sub(now.duration_since(since));
        // Without peers, a node cannot know that its block is still the newest one.
        let is_own = foreign.is_none() && (input.has_peers || input.newest.is_none());
        match (left.is_zero(), input.is_behind) {
            (true, _) => Decision::Sign,
            (false, true) => Decision::Wait,
            (false, false) if is_own => Decision::Sign,
            (false, false) => Decision::Listen(left),
        }
    }
}
