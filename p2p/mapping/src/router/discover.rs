//! Router discovery: queries the public address without creating a mapping.

use super::{
    leases::{MappingError, MappingProtocol},
    pcp, upnp,
};
use crate::{AddressPolicy, config::MappingConfig as Config};
use serde::Serialize;
use std::net::IpAddr;
use tokio::time::timeout;

/// Result of one mapping protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RouterView {
    /// The protocol.
    pub protocol: MappingProtocol,
    /// Public address reported by the router; null if it reported none.
    pub external_ip: Option<IpAddr>,
    /// Reason of a failure: `no_router`, `timeout`, `refused`, `malformed`, `io` or `impossible`;
    /// null after an answer.
    pub failed: Option<&'static str>,
}

/// Queries the router by all enabled protocols in parallel. Takes at most the configured `timeout`.
pub(crate) async fn discover_routers(config: &Config, policy: AddressPolicy) -> Vec<RouterView> {
    let limit = config.timeout;
    let view = |protocol, result: Result<Option<IpAddr>, MappingError>| {
        let result = match result {
            Ok(Some(ip)) if !policy.allows_ip(ip) => Err(MappingError::Impossible),
            result => result,
        };
        let failed = result.err().map(MappingError::label);
        RouterView { protocol, external_ip: result.ok().flatten(), failed }
    };
    let upnp = async {
        let address = timeout(limit, upnp::external_address(config)).await;
        view(MappingProtocol::Upnp, address.unwrap_or(Err(MappingError::Timeout)))
    };
    let pcp = async {
        let answer = timeout(limit, pcp::external_address(config)).await;
        match answer.unwrap_or(Err(MappingError::Timeout)) {
            Ok((protocol, ip)) => view(protocol, Ok(ip)),
            Err(error) => view(MappingProtocol::NatPmp, Err(error)),
        }
    };
    let (upnp, pcp) = futures::join!(
        futures::future::OptionFuture::from(config.upnp.then_some(upnp)),
        futures::future::OptionFuture::from(config.pcp.then_some(pcp)),
    );
    upnp.into_iter().chain(pcp).collect()
}
