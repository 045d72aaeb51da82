//! `keep.year`: a year of 41 storage nodes, of which seven keep too little.
//!
//! The pallets pay, pause and graylist, and each node runs a real plan. Disks, lines and outages are
//! simulated; `docs/benchmarks.md` has the assumptions.
//!
//!     cargo bench -p pallet-catalogue --bench year -- [--quick]

// Benchmarks may panic, and print their results.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss
)]

mod chain;
mod operators;
#[path = "../../../../p2p/testnet/src/bench/outcome.rs"]
pub mod outcome;
mod world;

use operators::Kind;
use serde_json::{Map, Value, json};
use world::Report;

fn main() {
    let is_quick = std::env::args().any(|arg| arg == "--quick");
    let (seeds, weeks) = if is_quick { (1, 8) } else { (3, 52) };
    let runs: Vec<_> =
        (1..=seeds).map(|seed| std::thread::spawn(move || world::run(seed, weeks))).collect();
    let reports: Vec<Report> = runs.into_iter().map(|run| run.join().unwrap()).collect();
    let mean = |value: &dyn Fn(&Report) -> f64| {
        (reports.iter().map(value).sum::<f64>() / seeds as f64 * 100.0).round() / 100.0
    };
    let rent = |report: &Report, is_wanted: &dyn Fn(Kind) -> bool| {
        let nodes = report.rents.iter().filter(|(kind, ..)| is_wanted(*kind));
        nodes.fold((0.0, 0.0), |(all_units, sum), (_, units, rent)| {
            (all_units + f64::from(*units), sum + rent)
        })
    };
    let per_unit = |report: &Report, kind| {
        let (units, rent) = rent(report, &|other| other == kind);
        rent / units
    };
    let kinds = operators::NETWORK.iter().map(|(kind, ..)| {
        let relative =
            mean(&|report| 100.0 * per_unit(report, *kind) / per_unit(report, Kind::DataCentre));
        (format!("{kind:?}"), relative.into())
    });
    let print = |bench, value, unit, target, detail: Value| {
        outcome::Outcome { bench, value, unit, better: "lower", target: Some(target), detail }
            .print()
            .unwrap();
    };
    let cheats = mean(&|report| 100.0 * rent(report, &Kind::cheats).1 / rent(report, &|_| true).1);
    let detail =
        json!({ "rent_per_unit": kinds.collect::<Map<_, _>>(), "seeds": seeds, "weeks": weeks });
    print("keep.year.rent", cheats, "% of the rent to nodes that keep too little", 16.5, detail);
    let detail = json!({ "moved_tib": mean(&|report| report.moved / 1024.0) });
    print("keep.year.below", mean(&|report| 100.0 * report.below), "% of the films", 1.1, detail);
    let detail = json!({ "pauses": mean(&|report| report.pauses.into()) });
    print("keep.year.graylisted", mean(&|report| report.graylisted.into()), "nodes", 0.0, detail);
}
