//! Audits and changes of scores, from the events of finalised blocks.

use std::collections::{BTreeMap, BTreeSet};

use nsn_chain_view::BlockRef;
use nsn_metadata::Event;
use nsn_overview::{AuditLog, Cause, Change, Component, Course};
use nsn_p2p::OverlayKey;
use nsn_primitives::AccountId;
use pallet_reputation_runtime_api as chain;
use serde::{Deserialize, Serialize};

use super::roster::Roster;
use crate::chain::{Client, time::has_recent_block};

/// Maximum number of blocks whose events are read at once. Older ones have no state by default.
const MAX_BLOCKS: u32 = 256;

/// The history of the listed nodes and their accounts. What happened while this node was off is missing.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// Number of the last block that was read.
    block: u32,
    /// By PeerId.
    pub(super) audits: BTreeMap<String, AuditLog>,
    pub(super) courses: BTreeMap<AccountId, Course>,
}

impl History {
    /// Forgets what is not listed any more.
    pub(super) fn retain(&mut self, peer_ids: &BTreeSet<&str>, roster: &Roster) {
        self.audits.retain(|id, _| peer_ids.contains(&**id));
        self.courses.retain(|account, _| roster.addresses.contains_key(account));
    }

    /// Reads the events up to `last`, unless the node is catching up with the chain. Blocks the thread.
    pub(super) fn advance(
        &mut self,
        client: &Client,
        last: BlockRef,
        roster: &Roster,
        now_ms: u64,
    ) {
        if last.number == self.block || !has_recent_block(client) {
            return;
        }

        let first = self.block.max(last.number.saturating_sub(MAX_BLOCKS)).saturating_add(1);
        let read = |number| client.events(number, |event| Entry::of(event, now_ms));
        for entry in (first..=last.number).filter_map(read).flatten() {
            self.record(entry, roster, now_ms);
        }
        self.block = last.number;
    }

    fn record(&mut self, entry: Entry, roster: &Roster, at_ms: u64) {
        match entry {
            Entry::Audit { key, has_passed } => {
                if let Some(member) = roster.members.iter().find(|member| member.key == key) {
                    self.audits.entry(member.peer_id.clone()).or_default().add(has_passed, at_ms);
                }
            }
            Entry::Score { account, change } => {
                if roster.addresses.contains_key(&account) {
                    self.courses.entry(account).or_default().add(change);
                }
            }
        }
    }
}

/// What an event adds to the history.
enum Entry {
    Audit { key: OverlayKey, has_passed: bool },
    Score { account: AccountId, change: Change },
}

impl Entry {
    fn of(event: &Event<'_>, at_ms: u64) -> Result<Option<Self>, nsn_metadata::Error> {
        Ok(match (event.pallet, event.name) {
            ("Audits", "SubjectAudited") => {
                let key = event.field("key")?;
                let outcome: Option<chain::Outcome> = event.field("outcome")?;
                outcome.map(|it| Self::Audit { key, has_passed: it == chain::Outcome::AuditPassed })
            }
            ("Reputation", "ScoreChanged") => Some(Self::Score {
                account: event.field("account")?,
                change: score_change(event, at_ms)?,
            }),
            _ => None,
        })
    }
}

fn score_change(event: &Event<'_>, at_ms: u64) -> Result<Change, nsn_metadata::Error> {
    let component = match event.field("component")? {
        chain::Component::Director => Component::Director,
        chain::Component::Validator => Component::Validator,
        chain::Component::Seeder => Component::Seeder,
    };
    let cause = match event.field("cause")? {
        chain::Cause::Audit => Cause::Audit,
        chain::Cause::Equivocation => Cause::Equivocation,
        chain::Cause::Governance => Cause::Governance,
        chain::Cause::Binding => Cause::Binding,
        chain::Cause::Absence => Cause::Absence,
        chain::Cause::Duty => Cause::Duty,
    };

    Ok(Change {
        at_ms,
        component,
        change: event.field("change")?,
        score: event.field("score")?,
        cause,
        times: 1,
    })
}
