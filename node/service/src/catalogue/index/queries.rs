//! Rows by publisher, by end, and by the state of their copies. Each costs as much as it returns.

use nsn_overview::CopyState;
use nsn_primitives::AccountId;

use super::{
    Error, Row, Table, View,
    row::row_key,
    store::{decode, end_of},
};

fn state_prefix(state: CopyState) -> Vec<u8> {
    Table::CopyStates.key(&[&[state as u8]])
}

impl View<'_> {
    /// At most `limit` rows of an account after a [position](Row::end_position).
    pub(crate) fn by_publisher(
        self,
        account: &AccountId,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Vec<Row>, Error> {
        let prefix = Table::Publishers.key(&[account.as_ref()]);
        let first = after.map_or(0, |position| position.saturating_add(1));
        let first = [prefix.as_slice(), &first.to_be_bytes()].concat();
        self.rows(self.numbers(&first, &end_of(&prefix), limit)?)
    }

    /// At most `limit` rows from the number `first` up to, but without, `end`.
    pub(crate) fn by_number(self, first: u32, end: u32, limit: usize) -> Result<Vec<Row>, Error> {
        self.range(&row_key(first), &row_key(end))?
            .take(limit)
            .map(|it| decode(it?.value()))
            .collect()
    }

    /// The oldest `limit` active rows with this many bytes.
    pub(crate) fn by_length(self, bytes: u64, limit: usize) -> Result<Vec<Row>, Error> {
        let prefix = Table::Lengths.key(&[&bytes.to_be_bytes()]);
        self.rows(self.numbers(&prefix, &end_of(&prefix), limit)?)
    }

    /// The number of active rows that end until `block`.
    pub(crate) fn count_ending(self, block: u32) -> Result<u32, Error> {
        let end = end_of(&Table::EndCounts.key(&[&block.to_be_bytes()]));
        self.range(&Table::EndCounts.key(&[]), &end)?.map(|it| decode::<u32>(it?.value())).sum()
    }

    /// The `limit` active rows that end first.
    pub(crate) fn first_ending(self, limit: usize) -> Result<Vec<Row>, Error> {
        let prefix = Table::Ends.key(&[]);
        self.rows(self.numbers(&prefix, &end_of(&prefix), limit)?)
    }

    /// The number of active rows in a state other than [`CopyState::Complete`].
    pub(crate) fn count_in(self, state: CopyState) -> Result<u32, Error> {
        Ok(self.get(&Table::CopyStateCounts.key(&[&[state as u8]]))?.unwrap_or(0))
    }

    /// At most `limit` rows that are lost or lack copies, those with the fewest first.
    pub(crate) fn worst(self, limit: usize) -> Result<Vec<Row>, Error> {
        let end = end_of(&state_prefix(CopyState::Lacking));
        self.rows(self.numbers(&state_prefix(CopyState::Lost), &end, limit)?)
    }

    /// The numbers of the newest `limit` rows that are arriving, or of those that are unknown.
    pub(crate) fn newest_in(self, state: CopyState, limit: usize) -> Result<Vec<u32>, Error> {
        let prefix = state_prefix(state);
        self.range(&prefix, &end_of(&prefix))?
            .rev()
            .take(limit)
            .map(|it| Ok(it?.number()))
            .collect()
    }

    /// The numbers of the next `limit` rows that are lost, lacking, arriving or unknown. `cursor` is empty at first,
    /// and again after the last one.
    pub(crate) fn next_deficient(
        self,
        cursor: &mut Vec<u8>,
        limit: usize,
    ) -> Result<Vec<u32>, Error> {
        let first = std::mem::take(cursor).max(state_prefix(CopyState::Lost));
        let mut entries = self.range(&first, &end_of(&state_prefix(CopyState::Unknown)))?;

        let numbers = entries.by_ref().take(limit).map(|it| Ok(it?.number())).collect();
        if let Some(next) = entries.next() {
            *cursor = next?.key().to_vec();
        }
        numbers
    }
}
