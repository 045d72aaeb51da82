//! The view on a simulated block tree: forks, reorgs, equal revisions, gaps in the log and failing
//! reads.

mod tree;

use std::{sync::Arc, time::Duration};

use codec::Encode as _;
use pallet_reputation_runtime_api::{Earned, OverlayKey, Scores};
use proptest::prelude::*;

use super::{
    BlockRef, ChainView, Driver, Metrics, Snapshot, View, build,
    follow::AdvanceKind,
    left_right::{CopyReason, LeftRightTables},
};
use tree::{GENESIS, Tree, block, seeder};

fn metrics() -> Metrics {
    Metrics::register(&prometheus_endpoint::Registry::new()).unwrap()
}

/// A block tree with its view, driver and metrics.
struct Fixture {
    tree: Tree,
    view: ChainView,
    driver: Driver<Tree>,
    metrics: Metrics,
}

fn fixture(tree: Tree) -> Fixture {
    fixture_with(tree, 1_000)
}

fn fixture_with(tree: Tree, limit: usize) -> Fixture {
    let metrics = metrics();
    let tables = LeftRightTables::new(limit, Duration::ZERO);
    let (view, driver) = Driver::new(tree.clone(), tables, metrics.clone());
    driver.advance();
    Fixture { tree, view, driver, metrics }
}

impl Fixture {
    /// Sets the heads and updates the view.
    fn set(&self, best: BlockRef, finalized: BlockRef) -> Arc<Snapshot> {
        self.tree.set(best, finalized);
        self.driver.refresh();
        let snapshot = self.view.snapshot();
        assert_eq!((snapshot.best.block, snapshot.finalized.block), (best, finalized));
        self.check(&snapshot);
        snapshot
    }

    /// Checks that both views match the state of the block they name.
    fn check(&self, snapshot: &Snapshot) {
        for view in [&snapshot.best, &snapshot.finalized] {
            if view.block != BlockRef::NONE {
                self.check_one(view);
            }
        }
    }

    fn check_one(&self, view: &View) {
        let state = self.tree.state_at(view.block);
        assert_eq!((view.revision, view.day), (state.revision, state.day));
        assert_eq!(*view.validators, state.validators);
        assert_eq!(view.bound(), state.peers.len());
        for n in 0..=u8::MAX {
            let earned = state.peers.get(&[n; 32]);
            assert_eq!(view.scores(&[n; 32]), earned.map(|earned| earned.scores_on(state.day)));
        }
        let encoded: Vec<u8> = state.peers.iter().flat_map(|peer| peer.encode()).collect();
        assert_eq!(view.digest(), *blake3::hash(&encoded).as_bytes());
    }
}

const KEY: OverlayKey = [7; 32];
const OTHER: OverlayKey = [8; 32];

/// The key that block `id` changes.
fn key(id: u64) -> OverlayKey {
    [id.to_le_bytes()[0]; 32]
}

#[test]
fn first_snapshot_is_complete_before_the_driver_runs() {
    let tree = Tree::new();
    let one = tree.grow(block(GENESIS, 0), 2, |n| n.earn(KEY, seeder(600)));
    tree.set(one, block(GENESIS, 0));
    let (view, _driver) = build(tree, metrics());
    let snapshot = view.snapshot();
    assert_eq!(snapshot.best.block, one);
    assert_eq!(snapshot.finalized.block.number, 0);
    assert_eq!(view.scores(&KEY), None, "not finalised yet");
    assert_eq!(view.best_scores(&KEY), Some(seeder(600).scores));
    assert_eq!(*view.changes().borrow(), 0, "nothing was different before");
}

#[test]
fn descendant_with_same_revision_keeps_the_table() {
    let fixture = fixture(Tree::new());
    let reads = fixture.tree.reads();
    let mut head = block(GENESIS, 0);
    for id in 2..50 {
        head = fixture.tree.grow(head, id, |_| {});
        fixture.set(head, head);
    }
    assert_eq!(fixture.tree.reads(), reads);
    assert_eq!(*fixture.view.changes().borrow(), 0);
    assert_eq!(fixture.metrics.advances("finalized", AdvanceKind::Kept), 48);
    assert_eq!(fixture.metrics.block("best"), 48);
}

#[test]
fn updates_use_the_log_after_one_full_read() {
    let fixture = fixture(Tree::new());
    let mut head = block(GENESIS, 0);
    for (id, score) in (2..50).zip(300..) {
        let key = key(id % 9);
        head = fixture.tree.grow(head, id, |node| match id % 5 {
            0 => node.unbind(key),
            _ => node.earn(key, seeder(score)),
        });
        fixture.set(head, head);
    }
    assert_eq!(fixture.tree.reads(), 1, "the first one");
    assert_eq!(fixture.metrics.advances("finalized", AdvanceKind::Changed), 48);
    assert!((40..=48).contains(&fixture.metrics.changes("finalized")));
    assert_eq!(fixture.metrics.copies(CopyReason::First), 1, "the spare table");
    assert_eq!(fixture.metrics.copies(CopyReason::Held), 0);
    assert_eq!(fixture.metrics.seconds("finalized"), 49);
    assert_eq!(*fixture.view.changes().borrow(), 48);
}

#[test]
fn held_snapshot_is_unchanged_and_causes_a_copy() {
    let fixture = fixture(Tree::new());
    let mut head = block(GENESIS, 0);
    let mut held = Vec::new();
    for id in 2..12 {
        head = fixture.tree.grow(head, id, |n| n.earn(key(id), seeder(300)));
        held.push(fixture.set(head, head));
    }
    for snapshot in &held {
        fixture.check(snapshot);
    }
    // Except for the first two steps, which had no spare table, and one whose table no snapshot
    // held.
    assert_eq!(fixture.metrics.copies(CopyReason::Held), 8);
    // After they are dropped, the tables are swapped again.
    held.clear();
    for id in 12..22 {
        head = fixture.tree.grow(head, id, |n| n.earn(key(id), seeder(300)));
        fixture.set(head, head);
    }
    assert_eq!(fixture.metrics.copies(CopyReason::Held), 8);
    assert_eq!(fixture.metrics.peers(), 20);
}

#[test]
fn short_log_causes_a_full_read() {
    for log in [Some(3), None] {
        let fixture = fixture(Tree::new());
        fixture.tree.set_log(log);
        let mut head = block(GENESIS, 0);
        for id in 2..12 {
            head = fixture.tree.grow(head, id, |n| n.earn(key(id), seeder(300)));
        }
        fixture.set(head, head);
        assert_eq!(
            fixture.metrics.advances("finalized", AdvanceKind::Rebuilt),
            2,
            "including the first read"
        );
        assert_eq!(fixture.view.scores(&[11; 32]), Some(seeder(300).scores));
    }
}

#[test]
fn lagging_finality_keeps_best_view_incremental() {
    let fixture = fixture(Tree::new());
    let base = block(GENESIS, 0);
    fixture.tree.set_log(Some(3));
    let mut head = base;
    for id in 2..40 {
        head = fixture.tree.grow(head, id, |n| n.earn(key(id), seeder(300)));
        fixture.set(head, base);
    }
    assert_eq!(fixture.tree.reads(), 1, "the previous best view is updated");
    // Finality has caught up, so the best view uses the finalised table again.
    let snapshot = fixture.set(head, head);
    assert!(snapshot.best.peers.same(&snapshot.finalized.peers));
    // A jump beyond the log, away from both views: all peers are read, then changes are applied
    // again.
    for id in 40..50 {
        head = fixture.tree.grow(head, id, |n| n.earn(key(id), seeder(300)));
    }
    let finalized = fixture.view.snapshot().finalized.block;
    fixture.set(head, finalized);
    assert_eq!(fixture.metrics.advances("best", AdvanceKind::Rebuilt), 1);
    let next = fixture.tree.grow(head, 50, |n| n.unbind([41; 32]));
    fixture.set(next, finalized);
    assert_eq!(fixture.metrics.advances("best", AdvanceKind::Rebuilt), 1);
}

#[test]
fn equal_revisions_on_two_forks_do_not_mix() {
    let fixture = fixture(Tree::new());
    let base = block(GENESIS, 0);
    let left = fixture.tree.grow(base, 2, |n| n.earn(KEY, seeder(900)));
    let right = fixture.tree.grow(base, 3, |n| n.earn(OTHER, seeder(100)));
    let right_tip = fixture.tree.grow(right, 4, |_| {});
    let snapshot = fixture.set(left, base);
    assert_eq!(snapshot.best.scores(&KEY), Some(seeder(900).scores));
    let snapshot = fixture.set(right_tip, base);
    assert_eq!(snapshot.best.scores(&OTHER), Some(seeder(100).scores));
    assert_eq!(snapshot.best.scores(&KEY), None);
    assert_eq!(fixture.view.scores(&KEY), None, "neither fork is finalised");
    assert_eq!(fixture.metrics.advances("best", AdvanceKind::Reorganised), 1);
    assert_eq!(fixture.tree.reads(), 1, "a reorg reads only the differences");
    // Back to the first fork, while the finalised block moves too.
    let left_tip = fixture.tree.grow(left, 5, |n| n.earn(OTHER, seeder(901)));
    let snapshot = fixture.set(left_tip, left);
    assert_eq!(snapshot.finalized.scores(&OTHER), None);
    assert_eq!(fixture.metrics.advances("best", AdvanceKind::Reorganised), 2);
}

#[test]
fn reorg_without_a_log_reads_all_peers() {
    let fixture = fixture(Tree::new());
    fixture.tree.set_log(None);
    let base = block(GENESIS, 0);
    let left = fixture.tree.grow(base, 2, |n| n.earn(KEY, seeder(900)));
    let right = fixture.tree.grow(base, 3, |n| n.earn(OTHER, seeder(100)));
    fixture.set(left, base);
    fixture.set(right, base);
    assert_eq!(fixture.metrics.advances("best", AdvanceKind::Rebuilt), 2);
}

#[test]
fn daily_decay_notifies_subscribers() {
    let fixture = fixture(Tree::new());
    let one = fixture.tree.grow(block(GENESIS, 0), 2, |n| n.earn(KEY, seeder(900)));
    fixture.set(one, one);
    let week = fixture.tree.grow(one, 3, |n| n.day = 7);
    fixture.set(week, week);
    assert_eq!(fixture.view.scores(&KEY).unwrap().seeder, 880);
    assert_eq!(fixture.metrics.advances("finalized", AdvanceKind::Kept), 1, "the table is kept");
    assert_eq!(*fixture.view.changes().borrow(), 2);
}

#[test]
fn without_finality_new_keys_are_known_and_none_is_punished() {
    let fixture = fixture(Tree::new());
    let new_key = [99; 32];
    let finalized = fixture.tree.grow(block(GENESIS, 0), 2, |n| n.earn(KEY, seeder(700)));
    let mut best = finalized;
    for id in 0..u64::from(crate::MAX_FINALITY_LAG) {
        best = fixture.tree.grow(best, 3 + id, |n| {
            n.earn(KEY, seeder(0));
            n.earn(new_key, seeder(0));
        });
    }
    fixture.set(best, finalized);
    assert_eq!(fixture.view.scores(&new_key), None);

    let mut changes = fixture.view.changes();
    changes.mark_unchanged();
    fixture.set(fixture.tree.grow(best, 1_000, |_| {}), finalized);
    assert!(changes.has_changed().unwrap());
    assert_eq!([KEY, new_key].map(|key| fixture.view.scores(&key).unwrap().seeder), [700, 500]);
}

#[test]
fn unreadable_block_keeps_the_previous_view() {
    let fixture = fixture(Tree::new());
    let base = block(GENESIS, 0);
    let unreadable = fixture.tree.grow(base, 2, |n| n.earn(KEY, seeder(300)));
    fixture.tree.set_readable(unreadable, false);
    fixture.tree.set(unreadable, base);
    fixture.driver.refresh();
    assert_eq!(fixture.view.snapshot().best.block, base);
    assert_eq!(fixture.metrics.failures("best"), 1);
    let next = fixture.tree.grow(unreadable, 3, |n| n.unbind(KEY));
    fixture.set(next, base);
    // The best state cannot be read, and the finalised block overtakes the previous best view.
    let last = fixture.tree.grow(next, 4, |_| {});
    let unreadable_tip = fixture.tree.grow(last, 5, |_| {});
    fixture.tree.set_readable(unreadable_tip, false);
    fixture.tree.set(unreadable_tip, last);
    fixture.driver.refresh();
    assert_eq!(fixture.view.snapshot().best.block, last);
}

#[test]
fn view_stays_empty_until_a_state_is_readable() {
    let tree = Tree::new();
    let unreadable = tree.grow(block(GENESIS, 0), 2, |_| {});
    tree.set_readable(unreadable, false);
    tree.set(unreadable, unreadable);
    let fixture = fixture(tree);
    assert_eq!(fixture.view.snapshot().best.bound(), 0);
    fixture.driver.refresh();
    let next = fixture.tree.grow(unreadable, 3, |n| n.earn(KEY, seeder(300)));
    fixture.set(next, next);
    assert_eq!(fixture.view.scores(&KEY), Some(seeder(300).scores));
}

#[test]
fn change_of_validators_notifies_subscribers() {
    let fixture = fixture(Tree::new());
    let next = fixture.tree.grow(block(GENESIS, 0), 2, |n| {
        n.validators.insert(KEY);
    });
    assert!(!fixture.view.is_validator(&KEY));
    fixture.set(next, next);
    assert!(fixture.view.is_validator(&KEY));
    assert_eq!(*fixture.view.changes().borrow(), 1);
}

#[test]
fn full_view_counts_refused_keys() {
    let tree = Tree::new();
    let three = tree.grow(block(GENESIS, 0), 2, |n| {
        for key in 0..3 {
            n.earn([key; 32], Earned::default());
        }
    });
    tree.set(three, three);
    let fixture = fixture_with(tree, 2);
    assert_eq!(fixture.view.snapshot().finalized.bound(), 2);
    assert_eq!(fixture.metrics.refused("finalized"), 1);
    let four = fixture.tree.grow(three, 3, |n| n.earn([3; 32], Earned::default()));
    fixture.tree.set(four, four);
    fixture.driver.refresh();
    assert_eq!(fixture.view.snapshot().finalized.bound(), 2);
    assert_eq!(fixture.metrics.refused("finalized"), 2);
    let five = fixture.tree.grow(four, 4, |n| n.earn([0; 32], seeder(300)));
    fixture.tree.set(five, five);
    fixture.driver.refresh();
    assert_eq!(fixture.view.snapshot().finalized.bound(), 2);
    assert_eq!(fixture.metrics.refused("finalized"), 2, "the spare table counts none again");
}

#[tokio::test]
async fn driver_wakes_on_notifications_and_stops_on_shutdown() {
    let Fixture { tree, view, driver, .. } = fixture(Tree::new());
    let shutdown = tokio_util::sync::CancellationToken::new();
    let running = tokio::spawn(Arc::new(driver).run(shutdown.clone()));
    let next = tree.grow(block(GENESIS, 0), 2, |n| n.earn(KEY, seeder(250)));
    let mut changes = view.changes();
    tree.set(next, next);
    changes.changed().await.unwrap();
    assert_eq!(view.scores(&KEY), Some(seeder(250).scores));
    shutdown.cancel();
    running.await.unwrap();
}

/// A step of the property test.
#[derive(Clone, Debug)]
enum Step {
    /// Adds a child block that changes keys.
    Grow { parent: usize, changes: Vec<(u8, Option<u16>)>, day: bool, validator: bool },
    /// Sets the best block.
    Best(usize),
    /// Sets the finalised block.
    Finalize(usize),
    /// Sets how many revisions the log reaches back.
    Log(Option<u64>),
    /// Sets whether the state of a block can be read.
    Readable(usize, bool),
    /// Holds the current snapshot.
    Hold,
    /// Drops all held snapshots.
    Release,
    /// Wakes the driver.
    Refresh,
}

fn step() -> impl Strategy<Value = Step> {
    let change = (0u8..12, prop::option::weighted(0.8, 0u16..=1_000));
    let grow = (any::<usize>(), prop::collection::vec(change, 0..5), any::<bool>(), any::<bool>())
        .prop_map(|(parent, changes, day, validator)| Step::Grow {
            parent,
            changes,
            day,
            validator,
        });
    prop_oneof![
        8 => grow,
        4 => any::<usize>().prop_map(Step::Best),
        2 => any::<usize>().prop_map(Step::Finalize),
        1 => prop_oneof![Just(None), (0u64..4).prop_map(Some), Just(Some(u64::MAX))].prop_map(Step::Log),
        1 => (any::<usize>(), any::<bool>()).prop_map(|(at, readable)| Step::Readable(at, readable)),
        1 => Just(Step::Hold),
        1 => Just(Step::Release),
        8 => Just(Step::Refresh),
    ]
}

/// Blocks and heads of the simulated chain.
struct Simulation {
    fixture: Fixture,
    blocks: Vec<BlockRef>,
    best: BlockRef,
    finalized: BlockRef,
}

impl Simulation {
    fn new() -> Self {
        let genesis = block(GENESIS, 0);
        let fixture = fixture(Tree::new());
        Self { fixture, blocks: vec![genesis], best: genesis, finalized: genesis }
    }

    /// One of the blocks that descend from the finalised one, or that block itself.
    fn pick(&self, index: usize) -> BlockRef {
        let descendants = |block: &&BlockRef| self.descends(**block, self.finalized);
        let descendants: Vec<&BlockRef> = self.blocks.iter().filter(descendants).collect();
        *descendants[index % descendants.len()]
    }

    fn descends(&self, block: BlockRef, ancestor: BlockRef) -> bool {
        super::Chain::descends(&self.fixture.tree, block, ancestor).unwrap()
    }

    fn grow(&mut self, parent: usize, changes: Vec<(u8, Option<u16>)>, day: bool, validator: bool) {
        let id = self.blocks.len() as u64 + GENESIS;
        let new = self.fixture.tree.grow(self.pick(parent), id, |node| {
            node.day += u16::from(day) * 5;
            if validator {
                node.validators = [[(id % 3) as u8; 32]].into();
            }
            // At most one revision per block, and only if something has changed.
            let before = node.peers.clone();
            for (key, score) in changes {
                match score {
                    Some(score) => {
                        let scores = Scores { seeder: score, director: 700, ..Scores::default() };
                        node.peers.insert([key; 32], Earned { scores, days: [node.day; 3] });
                    }
                    None => {
                        node.peers.remove(&[key; 32]);
                    }
                }
            }
            node.revision += u64::from(before != node.peers);
        });
        self.blocks.push(new);
    }

    fn refresh(&self) {
        self.fixture.driver.refresh();
        let snapshot = self.fixture.view.snapshot();
        self.fixture.check(&snapshot);
        for (view, head) in [(&snapshot.best, self.best), (&snapshot.finalized, self.finalized)] {
            if self.fixture.tree.state_at(head).readable {
                assert_eq!(view.block, head);
            }
        }
    }

    fn run(&mut self, steps: Vec<Step>) {
        let mut held = Vec::new();
        for step in steps {
            match step {
                Step::Grow { parent, changes, day, validator } => {
                    self.grow(parent, changes, day, validator);
                }
                Step::Best(index) => self.best = self.pick(index),
                Step::Finalize(index) => {
                    self.finalized = self.pick(index);
                    if !self.descends(self.best, self.finalized) {
                        self.best = self.finalized;
                    }
                }
                Step::Log(revisions) => self.fixture.tree.set_log(revisions),
                Step::Readable(index, readable) => {
                    self.fixture.tree.set_readable(self.pick(index), readable);
                }
                Step::Hold => held.push(self.fixture.view.snapshot()),
                Step::Release => held.clear(),
                Step::Refresh => self.refresh(),
            }
            self.fixture.tree.set(self.best, self.finalized);
            for snapshot in &held {
                self.fixture.check(snapshot);
            }
        }
        self.refresh();
    }
}

proptest! {
    /// Through any sequence of new blocks, reorgs, jumps of finality, gaps in the log, unreadable
    /// states and held snapshots, a view equals the state of the block it names, and that is the
    /// head if its state can be read.
    #[test]
    fn view_always_equals_the_state_of_its_block(steps in prop::collection::vec(step(), 1..80)) {
        Simulation::new().run(steps);
    }
}
