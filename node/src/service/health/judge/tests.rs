//! Nodes during ten minutes: healthy ones, which must never have a problem, and sick ones.

use sp_keyring::Sr25519Keyring::Alice;

use super::*;

const SLOT: Duration = Duration::from_secs(3);

/// Slots of a minute.
const MINUTE: u32 = 20;

fn registered(is_active: bool, place: Place, missing: &[&str]) -> Validator {
    let missing = missing.iter().map(|id| (*id).to_owned()).collect();
    Validator::Registered { account: Alice.to_account_id(), is_active, place, missing }
}

/// One of four validators, in sync, on a chain that makes and finalises a block in each slot.
fn healthy(slot: u32) -> Input {
    Input {
        best: 1000 + slot,
        finalized: Some(998 + slot),
        peers: 3,
        validators: 4,
        own: Some(registered(true, Place::Listed, &[])),
        ..Input::default()
    }
}

/// The same on a chain without any block.
fn before_block_1(slot: u32) -> Input {
    Input { best: 0, finalized: Some(0), ..healthy(slot) }
}

/// The problems in each slot.
fn observe(input: impl Fn(u32) -> Input) -> Vec<Vec<Problem>> {
    let start = Instant::now();
    let mut state = State::new(SLOT, start);
    let slots = 0..10 * MINUTE;
    slots.map(|slot| judge(&mut state, &input(slot), start + slot * SLOT)).collect()
}

#[test]
fn healthy_nodes_have_no_problems() {
    type Node = fn(u32) -> Input;
    let cases: [(&str, Node); 13] = [
        ("validator", healthy),
        ("full node", |slot| Input { own: None, ..healthy(slot) }),
        ("development node, the only validator", |slot| Input {
            best: slot,
            finalized: Some(slot),
            peers: 0,
            validators: 1,
            ..healthy(slot)
        }),
        ("syncing, with a justification for each 512th block", |slot| Input {
            best: 100 * slot,
            finalized: Some(100 * slot / 512 * 512),
            is_syncing: true,
            ..healthy(slot)
        }),
        ("validator whose keys are registered in a block that it syncs", |slot| Input {
            is_syncing: slot < 150,
            own: Some(match slot < 150 {
                true => Validator::Unregistered,
                false => registered(true, Place::Listed, &[]),
            }),
            ..healthy(slot)
        }),
        ("warp sync, without a state", |slot| Input {
            warp_bytes: slot.into(),
            is_syncing: true,
            validators: 0,
            own: None,
            ..before_block_1(slot)
        }),
        ("full node on a chain that has not begun", |slot| Input {
            own: None,
            ..before_block_1(slot)
        }),
        ("the same without peers", |slot| Input { peers: 0, own: None, ..before_block_1(slot) }),
        ("later validator on a chain that has not begun", |slot| Input {
            own: Some(registered(false, Place::Listed, &[])),
            ..before_block_1(slot)
        }),
        ("node that does not follow the votes", |slot| Input { finalized: None, ..healthy(slot) }),
        ("two of three slots are empty", |slot| Input {
            best: 1000 + slot / 3,
            finalized: Some(998 + slot / 3),
            ..healthy(slot)
        }),
        ("new validator that waits for its session", |slot| Input {
            own: Some(registered(slot > 100, Place::Listed, &[])),
            ..healthy(slot)
        }),
        ("finality pauses for half a minute", |slot| Input {
            finalized: Some(998 + if (50..60).contains(&slot) { 50 } else { slot }),
            ..healthy(slot)
        }),
    ];
    for (name, input) in cases {
        assert_eq!(observe(input).concat(), [], "{name}");
    }
}

#[test]
fn sick_nodes_get_one_problem_with_its_cure() {
    let suspended = |until| Place::Suspended { fault: "its absence", until };
    let validators = [
        (
            Validator::Unregistered,
            ("session_keys_missing", "the chain knows none", "`nsn-node validator set-keys`"),
        ),
        (
            registered(true, Place::Listed, &["gran", "imon"]),
            ("session_keys_missing", "gran, imon", "from a backup"),
        ),
        (
            registered(false, Place::Unlisted, &[]),
            ("validator_removed", "not on the chain's list", "`nsn-node validator add`"),
        ),
        (
            registered(true, suspended(9000), &[]),
            ("validator_removed", "because of its absence", "from block #9000 on the account can"),
        ),
        (
            registered(false, suspended(900), &[]),
            ("validator_removed", "because of its absence", "mend the cause; the account can"),
        ),
    ];
    for (own, expected) in validators {
        expect(expected, |slot| Input { own: Some(own.clone()), ..healthy(slot) });
    }

    let stalled = ("finality_stalled", "the last finalised one #998", "two thirds");
    expect(stalled, |slot| Input { finalized: Some(998), own: None, ..healthy(slot) });
    let no_block = |message, cure| ("no_block_production", message, cure);
    let halted = no_block("since #1100", "that the other validators run");
    // Nothing is finalised either, for want of new blocks.
    expect(halted, |slot| Input { best: 1100, finalized: Some(998), ..healthy(slot) });
    expect(no_block("since #0", "that the other validators run"), before_block_1);
    let alone = no_block("this validator has no peer, and so makes none", "--bootnodes");
    expect(alone, |slot| Input { peers: 0, ..before_block_1(slot) });
    let not_connected = no_block("this node has no peer", "--bootnodes");
    let own = Some(Validator::Unregistered);
    expect(not_connected, |slot| Input { peers: 0, own: own.clone(), ..before_block_1(slot) });

    let twin = ("session_keys_used_twice", "block #1030", "stop one of the two");
    expect(twin, |slot| Input { twin_block: (slot == 30).then_some(1030), ..healthy(slot) });
    let low = LowScore { account: Alice.to_account_id(), component: "validator", score: 90 };
    let refused = ("low_reputation", "the validator score", "recovers");
    expect(refused, |slot| Input { low_score: Some(low.clone()), ..healthy(slot) });
}

/// Asserts that the node has one problem in the end: kind, part of the message, part of the cure.
#[track_caller]
fn expect((kind, message, cure): (&str, &str, &str), input: impl Fn(u32) -> Input) {
    let last = observe(input).pop().unwrap();
    let [problem] = &last[..] else { panic!("{kind}: {last:?}") };
    assert_eq!(problem.kind, kind);
    assert!(KINDS.contains(&kind));
    assert!(problem.message.contains(message), "{problem:?}");
    assert!(problem.cure.contains(cure), "{problem:?}");

    let (_, anchor) = problem.cure.split_once("see docs/validator.md#").unwrap();
    let manual = include_str!("../../../../../docs/validator.md");
    let headings = manual.lines().filter_map(|line| line.split_once("# ").map(|(_, text)| text));
    let mut anchors = headings.map(|text| text.to_lowercase().replace(' ', "-"));
    assert!(anchors.any(|other| other == anchor), "the manual has no paragraph {anchor}");
}

#[test]
fn relay_with_an_unbound_key_is_not_listed() {
    let relay = |slot| Input { own: None, unlisted_in: Some("eu".to_owned()), ..healthy(slot) };
    let last = observe(relay).pop().unwrap();
    let [problem] = &last[..] else { panic!("{last:?}") };
    assert_eq!(problem.kind, "relay_not_listed");
    assert!(KINDS.contains(&problem.kind));
    assert!(problem.message.contains("region eu"), "{problem:?}");
    assert_eq!(observe(|slot| Input { peers: 0, best: slot, ..relay(slot) }).concat(), []);
}

#[test]
fn known_problem_outlasts_a_cut_and_the_sync_after_it() {
    let cut = 2 * MINUTE..4 * MINUTE;
    let sync = 4 * MINUTE..5 * MINUTE;
    let problems = observe(|slot| Input {
        own: Some(Validator::Unregistered),
        unlisted_in: Some("eu".to_owned()),
        peers: if cut.contains(&slot) { 0 } else { 3 },
        is_syncing: sync.contains(&slot),
        ..healthy(slot)
    });

    for in_slot in &problems[MINUTE as usize..] {
        let kinds: Vec<_> = in_slot.iter().map(|problem| problem.kind).collect();
        assert_eq!(kinds, ["session_keys_missing", "relay_not_listed"]);
    }
}

#[test]
fn problem_ends_with_its_cause() {
    let stalled = observe(|slot| {
        let finalized = if slot < 5 * MINUTE { 998 } else { 998 + slot };
        Input { finalized: Some(finalized), ..healthy(slot) }
    });
    let slots: Vec<usize> = (0..stalled.len()).filter(|slot| !stalled[*slot].is_empty()).collect();
    assert_eq!(slots, (20..100).collect::<Vec<_>>());
}

#[test]
fn second_node_is_remembered_until_its_next_turn() {
    let start = Instant::now();
    let mut state = State::new(SLOT, start);
    let has_twin = |problems: Vec<Problem>| {
        problems.iter().any(|problem| problem.kind == "session_keys_used_twice")
    };
    let seen = Input { twin_block: Some(7), ..healthy(0) };
    assert!(has_twin(judge(&mut state, &seen, start)));
    assert!(has_twin(judge(&mut state, &healthy(1), start + TWIN_MEMORY - SLOT)));
    assert!(!has_twin(judge(&mut state, &healthy(2), start + TWIN_MEMORY)));
}

#[test]
fn sync_without_progress_is_a_problem() {
    let is_stalled = |problems: &Vec<Problem>| problems.iter().any(|it| it.kind == "sync_stalled");
    let syncing = |slot| Input { is_syncing: true, own: None, ..before_block_1(slot) };

    let fetching = observe(|slot| Input { warp_bytes: slot.into(), ..syncing(slot) });
    assert!(!fetching.iter().any(is_stalled));

    // Its only peer is disconnected again and again, until a better one comes.
    let flapping = observe(|slot| match slot < 5 * MINUTE {
        true => Input { is_syncing: slot % 4 == 0, ..syncing(slot) },
        false => healthy(slot),
    });
    assert_eq!(flapping.iter().position(is_stalled), Some(7));
    assert_eq!(flapping.iter().filter(|it| is_stalled(it)).count(), 5 * MINUTE as usize - 7);
}
