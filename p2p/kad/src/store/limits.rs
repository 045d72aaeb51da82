//! Limits of the records stored for other peers, and the reasons for refusing one.

use crate::BuildError;
use nsn_base::setting_checks::{above_zero, require};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum addresses stored per provider.
///
/// kad rejects messages above 16 KiB and returns up to 20 providers for a key. They take at most
/// 20 * (44 + 2 * (128 + 3)) bytes = 6.1 KB, where 44 is a PeerId with its framing and 3 the
/// framing of an address. The rest is for the closer peers in the same response.
pub(crate) const MAX_ADDRESSES: usize = 2;

/// Maximum length of a stored address. A QUIC address with a PeerId takes about 65 bytes; a circuit
/// address with both PeerIds takes 95 over IPv4 and 107 over IPv6.
pub(crate) const MAX_ADDRESS_BYTES: usize = 128;

/// Upper bound of the configurable limits: 10 million records take 1.3 GB.
const MAX_TOTAL: usize = 10_000_000;

/// Limits of the records stored for other peers.
///
/// With the defaults the store takes at most 86 MB. The records take 32 MB: 60 bytes per slot, with
/// up to an eighth more slots than records. The index of keys takes 39 MB: 37 bytes for each of its
/// 1,048,576 entries after many changes; above 458,000 keys it would double. The providers take
/// 13.2 MB: 800 bytes each, with addresses stored once per provider. The rate limits take 1.1 MB,
/// 130 bytes per provider. While the records are written to disk, their copy takes another 32 MB.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StoreLimits {
    /// Maximum providers stored per key, 1 to 20. Default: 20.
    pub per_key: usize,
    /// Maximum records of one provider. In a network of fewer than 20 nodes every node stores every
    /// record. Default: 100,000.
    pub per_provider: usize,
    /// Maximum providers with records; a node receives records from nearly all providers of the
    /// network. Default: 16,384.
    pub providers: usize,
    /// Maximum records in all. A key is stored on 20 nodes, so this suffices for 22,500 keys per
    /// node of the network. Default: 450,000.
    pub total: usize,
    /// Addresses stored per provider, at most 128 bytes each. The maximum is 2: with more,
    /// responses could exceed the message size that peers accept. Default: 2.
    pub addresses: usize,
    /// Records accepted from an unbound provider, in records per second. Default: 100.
    pub rate: u32,
    /// Records accepted from an unbound provider in one burst. Default: 1,000.
    pub burst: u32,
    /// Records accepted from a provider bound to an account, in records per second. Default: 1,000.
    pub bound_rate: u32,
    /// Records accepted from a provider bound to an account in one burst. Default: 10,000.
    pub bound_burst: u32,
    /// Providers with a rate limit of their own; all others share one. Default: 8,192.
    pub rates: usize,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            per_key: 20,
            per_provider: 100_000,
            providers: 16_384,
            total: 450_000,
            addresses: MAX_ADDRESSES,
            rate: 100,
            burst: 1_000,
            bound_rate: 1_000,
            bound_burst: 10_000,
            rates: 8_192,
        }
    }
}

impl StoreLimits {
    pub(crate) fn validate(&self) -> Result<(), BuildError> {
        for (setting, value) in [
            ("dht.store.per_provider", self.per_provider),
            ("dht.store.providers", self.providers),
            ("dht.store.total", self.total),
            ("dht.store.rates", self.rates),
        ] {
            require((1..=MAX_TOTAL).contains(&value), setting, "must be 1 to 10,000,000")?;
        }
        // A response contains all providers of a key.
        require((1..=20).contains(&self.per_key), "dht.store.per_key", "must be 1 to 20")?;
        require(self.addresses <= MAX_ADDRESSES, "dht.store.addresses", "must be at most 2")?;
        above_zero(self.rate, "dht.store.rate")?;
        above_zero(self.burst, "dht.store.burst")?;
        above_zero(self.bound_rate, "dht.store.bound_rate")?;
        above_zero(self.bound_burst, "dht.store.bound_burst")
    }
}

/// Why a record was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordRefusal {
    /// The key is not 32 bytes long.
    KeySize,
    /// The provider is not the peer that sent the record, or its key is not ed25519.
    ForeignProvider,
    /// The provider is graylisted.
    Graylisted,
    /// The provider exceeds its rate limit.
    Rate,
    /// The key has the maximum number of providers, none of them of a lower rank.
    PerKey,
    /// The provider has the maximum number of records.
    PerProvider,
    /// The maximum number of providers is reached, and none has a lower rank.
    Providers,
    /// The maximum number of records is reached, and no provider has a lower rank or more records.
    Total,
    /// A value record; the directory stores only provider records.
    Value,
    /// A query for an invalid key: its length matches no kind of key.
    PresenceQuery,
}

impl RecordRefusal {
    /// All reasons, so that dashboards show them from the start.
    pub const ALL: [Self; 10] = [
        Self::KeySize,
        Self::ForeignProvider,
        Self::Graylisted,
        Self::Rate,
        Self::PerKey,
        Self::PerProvider,
        Self::Providers,
        Self::Total,
        Self::Value,
        Self::PresenceQuery,
    ];

    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::KeySize => "key_size",
            Self::ForeignProvider => "not_own",
            Self::Graylisted => "graylisted",
            Self::Rate => "rate",
            Self::PerKey => "per_key",
            Self::PerProvider => "per_provider",
            Self::Providers => "providers",
            Self::Total => "total",
            Self::Value => "value",
            Self::PresenceQuery => "question",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused() {
        let base = StoreLimits::default();
        let bad = [
            StoreLimits { per_key: 21, ..base.clone() },
            StoreLimits { per_key: 0, ..base.clone() },
            StoreLimits { total: MAX_TOTAL + 1, ..base.clone() },
            StoreLimits { providers: 0, ..base.clone() },
            StoreLimits { addresses: 3, ..base.clone() },
            StoreLimits { burst: 0, ..base.clone() },
            StoreLimits { rates: 0, ..base.clone() },
        ];
        for limits in bad {
            assert!(limits.validate().is_err(), "{limits:?}");
        }
        base.validate().unwrap();
    }
}
