//! What the upload service tells the shard service about its films.

use crate::content::ContentId;
use std::collections::{HashMap, HashSet};

/// The films that the upload worker has made of this node's uploads.
#[derive(Clone, Debug, Default)]
pub struct UploadedFilms {
    /// Those of removed uploads. They stay registered until the worker retires them.
    pub withdrawn: HashSet<ContentId>,
    original_of: HashMap<ContentId, ContentId>,
    made_of: HashMap<ContentId, HashSet<ContentId>>,
}

impl UploadedFilms {
    /// Records that a film was made of an original.
    pub fn insert(&mut self, finished: ContentId, original: ContentId) {
        self.remove(finished);
        self.original_of.insert(finished, original);
        self.made_of.entry(original).or_default().insert(finished);
    }

    /// Forgets the original of a film.
    pub fn remove(&mut self, finished: ContentId) {
        let Some(original) = self.original_of.remove(&finished) else { return };
        let Some(films) = self.made_of.get_mut(&original) else { return };

        films.remove(&finished);
        if films.is_empty() {
            self.made_of.remove(&original);
        }
    }

    /// The other forms of the same upload: its original, and all that was made of that.
    pub(crate) fn other_forms(&self, id: ContentId) -> impl Iterator<Item = ContentId> {
        let original = self.original_of.get(&id).copied().unwrap_or(id);
        let finished = self.made_of.get(&original).into_iter().flatten().copied();
        finished.chain([original]).filter(move |form| *form != id)
    }
}
