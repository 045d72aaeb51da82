//! A result of a benchmark. Those of the pallets and the runtime include this file, so that they need no libp2p.

use serde_json::{Value, json};
use std::io::{self, Write as _, stdout};

/// A result, in the format of `scripts/bench.sh`.
pub struct Outcome {
    pub bench: &'static str,
    pub value: f64,
    pub unit: &'static str,
    pub better: &'static str,
    pub target: Option<f64>,
    pub detail: Value,
}

impl Outcome {
    /// Prints it as a line of JSON.
    pub fn print(&self) -> io::Result<()> {
        let Self { bench, value, unit, better, target, detail } = self;
        let line = json!({
            "bench": bench, "value": value, "unit": unit, "better": better, "target": target,
            "detail": detail,
        });
        writeln!(stdout(), "{line}")
    }
}
