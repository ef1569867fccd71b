//! The reference of the API: a page for each operation, for `docs/reference/operations`.
//!
//! ```text
//!  .proto files ──► inputs, answers, limits ─┐
//!  operations/<Service>.toml ──► replies in   ├─► pages ─► docs/reference/operations/*.md
//!     order, ways to call it, a request      │
//!  operations/answers/*.json ─► real answers ┘
//! ```
//!
//! Messages are documented only in their .proto files. Everything that a descriptor can't express
//! is in the service's TOML file. One test sends every example request to a real node and records
//! the responses. Other tests check that the committed pages are up to date.

pub mod coverage;
mod entry;
mod fields;
mod first;
mod page;

use std::collections::BTreeMap;

use jeton_wire::DESCRIPTORS;
use prost_reflect::{DescriptorPool, MethodDescriptor};

pub use entry::Entry;

/// The directory of the TOML files, relative to the repository root.
pub const FOLDER: &str = "crates/server/examples/reference/operations";
/// The command that regenerates the pages.
pub const REGENERATE_COMMAND: &str = "cargo run --example reference -- operations";

/// An operation of the public API.
pub struct Operation {
    /// The qualified name, such as `TokenService.Rotate`.
    pub name: String,
    /// The HTTP path, or `None` for a streaming operation.
    pub path: Option<String>,
    /// The documentation from the service's TOML file, or `None` if it is missing.
    pub entry: Option<Entry>,
    method: MethodDescriptor,
}

/// Returns all operations, grouped by service, in declaration order.
///
/// # Panics
/// Panics if a TOML file is invalid.
#[must_use]
pub fn operations() -> Vec<Operation> {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build wrote these descriptors");
    let mut entries = entry::parse_all();

    let mut operations = Vec::new();
    for service in pool.services() {
        let Some(package) = service.package_name().strip_prefix("jeton.") else { continue };
        for method in service.methods() {
            let name = format!("{}.{}", service.name(), method.name());
            let is_streaming = method.is_client_streaming() || method.is_server_streaming();
            let folder = package.replace('.', "/");
            let path = (!is_streaming).then(|| format!("/{folder}/{}", name.replace('.', "/")));
            let entry = entries.remove(&name);
            operations.push(Operation { name, path, entry, method });
        }
    }

    let unused_entries: Vec<&String> = entries.keys().collect();
    assert!(
        unused_entries.is_empty(),
        "{FOLDER} has operations that are in no .proto file: {unused_entries:?}"
    );
    operations
}

/// Validates the page sources. Each returned error names the file to edit.
#[must_use]
pub fn validation_errors() -> Vec<String> {
    operations().iter().flat_map(entry::validate).collect()
}

/// Renders all pages, keyed by file name. `read_response` loads `answers/NAME.json`.
#[must_use]
pub fn pages(read_response: &dyn Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    let operations = operations();
    let mut pages = BTreeMap::new();
    for operation in &operations {
        let response = read_response(&operation.name);
        pages.insert(
            format!("{}.md", operation.name),
            page::render(operation, response.as_deref(), &operations),
        );
    }

    pages.insert("README.md".to_owned(), page::render_index(&operations));
    pages.insert("refusal.md".to_owned(), page::render_refusals(&operations));
    pages
}
