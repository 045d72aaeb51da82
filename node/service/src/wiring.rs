//! Connects the overlay, the shard service and the chain: publishes the service record, tracks the
//! region, updates sibling relays, exchanges content announcements, finds peers for both networks
//! and applies changed settings.
//!
//! Either service may be restarted at any time, so each task here starts over when a slot changes.

mod region;

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p::{PeerId, multiaddr::Protocol};
use nsn_base::clock::tick;
use nsn_p2p::{
    Overlay, OverlayKey,
    gossip::{ContentAnnouncement, Topic},
    nat::ServiceAddress,
    peers::{LocalServices, Roles, StatusError},
};
use nsn_relay::{
    AccountId, AnnouncedContent, BlobId, ContentId, Relay, SiblingRelay, Sponsor, gateway::Gateway,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::region::RegionAnnouncer;
use crate::{
    announcer::Announcer,
    block_bootnodes::BlockBootnodes,
    block_peers::BlockPeers,
    first_peers::FirstPeers,
    handles::Handles,
    http::https_addrs,
    https_addr::HTTPS_PORT,
    https_ports::PortChooser,
    region::find::FoundRelay,
    relay::follow_gateway,
    supervisor::{Policy, next_change, supervise_task},
};

/// Pause before a retry when the overlay's queue is full.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Interval at which the load in the service record is updated.
const LOAD_EVERY: Duration = Duration::from_secs(10);

/// Interval at which the proofs of HTTPS are looked at.
const HTTPS_EVERY: Duration = Duration::from_secs(1);

/// Interval at which the region's sibling relays are updated. The shard service names them to
/// viewers under load.
const SIBLINGS_INTERVAL: Duration = Duration::from_secs(60);

/// First interval of these updates, doubled with each: at the start, few peers or none can be asked.
const FIRST_SIBLINGS_PAUSE: Duration = Duration::from_secs(5);

/// Timeout for withdrawing the service record at shutdown.
const WITHDRAW_LIMIT: Duration = Duration::from_secs(1);

/// Connects the overlay and the shard service.
pub(crate) struct Wiring {
    pub(crate) node: Handles,
    pub(crate) announcer: Announcer,
    /// Interval at which one of the stored contents is announced again.
    pub(crate) announce_every: Duration,
    pub(crate) roles: Roles,
    pub(crate) first_peers: FirstPeers,
    pub(crate) block_bootnodes: BlockBootnodes,
    pub(crate) block_peers: BlockPeers,
    /// The settings of the HTTP front after the last reload.
    pub(crate) reloaded_http: watch::Sender<nsn_http::Config>,
    /// Access to the running shard service, for this node's other services.
    pub(crate) gateway: watch::Sender<Option<Gateway>>,
    /// Settings of the HTTP front, whose addresses are in the service record.
    pub(crate) http_config: nsn_http::Config,
    pub(crate) address_policy: nsn_base::AddressPolicy,
    /// The IPv4 address at which peers have reached port 443, for certificates.
    pub(crate) public_ip: watch::Sender<Option<IpAddr>>,
}

impl Wiring {
    /// Runs until `shutdown`, under a supervisor.
    pub(crate) async fn run(self, policy: Policy, shutdown: CancellationToken) {
        let wiring = Arc::new(self);
        let run = |token: CancellationToken| {
            let wiring = wiring.clone();
            async move {
                token.run_until_cancelled(Box::pin(wiring.run_tasks())).await;
                Ok(())
            }
        };
        supervise_task("wiring", policy, shutdown, run).await;
        wiring.withdraw().await;
    }

    async fn run_tasks(&self) {
        tokio::join!(
            self.update_service_record(),
            self.process_announcements(),
            self.announcer.reannounce_periodically(
                &self.node.relay,
                self.node.uploads.as_deref(),
                self.announce_every
            ),
            self.announcer.announce_waiting(),
            self.join_region(),
            self.first_peers.run(),
            self.block_bootnodes.run(),
            self.block_peers.run(),
            follow_gateway(&self.node.relay, &self.gateway),
            self.follow_settings(),
        );
    }

    /// Applies the settings whenever they change or a service starts.
    async fn follow_settings(&self) {
        let mut written = self.node.settings.written.clone();
        let mut overlays = self.node.overlay.watch();
        let mut gateways = self.gateway.subscribe();
        loop {
            self.apply_settings();
            tokio::select! {
                () = next_change(Some(&mut written)) => {}
                () = next_change(Some(&mut overlays)) => {}
                () = next_change(Some(&mut gateways)) => {}
            }
        }
    }

    fn apply_settings(&self) {
        let settings = self.node.settings.current();
        // Removed bootnodes are forgotten at the next start.
        if let Some(overlay) = self.node.overlay.current() {
            overlay.add_bootnodes(settings.overlay.bootstrap.bootnodes);
        }
        if let Some(relay) = self.node.relay.current() {
            relay.set_cache_capacity(
                settings.shards.cache.capacity,
                settings.shards.cache.max_entries,
            );
        }
        if let Some(gateway) = &*self.gateway.borrow() {
            gateway.live().set_accepted(&settings.shards.live.accept);
        }
        if let Some(uploads) = &self.node.uploads {
            uploads.set_accounts(settings.http.upload.accounts.clone());
        }
        self.reloaded_http.send_replace(settings.http);
    }

    /// On a relay: determines the region unless it is set, announces the relay there, and finds its
    /// siblings.
    async fn join_region(&self) {
        if !self.roles.relay {
            return;
        }
        let follow = async {
            if !self.node.region.is_set() {
                self.node.region.follow(&self.node.relay).await;
            }
        };
        let announcer = RegionAnnouncer(&self.node);
        tokio::join!(follow, announcer.run(), self.refresh_siblings());
    }

    /// Withdraws the service record before the overlay stops.
    async fn withdraw(&self) {
        if let Some(overlay) = self.node.overlay.current() {
            let withdrawal = async {
                if self.roles.relay {
                    RegionAnnouncer(&self.node).withdraw().await;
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
        let mut overlays = self.node.overlay.watch();
        let mut relays = self.node.relay.watch();
        let mut regions = self.node.region.watch();
        let mut http = self.node.http.clone();
        let mut chooser = PortChooser::new(self.address_policy, Instant::now());
        loop {
            let overlay = overlays.borrow_and_update().clone();
            let relay = relays.borrow_and_update().clone();
            regions.borrow_and_update();
            http.borrow_and_update();
            let mut phase = relay.as_ref().map(Relay::phase);
            if let Some(phase) = &mut phase {
                phase.mark_unchanged();
            }
            let https = self.public_https_addrs().await;
            if let Some(overlay) = overlay {
                self.publish_services(&overlay, relay.as_ref(), &https, &mut chooser).await;
            }
            tokio::select! {
                _ = overlays.changed() => {}
                _ = relays.changed() => {}
                _ = regions.changed() => {}
                () = next_change(phase.as_mut()) => {}
                () = next_change(Some(&mut http)) => {}
                () = self.https_change(&https), if self.http_config.https_listen_addr.is_some() => {}
                // An unchanged record is not signed again, so this costs nothing.
                () = tokio::time::sleep(LOAD_EVERY) => {}
            }
        }
    }

    /// The addresses that NAT traversal has found for HTTPS, by IPv4 and by IPv6.
    async fn public_https_addrs(&self) -> [Option<ServiceAddress>; 2] {
        let found = async {
            self.http_config.https_listen_addr?;
            let status = self.node.overlay.current()?.nat.status().await.ok()?;
            Some([status.ipv4, status.ipv6].map(|family| family?.https))
        };
        found.await.unwrap_or_default()
    }

    /// Waits until these addresses or their proofs change.
    async fn https_change(&self, known: &[Option<ServiceAddress>; 2]) {
        loop {
            tick(HTTPS_EVERY).await;
            if self.public_https_addrs().await != *known {
                return;
            }
        }
    }

    async fn publish_services(
        &self,
        overlay: &Overlay,
        relay: Option<&Relay>,
        https: &[Option<ServiceAddress>; 2],
        chooser: &mut PortChooser,
    ) {
        let [ipv4, _] = https;
        let at_443 = ipv4.as_ref().filter(|it| it.proven && it.address.port() == HTTPS_PORT);
        let at_443 = at_443.map(|it| it.address.ip());
        self.public_ip.send_if_modified(|ip| std::mem::replace(ip, at_443) != at_443);
        let http = self.node.http.borrow().clone();
        let ports = http.https.map(|listen| chooser.ports(https, listen.port(), Instant::now()));

        let services = match relay {
            None => LocalServices::default(),
            Some(relay) => match relay.ready().await {
                Ok(listen) => LocalServices {
                    roles: self.roles,
                    region: self.node.region.name(),
                    shard_listen: vec![listen],
                    https_addrs: https_addrs(&http, &self.http_config, ports.unwrap_or_default()),
                    https_listen: http.https,
                    https_high_port: http.https_high_port,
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
        let mut relays = self.node.relay.watch();
        let mut regions = self.node.region.watch();
        let mut pause = FIRST_SIBLINGS_PAUSE;
        loop {
            let relay = relays.borrow_and_update().clone();
            let region = regions.borrow_and_update().clone();
            if let (Some(relay), Some(region)) = (relay, region) {
                match self.node.relays.find(&region).await {
                    Ok(found) => relay.set_siblings(&siblings(&found, relay.peer_id())),
                    Err(error) => {
                        tracing::debug!(target: "nsn::services", %error, "cannot find sibling relays");
                    }
                }
            }
            tokio::select! {
                _ = relays.changed() => {}
                _ = regions.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
            pause = (pause * 2).min(SIBLINGS_INTERVAL);
        }
    }

    /// Stores announcements and passes them to the relay, which may prefetch the content.
    async fn process_announcements(&self) {
        let mut video = self.node.logs.subscribe(Topic::Video);
        while let Some(message) = video.recv().await {
            // Other messages of the topic are live video.
            let Ok(announcement) = ContentAnnouncement::from_bytes(&message.payload) else {
                continue;
            };
            self.node.announcements.ingest(&announcement, message.author);
            if let Some(relay) = self.node.relay.current().filter(|_| self.roles.relay) {
                relay.handle_announcement(AnnouncedContent {
                    content: ContentId(BlobId(announcement.content_id)),
                    total_len: announcement.total_len,
                    shards: announcement.shards,
                    by: self.sponsor(&message.author_key),
                });
            }
        }
    }

    /// The account that `key` is bound to at the finalised block, and its seeder score. The scores
    /// are in memory, so an unbound key costs no database read.
    fn sponsor(&self, key: &OverlayKey) -> Option<Sponsor> {
        let scores = self.node.chain.scores(key)?;
        let account = AccountId(self.node.account_of(key)?.into());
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
