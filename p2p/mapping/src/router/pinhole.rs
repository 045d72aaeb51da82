//! Opens a port in the firewall of the IPv6 router, by a PCP MAP request (RFC 6887, section 11).
//!
//! The request must come from the address that it names. crab_nat does not bind its socket, so it would
//! send from a link-local or temporary address.

use super::{
    gateway::default_gateway_v6,
    leases::{Granted, MappingError, MappingProtocol, Port, Transport},
    pcp::{PcpFailure, nonce},
};
use crate::config::MappingConfig as Config;
use std::{
    net::{Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{net::UdpSocket, time::timeout};

const VERSION: u8 = 2;
const MAP: u8 = 1;
const RESPONSE: u8 = 0x80;

/// Length of a request and of a response without options, and of the header in them, in bytes.
const MESSAGE_LEN: usize = 60;
const HEADER_LEN: usize = 24;

/// Length of nonce, protocol and internal port after the header, which a response repeats.
const IDENTITY_LEN: usize = 18;

/// Opens `port` of the address `own` for `lease`, or renews that. A lease of zero closes it.
pub(super) async fn request(
    config: &Config,
    nonce_key: &[u8; 32],
    own: Ipv6Addr,
    port: Port,
    lease: Duration,
) -> Result<Granted, PcpFailure> {
    let router = default_gateway_v6(crab_nat::GATEWAY_PORT).await.ok_or(MappingError::NoRouter)?;
    let request = encode(own, nonce(nonce_key, (*router.ip()).into(), port), port, lease);
    let socket = UdpSocket::bind((own, 0)).await.map_err(|_| MappingError::Io)?;
    socket.connect(router).await.map_err(|_| MappingError::Io)?;
    let (mut wait, mut response) = (config.pcp_wait, [0; MESSAGE_LEN]);
    for _ in 0..=config.pcp_retries {
        socket.send(&request).await.map_err(|_| MappingError::Io)?;
        match timeout(wait, socket.recv(&mut response)).await {
            Ok(Ok(length)) => {
                let listen = SocketAddr::new(own.into(), port.port);
                return decode(response.get(..length).unwrap_or_default(), &request, listen);
            }
            Ok(Err(_)) => return Err(MappingError::Io.into()),
            Err(_) => wait = wait.saturating_mul(2),
        }
    }
    Err(MappingError::Timeout.into())
}

/// Closes the port again.
pub(super) async fn remove(config: &Config, nonce_key: &[u8; 32], own: Ipv6Addr, port: Port) {
    _ = request(config, nonce_key, own, port, Duration::ZERO).await;
}

fn encode(own: Ipv6Addr, nonce: [u32; 3], port: Port, lease: Duration) -> Vec<u8> {
    let protocol = if port.transport == Transport::Udp { 17 } else { 6 };
    let seconds = u32::try_from(lease.as_secs()).unwrap_or(u32::MAX);
    let (own, number) = (own.octets(), port.port.to_be_bytes());
    let nonce = nonce.map(u32::to_be_bytes);
    let header: [&[u8]; 3] = [&[VERSION, MAP, 0, 0], &seconds.to_be_bytes(), &own];
    // Most routers translate nothing, so the suggested port and address are the internal ones.
    let map: [&[u8]; 5] = [nonce.as_flattened(), &[protocol, 0, 0, 0], &number, &number, &own];
    [header.concat(), map.concat()].concat()
}

/// Reads the response to a request for the address `listen`.
fn decode(response: &[u8], request: &[u8], listen: SocketAddr) -> Result<Granted, PcpFailure> {
    let Some(&[version, opcode, _, result, a, b, c, d]) = response.first_chunk() else {
        return Err(MappingError::Malformed.into());
    };
    let lease = Duration::from_secs(u32::from_be_bytes([a, b, c, d]).into());
    if result != 0 {
        let lasts = (version == VERSION && !lease.is_zero()).then_some(lease);
        return Err(PcpFailure { error: MappingError::Refused, lasts });
    }

    let identity = HEADER_LEN..HEADER_LEN + IDENTITY_LEN;
    let assigned = response.get(identity.end..).and_then(assigned_addr);
    let assigned = assigned.ok_or(MappingError::Malformed)?;
    if (version, opcode) != (VERSION, MAP | RESPONSE)
        || response.get(identity.clone()) != request.get(identity)
        || lease.is_zero()
    {
        return Err(MappingError::Malformed.into());
    }

    // Some firewalls leave the fields empty, or name their IPv4 address.
    let is_named = assigned.is_ipv6() && !assigned.ip().is_unspecified() && assigned.port() != 0;
    let external = if is_named { assigned } else { listen };
    Ok(Granted { external, lease, protocol: MappingProtocol::Pcp })
}

/// The external port and address at the end of a response.
fn assigned_addr(fields: &[u8]) -> Option<SocketAddr> {
    let (port, rest) = fields.split_first_chunk()?;
    let ip = Ipv6Addr::from(*rest.first_chunk::<16>()?);
    Some(SocketAddr::new(ip.to_canonical(), u16::from_be_bytes(*port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_response_to_the_request_grants_a_lease() {
        let (own, hour) = ("2a00:1::2".parse().unwrap(), Duration::from_secs(3600));
        let request = encode(own, [1, 2, 3], Port::new(Transport::Udp, 9003), hour);
        assert_eq!((request.len(), &request[36..44]), (60, &[17, 0, 0, 0, 35, 43, 35, 43][..]));
        let changed = |at: usize, byte| {
            let mut response = request.clone();
            response[1] |= RESPONSE;
            response[at] = byte;
            response
        };
        let read = |response: &[u8]| decode(response, &request, (own, 9003).into());
        assert_eq!(read(&changed(2, 0)).unwrap().lease, hour);
        assert_eq!(read(&changed(47, 7)).unwrap().external.to_string(), "[2a00:7::2]:9003");
        assert_eq!(
            read(&changed(3, 2)),
            Err(PcpFailure { error: MappingError::Refused, lasts: Some(hour) })
        );
        assert_eq!(read(&changed(24, 9)), Err(MappingError::Malformed.into()), "another nonce");
        for length in 0..MESSAGE_LEN {
            assert!(read(&changed(2, 0)[..length]).is_err());
        }
    }
}
