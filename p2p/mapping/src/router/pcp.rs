//! Port mapping by PCP, or NAT-PMP on routers without PCP. Uses the crate crab_nat.

use super::{
    gateway::{default_gateway, local_towards},
    leases::{ActiveMapping, Granted, MappingError, MappingProtocol, Port, Transport},
};
use crate::config::MappingConfig as Config;
use crab_nat::{
    InternetProtocol, PortMapping, PortMappingOptions, PortMappingType, TimeoutConfig, VersionCode,
    natpmp, pcp,
};
use nsn_base::uplink::Uplink;
use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU16,
    time::Duration,
};

fn timeout_config(config: &Config) -> TimeoutConfig {
    TimeoutConfig {
        initial_timeout: config.pcp_wait,
        max_retries: config.pcp_retries,
        max_retry_timeout: None,
    }
}

/// A failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PcpFailure {
    pub(super) error: MappingError,
    /// How long the router will give the same answer, if it says so (RFC 6887, section 7.2).
    pub(super) lasts: Option<Duration>,
}

impl From<MappingError> for PcpFailure {
    fn from(error: MappingError) -> Self {
        Self { error, lasts: None }
    }
}

/// Creates a mapping, or renews the active one. The returned mapping is needed to remove it.
pub(super) async fn map(
    config: &Config,
    uplink: Uplink,
    nonce_key: &[u8; 32],
    port: Port,
    active: Option<ActiveMapping>,
) -> Result<(Granted, PortMapping), PcpFailure> {
    let preferred = active.map_or(port.external, |active| active.external.port());
    let mut mapping = request_mapping(config, uplink, nonce_key, port, preferred).await?;

    // A router replaces a port that it refuses by any other one, which would change with each start.
    let granted = mapping.external_port().get();
    let is_fixed = granted == preferred || port.external_ports().any(|fixed| fixed == granted);
    if !is_fixed && port.external != port.port {
        _ = mapping.try_drop().await;
        mapping = request_mapping(config, uplink, nonce_key, port, port.port).await?;
    }

    let (ip, protocol) = match mapping.mapping_type() {
        PortMappingType::Pcp { external_ip, .. } => {
            (external_ip.to_canonical(), MappingProtocol::Pcp)
        }
        PortMappingType::NatPmp => {
            let address =
                natpmp::external_address(mapping.gateway(), Some(timeout_config(config))).await;
            (IpAddr::V4(address.map_err(|error| natpmp_error(&error))?), MappingProtocol::NatPmp)
        }
    };
    let lease = Duration::from_secs(mapping.lifetime().into());
    if lease.is_zero() {
        return Err(MappingError::Malformed.into());
    }
    let external = SocketAddr::new(ip, mapping.external_port().get());
    Ok((Granted { external, lease, protocol }, mapping))
}

/// The IPv4 router: the configured one, or the default gateway.
pub(super) async fn router(config: &Config) -> Result<IpAddr, MappingError> {
    match config.gateway {
        Some(router) => Ok(router),
        None => Ok(default_gateway().await.ok_or(MappingError::NoRouter)?.into()),
    }
}

/// Returns the protocol that the router supports, and its public address if it reports one. Creates
/// no mapping: PCP has no request without one, but a router that supports only PCP answers a
/// NAT-PMP request with its version (RFC 6887, section 9).
pub(super) async fn external_address(
    config: &Config,
) -> Result<(MappingProtocol, Option<IpAddr>), MappingError> {
    let router = router(config).await?;
    match natpmp::external_address(router.into(), Some(timeout_config(config))).await {
        Ok(ip) => Ok((MappingProtocol::NatPmp, Some(ip.into()))),
        Err(natpmp::Failure::UnsupportedVersion(VersionCode::Pcp)) => {
            Ok((MappingProtocol::Pcp, None))
        }
        Err(error) => Err(natpmp_error(&error)),
    }
}

/// Requests a mapping by PCP, or by NAT-PMP if the router does not support that. A renewal is the
/// same request.
async fn request_mapping(
    config: &Config,
    uplink: Uplink,
    nonce_key: &[u8; 32],
    port: Port,
    external_port: u16,
) -> Result<PortMapping, PcpFailure> {
    let router = router(config).await?;
    // A router that the operator names is used whatever the uplink is.
    let local =
        local_towards(router, if config.gateway.is_some() { Uplink::default() } else { uplink })?;
    let internal = NonZeroU16::new(port.port).ok_or(MappingError::Io)?;
    let protocol = match port.transport {
        Transport::Udp => InternetProtocol::Udp,
        Transport::Tcp => InternetProtocol::Tcp,
    };
    let options = PortMappingOptions {
        external_port: NonZeroU16::new(external_port),
        lifetime_seconds: u32::try_from(config.lease.as_secs()).ok(),
        timeout_config: Some(timeout_config(config)),
    };
    let request = pcp::BaseMapRequest::new(router.into(), local, protocol, internal);
    let nonce = nonce(nonce_key, router, port);
    match pcp::port_mapping(request, Some(nonce), None, options).await {
        // Old routers do not respond to unknown versions.
        Err(pcp::Failure::Timeout | pcp::Failure::UnsupportedVersion(VersionCode::NatPmp)) => {
            let result = natpmp::port_mapping(router.into(), protocol, internal, options).await;
            result.map_err(|error| natpmp_error(&error).into())
        }
        result => result.map_err(|error| pcp_failure(&error)),
    }
}

/// The nonce by which a router recognises the owner of a mapping. It refuses to renew or replace a
/// mapping with another one (RFC 6887, section 11.3). So the nonce is the same after a restart, but
/// differs between routers, and cannot be guessed without the key.
pub(super) fn nonce(key: &[u8; 32], router: IpAddr, port: Port) -> pcp::Nonce {
    let mut hasher = blake3::Hasher::new_keyed(key);
    match router {
        IpAddr::V4(ip) => hasher.update(&ip.octets()),
        IpAddr::V6(ip) => hasher.update(&ip.octets()),
    };
    hasher.update(&[u8::from(port.transport == Transport::Udp)]).update(&port.port.to_be_bytes());
    let mut nonce = pcp::Nonce::default();
    let hash = hasher.finalize();
    let (words, _) = hash.as_bytes().as_chunks::<4>();
    for (to, from) in nonce.iter_mut().zip(words) {
        *to = u32::from_be_bytes(*from);
    }
    nonce
}

fn pcp_failure(error: &pcp::Failure) -> PcpFailure {
    let (error, seconds) = match error {
        pcp::Failure::Socket(_) => (MappingError::Io, 0),
        pcp::Failure::Timeout => (MappingError::Timeout, 0),
        pcp::Failure::Nonce | pcp::Failure::InvalidResponse(_) => (MappingError::Malformed, 0),
        pcp::Failure::NotAuthorized(seconds)
        | pcp::Failure::NetworkFailure(seconds)
        | pcp::Failure::NoResources(seconds)
        | pcp::Failure::UserExceededQuota(seconds)
        | pcp::Failure::CannotProvideExternal(seconds) => (MappingError::Refused, *seconds),
        _ => (MappingError::Refused, 0),
    };
    PcpFailure { error, lasts: (seconds > 0).then(|| Duration::from_secs(seconds.into())) }
}

fn natpmp_error(error: &natpmp::Failure) -> MappingError {
    match error {
        // The router reports that the port is closed.
        natpmp::Failure::Socket(_) => MappingError::Io,
        natpmp::Failure::Timeout => MappingError::Timeout,
        natpmp::Failure::InvalidResponse(_) => MappingError::Malformed,
        _ => MappingError::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_depends_on_key_router_and_port() {
        let router = IpAddr::from([192, 168, 0, 1]);
        let port = Port::new(Transport::Udp, 9000);
        let first = nonce(&[1; 32], router, port);
        assert_eq!(first, nonce(&[1; 32], router, port));
        for other in [
            nonce(&[2; 32], router, port),
            nonce(&[1; 32], [192, 168, 0, 2].into(), port),
            nonce(&[1; 32], router, Port { port: 9001, ..port }),
            nonce(&[1; 32], router, Port { transport: Transport::Tcp, ..port }),
        ] {
            assert_ne!(first, other);
        }
    }
}
