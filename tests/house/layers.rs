//! Inside each crate, imports go one way: from higher modules down to lower ones.
//!
//! Each `crates/*/src/lib.rs` declares its modules from the lowest layer up, and a blank line
//! begins the next layer. A module may use the layers before its own. It may also use the modules
//! of its own layer, as long as that makes no cycle.
//!
//! A name that `lib.rs` re-exports counts as the module that it comes from. Comments, test code
//! and the items that `lib.rs` itself defines are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The comment in core's `lib.rs` that marks the only layer that may contain an import cycle. Its
/// modules need each other: a family's status depends on its session and on revocations, and
/// revocations update both families and sessions.
const CYCLE_MARKER: &str = "// The rules that depend on each other.";

/// The file in the core crate whose macro lists the type of each row kind. The file is exempt from
/// the layer check: it names types of higher layers, but only those layers expand the macro in a
/// way that uses the types.
const ROW_KINDS_FILE: &str = "rows/kinds.rs";

/// Returns the maximum number of top-level modules in a crate. `x.rs` and `x/` count as one.
fn top_level_modules_max(name: &str) -> Option<usize> {
    match name {
        "core" => Some(30),
        _ if name == "raft" || name == "cli" || name.starts_with("server") => Some(16),
        _ => None,
    }
}

/// The Rust files of a crate, by their paths below `src`.
type Sources = BTreeMap<String, String>;

/// For each top-level module, the modules that it imports. Each imported module maps to one file
/// that contains such an import, as an example for error messages.
type Imports<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

#[test]
fn imports_follow_the_layers_declared_in_each_lib_rs() {
    let mut report = String::new();
    let libraries = super::files(&super::root().join("crates"), "rs");
    let libraries: Vec<_> = libraries.iter().filter(|path| path.ends_with("src/lib.rs")).collect();
    assert!(libraries.len() >= 11, "only {libraries:?}: have the crates moved?");

    for folder in libraries.iter().filter_map(|library| library.parent()) {
        let name = folder.iter().nth_back(1).and_then(|name| name.to_str()).expect("a crate");
        let violations = find_violations(name, &read_sources(folder));
        if !violations.is_empty() {
            report += &format!("\ncrates/{name}:\n  {}", violations.join("\n  "));
        }
    }

    assert!(report.is_empty(), "{report}");
}

fn read_sources(folder: &Path) -> Sources {
    let read = |path: &Path| {
        let name = path.strip_prefix(folder).expect("a file of the folder").display().to_string();
        (name, std::fs::read_to_string(path).expect("source is text"))
    };
    super::files(folder, "rs").iter().map(|path| read(path)).collect()
}

/// Returns all violations of the structure rules in a crate.
fn find_violations(name: &str, sources: &Sources) -> Vec<String> {
    let mut violations = Vec::new();
    let modules = sources.keys().filter(|file| *file != "lib.rs");
    let top_names: BTreeSet<_> = modules.map(|file| module_path(file)[0]).collect();
    if let Some(max) = top_level_modules_max(name).filter(|max| top_names.len() > *max) {
        violations.push(format!("src has {} names, and may have {max}", top_names.len()));
    }

    // Blank lines separate the layers in `lib.rs`.
    let layers: Vec<&str> = sources["lib.rs"].split("\n\n").collect();
    let layer_by_module: BTreeMap<&str, usize> = (layers.iter().enumerate())
        .flat_map(|(index, layer)| {
            layer.lines().filter_map(declared_module).map(move |m| (m, index))
        })
        .collect();

    let mut imports = collect_imports(name, sources);
    for (module, used) in &mut imports {
        let layer = layer_by_module[module];
        for (other, file) in used.iter() {
            match layer_by_module.get(other) {
                Some(other_layer) if *other_layer <= layer => {}
                Some(_) => {
                    violations.push(format!("{file} uses {other}, which is in a higher layer"))
                }
                None => {
                    violations.push(format!("{file} imports all of lib.rs: name what it needs"))
                }
            }
        }

        // For the cycle search, keep only imports within one layer. A cycle across layers contains
        // an upward import, which was reported above.
        let may_be_circular = name == "core" && layers[layer].contains(CYCLE_MARKER);
        used.retain(|other, _| layer_by_module.get(other) == Some(&layer) && !may_be_circular);
    }

    let cycles: BTreeSet<_> =
        imports.keys().filter_map(|start| shortest_cycle(&imports, start)).collect();
    violations.extend(cycles);
    violations
}

/// Returns the module that a line such as `pub mod a;` declares.
fn declared_module(line: &str) -> Option<&str> {
    match tokens(line)[..] {
        [.., "mod", name, ";"] => Some(name),
        _ => None,
    }
}

/// Returns the module path of a file: `a/b.rs` and `a/b/mod.rs` are both `["a", "b"]`.
fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Follows the `mod` declarations from `lib.rs`, and collects what each file uses. A glob import of
/// the whole crate appears as `*`.
fn collect_imports<'a>(name: &str, sources: &'a Sources) -> Imports<'a> {
    let library = production_tokens(&sources["lib.rs"]);
    let modules = submodules(&library);
    let mut module_by_name = re_exports(&library, &modules);
    module_by_name.extend(modules.iter().chain(&["*"]).map(|module| (*module, *module)));

    let mut imports = Imports::new();
    let mut pending: Vec<Vec<&str>> = modules.iter().map(|module| vec![*module]).collect();
    while let Some(path) = pending.pop() {
        let module_source = sources.iter().find(|(file, _)| module_path(file) == path);
        let (file, text) =
            module_source.unwrap_or_else(|| panic!("{name} has no file for {path:?}"));
        let code = production_tokens(text);
        pending.extend(submodules(&code).iter().map(|child| [&path[..], &[*child]].concat()));

        if name == "core" && file == ROW_KINDS_FILE {
            continue;
        }

        let imported_modules = imports.entry(path[0]).or_default();
        for owner in
            names_from_root(&code, path.len()).iter().filter_map(|name| module_by_name.get(name))
        {
            if *owner != path[0] {
                imported_modules.entry(owner).or_insert(file);
            }
        }
    }
    imports
}

/// Returns the modules that a file declares with `mod name;`.
fn submodules<'a>(code: &[&'a str]) -> Vec<&'a str> {
    code.windows(3).filter(|w| w[0] == "mod" && w[2] == ";").map(|w| w[1]).collect()
}

/// Maps each name that `lib.rs` re-exports to its module.
fn re_exports<'a>(library: &[&'a str], modules: &[&'a str]) -> BTreeMap<&'a str, &'a str> {
    let mut module_by_name = BTreeMap::new();
    for statement in library.split(|token| *token == "use").skip(1) {
        let end = statement.iter().position(|token| *token == ";").unwrap_or(0);
        let Some(module) = statement[..end].iter().find(|token| modules.contains(token)) else {
            continue;
        };

        if statement[0] == *module || ["crate", "self"].contains(&statement[0]) {
            // A re-exported name is the last word before a comma, a closing brace or the semicolon.
            let names = statement[..=end].windows(2).filter(|w| [",", "}", ";"].contains(&w[1]));
            module_by_name.extend(names.filter(|w| is_word(w[0])).map(|w| (w[0], *module)));
        }
    }
    module_by_name
}

/// Returns the names that a file imports from the crate root, through `crate::` or `super::`.
/// `depth` is the number of modules between the root and the file's items.
fn names_from_root<'a>(code: &[&'a str], depth: usize) -> Vec<&'a str> {
    let mut names = Vec::new();
    // A stack with one entry per open brace, which is true if the brace opens an inline module.
    let mut braces = Vec::new();
    for (index, token) in code.iter().enumerate() {
        match *token {
            "{" => braces.push(index >= 2 && code[index - 2] == "mod"),
            "}" => drop(braces.pop()),
            "crate" if code.get(index + 1) == Some(&"::") => {
                names.extend(first_names(&code[index + 2..]));
            }
            "super" => {
                // The path reaches the crate root if it has one `super::` per enclosing module.
                let depth = depth + braces.iter().filter(|is_module| **is_module).count();
                if let Some(rest) = code[index..].strip_prefix(&["super", "::"].repeat(depth)[..]) {
                    names.extend(first_names(rest));
                }
            }
            _ => {}
        }
    }
    names
}

/// Returns the first name of a path, or of each path in a list such as `{a, b::{c, d}}`.
fn first_names<'a>(path: &[&'a str]) -> Vec<&'a str> {
    let mut names = Vec::new();
    let mut depth = 0;
    for pair in path.windows(2) {
        depth += i32::from(pair[0] == "{") - i32::from(pair[0] == "}");
        match (depth, pair[0]) {
            (0, "}") => break,
            (0, name) => return vec![name],
            (1, "{" | ",") => names.push(pair[1]),
            _ => {}
        }
    }
    names
}

/// Finds the shortest import cycle through `start` by breadth-first search, and describes it. The
/// text is the same for every module of the cycle, so that duplicates can be removed.
fn shortest_cycle(imports: &Imports<'_>, start: &str) -> Option<String> {
    let mut queue = std::collections::VecDeque::from([(start, Vec::new())]);
    let mut visited = BTreeSet::new();
    while let Some((module, steps)) = queue.pop_front() {
        for (other, file) in &imports[module] {
            let mut steps = [&steps[..], &[format!("{file} uses {other}")]].concat();
            if *other == start {
                let first = (0..steps.len()).min_by_key(|index| &steps[*index]).unwrap_or(0);
                steps.rotate_left(first);
                return Some(format!("a cycle: {}", steps.join(", ")));
            }
            if visited.insert(other) {
                queue.push_back((other, steps));
            }
        }
    }
    None
}

/// Returns a file's tokens, without `#[cfg(test)]` items.
fn production_tokens(text: &str) -> Vec<&str> {
    let all = tokens(text);
    let mut rest = &all[..];
    let mut retained_tokens = Vec::new();
    while let [token, after @ ..] = rest {
        rest = match rest.strip_prefix(&["#", "[", "cfg", "(", "test", ")", "]"]) {
            Some(marked) => &marked[item_length(marked)..],
            None => {
                retained_tokens.push(*token);
                after
            }
        };
    }
    retained_tokens
}

/// Returns the number of tokens in the item, statement or field at the beginning of `code`.
fn item_length(code: &[&str]) -> usize {
    let mut depth = 0;
    let mut may_have_generics = false;
    for (index, token) in code.iter().enumerate() {
        match (*token, depth) {
            ("fn" | "impl" | "struct" | "enum" | "type", 0) => may_have_generics = true,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", 0) => return index,
            ("}", 1) | (";", 0) => return index + 1,
            // A comma ends a field or a variant, but not an item with generics such as `<A, B>`.
            (",", 0) if !may_have_generics => return index + 1,
            (")" | "]" | "}", _) => depth -= 1,
            _ => {}
        }
    }
    code.len()
}

/// Splits source text into words, `::` and single characters. It omits comments and literals of
/// strings and characters.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(length) = comment_or_literal_length(text) {
            text = &text[length..];
            continue;
        }

        let word_len = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
        let length = if text.starts_with("::") { 2 } else { word_len.max(first.len_utf8()) };
        tokens.extend((!first.is_whitespace()).then_some(&text[..length]));
        text = &text[length..];
    }
    tokens
}

fn is_word(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Returns the length in bytes of the comment, string or character that `text` begins with.
fn comment_or_literal_length(text: &str) -> Option<usize> {
    let offset_after = |from: usize, end: &str| {
        text[from..].find(end).map_or(text.len(), |index| from + index + end.len())
    };

    // A raw string ends with a quote and as many hashes as it began with.
    if let Some(raw) = text.strip_prefix("br").or_else(|| text.strip_prefix('r')) {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        let hashes = &raw[..raw.len() - content.len() - 1];
        return Some(offset_after(text.len() - content.len(), &format!("\"{hashes}")));
    }

    let mut chars = text.char_indices();
    match (chars.next()?.1, chars.clone().next()?.1) {
        ('/', '/') => Some(offset_after(0, "\n")),
        ('/', '*') => Some(offset_after(2, "*/")),
        ('\'', '\\') => Some(offset_after(3, "'")),
        // A quote starts a character literal only if a closing quote follows. Otherwise it starts a
        // lifetime.
        ('\'', _) => chars.nth(1).filter(|(_, c)| *c == '\'').map(|(index, _)| index + 1),
        ('"', _) => loop {
            match chars.next()? {
                (index, '"') => break Some(index + 1),
                (_, '\\') => drop(chars.next()),
                _ => {}
            }
        },
        _ => None,
    }
}

/// Returns the violations in an example crate that contains `files`. Its bottom layer is `low`, its
/// middle layer has `a` and `b`, and its top layer is `high`.
fn example_violations(name: &str, files: &[(&str, &str)]) -> Vec<String> {
    let library = format!(
        "mod low;\n\n{CYCLE_MARKER}\nmod a;\npub mod b;\n\nmod high;\n\npub use high::{{X as Y}};"
    );
    let empty = ["low.rs", "a.rs", "b.rs", "high.rs"].map(|file| (file, ""));
    let files = empty.iter().chain(files).copied().chain([("lib.rs", library.as_str())]);
    find_violations(name, &files.map(|(file, text)| (file.to_owned(), text.to_owned())).collect())
}

#[test]
fn import_from_a_higher_layer_is_detected_in_every_syntax() {
    for code in [
        "use crate::high;",
        "use crate::{low::{b, c}, high::X};",
        "use crate::Y;",
        "use super::super::high::X;",
        "mod inner { use super::super::super::{high}; }",
        "fn f<'a>() { g('\"', \"//\\\"\", crate::high::h()) }",
        "#[cfg(test)]\nuse x::{y, z};\nuse crate::high;",
    ] {
        let violations = example_violations("x", &[("a.rs", "mod child;"), ("a/child.rs", code)]);
        assert_eq!(violations, ["a/child.rs uses high, which is in a higher layer"], "{code}");
    }
}

#[test]
fn comments_strings_and_test_code_are_not_imports() {
    let code = "//! See [`crate::high`].\nconst A: &str = r#\"\" crate::high\"#;\n\
        mod inner { use super::high; }\n#[cfg(test)]\nmod tests;\n\
        #[cfg(test)]\nfn f<A, B>() { crate::high::g(); }\nuse crate::{b, low};";
    let violations = example_violations("x", &[("a.rs", code), ("a/tests.rs", "use crate::high;")]);
    assert_eq!(violations, [""; 0]);
}

#[test]
fn import_cycle_is_reported_unless_explicitly_allowed() {
    let files = [("a.rs", "use crate::b::B;"), ("b.rs", "use super::a::A;")];
    assert_eq!(example_violations("x", &files), ["a cycle: a.rs uses b, b.rs uses a"]);
    assert_eq!(example_violations("core", &files), [""; 0]);
}

#[test]
fn too_many_top_level_modules_are_reported() {
    // The example crate has four modules already, so 13 more exceed the limit by one.
    let names: Vec<_> = (0..13).map(|number| format!("folder{number}/mod.rs")).collect();
    let files: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    assert_eq!(example_violations("server-api", &files), ["src has 17 names, and may have 16"]);
    assert_eq!(example_violations("server-api", &files[1..]), [""; 0]);
}
