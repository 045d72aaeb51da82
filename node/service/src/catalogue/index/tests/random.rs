//! After random calls of the real pallet, kills, reverted blocks and gaps, the index equals a fresh scan.
//!
//! `NSN_SEEDS=N` runs N seeds instead of [`SEEDS`].

use frame_support::{
    traits::{Hooks as _, fungible::Mutate as _},
    weights::Weight,
};
use nsn_primitives::{AccountId, catalogue::LinkTarget};
use nsn_runtime::{Balances, Catalogue, Runtime, RuntimeCall, RuntimeOrigin, System};
use pallet_catalogue::{Call, LateEvents, Settings, Sizes, Spared};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use sp_core::storage::Storage;
use sp_runtime::traits::Dispatchable as _;

use super::*;
use crate::chain::mock::MockBlock;

const SEEDS: u64 = 12;
const ACTIONS: usize = 150;

/// A seed with which another content gets the number of a barred one.
const REUSED_NUMBER: u64 = 351;

/// Blocks of a week. A day is one block, so each removal is noticed at once.
const WEEK: u32 = 7;

struct World {
    chain: Arc<MockChain>,
    client: Arc<Client>,
    rng: StdRng,
    /// Whether the runtime is that of release 622e5927, whose links have no events.
    is_released: bool,
}

fn account(n: u8) -> AccountId {
    [n + 1; 32].into()
}

/// Runs `work` on the state of a block, and returns the new state.
fn execute(block: &MockBlock, work: impl FnOnce()) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut storage = Storage { top: block.storage.clone(), ..Storage::default() };
    sp_state_machine::BasicExternalities::execute_with_storage(&mut storage, work);
    storage.top
}

impl World {
    fn best(&self) -> u32 {
        self.client.headers().info().best_number
    }

    /// Makes a call, which mostly succeeds.
    fn call(&mut self) {
        let rng = &mut self.rng;
        let known = Catalogue::newest(None, 12).choose(rng).cloned();
        let known = known.unwrap_or_else(|| film(State::Active));
        let number = known.number;
        let id = known.id;
        let any_id = [rng.random_range(0..24); 32];
        let weeks = rng.random_range(1..5);
        let title = Vec::from(*["", "Lake", "Über"].choose(rng).unwrap());
        let name = vec![rng.random_range(b'a'..=b'b')];

        let call = match rng.random_range(0..if self.is_released { 15 } else { 20 }) {
            0..4 => {
                Call::publish { id: any_id, bytes: 9, copies: 2, weeks, media_type: vec![], title }
            }
            4..10 => Call::set_link {
                name,
                target: Some(LinkTarget { content: id, title, description: vec![] }),
            },
            10..12 => Call::set_link { name, target: None },
            12 => Call::renew { number, weeks },
            13 => Call::retire { number },
            14 => Call::take_down { id },
            15 => Call::bar { id: any_id },
            16..18 => Call::release { id: any_id },
            18 => Call::spare { id: any_id, spared: rng.random() },
            _ => Call::raise_copies { number, copies: known.copies + 1 },
        };
        let origin = match call {
            Call::publish { .. } => RuntimeOrigin::signed(account(rng.random_range(0..2))),
            Call::take_down { .. }
            | Call::bar { .. }
            | Call::release { .. }
            | Call::spare { .. } => RuntimeOrigin::root(),
            _ => RuntimeOrigin::signed(known.publisher),
        };
        let _ = RuntimeCall::from(call).dispatch(origin);
    }

    fn run_block(&mut self, number: u32) {
        System::set_block_number(number);
        System::reset_events();
        // Each real block has an event.
        System::remark_with_event(RuntimeOrigin::signed(account(0)), vec![]).unwrap();
        if number == 1 {
            Settings::<Runtime>::mutate(|terms| terms.week = WEEK);
            for n in 0..2 {
                Sizes::<Runtime>::mutate(|sizes| sizes.resize(0, 1));
                Balances::set_balance(&account(n), 1 << 80);
            }
        }

        Catalogue::on_initialize(number);
        (0..self.rng.random_range(0..4)).for_each(|_| self.call());
        Catalogue::on_idle(number, Weight::MAX);
        if self.is_released {
            LateEvents::<Runtime>::kill();
        }
        Catalogue::on_finalize(number);
    }

    fn author(&mut self) {
        let number = self.best() + 1;
        Arc::clone(&self.chain).author(|block| {
            block.fork = self.rng.random();
            block.storage = execute(&block.clone(), || {
                self.run_block(number);
                block.summary = Some(Catalogue::summary());
                block.contents = Catalogue::newest(None, u32::MAX).into_iter().rev().collect();
                block.link_changes = Catalogue::link_changes();

                let numbers: Vec<u32> = block.contents.iter().map(|it| it.number).collect();
                let links = Catalogue::links_of(numbers.clone()).into_iter().zip(numbers);
                block.links = links.filter_map(|(link, number)| Some((number, link?))).collect();
            });
        });
    }

    /// Compares the rows that stand in at a recent block with its state. Returns their number.
    fn check_draw(&self, node: &Node, depth: u32) -> usize {
        let hash = self.client.headers().hash(self.best().saturating_sub(depth)).unwrap().unwrap();
        let Ok(state) = self.chain.state(hash) else { return 0 };

        let rows = node.index.active_at(hash, &Vec::from_iter(0..40)).unwrap_or_default();
        assert!(rows.values().all(|row| state.contents.contains(row)), "{rows:?}");
        rows.len()
    }

    /// Compares an index with a new one, and that with the state.
    fn check(&self, node: &mut Node, context: &str) {
        self.chain.finalize(self.best());
        let mut fresh = Node::new(&self.client);
        node.finish();
        fresh.finish();
        let rows = |node: &Node| {
            node.index.read_now(|view| view.by_number(0, u32::MAX, usize::MAX)).unwrap()
        };
        assert_eq!(rows(node), rows(&fresh), "{context}");
        assert_eq!(node.entries(), fresh.entries(), "{context}");
        assert_eq!(node.takedowns(), fresh.takedowns(), "{context}");

        let state = self.chain.state(self.client.headers().info().best_hash).unwrap();
        assert!(rows(node).iter().map(|row| &row.content).eq(&state.contents), "{context}");
        let barred = state.contents.iter().filter(|it| it.state == State::TakenDown).count();
        assert_eq!(node.takedowns().barred.len(), barred, "{context}");
        execute(&state, || {
            assert_eq!(node.takedowns().spared.len(), Spared::<Runtime>::iter().count())
        });
    }
}

#[test]
fn index_equals_a_fresh_scan() {
    let seeds = std::env::var("NSN_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    let mut steps = [0, 0];
    let mut drawn = 0;

    for seed in (0..seeds).chain([REUSED_NUMBER]) {
        let chain = MockChain::new();
        let client = chain.client();
        let mut node = Node::new(&client);
        let mut world =
            World { chain, client, rng: StdRng::seed_from_u64(seed), is_released: seed % 2 == 0 };
        world.author();

        for action in 0..ACTIONS {
            drawn += world.check_draw(&node, [0, 1, 4][action % 3]);
            let best = world.best();
            match world.rng.random_range(0..100) {
                0..55 => world.author(),
                55..85 => {
                    world.chain.finalize(best);
                    steps[usize::from(node.step().unwrap())] += 1;
                }
                85..89 => node.restart(|_| ()),
                89..91 => world
                    .chain
                    .revert_to(world.rng.random_range(best.saturating_sub(9).max(1)..=best)),
                91..93 => world.chain.prune_below(best),
                _ => world.check(&mut node, &format!("seed {seed}, action {action}")),
            }
        }
        world.check(&mut node, &format!("seed {seed}"));
    }
    assert!(drawn > 0);
    assert!(
        steps.iter().all(|count| *count > seeds),
        "steps by events, and steps of scans: {steps:?}"
    );
}
