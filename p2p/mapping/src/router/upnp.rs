//! Port mapping by UPnP IGD: finds the router, and the service through which it is connected.
//!
//! igd-next's own search reads responses of any size, so it is replaced. The caller limits the time
//! of each call.

use super::{
    gateway::local_towards,
    http,
    leases::{ActiveMapping, Granted, MappingError, MappingProtocol, Port},
    upnp_description,
    upnp_service::{Service, io_error},
};
use crate::config::MappingConfig as Config;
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

/// Creates a mapping, or renews the active one.
pub(super) async fn map(
    config: &Config,
    uplink: Uplink,
    port: Port,
    mapping: Option<ActiveMapping>,
) -> Result<Granted, MappingError> {
    let (service, ip) = select(find_services(config).await?, config).await?;
    let local = local_towards(service.router(), uplink)?;
    let local = SocketAddr::new(local, port.port);
    let seconds = u32::try_from(config.lease.as_secs()).unwrap_or(u32::MAX);
    // Prefer the current external port, then the requested one, then any port.
    let preferred_port = mapping.map_or(port.external, |mapping| mapping.external.port());
    let external_port = service.add(port.transport, preferred_port, local, seconds).await?;
    Ok(Granted {
        external: SocketAddr::new(ip, external_port),
        lease: config.lease,
        protocol: MappingProtocol::Upnp,
    })
}

/// Searches for a router and returns the public address that it reports. Creates no mapping.
pub(super) async fn external_address(config: &Config) -> Result<IpAddr, MappingError> {
    Ok(select(find_services(config).await?, config).await?.1)
}

/// Removes a mapping. It may belong to any of the router's services.
pub(super) async fn remove(config: &Config, mapping: ActiveMapping) {
    for service in find_services(config).await.unwrap_or_default() {
        if service.remove(mapping.port.transport, mapping.external.port()).await {
            return;
        }
    }
}

/// Selects the service through which the router is connected, with the public address that it
/// reports. Routers may list one for each kind of uplink, of which only one is in use.
async fn select(
    services: Vec<Service>,
    config: &Config,
) -> Result<(Service, IpAddr), MappingError> {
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
    let (mut disconnected, mut error) = (None, MappingError::NoRouter);
    while let Some((service, answer)) = answers.next().await {
        match answer {
            Ok((ip, true)) => return Ok((service, ip)),
            // It may have no status to report.
            Ok((ip, false)) => disconnected = Some((service, ip)),
            Err(failed) => error = failed,
        }
    }
    disconnected.ok_or(error)
}

/// Searches for a router that supports port mapping, and returns its services.
async fn find_services(config: &Config) -> Result<Vec<Service>, MappingError> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.map_err(|_| MappingError::Io)?;
    let host = config.upnp_search;
    let wait = Duration::from_secs(2).min(config.timeout / 2);
    let search = async {
        for _ in 0..SEARCHES {
            for version in VERSIONS {
                let search = format!(
                    "M-SEARCH * HTTP/1.1\r\nHOST: {host}\r\nMAN: \"ssdp:discover\"\r\nMX: 1\r\n\
                     ST: urn:schemas-upnp-org:device:InternetGatewayDevice:{version}\r\n\r\n"
                );
                if socket.send_to(search.as_bytes(), host).await.is_err() {
                    return;
                }
            }
            sleep(wait / (SEARCHES + 1)).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        found = read_responses(&socket, wait) => found,
        // There is no network, or it does not support multicast.
        () = search => Err(MappingError::NoRouter),
    }
}

/// Reads responses until one leads to a router with port mapping services. The first may come from
/// another device without a usable description.
async fn read_responses(socket: &UdpSocket, wait: Duration) -> Result<Vec<Service>, MappingError> {
    let ends = Instant::now() + wait;
    let mut buffer = [0; MAX_DATAGRAM];
    let mut tried = Vec::new();
    let mut last = MappingError::NoRouter;
    for _ in 0..MAX_RESPONSES {
        let response = timeout_at(ends, socket.recv_from(&mut buffer)).await;
        let Ok(Ok((length, from))) = response else { return Err(last) };
        let response = buffer.get(..length).unwrap_or_default();
        let Some(location) = upnp_description::location(response, from) else {
            last = MappingError::Malformed;
            continue;
        };
        if tried.contains(&location) {
            continue;
        }
        match timeout(wait, http::get(location.0, &location.1)).await {
            Ok(Ok(description)) => {
                let services = upnp_description::services(&description, location.0);
                if !services.is_empty() {
                    return Ok(services.into_iter().map(Service::new).collect());
                }
                last = MappingError::Malformed;
            }
            Ok(Err(error)) => last = io_error(&error),
            Err(_) => last = MappingError::Timeout,
        }
        tried.push(location);
    }
    Err(last)
}
