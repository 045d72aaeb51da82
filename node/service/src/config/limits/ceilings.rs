//! What a node can carry, and which limit binds first. No I/O.

use nsn_primitives::limits::{CACHE_CAPACITY, Ceiling, DESCRIPTORS, DISK, Limits, MEMORY};

use super::{
    Machine,
    derive::{MIB, connections_by_descriptors, derive},
    setting::*,
};
use crate::config::Settings;

/// Usual lengths of a shard and of a film, in bytes.
const SHARD_LEN: u64 = MIB;
const FILM_LEN: u64 = 1024 * MIB;

/// Part of `server.body_memory` that a player over HTTP holds, in bytes.
const PLAYER_BUFFER: u64 = 64 * 1024;

/// Descriptors of a player over HTTP: its socket and a shard.
const PLAYER_DESCRIPTORS: u64 = 2;

/// Describes the `derived` settings.
pub(crate) fn describe(derived: &Settings, explicit: &ExplicitKeys, machine: &Machine) -> Limits {
    let defaults = Settings::default();
    let mut unset = derived.clone();
    for limit in LIMITS {
        (limit.write)(&mut unset, (limit.read)(&defaults));
    }
    let no_keys = ExplicitKeys::default();
    let automatic = derive(&unset, &no_keys, machine);

    let ceiling = |of: fn(&Node<'_>) -> Bound| {
        let Bound { value, limit } = of(&Node { settings: derived, explicit, machine });
        let possible = of(&Node { settings: &automatic, explicit: &no_keys, machine }).value;
        Ceiling { value, limit: limit.to_owned(), possible }
    };
    Limits {
        memory: machine.memory,
        descriptors: machine.descriptors,
        cores: machine.cores,
        viewers: ceiling(viewers),
        players: ceiling(players),
        cached_bytes: derived.relay.then(|| ceiling(cached_bytes)),
        stored_bytes: derived.super_node.then(|| ceiling(stored_bytes)),
        settings: LIMITS.iter().map(|it| (it.path.to_owned(), (it.read)(derived))).collect(),
    }
}

/// An amount, and the limit that allows no more.
struct Bound {
    value: u64,
    limit: &'static str,
}

impl Bound {
    /// The lower bound; this one if they are equal.
    fn min(self, other: Self) -> Self {
        if other.value < self.value { other } else { self }
    }
}

struct Node<'a> {
    settings: &'a Settings,
    explicit: &'a ExplicitKeys,
    machine: &'a Machine,
}

impl Node<'_> {
    /// The `amount` that a limit allows. A limit that is not set is as high as the memory allows.
    fn bound(&self, limit: Limit, amount: impl Fn(u64) -> u64) -> Bound {
        Bound {
            value: amount((limit.read)(self.settings)),
            limit: if self.explicit.contains(limit.path) { limit.path } else { MEMORY },
        }
    }

    /// The part of `slots` that is in use when new viewers are refused.
    fn before_shedding(&self, slots: u64) -> u64 {
        match self.settings.shards.server.shed_viewers_above {
            0 => slots,
            percent => slots.saturating_mul(percent.into()).div_ceil(100),
        }
    }
}

fn viewers(node: &Node<'_>) -> Bound {
    let connections = connections_by_descriptors(node.settings, node.machine);
    Bound { value: node.before_shedding(connections), limit: DESCRIPTORS }
        .min(node.bound(CONNECTIONS, |max| node.before_shedding(max)))
}

fn players(node: &Node<'_>) -> Bound {
    let descriptors = connections_by_descriptors(node.settings, node.machine);
    viewers(node)
        .min(Bound { value: descriptors / PLAYER_DESCRIPTORS, limit: DESCRIPTORS })
        .min(node.bound(REQUESTS, |max| node.before_shedding(max)))
        .min(node.bound(BODY_MEMORY, |bytes| node.before_shedding(bytes / PLAYER_BUFFER)))
}

fn cached_bytes(node: &Node<'_>) -> Bound {
    let capacity = Bound { value: node.settings.shards.cache.capacity, limit: CACHE_CAPACITY };
    capacity
        .min(Bound { value: node.machine.cache_disk.unwrap_or(u64::MAX), limit: DISK })
        .min(node.bound(CACHE_ENTRIES, |entries| entries.saturating_mul(SHARD_LEN)))
}

fn stored_bytes(node: &Node<'_>) -> Bound {
    Bound { value: node.machine.origin_disk.unwrap_or(u64::MAX), limit: DISK }
        .min(node.bound(ORIGIN_BLOBS, |blobs| blobs.saturating_mul(SHARD_LEN)))
        .min(node.bound(ORIGIN_CONTENTS, |contents| contents.saturating_mul(FILM_LEN)))
}
