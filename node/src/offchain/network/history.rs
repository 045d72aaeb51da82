//! Audits and changes of scores, from the events of finalised blocks.

use std::collections::{BTreeMap, BTreeSet};

use nsn_chain_view::BlockRef;
use nsn_overview::{AuditLog, Cause, Change, Component, Course};
use nsn_runtime::{AccountId, RuntimeEvent};
use pallet_reputation_runtime_api as chain;
use serde::{Deserialize, Serialize};

use super::roster::Roster;
use crate::{
    client::{self, Client},
    offchain::catalogue::has_caught_up,
};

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
        if last.number == self.block || !has_caught_up(client) {
            return;
        }

        let first = self.block.max(last.number.saturating_sub(MAX_BLOCKS)).saturating_add(1);
        for event in (first..=last.number).filter_map(|it| client::events(client, it)).flatten() {
            self.record(event, roster, now_ms);
        }
        self.block = last.number;
    }

    fn record(&mut self, event: RuntimeEvent, roster: &Roster, at_ms: u64) {
        use pallet_audits::Event::SubjectAudited;
        use pallet_reputation::Event::ScoreChanged;

        match event {
            RuntimeEvent::Audits(SubjectAudited { key, outcome: Some(outcome), .. }) => {
                if let Some(member) = roster.members.iter().find(|member| member.key == key) {
                    let log = self.audits.entry(member.peer_id.clone()).or_default();
                    log.add(outcome == chain::Outcome::AuditPassed, at_ms);
                }
            }
            RuntimeEvent::Reputation(ScoreChanged { account, component, change, score, cause })
                if roster.addresses.contains_key(&account) =>
            {
                let component = match component {
                    chain::Component::Director => Component::Director,
                    chain::Component::Validator => Component::Validator,
                    chain::Component::Seeder => Component::Seeder,
                };
                let cause = match cause {
                    chain::Cause::Audit => Cause::Audit,
                    chain::Cause::Equivocation => Cause::Equivocation,
                    chain::Cause::Governance => Cause::Governance,
                    chain::Cause::Binding => Cause::Binding,
                    chain::Cause::Absence => Cause::Absence,
                    chain::Cause::Duty => Cause::Duty,
                };
                let change = Change { at_ms, component, change, score, cause, times: 1 };
                self.courses.entry(account).or_default().add(change);
            }
            _ => {}
        }
    }
}
