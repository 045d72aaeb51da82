//! The key, account and quality that a head must be signed for.

use nsn_shard::live::{Head, HeadError};

/// What the heads of one quality are verified against.
#[derive(Clone, Copy, Debug)]
pub struct Signer {
    /// Account of the channel.
    pub account: [u8; 32],
    /// Its live key; `None` if that is revoked.
    pub live_key: Option<[u8; 32]>,
    /// Number of the quality.
    pub quality: u8,
}

impl Signer {
    pub(crate) fn verify(&self, signed: &[u8]) -> Result<Head, HeadError> {
        let key = self.live_key.ok_or(HeadError::Signature)?;
        Head::verify(signed, &self.account, &key, self.quality)
    }
}
