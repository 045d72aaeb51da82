//! Keeps the service record current, by which other nodes find this node's shard service and HTTPS front.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use nsn_base::{AddressPolicy, clock::tick};
use nsn_overlay::extension::{ServiceSlot, next_change};
use nsn_p2p::{
    Overlay,
    nat::ServiceAddress,
    peers::{LocalServices, Roles, StatusError},
};
use nsn_relay::Relay;
use tokio::sync::watch;

use super::{http::https_addrs, https_ports::PortChooser};
use crate::{directory::https_addr::HTTPS_PORT, region::LocalRegion};

/// Pause before a retry when the overlay's queue is full.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Interval at which the load in the service record is updated.
const LOAD_EVERY: Duration = Duration::from_secs(10);

/// Interval at which the proofs of HTTPS are looked at.
const HTTPS_EVERY: Duration = Duration::from_secs(1);

/// Publishes the service record.
pub(crate) struct RecordKeeper {
    pub(crate) roles: Roles,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) relay: ServiceSlot<Relay>,
    pub(crate) region: LocalRegion,
    pub(crate) http: watch::Receiver<nsn_http::Status>,
    pub(crate) http_config: nsn_http::Config,
    pub(crate) address_policy: AddressPolicy,
    /// The IPv4 address at which peers have reached port 443, for certificates.
    pub(crate) public_ip: watch::Sender<Option<IpAddr>>,
}

impl RecordKeeper {
    /// Withdraws the record. Returns false if the overlay does not take that.
    pub(crate) async fn withdraw(&self) -> bool {
        let Some(overlay) = self.overlay.current() else { return true };
        overlay.peers.set_services(LocalServices::default()).await.is_ok()
    }

    /// Never returns. The record has roles, address and load while the shard service runs, and
    /// none of them while it is down.
    pub(crate) async fn run(&self) {
        let mut overlays = self.overlay.watch();
        let mut relays = self.relay.watch();
        let mut regions = self.region.watch();
        let mut http = self.http.clone();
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
            let status = self.overlay.current()?.nat.status().await.ok()?;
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
        let http = self.http.borrow().clone();
        let ports = http.https.map(|listen| chooser.ports(https, listen.port(), Instant::now()));

        let services = match relay {
            None => LocalServices::default(),
            Some(relay) => match relay.ready().await {
                Ok(listen) => LocalServices {
                    roles: self.roles,
                    region: self.region.name(),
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
}
