//! Checks that imports between crates go one way, and that heavy dependencies stay in their crates.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

/// Each workspace crate, with the workspace crates that it may depend on. Adding a dependency here
/// requires a page in `docs/contributors/decisions/`.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("jeton-types", &[]),
    ("jeton-core", &["jeton-types"]),
    ("jeton-wire", &["jeton-types"]),
    ("jeton-seal", &["jeton-types"]),
    ("jeton-storage", &["jeton-core"]),
    ("jeton-tls", &[]),
    ("jeton-pki", &[]),
    ("jeton-raft", &["jeton-core", "jeton-storage", "jeton-tls"]),
    (
        "jeton-server-base",
        &["jeton-core", "jeton-wire", "jeton-seal", "jeton-raft", "jeton-storage", "jeton-tls"],
    ),
    (
        "jeton-server-api",
        &["jeton-core", "jeton-wire", "jeton-raft", "jeton-storage", "jeton-server-base"],
    ),
    (
        "jeton-server-oauth",
        &[
            "jeton-core",
            "jeton-wire",
            "jeton-raft",
            "jeton-storage",
            "jeton-tls",
            "jeton-server-base",
            "jeton-server-api",
        ],
    ),
    (
        "jeton-server-redis",
        &["jeton-core", "jeton-wire", "jeton-raft", "jeton-storage", "jeton-server-base"],
    ),
    (
        "jeton-server",
        &[
            "jeton-core",
            "jeton-wire",
            "jeton-raft",
            "jeton-storage",
            "jeton-tls",
            "jeton-pki",
            "jeton-server-base",
            "jeton-server-api",
            "jeton-server-oauth",
            "jeton-server-redis",
        ],
    ),
    ("jeton-client", &["jeton-types", "jeton-wire", "jeton-seal", "jeton-tls"]),
    ("jeton-nodes", &["jeton-client", "jeton-pki"]),
    ("jeton-harness", &["jeton-core", "jeton-wire", "jeton-client", "jeton-nodes"]),
    (
        "jeton-cli-base",
        &["jeton-core", "jeton-wire", "jeton-client", "jeton-nodes", "jeton-server"],
    ),
    (
        "jeton-cli-import",
        &["jeton-core", "jeton-wire", "jeton-client", "jeton-server", "jeton-cli-base"],
    ),
    (
        "jeton-cli-lab",
        &[
            "jeton-core",
            "jeton-wire",
            "jeton-client",
            "jeton-nodes",
            "jeton-harness",
            "jeton-cli-base",
        ],
    ),
    (
        "jeton",
        &[
            "jeton-client",
            "jeton-wire",
            "jeton-core",
            "jeton-server",
            "jeton-nodes",
            "jeton-pki",
            "jeton-cli-base",
            "jeton-cli-import",
            "jeton-cli-lab",
        ],
    ),
    ("jeton-tests", &["jeton-client"]),
    ("jeton-fuzz", &["jeton-core", "jeton-wire", "jeton-storage", "jeton-raft", "jeton-server"]),
];

/// Heavy dependencies, with the only packages that may use them.
const RESTRICTED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("bincode", &["jeton-core"]),
    ("sled", &["jeton-storage"]),
    ("zstd", &["jeton-storage"]),
    ("openraft", &["jeton-raft"]),
    ("openraft-rt", &["jeton-raft"]),
    ("openraft-rt-tokio", &["jeton-raft"]),
    ("openraft-macros", &["jeton-raft"]),
    ("clap", &["jeton", "jeton-cli-base", "jeton-cli-import", "jeton-cli-lab"]),
    // Encrypts sealed tokens and values, and passphrase-protected files (decision 12).
    ("chacha20", &["jeton-seal"]),
    ("chacha20poly1305", &["jeton-seal", "jeton-storage"]),
    ("scrypt", &["jeton-storage"]),
    ("rustls", &["jeton-tls"]),
    ("rcgen", &["jeton-pki"]),
    ("object_store", &["jeton-server"]),
    ("toml", &["jeton-server"]),
    ("axum", &["jeton-server", "jeton-server-base", "jeton-server-api", "jeton-server-oauth"]),
    ("mlua", &["jeton-server-redis"]),
    ("jsonwebtoken", &["jeton-server-oauth"]),
    ("prost-reflect", &["jeton-server-base", "jeton-server-api"]),
];

/// Dependencies that the deterministic core must not have.
const BANNED_IN_CORE: &[&str] = &["tokio", "rand", "getrandom", "prost", "tonic", "tracing"];

/// Returns the direct dependencies of each workspace package, without dev and build dependencies.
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
            let dependency_names = package["dependencies"]
                .as_array()
                .expect("dependencies")
                .iter()
                .filter(|dependency| dependency["kind"].is_null())
                .filter_map(|dependency| dependency["name"].as_str().map(str::to_owned))
                .collect();
            (package["name"].as_str().expect("a name").to_owned(), dependency_names)
        })
        .collect()
}

#[test]
fn crates_import_only_what_the_table_allows() {
    let dependencies = dependencies();
    let table: BTreeMap<_, _> = ALLOWED_IMPORTS.iter().copied().collect();
    let workspace_crates: BTreeSet<&str> = table.keys().copied().collect();
    assert_eq!(
        dependencies.keys().map(String::as_str).collect::<BTreeSet<_>>(),
        workspace_crates,
        "ALLOWED_IMPORTS must list exactly the packages of the workspace"
    );

    for (package, used) in &dependencies {
        for import in used.iter().filter(|name| workspace_crates.contains(name.as_str())) {
            assert!(
                table[package.as_str()].contains(&import.as_str()),
                "{package} must not import {import}: see the table in ARCHITECTURE.md"
            );
        }
    }
}

#[test]
fn heavy_dependencies_are_used_only_by_allowed_crates() {
    for (package, used) in dependencies() {
        for (heavy, allowed) in RESTRICTED_DEPENDENCIES {
            assert!(
                !used.contains(*heavy) || allowed.contains(&package.as_str()),
                "{package} imports {heavy}, which only {allowed:?} may use"
            );
        }

        if package == "jeton-core" || package == "jeton-types" {
            for banned in BANNED_IN_CORE {
                assert!(!used.contains(*banned), "{package} must be pure, but imports {banned}");
            }
        }
    }
}

#[test]
fn only_the_codec_uses_bincode() {
    for path in super::files(&super::root().join("crates"), "rs") {
        let text = std::fs::read_to_string(&path).expect("source is text");
        if !path.to_string_lossy().contains("core/src/codec") {
            assert!(!text.contains("bincode::"), "{} uses bincode", super::relative_path(&path));
        }
    }
}

/// The only source files of the server that may propose commands to Raft. A caller's command must
/// pass admission control, and is proposed through the resulting permit. The audit log is the
/// exception: it is in a lower layer than admission control, and proposes only commands that record
/// its own last line.
const PROPOSERS: [&str; 2] =
    ["crates/server-base/src/admission/permit.rs", "crates/server-base/src/audit.rs"];

#[test]
fn only_allowed_server_modules_propose_commands() {
    let mut proposing_files = Vec::new();
    for path in super::files(&super::root().join("crates"), "rs") {
        let text = std::fs::read_to_string(&path).expect("source is text");
        let name = super::relative_path(&path);
        let code = text.replace(char::is_whitespace, "");
        let calls = ["node.submit(", "node.propose(", "Node::submit", "Node::propose"];
        if name.starts_with("crates/server") && calls.iter().any(|call| code.contains(call)) {
            proposing_files.push(name);
        }
    }

    proposing_files.sort();
    assert_eq!(
        proposing_files, PROPOSERS,
        "get a Permit from Admission::admit, and propose with that"
    );
}
