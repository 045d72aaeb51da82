//! Derives the limits in effect from the settings and the machine. No I/O.
//!
//! Half of the memory is for buffers and indexes, a quarter for connections, and the rest for the chain
//! and the page cache. None of it is allocated before it is needed.

use nsn_base::token_bucket::TokenRate;
use nsn_relay::server::SPARE_DESCRIPTORS_DIVISOR;

use super::{Machine, setting::*};
use crate::config::Settings;

const KIB: u64 = 1024;
pub(super) const MIB: u64 = 1024 * KIB;

/// Memory for a connection in bytes: the average of idle and playing ones, with their socket buffers.
const CONNECTION_COST: u64 = 128 * KIB;

/// Memory for an entry of an index, in bytes. That of a content includes its key in the directory.
const CACHE_ENTRY_COST: u64 = 150;
const ORIGIN_BLOB_COST: u64 = 100;
const ORIGIN_CONTENT_COST: u64 = 800;

/// Average length of a blob for which the indexes are sized: a quarter of a usual shard.
const SMALL_BLOB: u64 = 256 * KIB;

/// Average length of a content for which the origin's index is sized.
const SMALL_CONTENT: u64 = 16 * MIB;

/// Divisors of the memory: for all buffers and indexes, for two of these buffers, and for connections.
pub(super) const BUDGETS_DIVISOR: u64 = 2;
const BODIES_DIVISOR: u64 = 8;
const FILLS_DIVISOR: u64 = 32;
const CONNECTIONS_DIVISOR: u64 = 4;

/// Divisor of the memory and cores by which the limits of a validator grow.
const VALIDATOR_DIVISOR: u64 = 2;

/// Descriptors that are left to the chain, the overlay and handshakes; at most a quarter of all.
const RESERVED_DESCRIPTORS: u64 = 1536;

/// Descriptors for each file that a store keeps open.
const DESCRIPTORS_PER_OPEN_FILE: u64 = 40;

/// Memory of the machine for each open file, and for each disk operation, in bytes.
const MEMORY_PER_OPEN_FILE: u64 = 4 * MIB;
const MEMORY_PER_DISK_OPERATION: u64 = 512 * MIB;

/// Maximum parallel disk operations of a store. Each takes one of Tokio's 512 blocking threads.
const MAX_DISK_OPERATIONS: u64 = 64;

/// Part of `upstream.memory` for each fill, in bytes, and the fills for each core.
const MEMORY_PER_FILL: u64 = 4 * MIB;
const FILLS_PER_CORE: u64 = 64;

/// Divisor of `server.body_memory` for the send window of one connection, as in the defaults.
const SEND_WINDOW_DIVISOR: u64 = 32;

/// Fills for each prefetch, and the bytes a second for each: a shard in a round trip of 250 ms.
const FILLS_PER_PREFETCH: u64 = 2;
const RATE_PER_PREFETCH: u64 = 4 * MIB;

/// New connections per second for each core. A handshake takes about 0.6 ms.
const HANDSHAKES_PER_CORE: u64 = 500;

/// Minimum of the budgets for bodies and fills, in bytes: one blob of the maximum length.
const MIN_BUFFER: u64 = nsn_relay::content::MAX_BLOB_LEN as u64;

/// A limit that shrinks on a small machine.
struct Budget {
    limit: Limit,
    /// Bytes of memory for each unit of the limit.
    cost: u64,
    min: u64,
}

const BUDGETS: [Budget; 4] = [
    Budget { limit: BODY_MEMORY, cost: 1, min: MIN_BUFFER },
    Budget { limit: FILL_MEMORY, cost: 1, min: MIN_BUFFER },
    Budget { limit: CACHE_MEMORY, cost: 1, min: 0 },
    Budget { limit: CACHE_ENTRIES, cost: CACHE_ENTRY_COST, min: 10_000 },
];

/// The value to which a limit grows if the memory suffices.
struct Target {
    limit: Limit,
    /// Bytes of memory for each unit of the limit.
    cost: u64,
    value: u64,
}

/// The settings with the limits in effect on `machine`. A limit in `explicit` changes only if it is one of
/// the [`BUDGETS`], and these exceed half of the memory: the system would kill the whole node.
pub(crate) fn derive(settings: &Settings, explicit: &ExplicitKeys, machine: &Machine) -> Settings {
    let divisor = if machine.is_validator { VALIDATOR_DIVISOR } else { 1 };
    let mut plan = Plan {
        settings: settings.clone(),
        defaults: Settings::default(),
        explicit,
        machine,
        memory: machine.memory / divisor,
        cores: machine.cores / divisor,
    };

    if budgets(settings) > machine.memory / BUDGETS_DIVISOR {
        plan.shrink_budgets();
    } else {
        plan.grow_buffers();
        plan.grow_indexes();
    }
    plan.raise(THREADS, plan.cores);
    plan.size_queues();
    plan.size_transfers();
    plan.size_connections();
    plan.size_directory();
    plan.settings
}

/// Memory that the [`BUDGETS`] may use together, in bytes.
pub(super) fn budgets(settings: &Settings) -> u64 {
    sum(BUDGETS.iter().map(|it| (it.limit.read)(settings).saturating_mul(it.cost)))
}

/// Memory for the [`BUDGETS`] that this node's roles use, and for the origin's index beyond its
/// default size, in bytes.
pub(super) fn committed_memory(settings: &Settings) -> u64 {
    let defaults = Settings::default();
    let growth = |limit: Limit| (limit.read)(settings).saturating_sub((limit.read)(&defaults));
    let buffers = sum([BODY_MEMORY, FILL_MEMORY].map(|limit| (limit.read)(settings)));
    sum([
        if settings.relay { budgets(settings) } else { buffers },
        growth(ORIGIN_BLOBS).saturating_mul(ORIGIN_BLOB_COST),
        growth(ORIGIN_CONTENTS).saturating_mul(ORIGIN_CONTENT_COST),
    ])
}

/// Descriptors for the viewers' connections and for the files that they read.
fn viewer_descriptors(settings: &Settings, machine: &Machine) -> u64 {
    let stores = u64::from(settings.relay) + u64::from(settings.super_node);
    let open_files = (OPEN_FILES.read)(settings).saturating_mul(stores);
    let reserve = RESERVED_DESCRIPTORS.min(machine.descriptors / 4);
    machine.descriptors - reserve - open_files.min(machine.descriptors / 2)
}

/// Connections for which the descriptors suffice.
pub(super) fn connections_by_descriptors(settings: &Settings, machine: &Machine) -> u64 {
    let descriptors = viewer_descriptors(settings, machine);
    descriptors - descriptors / SPARE_DESCRIPTORS_DIVISOR as u64
}

/// The settings while their limits are derived.
struct Plan<'a> {
    settings: Settings,
    defaults: Settings,
    explicit: &'a ExplicitKeys,
    machine: &'a Machine,
    /// The memory and cores by which limits grow.
    memory: u64,
    cores: u64,
}

impl Plan<'_> {
    fn value(&self, limit: Limit) -> u64 {
        (limit.read)(&self.settings)
    }

    /// Changes a limit, unless the operator has set it.
    fn set(&mut self, limit: Limit, value: u64) {
        if !self.explicit.contains(limit.path) {
            (limit.write)(&mut self.settings, value.max(1));
        }
    }

    /// Like [`Self::set`], but never lowers the limit.
    fn raise(&mut self, limit: Limit, value: u64) {
        self.set(limit, value.max(self.value(limit)));
    }

    /// Scales the budgets down in proportion, to half of the memory or to their minimums.
    fn shrink_budgets(&mut self) {
        let floor = sum(BUDGETS.iter().map(|it| self.value(it.limit).min(it.min) * it.cost));
        let free = (self.machine.memory / BUDGETS_DIVISOR).saturating_sub(floor);
        let surplus = |it: &Budget| bytes(self.value(it.limit).saturating_sub(it.min), it.cost);
        let wanted = BUDGETS.iter().map(surplus).sum();

        for Budget { limit, min, .. } in BUDGETS {
            let value = self.value(limit);
            let granted = grant(value.saturating_sub(min), free, wanted);
            (limit.write)(&mut self.settings, value.min(min) + granted);
        }
    }

    /// Raises limits towards their targets, in proportion, as far as memory is left.
    fn grow(&mut self, mut targets: Vec<Target>) {
        targets.retain(|target| !self.explicit.contains(target.limit.path));
        let free = (self.memory / BUDGETS_DIVISOR).saturating_sub(committed_memory(&self.settings));
        let missing = |it: &Target| bytes(it.value.saturating_sub(self.value(it.limit)), it.cost);
        let wanted = targets.iter().map(missing).sum();

        for target in targets {
            let value = self.value(target.limit);
            self.set(target.limit, value + grant(target.value.saturating_sub(value), free, wanted));
        }
    }

    /// The cache in memory does not grow, since the page cache does its job with all free memory.
    fn grow_buffers(&mut self) {
        self.grow(vec![
            Target { limit: BODY_MEMORY, cost: 1, value: self.memory / BODIES_DIVISOR },
            Target { limit: FILL_MEMORY, cost: 1, value: self.memory / FILLS_DIVISOR },
        ]);
    }

    fn grow_indexes(&mut self) {
        let cached = if self.settings.relay { self.settings.shards.cache.capacity } else { 0 };
        let stored = self.machine.origin_disk.filter(|_| self.settings.super_node).unwrap_or(0);
        self.grow(vec![
            Target { limit: CACHE_ENTRIES, cost: CACHE_ENTRY_COST, value: cached / SMALL_BLOB },
            Target { limit: ORIGIN_BLOBS, cost: ORIGIN_BLOB_COST, value: stored / SMALL_BLOB },
            Target {
                limit: ORIGIN_CONTENTS,
                cost: ORIGIN_CONTENT_COST,
                value: stored / SMALL_CONTENT,
            },
        ]);
    }

    fn size_queues(&mut self) {
        let fills = self.value(FILL_MEMORY) / MEMORY_PER_FILL;
        self.raise(FILLS, fills.min(self.cores.saturating_mul(FILLS_PER_CORE)));

        let operations = self.cores.min(self.memory / MEMORY_PER_DISK_OPERATION);
        self.raise(DISK_OPERATIONS, operations.min(MAX_DISK_OPERATIONS));

        let files = self.value(OPEN_FILES).max(self.memory / MEMORY_PER_OPEN_FILE);
        self.set(OPEN_FILES, files.min(self.machine.descriptors / DESCRIPTORS_PER_OPEN_FILE));
    }

    /// A relay has one connection to a source for all its viewers, so the defaults would limit its misses.
    fn size_transfers(&mut self) {
        self.raise(SEND_WINDOW, self.value(BODY_MEMORY) / SEND_WINDOW_DIVISOR);

        if self.value(FILLS) > (FILLS.read)(&self.defaults) {
            self.raise(PREFETCHES, self.value(FILLS) / FILLS_PER_PREFETCH);
            self.raise(PREFETCH_RATE, self.value(PREFETCHES).saturating_mul(RATE_PER_PREFETCH));
        }
    }

    fn size_connections(&mut self) {
        let default = (CONNECTIONS.read)(&self.defaults);
        // The default holds as long as it fits beside the budgets.
        let floor = default.min(self.machine.memory / BUDGETS_DIVISOR / CONNECTION_COST);
        let by_memory = floor.max(self.memory / CONNECTIONS_DIVISOR / CONNECTION_COST);
        self.set(
            CONNECTIONS,
            by_memory.min(connections_by_descriptors(&self.settings, self.machine)),
        );

        let connections = self.value(CONNECTIONS);
        let descriptors = viewer_descriptors(&self.settings, self.machine);
        let scaled = |limit: Limit| (limit.read)(&Settings::default()) * connections / default;
        for limit in [LIVE_WAITING, SOURCE_TABLE, VIEWER_TABLE] {
            self.raise(limit, scaled(limit));
        }

        if self.explicit.contains(CONNECTIONS.path) {
            self.raise(REQUESTS, scaled(REQUESTS).min(descriptors.saturating_sub(connections)));
        } else {
            self.raise(REQUESTS, scaled(REQUESTS));
            let server = &mut self.settings.shards.server;
            server.descriptors = Some(convert(descriptors, usize::MAX));
            server.relaxed_per_source = self.defaults.shards.server.max_connections / 2;
        }

        if connections > default && !self.explicit.contains(CONNECTION_RATE) {
            let server = &mut self.settings.shards.server;
            let rate = convert(self.cores.max(2).saturating_mul(HANDSHAKES_PER_CORE), u32::MAX);
            server.relaxed_rate = Some(TokenRate::per_second(rate, server.max_connections));
        }
    }

    /// Each content needs a key. Shards get no further ones, since only old relays look them up.
    fn size_directory(&mut self) {
        if !self.explicit.contains(DIRECTORY_KEYS.path) && !self.explicit.contains(ANNOUNCE_SHARDS)
        {
            self.settings.shards.announce.shards_up_to = Some(self.defaults.overlay.dht.max_kept);
        }

        let announce = &self.settings.shards.announce;
        if announce.shards_up_to.is_some() || !announce.shards {
            self.raise(DIRECTORY_KEYS, self.value(ORIGIN_CONTENTS));
        }
    }
}

fn sum(numbers: impl IntoIterator<Item = u64>) -> u64 {
    numbers.into_iter().fold(0, u64::saturating_add)
}

fn bytes(units: u64, cost: u64) -> u128 {
    u128::from(units) * u128::from(cost)
}

/// The part of `units` that is granted if `free` of all `wanted` bytes are available.
fn grant(units: u64, free: u64, wanted: u128) -> u64 {
    units.min(convert(u128::from(units) * u128::from(free) / wanted.max(1), u64::MAX))
}
