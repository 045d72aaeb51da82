//! Settings that can change while the services run.

use nsn_primitives::limits::Limits;
use nsn_relay::traffic;
use tokio::sync::watch;

use crate::config::{
    Settings,
    limits::{self, ExplicitKeys, Machine},
};

/// Copies the settings that are marked as reloadable.
pub(crate) fn copy(from: &Settings, to: &mut Settings) {
    to.http.partners.clone_from(&from.http.partners);
    to.http.trusted_proxies.clone_from(&from.http.trusted_proxies);
    to.http.upload.accounts.clone_from(&from.http.upload.accounts);
    to.overlay.bootstrap.bootnodes.clone_from(&from.overlay.bootstrap.bootnodes);
    to.shards.cache.capacity = from.shards.cache.capacity;
    to.shards.live.accept.clone_from(&from.shards.live.accept);
    to.shards.server.bytes_per_second = from.shards.server.bytes_per_second;
    to.shards.server.bytes_per_second_per_viewer = from.shards.server.bytes_per_second_per_viewer;
    to.shards.traffic.clone_from(&from.shards.traffic);
}

/// The settings in effect.
#[derive(Clone)]
pub(crate) struct LiveSettings {
    /// As the operator has written them.
    pub(crate) written: watch::Receiver<Settings>,
    /// Those of the start, with the limits that follow the machine.
    pub(crate) started: Settings,
    pub(crate) explicit: ExplicitKeys,
    pub(crate) machine: Machine,
}

impl LiveSettings {
    pub(crate) fn current(&self) -> Settings {
        let written = self.written.borrow();
        let mut settings = self.started.clone();
        copy(&written, &mut settings);

        // The index follows the capacity.
        let derived = limits::derive(&written, &self.explicit, &self.machine);
        settings.shards.cache.max_entries = derived.shards.cache.max_entries;
        settings
    }

    /// What this node can carry.
    pub(crate) fn limits(&self) -> Limits {
        limits::describe(&self.current(), &self.explicit, &self.machine)
    }

    pub(crate) fn traffic_limits(&self) -> traffic::Limits {
        let shards = &self.written.borrow().shards;
        traffic::Limits {
            traffic: shards.traffic.clone(),
            bytes_per_second: shards.server.bytes_per_second,
            bytes_per_second_per_viewer: shards.server.bytes_per_second_per_viewer,
        }
    }
}
