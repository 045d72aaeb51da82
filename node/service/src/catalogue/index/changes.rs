//! Which rows new blocks have changed. Their values come from the state, so naming one twice is harmless.

use std::{collections::BTreeSet, ops::RangeInclusive};

use nsn_metadata::Event;
use nsn_primitives::{AccountId, Hash, catalogue::LinkChanges};

use super::{Error, Table, View, row::link_prefix, store::end_of};
use crate::chain::{Client, storage};

/// What has to be read again.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) numbers: BTreeSet<u32>,
    /// One entry for each change of a link. All versions of its film are read again.
    links: Vec<LinkId>,
    pub(super) has_spared: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LinkId {
    account: AccountId,
    name: Vec<u8>,
}

/// What an event says.
enum Change {
    Content(u32),
    Link {
        link: LinkId,
        number: u32,
    },
    Spared,
    /// A migration may change any row.
    Runtime,
}

fn change_of(event: &Event<'_>) -> Result<Option<Change>, nsn_metadata::Error> {
    Ok(Some(match (event.pallet, event.name) {
        (
            "Catalogue",
            "ContentPublished" | "ContentRenewed" | "ContentRetired" | "ContentTakenDown"
            | "CopiesRaised",
        ) => Change::Content(event.field("number")?),
        ("Catalogue", "LinkChanged") => {
            let link = LinkId { account: event.field("account")?, name: event.field("name")? };
            Change::Link { link, number: event.field("number")? }
        }
        ("Catalogue", "ContentSpared") => Change::Spared,
        ("System", "CodeUpdated") => Change::Runtime,
        _ => return Ok(None),
    }))
}

impl Changes {
    /// What the events of some blocks say; `None` if they are gone, or the runtime was replaced.
    pub(super) fn of_blocks(client: &Client, blocks: RangeInclusive<u32>) -> Option<Self> {
        let mut changes = Self::default();
        for block in blocks {
            for change in client.events(block, change_of)? {
                match change {
                    Change::Content(number) => changes.numbers.extend([number]),
                    Change::Link { link, number } => {
                        changes.links.push(link);
                        changes.numbers.insert(number);
                    }
                    Change::Spared => changes.has_spared = true,
                    Change::Runtime => return None,
                }
            }
        }
        Some(changes)
    }

    /// Adds the links that have changed since `revision` without an event, as all do before `spec_version` 7.
    /// Returns false if the log and the state of block `at` do not tell which ones these are.
    pub(super) fn add_logged(
        &mut self,
        log: &LinkChanges,
        revision: u32,
        view: View<'_>,
        client: &Client,
        at: Hash,
    ) -> Result<bool, Error> {
        let count = log.revision.wrapping_sub(revision) as usize;
        if count == self.links.len() {
            return Ok(true);
        }

        let numbers: BTreeSet<u32> = log.numbers.iter().rev().take(count).copied().collect();
        let contents = client.chain.contents(at, numbers.iter().copied().collect())?;
        if log.numbers.len() < count || contents.len() < numbers.len() {
            return Ok(false);
        }

        // A row that the log names twice may have had any link of its account in between.
        if numbers.len() < count {
            for account in BTreeSet::from_iter(contents.iter().map(|it| &it.publisher)) {
                let prefix = Table::Links.key(&[account.as_ref()]);
                self.numbers.extend(view.numbers(&prefix, &end_of(&prefix), usize::MAX)?);
            }
        }
        for content in contents {
            let before = view.row(content.number)?.and_then(|row| row.link);
            let names = before.into_iter().chain(storage::link_name(client, at, content.number));
            self.links
                .extend(names.map(|name| LinkId { account: content.publisher.clone(), name }));
            self.numbers.insert(content.number);
        }
        Ok(true)
    }

    /// Adds the rows to which the changed links have led before.
    pub(super) fn add_versions(&mut self, view: View<'_>) -> Result<(), Error> {
        for LinkId { account, name } in BTreeSet::from_iter(&self.links) {
            let prefix = link_prefix(account, name);
            self.numbers.extend(view.numbers(&prefix, &end_of(&prefix), usize::MAX)?);
        }
        Ok(())
    }
}
