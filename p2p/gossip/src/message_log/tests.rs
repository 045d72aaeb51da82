//! Readers of a log against the list of all that was appended.

use super::*;
use crate::{Topic, identity::peer_id_of};
use proptest::prelude::*;
use std::iter;

const LIMITS: Limits = Limits {
    readable: 8,
    spared: 8,
    bytes: 3 * ENTRY_BYTES - 1,
    grace: Duration::ZERO,
    age: Duration::from_secs(60),
};
const ROOMY: Limits = Limits { readable: u64::MAX, bytes: 20 * ENTRY_BYTES, ..LIMITS };

/// A message with its number as creation time. The first byte of the payload selects the author.
pub(crate) fn arrival(number: u64, payload: Vec<u8>) -> Arrival {
    let author_key = [payload[0]; 32];
    let author = peer_id_of(&author_key).unwrap();
    let payload = Bytes::from(payload);
    let key = Key::new(&author_key, &blake3::hash(&number.to_le_bytes()));
    let stored = Stored { key, expires_ms: number, data: payload.clone(), pieces: None };
    let message = Message { topic: Topic::Tasks, author, author_key, created_ms: number, payload };
    Arrival { message, stored, is_bound: true, is_authored: false, is_own: false, is_hidden: false }
}

fn empty_log(limits: Limits) -> MessageLog {
    MessageLog::new(1, limits, PreviousLog::default())
}

fn append(log: &mut MessageLog, number: u64, payload: &[u8]) {
    log.append(arrival(number, payload.to_vec()), &iter::empty(), Instant::now());
}

fn read(log: &MessageLog, cursor: &mut Cursor) -> Vec<Delivery> {
    iter::from_fn(|| log.peek(cursor).inspect(|delivery| cursor.consume(delivery))).collect()
}

fn numbers(log: &MessageLog, start: Start) -> Vec<u64> {
    let deliveries = read(log, &mut log.cursor(start, Filter::default()));
    deliveries.iter().map(|it| it.message.created_ms).collect()
}

#[test]
fn subscriber_loses_messages_only_to_their_number() {
    let now = Instant::now();
    let mut log = empty_log(LIMITS);
    let mut slow = log.cursor(Start::Next, Filter::default());
    for number in 0..30 {
        log.append(
            Arrival { is_own: number >= 10, ..arrival(number, vec![1; 40]) },
            &iter::once(&slow),
            now,
        );
        log.trim(&iter::once(&slow), now + LIMITS.age * 2);
    }
    assert_eq!(log.unread(&slow), 8);
    assert_eq!(read(&log, &mut slow).len(), 8);
    assert_eq!(slow.progress.missed, 2, "own messages do not count");

    log.trim(&iter::once(&slow), now);
    assert_eq!(numbers(&log, Start::Oldest), [8, 9]);
    log.trim(&iter::once(&slow), now + LIMITS.age * 2);
    assert!(numbers(&log, Start::Oldest).is_empty());
}

#[test]
fn reader_gets_no_message_again_after_a_restart() {
    let mut before = empty_log(ROOMY);
    let records =
        [1, 2, 3, 4].map(|n| before.append(arrival(n, vec![1]), &iter::empty(), Instant::now()));
    let after_second =
        read(&before, &mut before.cursor(Start::Oldest, Filter::default()))[1].progress;

    // The first message has expired. The others come in another order, among new ones.
    let mut log = MessageLog::new(2, ROOMY, PreviousLog::new(records[1..].iter()));
    let mut subscriber = log.cursor(Start::Next, Filter::default());
    let continued = log.cursor(Start::After(after_second.position), Filter::default()).progress;
    for number in [5, 4, 2, 6, 3] {
        append(&mut log, number, &[1]);
    }

    assert!(continued.has_gap);
    let as_text = continued.position.to_string();
    assert_eq!(numbers(&log, Start::After(as_text.parse().unwrap())), [5, 4, 6, 3]);
    let first = read(&log, &mut subscriber).remove(0).progress.position;
    assert_eq!(numbers(&log, Start::After(first)), [6]);
    assert_eq!(numbers(&log, Start::Oldest), [5, 4, 2, 6, 3]);
    let of_another_node = Position { log: 3, ..after_second.position };
    assert_eq!(numbers(&log, Start::After(of_another_node)), [5, 4, 2, 6, 3]);
}

#[test]
fn position_of_another_log_is_a_gap_before_all_messages() {
    let mut log = empty_log(LIMITS);
    let other = Start::After(Position { log: 2, ..Position::default() });
    let future = Start::After(Position { received: 9, ..log.end });
    assert!(log.cursor(other, Filter::default()).progress.has_gap, "also in an empty log");

    (0..2).for_each(|number| append(&mut log, number, &[1]));
    for start in [other, future] {
        let deliveries = read(&log, &mut log.cursor(start, Filter::default()));
        assert_eq!(
            deliveries.iter().map(|it| it.progress.has_gap).collect::<Vec<_>>(),
            [true, false]
        );
    }
}

#[test]
fn hidden_author_is_not_replayed() {
    let mut log = empty_log(ROOMY);
    (0..4).for_each(|n| append(&mut log, n.into(), &[n % 2]));
    log.hide(&arrival(0, vec![0]).message.author);
    assert_eq!(numbers(&log, Start::Oldest), [1, 3]);
}

#[test]
fn busy_author_displaces_only_its_own_messages() {
    let mut log = empty_log(ROOMY);
    let start = Start::After(log.end);
    for number in 0..1000 {
        append(&mut log, number, if number % 200 == 0 { b"chat/" } else { b"flood/" });
    }

    let mut chat = log.cursor(start, Filter { prefix: b"chat/".to_vec(), has_own: false });
    let deliveries = read(&log, &mut chat);
    assert_eq!(deliveries.len(), 5);
    assert!(deliveries.iter().all(|it| !it.progress.has_gap) && !chat.progress.has_gap);
    assert_eq!(chat.progress.missed, 1000 - 19, "other prefixes count");
    assert!(read(&log, &mut log.cursor(start, Filter::default()))[1].progress.has_gap);
}

#[test]
fn largest_message_stays_for_its_grace_in_a_full_log() {
    let grace = Duration::from_secs(30);
    let mut log = empty_log(Limits { grace, ..ROOMY });
    (0..18).for_each(|author| append(&mut log, author.into(), &[author]));
    append(&mut log, 99, &[99; 5 * ENTRY_BYTES]);
    assert_eq!(numbers(&log, Start::Oldest).last(), Some(&99));

    log.trim(&iter::empty(), Instant::now() + grace);
    assert_eq!(numbers(&log, Start::Oldest), (0..18).collect::<Vec<_>>());
}

#[test]
fn reported_loss_is_a_gap_for_its_prefix_until_it_is_forgotten() {
    let now = Instant::now();
    let mut log = empty_log(ROOMY);
    let start = Start::After(log.end);
    log.interrupt(Head::of(b"jobs/17"), now);
    let has_gap = |log: &MessageLog, prefix: &[u8]| {
        log.cursor(start, Filter { prefix: prefix.to_vec(), has_own: false }).progress.has_gap
    };
    assert!(has_gap(&log, b"jobs/") && !has_gap(&log, b"chat/"));

    log.trim(&iter::empty(), now + Duration::from_secs(601));
    assert!(has_gap(&log, b"chat/"));
}

#[test]
fn each_reader_has_a_gap_while_the_node_is_cut_off() {
    let mut log = empty_log(ROOMY);
    log.is_cut_off = true;
    for start in [Start::Oldest, Start::Next] {
        let mut cursor = log.cursor(start, Filter::default());
        assert!(log.peek(&mut cursor).is_none() && cursor.progress.has_gap);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append {
        payload: Vec<u8>,
        is_own: bool,
    },
    Wait,
    Interrupt,
    /// Reconnects with the text of the last position, and reads up to so many messages.
    Read(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let payload = prop::collection::vec(0..2_u8, 1..30);
    prop_oneof![
        20 => (payload, any::<bool>()).prop_map(|(payload, is_own)| Step::Append { payload, is_own }),
        1 => Just(Step::Wait),
        1 => Just(Step::Interrupt),
        4 => (0..10_usize).prop_map(Step::Read),
    ]
}

proptest! {
    #[test]
    fn reader_gets_each_message_once_or_learns_of_its_loss(
        steps in prop::collection::vec(step(), 0..150),
        prefix in prop::collection::vec(0..2_u8, 0..2),
        has_own: bool,
        readable in prop_oneof![Just(3), Just(u64::MAX)],
    ) {
        let mut now = Instant::now();
        let limits = Limits { readable, bytes: 6 * ENTRY_BYTES, age: Duration::from_secs(2), ..LIMITS };
        let mut log = empty_log(limits);
        let mut position = log.end.to_string();
        let mut wanted = Vec::new();
        let mut got = Vec::new();
        let mut missed = 0;
        let mut was_told = false;
        let was_interrupted = steps.iter().any(|step| matches!(step, Step::Interrupt));

        for (number, step) in (0..).zip(steps.into_iter().chain([Step::Read(100)])) {
            match step {
                Step::Append { payload, is_own } => {
                    wanted.extend((payload.starts_with(&prefix) && (has_own || !is_own)).then_some(number));
                    log.append(Arrival { is_own, ..arrival(number, payload) }, &iter::empty(), now);
                }
                Step::Wait => now += limits.age,
                Step::Interrupt => log.interrupt(Head::UNKNOWN, now),
                Step::Read(count) => {
                    let filter = Filter { prefix: prefix.clone(), has_own };
                    let mut cursor = log.cursor(Start::After(position.parse().unwrap()), filter);
                    for _ in 0..count {
                        let Some(delivery) = log.peek(&mut cursor) else { break };
                        cursor.consume(&delivery);
                        got.push(delivery.message.created_ms);
                        was_told |= delivery.progress.has_gap;
                        prop_assert!(was_told || wanted.starts_with(&got));
                    }
                    was_told |= cursor.progress.has_gap;
                    missed += usize::try_from(cursor.progress.missed).unwrap();
                    position = cursor.progress.position.to_string();
                }
            }

            log.trim(&iter::empty(), now);
            for lane in [&log.received, &log.own] {
                prop_assert!(lane.shares.bytes() <= limits.bytes);
            }
        }

        prop_assert!(got.is_sorted_by(|a, b| a < b) && got.iter().all(|it| wanted.contains(it)));
        let lost = wanted.len() - got.len();
        prop_assert!(lost == missed || (lost < missed && !prefix.is_empty()));
        prop_assert_eq!(was_told, lost > 0 || was_interrupted);
    }

    #[test]
    fn position_is_parsed_or_refused(text in "([0-9a-g]{0,17}-){0,4}[0-9a-f]{0,3}|.*") {
        if let Ok(position) = text.parse::<Position>() {
            prop_assert_eq!(position.to_string().parse(), Ok(position));
        }
    }
}
