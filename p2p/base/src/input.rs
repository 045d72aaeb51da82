//! Parsers of peers, addresses and hexadecimal bytes, for commands, JSON-RPC and HTTP alike.
//!
//! Each checks the length of a text before it decodes it, since base58 takes time by the square of the length:
//! a PeerId of 1 MB would take minutes. Accounts have their parser in `nsn-primitives`.

mod bytes;
mod peer;

pub use bytes::{HexError, is_spaced_hex, parse_hex, parse_hex_array, parse_padded_hex};
pub use peer::{
    MultiaddrError, PeerError, parse_multiaddr, parse_overlay_key, parse_peer, parse_peer_address,
};

/// Maximum number of characters of a text that an error repeats. Ids, accounts and most addresses fit.
const MAX_QUOTED: usize = 160;

/// A text for an error message: all of it, or its beginning and `…`.
pub fn shorten(text: &str) -> String {
    let mut characters = text.chars();
    let mut beginning: String = characters.by_ref().take(MAX_QUOTED).collect();
    beginning.extend(characters.next().map(|_| '…'));
    beginning
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_text_is_shortened() {
        let longest = "é".repeat(MAX_QUOTED);
        assert_eq!(shorten(&longest), longest);
        assert_eq!(shorten(&format!("{longest}x")), format!("{longest}…"));
    }
}
