//! Invariants under random sequences of events.

use super::*;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Observed(u8, u8, u8),
    Mapped(u8, u8),
    Unmapped(u8, u8),
    Listening(u8),
    ListenerClosed(u8),
    DialBack(usize, u8, u8),
    Unsolicited(u8, u8),
    Stun(Vec<Option<u8>>),
    Connections(usize, usize),
    NetworkChanged,
    Wait(u16),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => (0..4u8, 0..40u8, 0..6u8).prop_map(|(a, b, c)| Step::Observed(a, b, c)),
        1 => (0..4u8, 0..40u8).prop_map(|(a, b)| Step::Mapped(a, b)),
        1 => (0..4u8, 0..40u8).prop_map(|(a, b)| Step::Unmapped(a, b)),
        1 => (0..4u8).prop_map(Step::Listening),
        1 => (0..4u8).prop_map(Step::ListenerClosed),
        3 => (any::<usize>(), 0..3u8, 0..5u8).prop_map(|(a, b, c)| Step::DialBack(a, b, c)),
        1 => (0..4u8, 0..40u8).prop_map(|(a, b)| Step::Unsolicited(a, b)),
        1 => proptest::collection::vec(proptest::option::of(0..4u8), 0..4).prop_map(Step::Stun),
        1 => (0..5usize, 0..5usize).prop_map(|(a, b)| Step::Connections(a, b.min(a))),
        1 => Just(Step::NetworkChanged),
        3 => (0..400u16).prop_map(Step::Wait),
    ]
}

proptest! {
    /// For any sequence of events: advertised addresses are listen addresses or were reached
    /// recently and since the last change of the uplink, and all limits hold.
    #[test]
    fn only_confirmed_addresses_are_advertised(
        steps in proptest::collection::vec(step(), 1..150),
    ) {
        let config = Config { max_candidates: 8, ..Config::default() };
        let mut scene = Scene::with(config.clone(), AddressPolicy::Global, &[]);
        let mut reached = HashMap::<Multiaddr, Instant>::new();
        let mut failed = HashMap::<Multiaddr, u32>::new();
        let mut listened = HashMap::<Multiaddr, usize>::new();
        for step in steps {
            match step {
                Step::Observed(ip, port, by) => scene.observed(&outside(ip, port), by),
                Step::Mapped(ip, port) => scene.on_event(Event::Mapped(outside(ip, port))),
                Step::Unmapped(ip, port) => scene.on_event(Event::Unmapped(outside(ip, port))),
                Step::Listening(ip) => {
                    *listened.entry(outside(100 + ip, 0)).or_default() += 1;
                    scene.on_event(Event::Listening(outside(100 + ip, 0)));
                }
                Step::ListenerClosed(ip) => {
                    if listened.remove(&outside(100 + ip, 0)).is_some() {
                        scene.on_event(Event::ListenerClosed(outside(100 + ip, 0)));
                    }
                }
                Step::DialBack(selector, kind, by) => {
                    let count = scene.tests.len();
                    let Some(index) = selector.checked_rem(count) else { continue };
                    let (tested, _) = scene.tests[index].clone();
                    let outcome = match kind {
                        0 => {
                            reached.insert(tested.clone(), scene.now);
                            failed.remove(&tested);
                            DialBack::Reached(server(by))
                        }
                        1 => {
                            *failed.entry(tested.clone()).or_default() += 1;
                            DialBack::Failed(server(by))
                        }
                        _ => DialBack::Unanswered,
                    };
                    scene.finish_test(&tested, outcome);
                }
                Step::Unsolicited(ip, port) => {
                    let unsolicited = outside(ip, port);
                    if !scene.is_tested(&unsolicited) {
                        scene.finish_test(&unsolicited, DialBack::Reached(server(9)));
                    }
                }
                Step::Stun(ips) => {
                    let ips: Vec<_> =
                        ips.iter().map(|ip| ip.map(|ip| format!("8.8.8.{ip}:5"))).collect();
                    let ips: Vec<_> = ips.iter().map(Option::as_deref).collect();
                    scene.on_event(Event::Stun(report(&ips)));
                }
                Step::Connections(open, udp) => scene.on_event(Event::Connections { open, udp }),
                Step::NetworkChanged => {
                    reached.clear();
                    scene.on_event(slept());
                }
                Step::Wait(time) => scene.wait(secs(time.into())),
            }
            // A test that has timed out is requested again; its late result must not count for the
            // new one.
            let Scene { machine, tests, .. } = &mut scene;
            tests.retain(|(a, _)| machine.entries.get(a).is_some_and(|e| e.testing.is_some()));
            tests.dedup_by(|a, b| a.0 == b.0);

            for addr in &scene.advertised {
                let proof = reached.get(addr).is_some_and(|at| {
                    scene.now.saturating_duration_since(*at) <= config.proof_lasts
                });
                prop_assert!(proof || listened.contains_key(addr), "{addr} is advertised");
            }
            let learned = scene.machine.entries.values().filter(|entry| !entry.is_own()).count();
            prop_assert!(learned <= config.max_candidates + 4, "{learned} learned");
            let running =
                scene.machine.entries.values().filter(|entry| entry.testing.is_some()).count();
            prop_assert!(running <= config.max_tests);
            let verdict = scene.verdict();
            prop_assert!(verdict.confidence <= 100);
            prop_assert_eq!(verdict.confidence == 0, verdict.state == Unknown);
        }
    }
}
