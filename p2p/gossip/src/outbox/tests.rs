//! The outbox against the rate limiter of a peer.

use super::*;
use crate::author_rates::{AuthorRateLimiter, Charge};
use proptest::prelude::*;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;
const UNBOUND: Rights = Rights { is_bound: false, is_validator: false, is_syncing: false };
const BOUND: Rights = Rights { is_bound: true, is_validator: true, ..UNBOUND };

/// An author on one topic. Each message is its own length.
struct Author {
    outbox: Outbox<usize>,
    topic: Topic,
    now: Instant,
    sent: Vec<(Instant, usize)>,
    failures: Vec<PublishError>,
}

impl Author {
    fn new(rights: Rights) -> Self {
        let now = Instant::now();
        let outbox = Outbox::new(&Config::default(), rights, now);
        Self { outbox, topic: Topic::Video, now, sent: Vec::new(), failures: Vec::new() }
    }

    fn publish(&mut self, size: usize) -> Result<(), PublishError> {
        self.outbox.admit(self.topic, size, Excess::Refuse, self.now)?;
        self.outbox.push(self.topic, size, size, self.now);
        Ok(())
    }

    /// Lets time pass. Returns the number of messages that were sent meanwhile.
    fn run(&mut self, time: Duration) -> usize {
        let end = self.now + time;
        let before = self.sent.len();
        loop {
            while let Some(Departure { message, verdict }) = self.outbox.pop(self.topic, self.now) {
                match verdict {
                    Ok(()) => self.sent.push((self.now, message)),
                    Err(error) => self.failures.push(error),
                }
            }
            if self.now == end {
                return self.sent.len() - before;
            }
            self.now = self.outbox.wakes_at(self.now).unwrap_or(end).min(end);
        }
    }
}

#[test]
fn hold_ends_at_its_release_or_by_itself() {
    let mut author = Author::new(BOUND);
    author.run(MINUTE);
    author.publish(1).unwrap();
    assert!(author.outbox.hold(author.topic, author.now));
    assert_eq!(author.run(SECOND), 0);
    author.outbox.release(author.topic);
    assert_eq!(author.run(Duration::ZERO), 1);

    author.publish(1).unwrap();
    author.outbox.hold(author.topic, author.now);
    assert_eq!(author.run(MAX_HOLD), 1);
    assert!(!author.outbox.hold(author.topic, author.now), "silent peers delay only once");
    assert!(author.outbox.has_hold(author.topic));
    author.outbox.release(author.topic);
    assert!(author.outbox.hold(author.topic, author.now), "the next peers are awaited again");
}

#[test]
fn whole_burst_is_sent_at_any_moment() {
    let bursts = [(UNBOUND, 160, 1), (UNBOUND, 1, MIB), (BOUND, 5120, 1), (BOUND, 2, 16 * MIB)];
    for (rights, count, size) in bursts {
        for (at_start, uptime) in [(rights, Duration::ZERO), (rights, MINUTE), (UNBOUND, SECOND)] {
            let mut author = Author::new(at_start);
            author.run(uptime);
            author.outbox.set_rights(rights, author.now);

            (0..count).for_each(|_| author.publish(size).unwrap());
            assert!(matches!(author.publish(size), Err(PublishError::RateLimited { .. })));
            assert_eq!(author.run(25 * SECOND), count, "{size} bytes after {uptime:?}");
        }
    }
}

#[test]
fn three_quarters_of_a_burst_do_not_wait() {
    let mut author = Author::new(UNBOUND);
    author.run(MINUTE);
    (0..160).for_each(|_| author.publish(1).unwrap());
    assert_eq!(author.run(SECOND), 120 + 10);
}

#[test]
fn largest_payloads_at_the_full_rate_never_fail() {
    let mut author = Author::new(UNBOUND);
    for _ in 0..100 {
        author.publish(MIB).unwrap();
        author.run(16 * SECOND);
    }
    author.run(MINUTE);

    let mut peer = AuthorRateLimiter::new(&Config::default());
    let is_accepted = |&(at, size): &_| {
        peer.take_on_arrival(
            Charge {
                author: [1; 32],
                is_bound: false,
                topic: Topic::Video,
                created_ms: 0,
                bytes: size,
            },
            at,
        )
    };
    assert_eq!(author.sent.into_iter().filter(is_accepted).count(), 100);
}

#[test]
fn flood_of_largest_payloads_keeps_the_margin() {
    let mut author = Author::new(UNBOUND);
    for _ in 0..1000 {
        let _ = author.publish(MIB);
        author.run(SECOND);
    }
    author.run(MINUTE);

    let gaps = author.sent.windows(2).map(|pair| pair[1].0 - pair[0].0);
    assert!(gaps.min().unwrap() > 19 * SECOND);
}

#[test]
fn syncing_node_may_be_bound() {
    let syncing = Rights { is_syncing: true, ..UNBOUND };
    for (count, size) in [(1, 16 * MIB), (5000, 1)] {
        let mut author = Author::new(syncing);
        (0..count).for_each(|_| author.publish(size).unwrap());
        author.outbox.set_rights(syncing, author.now);
        assert_eq!(author.run(MINUTE), count);

        author.outbox.set_rights(UNBOUND, author.now);
        assert!(matches!(author.publish(2 * MIB), Err(PublishError::NotBound { .. })));
    }
}

#[test]
fn refused_call_passes_after_the_stated_time() {
    let mut author = Author::new(UNBOUND);
    author.publish(MIB).unwrap();
    let Err(PublishError::RateLimited { retry_after_ms, .. }) = author.publish(MIB / 2) else {
        panic!("the limit is used up")
    };

    author.run(Duration::from_millis(retry_after_ms - 1));
    assert!(author.publish(MIB / 2).is_err());
    author.run(Duration::from_millis(1));
    assert_eq!(author.publish(MIB / 2), Ok(()));
}

#[test]
fn own_work_is_admitted_beyond_the_limit_up_to_a_bound() {
    let Author { mut outbox, now, .. } = Author::new(UNBOUND);
    let admitted = (0..1000).filter(|_| outbox.admit(Topic::Video, 1, Excess::Wait, now).is_ok());
    assert_eq!(admitted.count(), 3 * 160);
}

#[test]
fn large_message_needs_a_binding_until_it_is_sent() {
    let needs_binding = PublishError::NotBound { size: 2 * MIB, limit: MIB };
    assert_eq!(Author::new(UNBOUND).publish(2 * MIB), Err(needs_binding.clone()));

    let mut author = Author::new(BOUND);
    author.publish(2 * MIB).unwrap();
    author.outbox.set_rights(UNBOUND, author.now);
    assert_eq!(author.run(MINUTE), 0);
    assert_eq!(author.failures, [needs_binding]);
}

#[test]
fn new_validator_votes_when_peers_know_it() {
    let mut author = Author { topic: Topic::Bft, ..Author::new(UNBOUND) };
    author.outbox.set_rights(BOUND, author.now);
    author.publish(1).unwrap();
    assert_eq!([author.run(7 * SECOND), author.run(2 * SECOND)], [0, 1]);
}

#[test]
fn flood_of_other_unbound_authors_ends_in_an_error() {
    let mut author = Author::new(UNBOUND);
    author.publish(1).unwrap();
    for _ in 0..40 {
        (0..640).for_each(|_| author.outbox.on_unbound_message(1, author.now));
        assert_eq!(author.run(SECOND), 0);
    }
    assert!(matches!(author.failures[..], [PublishError::RateLimited { .. }]));
}

#[derive(Clone, Debug)]
enum Step {
    Publish { count: usize, size: usize },
    Wait(Duration),
    Restart,
    Bind,
}

fn step() -> impl Strategy<Value = Step> {
    let size = prop_oneof![0..1000_usize, 0..=MIB, Just(MIB), 0..=16 * MIB];
    prop_oneof![
        6 => (1..300_usize, size).prop_map(|(count, size)| Step::Publish { count, size }),
        6 => (0..20_000_u64).prop_map(|ms| Step::Wait(Duration::from_millis(ms))),
        1 => Just(Step::Restart),
        1 => Just(Step::Bind),
    ]
}

proptest! {
    /// Each message is late by up to the jitter, and the peer sees the binding up to a block later.
    #[test]
    fn peer_accepts_all_that_is_sent(
        steps in prop::collection::vec(step(), 1..20),
        delays in prop::collection::vec(prop_oneof![Just(0.0), Just(1.0), 0.0..1.0], 1..200),
        lag in 0.0..3.0,
    ) {
        let mut author = Author::new(UNBOUND);
        let mut bound_at = None;
        for step in steps {
            match step {
                Step::Publish { count, size } => (0..count).for_each(|_| _ = author.publish(size)),
                Step::Wait(time) => _ = author.run(time),
                Step::Restart => {
                    author.now += JITTER;
                    let rights = if bound_at.is_some() { BOUND } else { UNBOUND };
                    author.outbox = Outbox::new(&Config::default(), rights, author.now);
                }
                Step::Bind => {
                    bound_at.get_or_insert(author.now + SECOND.mul_f64(lag));
                    author.outbox.set_rights(BOUND, author.now);
                }
            }
        }
        author.run(MINUTE);
        prop_assert_eq!(author.outbox.waiting(author.topic), 0);

        let late = author.sent.iter().zip(delays.iter().cycle());
        let mut arrivals: Vec<_> = late.map(|((at, size), part)| (*at + JITTER.mul_f64(*part), *size)).collect();
        arrivals.sort();
        let mut peer = AuthorRateLimiter::new(&Config::default());
        for (at, size) in arrivals {
            let is_bound = bound_at.is_some_and(|bound_at| bound_at <= at);
            let charge = Charge { author: [1; 32], is_bound, topic: author.topic, created_ms: 0, bytes: size };
            prop_assert!(peer.take_on_arrival(charge, at));
        }

        // A peer that catches up accepts them too, in any order.
        let mut peer = AuthorRateLimiter::new(&Config::default());
        for &(at, bytes) in author.sent.iter().rev() {
            let created_ms = u64::try_from((at - author.sent[0].0).as_millis()).unwrap();
            let charge = Charge { author: [1; 32], is_bound: bound_at.is_some(), topic: author.topic, created_ms, bytes };
            prop_assert!(peer.take_pulled(charge, 0));
        }
    }
}

#[test]
fn yielding_callers_leave_half_of_the_burst() {
    let now = Instant::now() + Duration::from_secs(60);
    let mut outbox = Outbox::<()>::new(&Config::default(), Rights::default(), now);
    let mut admitted =
        |excess| (0..200).filter(|_| outbox.admit(Topic::Tasks, 1, excess, now).is_ok()).count();
    assert_eq!([admitted(Excess::Yield), admitted(Excess::Refuse)], [80, 80]);
}
