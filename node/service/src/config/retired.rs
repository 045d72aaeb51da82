//! Settings, metrics and JSON-RPC fields of released versions that have no effect any more. They are
//! accepted or constant, so that programs and files that name them keep working. `retired.toml` lists
//! them.

use std::{collections::BTreeMap, sync::LazyLock};

use prometheus_endpoint::{CounterVec, GaugeVec, Opts, PrometheusError, Registry, U64, register};
use serde::Deserialize;
use toml::{
    Spanned, Value,
    de::{DeTable, DeValue, ValueDeserializer},
};

#[derive(Default, Deserialize)]
struct Retired {
    labels: Vec<String>,
    fields: BTreeMap<String, Vec<String>>,
    metrics: BTreeMap<String, Vec<String>>,
    settings: BTreeMap<String, Value>,
}

/// The list. The tests of the released interfaces fail if it cannot be read.
static RETIRED: LazyLock<Retired> =
    LazyLock::new(|| toml::from_str(include_str!("retired.toml")).unwrap_or_default());

/// Removes the retired settings from a parsed settings file. Returns the names of those that the
/// operator has changed.
pub(crate) fn remove_settings(file: &mut DeTable<'_>) -> Vec<&'static str> {
    fn remove<'a>(table: &mut DeTable<'a>, path: &str) -> Option<Spanned<DeValue<'a>>> {
        let Some((key, rest)) = path.split_once('.') else { return table.remove(path) };
        match table.get_mut(key)?.get_mut() {
            DeValue::Table(inner) => remove(inner, rest),
            _ => None,
        }
    }
    let changed = RETIRED.settings.iter().filter(|(path, default)| {
        let value = remove(file, path).map(|it| Value::deserialize(ValueDeserializer::from(it)));
        value.is_some_and(|value| value.ok().as_ref() != Some(default))
    });
    changed.map(|(path, _)| path.as_str()).collect()
}

/// The retired settings: table (empty at the top level), key and value.
pub(crate) fn settings() -> impl Iterator<Item = (&'static str, &'static str, &'static Value)> {
    RETIRED.settings.iter().map(|(path, value)| {
        let (table, key) = path.rsplit_once('.').unwrap_or(("", path));
        (table, key, value)
    })
}

/// Adds the retired settings to the settings in JSON.
pub(crate) fn add_settings(json: &mut serde_json::Value) {
    for (table, key, value) in settings() {
        let table = table.split_terminator('.').try_fold(&mut *json, |it, key| it.get_mut(key));
        if let Some(table) = table.and_then(serde_json::Value::as_object_mut) {
            table.insert(key.to_owned(), serde_json::to_value(value).unwrap_or_default());
        }
    }
}

/// Registers the retired metrics, with the value 0.
pub(crate) fn register_metrics(registry: &Registry) -> Result<(), PrometheusError> {
    for (name, labels) in &RETIRED.metrics {
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let (label, values) = labels.split_at(labels.len().min(1));
        let opts = Opts::new(name.as_str(), "Retired: always 0");
        if name.ends_with("_total") {
            let counters = register(CounterVec::<U64>::new(opts, label)?, registry)?;
            let series = values.chunks(1).chain(label.is_empty().then_some(label));
            series.for_each(|value| counters.with_label_values(value).inc_by(0));
        } else {
            register(GaugeVec::<U64>::new(opts, label)?, registry)?
                .with_label_values(values)
                .set(0);
        }
    }
    Ok(())
}

/// The section on them in `docs/settings-expert.md`.
pub(crate) fn to_markdown() -> String {
    let list =
        |names: Vec<&String>| names.iter().map(|it| format!("- `{it}`\n")).collect::<String>();
    let fields = RETIRED.fields.iter().map(|(method, fields)| {
        format!(
            "\nThese fields of `{method}` are always 0 or null:\n\n{}",
            list(fields.iter().collect())
        )
    });
    format!(
        "\n## Retired\n\nThese settings are accepted and have no effect:\n\n{}\nThese metrics are always 0:\n\n{}\n\
         These values of a label no longer occur:\n\n{}{}",
        list(RETIRED.settings.keys().collect()),
        list(RETIRED.metrics.keys().collect()),
        list(RETIRED.labels.iter().collect()),
        fields.collect::<String>(),
    )
}
