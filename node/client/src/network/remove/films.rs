//! The films that would be lost with a leaving machine.

use jsonrpsee::rpc_params;
use libp2p::PeerId;

use crate::{
    api::{HandoverFilm, HandoverPage},
    rpc::Rpc,
    text::{count, escape},
};

/// Number of films from which no further ones are looked for or printed.
const MAX_NAMED: usize = 20;

/// Maximum number of pages. The leaving machine says whether there is another one.
const MAX_PAGES: usize = 20_000;

/// Whether other machines have the films of a leaving one.
pub(super) enum Handover {
    Listed(Listing),
    /// With the reason.
    Unknown(String),
}

/// What the pages of `network_v1_handover` say together.
#[derive(Default)]
pub(super) struct Listing {
    /// Those of which no other copy was seen, or verified.
    films: Vec<HandoverFilm>,
    may_have_more: bool,
    unfinished: u32,
    unverified: u32,
    /// Whether the leaving node or the answering one is too old to hold back new films, or to have copies verified.
    is_outdated: bool,
}

impl Handover {
    pub(super) async fn read(rpc: &Rpc, peer: PeerId) -> Self {
        let mut listing = Listing::default();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let params = rpc_params![peer.to_string(), after];
            let page: HandoverPage = match rpc.call_recent("network_v1_handover", params).await {
                Ok(page) => page,
                Err(error) => return Self::Unknown(error.to_string()),
            };
            listing.films.extend(page.films);
            listing.unfinished = listing.unfinished.max(page.unfinished.unwrap_or(0));
            listing.unverified = listing.unverified.saturating_add(page.unverified);
            listing.is_outdated |= page.unfinished.is_none();
            after = page.next;

            // Each page begins the verification of its films, so only missing copies end the search.
            let missing = listing.films.iter().filter(|film| !film.is_being_verified).count();
            if after.is_none() || missing >= MAX_NAMED {
                return Self::Listed(Listing { may_have_more: after.is_some(), ..listing });
            }
        }
        Self::Unknown("the machine's list of films does not end".into())
    }

    /// Whether the machine is known to have something that no other one has.
    pub(super) fn is_incomplete(&self) -> bool {
        matches!(self, Self::Listed(it) if !it.films.is_empty() || it.unfinished > 0)
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Self::Listed(_)) && !self.is_incomplete()
    }

    /// `None` if they are unknown.
    pub(super) fn films(&self) -> Option<&[HandoverFilm]> {
        match self {
            Self::Listed(listing) => Some(&listing.films),
            Self::Unknown(_) => None,
        }
    }

    /// What the operator has to know and to do.
    pub(super) fn warnings(&self) -> Vec<String> {
        match self {
            Self::Listed(listing) => listing.warnings(),
            Self::Unknown(reason) => vec![
                format!("warning: cannot know whether this machine has the only copy of a film: {reason}"),
                "Keep its disk. `nsn-node content list` on that machine shows what was published or uploaded there.".into(),
            ],
        }
    }
}

impl Listing {
    fn warnings(&self) -> Vec<String> {
        let (verifying, missing): (Vec<_>, Vec<_>) =
            self.films.iter().cloned().partition(|film| film.is_being_verified);
        let mut lines = Vec::new();
        if !missing.is_empty() {
            lines = describe(&missing, self.may_have_more);
        }

        if !verifying.is_empty() {
            let films = count(verifying.len() as u64, "film");
            lines.push(format!(
                "the machines that stay are still verifying their only copies of {films}"
            ));
        }
        if self.unfinished > 0 {
            lines.push(format!(
                "warning: uploads or streams that the machine has not finished: {}. `nsn-node upload revoke` there ends those of an invitation, and a stream ends with its sender",
                self.unfinished
            ));
        }
        if self.unverified > 0 {
            lines.push(format!(
                "warning: the last copies of {} are not verified, since their nodes are older than 0.5.0",
                count(self.unverified.into(), "film")
            ));
        }
        if self.is_outdated {
            lines.push("warning: this machine or the node in --rpc is older than 0.5.0, so the machine may still take new films, and other copies may be unverified: repeat this command just before you switch it off".into());
        }
        lines
    }
}

fn describe(films: &[HandoverFilm], may_have_more: bool) -> Vec<String> {
    let number = count(films.len() as u64, "film");
    let at_least = if may_have_more { "at least " } else { "" };
    let mut lines =
        vec![format!("warning: no machine that stays has a whole copy of {at_least}{number}:")];

    for film in films.iter().take(MAX_NAMED) {
        let state = if film.is_registered { "registered" } else { "not registered" };
        lines.push(format!("  {}  {}  ({state})", escape(&film.content_id), escape(&film.title)));
    }
    if films.len() > MAX_NAMED {
        lines.push(format!("  and {} more", films.len() - MAX_NAMED));
    }

    if films.iter().any(|film| film.is_registered) {
        lines.push("Storage nodes fetch the registered films. If none has room, add a machine with --capacity.".into());
    }
    if films.iter().any(|film| !film.is_registered) {
        lines.push("Register the unregistered films, publish them on another super-node, or remove them: see docs/machines.md#films-that-only-this-machine-has".into());
    }
    lines
}
