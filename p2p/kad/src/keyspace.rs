//! Kademlia's keyspace: 256-bit points and the XOR distance between them.
//!
//! The point of a key or PeerId is the SHA-256 of its bytes, as in kad. The more leading bits two
//! points share, the closer they are.

use super::Key;
use crate::PeerId;
use libp2p::kad::KBucketKey;
use std::fmt;

/// Bits of a point.
pub const BITS: u32 = 256;

/// A point in the keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Point([u8; 32]);

/// XOR distance of two points. Smaller is closer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Distance([u8; 32]);

impl Point {
    /// The point of a byte string.
    pub fn of_bytes(bytes: &[u8]) -> Self {
        // The hash is SHA-256, so it has 32 bytes.
        Self(KBucketKey::new(bytes.to_vec()).hashed_bytes().try_into().unwrap_or_default())
    }

    /// The point of a key, which is where its records are stored.
    pub fn of_key(key: &Key) -> Self {
        Self::of_bytes(key.as_bytes())
    }

    /// The point of a peer.
    pub fn of_peer(peer: &PeerId) -> Self {
        Self::of_bytes(&peer.to_bytes())
    }

    /// The 256 bits; the first is the highest bit of the first byte.
    pub const fn bits(&self) -> &[u8; 32] {
        &self.0
    }

    /// XOR distance to another point.
    pub fn distance(&self, other: &Self) -> Distance {
        let mut distance = self.0;
        for (to, from) in distance.iter_mut().zip(other.0) {
            *to ^= from;
        }
        Distance(distance)
    }

    /// Number of common leading bits, 0 to 256.
    pub fn common_prefix(&self, other: &Self) -> u32 {
        let mut common = 0;
        for byte in self.distance(other).0 {
            common += byte.leading_zeros();
            if byte != 0 {
                break;
            }
        }
        common
    }
}

impl Distance {
    /// Its highest 32 bits.
    pub(crate) fn leading(&self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }

    /// Fraction of all points that are closer, 0 to 1, for statistics.
    pub fn fraction(&self) -> f64 {
        f64::from(self.leading()) / (f64::from(u32::MAX) + 1.0)
    }
}

impl fmt::Debug for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Point({})", hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn points_match_those_of_kad() {
        let key = Key::test(1);
        let peer = crate::identity::peer_id_of(&[7; 32]).unwrap();
        let kad_key = KBucketKey::new(key.record_key());
        assert_eq!(Point::of_key(&key).bits(), kad_key.hashed_bytes());
        assert_eq!(Point::of_peer(&peer).bits(), KBucketKey::from(peer).hashed_bytes());
    }

    #[test]
    fn distance_is_a_fraction_of_the_keyspace() {
        let mut bits = [0; 32];
        let fraction = |bits| Point(bits).distance(&Point([0; 32])).fraction();
        assert_eq!(fraction(bits), 0.0);
        bits[0] = 0x80;
        assert_eq!(fraction(bits), 0.5);
        bits[..2].copy_from_slice(&[0, 0x80]);
        assert_eq!(fraction(bits), 0.5 / 256.0);
    }

    proptest! {
        /// The distance is an XOR metric, and a longer common prefix is closer.
        #[test]
        fn longer_common_prefix_is_closer(a: [u8; 32], b: [u8; 32], c: [u8; 32]) {
            let (a, b, c) = (Point(a), Point(b), Point(c));
            prop_assert_eq!(a.distance(&b), b.distance(&a));
            prop_assert_eq!(a.distance(&a), Distance([0; 32]));
            prop_assert_eq!(a.common_prefix(&a), BITS);
            if a.common_prefix(&b) > a.common_prefix(&c) {
                prop_assert!(a.distance(&b) < a.distance(&c));
            }
        }
    }
}
