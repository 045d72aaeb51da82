//! What the chain and the super-nodes have said about the films that were used last.

use crate::{
    catalogue::{ContentState, RegisteredContent},
    content::{ContentId, extension_of},
    deny::Orders,
    sync::lock,
};
use lru::LruCache;
use std::{
    collections::HashSet,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::{Notify, OwnedMutexGuard};

/// Maximum number of notes, of about 250 bytes each. It is more than a sweep looks at.
const MAX_NOTES: NonZeroUsize = NonZeroUsize::new(131_072).unwrap();

/// Maximum number of films that wait for a review. Further ones wait for the next sweep.
const MAX_DUE: usize = 4096;

/// What is known about a film.
#[derive(Clone, Copy, Default)]
pub(super) struct Note {
    /// Grows when the registration may have changed.
    pub(super) version: u32,
    pub(super) reading: Option<Reading>,
    pub(super) search: Option<Search>,
    pub(super) shards: Option<ShardOrders>,
}

/// The result of reading the chain.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// [`Note::version`] when it began.
    pub(super) version: u32,
    pub(super) made_at: Instant,
    /// Whether it has succeeded, and the node's index reports each later change.
    pub(super) is_followed: bool,
    pub(super) registration: Option<Registration>,
}

/// What a verdict needs of a registration.
#[derive(Clone, Copy)]
pub(super) struct Registration {
    pub(super) number: u32,
    pub(super) state: ContentState,
    pub(super) is_playlist: bool,
}

/// The result of a search for a super-node that publishes the film.
#[derive(Clone, Copy)]
pub(super) struct Search {
    pub(super) made_at: Instant,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Published,
    /// A silent super-node has a provider record, which is not that of a storage node's copy.
    Announced,
    Unknown,
    Nowhere,
}

/// The orders against the film's shards, at one revision of the rules.
#[derive(Clone, Copy)]
pub(super) struct ShardOrders {
    pub(super) revision: u64,
    pub(super) orders: Orders,
}

impl Note {
    pub(super) fn registration(&self) -> Option<Registration> {
        self.reading?.registration
    }

    /// Whether the registration was read since its last known change.
    pub(super) fn is_read(&self) -> bool {
        self.reading.is_some_and(|reading| reading.version == self.version)
    }

    pub(super) fn was_searched_within(&self, time: Duration, now: Instant) -> bool {
        self.search.is_some_and(|search| now < search.made_at + time)
    }
}

impl From<&RegisteredContent> for Registration {
    fn from(content: &RegisteredContent) -> Self {
        let is_playlist = extension_of(&content.media_type) == Some("m3u8");
        Self { number: content.number, state: content.state, is_playlist }
    }
}

#[derive(Default)]
struct Entry {
    note: Note,
    /// Locked during an inquiry, so that concurrent requests share it.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The notes of a node, and the films that wait for a review.
pub(super) struct Notes {
    entries: Mutex<LruCache<ContentId, Entry>>,
    due: Mutex<HashSet<ContentId>>,
    has_due: Notify,
}

impl Notes {
    pub(super) fn new() -> Self {
        let entries = Mutex::new(LruCache::sparse(MAX_NOTES));
        Self { entries, due: Mutex::default(), has_due: Notify::new() }
    }

    pub(super) fn get(&self, id: ContentId) -> Option<Note> {
        lock(&self.entries).get(&id).map(|entry| entry.note)
    }

    pub(super) fn update(&self, id: ContentId, change: impl FnOnce(&mut Note)) {
        change(&mut lock(&self.entries).get_or_insert_mut(id, Entry::default).note);
    }

    /// Waits until no other inquiry about a film runs.
    pub(super) async fn take_turn(&self, id: ContentId) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&lock(&self.entries).get_or_insert(id, Entry::default).turn);
        turn.lock_owned().await
    }

    /// Has the registration of a film read again. Returns whether it has a note.
    pub(super) fn outdate(&self, id: ContentId) -> bool {
        let mut entries = lock(&self.entries);
        let Some(Entry { note, .. }) = entries.peek_mut(&id) else { return false };
        note.version = note.version.wrapping_add(1);
        true
    }

    pub(super) fn outdate_all(&self) {
        for (_, Entry { note, .. }) in &mut *lock(&self.entries) {
            note.version = note.version.wrapping_add(1);
        }
    }

    /// Has a film reviewed soon.
    pub(super) fn set_due(&self, id: ContentId) {
        let mut due = lock(&self.due);
        if due.len() < MAX_DUE && due.insert(id) {
            self.has_due.notify_one();
        }
    }

    /// Waits for films to review.
    pub(super) async fn take_due(&self) -> HashSet<ContentId> {
        self.has_due.notified().await;
        std::mem::take(&mut lock(&self.due))
    }
}
