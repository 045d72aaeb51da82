//! Peers and their addresses. White space around them is ignored.

use super::{parse_hex_array, shorten};
use crate::{
    Multiaddr, OverlayKey, PeerId,
    identity::{key_of, peer_id_of},
};

/// Maximum length of a peer, in bytes. A key with `0x` and a space after each byte has 98.
const MAX_PEER_LEN: usize = 128;

/// Maximum length of a multiaddress, in bytes. A circuit through a relay with the longest domain name has about 400.
const MAX_MULTIADDR_LEN: usize = 1024;

/// Why a text names no peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The text, shortened, has neither form.
    #[error("{0:?} is neither a PeerId nor a key of 64 hexadecimal digits")]
    Invalid(String),
    /// The PeerId has no overlay key.
    #[error("{0} does not contain an ed25519 key, which overlay peers must have")]
    KeyType(PeerId),
    /// The text is longer than any peer.
    #[error("a PeerId has about 52 characters and a key 64, but this text has {0}")]
    TooLong(usize),
}

/// Why a text is no multiaddress.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MultiaddrError {
    /// The text has another form.
    #[error("{text:?} is not a multiaddress such as /ip4/192.0.2.7/udp/9000/quic-v1: {cause}")]
    Invalid {
        /// The text, shortened.
        text: String,
        /// What libp2p says, shortened.
        cause: String,
    },
    /// The text is longer than any multiaddress.
    #[error("a multiaddress has at most {MAX_MULTIADDR_LEN} bytes, but this text has {0}")]
    TooLong(usize),
    /// The text stands for a peer, but names none.
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// Parses a PeerId, or an overlay key in hexadecimal digits.
///
/// # Errors
/// If the text is neither.
pub fn parse_peer(text: &str) -> Result<PeerId, PeerError> {
    let text = text.trim();
    if text.len() > MAX_PEER_LEN {
        return Err(PeerError::TooLong(text.chars().count()));
    }
    // No PeerId has as many characters as a key.
    let peer = parse_hex_array(text).map_or_else(|_| text.parse().ok(), |key| peer_id_of(&key));
    peer.ok_or_else(|| PeerError::Invalid(shorten(text)))
}

/// Parses a peer like [`parse_peer`], and returns its overlay key.
///
/// # Errors
/// Also if its key is of another type.
pub fn parse_overlay_key(text: &str) -> Result<OverlayKey, PeerError> {
    let peer = parse_peer(text)?;
    key_of(&peer).ok_or(PeerError::KeyType(peer))
}

/// Parses a multiaddress.
///
/// # Errors
/// If the text is none.
pub fn parse_multiaddr(text: &str) -> Result<Multiaddr, MultiaddrError> {
    let text = text.trim();
    if text.len() > MAX_MULTIADDR_LEN {
        return Err(MultiaddrError::TooLong(text.len()));
    }
    text.parse::<Multiaddr>().map_err(|error| MultiaddrError::Invalid {
        text: shorten(text),
        cause: shorten(&error.to_string()),
    })
}

/// Parses a multiaddress, or a peer, which stands for `/p2p/PEER_ID`. A circuit may begin with its relay's PeerId.
///
/// # Errors
/// If the text is none of these.
pub fn parse_peer_address(text: &str) -> Result<Multiaddr, MultiaddrError> {
    let text = text.trim();
    match text.find('/') {
        Some(0) => parse_multiaddr(text),
        Some(_) => parse_multiaddr(&format!("/p2p/{text}")),
        None => parse_multiaddr(&format!("/p2p/{}", parse_peer(text)?)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_peer_is_quoted_in_the_error() {
        for text in ["", "0x", "12D3Koo", &"ab".repeat(33), &PeerId::random().to_string()] {
            let error = parse_overlay_key(text).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn long_text_is_refused_by_its_length() {
        let text = "z".repeat(10_000);
        assert_eq!(parse_peer(&text), Err(PeerError::TooLong(10_000)));
        assert_eq!(parse_peer_address(&text), Err(PeerError::TooLong(10_000).into()));
        assert_eq!(parse_multiaddr(&format!("/p2p/{text}")), Err(MultiaddrError::TooLong(10_005)));
    }

    #[test]
    fn peer_with_another_type_of_key_is_a_peer() {
        let peer = PeerId::random();
        assert_eq!(parse_peer(&peer.to_string()), Ok(peer));
    }

    proptest! {
        #[test]
        fn all_forms_give_the_same_peer(key: OverlayKey) {
            let peer = peer_id_of(&key).unwrap();
            let address = format!("/p2p/{peer}");
            let digits = hex::encode(key);
            for text in [format!(" 0x{digits}\n"), digits.to_uppercase(), digits, format!("{peer} ")] {
                prop_assert_eq!(parse_overlay_key(&text), Ok(key));
                prop_assert_eq!(parse_peer(&text), Ok(peer));
                prop_assert_eq!(&parse_peer_address(&text).unwrap().to_string(), &address);
            }
            let circuit = format!("{peer}/p2p-circuit{address}");
            prop_assert_eq!(parse_peer_address(&circuit).unwrap().to_string(), format!("/p2p/{circuit}"));
        }

        #[test]
        fn error_of_any_text_is_short(text in "/?\\PC{0,400}") {
            if let Err(error) = parse_peer_address(&text) {
                prop_assert!(error.to_string().chars().count() < 2_000);
            }
        }
    }
}
