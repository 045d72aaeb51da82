//! Settings of uploads.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of a film in bytes, as on the chain.
const MAX_LEN: u64 = 64 << 30;

/// Minimum of [`Config::bytes_per_second`].
const MIN_RATE: u64 = 64 << 10;

/// Uploads from browsers and other HTTP clients: by invitation, or of registered films.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "UploadConfig")]
pub struct Config {
    /// Disk space for unfinished uploads, in bytes; 0 disables uploads. One invitation or account
    /// may use half of this space, so 20 GiB allow files of up to 10 GiB. A validator cannot accept
    /// uploads. Default: 0.
    #[schemars(extend("operator" = true))]
    pub room: u64,
    /// Accounts that may use this node as a gateway: they upload their registered films here, and
    /// the node passes the films on to the storage nodes. `["*"]` allows all accounts. Default:
    /// none.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub accounts: Vec<String>,
    /// Rate of all uploads together, in bytes per second, at least 64 KiB. They share it equally.
    /// Default: 32 MiB.
    #[schemars(extend("operator" = true))]
    pub bytes_per_second: u64,
    /// Whether each upload is announced on the gossip topic `video`, like a film of `content publish`.
    /// dApps then learn of it, and relays may prefetch it, also if it was sent by mistake. Default:
    /// false.
    #[schemars(extend("operator" = true))]
    pub announce: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self { room: 0, accounts: Vec::new(), bytes_per_second: 32 << 20, announce: false }
    }
}

impl Config {
    /// The entry of [`Self::accounts`] for all accounts.
    pub const ALL_ACCOUNTS: &str = "*";

    /// Whether the node takes uploads.
    pub fn is_enabled(&self) -> bool {
        self.room > 0
    }

    /// Maximum length of a film in bytes.
    pub fn max_len(&self) -> u64 {
        self.share().min(MAX_LEN)
    }

    /// Bytes that one invitation or account may have under way.
    pub(crate) fn share(&self) -> u64 {
        self.room / 2
    }

    /// Checks the ranges.
    ///
    /// # Errors
    /// States what to change.
    pub fn validate(&self) -> Result<(), String> {
        if self.bytes_per_second < MIN_RATE {
            return Err("upload.bytes_per_second must be at least 64KiB".into());
        }
        if !self.accounts.is_empty() && !self.is_enabled() {
            return Err("upload.accounts needs upload.room".into());
        }
        Ok(())
    }
}
