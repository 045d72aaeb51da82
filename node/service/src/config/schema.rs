//! All settings in the order of their declaration, with descriptions, types and defaults. The
//! descriptions are the doc comments of the settings, which `schemars` puts into a JSON schema.

use std::{collections::BTreeMap, sync::LazyLock};

use schemars::generate::SchemaSettings;
use serde_json::Value;

use super::{Error, Settings};

static SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    let settings = SchemaSettings::default().with(|schema| schema.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<Settings>().to_value()
});

/// A property of a setting. It is declared at the field, as in `#[schemars(extend("operator" = true))]`.
#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// Operators need the setting. All others are expert settings.
    Operator,
    /// A reload applies it.
    Reloadable,
    /// Its default follows the machine.
    FollowsMachine,
}

impl Mark {
    /// Its keyword in the schema.
    fn keyword(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Reloadable => "reloadable",
            Self::FollowsMachine => "follows_machine",
        }
    }

    /// Whether the setting at `path` has this mark.
    pub(super) fn is_on(self, path: &str) -> bool {
        let schema =
            path.split('.').try_fold(&*SCHEMA, |table, key| table.get("properties")?.get(key));
        schema.is_some_and(|schema| schema.get(self.keyword()).is_some())
    }

    /// The paths of all settings with this mark.
    #[cfg(test)]
    pub(super) fn paths(self) -> std::collections::BTreeSet<String> {
        let tables = tables(&Settings::default()).unwrap();
        let paths = tables.into_iter().flat_map(|table| table.settings).map(|it| it.path);
        paths.filter(|path| self.is_on(path)).collect()
    }
}

/// The sentences that marks add to a description.
const NOTES: [(Mark, &str); 2] = [
    (
        Mark::FollowsMachine,
        "\nThe default is adapted to the machine, unless the settings file has this key.",
    ),
    (Mark::Reloadable, "\nA reload applies it, without a restart."),
];

/// A table of the settings file, without its subtables.
pub(super) struct Table {
    /// Keys from the top level to this table, joined by dots; empty for the top level.
    pub(super) path: String,
    pub(super) description: String,
    pub(super) settings: Vec<Setting>,
}

pub(super) struct Setting {
    /// Keys from the top level to this setting, joined by dots.
    pub(super) path: String,
    /// The doc comment with its line breaks.
    pub(super) description: String,
    /// Key and value in TOML, or the key in a comment if the setting has no value.
    pub(super) toml: String,
    /// `None` if the setting has no value by default.
    pub(super) default: Option<toml::Value>,
    pub(super) is_default: bool,
    /// Whether the value is an integer.
    pub(super) is_integer: bool,
}

/// Lists all tables, each before its subtables.
pub(super) fn tables(settings: &Settings) -> Result<Vec<Table>, Error> {
    let values = toml::Table::try_from(settings).map_err(Error::print)?;
    let defaults = toml::Table::try_from(Settings::default()).map_err(Error::print)?;
    let mut tables = Vec::new();
    add_table(&mut tables, String::new(), &SCHEMA, &values, &defaults)?;
    Ok(tables)
}

/// Adds the table at `path` and its subtables.
fn add_table(
    tables: &mut Vec<Table>,
    path: String,
    schema: &Value,
    values: &toml::Table,
    defaults: &toml::Table,
) -> Result<(), Error> {
    let description = |schema: &Value| {
        let text = schema.get("description").and_then(Value::as_str);
        text.unwrap_or_default().to_owned()
    };
    let properties = schema.get("properties").and_then(Value::as_object);
    let mut properties: Vec<_> = properties.into_iter().flatten().collect();
    // The schema is in alphabetical order. `values` is in the order of declaration, but lacks
    // settings without a value; they come last.
    properties.sort_by_key(|(key, _)| {
        values.keys().position(|other| other == *key).unwrap_or(usize::MAX)
    });
    let mut settings = Vec::new();
    let mut subtables = Vec::new();
    for (key, schema) in properties {
        let path = join(&path, key);
        match (values.get(key), defaults.get(key)) {
            (Some(toml::Value::Table(values)), Some(toml::Value::Table(defaults))) => {
                subtables.push((path, schema, values, defaults));
            }
            (value, default) => settings.push(Setting {
                description: description(schema) + &notes(&path),
                path,
                toml: match value {
                    Some(value) => toml::to_string_pretty(&BTreeMap::from([(key, value)]))
                        .map_err(Error::print)?,
                    None => format!("#{key} =\n"),
                },
                default: default.cloned(),
                is_default: value == default,
                is_integer: is_integer(schema),
            }),
        }
    }
    tables.push(Table { path, description: description(schema), settings });
    for (path, schema, values, defaults) in subtables {
        add_table(tables, path, schema, values, defaults)?;
    }
    Ok(())
}

fn notes(path: &str) -> String {
    NOTES.iter().filter(|(mark, _)| mark.is_on(path)).map(|(_, note)| *note).collect()
}

/// Appends a key to a path, which is empty for the top level.
pub(super) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// Whether the type is `integer`, or a list with it and `null` for a setting without a default.
fn is_integer(schema: &Value) -> bool {
    match schema.get("type") {
        Some(Value::Array(types)) => types.iter().any(|kind| kind == "integer"),
        kind => kind.is_some_and(|kind| kind == "integer"),
    }
}
