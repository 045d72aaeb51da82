//! Addresses of shard services: `/ip4/203.0.113.7/udp/9003/quic-v1/p2p/12D3Koo...`.

use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use nsn_base::{
    address::{peer_of, quic_addr, quic_socket},
    input::{parse_multiaddr, shorten},
};
use serde::{Deserialize, Serialize};
use std::{fmt, net::SocketAddr, str::FromStr};

/// Address and PeerId of a shard service. Written as text in settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    /// UDP address.
    pub socket: SocketAddr,
    /// PeerId that the connection must prove.
    pub peer: PeerId,
}

/// Why a text is not the address of a shard service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// Not a multiaddress.
    #[error("{0:?} is not a multiaddress; expected {FORM}")]
    NotMultiaddr(String),
    /// A multiaddress of another kind.
    #[error("{0} is not the address of a shard service; expected {FORM}")]
    Form(String),
    /// The PeerId is missing.
    #[error("{0} has no peer ID: append /p2p/ and the node's PeerId")]
    NoPeer(String),
}

const FORM: &str = "/ip4/ADDRESS/udp/PORT/quic-v1/p2p/PEER_ID (or /ip6/...)";

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let addr = parse_multiaddr(text).map_err(|_| AddressError::NotMultiaddr(shorten(text)))?;
        Self::try_from(&addr)
    }
}

impl TryFrom<String> for Address {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

impl TryFrom<&Multiaddr> for Address {
    type Error = AddressError;

    fn try_from(addr: &Multiaddr) -> Result<Self, AddressError> {
        let socket = quic_socket(addr).ok_or_else(|| AddressError::Form(addr.to_string()))?;
        let peer = peer_of(addr).ok_or_else(|| AddressError::NoPeer(addr.to_string()))?;
        Ok(Self { socket, peer })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", quic_addr(self.socket).with(Protocol::P2p(self.peer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_survives_text() {
        for ip in ["127.0.0.1", "2001:db8::7"] {
            let socket = SocketAddr::new(ip.parse().unwrap(), 9003);
            let address = Address { socket, peer: PeerId::random() };
            assert_eq!(address.to_string().parse(), Ok(address));
        }
    }

    #[test]
    fn error_states_the_expected_form() {
        let refused = |text: &str| text.parse::<Address>().unwrap_err();
        let peer = PeerId::random();
        for text in ["127.0.0.1:9003", "/ip4/1.2.3/udp/1/quic-v1"] {
            assert!(matches!(refused(text), AddressError::NotMultiaddr(_)), "{text}");
        }
        for text in [
            format!("/ip4/127.0.0.1/tcp/9003/p2p/{peer}"),
            format!("/ip4/127.0.0.1/udp/9003/p2p/{peer}"),
            format!("/dns4/example.org/udp/9003/quic-v1/p2p/{peer}"),
            format!("/ip4/127.0.0.1/udp/9003/quic-v1/p2p/{peer}/p2p-circuit"),
            format!("/p2p/{peer}"),
            String::new(),
        ] {
            assert!(matches!(refused(&text), AddressError::Form(_)), "{text}");
        }
        let error = refused("/ip4/127.0.0.1/udp/9003/quic-v1");
        assert!(matches!(error, AddressError::NoPeer(_)));
        assert!(error.to_string().contains("append /p2p/"));
    }
}
