//! Connects the overview with the census and the index. All functions block the thread.

use std::{collections::HashMap, sync::Arc};

use nsn_chain_view::BlockRef;
use nsn_overview::{
    Copies, CopyState, EndingFilm, EndingRent, MissingCopies, State, WARNING_WEEKS,
};
use nsn_relay::BlobId;

use super::{
    Knowledge, Service,
    census::{Census, Conditions, Situation},
    roster::Relation,
};
use crate::{
    catalogue::{
        index::{Error, Row, Table, View},
        text,
    },
    chain::time::Calendar,
};

/// Maximum number of contents in each list of the overview.
const MAX_LISTED: usize = 20;

impl Service {
    /// Gives the census the storage nodes, and what the survey has found about them.
    pub(super) fn update_situation(&self, known: &Knowledge, census: &Census) {
        let nodes = self.catalogue.nodes();
        if nodes.block == BlockRef::NONE {
            return;
        }

        // A node that was down before a restart stays so until it is asked. Otherwise all rows would change twice.
        let saved =
            || self.catalogue.index.read_now(|view| view.get(&Table::Judged.key(&[]))).ok()?;
        let last = census.situation.borrow().as_ref().map(|it| it.conditions.clone());
        let last: Conditions = last.or_else(saved).unwrap_or_default();

        let members: HashMap<_, _> = known.roster.members.iter().map(|it| (it.key, it)).collect();
        let mut situation = Situation { nodes: nodes.clone(), ..Situation::default() };
        situation.conditions.revision = nodes.summary.nodes_revision;
        situation.peers.clone_from(&nodes.view.peers);
        for node in nodes.retired() {
            // Its films may take longer than the grace period to reach other nodes.
            let serving = members.get(&node.key).filter(|it| known.survey.state(it) == State::Up);
            if let Some(member) = serving {
                situation.peers.insert(node.index, member.peer);
                situation.leaving.insert(node.index);
            } else if !situation.peers.contains_key(&node.index) {
                situation.conditions.down.insert(node.index);
            }
        }

        for node in nodes.list.iter().filter(|node| situation.peers.contains_key(&node.index)) {
            let member = members.get(&node.key);
            let is_down = member.is_some_and(|member| match known.survey.state(member) {
                State::Unknown => last.down.contains(&node.index),
                state => state.is_down(),
            });

            if self.survey_every.is_zero()
                && member.is_none_or(|it| it.relation == Relation::Stranger)
            {
                situation.excluded.insert(node.index);
            } else if is_down {
                situation.conditions.down.insert(node.index);
            }
        }
        census.situation.send_replace(Some(Arc::new(situation)));
    }

    pub(super) fn missing_copies(&self, census: &Census) -> MissingCopies {
        let index = &self.catalogue.index;
        let situation = census.situation.borrow().clone();
        if situation.as_ref().is_some_and(|it| it.nodes.summary.next_number == 0) {
            return MissingCopies::default();
        }

        let counted_ms = *census.counted_ms.borrow();
        let is_counted = counted_ms.is_some() && index.status().is_complete;
        let read = |view: View<'_>| {
            let judged: Option<Conditions> = view.get(&Table::Judged.key(&[]))?;
            let is_judged =
                situation.zip(judged).is_some_and(|(now, judged)| now.conditions == judged);
            let lost = view.count_in(CopyState::Lost)?;
            let unknown = view.count_in(CopyState::Unknown)?;
            Ok(MissingCopies {
                count: view.count_in(CopyState::Lacking)?.saturating_add(lost),
                worst: view.worst(MAX_LISTED)?.iter().map(copies_of).collect(),
                is_incomplete: !is_counted || !is_judged || unknown > 0,
                lost,
                arriving: view.count_in(CopyState::Arriving)?,
                undelivered: view.count_in(CopyState::Undelivered)?,
                unknown,
                counted_ms,
            })
        };
        index
            .read_now(read)
            .unwrap_or(MissingCopies { is_incomplete: true, ..MissingCopies::default() })
    }

    pub(super) fn ending_rent(&self, block: BlockRef) -> Result<EndingRent, Error> {
        let week = self.catalogue.nodes().summary.week;
        let calendar = Calendar::new(&self.client);
        let film = |Row { content, .. }| EndingFilm {
            content_id: BlobId(content.id).to_string(),
            title: text(&content.title),
            publisher: content.publisher.to_string(),
            ends_ms: calendar.time(content.ends),
        };

        self.catalogue.index.read_now(|view| {
            let count =
                view.count_ending(block.number.saturating_add(week.saturating_mul(WARNING_WEEKS)))?;
            let first = view.first_ending(MAX_LISTED.min(count as usize))?;
            Ok(EndingRent { count, first: first.into_iter().map(film).collect() })
        })
    }
}

fn copies_of(row: &Row) -> Copies {
    Copies {
        content_id: BlobId(row.content.id).to_string(),
        title: text(&row.content.title),
        available: row.copies.available,
        paid: row.content.copies,
        state: row.copies.state,
    }
}
