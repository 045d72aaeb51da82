//! Memory by author. It decides which item leaves a full store: the oldest of the author that holds the most.
//!
//! Keys cost nothing, so all unbound authors together count as one against the bound ones. Among them the same rule
//! holds.

use crate::OverlayKey;
use std::collections::{BTreeSet, HashMap};

/// The author of an item, as it was when the item arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) key: OverlayKey,
    pub(crate) is_bound: bool,
}

struct Share<T> {
    items: BTreeSet<T>,
    bytes: usize,
}

/// The bound authors, or the unbound ones.
struct Group<T> {
    shares: HashMap<OverlayKey, Share<T>>,
    by_bytes: BTreeSet<(usize, OverlayKey)>,
    bytes: usize,
}

impl<T: Copy + Ord> Group<T> {
    fn new() -> Self {
        Self { shares: HashMap::new(), by_bytes: BTreeSet::new(), bytes: 0 }
    }

    fn update(&mut self, key: OverlayKey, change: impl FnOnce(&mut Share<T>)) {
        let share = self.shares.entry(key).or_insert(Share { items: BTreeSet::new(), bytes: 0 });
        self.by_bytes.remove(&(share.bytes, key));
        self.bytes -= share.bytes;
        change(share);

        if share.items.is_empty() {
            self.shares.remove(&key);
        } else {
            self.by_bytes.insert((share.bytes, key));
            self.bytes += share.bytes;
        }
    }

    fn largest(&self) -> Option<&Share<T>> {
        self.shares.get(&self.by_bytes.last()?.1)
    }
}

/// The items of all authors. Older items must compare as less.
pub(crate) struct Shares<T> {
    bound: Group<T>,
    unbound: Group<T>,
}

impl<T: Copy + Ord> Shares<T> {
    pub(crate) fn new() -> Self {
        Self { bound: Group::new(), unbound: Group::new() }
    }

    fn group_of(&mut self, owner: Owner) -> &mut Group<T> {
        if owner.is_bound { &mut self.bound } else { &mut self.unbound }
    }

    /// Adds an item, or further bytes to it.
    pub(crate) fn add(&mut self, owner: Owner, item: T, bytes: usize) {
        self.group_of(owner).update(owner.key, |share| {
            share.items.insert(item);
            share.bytes += bytes;
        });
    }

    /// Removes an item with all the bytes that were added for it.
    pub(crate) fn remove(&mut self, owner: Owner, item: T, bytes: usize) {
        self.group_of(owner).update(owner.key, |share| {
            share.items.remove(&item);
            share.bytes = share.bytes.saturating_sub(bytes);
        });
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bound.bytes + self.unbound.bytes
    }

    /// The item to evict, if all together take more than `limit` bytes.
    pub(crate) fn surplus(&self, limit: usize) -> Option<T> {
        if self.bytes() <= limit {
            return None;
        }

        let bound = self.bound.largest().filter(|share| share.bytes > self.unbound.bytes);
        bound.or_else(|| self.unbound.largest())?.items.first().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(number: u8, is_bound: bool) -> Owner {
        Owner { key: [number; 32], is_bound }
    }

    #[test]
    fn author_with_the_most_loses_its_oldest() {
        let mut shares = Shares::new();
        shares.add(owner(1, true), 1, 10);
        shares.add(owner(2, true), 2, 8);
        shares.add(owner(2, true), 3, 8);
        assert_eq!(shares.surplus(26), None);
        assert_eq!(shares.surplus(25), Some(2));

        shares.remove(owner(2, true), 2, 8);
        assert_eq!(shares.surplus(0), Some(1));
    }

    #[test]
    fn many_unbound_keys_count_as_one_author() {
        let mut shares = Shares::new();
        shares.add(owner(1, true), 1, 10);
        for number in 2..6 {
            shares.add(owner(number, false), number, if number == 4 { 4 } else { 3 });
        }
        assert_eq!(shares.surplus(0), Some(4));
    }
}
