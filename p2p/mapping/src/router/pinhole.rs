//! Opens a port in the firewall of the IPv6 router, by a PCP MAP request (RFC 6887, section 11).
//!
//! The request must come from the address that it names. crab_nat does not bind its socket, so it would
//! send from a link-local or temporary address.

use super::{
    gateway::default_gateway_v6,
    leases::{ActiveMapping, Granted, MappingError, MappingProtocol, Port, Transport},
    pcp::nonce,
};
use crate::config::MappingConfig as Config;
use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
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
) -> Result<Granted, MappingError> {
    let router = default_gateway_v6(crab_nat::GATEWAY_PORT).await.ok_or(MappingError::NoRouter)?;
    let request = encode(own, nonce(nonce_key, (*router.ip()).into(), port), port, lease);
    let socket = UdpSocket::bind((own, 0)).await.map_err(|_| MappingError::Io)?;
    socket.connect(router).await.map_err(|_| MappingError::Io)?;
    let (mut wait, mut response) = (config.pcp_wait, [0; MESSAGE_LEN]);
    for _ in 0..=config.pcp_retries {
        socket.send(&request).await.map_err(|_| MappingError::Io)?;
        match timeout(wait, socket.recv(&mut response)).await {
            Ok(Ok(length)) => {
                let lease = decode(response.get(..length).unwrap_or_default(), &request)?;
                let external = SocketAddr::new(own.into(), port.port);
                return Ok(Granted { external, lease, protocol: MappingProtocol::Pcp });
            }
            Ok(Err(_)) => return Err(MappingError::Io),
            Err(_) => wait = wait.saturating_mul(2),
        }
    }
    Err(MappingError::Timeout)
}

/// Closes the port again.
pub(super) async fn remove(config: &Config, nonce_key: &[u8; 32], active: ActiveMapping) {
    if let IpAddr::V6(own) = active.external.ip() {
        let _ = request(config, nonce_key, own, active.port, Duration::ZERO).await;
    }
}

fn encode(own: Ipv6Addr, nonce: [u32; 3], port: Port, lease: Duration) -> Vec<u8> {
    let protocol = if port.transport == Transport::Udp { 17 } else { 6 };
    let seconds = u32::try_from(lease.as_secs()).unwrap_or(u32::MAX);
    let (own, number) = (own.octets(), port.port.to_be_bytes());
    let nonce = nonce.map(u32::to_be_bytes);
    let header: [&[u8]; 3] = [&[VERSION, MAP, 0, 0], &seconds.to_be_bytes(), &own];
    // Nothing is translated, so the external port and address are the internal ones.
    let map: [&[u8]; 5] = [nonce.as_flattened(), &[protocol, 0, 0, 0], &number, &number, &own];
    [header.concat(), map.concat()].concat()
}

/// Returns the granted lease.
fn decode(response: &[u8], request: &[u8]) -> Result<Duration, MappingError> {
    let Some(&[version, opcode, _, result, a, b, c, d]) = response.first_chunk() else {
        return Err(MappingError::Malformed);
    };
    let identity = HEADER_LEN..HEADER_LEN + IDENTITY_LEN;
    let seconds = u32::from_be_bytes([a, b, c, d]);
    if result != 0 {
        Err(MappingError::Refused)
    } else if (version, opcode) != (VERSION, MAP | RESPONSE)
        || response.get(identity.clone()) != request.get(identity)
        || seconds == 0
    {
        Err(MappingError::Malformed)
    } else {
        Ok(Duration::from_secs(seconds.into()))
    }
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
        assert_eq!(decode(&changed(2, 0), &request), Ok(hour));
        assert_eq!(decode(&changed(3, 2), &request), Err(MappingError::Refused));
        assert_eq!(
            decode(&changed(24, 9), &request),
            Err(MappingError::Malformed),
            "another nonce"
        );
        for length in 0..42 {
            assert!(decode(&changed(2, 0)[..length], &request).is_err());
        }
    }
}
