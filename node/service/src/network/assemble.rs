//! Joins what the chain and the nodes have said into an overview.

use std::collections::{BTreeMap, HashMap};

use nsn_base::clock::unix_ms;
use nsn_chain_view::BlockRef;
use nsn_overview::{Account, MissingCopies, Node, Overview, Role, State};
use nsn_primitives::{AccountId, api::is_authoring, catalogue::StorageNode};
use pallet_reputation_runtime_api::Scores;

use super::{
    Knowledge, Service,
    roster::{Member, Relation},
};
use crate::chain::{storage, time::halt};

impl Service {
    /// Blocks the thread.
    pub(super) fn assemble(
        &self,
        known: &Knowledge,
        block: BlockRef,
        missing_copies: MissingCopies,
    ) -> Overview {
        let roster = &known.roster;
        let made_ms = unix_ms();
        let storage = self.catalogue.nodes().list;
        let storage: HashMap<_, _> = storage.iter().map(|node| (node.key, node)).collect();
        let node =
            |it: &Member| self.describe(it, storage.get(&it.key).copied(), known, block, made_ms);
        let nodes: Vec<Node> = roster.members.iter().map(node).collect();

        let silent = self.silent_validators.borrow().clone();
        let validators = roster.version.validators.iter();
        Overview {
            chain: self.chain_name.clone(),
            block: block.number,
            made_ms,
            bound: roster.version.bound,
            own_account: nodes.iter().find(|node| node.is_self).map(|node| node.account.clone()),
            validators: validators.filter_map(|it| roster.addresses.get(it).cloned()).collect(),
            validators_down: self.count_validators_down(
                known,
                &nodes,
                silent.as_deref().unwrap_or_default(),
            ),
            silent_validators: silent
                .map(|accounts| accounts.iter().map(ToString::to_string).collect()),
            nodes,
            accounts: self.accounts(known, block),
            missing_copies,
            ending_rent: self.ending_rent(block).unwrap_or_default(),
            halt: halt(&self.client, made_ms),
        }
    }

    /// Counts the validators that are `silent` or make no blocks. On a chain that does not record blocks, it counts those whose
    /// nodes are all unreachable. `nodes` are in the order of the roster.
    fn count_validators_down(
        &self,
        known: &Knowledge,
        nodes: &[Node],
        silent: &[AccountId],
    ) -> usize {
        let client = &self.client;
        let info = client.headers().info();
        let validators = &known.roster.version.validators;

        let is_down = |account: &&AccountId| {
            if let Some(authored) = storage::last_authored(client, info.best_hash, account) {
                return !is_authoring(authored, info.best_number, validators.len());
            }
            let members = known.roster.members.iter().zip(nodes);
            let mut own = members
                .filter(|(it, node)| {
                    it.account == **account && node.roles.contains(&Role::Validator)
                })
                .peekable();
            own.peek().is_some() && own.all(|(it, _)| known.survey.state(it) == State::Unreachable)
        };
        validators.iter().filter(|account| silent.contains(account) || is_down(account)).count()
    }

    fn describe(
        &self,
        member: &Member,
        storage: Option<&StorageNode<AccountId>>,
        known: &Knowledge,
        block: BlockRef,
        now_ms: u64,
    ) -> Node {
        let observed = known.survey.get(member);
        let services = observed.and_then(|it| it.services.clone()).unwrap_or_default();
        let is_paused = storage.is_some_and(|node| node.dropped);
        let is_storage = is_paused || storage.is_some_and(|node| node.until.is_none());
        let is_validator = known.roster.version.validators.contains(&member.account)
            && !observed.is_some_and(|it| it.is_full_node);
        let roles = [
            is_validator.then_some(Role::Validator),
            is_storage.then_some(Role::Storage),
            (services.is_super_node && !is_storage).then_some(Role::SuperNode),
            services.is_relay.then_some(Role::Relay),
        ];

        let answered = known.survey.state(member);
        let state = match self.view.scores(&member.key) {
            Some(scores) if scores.graylisted() => State::Graylisted,
            _ if is_paused => State::Paused,
            _ => answered,
        };
        let is_leaving = storage::is_unbinding(&self.client, block.hash, &member.key);
        let audits = known.history.audits.get(&member.peer_id);
        Node {
            peer_id: member.peer_id.clone(),
            account: known.roster.addresses.get(&member.account).cloned().unwrap_or_default(),
            roles: roles.into_iter().flatten().collect(),
            region: services.region,
            state,
            seen_ms: observed.and_then(|it| it.seen_ms),
            load: services.load.filter(|_| answered == State::Up),
            urls: services.urls,
            last_url: observed.and_then(|it| it.last_url.clone()),
            shard_addrs: services.shard_addrs,
            audits: audits.map(|log| log.tally(now_ms)).unwrap_or_default(),
            is_self: member.relation == Relation::Own,
            is_partner: member.relation == Relation::Trusted && services.is_relay,
            https_checks: self.partners.checks(&member.peer_id),
            is_outbound_only: observed.is_some_and(|it| it.is_outbound_only()),
            is_https_closed: observed.is_some_and(|it| it.is_https_closed()),
            is_removed: answered.is_down() && is_leaving,
            is_leaving,
        }
    }

    fn accounts(&self, known: &Knowledge, block: BlockRef) -> BTreeMap<String, Account> {
        let view = &self.view.snapshot().finalized;
        let members = known.roster.members.iter();
        let in_memory: HashMap<_, _> =
            members.filter_map(|it| Some((&it.account, view.scores(&it.key)?))).collect();
        let from_state = |account: &AccountId| {
            storage::scores_of(&self.client, block.hash, account).map(|it| it.scores_on(view.day))
        };

        let describe = |(account, address): (&AccountId, &String)| {
            let scores = in_memory.get(account).copied().or_else(|| from_state(account));
            let Scores { director, validator, seeder } = scores.unwrap_or_default();
            let changes = known.history.courses.get(account).cloned().unwrap_or_default();
            (address.clone(), Account { seeder, validator, director, changes })
        };
        known.roster.addresses.iter().map(describe).collect()
    }
}
