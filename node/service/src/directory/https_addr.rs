//! Addresses of HTTPS fronts in service records.

use libp2p::{Multiaddr, multiaddr::Protocol};
use nsn_http::PublicUrl;

/// Port at which browsers and ACME servers expect HTTPS.
pub(crate) const HTTPS_PORT: u16 = 443;

/// The URL of an HTTPS address in a service record; `None` if it is another address.
pub(crate) fn url(addr: &Multiaddr) -> Option<String> {
    let mut parts = addr.iter();
    let host = match parts.next()? {
        Protocol::Ip4(ip) => ip.to_string(),
        Protocol::Ip6(ip) => format!("[{ip}]"),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => name.into_owned(),
        _ => return None,
    };
    let (port, folder) = match &parts.collect::<Vec<_>>()[..] {
        [Protocol::Tcp(port), Protocol::Tls, Protocol::Http] => (*port, String::new()),
        [Protocol::Tcp(port), Protocol::Tls, Protocol::Http, Protocol::HttpPath(path)] => {
            (*port, format!("/{path}"))
        }
        _ => return None,
    };
    let port = if port == HTTPS_PORT { String::new() } else { format!(":{port}") };
    // Another node has chosen the texts.
    PublicUrl::try_from(format!("https://{host}{port}{folder}")).ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quic_address_has_no_url() {
        for other in ["/ip4/203.0.113.7/udp/9003/quic-v1", "/ip4/203.0.113.7/tcp/443/tls/ws"] {
            assert_eq!(url(&other.parse().unwrap()), None, "{other}");
        }
    }
}
