//! The mark by which a node knows that it leaves the network.
//!
//! The chain forgets an unbinding when the deposit is withdrawn, but the machine may be switched off at any later
//! time. So the node stores what it has seen, and takes no new film while the mark stands.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use nsn_base::{json_file, sync::lock};
use nsn_p2p::OverlayKey;
use serde::{Deserialize, Serialize};

use crate::chain::{
    Client,
    storage::{self, Membership},
    time::has_caught_up,
};

/// The stored mark.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Mark {
    /// The best block when the node first saw the unbinding.
    seen: u32,
    /// The block from which the deposit can be withdrawn. It tells one unbinding from the next.
    leaves: u32,
    /// Whether the operator has decided that the node takes films nevertheless.
    is_cleared: bool,
}

/// The mark after a look at the block `best`.
fn next(mark: Option<Mark>, membership: Membership, best: u32) -> Option<Mark> {
    match membership {
        _ if mark.is_some_and(|it| best < it.seen) => mark,
        Membership::Unbound => mark,
        Membership::Bound => None,
        Membership::Unbinding { leaves } => {
            let new = Mark { seen: best, leaves, is_cleared: false };
            mark.filter(|it| it.leaves == leaves).or(Some(new))
        }
    }
}

/// Whether this node leaves the network. Its methods block, since they use the chain's state and the disk.
pub(crate) struct Departure {
    client: Arc<Client>,
    own_key: OverlayKey,
    file: PathBuf,
    marks: Mutex<Marks>,
}

struct Marks {
    current: Option<Mark>,
    saved: Option<Mark>,
}

impl Departure {
    /// Reads the mark of earlier runs from `file`.
    pub(crate) fn open(client: Arc<Client>, own_key: OverlayKey, file: PathBuf) -> Self {
        let saved = json_file::read_or_quarantine::<Option<Mark>>(&file).flatten();
        Self { client, own_key, file, marks: Mutex::new(Marks { current: saved, saved }) }
    }

    /// Looks at the best block, and returns whether the mark stands.
    pub(crate) fn refresh(&self) -> bool {
        let mut marks = lock(&self.marks);
        let known = marks.current;
        if has_caught_up(&self.client) {
            let info = self.client.headers().info();
            let membership = storage::membership(&self.client, info.best_hash, &self.own_key);
            marks.current = next(known, membership, info.best_number);
        }

        let is_leaving = marks.current.is_some_and(|it| !it.is_cleared);
        // A failed write is repeated at each block, and logged only the first time.
        let saved = self.save(&mut marks);
        if marks.current != known {
            if is_leaving {
                tracing::info!(target: "nsn::services", "this node is being unbound, so it takes no new films; `nsn-node relay stay` lets it take them again");
            }
            if let Err(error) = saved {
                tracing::warn!(target: "nsn::services", path = %self.file.display(), %error, "cannot save whether this node is leaving; check the disk");
            }
        }
        is_leaving
    }

    /// Clears the mark until the next unbinding, or lets it stand again. Returns whether it stood.
    pub(crate) fn set_cleared(&self, is_cleared: bool) -> io::Result<bool> {
        let was_leaving = self.refresh();
        let mut marks = lock(&self.marks);
        marks.current = marks.current.map(|mark| Mark { is_cleared, ..mark });
        self.save(&mut marks).map(|()| was_leaving)
    }

    fn save(&self, marks: &mut Marks) -> io::Result<()> {
        if marks.saved != marks.current {
            json_file::write(&self.file, &marks.current)?;
            marks.saved = marks.current;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Membership::*, *};

    #[test]
    fn mark_outlasts_the_withdrawal_but_not_a_new_binding() {
        assert_eq!(next(None, Bound, 10), None);
        assert_eq!(next(None, Unbound, 10), None);

        let mark = next(None, Unbinding { leaves: 90 }, 10);
        assert_eq!(mark, Some(Mark { seen: 10, leaves: 90, is_cleared: false }));
        assert_eq!(next(mark, Unbinding { leaves: 90 }, 11), mark);
        assert_eq!(next(mark, Unbound, 95), mark);
        assert_eq!(next(mark, Bound, 5), mark, "a restored database");
        assert_eq!(next(mark, Bound, 96), None);
    }

    #[test]
    fn cleared_mark_returns_only_with_the_next_unbinding() {
        let cleared = Some(Mark { seen: 10, leaves: 90, is_cleared: true });
        assert_eq!(next(cleared, Unbinding { leaves: 90 }, 11), cleared);
        assert!(!next(cleared, Unbinding { leaves: 200 }, 120).unwrap().is_cleared);
    }
}
