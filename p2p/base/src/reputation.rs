//! Reputation of peers, as the chain records it.

use crate::OverlayKey;
use schemars::JsonSchema;
use serde::Serialize;

/// Component score below which an account is graylisted: connections to its peers are refused, and
/// their gossip is ignored.
pub const GRAYLIST_BELOW: u16 = 200;

/// Scores of the account that an overlay key is bound to, each 0 to 1,000. Accounts start at 500.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Standing {
    /// Weighted total: 50 % director, 30 % validator, 20 % seeder, as on the chain.
    pub total: u16,
    /// Score for producing content slots.
    pub director: u16,
    /// Score for votes.
    pub validator: u16,
    /// Score for serving shards, as measured by audits.
    pub seeder: u16,
}

impl Standing {
    /// Initial scores of an account.
    pub const NEUTRAL: Self = Self { total: 500, director: 500, validator: 500, seeder: 500 };

    /// Whether any component is below [`GRAYLIST_BELOW`].
    pub fn graylisted(&self) -> bool {
        [self.director, self.validator, self.seeder].into_iter().any(|c| c < GRAYLIST_BELOW)
    }
}

/// A snapshot of the reputation on the chain. The swarm's task calls it for every connection and
/// every message, so implementations must not block, hold locks for long or await.
pub trait Reputation: Send + Sync + 'static {
    /// Scores of the account that this key is bound to; `None` for an unbound key.
    fn standing(&self, key: &OverlayKey) -> Option<Standing>;

    /// Whether this key is bound to a current validator.
    fn is_validator(&self, key: &OverlayKey) -> bool;

    /// Whether this node is far behind the chain, so that the other answers may be out of date.
    fn is_syncing(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_low_component_graylists_the_account() {
        assert!(!Standing::NEUTRAL.graylisted());
        assert!(!Standing { seeder: 200, ..Standing::NEUTRAL }.graylisted());
        assert!(Standing { seeder: 199, ..Standing::NEUTRAL }.graylisted());
        assert!(Standing { director: 0, ..Standing::NEUTRAL }.graylisted());
        assert!(Standing { validator: 1, ..Standing::NEUTRAL }.graylisted());
    }
}
