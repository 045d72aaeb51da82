//! Moves the takedowns to the irreversible block. All functions block the thread.
//!
//! The rows follow the settled block, which a reorg may revert. So they only say which ids to look up, and
//! neither a takedown nor its lifting holds before it is irreversible.

use std::{collections::BTreeSet, sync::Arc};

use codec::{Decode, Encode};
use nsn_primitives::{
    AccountId, Hash,
    catalogue::{Content, State},
};
use nsn_relay::{BlobId, ContentId, Takedowns};
use sp_api::ApiError;

use super::{
    Error, Index, Table,
    store::{decode, end_of},
};
use crate::{
    catalogue::read_at,
    chain::{irreversible, storage},
};

type Ids = BTreeSet<[u8; 32]>;

/// The takedowns in the file.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
struct Saved {
    barred: Ids,
    spared: Ids,
}

/// Compares the saved takedowns with the chain while they may differ.
pub(super) struct Review {
    saved: Saved,
    /// Whether the rows may have other takedowns.
    may_differ: bool,
    /// The spared contents are read again until this block is irreversible.
    spared_until: Option<u32>,
    /// The block of the last comparison, unless something has changed since.
    compared_at: Option<Hash>,
}

impl Review {
    /// Reads and publishes the takedowns of an index that has reached `block`.
    pub(super) fn open(index: &Index, block: u32) -> Result<Self, Error> {
        let key = Table::Takedowns.key(&[]);
        let saved = match index.read_now(|view| view.get(&key))? {
            Some(saved) => saved,
            // Those of a file that was replaced just now stay in effect.
            None => {
                let known = Arc::clone(&index.0.takedowns.borrow());
                let [barred, spared] =
                    [&known.barred, &known.spared].map(|ids| ids.iter().map(|id| id.0.0).collect());
                let saved = Saved { barred, spared };
                index.0.store.write(|writer| writer.put(&key, &saved))?;
                saved
            }
        };

        let review = Self { saved, may_differ: true, spared_until: Some(block), compared_at: None };
        review.publish(index);
        Ok(review)
    }

    pub(super) fn expect_spared(&mut self, block: u32) {
        self.spared_until = Some(block);
        self.compared_at = None;
    }

    pub(super) fn expect_barred(&mut self, changed: &[Content<AccountId>]) {
        if changed
            .iter()
            .any(|it| it.state == State::TakenDown || self.saved.barred.contains(&it.id))
        {
            self.may_differ = true;
            self.compared_at = None;
        }
    }

    pub(super) fn advance(&mut self, index: &Index) -> Result<(), Error> {
        let client = &index.0.client;
        let at = irreversible(client);
        let is_due = self.may_differ || self.spared_until.is_some();
        if !is_due || self.compared_at == Some(at.hash) {
            return Ok(());
        }

        let prefix = Table::TakenDown.key(&[]);
        let in_rows: Ids = index.read_now(|view| {
            view.range(&prefix, &end_of(&prefix))?.map(|it| decode(it?.value())).collect()
        })?;
        let mut barred = &in_rows & &self.saved.barred;
        for id in in_rows.symmetric_difference(&self.saved.barred) {
            let content = read_at(client, at.hash, |api, at| api.content(at, *id))?.flatten();
            barred.extend(content.filter(|it| it.state == State::TakenDown).map(|it| it.id));
        }
        let spared = storage::spared(client, at.hash);
        let spared =
            spared.ok_or_else(|| ApiError::Application("the finalised state is missing".into()))?;

        self.save(index, Saved { barred, spared: spared.into_iter().collect() })?;
        self.may_differ = self.saved.barred != in_rows;
        self.spared_until.take_if(|block| *block <= at.number);
        self.compared_at = Some(at.hash);
        Ok(())
    }

    fn save(&mut self, index: &Index, new: Saved) -> Result<(), Error> {
        if new == self.saved {
            return Ok(());
        }

        let ended = &(&self.saved.barred | &self.saved.spared) - &(&new.barred | &new.spared);
        index.0.store.write(|writer| {
            ended.iter().try_for_each(|id| writer.remove(&Table::Manifests.key(&[id])))?;
            writer.put(&Table::Takedowns.key(&[]), &new)
        })?;
        self.saved = new;
        self.publish(index);
        Ok(())
    }

    fn publish(&self, index: &Index) {
        let typed = |ids: &Ids| ids.iter().map(|id| ContentId(BlobId(*id))).collect();
        index.0.takedowns.send_replace(Arc::new(Takedowns {
            barred: typed(&self.saved.barred),
            spared: typed(&self.saved.spared),
            is_incomplete: !index.status().is_complete,
        }));
    }
}
