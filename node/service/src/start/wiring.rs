//! Connects the overlay and the shard service: runs the tasks that need both, and applies changed settings.
//!
//! Either service may be restarted at any time, so each task starts over when a slot changes.

use std::{sync::Arc, time::Duration};

use libp2p::Multiaddr;
use nsn_overlay::extension::{ServiceSlot, next_change};
use nsn_relay::{Relay, gateway::Gateway};
use nsn_upload::Uploads;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    config::live::LiveSettings,
    directory::listener::Listener,
    publish::announcer::Announcer,
    region::membership::Membership,
    serving::{relay::follow_gateway, service_record::RecordKeeper},
};

/// Timeout for withdrawing the service record at shutdown.
const WITHDRAW_LIMIT: Duration = Duration::from_secs(1);

/// The tasks that video adds to the service `wiring`.
pub(super) struct Wiring {
    pub(super) record: RecordKeeper,
    pub(super) listener: Listener,
    pub(super) announcer: Announcer,
    /// `None` unless this node is a relay.
    pub(super) membership: Option<Membership>,
    pub(super) settings: Arc<LiveSettings>,
    pub(super) relay: ServiceSlot<Relay>,
    pub(super) uploads: Option<Arc<Uploads>>,
    /// Access to the running shard service, for this node's other services.
    pub(super) gateway: watch::Sender<Option<Gateway>>,
    /// The overlay's bootnodes and the settings of the HTTP front after the last reload.
    pub(super) bootnodes: watch::Sender<Vec<Multiaddr>>,
    pub(super) reloaded_http: watch::Sender<nsn_http::Config>,
}

impl Wiring {
    /// Runs until `stop`, and then withdraws this node's records, while the overlay still runs.
    pub(super) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(Box::pin(self.run_tasks())).await;
        if timeout(WITHDRAW_LIMIT, self.withdraw()).await != Ok(true) {
            tracing::debug!(target: "nsn::services", "service record not withdrawn: the overlay has stopped or is busy");
        }
    }

    async fn run_tasks(&self) {
        let join_region = async {
            if let Some(membership) = &self.membership {
                membership.run().await;
            }
        };
        let interval = self.settings.started.announce_every;
        tokio::join!(
            self.record.run(),
            self.listener.run(),
            self.announcer.reannounce_periodically(&self.relay, self.uploads.as_deref(), interval),
            self.announcer.announce_waiting(),
            join_region,
            follow_gateway(&self.relay, &self.gateway),
            self.follow_settings(),
        );
    }

    async fn withdraw(&self) -> bool {
        if let Some(membership) = &self.membership {
            membership.announcer.withdraw().await;
        }
        self.record.withdraw().await
    }

    /// Applies the settings whenever they change or the shard service starts.
    async fn follow_settings(&self) {
        let mut written = self.settings.written.clone();
        let mut gateways = self.gateway.subscribe();
        loop {
            self.apply_settings();
            tokio::select! {
                () = next_change(Some(&mut written)) => {}
                () = next_change(Some(&mut gateways)) => {}
            }
        }
    }

    fn apply_settings(&self) {
        let settings = self.settings.current();
        self.bootnodes.send_replace(settings.overlay.bootstrap.bootnodes);
        if let Some(relay) = self.relay.current() {
            relay.set_cache_capacity(
                settings.shards.cache.capacity,
                settings.shards.cache.max_entries,
            );
        }
        if let Some(gateway) = &*self.gateway.borrow() {
            gateway.live().set_accepted(&settings.shards.live.accept);
        }
        if let Some(uploads) = &self.uploads {
            uploads.set_accounts(settings.http.upload.accounts.clone());
        }
        self.reloaded_http.send_replace(settings.http);
    }
}
