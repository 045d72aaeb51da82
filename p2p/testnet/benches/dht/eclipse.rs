//! `dht.eclipse`: whether a provider is found although Sybils surround its key.

use crate::{Outcome, Outcomes, stats::rounded};
use nsn_testnet::sim::{Scenario, SybilBehaviour, Sybils, eclipse};
use serde_json::json;
use std::{
    io::{Write as _, stderr},
    thread,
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

/// Simulates lookups in networks of virtual time, each for another key.
pub(crate) fn run(quick: bool) -> Outcomes {
    let (networks, lookups) = if quick { (10, 20) } else { (100, 50) };
    let mut detail = Vec::new();
    let mut min_found = 1.0_f64;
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
            detail.push(json!({
                "sybils": format!("{conduct:?}").to_lowercase(),
                "wanted": limit,
                "with_defences": with_defences,
                "without_lookup_limit": without_limit,
            }));
        }
    }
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
        }),
    }])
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
