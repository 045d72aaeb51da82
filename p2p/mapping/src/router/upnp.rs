//! Port mapping by UPnP IGD: finds the router, and the service through which it is connected.
//!
//! igd-next's own search takes the first device that responds and its first service, which may be an
//! access point or an unused uplink, so it is replaced. The caller limits the time of each call.

use super::{
    gateway::{default_gateway, local_towards},
    http,
    leases::{ActiveMapping, Granted, MappingError, MappingProtocol, Port},
    upnp_description,
    upnp_service::{MappingRequest, Service, io_error},
};
use crate::{AddressPolicy, config::MappingConfig as Config};
use futures::{StreamExt, stream::FuturesUnordered};
use nsn_base::uplink::Uplink;
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    net::UdpSocket,
    time::{Instant, sleep, timeout, timeout_at},
};

/// Maximum size of a search response: one datagram.
const MAX_DATAGRAM: usize = 1500;

/// Maximum number of search responses that are processed. A network has few routers, which respond
/// to each search.
const MAX_RESPONSES: usize = 32;

/// How often the search is sent, since datagrams get lost, above all on wireless links.
const SEARCHES: u32 = 3;

/// Versions of `InternetGatewayDevice` to search for. Some devices respond only to their own one.
const VERSIONS: [u8; 2] = [2, 1];

/// Creates a mapping, or renews the active one. Also returns the service that has granted it.
pub(super) async fn map(
    config: &Config,
    uplink: Uplink,
    port: Port,
    mapping: Option<ActiveMapping>,
) -> Result<(Granted, Service), MappingError> {
    let (service, ip) = connected_service(config).await?;
    let local = local_towards(service.router(), uplink)?;
    let local = SocketAddr::new(local, port.port);
    let request = MappingRequest { transport: port.transport, local, lease: config.lease };

    let current = mapping.map(|mapping| mapping.external.port());
    let others = port.external_ports().filter(|other| Some(*other) != current);
    let preferred: Vec<u16> = current.into_iter().chain(others).collect();
    let mapping = service.add(request, &preferred).await?;
    let external = SocketAddr::new(ip, mapping.external_port);
    Ok((Granted { external, lease: mapping.lease, protocol: MappingProtocol::Upnp }, service))
}

/// Searches for a router and returns the public address that it reports, if any. Creates no mapping.
pub(super) async fn external_address(config: &Config) -> Result<Option<IpAddr>, MappingError> {
    let (_, ip) = connected_service(config).await?;
    Ok(Some(ip).filter(|ip| !ip.is_unspecified()))
}

/// Removes a mapping at the service that has granted it. A search could take longer than a shutdown allows,
/// so it follows only if that fails: a router may serve another port after a restart.
pub(super) async fn remove(config: &Config, granting: &Service, mapping: ActiveMapping) {
    let transport = mapping.port.transport;
    let port = mapping.external.port();
    if granting.remove(transport, port).await {
        return;
    }
    for service in find_services(config).await.unwrap_or_default() {
        if service.remove(transport, port).await {
            return;
        }
    }
}

/// Finds the service through which the router is connected, with the public address that it
/// reports. Routers may list one for each kind of uplink, of which only one is in use.
pub(super) async fn connected_service(config: &Config) -> Result<(Service, IpAddr), MappingError> {
    let services = find_services(config).await?;
    let is_only = services.len() == 1;
    // A service that does not answer must leave time for the mapping.
    let limit = if is_only { config.timeout } else { config.timeout / 2 };
    let query = |service: Service| async move {
        let answer = timeout(limit, async {
            let ip = service.external_ip().await?;
            Ok((ip, is_only || service.is_connected().await))
        });
        let answer = answer.await.unwrap_or(Err(MappingError::Timeout));
        (service, answer)
    };
    let mut answers: FuturesUnordered<_> = services.into_iter().map(query).collect();
    let mut best: Option<(_, Service, IpAddr)> = None;
    let mut error = MappingError::NoRouter;
    while let Some((service, answer)) = answers.next().await {
        match answer {
            Ok((ip, true)) if AddressPolicy::Global.allows_ip(ip) => return Ok((service, ip)),
            // It may be behind another NAT, or have no status to report.
            Ok((ip, is_connected)) => {
                let rank =
                    (AddressPolicy::Global.allows_ip(ip), is_connected, !ip.is_unspecified());
                if best.as_ref().is_none_or(|(best, ..)| *best < rank) {
                    best = Some((rank, service, ip));
                }
            }
            Err(failed) => error = failed,
        }
    }
    best.map(|(_, service, ip)| (service, ip)).ok_or(error)
}

/// Searches for a router that supports port mapping, and returns its services.
async fn find_services(config: &Config) -> Result<Vec<Service>, MappingError> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.map_err(|_| MappingError::Io)?;
    let host = config.upnp_search;
    let gateway = match config.gateway {
        Some(gateway) => Some(gateway),
        None if host.ip().is_multicast() => default_gateway().await.map(IpAddr::from),
        None => None,
    };
    // A firewall on this machine drops the responses to a multicast, but not those to this address.
    let unicast = gateway.map(|ip| SocketAddr::new(ip, host.port())).filter(|addr| *addr != host);

    let wait = Duration::from_secs(2).min(config.timeout / 2);
    let search = async {
        for _ in 0..SEARCHES {
            for version in VERSIONS {
                let search = format!(
                    "M-SEARCH * HTTP/1.1\r\nHOST: {host}\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\n\
                     ST: urn:schemas-upnp-org:device:InternetGatewayDevice:{version}\r\n\r\n"
                );
                let mut is_sent = false;
                for to in unicast.into_iter().chain([host]) {
                    is_sent |= socket.send_to(search.as_bytes(), to).await.is_ok();
                }
                if !is_sent {
                    return;
                }
            }
            sleep(wait / (SEARCHES + 1)).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        found = read_responses(&socket, gateway, wait) => found,
        // There is no network, or it does not support multicast.
        () = search => Err(MappingError::NoRouter),
    }
}

/// Reads responses until one of the `gateway` leads to port mapping services. Other devices count only if none
/// does, since an old router that serves as an access point responds too.
async fn read_responses(
    socket: &UdpSocket,
    gateway: Option<IpAddr>,
    wait: Duration,
) -> Result<Vec<Service>, MappingError> {
    let ends = Instant::now() + wait;
    let mut buffer = [0; MAX_DATAGRAM];
    let mut seen = Vec::new();
    let mut others = FuturesUnordered::new();
    let mut last = MappingError::NoRouter;

    for _ in 0..MAX_RESPONSES {
        let response = timeout_at(ends, socket.recv_from(&mut buffer)).await;
        let Ok(Ok((length, from))) = response else { break };
        let response = buffer.get(..length).unwrap_or_default();
        let Some(location) = upnp_description::location(response, from) else {
            last = MappingError::Malformed;
            continue;
        };
        if seen.contains(&location) {
            continue;
        }
        seen.push(location.clone());

        let (addr, path) = location;
        if gateway.is_some_and(|gateway| gateway != from.ip()) {
            others.push(services_at(addr, path, wait / 2));
            continue;
        }
        match services_at(addr, path, wait).await {
            Ok(services) => return Ok(services),
            Err(error) => last = error,
        }
    }

    let mut services = Vec::new();
    while let Some(found) = others.next().await {
        match found {
            Ok(found) => services.extend(found),
            Err(error) => last = error,
        }
    }
    if services.is_empty() { Err(last) } else { Ok(services) }
}

/// The port mapping services in the description of a device; at least one.
async fn services_at(
    addr: SocketAddr,
    path: String,
    limit: Duration,
) -> Result<Vec<Service>, MappingError> {
    let response =
        timeout(limit, http::get(addr, &path)).await.map_err(|_| MappingError::Timeout)?;
    let description = response.map_err(|error| io_error(&error))?;

    let services = upnp_description::services(&description, addr);
    if services.is_empty() {
        return Err(MappingError::Malformed);
    }
    Ok(services.into_iter().map(Service::new).collect())
}
