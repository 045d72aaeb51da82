//! Tests of the derived limits, on described machines.

use std::collections::BTreeSet;

use nsn_primitives::limits::Limits;
use proptest::{collection::vec, option, prelude::*, test_runner::RngSeed};

use super::{derive::committed_memory, setting::*, *};
use crate::config::{Args, EffectiveSettings, schema::Mark};

const GB: u64 = 1_000_000_000;
const TB: u64 = 1000 * GB;

const SERVER: Machine = Machine {
    memory: 24 * GB,
    descriptors: 20_000,
    cores: 2,
    origin_disk: Some(20 * TB),
    cache_disk: Some(30 * TB),
    is_validator: false,
};

/// The settings of a relay and super-node with this file.
fn resolve(text: &str) -> EffectiveSettings {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let nsn_config = Some(file.path().to_owned());
    EffectiveSettings::resolve(&Args {
        nsn_config,
        relay: true,
        super_node: true,
        ..Args::default()
    })
    .unwrap()
}

fn apply_and_describe(
    settings: &mut Settings,
    explicit: &ExplicitKeys,
    machine: &Machine,
    problems: &Problems,
) -> Limits {
    apply(settings, explicit, machine, problems);
    describe(settings, explicit, machine)
}

fn limits(mut effective: EffectiveSettings, machine: &Machine) -> Limits {
    let explicit = effective.explicit_keys();
    apply_and_describe(&mut effective.settings, &explicit, machine, &Problems::default())
}

#[test]
fn large_server_carries_15_000_viewers() {
    for is_validator in [false, true] {
        let limits = limits(resolve(""), &Machine { is_validator, ..SERVER });
        assert!(limits.viewers.value >= 15_000, "{limits:?}");
        assert_eq!(limits.viewers.limit, "descriptors");
        assert!(limits.settings[LIVE_WAITING.path] >= 2 * limits.viewers.value);
    }
}

#[test]
fn package_carries_20_000_players_and_20_tb_in_each_store() {
    let unit = include_str!("../../../../../scripts/package/debian/nsn-node.service");
    let descriptors = unit.lines().find_map(|line| line.strip_prefix("LimitNOFILE=")).unwrap();
    let machine = Machine { descriptors: descriptors.parse().unwrap(), ..SERVER };

    let limits = limits(resolve("shards.cache.capacity = '20TB'"), &machine);
    assert!(limits.players.value >= 20_000, "{limits:?}");
    assert_eq!(limits.cached_bytes.unwrap().value, 20 * TB);
    assert_eq!(limits.stored_bytes.unwrap().value, 20 * TB);
}

#[test]
fn only_a_validator_reserves_cores() {
    let threads = |is_validator| {
        let machine = Machine { cores: 1024, is_validator, ..SERVER };
        limits(resolve(""), &machine).settings[THREADS.path]
    };
    assert_eq!([false, true].map(threads), [1024, 512]);
}

#[test]
fn large_server_fetches_two_gigabits_from_100_ms_away() {
    let rate = 2 * GB / 8;
    let Limits { settings, .. } = limits(resolve(""), &SERVER);
    // Each priority has half of the window.
    assert!(settings[SEND_WINDOW.path] / 2 >= rate / 10);
    assert!(settings[PREFETCH_RATE.path] >= rate);
}

#[test]
fn default_value_in_the_file_counts_as_set() {
    let effective =
        resolve("[shards]\nserver = { max_connections = 4096 }\nstore.origin_blobs = 1000000");
    let limits = limits(effective, &SERVER);
    assert_eq!(limits.viewers.value, 3687);
    assert_eq!(limits.viewers.limit, CONNECTIONS.path);
    assert!(limits.viewers.possible >= 15_000);
    assert_eq!(limits.stored_bytes.unwrap().limit, ORIGIN_BLOBS.path);

    let effective = resolve("shards.server.connections_per_second = 100");
    let derived = derive(&effective.settings, &effective.explicit_keys(), &SERVER);
    assert_eq!(derived.shards.server.relaxed_rate, None);
}

#[test]
fn setting_a_limit_to_its_default_is_a_change() {
    let keys = resolve("relay = true\nshards.server.max_connections = 4096").keys;
    assert_eq!(keys.differences(&resolve("").keys), [CONNECTIONS.path]);
}

#[test]
fn value_from_a_host_counts_as_set() {
    let mut effective = resolve("");
    effective.settings.shards.server.max_connections = 7;
    effective.keep_limit(FILLS.path);

    let limits = limits(effective, &SERVER);
    assert_eq!(limits.settings[CONNECTIONS.path], 7);
    assert_eq!(limits.settings[FILLS.path], 64);
}

#[test]
fn lack_of_memory_is_reported() {
    let problems = Problems::default();
    let apply_with = |memory| {
        let machine = Machine { memory, ..SERVER };
        apply_and_describe(&mut resolve("").settings, &ExplicitKeys::default(), &machine, &problems)
    };
    assert_eq!(apply_with(2 * GB).settings[CONNECTIONS.path], 4096);
    assert_eq!(problems.list(), []);

    assert!(apply_with(1024 * MIB).players.value >= 200);
    let listed = problems.list();
    assert_eq!(listed[0].kind, PROBLEM);
    assert!(listed[0].message.contains("1024 MiB of memory"), "{}", listed[0].message);
}

/// Positive numbers of all magnitudes.
fn magnitudes() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64u32).prop_map(|(number, shift)| (number >> shift).max(1))
}

prop_compose! {
    fn machines()(
        memory in prop_oneof![0..64 * GB, magnitudes()],
        descriptors in prop_oneof![0..100_000u64, magnitudes()],
        cores in 1..512u64,
        origin_disk in option::of(magnitudes()),
        is_validator in any::<bool>(),
    ) -> Machine {
        Machine { memory, descriptors, cores, origin_disk, cache_disk: None, is_validator }
    }
}

#[test]
fn formulas_reach_the_marked_settings() {
    let reached: BTreeSet<_> = LIMITS.iter().map(|limit| limit.path.to_owned()).collect();
    assert_eq!(reached, Mark::FollowsMachine.paths());
}

prop_compose! {
    fn valid_settings()(
        values in vec(option::weighted(0.2, magnitudes()), LIMITS.len()),
        capacity in magnitudes(),
        relay in any::<bool>(),
        super_node in any::<bool>(),
    ) -> Settings {
        let mut settings = Settings { relay, super_node, ..Settings::default() };
        for (limit, value) in LIMITS.iter().zip(values) {
            if let Some(value) = value {
                (limit.write)(&mut settings, value);
            }
        }

        let shards = &mut settings.shards;
        shards.cache.capacity = capacity.max(16 * MIB);
        shards.server.body_memory = shards.server.body_memory.max(16 * MIB);
        shards.upstream.memory = shards.upstream.memory.max(16 * MIB);
        settings
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn derived_limits_are_valid_and_fit(settings in valid_settings(), machine in machines()) {
        let explicit = ExplicitKeys::default().with_changes(&settings);
        let mut derived = settings.clone();
        let limits = apply_and_describe(&mut derived, &explicit, &machine, &Problems::default());
        prop_assert!(derived.shards.validate().is_ok());
        prop_assert!(limits.players.value <= limits.viewers.value);
        prop_assert!(limits.viewers.value <= machine.descriptors);

        let minimums = 34 * MIB;
        prop_assert!(budgets(&derived) <= minimums.max(machine.memory / 2) || !settings.relay);
        let quota = machine.memory / if machine.is_validator { 4 } else { 2 };
        prop_assert!(committed_memory(&derived) <= quota.max(committed_memory(&settings)));
    }

    #[test]
    fn only_unset_limits_change(settings in valid_settings(), machine in machines()) {
        let explicit = ExplicitKeys::default().with_changes(&settings);
        let mut derived = derive(&settings, &explicit, &machine);
        let is_cut = budgets(&settings) > machine.memory / 2;

        for limit in LIMITS {
            let before = (limit.read)(&settings);
            let after = (limit.read)(&derived);
            if explicit.contains(limit.path) {
                prop_assert!(after == before || (is_cut && after < before), "{}", limit.path);
            }
            (limit.write)(&mut derived, before);
        }
        prop_assert_eq!(serde_json::to_value(derived).unwrap(), serde_json::to_value(settings).unwrap());
    }

    #[test]
    fn larger_machine_carries_no_less(machine in machines()) {
        let larger = Machine {
            memory: machine.memory.saturating_mul(2),
            descriptors: machine.descriptors.saturating_mul(2),
            ..machine
        };
        let [before, after] = [machine, larger].map(|machine| {
            let mut settings = Settings { super_node: true, ..Settings::default() };
            apply_and_describe(&mut settings, &ExplicitKeys::default(), &machine, &Problems::default())
        });

        prop_assert!(after.viewers.value >= before.viewers.value);
        prop_assert!(after.players.value >= before.players.value);
        prop_assert!(after.stored_bytes.unwrap().value >= before.stored_bytes.unwrap().value);
    }
}
