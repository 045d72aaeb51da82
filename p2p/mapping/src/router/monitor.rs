//! Notices that the router has restarted or has got another public address.
//!
//! Routers with PCP or NAT-PMP announce both (RFC 6887, section 14.1.3; RFC 6886, section 3.2.1). But a
//! firewall on this machine drops announcements, and UPnP has none, so the router is also polled while it
//! has mappings. A poll changes nothing on the router.

use super::{
    leases::{ActiveMapping, MappingProtocol},
    pcp, upnp,
    upnp_service::Service,
};
use crate::config::MappingConfig as Config;
use futures::{Stream, stream};
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    time::{Duration, Instant},
};
use tokio::{
    net::UdpSocket,
    sync::watch,
    time::{sleep, timeout},
};

/// Where routers send announcements: the group of all hosts, which needs no joining.
const ANNOUNCEMENTS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(224, 0, 0, 1), 5350);

/// Pause after an announcement, in which its repetitions are ignored.
const ANNOUNCEMENT_PAUSE: Duration = Duration::from_secs(2);

/// Interval of the polls.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// NAT-PMP's request for the public address. A router with PCP alone refuses it, but names its epoch.
const ADDRESS_REQUEST: [u8; 2] = [0, 0];

/// Bytes of a response that are read.
const RESPONSE_LEN: usize = 12;

/// Yields an item whenever the `active` mappings may be lost or outdated.
pub(super) fn changes(
    config: Config,
    active: watch::Receiver<Vec<ActiveMapping>>,
) -> impl Stream<Item = ()> {
    let announcements = config.pcp.then(listen).and_then(Result::ok);
    let monitor = Monitor { config, active, announcements, service: None, last: None };

    stream::unfold(monitor, |mut monitor| async move {
        monitor.next_change().await;
        Some(((), monitor))
    })
}

/// Binds the port of announcements, which all clients on this machine share.
fn listen() -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&ANNOUNCEMENTS.into())?;
    UdpSocket::from_std(socket.into())
}

struct Monitor {
    config: Config,
    active: watch::Receiver<Vec<ActiveMapping>>,
    announcements: Option<UdpSocket>,
    /// The UPnP service that has answered the last poll, which saves a search.
    service: Option<Service>,
    /// The last answer by PCP or NAT-PMP.
    last: Option<RouterStatus>,
}

impl Monitor {
    async fn next_change(&mut self) {
        loop {
            if timeout(POLL_INTERVAL, self.announcement()).await.is_ok() {
                sleep(ANNOUNCEMENT_PAUSE).await;
                while self.announcements.as_ref().is_some_and(|it| it.try_recv(&mut [0]).is_ok()) {}
                return;
            }

            let limit = self.config.timeout;
            if timeout(limit, self.poll_pcp()).await == Ok(Some(true))
                || timeout(limit, self.poll_upnp()).await == Ok(Some(true))
            {
                return;
            }
        }
    }

    /// Waits for an announcement of the router.
    async fn announcement(&self) {
        while let Some(socket) = &self.announcements
            && let Ok((_, from)) = socket.recv_from(&mut [0; RESPONSE_LEN]).await
        {
            if pcp::router(&self.config).await == Ok(from.ip()) {
                return;
            }
        }
        std::future::pending().await
    }

    /// An IPv4 mapping that stands for all those by UPnP, or for all others.
    fn sample(&self, is_upnp: bool) -> Option<ActiveMapping> {
        let active = self.active.borrow();
        let mut ipv4 = active.iter().filter(|mapping| mapping.external.is_ipv4());
        ipv4.find(|mapping| (mapping.protocol == MappingProtocol::Upnp) == is_upnp).copied()
    }

    /// Whether the epoch or the address has changed; `None` without a mapping or an answer.
    async fn poll_pcp(&mut self) -> Option<bool> {
        let mapping = self.sample(false)?;
        let router = pcp::router(&self.config).await.ok()?;
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok()?;
        socket.connect(SocketAddr::new(router, crab_nat::GATEWAY_PORT)).await.ok()?;
        socket.send(&ADDRESS_REQUEST).await.ok()?;

        let mut response = [0; RESPONSE_LEN];
        let length = socket.recv(&mut response).await.ok()?;
        let status = RouterStatus::decode(response.get(..length)?, Instant::now())?;

        let has_restarted = match self.last.replace(status) {
            Some(last) => status.has_restarted_since(last),
            None => status.epoch <= POLL_INTERVAL,
        };
        Some(has_restarted || status.ip.is_some_and(|ip| ip != mapping.external.ip()))
    }

    /// Whether a mapping is gone or the address has changed; `None` without a mapping or an answer.
    async fn poll_upnp(&mut self) -> Option<bool> {
        let ActiveMapping { port, external, .. } = self.sample(true)?;
        let known = async {
            let service = self.service.take()?;
            let ip = service.external_ip().await.ok()?;
            Some((service, ip))
        };
        // A router may serve another port after a restart.
        let (service, ip) = match known.await {
            Some(answered) => answered,
            None => upnp::connected_service(&self.config).await.ok()?,
        };

        let service = self.service.insert(service);
        Some(ip != external.ip() || service.lacks_mapping(port.transport, external.port()).await)
    }
}

/// What a router has said by PCP or NAT-PMP.
#[derive(Clone, Copy, Debug)]
struct RouterStatus {
    /// Time since it has lost its mappings, or by PCP since its address has changed.
    epoch: Duration,
    ip: Option<IpAddr>,
    received: Instant,
}

impl RouterStatus {
    fn decode(response: &[u8], received: Instant) -> Option<Self> {
        let (epoch, ip) = match *response.as_chunks::<4>().0 {
            // RFC 6886, section 3.2.
            [[0, 0x80, 0, 0], epoch, ip] => (epoch, Some(IpAddr::from(ip))),
            // RFC 6887, section 7.2.
            [[2, ..], _lifetime, epoch] => (epoch, None),
            _ => return None,
        };
        Some(Self { epoch: Duration::from_secs(u32::from_be_bytes(epoch).into()), ip, received })
    }

    /// The rule of RFC 6886, section 3.6, which tolerates a slow clock.
    fn has_restarted_since(self, last: Self) -> bool {
        let elapsed = self.received.saturating_duration_since(last.received);
        self.epoch + Duration::from_secs(2) < last.epoch + elapsed * 7 / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_that_lags_shows_a_restart() {
        let start = Instant::now();
        let first = RouterStatus::decode(&[0, 0x80, 0, 0, 0, 0, 0, 20, 8, 8, 8, 8], start).unwrap();
        assert_eq!(first.ip, Some([8, 8, 8, 8].into()));

        for (epoch, has_restarted) in [(100, false), (88, false), (87, true), (3, true)] {
            let response = [2, 0x80, 0, 1, 0, 0, 7, 8, 0, 0, 0, epoch];
            let later = RouterStatus::decode(&response, start + Duration::from_secs(80)).unwrap();
            assert_eq!(later.has_restarted_since(first), has_restarted, "{epoch}");
        }
    }

    #[test]
    fn errors_and_short_responses_say_nothing() {
        for response in
            [&[0, 0x80, 0, 3, 0, 0, 0, 9, 0, 0, 0, 0][..], &[0, 0x80, 0, 0, 0, 0, 0, 9], &[]]
        {
            assert!(RouterStatus::decode(response, Instant::now()).is_none());
        }
    }
}
