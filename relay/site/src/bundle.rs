//! Joins a script and its imports into one file without comments, so that a player needs one request instead of
//! some twenty.
//!
//! It is no JavaScript parser, and knows only how the modules of `relay/web/src` are written: they lie at most one
//! folder deep and have no cycles, an import is one line with names, and `export` begins the declaration of a
//! constant, function or class. With another import or export it makes no bundle.

/// Name of the module that stays a file of its own.
const MAIN: &str = "$main";

/// The bundle of the script at `entry`, which lies in a folder. It imports the script at `main`, which must run
/// only once. `source` returns the text of a script.
pub(crate) fn link(
    entry: &str,
    main: &str,
    source: fn(&str) -> Option<&'static str>,
) -> Option<String> {
    let text = format!("import * as {MAIN} from '../{main}';\n");
    let mut linker = Linker { main, source, linked: Vec::new(), text };
    let Module { body, exports } = linker.translate(entry)?;
    Some(format!("{}{body}\nexport {{ {exports} }};\n", linker.text))
}

/// A script without `import` and `export`.
struct Module {
    body: String,
    /// Names, separated by commas.
    exports: String,
}

struct Linker<'a> {
    main: &'a str,
    source: fn(&str) -> Option<&'static str>,
    /// The paths of the modules in `text`. Each is a constant that is named after its index here.
    linked: Vec<String>,
    text: String,
}

impl Linker<'_> {
    /// Adds a module unless that was done, and returns its name.
    fn add(&mut self, path: String) -> Option<String> {
        if path == self.main {
            return Some(MAIN.into());
        }
        if let Some(index) = self.linked.iter().position(|known| *known == path) {
            return Some(format!("${index}"));
        }

        let Module { body, exports } = self.translate(&path)?;
        let name = format!("${}", self.linked.len());
        self.text += &format!(
            "// {path}\nconst {name} = (() => {{\n{body}\nreturn {{ {exports} }};\n}})();\n"
        );
        self.linked.push(path);
        Some(name)
    }

    /// Translates a module, and adds those that it imports.
    fn translate(&mut self, path: &str) -> Option<Module> {
        let mut lines = Vec::new();
        let mut exports = Vec::new();
        for line in (self.source)(path)?.lines().map(str::trim).filter(|line| is_code(line)) {
            if let Some(import) = line.strip_prefix("import ") {
                let (names, file) =
                    import.strip_prefix('{')?.strip_suffix("';")?.split_once("} from '")?;
                let module = self.add(resolve(file, path))?;
                lines.push(format!("const {{{}}} = {module};", names.replace(" as ", ": ")));
            } else if let Some(declaration) = line.strip_prefix("export ") {
                exports.push(declared_name(declaration)?);
                lines.push(declaration.into());
            } else {
                lines.push(line.into());
            }
        }
        Some(Module { body: lines.join("\n"), exports: exports.join(", ") })
    }
}

/// Whether a trimmed line has more than a comment. A comment of several lines has its marks on lines of their own.
fn is_code(line: &str) -> bool {
    let is_block =
        line.starts_with("/*") && line.split_once("*/").is_none_or(|(_, rest)| rest.is_empty());
    !(is_block
        || line.starts_with("//")
        || line.starts_with("* ")
        || ["", "*", "*/"].contains(&line))
}

/// The path of a file that the script at `base` imports.
fn resolve(file: &str, base: &str) -> String {
    let folder = base.trim_end_matches(|c| c != '/');
    file.strip_prefix("../").map_or_else(|| file.replacen("./", folder, 1), str::to_owned)
}

fn declared_name(declaration: &str) -> Option<&str> {
    let (keyword, rest) = declaration.trim_start_matches("async ").split_once(' ')?;
    let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    (["const", "class", "function", "function*"].contains(&keyword) && !name.is_empty())
        .then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str) -> Option<&'static str> {
        Some(match path {
            "a/entry.js" => {
                "import { one } from '../one.js';\nimport { one as two } from '../one.js';\n\
                 import { say } from './main.js';\n/** @type {X} */ (one).run();\nexport class B {}"
            }
            "one.js" => "/**\n * Text.\n */\n\n/** Text. */\nexport async function* one() {}",
            "a/variable.js" => "export let a = 1;",
            "a/missing.js" => "import { a } from './none.js';",
            _ => return None,
        })
    }

    #[test]
    fn each_module_is_added_once_before_its_users() {
        assert_eq!(
            link("a/entry.js", "a/main.js", source).unwrap(),
            "import * as $main from '../a/main.js';\n\
             // one.js\nconst $0 = (() => {\nasync function* one() {}\nreturn { one };\n})();\n\
             const { one } = $0;\nconst { one: two } = $0;\nconst { say } = $main;\n\
             /** @type {X} */ (one).run();\nclass B {}\nexport { B };\n"
        );
    }

    #[test]
    fn unknown_export_or_file_gives_no_bundle() {
        for entry in ["a/variable.js", "a/missing.js"] {
            assert_eq!(link(entry, "a/main.js", source), None, "{entry}");
        }
    }
}
