//! Peers in parameters.

use nsn_p2p::{OverlayKey, PeerId, identity};

/// Parses an overlay key from a PeerId or 64 hexadecimal digits, with or without `0x`. Surrounding
/// spaces are ignored.
pub(crate) fn overlay_key(peer: &str) -> Result<OverlayKey, String> {
    let peer = peer.trim();
    let mut key = OverlayKey::default();
    if hex::decode_to_slice(peer.strip_prefix("0x").unwrap_or(peer), &mut key).is_ok() {
        return Ok(key);
    }
    let id: PeerId = peer
        .parse()
        .map_err(|_| format!("{peer:?} is neither a PeerId nor a key of 64 hexadecimal digits"))?;
    identity::key_of(&id).ok_or_else(|| {
        format!("{id} does not contain an ed25519 key, which overlay peers must have")
    })
}

/// Parses a PeerId from the formats of [`overlay_key`].
pub(crate) fn peer_id(peer: &str) -> Result<PeerId, String> {
    let key = overlay_key(peer)?;
    identity::peer_id_of(&key).ok_or_else(|| format!("{peer:?} is not a valid ed25519 key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invalid_peer_is_quoted_in_the_error() {
        for bad in ["", "0x", "12D3Koo", &"ab".repeat(33), &PeerId::random().to_string()] {
            assert!(overlay_key(bad).unwrap_err().contains(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_text_gives_a_key_or_an_error(text: String) {
            if let Err(error) = overlay_key(&text) {
                prop_assert!(error.contains("key"));
            }
        }

        #[test]
        fn all_formats_give_the_same_key(key: OverlayKey) {
            let peer = identity::peer_id_of(&key).unwrap();
            let digits = hex::encode(key);
            for text in [format!(" 0x{digits}\n"), digits.to_uppercase(), digits, peer.to_string()] {
                prop_assert_eq!(overlay_key(&text), Ok(key));
                prop_assert_eq!(peer_id(&text), Ok(peer));
            }
        }
    }
}
