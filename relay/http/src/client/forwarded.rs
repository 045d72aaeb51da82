//! Viewers behind a reverse proxy, such as nginx or Caddy.

use http::{HeaderMap, HeaderName};
use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Networks of reverse proxies, beyond this machine, whose `X-Forwarded-For` is believed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct TrustedProxies(#[schemars(with = "Vec<String>")] Vec<IpNet>);

impl TryFrom<Vec<String>> for TrustedProxies {
    type Error = String;

    fn try_from(networks: Vec<String>) -> Result<Self, String> {
        let parse = |text: String| {
            let address = text.parse::<IpAddr>().map(IpNet::from);
            address.or_else(|_| text.parse()).map_err(|_| {
                format!("{text:?} is neither an IP address nor a network such as \"172.17.0.0/16\"")
            })
        };
        networks.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl From<TrustedProxies> for Vec<String> {
    fn from(TrustedProxies(networks): TrustedProxies) -> Self {
        let text = |network: IpNet| match network.prefix_len() == network.max_prefix_len() {
            true => network.addr().to_string(),
            false => network.to_string(),
        };
        networks.into_iter().map(text).collect()
    }
}

impl TrustedProxies {
    /// Whether a connection from `addr` may be that of a reverse proxy: one from this machine or from
    /// these networks.
    pub(crate) fn contains(&self, addr: IpAddr) -> bool {
        let addr = addr.to_canonical();
        addr.is_loopback() || self.0.iter().any(|network| network.contains(&addr))
    }

    /// Address of the viewer that a proxy at `peer` sends a request for; `None` if the peer is the
    /// viewer. Each proxy adds the address of its client at the end, so the viewer is the last one that
    /// is no proxy itself. What stands before it is the viewer's own claim.
    pub fn viewer(&self, peer: IpAddr, headers: &HeaderMap) -> Option<IpAddr> {
        if !self.contains(peer) {
            return None;
        }
        let mut viewer = None;
        let lines = headers.get_all(X_FORWARDED_FOR).iter().rev();
        for address in lines.flat_map(|line| line.to_str().unwrap_or("").rsplit(',')) {
            let Some(addr) = parse(address.trim()) else { break };
            viewer = Some(addr);
            if !self.contains(addr) {
                break;
            }
        }
        viewer
    }
}

/// An address, to which some proxies add the port.
fn parse(address: &str) -> Option<IpAddr> {
    let with_port = || address.parse::<SocketAddr>().map(|socket| socket.ip());
    address.parse().or_else(|_| with_port()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn viewer(proxies: &[&str], peer: &str, lines: &[&'static str]) -> Option<String> {
        let proxies: Vec<String> = proxies.iter().map(ToString::to_string).collect();
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(X_FORWARDED_FOR, HeaderValue::from_static(line));
        }
        let proxies = TrustedProxies::try_from(proxies).unwrap();
        proxies.viewer(peer.parse().unwrap(), &headers).map(|addr| addr.to_string())
    }

    #[test]
    fn only_trusted_proxies_are_believed() {
        let lines = ["192.0.2.1", "192.0.2.2, 2001:db8::7"];
        let last = Some("2001:db8::7".to_owned());
        assert_eq!(viewer(&[], "127.0.0.1", &[]), None);
        assert_eq!(viewer(&[], "::1", &lines), last);
        assert_eq!(viewer(&[], "::ffff:127.0.0.1", &lines), last);
        assert_eq!(viewer(&[], "172.17.0.2", &lines), None);
        assert_eq!(viewer(&["172.17.0.0/16"], "172.17.0.2", &lines), last);
        assert_eq!(viewer(&["10.0.0.1", "172.17.0.2"], "::ffff:172.17.0.2", &lines), last);
        assert_eq!(viewer(&["10.0.0.1"], "172.17.0.2", &lines), None);
        assert_eq!(viewer(&[], "127.0.0.1", &["192.0.2.1", "unknown"]), None);
    }

    #[test]
    fn viewer_is_found_behind_several_proxies() {
        let lines = ["10.9.9.9, 192.0.2.1:5000, 172.17.0.9", "127.0.0.1"];
        assert_eq!(viewer(&["172.17.0.0/16"], "127.0.0.1", &lines).unwrap(), "192.0.2.1");
        assert_eq!(viewer(&[], "127.0.0.1", &lines).unwrap(), "172.17.0.9");
        // All are in trusted networks: a viewer at home.
        let at_home = ["10.0.0.7, 10.0.0.1"];
        assert_eq!(viewer(&["10.0.0.0/8"], "10.0.0.1", &at_home).unwrap(), "10.0.0.7");
    }

    #[test]
    fn settings_are_written_as_they_are_read() {
        let texts = vec!["10.0.0.1".to_owned(), "172.17.0.0/16".into(), "fd00::/8".into()];
        let proxies = TrustedProxies::try_from(texts.clone()).unwrap();
        assert_eq!(Vec::<String>::from(proxies), texts);
        assert!(TrustedProxies::try_from(vec!["nginx".into()]).unwrap_err().contains("nginx"));
    }
}
