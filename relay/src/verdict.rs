//! Whether this node serves a film. Pure: no clock and no I/O.
//!
//! The judge collects the [`Facts`]. Everything that serves, lists, counts or evicts asks it for the result.

use crate::{catalogue::ContentState, deny::Orders, error::Refusal};
use schemars::JsonSchema;
use serde::Serialize;

/// Whether a node serves a film or a shard, and why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// No reason against it is known. It need not exist.
    #[default]
    Served,
    /// The deny list has its id, or that of another form of the same upload.
    Denied,
    /// The deny list has its publisher or its channel.
    DeniedAccount,
    /// Root has taken it down, or another form of the same upload.
    Barred,
    /// It has a shard of a denied or barred film.
    Blocked,
    /// It was removed at this node or at a partner.
    Removed,
    /// Its registration is retired, and no super-node publishes it.
    Retired,
    /// Its paid time is over, and no super-node publishes it.
    Ended,
}

impl Verdict {
    /// Whether viewers get it.
    pub fn is_served(self) -> bool {
        self == Self::Served
    }

    /// Whether it must not be served: status 451 in HTTP.
    pub fn is_forbidden(self) -> bool {
        matches!(self, Self::Denied | Self::DeniedAccount | Self::Barred | Self::Blocked)
    }

    /// Whether it is no longer offered: status 404 in HTTP.
    pub fn is_gone(self) -> bool {
        matches!(self, Self::Removed | Self::Retired | Self::Ended)
    }

    /// Whether the operator has denied it, so that a storage node gives up its copy.
    pub(crate) fn is_denied(self) -> bool {
        matches!(self, Self::Denied | Self::DeniedAccount)
    }

    /// The answer to a viewer.
    ///
    /// # Errors
    /// Unless it is served.
    pub fn admit(self) -> Result<(), Refusal> {
        match self {
            Self::Served => Ok(()),
            _ if self.is_gone() => Err(Refusal::NotFound),
            _ => Err(Refusal::Denied),
        }
    }
}

/// What a verdict is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Players, pages and lists.
    Viewers,
    /// Relays, auditors and the census. They get what this node has to keep, also if its own viewers do not.
    Nodes,
}

/// Whether another super-node publishes a film.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Elsewhere {
    #[default]
    NotAsked,
    /// One was seen to, and has not said otherwise since.
    Published,
    /// None says so, but one is silent, or the directory has failed.
    Unknown,
    Nowhere,
}

/// How the origin has a film.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stored {
    #[default]
    No,
    Published,
    /// As the copy of a storage node.
    Kept,
    /// As such a copy that waits for its deletion or a renewal.
    Resting,
}

/// What is known about a blob, which may be a manifest or a shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    /// The orders against its id and its publisher.
    pub(crate) own: Orders,
    /// Those against its original, and the films that were made of that.
    pub(crate) of_upload: Orders,
    /// For a shard, those against its films.
    pub(crate) of_films: Orders,
    /// For a film, those against its shards.
    pub(crate) of_shards: Orders,
    pub(crate) is_channel_denied: bool,

    pub(crate) is_relay: bool,
    pub(crate) stored: Stored,
    /// Whether it was made of a removed upload, and waits for its retirement.
    pub(crate) is_withdrawn: bool,
    /// Whether a list of removals has it.
    pub(crate) is_removed: bool,
    /// That of its latest registration.
    pub(crate) state: Option<ContentState>,
    pub(crate) is_playlist: bool,
    pub(crate) elsewhere: Elsewhere,
}

impl Facts {
    /// The verdict that holds unless another super-node publishes the film.
    pub(crate) fn end(&self) -> Option<Verdict> {
        match self.state {
            _ if self.stored == Stored::Published => None,
            Some(ContentState::Active) => None,
            Some(ContentState::Retired) => Some(Verdict::Retired),
            // `content renew` finds the parts of an older film in its playlists.
            Some(ContentState::Ended) => (!self.is_playlist).then_some(Verdict::Ended),
            Some(ContentState::TakenDown) | None => {
                (self.is_removed && self.stored != Stored::Kept).then_some(Verdict::Removed)
            }
        }
    }
}

/// The verdict on a blob. Of several reasons, the first one in this function holds.
pub(crate) fn decide(facts: &Facts, audience: Audience) -> Verdict {
    let Facts { mut own, of_upload, mut of_films, mut of_shards, .. } = *facts;
    // A super-node that is no relay serves what its operator has published, whatever root decides.
    let obeys_root = facts.is_relay || facts.stored != Stored::Published;
    own.is_barred &= obeys_root;
    of_shards.is_barred &= obeys_root;
    of_films.is_barred &= facts.is_relay;

    let orders = own.with(of_upload).with(of_films);
    if orders.is_denied {
        return Verdict::Denied;
    }
    if orders.account_since.is_some() || facts.is_channel_denied {
        return Verdict::DeniedAccount;
    }
    if orders.is_barred {
        return Verdict::Barred;
    }
    if audience == Audience::Nodes && facts.stored != Stored::No {
        return Verdict::Served;
    }

    if facts.is_withdrawn {
        return Verdict::Removed;
    }
    let is_unpublished = matches!(facts.elsewhere, Elsewhere::Unknown | Elsewhere::Nowhere);
    if let Some(end) = facts.end().filter(|_| is_unpublished || !facts.is_relay) {
        return end;
    }

    // Other nodes need the manifest to tell their viewers why it is refused.
    if audience == Audience::Viewers && !of_shards.is_empty() {
        return Verdict::Blocked;
    }
    Verdict::Served
}

/// Whether a film is deleted from the cache because it is gone. `is_final`: whether its state cannot be reverted.
pub(crate) fn is_evicted(facts: &Facts, is_final: bool) -> bool {
    let is_certain = is_final && facts.elsewhere == Elsewhere::Nowhere;
    decide(facts, Audience::Viewers).is_gone()
        && (facts.is_withdrawn || facts.is_removed || is_certain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retired(elsewhere: Elsewhere) -> Facts {
        Facts { is_relay: true, state: Some(ContentState::Retired), elsewhere, ..Facts::default() }
    }

    #[test]
    fn retired_film_is_evicted_only_on_certain_knowledge() {
        assert!(is_evicted(&retired(Elsewhere::Nowhere), true));
        assert!(!is_evicted(&retired(Elsewhere::Nowhere), false));
        assert!(!is_evicted(&retired(Elsewhere::Unknown), true));
        assert!(!is_evicted(&retired(Elsewhere::Published), true));
    }

    #[test]
    fn auditors_get_a_kept_film_that_viewers_do_not() {
        let kept = Facts { stored: Stored::Kept, ..Facts::default() };
        let denied = Orders { is_denied: true, ..Orders::default() };

        for facts in [Facts { is_withdrawn: true, ..kept }, Facts { of_shards: denied, ..kept }] {
            assert!(!decide(&facts, Audience::Viewers).is_served());
            assert!(decide(&facts, Audience::Nodes).is_served());
        }
        assert_eq!(decide(&Facts { own: denied, ..kept }, Audience::Nodes), Verdict::Denied);
    }
}
