use super::*;
use proptest::prelude::*;
use std::collections::HashMap;

const PIECE: u32 = 64 * 1024;

fn rates(total: u64, viewer: u64) -> Rates {
    Rates { total, viewer, burst: Duration::from_secs(1), lanes: 10_000 }
}

fn peers(count: usize) -> Vec<PeerId> {
    (0..count).map(|_| PeerId::random()).collect()
}

/// A simulated viewer: its weight, and the rate at which it can receive, in bytes per second.
#[derive(Clone, Copy, Debug)]
struct SimulatedViewer {
    weight: u32,
    max_rate: u64,
}

/// Number of pieces that a viewer may have sent but not received, as in a send window.
const WINDOW: u32 = 4;

/// Simulates viewers in virtual time, and returns the bytes that each received. A viewer requests
/// its next piece after the previous one was sent, once there is space in its window.
fn simulate(rates: Rates, viewers: &[SimulatedViewer], during: Duration) -> Vec<u64> {
    let start = Instant::now();
    let mut queue = FairQueue::new(rates, start);
    let peers = peers(viewers.len());
    let mut received = vec![0u64; viewers.len()];
    let mut now = start;
    // When each viewer has received everything sent to it, and when it requests its next piece.
    let mut received_until = vec![start; viewers.len()];
    let mut requests: BTreeSet<(Instant, usize)> = (0..viewers.len()).map(|n| (start, n)).collect();
    while now < start + during {
        while let Some((at, n)) = requests.first().copied().filter(|request| request.0 <= now) {
            requests.remove(&(at, n));
            let piece = (n as u64, PIECE);
            queue.enqueue(peers[n], viewers[n].weight, Priority::Play, piece, now);
        }
        let first = requests.first().map(|request| request.0);
        match queue.next(now) {
            Next::Go(ticket) => {
                let n = usize::try_from(ticket).unwrap();
                received[n] += u64::from(PIECE);
                let transfer =
                    Duration::from_secs_f64(f64::from(PIECE) / viewers[n].max_rate as f64);
                received_until[n] = received_until[n].max(now) + transfer;
                requests.insert((now.max(received_until[n] - transfer * (WINDOW - 1)), n));
            }
            Next::At(at) => now = first.map_or(at, |first| first.min(at)),
            Next::Nothing => now = first.unwrap(),
        }
    }
    received
}

const GREEDY: SimulatedViewer = SimulatedViewer { weight: DEFAULT_WEIGHT, max_rate: u64::MAX };

#[test]
fn greedy_viewers_share_the_total_evenly() {
    let total = 12_500_000;
    let received = simulate(rates(total, 0), &[GREEDY; 60], Duration::from_secs(10));
    let fair = total as f64 * 10.0 / 60.0;
    for bytes in &received {
        assert!((*bytes as f64 / fair - 1.0).abs() < 0.05, "{bytes} of {fair}");
    }
    let sum: u64 = received.iter().sum();
    assert!((sum as f64) < total as f64 * 10.0 + 500_000.0, "{sum}");
}

#[test]
fn briefly_idle_lane_keeps_its_virtual_time() {
    let now = Instant::now();
    let mut queue = FairQueue::new(rates(0, 0), now);
    let [heavy, light] = peers(2).try_into().unwrap();
    let mut turns = [0; 2];
    // Each viewer requests its next piece only after the last one was sent, and is idle in between.
    let mut is_idle = [true; 2];
    for _ in 0..400 {
        for (n, (viewer, weight)) in
            [(heavy, 3 * DEFAULT_WEIGHT), (light, DEFAULT_WEIGHT)].into_iter().enumerate()
        {
            if std::mem::take(&mut is_idle[n]) {
                queue.enqueue(viewer, weight, Priority::Play, (n as u64, PIECE), now);
            }
        }
        let Next::Go(n) = queue.next(now) else { panic!() };
        let n = usize::try_from(n).unwrap();
        turns[n] += 1;
        is_idle[n] = true;
    }
    assert_eq!(turns, [300, 100]);
}

#[test]
fn viewer_rate_applies_without_total_limit() {
    let received = simulate(rates(0, 1_000_000), &[GREEDY; 3], Duration::from_secs(10));
    for bytes in received {
        // Ten seconds at its rate, and a burst of one second.
        assert!((10_900_000..11_200_000).contains(&bytes), "{bytes}");
    }
}

#[test]
fn idle_lane_earns_no_credit() {
    let start = Instant::now();
    let mut queue = FairQueue::new(rates(1_000_000, 0), start);
    let [busy, paused] = peers(2).try_into().unwrap();
    let enqueue = |queue: &mut FairQueue, peer, ticket, now| {
        queue.enqueue(peer, DEFAULT_WEIGHT, Priority::Play, (ticket, PIECE), now);
    };
    let mut now = start;
    let mut next_ticket = |queue: &mut FairQueue| loop {
        match queue.next(now) {
            Next::Go(ticket) => return ticket,
            Next::At(at) => now = at,
            Next::Nothing => panic!("a piece is waiting"),
        }
    };
    for _ in 0..100 {
        enqueue(&mut queue, busy, 0, start);
        assert_eq!(next_ticket(&mut queue), 0);
    }
    for _ in 0..10 {
        enqueue(&mut queue, paused, 1, start);
        enqueue(&mut queue, busy, 0, start);
    }
    let order: Vec<u64> = (0..20).map(|_| next_ticket(&mut queue)).collect();
    // The paused lane starts at the virtual time of the other's last piece, so it is ahead by up to
    // two pieces.
    let mut ahead = 0i32;
    for ticket in &order {
        ahead += if *ticket == 1 { 1 } else { -1 };
        assert!((-1..=2).contains(&ahead), "{order:?}");
    }
}

#[test]
fn pieces_are_sent_by_priority() {
    let now = Instant::now();
    let mut queue = FairQueue::new(rates(0, 0), now);
    let [viewer] = peers(1).try_into().unwrap();
    let priorities = [Priority::Prefetch, Priority::Play, Priority::Prefetch, Priority::Seek];
    for (ticket, priority) in (0..).zip(priorities) {
        queue.enqueue(viewer, DEFAULT_WEIGHT, priority, (ticket, PIECE), now);
    }
    let order: Vec<Next> = (0..5).map(|_| queue.next(now)).collect();
    assert_eq!(order, [Next::Go(3), Next::Go(1), Next::Go(0), Next::Go(2), Next::Nothing]);
}

#[test]
fn withdrawn_piece_delays_no_lane() {
    let now = Instant::now();
    let mut queue = FairQueue::new(rates(0, 0), now);
    let [one, other] = peers(2).try_into().unwrap();
    queue.enqueue(one, DEFAULT_WEIGHT, Priority::Play, (1, PIECE), now);
    queue.enqueue(other, DEFAULT_WEIGHT, Priority::Play, (2, PIECE), now);
    queue.withdraw(one, 1, now);
    assert_eq!(queue.busy(), 1);
    assert_eq!(queue.next(now), Next::Go(2));
    // The piece has been sent, and its guard is dropped.
    queue.withdraw(other, 2, now);
    queue.withdraw(PeerId::random(), 3, now);
    assert_eq!((queue.next(now), queue.busy()), (Next::Nothing, 0));
}

#[test]
fn idle_lanes_are_removed() {
    let start = Instant::now();
    let mut queue = FairQueue::new(Rates { lanes: 4, ..rates(0, 100_000) }, start);
    let viewers = peers(20);
    for (ticket, viewer) in (0..).zip(&viewers) {
        queue.enqueue(*viewer, DEFAULT_WEIGHT, Priority::Play, (ticket, PIECE), start);
        assert_eq!(queue.next(start), Next::Go(ticket));
        assert!(queue.lanes.len() <= 5, "{}", queue.lanes.len());
    }
    // Ten seconds later all buckets are full, and another lane advances the virtual time.
    let later = start + Duration::from_secs(10);
    for ticket in 0..12 {
        queue.enqueue(viewers[0], DEFAULT_WEIGHT, Priority::Play, (ticket, 8_000), later);
        assert_eq!(queue.next(later), Next::Go(ticket));
    }
    assert_eq!(queue.lanes.len(), 1);
}

#[test]
fn lanes_with_waiting_pieces_are_kept() {
    let now = Instant::now();
    let mut queue = FairQueue::new(Rates { lanes: 2, ..rates(1, 0) }, now);
    for (ticket, viewer) in (0..).zip(peers(50)) {
        queue.enqueue(viewer, DEFAULT_WEIGHT, Priority::Play, (ticket, PIECE), now);
    }
    assert_eq!((queue.busy(), queue.lanes.len()), (50, 50));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// Each viewer gets at least its share, by weight, of what less demanding viewers leave.
    #[test]
    fn shares_are_max_min_fair(
        viewers in prop::collection::vec((50u32..400, 50_000u64..4_000_000), 2..12),
    ) {
        let total = 5_000_000;
        let viewers: Vec<SimulatedViewer> =
            viewers.into_iter().map(|(weight, max_rate)| SimulatedViewer { weight, max_rate }).collect();
        let seconds = 20;
        let received = simulate(rates(total, 0), &viewers, Duration::from_secs(seconds));

        // Progressive filling: viewers that need less than their share get that, and the others
        // share the rest.
        let mut fair = vec![0.0; viewers.len()];
        let mut open: Vec<usize> = (0..viewers.len()).collect();
        let mut left = total as f64;
        loop {
            let weights: f64 = open.iter().map(|n| f64::from(viewers[*n].weight)).sum();
            let share = |n: usize| left * f64::from(viewers[n].weight) / weights;
            let (satisfied, rest): (Vec<usize>, Vec<usize>) =
                open.iter().partition(|n| viewers[**n].max_rate as f64 <= share(**n));
            if satisfied.is_empty() {
                for n in rest {
                    fair[n] = share(n);
                }
                break;
            }
            for n in satisfied {
                fair[n] = viewers[n].max_rate as f64;
                left -= fair[n];
            }
            open = rest;
            if open.is_empty() {
                break;
            }
        }
        for (n, fair) in fair.iter().enumerate() {
            let rate = received[n] as f64 / seconds as f64;
            // Pieces are not divided.
            prop_assert!(rate >= fair * 0.95 - 2.0 * f64::from(PIECE) / seconds as f64,
                "{n}: {rate} of {fair}, {viewers:?}");
        }
    }

    /// Each piece that is not withdrawn is sent exactly once.
    #[test]
    fn every_piece_is_sent_once(
        steps in prop::collection::vec((0usize..6, 0usize..3, 1u32..200_000, 0u64..50, any::<bool>()), 1..200),
        total in 0u64..2_000_000,
        viewer in 0u64..1_000_000,
    ) {
        let mut now = Instant::now();
        let mut queue = FairQueue::new(rates(total, viewer), now);
        let peers = peers(6);
        let mut open: HashMap<u64, usize> = HashMap::new();
        for (ticket, (n, priority, bytes, ms, withdrawn)) in (0..).zip(steps) {
            now += Duration::from_millis(ms);
            let priority = [Priority::Prefetch, Priority::Play, Priority::Seek][priority];
            queue.enqueue(peers[n], DEFAULT_WEIGHT, priority, (ticket, bytes), now);
            open.insert(ticket, n);
            if withdrawn {
                queue.withdraw(peers[n], ticket, now);
                open.remove(&ticket);
            }
            if let Next::Go(ticket) = queue.next(now) {
                prop_assert!(open.remove(&ticket).is_some());
            }
        }
        loop {
            match queue.next(now) {
                Next::Go(ticket) => prop_assert!(open.remove(&ticket).is_some()),
                Next::At(at) => {
                    prop_assert!(at > now);
                    now = at;
                }
                Next::Nothing => break,
            }
        }
        prop_assert!(open.is_empty(), "{open:?}");
        prop_assert_eq!(queue.busy(), 0);
    }
}
