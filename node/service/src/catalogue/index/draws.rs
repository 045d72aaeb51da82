//! Registrations for the draws of audits. Random reads of the chain's state would load the whole catalogue into the
//! SDK's trie cache over time.
//!
//! All auditors need the values of one block, which the index has hardly ever reached exactly. So a row stands in
//! only if neither an event nor its end lies between the two blocks.

use std::collections::BTreeMap;

use nsn_primitives::{AccountId, Hash, catalogue::Content};

use super::{Index, Table, View, changes::Changes, indexer::Progress};

/// Maximum number of blocks whose events are read for that.
const MAX_DISTANCE: u32 = 8;

impl Index {
    /// Those of some registrations that are known to be active at the block `at`, with their values there. `None`
    /// if the index cannot tell. Blocks the thread.
    pub(crate) fn active_at(
        &self,
        at: Hash,
        numbers: &[u32],
    ) -> Option<BTreeMap<u32, Content<AccountId>>> {
        let headers = self.0.client.headers();
        let status = Some(self.status()).filter(|status| status.is_complete)?;
        let read = |view: View<'_>| {
            Ok((
                view.get::<Progress>(&Table::Progress.key(&[]))?,
                view.rows(numbers.iter().copied())?,
            ))
        };
        let (saved, rows) = self.read_now(read).ok()?;
        // Progress is saved with each change of a row, and may be newer than the status.
        let saved = saved.filter(|progress| !progress.is_scanning())?;

        let on_best_chain = |hash| {
            let number = headers.number(hash).ok()??;
            (headers.hash(number).ok()? == Some(hash)).then_some(number)
        };
        let indexed = on_best_chain(saved.hash?)?.max(on_best_chain(status.hash?)?);
        let wanted = on_best_chain(at).filter(|block| block.abs_diff(indexed) <= MAX_DISTANCE)?;
        let changed =
            Changes::of_blocks(&self.0.client, indexed.min(wanted) + 1..=indexed.max(wanted))?
                .numbers;

        let contents = rows.into_iter().filter(|row| row.is_active()).map(|row| row.content);
        let unchanged = contents.filter(|it| it.ends > wanted && !changed.contains(&it.number));
        Some(unchanged.map(|content| (content.number, content)).collect())
    }
}
