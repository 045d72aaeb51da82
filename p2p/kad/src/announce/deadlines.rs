//! The times at which keys should be announced, ordered so that the lag takes no walk through the keys.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Instant,
};

/// The number of keys for each time. The keys of a round share one entry.
#[derive(Default)]
pub(super) struct Deadlines(BTreeMap<Instant, usize>);

impl Deadlines {
    pub(super) fn insert(&mut self, at: Instant) {
        *self.0.entry(at).or_default() += 1;
    }

    pub(super) fn remove(&mut self, at: Instant) {
        let Entry::Occupied(mut keys) = self.0.entry(at) else { return };
        *keys.get_mut() -= 1;
        if *keys.get() == 0 {
            keys.remove();
        }
    }

    pub(super) fn earliest(&self) -> Option<Instant> {
        self.0.keys().next().copied()
    }
}
