//! Members of root propose, repeat, approve and cancel at random moments, while one of five validators fails. Each
//! report is compared with the chain's events.
//!
//! `NSN_ROOT_SEED` repeats the choices of a run, though not its timing. An even seed has two of three members, and
//! an odd one three of four.

use std::{env, path::Path, time::Duration};

use codec::Encode as _;
use futures::future::join_all;
use nsn_client::root::sudo;
use nsn_runtime::{Balance, RuntimeCall, UNIT};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;
use sp_io::hashing::blake2_256;
use sp_keyring::{
    Ed25519Keyring,
    Sr25519Keyring::{self, Alice, Bob, Charlie, Dave, Eve, Ferdie},
};
use tokio::time::sleep;

use super::{
    Report, WAITING, command,
    ledger::{self, Effect, Entry},
    paid, payee, payment, released_id, share_root, show,
};
use crate::{
    four_validators::{VALIDATORS, set_validators},
    harness::{NODE, Node, Setup, chain_spec, fast},
};

/// In each round, a member runs one command or none.
const ROUNDS: usize = 10;

/// Blocks in a session.
const SESSION: u64 = 8;

/// The payments that members propose, in UNIT. There are few, so that equal calls follow each other.
const AMOUNTS: [Balance; 2] = [1, 100];

const SEATS: [Sr25519Keyring; 5] = [Alice, Bob, Charlie, Dave, Eve];

#[derive(Clone, Debug)]
enum Action {
    Send(Balance),
    Remove(Sr25519Keyring),
    Approve(String),
    Cancel(String),
}

impl Action {
    fn args(&self) -> Vec<String> {
        let line = match self {
            Self::Send(units) => format!("root send {} {units}", payee()),
            Self::Remove(seat) => format!("validator remove {}", seat.to_account_id()),
            Self::Approve(id) => format!("root approve {id}"),
            Self::Cancel(id) => format!("root cancel {id}"),
        };
        line.split(' ').map(str::to_owned).collect()
    }

    async fn run(&self, node: &Node, dir: &Path, member: Sr25519Keyring) -> Report {
        let args = self.args();
        command(node, dir, member, &args.iter().map(String::as_str).collect::<Vec<_>>()).await
    }

    /// Whether the action asks for a signature under the proposal of this entry.
    fn means(&self, entry: &Entry) -> bool {
        match self {
            Self::Send(units) => entry.call_hash == hash(&payment(&payee(), *units)),
            Self::Remove(seat) => {
                let account = seat.to_account_id();
                entry.call_hash == hash(&sudo(pallet_validators::Call::remove { account }))
            }
            Self::Approve(id) | Self::Cancel(id) => entry.id == *id,
        }
    }
}

fn hash(call: &RuntimeCall) -> [u8; 32] {
    blake2_256(&call.encode())
}

/// The amount of a proposal, if it is a payment.
fn amount(entry: &Entry) -> Option<Balance> {
    AMOUNTS.into_iter().find(|units| Action::Send(*units).means(entry))
}

/// A command of a round.
struct Step {
    member: Sr25519Keyring,
    action: Action,
    delay: Duration,
    /// Index of the node that it asks.
    node: usize,
}

/// The choices of a run.
struct Plan {
    random: StdRng,
    members: &'static [Sr25519Keyring],
    /// The round before which a validator is killed. Until then no removal is approved, since no command can
    /// foresee the failure.
    failure: usize,
}

impl Plan {
    /// The seat whose removal a member proposes. Each has one proposer, since as a second signature
    /// `validator remove` only warns.
    fn seat_of(&self, member: Sr25519Keyring) -> Sr25519Keyring {
        SEATS[self.members.iter().position(|it| *it == member).unwrap()]
    }

    fn action(&mut self, round: usize, member: Sr25519Keyring, history: &[Entry]) -> Action {
        let is_allowed = |it: &&Entry| round >= self.failure || amount(it).is_some();
        let proposals: Vec<_> =
            history.iter().filter(|it| it.effect == Effect::Proposed).filter(is_allowed).collect();
        let (ended, waiting): (Vec<&Entry>, Vec<&Entry>) =
            proposals.iter().partition(|it| end_of(history, &it.id).is_some());
        let (own, others): (Vec<&Entry>, Vec<&Entry>) =
            waiting.iter().partition(|it| it.member == member.to_account_id());
        let removals: Vec<_> = others.iter().copied().filter(|it| amount(it).is_none()).collect();

        let units = *AMOUNTS.choose(&mut self.random).unwrap();
        let choice = self.random.random_range(0..20);
        let mut id = |entries: &[&Entry]| entries.choose(&mut self.random).map(|it| it.id.clone());
        let action = match choice {
            _ if round == 0 => Some(Action::Remove(self.seat_of(member))),
            _ if round == self.failure => id(&removals).map(Action::Approve),
            0..8 => id(&others).map(Action::Approve),
            8..10 => id(&ended).map(Action::Approve),
            10..12 => id(&own).map(Action::Cancel),
            12 => id(&proposals).map(Action::Cancel),
            13 => Some(Action::Approve(released_id(&payment(&payee(), units)))),
            14 => Some(Action::Remove(self.seat_of(member))),
            _ => None,
        };
        action.unwrap_or(Action::Send(units))
    }

    fn round(&mut self, round: usize, history: &[Entry], nodes: usize) -> Vec<Step> {
        let is_at_once = round == self.failure || self.random.random_bool(0.4);
        let mut steps: Vec<Step> = Vec::new();
        for &member in self.members {
            let own = self.action(round, member, history);
            // At once, members also do the same.
            let action = match steps.last().map(|step| step.action.clone()) {
                Some(same @ (Action::Send(_) | Action::Approve(_)))
                    if is_at_once && round != self.failure && self.random.random() =>
                {
                    same
                }
                _ => own,
            };
            let delay = if is_at_once { 0 } else { self.random.random_range(0..3_000) };
            let node = self.random.random_range(0..nodes);
            steps.push(Step { member, action, delay: Duration::from_millis(delay), node });
        }
        steps
    }
}

/// The entry that has executed or cancelled a proposal.
fn end_of<'a>(history: &'a [Entry], id: &str) -> Option<&'a Entry> {
    let is_end = |it: &&Entry| matches!(it.effect, Effect::Executed { .. } | Effect::Cancelled);
    history.iter().filter(is_end).find(|it| it.id == id)
}

/// Compares a report with the events. `first` is the first block of its round.
fn check(step: &Step, report: &Report, history: &[Entry], first: u64) {
    let member = step.member.to_account_id();
    let own: Vec<_> =
        history.iter().filter(|it| it.block >= first && it.member == member).collect();
    let entry = match own[..] {
        [] => return check_unsigned(step, report, history, first),
        [entry] => entry,
        _ => panic!("one command has signed {own:?}"),
    };
    assert!(step.action.means(entry), "{:?} has signed {entry:?}", step.action);
    assert_eq!(matches!(step.action, Action::Cancel(_)), entry.effect == Effect::Cancelled);

    let end = end_of(history, &entry.id).filter(|end| end.block == entry.block);
    match (entry.effect, end.map(|end| end.effect)) {
        (Effect::Cancelled, _) | (_, Some(Effect::Executed { is_ok: true })) => {
            assert_eq!(report.expect(0, "").json["number"], entry.block);
        }
        (_, Some(Effect::Cancelled)) => drop(report.expect(1, "has cancelled it")),
        (_, Some(_)) => drop(report.expect(1, "the call failed")),
        (effect, None) => {
            let is_new = effect == Effect::Proposed;
            report.expect(WAITING, if is_new { "a new proposal" } else { "approval is recorded" });
            assert_eq!((report.id(), &report.json["new"]), (entry.id.clone(), &json!(is_new)));
        }
    }
}

/// Checks the report of a command that has changed no proposal.
fn check_unsigned(step: &Step, report: &Report, history: &[Entry], first: u64) {
    if report.status == WAITING {
        let id = report.expect(WAITING, "still waits").id();
        let member = step.member.to_account_id();
        assert!(
            history.iter().any(|it| it.id == id && it.member == member && step.action.means(it))
        );
        assert!(end_of(history, &id).is_none_or(|end| end.block >= first), "{id} had ended");
        return;
    }

    let says = |text| report.expect(1, "").stderr.contains(text);
    let mut meant = history.iter().filter(|it| step.action.means(it));
    let is_true = if says("no call of root") {
        meant.all(|it| end_of(history, &it.id).is_some())
    } else if says("meanwhile") || says("Multisig.NotFound") {
        meant.any(|it| it.block >= first)
    } else if says("can cancel it") {
        meant.next().is_some_and(|it| it.member != step.member.to_account_id())
    } else {
        says("--force signs it anyway") && meant.all(|it| amount(it).is_none())
    };
    assert!(is_true, "{:?}: {report:?}", step.action);
}

/// Runs commands through a node that was cut off at the beginning, where each could seem to have nothing to do.
async fn ask_stale_node(node: &Node, dir: &Path, members: &[Sr25519Keyring], id: &str) {
    let referee = Ferdie.to_account_id().to_string();
    let addresses: Vec<_> = members.iter().map(|it| it.to_account_id().to_string()).collect();
    let mut hand_over = vec!["root", "hand-over"];
    hand_over.extend(addresses.iter().map(String::as_str));
    let commands = [
        &["root", "referee", &referee, "--undo"][..],
        &["root", "approve", id],
        &["root", "cancel", id],
        &["validator", "remove", &addresses[0]],
        &["content", "renew", "--all"],
        &hand_over,
    ];

    let changes = join_all(commands.map(|args| command(node, dir, Alice, args)));
    let (reports, shown) = tokio::join!(changes, node.run(&["root", "show"]));
    for report in reports {
        report.expect(1, "nothing was signed").expect(1, "no peer");
    }
    let warnings = String::from_utf8(shown.stderr).unwrap();
    assert!(shown.status.success(), "{warnings}");
    assert_eq!(warnings.matches("newer changes may be missing").count(), 1, "{warnings}");
}

async fn run(seed: u64) {
    eprintln!("NSN_ROOT_SEED={seed}");
    let (members, threshold) =
        if seed.is_multiple_of(2) { (&SEATS[..3], 2) } else { (&SEATS[..4], 3) };
    let mut random = StdRng::seed_from_u64(seed);
    let failure = random.random_range(2..ROUNDS / 2);
    let victim = random.random_range(0..SEATS.len());
    let mut plan = Plan { random, members, failure };

    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let validators = [&VALIDATORS[..], &[("--eve", Eve, Ed25519Keyring::Eve)]].concat();
    let spec = chain_spec(dir, &NODE, &fast("local"), |genesis| {
        set_validators(genesis, &validators);
        genesis["patch"]["validators"]["sessionLength"] = json!(SESSION);
    })
    .await;
    let setup = |name: &str| Setup::of_chain(&spec, &dir.join(name), &["--no-overlay"]);
    let mut bootnodes = Vec::new();
    let mut nodes = Vec::new();
    for (option, ..) in &validators {
        let node = Node::start(&setup(option).with(&[option]).with_each("--bootnodes", &bootnodes));
        bootnodes.extend(node.chain_addrs().await);
        nodes.push(node);
    }
    let mut follower = Some(Node::start(&setup("stale").with_each("--bootnodes", &bootnodes)));
    let mut doomed = Some(nodes.remove(victim));
    let witness = &nodes[0];
    witness.wait_finalized(1).await;
    share_root(witness, dir, members, threshold).await;

    let mut history: Vec<Entry> = Vec::new();
    let mut first = witness.finalized().await + 1;
    let mut stale = None;
    for round in 0..ROUNDS {
        if round == 1 {
            let follower = follower.take().unwrap();
            follower.wait_height(first).await;
            follower.stop();
            stale = Some(Node::start(&setup("stale").with(&["--reserved-only"])));
        }
        if round == failure {
            doomed.take().unwrap().sigkill();
        }

        let steps = plan.round(round, &history, nodes.len());
        let commands = join_all(steps.iter().map(async |step| {
            sleep(step.delay).await;
            step.action.run(&nodes[step.node], dir, step.member).await
        }));
        let through_stale = async {
            if let Some(node) = stale.as_ref().filter(|_| round == failure) {
                ask_stale_node(node, dir, members, &history[0].id).await;
            }
        };
        let (reports, ()) = tokio::join!(commands, through_stale);

        // Each node must show the next round what this one has done.
        let last = join_all(nodes.iter().map(Node::height)).await.into_iter().max().unwrap();
        for node in &nodes {
            while node.finalized().await < last {
                node.wait_finalized(1).await;
            }
        }
        for block in first..=last {
            history.extend(ledger::entries(witness, block).await);
        }
        for (step, report) in steps.iter().zip(&reports) {
            eprintln!("round {round}, {} {:?}: {report:?}", step.member, step.action);
            check(step, report, &history, first);
        }
        first = last + 1;
    }

    let executed = history.iter().filter(|it| it.effect == Effect::Executed { is_ok: true });
    assert_eq!(paid(witness).await, executed.filter_map(amount).sum::<Balance>() * UNIT);
    let proposals = history.iter().filter(|it| it.effect == Effect::Proposed);
    let waiting: Vec<_> =
        proposals.map(|it| &it.id).filter(|id| end_of(&history, id).is_none()).collect();
    let shown = show(witness).await;
    let shown: Vec<_> = shown["calls"].as_array().unwrap().iter().map(|it| &it["id"]).collect();
    assert_eq!(json!(shown), json!(waiting));
    // The last change of the validators takes effect within two sessions.
    witness.wait_finalized(2 * SESSION + 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_agree_with_the_events() {
    run(env::var("NSN_ROOT_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap()))
        .await;
}
