//! What the npm packages export, from their sources.

use std::{fs, path::Path};

use serde_json::Value;

use super::Lines;

/// Adds the entry points of both packages, and the names that each of them exports.
pub(super) fn collect(lines: &mut Lines) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    for folder in ["relay/web", "node/js"] {
        let folder = root.join(folder);
        let json = |file: &str| -> Value {
            serde_json::from_slice(&fs::read(folder.join(file)).unwrap()).unwrap()
        };
        let package = json("package.json");
        let name = package["name"].as_str().unwrap();
        for entry in package["exports"].as_object().unwrap().keys() {
            lines.insert(format!("package {name} {entry}"));
            let source = if entry == "." { "index" } else { entry.trim_start_matches("./") };
            let module = folder.join("src").join(source);
            let read = |file| fs::read_to_string(file).unwrap_or_default();
            let source = read(module.with_extension("ts")) + &read(module.join("index.ts"));
            let mut names = exports(&source);
            if source.contains("export type * from './types.js'") {
                names.extend(exports(&read(module.join("types.ts"))));
            }
            if source.contains("export type * from './generated/methods.js'") {
                let generated = json("openrpc.json");
                let schemas = generated["components"]["schemas"].as_object().unwrap().keys();
                names.extend(schemas.cloned());
            }
            lines.extend(names.iter().map(|export| format!("package {name} {entry} {export}")));
        }
    }
}

/// The names in the `export` statements of a TypeScript module.
fn exports(source: &str) -> Vec<String> {
    let mut names = Vec::new();
    for statement in format!("\n{source}").split("\nexport ").skip(1) {
        let list = statement.trim_start_matches("type ").strip_prefix('{');
        if let Some((list, _)) = list.and_then(|list| list.split_once('}')) {
            let last = |name: &str| name.split_whitespace().last().map(str::to_owned);
            names.extend(list.split(',').filter_map(last));
        } else if !statement.starts_with("type *") {
            // `const NAME`, `type NAME`, `interface NAME` and the like.
            let is_part = |character: char| character.is_alphanumeric() || character == '_';
            let statement = statement.trim_start_matches("async ");
            let mut words = statement.split(|character| !is_part(character));
            names.extend(words.nth(1).map(str::to_owned));
        }
    }
    names
}
