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
    Complete,
    /// With those of which no other copy was seen.
    Incomplete {
        films: Vec<HandoverFilm>,
        may_have_more: bool,
    },
    /// With the reason.
    Unknown(String),
}

impl Handover {
    pub(super) async fn read(rpc: &Rpc, peer: PeerId) -> Self {
        let mut films = Vec::new();
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let params = rpc_params![peer.to_string(), after];
            let page: HandoverPage = match rpc.call_recent("network_v1_handover", params).await {
                Ok(page) => page,
                Err(error) => return Self::Unknown(error.to_string()),
            };
            films.extend(page.films);
            after = page.next;

            if after.is_none() && films.is_empty() {
                return Self::Complete;
            }
            if after.is_none() || films.len() >= MAX_NAMED {
                return Self::Incomplete { films, may_have_more: after.is_some() };
            }
        }
        Self::Unknown("the machine's list of films does not end".into())
    }

    pub(super) fn is_complete(&self) -> bool {
        matches!(self, Self::Complete)
    }

    /// `None` if they are unknown.
    pub(super) fn films(&self) -> Option<&[HandoverFilm]> {
        match self {
            Self::Complete => Some(&[]),
            Self::Incomplete { films, .. } => Some(films),
            Self::Unknown(_) => None,
        }
    }

    /// What the operator has to know and to do.
    pub(super) fn warnings(&self) -> Vec<String> {
        match self {
            Self::Complete => Vec::new(),
            Self::Incomplete { films, may_have_more } => describe(films, *may_have_more),
            Self::Unknown(reason) => vec![
                format!("warning: cannot know whether this machine has the only copy of a film: {reason}"),
                "Keep its disk. `nsn-node content list` on that machine shows what was published or uploaded there.".into(),
            ],
        }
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
