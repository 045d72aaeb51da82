//! Connects the overlay, the shard service and the chain: publishes the service record, tracks the
//! region, updates sibling relays, exchanges content announcements, finds the overlay's first peers
//! and applies changed settings.
//!
//! Either service may be restarted at any time, so each task here starts over when a slot changes.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use libp2p::{PeerId, multiaddr::Protocol};
use nsn_chain_view::ChainView;
use nsn_p2p::{
    Overlay, OverlayKey,
    gossip::{self, Topic},
    peers::{LocalServices, Roles, StatusError},
};
use nsn_relay::{
    AccountId, AnnouncedContent, BlobId, ContentId, Relay, SiblingRelay, Sponsor, gateway::Gateway,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    ServiceSlot,
    accounts::KeyBindings,
    announcements::Announcements,
    announcer::Announcer,
    first_peers::FirstPeers,
    http::{HTTPS_PORT, https_addrs},
    live_settings::{self, LiveSettings},
    region::{Finder, LocalRegion, RegionAnnouncer, find::FoundRelay},
    relay::{follow_gateway, next_change},
    supervisor::{BoxError, Policy, ServiceFuture, supervise},
};

/// Pause before a retry when the overlay's queue is full.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Interval at which the load in the service record is updated.
const LOAD_EVERY: Duration = Duration::from_secs(10);

/// Interval at which the region's sibling relays are updated. The shard service names them to
/// viewers under load.
const SIBLINGS_INTERVAL: Duration = Duration::from_secs(60);

/// First interval of these updates, doubled with each: at the start, few peers or none can be asked.
const FIRST_SIBLINGS_PAUSE: Duration = Duration::from_secs(5);

/// Timeout for withdrawing the service record at shutdown.
const WITHDRAW_LIMIT: Duration = Duration::from_secs(1);

/// Connects the overlay and the shard service.
#[derive(Clone)]
pub(super) struct Wiring {
    pub(super) overlay: ServiceSlot<Overlay>,
    pub(super) relay: ServiceSlot<Relay>,
    pub(super) announcements: Announcements,
    pub(super) announcer: Announcer,
    /// Interval at which one of the stored contents is announced again.
    pub(super) announce_every: Duration,
    pub(super) region: LocalRegion,
    /// Finds the relays of a region.
    pub(super) relays: Finder,
    /// Announces this node in its region; `None` if it is not a relay.
    pub(super) region_announcer: Option<RegionAnnouncer>,
    pub(super) super_node: bool,
    pub(super) relay_role: bool,
    /// Reputation of the authors of announcements.
    pub(super) chain: ChainView,
    pub(super) accounts: KeyBindings,
    pub(super) first_peers: FirstPeers,
    pub(super) live_settings: watch::Receiver<LiveSettings>,
    /// Access to the running shard service, for this node's other services.
    pub(super) gateway: watch::Sender<Option<Gateway>>,
    /// The HTTP front, whose addresses are in the service record.
    pub(super) http: watch::Receiver<nsn_http::Status>,
    pub(super) http_config: nsn_http::Config,
    /// The IPv4 address at which peers have reached port 443, for certificates.
    pub(super) public_ip: watch::Sender<Option<IpAddr>>,
}

impl Wiring {
    /// Runs until `shutdown`, under a supervisor.
    pub(super) async fn run(self, policy: Policy, shutdown: CancellationToken) {
        let wiring = self.clone();
        let start = move |token: CancellationToken| -> Result<((), ServiceFuture), BoxError> {
            let wiring = self.clone();
            let driver = async move {
                Box::pin(wiring.run_tasks(token)).await;
                Ok(())
            };
            Ok(((), Box::pin(driver)))
        };
        supervise("wiring", policy, ServiceSlot::empty(), shutdown, start).await;
        wiring.withdraw().await;
    }

    async fn run_tasks(self, shutdown: CancellationToken) {
        tokio::select! {
            () = shutdown.cancelled() => {}
            _ = async {
                tokio::join!(
                    self.update_service_record(),
                    self.process_announcements(),
                    self.announcer.reannounce_periodically(&self.relay, self.announce_every),
                    self.announcer.announce_waiting(),
                    self.follow_region(),
                    self.announce_region(),
                    self.refresh_siblings(),
                    self.first_peers.run(),
                    follow_gateway(&self.relay, &self.gateway),
                    live_settings::apply(self.live_settings.clone(), &self.overlay),
                )
            } => {}
        }
    }

    async fn follow_region(&self) {
        if self.relay_role && !self.region.is_set() {
            self.region.follow(&self.relay).await;
        }
    }

    async fn announce_region(&self) {
        match &self.region_announcer {
            Some(announcer) => announcer.run().await,
            None => std::future::pending().await,
        }
    }

    /// Withdraws the service record before the overlay stops.
    async fn withdraw(&self) {
        if let Some(overlay) = self.overlay.current() {
            let withdrawal = async {
                if let Some(announcer) = &self.region_announcer {
                    announcer.withdraw().await;
                }
                overlay.peers.set_services(LocalServices::default()).await
            };
            if !matches!(tokio::time::timeout(WITHDRAW_LIMIT, withdrawal).await, Ok(Ok(()))) {
                tracing::debug!(target: "nsn::services", "service record not withdrawn: the overlay has stopped or is busy");
            }
        }
    }

    /// Keeps the service record current: roles, address and load while the shard service runs, and
    /// none of them while it is down.
    async fn update_service_record(&self) {
        let mut overlays = self.overlay.watch();
        let mut relays = self.relay.watch();
        let mut regions = self.region.watch();
        let mut http = self.http.clone();
        loop {
            let overlay = overlays.borrow_and_update().clone();
            let relay = relays.borrow_and_update().clone();
            regions.borrow_and_update();
            http.borrow_and_update();
            let mut phase = relay.as_ref().map(Relay::phase);
            if let Some(phase) = &mut phase {
                phase.mark_unchanged();
            }
            if let Some(overlay) = overlay {
                self.publish_services(&overlay, relay.as_ref()).await;
            }
            let changed = tokio::select! {
                changed = overlays.changed() => changed,
                changed = relays.changed() => changed,
                changed = regions.changed() => changed,
                () = next_change(phase.as_mut()) => Ok(()),
                () = next_change(Some(&mut http)) => Ok(()),
                // An unchanged record is not signed again, so this costs nothing.
                () = tokio::time::sleep(LOAD_EVERY) => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// The IPv4 address at which peers have reached the HTTPS front.
    async fn public_https_addr(&self, overlay: &Overlay) -> Option<SocketAddr> {
        self.http_config.https_listen_addr?;
        let https = overlay.nat.status().await.ok()?.ipv4?.https?;
        https.proven.then_some(https.address)
    }

    async fn publish_services(&self, overlay: &Overlay, relay: Option<&Relay>) {
        let https = self.public_https_addr(overlay).await;
        let at_443 = https.filter(|addr| addr.port() == HTTPS_PORT).map(|addr| addr.ip());
        self.public_ip.send_if_modified(|ip| std::mem::replace(ip, at_443) != at_443);
        let http = self.http.borrow().clone();
        let services = match relay {
            None => LocalServices::default(),
            Some(relay) => match relay.ready().await {
                Ok(listen) => LocalServices {
                    roles: Roles { super_node: self.super_node, relay: self.relay_role },
                    region: self.region.name(),
                    shard_listen: vec![listen],
                    https_addrs: https_addrs(
                        &http,
                        &self.http_config,
                        https.map(|addr| addr.port()),
                    ),
                    https_listen: http.https,
                    needs_443: !self.http_config.acme.names.is_empty(),
                    arrivals: relay.gateway().borrow().as_ref().map(|it| it.arrivals().clone()),
                    load: relay.load(),
                    ..Default::default()
                },
                // The relay is draining, or has stopped and its slot changes next.
                Err(_) => LocalServices::default(),
            },
        };
        while let Err(error) = overlay.peers.set_services(services.clone()).await {
            if matches!(error, StatusError::Closed(_)) {
                // The overlay has stopped, and its slot changes next.
                return;
            }
            tracing::debug!(target: "nsn::services", %error, "cannot update the service record; trying again");
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// Keeps the shard service's list of sibling relays current.
    async fn refresh_siblings(&self) {
        if !self.relay_role {
            return;
        }
        let mut relays = self.relay.watch();
        let mut regions = self.region.watch();
        let mut pause = FIRST_SIBLINGS_PAUSE;
        loop {
            let relay = relays.borrow_and_update().clone();
            let region = regions.borrow_and_update().clone();
            if let (Some(relay), Some(region)) = (relay, region) {
                match self.relays.find(&region).await {
                    Ok(found) => relay.set_siblings(&siblings(&found, relay.peer_id())),
                    Err(error) => {
                        tracing::debug!(target: "nsn::services", %error, "cannot find sibling relays");
                    }
                }
            }
            let changed = tokio::select! {
                changed = relays.changed() => changed,
                changed = regions.changed() => changed,
                () = tokio::time::sleep(pause) => Ok(()),
            };
            if changed.is_err() {
                return;
            }
            pause = (pause * 2).min(SIBLINGS_INTERVAL);
        }
    }

    async fn process_announcements(&self) {
        let mut overlays = self.overlay.watch();
        loop {
            let overlay = overlays.borrow_and_update().clone();
            if let Some(Ok(mut video)) =
                overlay.map(|overlay| overlay.gossip.subscribe(Topic::Video))
            {
                while let Some(message) = video.recv().await {
                    if let Some(announcement) = self.announcements.ingest(&message) {
                        self.forward_announcement(&announcement, &message.author_key);
                    }
                }
            }
            if overlays.changed().await.is_err() {
                return;
            }
        }
    }
}

impl Wiring {
    /// Passes an announcement to the relay, which may prefetch the content.
    fn forward_announcement(
        &self,
        announcement: &gossip::ContentAnnouncement,
        author: &OverlayKey,
    ) {
        if let Some(relay) = self.relay.current().filter(|_| self.relay_role) {
            relay.handle_announcement(AnnouncedContent {
                content: ContentId(BlobId(announcement.content_id)),
                total_len: announcement.total_len,
                shards: announcement.shards,
                by: self.sponsor(author),
            });
        }
    }

    /// The account that `key` is bound to at the finalised block, and its seeder score. The scores
    /// are in memory, so an unbound key costs no database read.
    fn sponsor(&self, key: &OverlayKey) -> Option<Sponsor> {
        let scores = self.chain.scores(key)?;
        let account = AccountId(self.accounts.account_of(key)?.into());
        let score = if scores.graylisted() { 0 } else { scores.seeder };
        Some(Sponsor { account, score })
    }
}

/// The relays in `found` except `own_id`, with one address each and in the same order.
fn siblings(found: &[FoundRelay], own_id: PeerId) -> Vec<SiblingRelay> {
    let others = found.iter().filter(|relay| relay.peer != own_id);
    others
        .filter_map(|relay| {
            let addr = relay.shard_addrs.first()?.clone().with(Protocol::P2p(relay.peer));
            Some(SiblingRelay { addr, seeder_score: relay.seeder_score, load: relay.load })
        })
        .collect()
}
