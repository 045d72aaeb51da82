//! Networks of storage nodes that follow their plans, in virtual time.

use super::*;
use crate::{MAX_LINE, Node};
use proptest::prelude::*;

const HOUR: Duration = Duration::from_secs(3600);
const ACTIVE: Registration =
    Registration { bytes: 10, copies: 3, is_active: true, rest: Duration::ZERO };

/// A plan with a content that is assigned to this node first.
fn assigned(content: u32) -> Plan {
    let mut plan = Plan::default();
    plan.assign(content, Some(0), Duration::ZERO);
    plan.register(content, ACTIVE, Duration::ZERO);
    plan
}

#[test]
fn endangered_contents_are_fetched_first() {
    let mut plan = Plan::default();
    let now = Duration::ZERO;
    plan.assign_all(0..9, [(1, 0), (2, 2), (3, 1), (4, 3)], now);
    assert_eq!(plan.unread(9), [1, 2, 3, 4]);
    (1..=4).for_each(|content| plan.register(content, ACTIVE, now));
    assert_eq!(plan.unread(9), []);
    let tasks: Vec<_> = std::iter::from_fn(|| plan.next_task(now)).collect();
    // The fourth one is another node's.
    assert_eq!(tasks, [3, 1, 2].map(Task::Locate));
    assert_eq!(plan.next_fetch(), None);
    [(1, 0), (2, 2), (3, 1)].into_iter().for_each(|(content, n)| plan.located(content, n, now));
    let order: Vec<_> = std::iter::from_fn(|| plan.next_fetch()).collect();
    assert_eq!(order, [3, 2, 1]);
    // Nobody delivers the first one. A new one that no storage node has comes before it.
    plan.fetched(1, Stored::Nothing, false, now);
    plan.assign(8, Some(0), HOUR);
    plan.register(8, ACTIVE, HOUR);
    while let Some(Task::Locate(content)) = plan.next_task(HOUR) {
        plan.located(content, 0, HOUR);
    }
    assert_eq!([plan.next_fetch(), plan.next_fetch()], [Some(8), Some(1)]);
    let Summary { contents, undelivered, missing_bytes, .. } = plan.summary();
    assert_eq!((contents, undelivered, missing_bytes), (4, 1, 40));
}

#[test]
fn newest_of_many_undelivered_contents_comes_first() {
    let mut plan = Plan::default();
    let now = Duration::ZERO;
    plan.assign_all(0..100, (0..100).map(|content| (content, 0)), now);
    (0..100).for_each(|content| plan.register(content, ACTIVE, now));
    for content in [99, 0, 98, 1] {
        assert_eq!(plan.next_task(now), Some(Task::Locate(content)));
        plan.located(content, 0, now);
    }
    assert_eq!(plan.next_fetch(), Some(99));
}

#[test]
fn undelivered_content_is_tried_ever_less() {
    let mut plan = assigned(1);
    let mut now = Duration::ZERO;
    let mut pauses = Vec::new();
    for _ in 0..9 {
        assert_eq!(plan.next_task(now), Some(Task::Locate(1)));
        plan.located(1, 0, now);
        assert_eq!(plan.next_fetch(), Some(1));
        plan.fetched(1, Stored::Nothing, false, now);
        let due = plan.next_due().unwrap();
        pauses.push((due - now).as_secs());
        now = due;
    }
    assert_eq!(pauses, [30, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
    assert_eq!(plan.summary().undelivered, 1);
    // An offer ends the pause.
    assert!(plan.offer(1, ACTIVE, now));
    assert!(!plan.offer(1, ACTIVE, now), "it is being fetched");
    plan.fetched(1, Stored::Whole, true, now);
    assert!(!plan.offer(1, ACTIVE, now), "it is stored");
    assert_eq!((plan.next_due(), plan.summary().whole), (None, 1));
}

#[test]
fn part_without_new_data_is_deleted_after_a_day() {
    let mut plan = Plan::default();
    // A client offers it to a node that is only next in line, and leaves.
    assert!(plan.offer(1, ACTIVE, Duration::ZERO));
    plan.fetched(1, Stored::Partly, true, HOUR);
    let now = loop {
        let now = plan.next_due().unwrap();
        match plan.next_task(now).unwrap() {
            Task::Release(1, 3) => plan.deleted(1, false, now),
            Task::Delete(1) => break now,
            other => panic!("{other:?}"),
        }
    };
    assert!(now >= 25 * HOUR && now <= 26 * HOUR, "{now:?}");
    plan.deleted(1, true, now);
    assert_eq!((plan.next_due(), plan.contents.len()), (None, 0));
}

#[test]
fn part_of_an_assigned_content_stays() {
    let mut plan = assigned(1);
    plan.set_stored(1, Stored::Partly, Duration::ZERO);
    for day in 1..5 {
        let now = day * 24 * HOUR;
        assert_eq!(plan.next_task(now), Some(Task::Locate(1)));
        plan.located(1, 0, now);
        assert_eq!(plan.next_fetch(), Some(1));
        plan.fetched(1, Stored::Partly, false, now);
    }
}

#[test]
fn failed_deletion_pauses() {
    let mut plan = Plan::default();
    assert!(plan.offer(1, ACTIVE, Duration::ZERO));
    plan.fetched(1, Stored::Partly, false, 25 * HOUR);
    assert_eq!(plan.next_task(25 * HOUR), Some(Task::Delete(1)));
    plan.deleted(1, false, 25 * HOUR);
    assert_eq!(plan.next_task(25 * HOUR), None);
    assert_eq!(plan.next_task(26 * HOUR), Some(Task::Delete(1)));
}

#[test]
fn ended_content_is_deleted_after_its_rest() {
    let mut plan = assigned(1);
    plan.set_stored(1, Stored::Whole, Duration::ZERO);
    assert_eq!(plan.known_after(None, 9), [1]);
    assert_eq!(plan.next_task(HOUR), None);
    let ended = Registration { is_active: false, ..ACTIVE };
    plan.register(1, Registration { rest: 5 * HOUR, ..ended }, HOUR);
    assert_eq!(plan.next_due(), Some(6 * HOUR));
    // It is taken down.
    plan.register(1, ended, HOUR);
    assert_eq!(plan.next_task(HOUR), Some(Task::Delete(1)));
    plan.deleted(1, true, HOUR);
    assert_eq!(plan.next_task(9 * HOUR), None);
    // It may become active again, if the operator had denied it.
    assert_eq!(plan.known_after(None, 9), [1]);
    plan.register(1, Registration::GONE, HOUR);
    assert_eq!(plan.known_after(None, 9), []);
}

#[test]
fn own_content_is_neither_fetched_nor_deleted() {
    let mut plan = assigned(1);
    plan.set_stored(1, Stored::Own, Duration::ZERO);
    assert_eq!(plan.summary().whole, 1);
    plan.assign(1, None, HOUR);
    plan.register(1, Registration::GONE, HOUR);
    assert_eq!((plan.next_due(), plan.summary()), (None, Summary::default()));
}

#[test]
fn change_during_a_task_counts_after_it() {
    let mut plan = assigned(1);
    assert_eq!(plan.next_task(HOUR), Some(Task::Locate(1)));
    plan.located(1, 2, HOUR);
    assert_eq!(plan.next_fetch(), Some(1));
    plan.assign(1, None, HOUR);
    assert_eq!(plan.next_task(HOUR), None);
    plan.fetched(1, Stored::Whole, true, HOUR);
    assert_eq!((plan.next_due(), plan.summary().leaving), (None, 1), "until its room is needed");
    plan.trim(9, HOUR);
    assert_eq!(plan.next_task(HOUR), Some(Task::Release(1, 3)));
}

/// Answers the next task, which must be the count of content 1. Returns its time.
fn count(plan: &mut Plan, copies: usize) -> Duration {
    let now = plan.next_due().unwrap();
    assert_eq!(plan.next_task(now), Some(Task::Count(1)));
    plan.counted(1, copies, now);
    now
}

#[test]
fn next_in_line_stands_in_after_low_counts() {
    for (rank, counts) in [(3, &[2, 3, 2, 2][..]), (4, &[2, 2, 2])] {
        let mut plan = assigned(1);
        plan.assign(1, Some(rank), Duration::ZERO);
        let times: Vec<_> = counts.iter().map(|copies| count(&mut plan, *copies)).collect();
        assert!(times[0] < 24 * HOUR && times[1] == times[0] + HOUR);
        let mut now = *times.last().unwrap();
        for stored in [Stored::Nothing, Stored::Whole] {
            assert_eq!(plan.next_task(now), Some(Task::Locate(1)));
            plan.located(1, 2, now);
            assert_eq!(plan.next_fetch(), Some(1));
            plan.fetched(1, stored, stored.is_whole(), now);
            now = count(&mut plan, 2);
        }
        assert_eq!(
            plan.summary(),
            Summary { for_others: 1, bytes_for_others: 10, ..Summary::default() }
        );
        assert_eq!(count(&mut plan, 3), now + 24 * HOUR);
        assert_eq!(plan.summary(), Summary { leaving: 1, ..Summary::default() });
    }
}

#[test]
fn copies_are_counted_soon_after_a_node_has_stopped() {
    let mut plan = assigned(1);
    plan.assign(1, Some(4), Duration::ZERO);
    let now = count(&mut plan, 3);
    plan.assign(1, Some(3), now);
    assert_eq!(plan.next_due(), Some(now + HOUR));
}

#[test]
fn copy_that_cannot_be_released_is_one_for_others() {
    let mut plan = assigned(1);
    plan.assign(1, Some(3), Duration::ZERO);
    plan.set_stored(1, Stored::Whole, Duration::ZERO);
    plan.trim(0, Duration::ZERO);
    assert_eq!(plan.next_task(Duration::ZERO), Some(Task::Release(1, 3)));
    plan.deleted(1, false, Duration::ZERO);
    assert_eq!(plan.summary().for_others, 1);
}

#[test]
fn copies_for_others_give_way_last() {
    let mut plan = assigned(1);
    plan.assign(1, Some(3), Duration::ZERO);
    plan.set_stored(1, Stored::Whole, Duration::ZERO);
    let now = count(&mut plan, 2).max(count(&mut plan, 2));
    for (content, rank) in [(2, 5), (3, 6), (4, 0)] {
        plan.assign(content, Some(rank), now);
        plan.set_stored(content, Stored::Whole, now);
        plan.register(content, ACTIVE, now);
    }
    assert_eq!((plan.fits(4, 10, 20), plan.fits(2, 10, 20)), (true, false));
    let released = [40, 39, 20, 0, 0].map(|room| {
        plan.trim(room, now);
        plan.next_task(now)
    });
    let [first, second, last] =
        [(3, 3), (2, 3), (1, 2)].map(|(n, proofs)| Some(Task::Release(n, proofs)));
    assert_eq!(released, [None, first, second, last, None]);
}

/// Storage nodes, their plans and disks, and the contents. Transfers take no time.
#[derive(Default)]
struct World {
    nodes: Vec<(Node, Plan, BTreeSet<u32>)>,
    /// Nodes that left in good order and still run.
    left: Vec<(Node, Plan, BTreeSet<u32>)>,
    contents: u32,
    next_index: u32,
    now: Duration,
}

impl World {
    fn join(&mut self, units: u32) {
        let index = self.next_index;
        self.next_index += 1;
        let [account, ..] = index.to_le_bytes();
        let node = Node { index, account: [account; 32], units, seed: u64::from(index) * 77 };
        self.nodes.push((node, Plan::default(), BTreeSet::new()));
        self.assign();
    }

    fn placements(&self) -> (Placement, Placement) {
        let node = |(node, ..): &(Node, Plan, BTreeSet<u32>)| *node;
        let current: Vec<_> = self.nodes.iter().map(node).collect();
        let recent = current.iter().copied().chain(self.left.iter().map(node)).collect();
        (Placement::new(current), Placement::new(recent))
    }

    /// Tells all nodes the list of the chain.
    fn assign(&mut self) {
        let (placement, _) = self.placements();
        for (node, plan, _) in self.nodes.iter_mut().chain(&mut self.left) {
            let numbers = 0..self.contents;
            plan.assign_all(numbers.clone(), placement.assigned(node.index, numbers), self.now);
            for content in plan.unread(usize::MAX) {
                plan.register(content, ACTIVE, self.now);
            }
        }
    }

    /// Registers a content and offers it to its first node.
    fn publish(&mut self) {
        let content = self.contents;
        self.contents += 1;
        self.assign();
        let first = self.placements().0.nodes_of(content, 1);
        let (_, plan, disk) =
            self.nodes.iter_mut().find(|(node, ..)| first == [node.index]).unwrap();
        assert!(plan.offer(content, ACTIVE, self.now));
        disk.insert(content);
        plan.fetched(content, Stored::Whole, true, self.now);
    }

    fn copies(&self, content: u32) -> Vec<u32> {
        let all = self.nodes.iter().chain(&self.left);
        all.filter(|(.., disk)| disk.contains(&content)).map(|(node, ..)| node.index).collect()
    }

    /// Runs all plans for some hours.
    fn run(&mut self, hours: u32) {
        let (placement, recent) = self.placements();
        let end = self.now + hours * HOUR;
        while self.now < end {
            self.now += HOUR / 4;
            for at in 0..self.nodes.len() + self.left.len() {
                self.step(at, &placement, &recent);
            }
        }
    }

    fn step(&mut self, at: usize, placement: &Placement, recent: &Placement) {
        loop {
            let copies: Vec<_> = (0..self.contents).map(|content| self.copies(content)).collect();
            let mut all = self.nodes.iter_mut().chain(&mut self.left);
            let (node, plan, disk) = all.nth(at).unwrap();
            let local = Some(node.index);
            let found = |content: u32| {
                let others = holders(recent, content, ACTIVE.copies, local);
                others.iter().filter(|node| copies[content as usize].contains(node)).count()
            };
            let before = |content: u32| {
                let others = predecessors(placement, content, ACTIVE.copies, local);
                others.iter().filter(|node| copies[content as usize].contains(node)).count()
            };
            // No disk has room for a copy that is not needed.
            plan.trim(0, self.now);
            match plan.next_task(self.now) {
                Some(Task::Count(content)) => plan.counted(content, before(content), self.now),
                Some(Task::Locate(content)) => plan.located(content, found(content), self.now),
                Some(Task::Release(content, proofs)) => {
                    let all = before(content) >= proofs.into();
                    if all {
                        disk.remove(&content);
                    }
                    plan.deleted(content, all, self.now);
                }
                Some(Task::Delete(content)) => panic!("{content} is active"),
                None => {
                    let Some(content) = plan.next_fetch() else { return };
                    let stored = match found(content) {
                        0 => Stored::Nothing,
                        _ => Stored::Whole,
                    };
                    if stored == Stored::Whole {
                        disk.insert(content);
                    }
                    plan.fetched(content, stored, stored == Stored::Whole, self.now);
                }
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Event {
    Publish(u8),
    Join(u32),
    /// The disk of a node is lost; the chain drops the node.
    Lose(prop::sample::Index),
    /// Nodes retire at the same time, and run until they have no content left.
    Retire(Vec<prop::sample::Index>),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (1u8..4).prop_map(Event::Publish),
        (1u32..9).prop_map(Event::Join),
        any::<prop::sample::Index>().prop_map(Event::Lose),
        prop::collection::vec(any::<prop::sample::Index>(), 1..4).prop_map(Event::Retire),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Whatever happens, as long as repairs are done before the next disk is lost: every content
    /// ends on exactly the nodes that the hash names.
    #[test]
    fn contents_end_on_their_nodes(events in prop::collection::vec(event(), 1..25)) {
        let mut world = World::default();
        (0..6).for_each(|units| world.join(units + 1));
        for event in events {
            match event {
                Event::Publish(count) => (0..count).for_each(|_| world.publish()),
                Event::Join(units) => world.join(units),
                Event::Lose(index) if world.nodes.len() > 4 => {
                    world.nodes.remove(index.index(world.nodes.len()));
                }
                Event::Retire(indexes) => {
                    for index in indexes {
                        if world.nodes.len() > 4 {
                            let node = world.nodes.remove(index.index(world.nodes.len()));
                            world.left.push(node);
                        }
                    }
                }
                Event::Lose(_) => {}
            }
            world.assign();
            world.run(5);
            let (placement, _) = world.placements();
            for content in 0..world.contents {
                let mut expected = placement.nodes_of(content, ACTIVE.copies.into());
                expected.sort_unstable();
                let mut copies = world.copies(content);
                copies.sort_unstable();
                prop_assert_eq!(copies, expected);
            }
            prop_assert!(world.left.iter().all(|(.., disk)| disk.is_empty()));
            world.left.clear();
        }
        let ranks = world.nodes.iter().map(|(_, plan, _)| plan.contents.len()).sum::<usize>();
        prop_assert!(ranks <= world.contents as usize * MAX_LINE);
    }
}
