//! Moves the rows to the settled block. All functions block the thread.
//!
//! Every gap has one cure. After a warp sync, pruned events, a new runtime or a reverted block, a scan reads all
//! registrations again, newest first, each page at the block of its step. The old rows answer meanwhile. Rows and
//! progress are committed together, so a scan goes on after a restart.

use std::collections::{BTreeMap, BTreeSet};

use codec::{Decode, Encode};
use nsn_chain_view::BlockRef;
use nsn_primitives::{
    AccountId, Hash,
    catalogue::{Content, Link, MAX_PAGE, State},
};
use nsn_relay::content::PRIVATE_TYPE;

use super::{
    CopyCount, Error, Index, Row, Status, Table, View, Writer, changes::Changes, row::row_key,
    store::end_of, takedowns::Review,
};
use crate::{
    catalogue::{read_at, registered, text},
    chain::{Client, settled, storage, time::has_caught_up},
};

/// Registrations that are read at once. Tests have few, and still need scans of several steps.
const PAGE: u32 = if cfg!(test) { 3 } else { MAX_PAGE };

/// Maximum numbers of blocks and of changed rows in one step. More are a gap.
const MAX_BLOCKS: u32 = 4_096;
const MAX_CHANGED: usize = 20_000;

/// Blocks after which the progress is saved although no row has changed.
const SAVE_BLOCKS: u32 = 32;

/// Number of weeks after its end for which the chain lists a content.
const KEPT_WEEKS: u32 = 4;

const DAYS_PER_WEEK: u32 = 7;

/// How far the chain was read.
#[derive(Clone, Copy, Default, Encode, Decode)]
pub(super) struct Progress {
    block: u32,
    /// `None` before the first step.
    pub(super) hash: Option<Hash>,
    next_number: u32,
    link_revision: u32,
    /// Length of a week in blocks; 0 if the runtime has no catalogue.
    week: u32,
    /// The running scan goes on with the registrations below this number.
    scan_before: Option<u32>,
    /// Whether a scan begins when no other one runs.
    needs_scan: bool,
}

impl Progress {
    pub(super) fn is_scanning(&self) -> bool {
        self.needs_scan || self.scan_before.is_some()
    }
}

/// New values by number; `None` for a row that the chain does not have.
type Updates = BTreeMap<u32, Option<Row>>;

pub(super) struct Indexer {
    index: Index,
    progress: Progress,
    /// The block of the progress in the file.
    saved_block: u32,
    review: Review,
}

impl Indexer {
    pub(super) fn open(index: Index) -> Result<Self, Error> {
        index.0.store.open()?;
        let progress: Progress =
            index.read_now(|view| view.get(&Table::Progress.key(&[])))?.unwrap_or_default();
        let review = Review::open(&index, progress.block)?;
        Ok(Self { index, progress, saved_block: progress.block, review })
    }

    fn client(&self) -> &Client {
        &self.index.0.client
    }

    /// Takes a step, and returns whether more is to do.
    pub(super) fn step(&mut self) -> Result<bool, Error> {
        // An old state would lift takedowns, and each step through old blocks would ask for a new scan.
        let has_caught_up = has_caught_up(self.client());
        let mut has_more = false;
        if has_caught_up {
            has_more = self.advance(settled(self.client()))?;
            self.review.advance(&self.index)?;
        }

        self.index.set_status(Status {
            block: self.progress.block,
            hash: self.progress.hash,
            next_number: self.progress.next_number,
            is_complete: has_caught_up && !self.progress.is_scanning(),
        });
        Ok(has_more)
    }

    fn advance(&mut self, at: BlockRef) -> Result<bool, Error> {
        let mut next = self.progress;
        let mut numbers = BTreeSet::new();
        if next.hash != Some(at.hash) {
            let changes = self.index.read_now(|view| self.follow(view, at, &mut next))?;
            next.needs_scan |= changes.is_none();
            if changes.as_ref().is_none_or(|it| it.has_spared) {
                self.review.expect_spared(at.number);
            }
            numbers = changes.unwrap_or_default().numbers;
        }

        let due = self.index.read_now(|view| due_rows(view, at.number))?;
        let has_more_due = due.len() >= PAGE as usize;
        numbers.extend(due);

        let was_scanning = next.is_scanning();
        let mut updates: Updates = numbers.iter().map(|number| (*number, None)).collect();
        let mut contents =
            if was_scanning { self.scan_page(at, &mut next, &mut updates)? } else { Vec::new() };
        for page in Vec::from_iter(numbers).chunks(PAGE as usize) {
            let found = read_at(self.client(), at.hash, |api, at| api.contents(at, page.to_vec()))?;
            contents.extend(found.unwrap_or_default());
        }
        for page in contents.chunks(PAGE as usize) {
            let rows = self.rows_of(page, at, next.week)?;
            updates.extend(rows.into_iter().map(|row| (row.content.number, Some(row))));
        }

        if was_scanning
            || !updates.is_empty()
            || next.block.abs_diff(self.saved_block) >= SAVE_BLOCKS
        {
            self.commit(updates, next, was_scanning)?;
        }
        self.progress = next;
        Ok(has_more_due || next.is_scanning())
    }

    /// Moves `next` to the block `at`, and returns what has changed on the way; `None` after a gap.
    fn follow(
        &self,
        view: View<'_>,
        at: BlockRef,
        next: &mut Progress,
    ) -> Result<Option<Changes>, Error> {
        let client = self.client();
        let known = *next;
        let summary = read_at(client, at.hash, |api, at| api.summary(at))?.unwrap_or_default();
        let log = client.chain.link_changes(at.hash)?;
        *next = Progress {
            block: at.number,
            hash: Some(at.hash),
            next_number: summary.next_number,
            link_revision: log.revision,
            week: summary.week,
            ..known
        };

        let is_ancestor =
            known.hash.is_some() && client.headers().hash(known.block).ok() == Some(known.hash);
        let is_near = at.number.checked_sub(known.block).is_some_and(|blocks| blocks <= MAX_BLOCKS);
        let changes = (is_ancestor && is_near)
            .then(|| Changes::of_blocks(client, known.block + 1..=at.number));
        let Some(mut changes) = changes.flatten() else { return Ok(None) };

        let has_links = changes.add_logged(&log, known.link_revision, view, client, at.hash)?;
        changes.add_versions(view)?;
        // Root can write to the state without an event.
        let has_new_rows =
            (known.next_number..summary.next_number).all(|it| changes.numbers.contains(&it));
        Ok((has_links && has_new_rows && changes.numbers.len() <= MAX_CHANGED).then_some(changes))
    }

    /// Reads the next page of the scan, and marks all rows in its range as gone.
    fn scan_page(
        &self,
        at: BlockRef,
        next: &mut Progress,
        updates: &mut Updates,
    ) -> Result<Vec<Content<AccountId>>, Error> {
        let before = next.scan_before;
        let page = read_at(self.client(), at.hash, |api, at| api.newest(at, before, PAGE))?
            .unwrap_or_default();
        next.needs_scan &= before.is_some();
        next.scan_before =
            page.last().filter(|_| page.len() == PAGE as usize).map(|last| last.number);

        let first = row_key(next.scan_before.unwrap_or(0));
        let end = row_key(before.unwrap_or(u32::MAX));
        let known = self.index.read_now(|view| view.numbers(&first, &end, usize::MAX))?;
        updates.extend(known.into_iter().map(|number| (number, None)));
        Ok(page)
    }

    fn rows_of(
        &self,
        contents: &[Content<AccountId>],
        at: BlockRef,
        week: u32,
    ) -> Result<Vec<Row>, Error> {
        let client = self.client();
        let named = |content: &Content<_>| {
            Some((content.number, storage::link_name(client, at.hash, content.number)?))
        };
        let names: BTreeMap<u32, Vec<u8>> = contents.iter().filter_map(named).collect();
        // This also fails if the names are missing because the state has just been pruned.
        let links = client.chain.links_of(at.hash, names.keys().copied().collect())?;
        let links: BTreeMap<u32, Option<Link>> = names.keys().copied().zip(links).collect();

        let row = |content: &Content<AccountId>| Row {
            link: names.get(&content.number).cloned(),
            title: listed_title(content, links.get(&content.number).and_then(Option::as_ref)),
            expires: expiry(content, at.number, week),
            copies: CopyCount::default(),
            content: content.clone(),
        };
        Ok(contents.iter().map(row).collect())
    }

    fn commit(
        &mut self,
        updates: Updates,
        next: Progress,
        was_scanning: bool,
    ) -> Result<(), Error> {
        let changed = self.index.0.store.write(|writer| {
            let changed = apply(writer, updates)?;
            if was_scanning && writer.has_changed() {
                // The census would take hours to reach that many new rows by asking.
                writer.remove(&Table::Judged.key(&[]))?;
            }
            writer.put(&Table::Progress.key(&[]), &next)?;
            Ok(changed)
        })?;
        self.saved_block = next.block;

        self.review.expect_barred(&changed);
        if !changed.is_empty() {
            // Fails if no service subscribes.
            let _ = self.index.0.changes.send(changed.into_iter().map(registered).collect());
        }
        Ok(())
    }
}

/// Rows that may have changed by time alone until `block`: a page of those that end, and one of those that expire.
fn due_rows(view: View<'_>, block: u32) -> Result<Vec<u32>, Error> {
    let due = |table: Table| {
        view.numbers(&table.key(&[]), &end_of(&table.key(&[&block.to_be_bytes()])), PAGE as usize)
    };
    Ok([due(Table::Ends)?, due(Table::Expiring)?].concat())
}

/// Writes rows, and returns the registrations that have changed.
fn apply(writer: &mut Writer<'_>, updates: Updates) -> Result<Vec<Content<AccountId>>, Error> {
    let mut changed = Vec::new();
    for (number, mut new) in updates {
        let old = writer.view().row(number)?;
        if let (Some(old), Some(new)) = (&old, &mut new)
            && old.content.id == new.content.id
        {
            // After an end, or for more copies, the storage nodes have to be asked again.
            let is_valid = new.is_active() && old.content.copies == new.content.copies;
            new.copies = match is_valid {
                true => old.copies.clone(),
                false => CopyCount { whole_ms: old.copies.whole_ms, ..CopyCount::default() },
            };
        }
        writer.replace(number, old.as_ref(), new.as_ref())?;

        let [old, new] = [old, new].map(|row| row.map(|row| row.content));
        if old != new {
            // After a reverted block, another content may have this number.
            changed.extend(old.filter(|old| new.as_ref().is_none_or(|new| new.id != old.id)));
            changed.extend(new);
        }
    }
    Ok(changed)
}

/// The title under which pages list a content: that of its link, or else its own.
fn listed_title(content: &Content<AccountId>, link: Option<&Link>) -> Option<String> {
    let is_replaced = link.is_some_and(|link| link.target.content != content.id);
    let is_private = content.media_type.starts_with(PRIVATE_TYPE.as_bytes());
    let title = link.map_or(&content.title, |link| &link.target.title);

    let is_listed =
        content.state == State::Active && !is_replaced && !is_private && !title.is_empty();
    is_listed.then(|| nsn_http::fold(&text(title)))
}

/// When to look whether the chain has removed a content: daily, from the time at which it may.
fn expiry(content: &Content<AccountId>, block: u32, week: u32) -> Option<u32> {
    let day = (week / DAYS_PER_WEEK).max(1);
    let tomorrow = (block / day).saturating_add(1).saturating_mul(day);
    let removable = content.ends.saturating_add(week.saturating_mul(KEPT_WEEKS));
    matches!(content.state, State::Ended | State::Retired).then_some(removable.max(tomorrow))
}
