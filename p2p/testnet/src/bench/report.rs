//! The command line of the benchmark programs.

pub use super::outcome::Outcome;
use std::{
    error::Error,
    io::{Write as _, stderr},
};

pub type Failure = Box<dyn Error + Send + Sync>;
pub type Outcomes = Result<Vec<Outcome>, Failure>;

/// The names that a benchmark prints, and the function that runs it; its argument is `--quick`.
pub type Bench = (&'static [&'static str], fn(bool) -> Outcomes);

/// Runs the benchmarks whose names begin with one of `args`, or all without arguments. If a name
/// matches a benchmark exactly, only that one is selected. Results never cause an error.
pub fn run(benches: &[Bench], args: impl Iterator<Item = String>) -> Result<(), Failure> {
    let (mut names, mut quick) = (Vec::new(), false);
    for arg in args {
        match arg.as_str() {
            "--quick" => quick = true,
            // Passed by cargo.
            "--bench" => {}
            _ => names.push(arg),
        }
    }
    let exact = |name: &str| benches.iter().any(|(prints, _)| prints.contains(&name));
    let begins = |bench: &str, name: &str| match bench.strip_prefix(name) {
        Some(rest) => rest.is_empty() || rest.starts_with('.') || !exact(name),
        None => false,
    };
    let picked = |bench: &str| names.is_empty() || names.iter().any(|name| begins(bench, name));
    let mut failed: Vec<&str> = Vec::new();
    for (prints, run) in benches {
        if !prints.iter().any(|bench| picked(bench)) {
            continue;
        }
        writeln!(stderr(), "{} ...", prints.join(", "))?;
        match run(quick) {
            Ok(outcomes) => {
                for outcome in outcomes {
                    outcome.print()?;
                }
            }
            // The other benchmarks can still run.
            Err(error) => {
                writeln!(stderr(), "could not run: {error}")?;
                failed.extend(prints.first().copied());
            }
        }
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("could not run: {failed:?}").into()) }
}
