//! `dht.eclipse`: whether a provider is found although Sybils surround its key, and the attacker's
//! cost.

use crate::{Failure, Outcome, Outcomes, net::numbered_bytes, stats::rounded};
use libp2p::kad::KBucketKey;
use nsn_p2p::Identity;
use nsn_testnet::sim::{EclipseReport, Scenario, SybilBehaviour, Sybils, eclipse};
use serde_json::{Value, json};
use std::{
    hint::black_box,
    io::{Write as _, stderr},
    thread,
    time::{Duration, Instant},
};

/// Number of honest nodes, and of their /16 networks.
const HONEST: usize = 500;
const NETWORKS: usize = 200;
/// Number of Sybils, and of their networks.
const SYBILS: usize = 50;
const SYBIL_NETWORKS: usize = 5;
/// Number of providers that a relay looks for.
const WANTED: usize = 8;
/// Fraction of lookups that must find an honest provider.
const TARGET: f64 = 0.95;
/// Duration of the measurement of key generation.
const GRINDING: Duration = Duration::from_secs(2);

/// Simulates lookups in networks of virtual time, each for another key.
pub(crate) fn run(quick: bool) -> Outcomes {
    let (networks, lookups) = if quick { (10, 20) } else { (100, 50) };
    let mut detail = Vec::new();
    let (mut min_found, mut tries) = (1.0_f64, 0.0);
    for conduct in [SybilBehaviour::Hides, SybilBehaviour::Lies, SybilBehaviour::Invents] {
        for limit in [1, WANTED] {
            writeln!(stderr(), "  Sybils that {conduct:?}, {limit} providers wanted ...")?;
            let simulate =
                |scenario: Scenario| move || eclipse(&scenario, networks, lookups, limit);
            // In parallel, on two cores.
            let (with_defences, without_limit) = thread::scope(|scope| {
                let without_limit = scope.spawn(simulate(open(conduct)));
                (simulate(defended(conduct))(), without_limit.join())
            });
            let without_limit = without_limit.map_err(|_| "a simulation has panicked")?;
            if limit == WANTED {
                min_found = min_found.min(with_defences.success());
            }
            tries = with_defences.tries_an_id.p50;
            detail.push(json!({
                "sybils": format!("{conduct:?}").to_lowercase(),
                "wanted": limit,
                "with_defences": to_json(&with_defences),
                "without_lookup_limit": to_json(&without_limit),
            }));
        }
    }
    let rate = keys_a_second()?;
    Ok(vec![Outcome {
        bench: "dht.eclipse",
        value: rounded(min_found),
        unit: "share found",
        better: "higher",
        target: Some(TARGET),
        detail: json!({
            "how": "simulated",
            "honest": HONEST,
            "honest_networks": NETWORKS,
            "sybils": SYBILS,
            "sybil_networks": SYBIL_NETWORKS,
            "cases": detail,
            "grinding": {
                "keys_a_second_a_core": rounded(rate),
                "tries_an_id_p50": rounded(tries),
                "core_seconds_for_all": rounded(tries * SYBILS as f64 / rate),
            },
        }),
    }])
}

fn to_json(report: &EclipseReport) -> Value {
    json!({
        "found": rounded(report.success()),
        "lookups": report.lookups,
        "networks": report.networks,
        "honest_records_kept_p50": report.kept_by.p50,
        "providers_found_p50": report.providers.p50,
        "ms_p50": rounded(report.millis.p50),
        "ms_p95": rounded(report.millis.p95),
    })
}

/// The defences that libp2p's own queries allow: all but the limit per network within a lookup.
fn open(conduct: SybilBehaviour) -> Scenario {
    let mut scenario = defended(conduct);
    scenario.dht.max_group_in_lookup = None;
    scenario
}

fn defended(conduct: SybilBehaviour) -> Scenario {
    let sybils = Sybils { count: SYBILS, networks: SYBIL_NETWORKS, conduct };
    Scenario { nodes: HONEST, networks: NETWORKS, sybils: Some(sybils), ..Scenario::default() }
        .defended()
}

/// Keys that an attacker can try per second on one core: an ed25519 key, and the hash that
/// determines its point.
fn keys_a_second() -> Result<f64, Failure> {
    let (started, mut count) = (Instant::now(), 0);
    while started.elapsed() < GRINDING {
        for _ in 0..100 {
            count += 1;
            let identity = Identity::from_secret(numbered_bytes(0, count))?;
            black_box(KBucketKey::from(identity.peer_id()));
        }
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}
