//! Imports go one way only, and each heavy dependency is known to one crate.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// Ours, and which of ours each may use at run time. A new arrow needs a page in `docs/decisions/`.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("jeton-core", &[]),
    ("jeton-wire", &["jeton-core"]),
    ("jeton-seal", &["jeton-core"]),
    ("jeton-storage", &["jeton-core"]),
    ("jeton-tls", &[]),
    ("jeton-pki", &[]),
    ("jeton-raft", &["jeton-core", "jeton-storage", "jeton-tls"]),
    (
        "jeton-server",
        &["jeton-core", "jeton-wire", "jeton-seal", "jeton-raft", "jeton-storage", "jeton-tls"],
    ),
    ("jeton-client", &["jeton-core", "jeton-wire", "jeton-seal", "jeton-tls"]),
    ("jeton-harness", &["jeton-core", "jeton-wire", "jeton-client", "jeton-pki"]),
    (
        "jeton",
        &["jeton-client", "jeton-wire", "jeton-core", "jeton-server", "jeton-harness", "jeton-pki"],
    ),
    ("jeton-tests", &[]),
    ("jeton-fuzz", &["jeton-core", "jeton-wire", "jeton-storage", "jeton-raft", "jeton-server"]),
];

/// Heavy dependencies, and the only packages that may know them.
const KNOWN_BY: &[(&str, &[&str])] = &[
    ("bincode", &["jeton-core"]),
    ("sled", &["jeton-storage"]),
    ("zstd", &["jeton-storage"]),
    ("openraft", &["jeton-raft"]),
    ("openraft-rt", &["jeton-raft"]),
    ("openraft-rt-tokio", &["jeton-raft"]),
    ("openraft-macros", &["jeton-raft"]),
    ("clap", &["jeton"]),
    // Seals of tokens and values; files under a passphrase (docs/decisions/0012).
    ("chacha20poly1305", &["jeton-seal", "jeton-storage"]),
    ("scrypt", &["jeton-storage"]),
    ("rustls", &["jeton-tls"]),
    ("rcgen", &["jeton-pki"]),
    ("toml", &["jeton-server"]),
    ("axum", &["jeton-server"]),
    ("mlua", &["jeton-server"]),
    ("prost-reflect", &["jeton-server"]),
];

/// What the pure core must not even be able to reach.
const NEVER_IN_CORE: &[&str] = &["tokio", "rand", "getrandom", "prost", "tonic", "tracing"];

fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(super::root())
        .output()
        .expect("cargo metadata runs");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    packages
        .iter()
        .map(|package| {
            let used = package["dependencies"]
                .as_array()
                .expect("dependencies")
                .iter()
                .filter(|dependency| dependency["kind"].is_null())
                .filter_map(|dependency| dependency["name"].as_str().map(str::to_owned))
                .collect();
            (package["name"].as_str().expect("a name").to_owned(), used)
        })
        .collect()
}

#[test]
fn crates_import_only_what_the_table_allows() {
    let dependencies = dependencies();
    let table: BTreeMap<_, _> = MAY_IMPORT.iter().copied().collect();
    let ours: BTreeSet<&str> = table.keys().copied().collect();
    assert_eq!(
        dependencies.keys().map(String::as_str).collect::<BTreeSet<_>>(),
        ours,
        "the table and the workspace name the same packages"
    );
    for (package, used) in &dependencies {
        for import in used.iter().filter(|name| ours.contains(name.as_str())) {
            assert!(
                table[package.as_str()].contains(&import.as_str()),
                "{package} must not import {import}: see the table in ARCHITECTURE.md"
            );
        }
    }
}

#[test]
fn each_heavy_dependency_is_known_to_one_crate() {
    for (package, used) in dependencies() {
        for (heavy, knowers) in KNOWN_BY {
            assert!(
                !used.contains(*heavy) || knowers.contains(&package.as_str()),
                "{package} imports {heavy}, which only {knowers:?} may know"
            );
        }
        if package == "jeton-core" {
            for banned in NEVER_IN_CORE {
                assert!(!used.contains(*banned), "the pure core imports {banned}");
            }
        }
    }
}

#[test]
fn only_the_codec_knows_bincode() {
    for path in super::files(&super::root().join("crates"), "rs") {
        let text = std::fs::read_to_string(&path).expect("source is text");
        if !path.to_string_lossy().contains("core/src/codec") {
            assert!(!text.contains("bincode::"), "{} uses bincode", super::shown(&path));
        }
    }
}

/// The server's modules from the leaves up to the dispatcher: each may use those before it, and no
/// other module of the crate.
const SERVER_LAYERS: &[&str] = &[
    "budget",
    "shares",
    "threads",
    "traces",
    "api",
    "calling",
    "spans",
    "traced_calls",
    "unread",
    "connection_limit",
    "login_counts",
    "metrics",
    "limits",
    "failures",
    "state",
    "audit",
    "guesses",
    "relay",
    "access",
    "events",
    "key_cache",
    "minting",
    "pending",
    "response_queue",
    "feed",
    "lock_waiters",
    "history",
    "node_events",
    "reads",
    "caep",
    "refusals",
    "responses",
    "revocations",
    "dispatcher",
];

/// The layers of the state machine, from the lowest up, as `lib.rs` declares its modules. Each may
/// use those of its own layer, and of those below.
fn core_layers() -> Vec<Vec<String>> {
    let path = super::root().join("crates/core/src/lib.rs");
    let text = std::fs::read_to_string(path).expect("source is text");
    let modules = |block: &str| -> Vec<String> {
        let lines = block.lines().filter_map(|line| line.strip_suffix(';'));
        let names = lines.map(|line| line.strip_prefix("pub ").unwrap_or(line));
        names.filter_map(|line| line.strip_prefix("mod ")).map(str::to_owned).collect()
    };
    let layers: Vec<_> = text.split("\n\n").map(modules).filter(|all| !all.is_empty()).collect();
    assert!(layers.len() >= 7, "{layers:?}: has the notation changed?");
    layers
}

/// Its words are only put together elsewhere.
const TABLE_OF_KINDS: &str = "kinds";

#[test]
fn the_layers_of_the_state_machine_use_those_below() {
    let (source, layers) = (super::root().join("crates/core/src"), core_layers());
    let layer = |module: &str| {
        let at = layers.iter().position(|modules| modules.iter().any(|known| known == module));
        at.unwrap_or_else(|| panic!("crates/core/src/lib.rs declares no {module}"))
    };
    for file in super::files(&source, "rs") {
        let inside = file.strip_prefix(&source).expect("a file of it");
        let module = inside.iter().next().and_then(|first| first.to_str()).expect("a name");
        let module = module.trim_end_matches(".rs");
        if matches!(module, "lib" | TABLE_OF_KINDS) {
            continue;
        }
        let text = std::fs::read_to_string(&file).expect("source is text");
        for used in own_modules(code_of(&text)) {
            assert!(
                layer(&used) <= layer(module),
                "{} uses crate::{used}, which stands above it",
                super::shown(&file)
            );
        }
    }
}

/// A file without its tests.
fn code_of(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text)
}

/// The modules of its own crate that a file names, but for its comments.
fn own_modules(text: &str) -> BTreeSet<String> {
    let code: Vec<&str> =
        text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let mut found = BTreeSet::new();
    for rest in code.join("\n").split("crate::").skip(1) {
        let Some(list) = rest.strip_prefix('{') else {
            found.insert(identifier(rest));
            continue;
        };
        let mut depth = 0;
        for part in list.split_inclusive(['{', '}', ',']) {
            let name = identifier(part.trim_start());
            if depth == 0 && !name.is_empty() {
                found.insert(name);
            }
            depth += i32::from(part.ends_with('{')) - i32::from(part.ends_with('}'));
            if depth < 0 {
                break;
            }
        }
    }
    found
}

fn identifier(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
}

#[test]
fn behind_the_servers_door_imports_go_one_way() {
    let source = super::root().join("crates/server/src");
    for (at, module) in SERVER_LAYERS.iter().enumerate() {
        let mut files = vec![source.join(format!("{module}.rs"))];
        if source.join(module).is_dir() {
            files.extend(super::files(&source.join(module), "rs"));
        }
        for file in files {
            let text = std::fs::read_to_string(&file).expect("source is text");
            for used in own_modules(&text) {
                assert!(
                    used == *module || SERVER_LAYERS[..at].contains(&used.as_str()),
                    "{} uses crate::{used}, which is no layer below {module}",
                    super::shown(&file)
                );
            }
        }
    }
}

#[test]
fn modules_are_found_in_lists_of_imports() {
    let text = "use crate::{a, b::{c, d}, e::F};\nfn g() { crate::h::i() }";
    assert_eq!(own_modules(text).into_iter().collect::<Vec<_>>(), ["a", "b", "e", "h"]);
}
