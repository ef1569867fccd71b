//! Checks the API reference. Sends every example to a real node, and compares the response with the
//! documented one.
//!
//! `JETON_EXAMPLES=write` stores the responses instead of comparing them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::reference::operations::{self as reference, FOLDER, Operation, REGENERATE_COMMAND};
use crate::test_server::TestServer;
use crate::web::call;

/// Name suffixes of the fields that vary between runs, with their placeholders. Some omit the first
/// letter, so that "osition" matches both `position` and `createdPosition`.
const VOLATILE_FIELDS: &[(&str, &str)] = &[
    ("osition", "position"),
    ("fence", "fence"),
    ("nixMs", "unix ms"),
    ("mac", "mac"),
    ("ageMs", "ms"),
    ("remainingMs", "ms"),
    ("clusterId", "cluster id"),
    ("digest", "digest"),
    ("extPageToken", "page token"),
];

/// The operation that creates a tenant. Its example also runs before every other example, to create
/// that example's tenant.
const CREATE_TENANT: &str = "TenantService.CreateTenant";

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn response_file(name: &str) -> PathBuf {
    repository_root().join(FOLDER).join("answers").join(format!("{name}.json"))
}

#[test]
fn every_operation_has_a_description_in_the_api_reference() {
    let errors = reference::validation_errors();
    assert!(errors.is_empty(), "\n{}\n", errors.join("\n"));
}

#[test]
fn generated_api_reference_pages_are_up_to_date() {
    let pages = reference::pages(&|name| std::fs::read_to_string(response_file(name)).ok());
    let folder = repository_root().join("docs/reference/operations");
    for (name, page) in &pages {
        let committed_page = std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        assert!(
            committed_page == *page,
            "docs/reference/operations/{name} is out of date: {REGENERATE_COMMAND}"
        );
    }

    for entry in std::fs::read_dir(&folder).expect("a folder") {
        let name = entry.expect("an entry").file_name().to_string_lossy().into_owned();
        assert!(
            pages.contains_key(&name),
            "{name} documents a removed operation: {REGENERATE_COMMAND}"
        );
    }
}

/// Checks that the replies in the API reference are exactly the replies that occur in the state
/// machine's transcript tests.
#[test]
fn every_documented_reply_occurs_in_a_transcript_test_and_vice_versa() {
    let path = repository_root().join("crates/core/tests/shown.txt");
    let transcript_replies =
        std::fs::read_to_string(path).expect("the transcript tests write this file");
    let differences = reference::coverage::coverage_mismatches(&transcript_replies);
    assert!(differences.is_empty(), "\n{}\n", differences.join("\n"));
}

#[test]
fn api_reference_lists_possible_replies_in_the_order_in_which_they_are_checked() {
    let path = repository_root().join("crates/core/tests/order.txt");
    let order = std::fs::read_to_string(path).expect("the precedence tests write this file");
    let order_mismatches = reference::coverage::order_mismatches(&order);
    assert!(order_mismatches.is_empty(), "\n{}\n", order_mismatches.join("\n"));
}

#[test]
fn transcripts_guides_and_operations_linked_from_the_api_reference_exist() {
    let known: Vec<String> =
        reference::operations().into_iter().map(|operation| operation.name).collect();
    for operation in reference::operations() {
        let name = &operation.name;
        let entry = operation.entry.expect("an entry");
        for transcript in &entry.transcripts {
            let path = repository_root().join(format!(
                "crates/core/tests/transcripts/{}.txt",
                transcript.replace(' ', "-")
            ));
            assert!(path.exists(), "{name}: there is no transcript {transcript:?}");
        }

        let page = entry.guide.split('#').next().unwrap_or_default();
        let guide = std::fs::read_to_string(repository_root().join("docs/reference").join(page));
        let guide = guide.unwrap_or_else(|error| panic!("{name}: {page}: {error}"));
        if let Some((_, anchor)) = entry.guide.split_once('#') {
            let has_section = guide.lines().filter(|line| line.starts_with('#')).any(|line| {
                let heading = line.trim_start_matches('#').trim().to_ascii_lowercase();
                let slug = heading.chars().filter(|c| c.is_alphanumeric() || " -".contains(*c));
                slug.collect::<String>().replace(' ', "-") == anchor
            });
            assert!(has_section, "{name}: {page} has no section {anchor}");
        }

        for prerequisite in &entry.after {
            assert!(known.contains(prerequisite), "{name}: there is no operation {prerequisite}");
        }
    }
}

/// Returns the public functions of the Rust client, as `Type::name`.
fn client_function_names() -> BTreeSet<String> {
    let mut functions = BTreeSet::new();
    let mut folders = vec![repository_root().join("crates/client/src")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }

            let text = std::fs::read_to_string(&path).expect("source is text");
            let mut type_name = "";
            for line in text.lines() {
                if let Some(header) = line.strip_prefix("impl ") {
                    type_name = header.split([' ', '<']).next().unwrap_or_default();
                }
                let function_prefixes = ["    pub fn ", "    pub async fn ", "    pub const fn "];
                let function = function_prefixes.iter().find_map(|start| line.strip_prefix(start));
                if let Some(name) = function.and_then(|rest| rest.split(['(', '<']).next()) {
                    functions.insert(format!("{type_name}::{name}"));
                }
            }
        }
    }
    functions
}

#[test]
fn client_functions_named_in_the_api_reference_exist() {
    let functions = client_function_names();
    let mut count = 0;
    for operation in reference::operations() {
        let rust = operation.entry.map(|entry| entry.rust).unwrap_or_default();
        for function in rust.split(", ").filter(|function| !function.is_empty()) {
            let exists = functions.contains(function);
            assert!(exists, "{}: the client has no {function}", operation.name);
            count += 1;
        }
    }
    assert!(count > 40, "the entries name {count} functions only");
}

/// Runs all examples on one node, each in its own tenant.
struct ExampleRunner {
    server: TestServer,
    operations: BTreeMap<String, Operation>,
    tenant_count: u32,
    /// The cluster's time when the current example began, in Unix milliseconds.
    now_ms: u64,
}

impl ExampleRunner {
    /// Runs an operation's example after its prerequisites, and returns the normalized response.
    async fn run(&mut self, name: &str) -> Value {
        self.tenant_count += 1;
        self.now_ms = self.server.status().await.clock_unix_ms;
        let tenant = format!("\"acme-{}\"", self.tenant_count);
        if name != CREATE_TENANT {
            let create_request = self.build_request(CREATE_TENANT, &tenant, &BTreeMap::new());
            let create_call =
                call(self.server.addr, "/admin/v1/TenantService/CreateTenant", &create_request);
            assert_eq!(create_call.await.status, 200, "{create_request}");
        }

        let mut order = Vec::new();
        self.execution_order(name, &mut order);
        let mut responses = BTreeMap::new();
        let mut status = 0;
        for step in order {
            let path = self.operations[&step].path.clone().expect("a unary operation");
            let request = self.build_request(&step, &tenant, &responses);
            let response = call(self.server.addr, &path, &request).await;
            assert!(step == name || response.status == 200, "before {name}: {response:?}");
            status = response.status;
            responses.insert(step, response.json());
        }

        // The documented response uses the tenant name "acme".
        let text = responses[name].to_string().replace(tenant.trim_matches('"'), "acme");
        let mut body = serde_json::from_str(&text).expect("JSON");
        let entry = self.operations[name].entry.as_ref().expect("an entry");
        normalize(&mut body, &entry.differ);
        json!({ "status": status, "body": body })
    }

    /// Appends an operation's prerequisites to the list, followed by the operation itself.
    fn execution_order(&self, name: &str, execution_order: &mut Vec<String>) {
        let entry = self.operations[name].entry.as_ref().expect("an entry");
        for prerequisite in &entry.after {
            self.execution_order(prerequisite, execution_order);
        }
        if !execution_order.iter().any(|known| known == name) {
            execution_order.push(name.to_owned());
        }
    }

    /// Builds an example's request, filling in the placeholders in angle brackets.
    fn build_request(
        &self,
        name: &str,
        tenant: &str,
        responses: &BTreeMap<String, Value>,
    ) -> Value {
        let entry = self.operations[name].entry.as_ref().expect("an entry");
        let mut text = entry.request.replace("\"acme\"", tenant);
        // Give each tenant its own issuer, because issuers must be unique.
        text = text.replace("acme.example", &format!("{}.example", tenant.trim_matches('"')));
        text = text.replace("<a minute from now>", &(self.now_ms + 60_000).to_string());

        while let Some((before, rest)) = text.split_once('<') {
            let (inside, after) = rest.split_once('>').expect("a bracket that closes");
            let (member, operation) = inside.split_once(" of ").expect("<member of operation>");
            let value = responses.get(operation).and_then(|response| find_member(response, member));
            let value = value.unwrap_or_else(|| panic!("{name}: {operation} answered no {member}"));
            text = format!("{before}{value}{after}");
        }

        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}: {text}"))
    }
}

/// Searches a JSON value recursively for the first member with this name.
fn find_member(value: &Value, member: &str) -> Option<String> {
    match value {
        Value::Object(members) => match members.get(member) {
            Some(Value::String(found)) => Some(found.clone()),
            Some(found) => Some(found.to_string()),
            None => members.values().find_map(|inner| find_member(inner, member)),
        },
        Value::Array(items) => items.iter().find_map(|inner| find_member(inner, member)),
        _ => None,
    }
}

/// Replaces the values that vary between runs with placeholders.
fn normalize(value: &mut Value, volatile: &[String]) {
    match value {
        Value::Object(members) => {
            // Remove the counters that are updated in the background, since their values depend on
            // timing.
            for counted in ["logins", "activeLogins", "activeSessions", "samples"] {
                members.remove(counted);
            }

            for (name, inner) in members {
                let volatile_field_rule =
                    VOLATILE_FIELDS.iter().find(|(end, _)| name.ends_with(end));
                let placeholder = match (volatile_field_rule, volatile.contains(name)) {
                    (Some((_, placeholder)), _) => placeholder,
                    (None, true) => name.as_str(),
                    (None, false) => "",
                };

                // Treat all fields of a node's report as varying between runs.
                if name == "report" {
                    let report_fields =
                        inner.as_object().into_iter().flat_map(|report| report.keys());
                    let report_fields: Vec<_> = report_fields.cloned().collect();
                    normalize(inner, &report_fields);
                    continue;
                }

                let is_scalar = inner.is_string() || inner.is_number() || inner.is_null();
                let is_empty = inner.as_str() == Some("") || inner.is_null();
                if placeholder.is_empty() || !is_scalar || is_empty {
                    normalize(inner, volatile);
                    // The list of tenants has one entry for each example that has run so far. After
                    // normalization those entries are identical, so keep only one.
                    if let ("tenants", Value::Array(all)) = (name.as_str(), inner) {
                        all.dedup();
                    }
                } else {
                    *inner = Value::from(format!("<{placeholder}>"));
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|inner| normalize(inner, volatile)),
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::disallowed_methods)] // this test writes real files
async fn every_example_gets_its_documented_response() {
    let operations = reference::operations()
        .into_iter()
        .map(|operation| (operation.name.clone(), operation))
        .collect();
    let mut runner =
        ExampleRunner { server: TestServer::start().await, operations, tenant_count: 0, now_ms: 0 };
    let should_write = std::env::var("JETON_EXAMPLES").is_ok_and(|mode| mode == "write");
    let unary_operations =
        runner.operations.iter().filter(|(_, operation)| operation.path.is_some());
    let names: Vec<String> = unary_operations.map(|(name, _)| name.clone()).collect();

    let mut errors = Vec::new();
    for name in names {
        let response = serde_json::to_string_pretty(&runner.run(&name).await).expect("JSON") + "\n";
        let file = response_file(&name);
        if should_write {
            std::fs::write(&file, response).expect("a file that can be written");
        } else if std::fs::read_to_string(&file).unwrap_or_default() != response {
            errors.push(format!("{name} answered\n{response}"));
        }
    }
    runner.server.stop().await;

    assert!(
        errors.is_empty(),
        "{}\nThese are not the answers that {FOLDER}/answers holds. If they are right:\n  \
         JETON_EXAMPLES=write cargo test --test server examples\n  {REGENERATE_COMMAND}",
        errors.join("\n")
    );
}
