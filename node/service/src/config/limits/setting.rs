//! The settings that follow the machine unless they are set.

use std::collections::BTreeSet;

use crate::config::{Settings, schema::Mark};

/// Access to a numeric setting that follows the machine, for the formulas.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    /// Its keys in the settings file, joined by dots.
    pub(crate) path: &'static str,
    pub(crate) read: fn(&Settings) -> u64,
    /// Writes the largest value of the setting's type if the given one does not fit.
    pub(crate) write: fn(&mut Settings, u64),
}

macro_rules! limits {
    ($($name:ident: $type:ty = $table:ident $(.$key:ident)*;)*) => {
        $(pub(super) const $name: Limit = Limit {
            path: concat!(stringify!($table) $(, ".", stringify!($key))*),
            read: |settings| convert(settings.$table$(.$key)*, u64::MAX),
            write: |settings, value| settings.$table$(.$key)* = convert(value, <$type>::MAX),
        };)*

        /// All settings that follow the machine.
        pub(crate) const LIMITS: &[Limit] = &[$($name),*];
    };
}

limits! {
    THREADS: usize = service_threads;
    CONNECTIONS: u32 = shards.server.max_connections;
    REQUESTS: usize = shards.server.max_requests;
    SOURCE_TABLE: usize = shards.server.source_table;
    VIEWER_TABLE: usize = shards.server.viewer_table;
    BODY_MEMORY: u64 = shards.server.body_memory;
    SEND_WINDOW: u64 = shards.server.send_window;
    LIVE_WAITING: usize = shards.live.waiting;
    FILLS: usize = shards.fill.parallel;
    FILL_MEMORY: u64 = shards.upstream.memory;
    PREFETCHES: usize = shards.warm.parallel;
    PREFETCH_RATE: u64 = shards.warm.bytes_per_second;
    CACHE_MEMORY: u64 = shards.cache.memory;
    CACHE_ENTRIES: usize = shards.cache.max_entries;
    DISK_OPERATIONS: usize = shards.store.parallel;
    OPEN_FILES: usize = shards.store.open_files;
    ORIGIN_BLOBS: usize = shards.store.origin_blobs;
    ORIGIN_CONTENTS: usize = shards.store.origin_contents;
    DIRECTORY_KEYS: usize = overlay.dht.max_kept;
}

/// Further settings whose effect depends on whether they are set.
pub(super) const CONNECTION_RATE: &str = "shards.server.connections_per_second";
pub(super) const ANNOUNCE_SHARDS: &str = "shards.announce.shards";

/// Whether the setting at `path` follows the machine.
pub(crate) fn is_limit(path: &str) -> bool {
    Mark::FollowsMachine.is_on(path)
}

/// Converts a number, or returns `max` if it does not fit.
pub(super) fn convert<T, U: TryFrom<T>>(number: T, max: U) -> U {
    U::try_from(number).unwrap_or(max)
}

/// The paths of the settings that the operator has set.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExplicitKeys(pub(crate) BTreeSet<String>);

impl ExplicitKeys {
    pub(crate) fn contains(&self, path: &str) -> bool {
        self.0.contains(path)
    }

    /// The settings that only one of the two has, as far as that has an effect.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let has_effect =
            |path: &str| is_limit(path) || [CONNECTION_RATE, ANNOUNCE_SHARDS].contains(&path);
        self.0.symmetric_difference(&other.0).filter(|path| has_effect(path)).cloned().collect()
    }

    /// Adds the limits that differ from their defaults, since a host may set them in its code.
    pub(crate) fn with_changes(mut self, settings: &Settings) -> Self {
        let defaults = Settings::default();
        let changed = LIMITS.iter().filter(|it| (it.read)(settings) != (it.read)(&defaults));
        self.0.extend(changed.map(|limit| limit.path.to_owned()));
        self
    }
}
