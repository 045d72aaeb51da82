//! Keys of the directory.

use crate::{OverlayKey, region::Region};
use libp2p::kad::RecordKey;
use std::fmt;

/// A directory key: 32 bytes derived from the provided shard, content or region, so that different
/// kinds never share a key. kad hashes it again to place it in the keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key([u8; 32]);

impl Key {
    /// Key of a shard, by its BLAKE3 root.
    pub fn shard(id: &[u8; 32]) -> Self {
        Self(blake3::derive_key("nsn dht shard 1", id))
    }

    /// Key of a content, by the BLAKE3 hash of its manifest.
    pub fn content(id: &[u8; 32]) -> Self {
        Self(blake3::derive_key("nsn dht content 1", id))
    }

    /// Key of a region.
    pub fn region(region: &Region) -> Self {
        Self(blake3::derive_key("nsn dht region 1", region.as_str().as_bytes()))
    }

    /// Key that an application has named.
    pub fn application(name: &str) -> Self {
        Self(blake3::derive_key("nsn dht application 1", name.as_bytes()))
    }

    /// The key's bytes.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    pub(crate) fn record_key(&self) -> RecordKey {
        RecordKey::new(&self.0)
    }

    /// A key from the bytes stored on disk.
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// A key from the wire; `None` if its length is wrong.
    pub(crate) fn from_record_key(key: &RecordKey) -> Option<Self> {
        key.as_ref().try_into().ok().map(Self)
    }

    /// The GET_VALUE name that asks a peer whether it stores the key's record of a provider: the
    /// key, then the provider's overlay key.
    pub(crate) fn presence_name(&self, provider: &OverlayKey) -> [u8; 64] {
        let mut name = [0; 64];
        for (to, from) in name.iter_mut().zip(self.0.iter().chain(provider)) {
            *to = *from;
        }
        name
    }

    /// The key and the provider that such a name encodes; `None` if it is not one.
    pub(crate) fn from_presence_name(name: &RecordKey) -> Option<(Self, OverlayKey)> {
        let name: &[u8; 64] = name.as_ref().try_into().ok()?;
        let (key, provider) = name.split_first_chunk::<32>()?;
        Some((Self(*key), provider.try_into().ok()?))
    }

    #[cfg(test)]
    pub(crate) fn test(n: u32) -> Self {
        Self::shard(blake3::hash(&n.to_le_bytes()).as_bytes())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_kinds_never_collide() {
        let id = [5; 32];
        assert_ne!(Key::shard(&id), Key::content(&id));
        assert_ne!(Key::application("eu"), Key::region(&"eu".parse().unwrap()));
        assert_eq!(Key::from_record_key(&Key::shard(&id).record_key()), Some(Key::shard(&id)));
        assert_eq!(Key::from_record_key(&RecordKey::new(&[1, 2, 3])), None);
    }

    /// The examples in `docs/protocol.md`.
    #[test]
    fn released_keys_stay() {
        let id = |hex: &str| *blake3::Hash::from_hex(hex).unwrap().as_bytes();
        let shard = id("8e4c7c1b99dbfd50e7a95185fead5ee1448fa904a2fdd778eaf5f2dbfd629a99");
        let content = id("e4f943271e32bdc2b6d6c170e926cc482dbdd356e958b692add1241b77e230f7");
        let keys =
            [Key::shard(&shard), Key::content(&content), Key::region(&"eu".parse().unwrap())];
        let released = [
            "b49181cc9d24f38653adc1d73c63ed11af9cf85400ef81121234297e7eb385a9",
            "c4ea3cadadca223f0121985d54b115d716ed8eade75cde714141e372d230ba32",
            "ec18ea5755212da1b905c90de08ffb22f9cf027e4a03db3941f3bc8776ae2b6d",
        ];
        assert_eq!(keys.map(|key| hex::encode(key.0)), released);
    }

    #[test]
    fn presence_name_round_trips() {
        let (key, provider) = (Key::shard(&[5; 32]), [7; 32]);
        let name = RecordKey::new(&key.presence_name(&provider));
        assert_eq!(Key::from_presence_name(&name), Some((key, provider)));
        assert_eq!(Key::from_presence_name(&key.record_key()), None);
        assert_eq!(Key::from_record_key(&name), None, "not a record key");
    }
}
