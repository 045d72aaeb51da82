use super::*;

const SLOT: Duration = Duration::from_secs(3);

/// A validator of four in slot 100, with peers, that has never made a block.
const NEW: Input = Input {
    has_peers: true,
    works_alone: false,
    is_syncing: false,
    is_behind: false,
    validators: 4,
    slot: 100,
    newest: None,
    made_here: None,
};

/// Decisions for one input in each slot, from slot 100 on.
fn decide(inputs: impl IntoIterator<Item = Input>) -> Vec<Decision> {
    let (mut listener, begin) = (Listener::new(SLOT), Instant::now());
    let inputs = (0..).zip(inputs);
    inputs.map(|(n, input)| listener.decide(&input, begin + SLOT * n)).collect()
}

#[test]
fn restarted_validator_signs_at_once() {
    let restarted = Input { newest: Some(97), made_here: Some(97), ..NEW };
    assert_eq!(decide([restarted]), [Decision::Sign]);
    let lost_its_fork = Input { newest: Some(93), ..restarted };
    assert_eq!(decide([lost_its_fork]), [Decision::Sign]);
    let long_away = Input { newest: None, ..restarted };
    assert_eq!(decide([long_away]), [Decision::Sign]);
    let clock_set_back = Input { slot: 95, ..restarted };
    assert_eq!(decide([clock_set_back]), [Decision::Sign]);
}

#[test]
fn unused_keys_sign_at_once() {
    assert_eq!(decide([NEW]), [Decision::Sign]);
    let alone = Input { has_peers: false, works_alone: true, ..NEW };
    assert_eq!(decide([alone]), [Decision::Sign], "a new chain begins with one node");
}

#[test]
fn moved_validator_listens_for_one_round() {
    let moved = Input { newest: Some(96), ..NEW };
    let listens = (1..=5).rev().map(|slots| Decision::Listen(SLOT * slots));
    let expected: Vec<Decision> = listens.chain([Decision::Sign]).collect();
    assert_eq!(decide([moved; 6]), expected);
    // The chain stands still, for example since all validators were restored from backups.
    assert_eq!(decide([Input { newest: Some(3), ..moved }; 6]), expected);
}

#[test]
fn abandoned_machine_never_signs() {
    let syncing = Input { is_syncing: true, newest: Some(7), made_here: Some(7), ..NEW };
    let synced = Input { is_syncing: false, newest: Some(98), ..syncing };
    let twin_signs = Input { newest: Some(102), slot: 102, ..synced };
    let decisions = decide([syncing, synced, twin_signs]);
    assert_eq!(decisions, [Decision::Wait, Decision::Listen(SLOT * 7), Decision::End]);
    let twin_missed_a_slot = Input { newest: Some(106), slot: 107, ..synced };
    let decisions = decide([synced; 7].into_iter().chain([twin_missed_a_slot]));
    assert_eq!(decisions[6..], [Decision::Listen(SLOT), Decision::End]);
}

#[test]
fn newest_blocks_are_awaited_for_a_round() {
    let offline = Input { has_peers: false, newest: Some(97), made_here: Some(97), ..NEW };
    assert_eq!(decide([offline; 100]), [Decision::Wait; 100], "it could not make blocks either");
    let behind = Input { has_peers: true, is_behind: true, ..offline };
    assert_eq!(decide([offline, behind, NEW]), [Decision::Wait, Decision::Wait, Decision::Sign]);
    // A peer names a block that it never sends.
    assert_eq!(decide([behind; 6])[4..], [Decision::Wait, Decision::Sign]);
}

#[test]
fn only_validator_goes_on_without_peers() {
    let alone = Input { has_peers: false, works_alone: true, validators: 1, ..NEW };
    let restarted = Input { newest: Some(99), made_here: Some(99), ..alone };
    let listens = [2, 1].map(|slots| Decision::Listen(SLOT * slots));
    assert_eq!(decide([restarted; 3]), [listens[0], listens[1], Decision::Sign]);
}
