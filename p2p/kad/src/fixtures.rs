//! What the tests of several modules share.

use crate::{PeerId, identity::peer_id_of};

/// The peer whose overlay key consists of this byte, 32 times.
pub(crate) fn peer(n: u8) -> PeerId {
    peer_id_of(&[n; 32]).unwrap()
}
