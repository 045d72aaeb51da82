//! Decides which problems a node has with its chain. Pure: no clock and no I/O.

use std::time::{Duration, Instant};

use nsn_client::api::MAX_UNFINALIZED;
use nsn_runtime::AccountId;
use pallet_reputation_runtime_api::GRAYLIST_BELOW;

#[cfg(test)]
mod tests;

/// Slots without progress after which something is wrong.
const STANDSTILL_AFTER: u32 = 20;

/// Time without progress after which a sync counts as stalled.
const SYNC_PATIENCE: Duration = Duration::from_secs(20);

/// Time after which another node with the same keys counts as stopped. The turn of a validator comes
/// every 13 minutes at the latest, with 256 validators.
const TWIN_MEMORY: Duration = Duration::from_mins(15);

/// Kinds of all problems that [`judge`] returns.
pub(super) const KINDS: [&str; 8] = [
    "finality_stalled",
    "low_reputation",
    "no_block_production",
    "relay_not_listed",
    "session_keys_missing",
    "session_keys_used_twice",
    "sync_stalled",
    "validator_removed",
];

/// A current problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// One of [`KINDS`].
    pub(super) kind: &'static str,
    pub(super) message: String,
    pub(super) cure: String,
}

/// What the node observes at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Input {
    /// Number of the best block.
    pub(super) best: u32,
    /// Number of the finalised block. `None` if the node does not follow the votes (`--no-grandpa`).
    pub(super) finalized: Option<u32>,
    /// The validators that are known not to vote.
    pub(super) silent: Vec<AccountId>,
    /// Peers of the block network.
    pub(super) peers: usize,
    /// Whether the node is far behind its peers.
    pub(super) is_syncing: bool,
    /// Bytes that a warp sync has fetched.
    pub(super) warp_bytes: u64,
    /// Number of validators of the session; 0 if unknown.
    pub(super) validators: usize,
    /// This node as a validator. `None` if it was not started as one.
    pub(super) own: Option<Validator>,
    /// Number of a new block that another node signed with this node's keys.
    pub(super) twin_block: Option<u32>,
    /// A score for which others refuse this node.
    pub(super) low_score: Option<LowScore>,
    /// The region of a relay that cannot be found there, since its key is not bound to an account.
    pub(super) unlisted_in: Option<String>,
}

/// What the chain knows of a node that was started as a validator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Validator {
    /// None of the keystore's session keys is registered.
    Unregistered,
    /// An account has registered session keys of the keystore.
    Registered {
        /// The account.
        account: AccountId,
        /// Whether it is a validator of this session.
        is_active: bool,
        /// Whether it will be one in later sessions.
        place: Place,
        /// Types of the account's session keys that the keystore lacks.
        missing: Vec<String>,
    },
}

/// Place of an account on the chain's list of validators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// On the list.
    Listed,
    /// Not on the list: root has removed it or not added it yet.
    Unlisted,
    /// The chain has removed it.
    Suspended {
        /// What it did.
        fault: &'static str,
        /// Block from which on it may return.
        until: u32,
    },
}

/// A component of an account's reputation that is below the limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LowScore {
    pub(super) account: AccountId,
    pub(super) component: &'static str,
    pub(super) score: u16,
}

/// A block number, and since when it is the same.
#[derive(Clone, Copy, Debug)]
struct Height {
    number: u32,
    since: Instant,
}

impl Height {
    fn update(&mut self, number: u32, now: Instant) {
        if self.number != number {
            *self = Self { number, since: now };
        }
    }

    fn stands_still(&self, now: Instant, patience: Duration) -> bool {
        now.duration_since(self.since) >= patience
    }
}

/// How far a sync has come, and since when.
#[derive(Clone, Copy, Debug)]
struct SyncProgress {
    best: u32,
    warp_bytes: u64,
    since: Instant,
}

/// What [`judge`] remembers from earlier calls.
#[derive(Clone, Debug)]
pub(super) struct State {
    /// The chain's block time.
    slot: Duration,
    /// Since when the node is in sync.
    in_sync_since: Instant,
    best: Height,
    finalized: Height,
    /// The last block that another node signed with this node's keys, and when it came.
    twin: Option<(u32, Instant)>,
    /// Outlasts a sync that ends without progress, since the SDK disconnects peers that do not deliver.
    sync: Option<SyncProgress>,
    /// Kinds of the problems with keys and reputation that the last call has returned.
    reported: Vec<&'static str>,
}

impl State {
    /// The state of a node that starts now, on a chain with this block time.
    pub(super) fn new(slot: Duration, now: Instant) -> Self {
        let height = Height { number: 0, since: now };
        Self {
            slot,
            in_sync_since: now,
            best: height,
            finalized: height,
            twin: None,
            sync: None,
            reported: Vec::new(),
        }
    }

    /// Time without progress after which something is wrong.
    fn patience(&self) -> Duration {
        self.slot.saturating_mul(STANDSTILL_AFTER)
    }

    fn update(&mut self, input: &Input, now: Instant) {
        let Input { best, warp_bytes, .. } = *input;
        self.sync = self.sync.filter(|sync| sync.best == best && sync.warp_bytes == warp_bytes);
        if input.is_syncing {
            let sync = self.sync.or(Some(SyncProgress { best, warp_bytes, since: now }));
            let reported = std::mem::take(&mut self.reported);
            *self = Self { twin: self.twin, sync, reported, ..Self::new(self.slot, now) };
        }

        self.best.update(input.best, now);
        self.finalized.update(input.finalized.unwrap_or_default(), now);
        self.twin = match input.twin_block {
            Some(number) => Some((number, now)),
            None => self.twin.filter(|(_, seen)| now.duration_since(*seen) < TWIN_MEMORY),
        };
    }
}

/// Returns the current problems, at most one of each kind. Called every few seconds.
///
/// A node that has just started or synced is given time to find peers and to reach the chain's
/// present state, since older blocks say nothing about its keys and its reputation. A problem with these that is
/// already known stays meanwhile, since nothing has solved it.
pub(super) fn judge(state: &mut State, input: &Input, now: Instant) -> Vec<Problem> {
    state.update(input, now);
    let mut problems: Vec<Problem> = twin(state).into_iter().collect();
    problems.extend(stalled_sync(state, now));

    let is_current = now.duration_since(state.in_sync_since) >= state.patience();
    if is_current {
        // Without new blocks there is nothing to finalise.
        let chain = no_block(state, input, now).or_else(|| no_finality(state, input, now));
        problems.extend(chain);
    }

    // Without a peer, keys may have been registered or bound in a block that the node does not have.
    let is_alone = input.peers == 0;
    let may_be_registered =
        is_alone && input.validators != 1 && input.own == Some(Validator::Unregistered);
    let own = input.own.as_ref().and_then(|own| validator(own, input));
    let low_score = input.low_score.as_ref().map(low_reputation);
    let unlisted = input.unlisted_in.as_deref().map(not_listed);

    let is_known = |problem: &Problem| state.reported.contains(&problem.kind);
    let mut standing = Vec::new();
    standing.extend(own.filter(|it| is_known(it) || is_current && !may_be_registered));
    standing.extend(low_score.filter(|it| is_known(it) || is_current));
    standing.extend(unlisted.filter(|it| is_known(it) || is_current && !is_alone));

    state.reported = standing.iter().map(|problem| problem.kind).collect();
    problems.extend(standing);
    problems
}

fn problem(kind: &'static str, message: String, cure: &str, section: &str) -> Problem {
    Problem { kind, message, cure: format!("{cure}; see docs/validator.md#{section}") }
}

fn stalled_sync(state: &State, now: Instant) -> Option<Problem> {
    let sync = state.sync.filter(|sync| now.duration_since(sync.since) >= SYNC_PATIENCE)?;
    Some(Problem {
        kind: "sync_stalled",
        message: format!(
            "the sync has made no progress for over {} s, at block #{}",
            SYNC_PATIENCE.as_secs(),
            sync.best
        ),
        cure: "with peers, a warp sync changes to a full one within a minute; if the problem lasts, name a node that runs without --blocks-pruning by --bootnodes; see docs/install.md#sync".to_owned(),
    })
}

fn no_block(state: &State, input: &Input, now: Instant) -> Option<Problem> {
    let is_active = matches!(input.own, Some(Validator::Registered { is_active: true, .. }));
    // A new chain may still wait for its validators, which only they can change.
    let may_wait = input.best == 0 && !is_active && (input.own.is_none() || input.peers > 0);
    if may_wait || !state.best.stands_still(now, state.patience()) {
        return None;
    }
    let (best, section) = (input.best, "no-new-blocks");
    let (why, cure) = if input.peers > 0 {
        ("", "check that the other validators run, are connected, and have the right time")
    } else if is_active && input.validators > 1 {
        (
            ": this validator has no peer, and so makes none",
            "start another node of the chain and name it by --bootnodes; if it is named, check the firewall for TCP 30333 (or --port)",
        )
    } else {
        (
            ", and this node has no peer",
            "name a running node of the chain by --overlay-bootnodes or --bootnodes; if one is named, check the firewall for TCP 30333 (or --port)",
        )
    };
    let seconds = state.patience().as_secs();
    let message = format!("no new block for over {seconds} s since #{best}{why}");
    Some(problem("no_block_production", message, cure, section))
}

fn no_finality(state: &State, input: &Input, now: Instant) -> Option<Problem> {
    let finalized = input.finalized?;
    if !state.finalized.stands_still(now, state.patience())
        || input.best.saturating_sub(finalized) <= MAX_UNFINALIZED
    {
        return None;
    }

    let silent: Vec<_> = input.silent.iter().map(ToString::to_string).collect();
    let silent = if silent.is_empty() {
        String::new()
    } else {
        format!("; no vote comes from {}", silent.join(", "))
    };
    Some(problem(
        "finality_stalled",
        format!(
            "no block is being finalised: the best is #{}, the last finalised one #{finalized}{silent}",
            input.best
        ),
        "more than two thirds of the validators must vote, so start those that are missing; one that stays silent after a warp sync needs `nsn-node purge-chain` and --sync full",
        "finality-stands-still",
    ))
}

fn validator(own: &Validator, input: &Input) -> Option<Problem> {
    match own {
        Validator::Unregistered => Some(problem(
            "session_keys_missing",
            "this node runs with --validator, but the chain knows none of its session keys"
                .to_owned(),
            "restore its keystore, or register new keys by `nsn-node validator set-keys`",
            "session-keys-are-missing",
        )),
        Validator::Registered { account, missing, .. } if !missing.is_empty() => Some(problem(
            "session_keys_missing",
            format!(
                "the keystore lacks session keys of validator {account}: {}",
                missing.join(", ")
            ),
            "restore them from a backup, or register new keys by `nsn-node validator set-keys`",
            "session-keys-are-missing",
        )),
        Validator::Registered { account, place, .. } => removal(account, *place, input.best),
    }
}

fn removal(account: &AccountId, place: Place, best: u32) -> Option<Problem> {
    let (message, cure) = match place {
        Place::Listed => return None,
        Place::Unlisted => (
            format!("account {account} is not on the chain's list of validators"),
            "root can add it by `nsn-node validator add`; if it shall be none, start this node without --validator".to_owned(),
        ),
        Place::Suspended { fault, until } => {
            let when = match until > best {
                true => format!("from block #{until} on "),
                false => String::new(),
            };
            (
                format!("the chain has removed validator {account} because of {fault}"),
                format!("mend the cause; {when}the account can return by `nsn-node validator rejoin`"),
            )
        }
    };
    Some(problem("validator_removed", message, &cure, "return-after-a-removal"))
}

fn twin(state: &State) -> Option<Problem> {
    let (number, _) = state.twin?;
    Some(problem(
        "session_keys_used_twice",
        format!(
            "another node signs with this validator's session keys, for example block #{number}"
        ),
        "stop one of the two now and disable it for good (`systemctl disable --now nsn-node`), since their votes contradict each other and cost reputation",
        "two-nodes-with-the-same-keys",
    ))
}

fn not_listed(region: &str) -> Problem {
    Problem {
        kind: "relay_not_listed",
        message: format!(
            "viewers do not find this relay in region {region}, since its key is not bound to an account"
        ),
        cure: "bind it by `nsn-node peer bind`; see docs/relay.md#reputation".to_owned(),
    }
}

fn low_reputation(low: &LowScore) -> Problem {
    let LowScore { account, component, score } = low;
    let cure = match *component {
        "director" => {
            "ask the holder of the root account to restore it, since nothing else raises it"
        }
        _ => "mend the cause; the score then recovers",
    };
    problem(
        "low_reputation",
        format!(
            "the {component} score of account {account} is {score}; below {GRAYLIST_BELOW}, other nodes refuse its nodes in the video network"
        ),
        cure,
        "low-reputation",
    )
}
