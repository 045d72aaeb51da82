//! A registration in the index. All keys that lead to a row follow from the row, and change together with it.

use codec::{Decode, Encode};
use nsn_overview::CopyState;
use nsn_primitives::{
    AccountId,
    catalogue::{Content, State},
};

use super::{Error, Table, View, Writer};

/// What the index knows of a registration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Row {
    pub(crate) content: Content<AccountId>,
    /// Name of the link that leads to it, or has last done so.
    pub(super) link: Option<Vec<u8>>,
    /// The folded title under which pages list it; `None` if they do not.
    pub(super) title: Option<String>,
    /// Block at which an ended or retired one is read again. The chain removes it without an event.
    pub(super) expires: Option<u32>,
    pub(crate) copies: CopyCount,
}

/// What the storage nodes have said about a registration, and what follows from that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CopyCount {
    /// The last answers of its responsible nodes, and of others that have some of it.
    pub(crate) answers: Vec<Answer>,
    /// Since when a whole copy is known to have existed, in milliseconds since 1970.
    pub(crate) whole_ms: Option<u64>,
    /// When a part last grew before that.
    pub(crate) grown_ms: Option<u64>,
    pub(crate) state: CopyState,
    /// Number of working storage nodes that have all of it.
    pub(crate) available: u8,
    /// Whether the front page leaves it out, since no storage node has it.
    pub(crate) is_absent: bool,
}

/// How much of a content a storage node says that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Answer {
    /// Index of the storage node.
    pub(crate) node: u32,
    /// From 0 to [`WHOLE`](nsn_relay::wire::WHOLE).
    pub(crate) share: u8,
    /// Whether the node has been down, or has left a request unanswered, since.
    pub(crate) is_stale: bool,
}

/// What a row adds to the index beside itself.
#[derive(PartialEq, Eq)]
enum Derived {
    Entry {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    /// One in the counter with this key.
    Count(Vec<u8>),
}

/// A position in an order by block and number.
pub(super) fn position(block: u32, number: u32) -> u64 {
    u64::from(block) << u32::BITS | u64::from(number)
}

pub(super) fn row_key(number: u32) -> Vec<u8> {
    Table::Rows.key(&[&number.to_be_bytes()])
}

/// The beginning of the keys of a link's rows.
pub(super) fn link_prefix(account: &AccountId, name: &[u8]) -> Vec<u8> {
    Table::Links.key(&[account.as_ref(), &name.encode()])
}

impl Row {
    pub(crate) fn is_active(&self) -> bool {
        self.content.state == State::Active
    }

    /// Its position in the order of the ends.
    pub(crate) fn end_position(&self) -> u64 {
        position(self.content.ends, self.content.number)
    }

    /// Its position in the order of the lists, oldest first.
    pub(super) fn list_position(&self) -> u64 {
        position(self.content.registered, self.content.number)
    }

    fn derived(&self) -> Vec<Derived> {
        let marker = |key| Derived::Entry { key, value: Vec::new() };
        let publisher: &[u8] = self.content.publisher.as_ref();
        let number = self.content.number.to_be_bytes();
        let by_end = self.end_position().to_be_bytes();
        let mut all = vec![marker(Table::Publishers.key(&[publisher, &by_end]))];

        if let Some(name) = &self.link {
            all.push(marker(
                [link_prefix(&self.content.publisher, name).as_slice(), &number].concat(),
            ));
        }
        if let Some(title) = &self.title {
            let by_age = self.list_position().to_be_bytes();
            let keys = [
                Table::Titles.key(&[&by_age]),
                Table::TitlesOfPublisher.key(&[publisher, &by_age]),
            ];
            all.extend(keys.map(|key| Derived::Entry { key, value: title.clone().into() }));
            all.extend((!self.copies.is_absent).then(|| marker(Table::FrontPage.key(&[&by_age]))));
        }
        if let Some(block) = self.expires {
            all.push(marker(Table::Expiring.key(&[&block.to_be_bytes(), &number])));
        }
        if self.content.state == State::TakenDown {
            all.push(Derived::Entry {
                key: Table::TakenDown.key(&[&number]),
                value: self.content.id.into(),
            });
        }
        if self.is_active() {
            all.push(marker(Table::Lengths.key(&[&self.content.bytes.to_be_bytes(), &number])));
            all.push(marker(Table::Ends.key(&[&by_end])));
            all.push(Derived::Count(Table::EndCounts.key(&[&self.content.ends.to_be_bytes()])));
        }

        let CopyCount { state, available, .. } = self.copies;
        if self.is_active() && state != CopyState::Complete {
            // The others are in the order of their numbers, so that the newest are found.
            let rank = if state == CopyState::Lacking { available } else { 0 };
            all.push(marker(Table::CopyStates.key(&[&[state as u8, rank], &number])));
            all.push(Derived::Count(Table::CopyStateCounts.key(&[&[state as u8]])));
        }
        all
    }
}

impl View<'_> {
    pub(crate) fn row(self, number: u32) -> Result<Option<Row>, Error> {
        self.get(&row_key(number))
    }

    /// Those of these rows that exist.
    pub(crate) fn rows(self, numbers: impl IntoIterator<Item = u32>) -> Result<Vec<Row>, Error> {
        numbers.into_iter().filter_map(|number| self.row(number).transpose()).collect()
    }
}

impl Writer<'_> {
    /// Replaces the count of a row that was read in this transaction.
    pub(crate) fn set_copies(&mut self, row: &Row, copies: CopyCount) -> Result<(), Error> {
        self.replace(row.content.number, Some(row), Some(&Row { copies, ..row.clone() }))
    }

    /// Replaces, adds or removes a row. `old` is what the index has now.
    pub(super) fn replace(
        &mut self,
        number: u32,
        old: Option<&Row>,
        new: Option<&Row>,
    ) -> Result<(), Error> {
        if old == new {
            return Ok(());
        }
        let before = old.map(Row::derived).unwrap_or_default();
        let after = new.map(Row::derived).unwrap_or_default();

        for gone in before.iter().filter(|it| !after.contains(it)) {
            match gone {
                Derived::Entry { key, .. } => self.remove(key)?,
                Derived::Count(key) => self.count(key, -1)?,
            }
        }
        for added in after.iter().filter(|it| !before.contains(it)) {
            match added {
                Derived::Entry { key, value } => self.put_bytes(key, value)?,
                Derived::Count(key) => self.count(key, 1)?,
            }
        }

        match new {
            Some(row) => self.put(&row_key(number), row),
            None => self.remove(&row_key(number)),
        }
    }

    fn count(&mut self, key: &[u8], change: i32) -> Result<(), Error> {
        match self.view().get::<u32>(key)?.unwrap_or(0).saturating_add_signed(change) {
            0 => self.remove(key),
            count => self.put(key, &count),
        }
    }
}
