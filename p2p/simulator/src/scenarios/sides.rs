//! The results of the networks that a scenario compares.

use nsn_testnet::bench::{
    report::{Failure, Outcome},
    stats::rounded,
};
use serde_json::{Map, Value};

/// A result of the overlay alone.
pub(super) fn lower_is_better(
    bench: &'static str,
    value: f64,
    unit: &'static str,
    target: Option<f64>,
) -> Outcome {
    Outcome { bench, value: rounded(value), unit, better: "lower", target, detail: Value::Null }
}

/// The name of the overlay's side.
pub(super) const OWN: &str = "nsn";

/// Which networks run.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Selection {
    /// Runs only the network with this name, such as nsn or stock; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
}

impl Selection {
    /// Fails for a name that is neither the overlay's nor among `others`.
    pub(super) fn check(&self, others: &[&str]) -> Result<(), Failure> {
        match self.only.iter().find(|name| *name != OWN && !others.contains(&name.as_str())) {
            Some(name) => {
                Err(format!("--only takes {OWN}, {}, but not {name:?}", others.join(", ")).into())
            }
            None => Ok(()),
        }
    }

    pub(super) fn includes(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|it| it == name)
    }
}

/// The figures of one network.
pub(super) struct Side<T> {
    pub(super) name: &'static str,
    /// Whether the overlay is rated against it. Others are only reported.
    pub(super) is_rival: bool,
    pub(super) figures: T,
}

/// A figure of which less is better.
pub(super) struct Figure<T> {
    pub(super) bench: &'static str,
    pub(super) unit: &'static str,
    pub(super) read: fn(&T) -> f64,
}

impl<T> Figure<T> {
    /// The figure of the first side, with those of the rivals as detail.
    pub(super) fn outcome(&self, sides: &[Side<T>], target: Option<f64>) -> Outcome {
        let rivals = sides.iter().skip(1).filter(|side| side.is_rival);
        let compared = sides.first().into_iter().chain(rivals);
        let value = sides.first().map_or(f64::NAN, |side| (self.read)(&side.figures));
        Outcome {
            bench: self.bench,
            value: rounded(value),
            unit: self.unit,
            better: "lower",
            target,
            detail: self.detail(compared),
        }
    }

    /// The overlay's figure divided by that of the best rival. Unless both have run, the plain figure.
    pub(super) fn against_rivals(&self, sides: &[Side<T>], target: f64) -> Outcome {
        match self.ratio(sides, |side| side.is_rival) {
            Some(outcome) => Outcome { target: Some(target), ..outcome },
            None => self.outcome(sides, None),
        }
    }

    /// That ratio for the sides that have a technique of the overlay; `None` unless both have run.
    pub(super) fn against_others(&self, sides: &[Side<T>]) -> Option<Outcome> {
        self.ratio(sides, |side| !side.is_rival && side.name != OWN)
    }

    fn ratio(&self, sides: &[Side<T>], is_compared: fn(&&Side<T>) -> bool) -> Option<Outcome> {
        let own = sides.iter().find(|side| side.name == OWN)?;
        let others = sides.iter().filter(is_compared);
        let best = others.clone().map(|side| (self.read)(&side.figures)).reduce(f64::min)?;
        Some(Outcome {
            bench: self.bench,
            value: rounded((self.read)(&own.figures) / best),
            unit: format!("x the best other's {}", self.unit).leak(),
            better: "lower",
            target: None,
            detail: self.detail(others.chain([own])),
        })
    }

    fn detail<'a>(&self, sides: impl Iterator<Item = &'a Side<T>>) -> Value
    where
        T: 'a,
    {
        let entry = |side: &Side<T>| (side.name.into(), rounded((self.read)(&side.figures)).into());
        Value::Object(sides.map(entry).collect::<Map<_, _>>())
    }
}
