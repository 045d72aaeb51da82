//! The overview: a network as one node sees it.
//!
//! The node makes it from the chain and from signed service records, so all of it is public. The page
//! `/network`, `network_v1_status` and `nsn-node network status` show it, and the HTTP front finds its
//! partners in it. Times are in milliseconds since 1970.

mod films;
mod history;
mod text;

pub use films::{Copies, CopyState, EndingFilm, EndingRent, MissingCopies, WARNING_WEEKS};
pub use history::{AuditLog, Course};
pub use text::{age, short};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// A network as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NetworkStatus")]
pub struct Overview {
    /// Name of the chain.
    pub chain: String,
    /// Number of the finalised block.
    pub block: u32,
    /// When it was made, in milliseconds since 1970.
    pub made_ms: u64,
    /// Number of keys that are bound to an account. At most 4,096 and the partners are listed.
    pub bound: usize,
    /// Account of the node that answers; `None` if its key is not bound.
    pub own_account: Option<String>,
    /// Accounts of the validators of this session.
    pub validators: Vec<String>,
    /// The bound nodes, in the order of their bindings.
    pub nodes: Vec<Node>,
    /// Reputation of their accounts and of the validators, by address in SS58.
    pub accounts: BTreeMap<String, Account>,
    /// Registered contents that lack copies.
    pub missing_copies: MissingCopies,
    /// Set while this node sees no new finalised block. All other fields then follow the last state that it has.
    #[serde(default)]
    pub halt: Option<Halt>,
    /// Number of the validators that do not vote, make no blocks, or whose nodes do not answer.
    #[serde(default)]
    pub validators_down: usize,
    /// Registered contents whose rent ends within eight weeks.
    #[serde(default)]
    pub ending_rent: EndingRent,
    /// Accounts of the validators without a vote on finality in the last minute, or for which a stalled round
    /// waits; `None` while this node cannot see the votes.
    #[serde(default)]
    pub silent_validators: Option<Vec<String>>,
}

/// A chain without a finalised block of the last minute, by the clock of the answering node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChainHalt")]
pub struct Halt {
    /// Number of the last finalised block.
    pub finalized: u32,
    /// When that was made, in milliseconds since 1970; `None` if the node has only block 0.
    pub since_ms: Option<u64>,
    /// Whether new blocks are still made.
    pub has_new_blocks: bool,
}

/// A node whose key is bound to an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NetworkNode")]
pub struct Node {
    /// Its PeerId, base58.
    pub peer_id: String,
    /// Its account, in SS58.
    pub account: String,
    /// What it does, or did when it last answered.
    pub roles: Vec<Role>,
    /// The region that it has announced.
    pub region: Option<String>,
    /// Whether it works.
    pub state: State,
    /// When it last answered, in milliseconds since 1970.
    pub seen_ms: Option<u64>,
    /// Its load at that time, from 0 (idle) to 255 (full); `None` unless it serves video.
    pub load: Option<u8>,
    /// Announced addresses of its HTTPS front.
    pub urls: Vec<String>,
    /// The last such address that it has announced, however long ago. It tells which machine a lost node was.
    #[serde(default)]
    pub last_url: Option<String>,
    /// Announced addresses of its shard service, each with `/p2p/`.
    pub shard_addrs: Vec<String>,
    /// Its audits of the last 30 days, as far as the answering node has seen them.
    pub audits: Tally,
    /// Whether it is the answering node.
    pub is_self: bool,
    /// Whether it is another relay of an account that the answering node trusts (`http.partners`).
    pub is_partner: bool,
    /// Checks of a partner's HTTPS front since the answering node has started.
    pub https_checks: Tally,
    /// Whether it is down, and its account has asked to unbind it. It is listed until the deposit is withdrawn.
    #[serde(default)]
    pub is_removed: bool,
    /// Whether its account has asked to unbind it, whether it is down or not.
    #[serde(default)]
    pub is_leaving: bool,
    /// Whether it is up, but answers only over connections that it has opened itself: its overlay advertises no
    /// direct address, or two dials to those have failed.
    #[serde(default)]
    pub is_outbound_only: bool,
    /// Whether it is up, but the first of its `urls` has taken no connection in two checks. Never true of the
    /// answering node, or on local chains.
    #[serde(default)]
    pub is_https_closed: bool,
}

/// What a node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeRole")]
pub enum Role {
    /// Its account is a validator, and the block network has not shown it as a mere full node.
    Validator,
    /// It is registered to keep contents.
    Storage,
    /// It keeps only what is published on it.
    SuperNode,
    /// It caches contents for viewers.
    Relay,
}

/// Whether a node works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeState")]
pub enum State {
    /// It was not asked yet.
    #[default]
    Unknown,
    /// It answers.
    Up,
    /// It answers, but has stopped serving video, for example after a drain.
    NotServing,
    /// It has not answered twice in a row.
    Unreachable,
    /// Failed audits have paused it as a storage node.
    Paused,
    /// A score of its account is below 200.
    Graylisted,
}

/// Results of audits or checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tally {
    /// Number of those that were passed.
    pub passed: u32,
    /// Number of all.
    pub total: u32,
}

/// Reputation of an account. Scores are from 0 to 1000.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccountReputation")]
pub struct Account {
    /// Score for serving video.
    pub seeder: u16,
    /// Score for validating.
    pub validator: u16,
    /// Score that only governance changes.
    pub director: u16,
    /// The last 16 changes that the answering node has seen, the oldest first.
    pub changes: Course,
}

/// A change of a score, or successive ones for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScoreChange")]
pub struct Change {
    /// Time of the last one, in milliseconds since 1970.
    pub at_ms: u64,
    /// The score that has changed.
    pub component: Component,
    /// Sum of the changes.
    pub change: i16,
    /// The score afterwards.
    pub score: u16,
    /// The reason.
    pub cause: Cause,
    /// Number of changes.
    pub times: u32,
}

/// One of the scores of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ScoreComponent")]
pub enum Component {
    /// For serving video.
    Seeder,
    /// For validating.
    Validator,
    /// Changed by governance only.
    Director,
}

/// Why a score has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ScoreCause")]
pub enum Cause {
    /// An audit of one of the account's nodes.
    Audit,
    /// Two different votes in one round of GRANDPA.
    Equivocation,
    /// A call of governance.
    Governance,
    /// The binding of a key with lower scores in its history.
    Binding,
    /// A session without the validator.
    Absence,
    /// A session in which the validator took part.
    Duty,
}

impl Overview {
    /// The overview of a node that has not read its chain yet.
    pub fn unknown() -> Self {
        let missing_copies = MissingCopies { is_incomplete: true, ..MissingCopies::default() };
        Self { missing_copies, ..Self::default() }
    }

    /// A part of the nodes with their accounts, those of the validators, and the own one.
    pub fn page(&self, offset: usize, limit: usize) -> Self {
        let nodes: Vec<Node> = self.nodes.iter().skip(offset).take(limit).cloned().collect();
        let addresses = nodes.iter().map(|node| &node.account);
        let addresses: BTreeSet<_> =
            addresses.chain(&self.validators).chain(&self.own_account).collect();
        let account =
            |address: &String| Some((address.clone(), self.accounts.get(address)?.clone()));

        Self {
            chain: self.chain.clone(),
            own_account: self.own_account.clone(),
            validators: self.validators.clone(),
            accounts: addresses.into_iter().filter_map(account).collect(),
            missing_copies: self.missing_copies.clone(),
            ending_rent: self.ending_rent.clone(),
            silent_validators: self.silent_validators.clone(),
            nodes,
            ..*self
        }
    }

    /// The seeder score of a node's account.
    pub fn seeder_score(&self, node: &Node) -> u16 {
        self.accounts.get(&node.account).map_or(0, |account| account.seeder)
    }

    /// The nodes by region, and last those without one. In each region, those that are down come first.
    pub fn by_region(&self) -> Vec<&Node> {
        let mut nodes: Vec<&Node> = self.nodes.iter().collect();
        nodes.sort_by_key(|node| (node.region.is_none(), &node.region, !node.state.is_down()));
        nodes
    }

    /// The relays that are up: the best of each region, then the second best, and so on. Partners count
    /// as the best, then the score decides, then the load.
    pub fn relays(&self) -> Vec<&Node> {
        let is_wanted = |node: &&Node| node.state == State::Up && node.roles.contains(&Role::Relay);
        let mut relays: Vec<&Node> = self.nodes.iter().filter(is_wanted).collect();
        relays.sort_by_cached_key(|it| {
            (!it.is_partner, Reverse(self.seeder_score(it) / 100), it.load)
        });
        alternate_regions(relays, |node| node.region.as_deref())
    }

    /// Whether the answering node is a relay that has lost all other nodes, so that it cannot fill its cache.
    /// The only node of a network has lost none.
    pub fn is_cut_off_relay(&self) -> bool {
        let others = || self.nodes.iter().filter(|node| !node.is_self && !node.is_removed);

        others().all(|node| node.state.is_down())
            && others().any(|node| node.state == State::Unreachable)
            && self.nodes.iter().any(|node| node.is_self && node.roles.contains(&Role::Relay))
    }

    /// Accounts of the validators that have no listed node.
    pub fn unlisted_validators(&self) -> Vec<&String> {
        let validating = self.nodes.iter().filter(|node| node.roles.contains(&Role::Validator));
        let listed: BTreeSet<_> = validating.map(|node| &node.account).collect();
        self.validators.iter().filter(|account| !listed.contains(account)).collect()
    }
}

/// Reorders a list: the first item of each region, then the second one of each, and so on.
pub fn alternate_regions<'a, T>(
    items: Vec<&'a T>,
    region: impl Fn(&'a T) -> Option<&'a str>,
) -> Vec<&'a T> {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for item in items {
        let count = counts.entry(region(item)).or_default();
        ranked.push((*count, item));
        *count += 1;
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item).collect()
}

impl State {
    /// Whether the node is known not to do its work.
    pub fn is_down(self) -> bool {
        !matches!(self, Self::Up | Self::Unknown)
    }
}

impl Tally {
    /// Counts a result.
    pub fn add(&mut self, has_passed: bool) {
        self.passed = self.passed.saturating_add(has_passed.into());
        self.total = self.total.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(relays: &[(&str, &str, u16)]) -> Overview {
        let mut overview = Overview::default();
        for &(name, region, seeder) in relays {
            overview.accounts.insert(name.into(), Account { seeder, ..Account::default() });
            overview.nodes.push(Node {
                account: name.into(),
                region: Some(region.into()),
                roles: vec![Role::Relay],
                state: State::Up,
                ..Node::default()
            });
        }
        overview
    }

    #[test]
    fn each_region_is_among_the_first_relays() {
        let mut overview =
            network(&[("a", "eu", 800), ("b", "eu", 900), ("c", "us", 300), ("d", "us", 900)]);
        overview.nodes[3].state = State::Unreachable;

        let names: Vec<_> = overview.relays().iter().map(|node| &node.account).collect();
        assert_eq!(names, ["b", "c", "a"]);
    }

    #[test]
    fn relay_is_cut_off_only_after_losing_all_others() {
        let is_cut_off_after = |change: fn(&mut Vec<Node>)| {
            let mut overview = network(&[("own", "eu", 500), ("a", "eu", 500), ("b", "us", 500)]);
            overview.nodes[0].is_self = true;
            overview.nodes[1].state = State::Unreachable;
            overview.nodes[2].state = State::Paused;
            change(&mut overview.nodes);
            overview.is_cut_off_relay()
        };

        assert!(is_cut_off_after(|_| {}));
        assert!(!is_cut_off_after(|nodes| nodes[2].state = State::Up));
        assert!(!is_cut_off_after(|nodes| nodes[2].state = State::Unknown));
        assert!(!is_cut_off_after(|nodes| nodes[1].is_removed = true));
        assert!(!is_cut_off_after(|nodes| nodes[0].roles = vec![Role::Storage]));
        assert!(!is_cut_off_after(|nodes| nodes.truncate(1)));
    }

    #[test]
    fn dead_validators_and_a_halt_leave_no_tolerance() {
        let mut overview = Overview {
            validators: vec![String::new(); 4],
            made_ms: 660_000,
            ..Overview::unknown()
        };
        assert!(overview.finality_text().contains("failure of 1"));
        assert!(overview.missing_copies.to_string().contains("unknown"));

        overview.validators_down = 1;
        assert!(overview.finality_text().contains("no failure"));

        overview.halt = Some(Halt { finalized: 7, since_ms: Some(0), has_new_blocks: false });
        assert!(!overview.finality_text().contains("tolerates"));
        assert!(overview.halt_text().unwrap().contains("7, is 11 min old"));
    }

    #[test]
    fn page_has_its_accounts_and_the_own() {
        let mut overview = network(&[("a", "eu", 1), ("b", "eu", 2), ("c", "eu", 3)]);
        overview.own_account = Some("a".into());

        let page = overview.page(2, 5);
        assert_eq!(page.nodes, overview.nodes[2..]);
        assert_eq!(Vec::from_iter(page.accounts.keys()), ["a", "c"]);
    }
}
