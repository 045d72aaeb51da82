//! Two copies of the finalised table, so that a block costs only its changes and readers never wait
//! (the left-right technique).
//!
//! Readers use the *current* table, which is never modified. The *spare* table is one step behind,
//! with a list of the pending changes. A step applies these to the spare, then the new changes, and
//! swaps the two. So every change is applied twice and nothing is copied.
//!
//! If a reader still holds the spare, the writer waits briefly, since most reads take nanoseconds.
//! A reader that holds it for longer, such as an iteration over the whole table, keeps that table,
//! and the current one is copied.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use pallet_reputation_runtime_api::{PeerChange, PeerEarned};

use super::table::Table;

/// Time to wait for readers of the spare table. Far below the block time, and about the time it
/// takes to copy a large table.
pub(super) const READER_TIMEOUT: Duration = Duration::from_millis(20);

/// Interval between checks whether the spare table is free.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Why the table was copied; a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyReason {
    /// There was no spare table yet.
    First,
    /// A reader holds the spare table.
    Held,
}

impl CopyReason {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Held => "held",
        }
    }
}

/// Result of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Applied {
    /// Why the table was copied, if it was.
    pub(super) copied: Option<CopyReason>,
    /// Number of new keys that were ignored because the table is full.
    pub(super) refused: usize,
}

/// The table that readers use, and the one that is modified next.
///
/// A full one takes 59 MB, plus at most 0.9 MB for the changes of one block. A third table exists
/// for as long as a reader holds one that was replaced.
pub(super) struct LeftRightTables {
    current: Arc<Table>,
    spare: Option<Spare>,
    /// Maximum number of peers.
    limit: usize,
    reader_timeout: Duration,
}

struct Spare {
    table: Arc<Table>,
    /// Changes that the table lacks.
    pending: Vec<PeerChange>,
}

impl LeftRightTables {
    /// Creates empty tables for at most `limit` peers.
    pub(super) fn new(limit: usize, reader_timeout: Duration) -> Self {
        Self { current: Arc::default(), spare: None, limit, reader_timeout }
    }

    /// The table that readers use.
    pub(super) const fn current(&self) -> &Arc<Table> {
        &self.current
    }

    /// Maximum number of peers per table.
    pub(super) const fn limit(&self) -> usize {
        self.limit
    }

    /// Replaces the current table by one with `peers`.
    pub(super) fn replace(&mut self, peers: &[PeerEarned]) -> Applied {
        // Frees the spare before the new table is allocated, unless a reader holds it.
        self.spare = None;
        self.current = Arc::new(Table::new(peers, self.limit));
        Applied { copied: None, refused: peers.len().saturating_sub(self.limit) }
    }

    /// Makes a table with `changes` the current one.
    ///
    /// The spare is taken out before it is modified, so that a panic leaves no partially changed
    /// table behind.
    pub(super) fn apply(&mut self, changes: Vec<PeerChange>) -> Applied {
        let (mut table, copied) = match self.free_spare() {
            Ok((mut table, pending)) => {
                table.apply(&pending, self.limit);
                (table, None)
            }
            Err(reason) => (Table::clone(&self.current), Some(reason)),
        };
        let refused = table.apply(&changes, self.limit);
        let former = std::mem::replace(&mut self.current, Arc::new(table));
        self.spare = Some(Spare { table: former, pending: changes });
        Applied { copied, refused }
    }

    /// Takes the spare table as soon as no reader holds it.
    fn free_spare(&mut self) -> Result<(Table, Vec<PeerChange>), CopyReason> {
        let Spare { mut table, pending } = self.spare.take().ok_or(CopyReason::First)?;
        let started = Instant::now();
        loop {
            match Arc::try_unwrap(table) {
                Ok(table) => return Ok((table, pending)),
                Err(_) if started.elapsed() >= self.reader_timeout => return Err(CopyReason::Held),
                Err(shared) => table = shared,
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_that_finishes_in_time_causes_no_copy() {
        let mut buffers = LeftRightTables::new(100, Duration::from_secs(60));
        buffers.apply(Vec::new());
        let held = buffers.current().clone();
        buffers.apply(Vec::new());
        let (started, go) = std::sync::mpsc::channel();
        let reader = thread::spawn(move || {
            go.recv().unwrap();
            drop(held);
        });
        started.send(()).unwrap();
        assert_eq!(buffers.apply(Vec::new()).copied, None);
        reader.join().unwrap();
    }
}
