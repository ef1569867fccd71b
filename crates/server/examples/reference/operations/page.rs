//! Renders the Markdown pages of the API reference.

use std::fmt::Write as _;

use jeton_server::Comments;
use serde_json::Value;

use super::fields::{self, ReferencedTypes};
use super::{Entry, Operation, first};

/// The first line of every generated page.
const GENERATED_HEADER: &str =
    "<!-- Made by `cargo run --example reference -- operations`. Don't edit. -->";

/// Maps each request and response message to its operation's page.
fn message_pages(operations: &[Operation]) -> Vec<(String, String)> {
    let messages = operations.iter().flat_map(|operation| {
        [operation.method.input(), operation.method.output()]
            .map(|m| (m.full_name().to_owned(), operation.name.clone()))
    });
    messages.collect()
}

/// Renders the page of an operation.
pub(super) fn render(operation: &Operation, response: Option<&str>, all: &[Operation]) -> String {
    let method = &operation.method;
    let name = &operation.name;
    let comments = Comments::from_file(&method.parent_file());
    let mut out = format!("{GENERATED_HEADER}\n# {name}\n\n{}\n\n", comments.at(method.path()));
    let pages_by_message = message_pages(all);
    let mut types = ReferencedTypes::default();

    write_overview(operation, &mut out);

    let inputs = fields::render_table(&method.input(), &mut types, &pages_by_message, true);
    let stream_note =
        |is_streaming| if is_streaming { " A stream of these messages.\n\n" } else { "" };
    let _ = write!(out, "\n## Inputs\n\n{}{inputs}", stream_note(method.is_client_streaming()));
    let outputs = fields::render_table(&method.output(), &mut types, &pages_by_message, true);
    let _ = write!(out, "\n## Answer\n\n{}{outputs}", stream_note(method.is_server_streaming()));

    if let Some(entry) = &operation.entry {
        write_replies(entry, &mut out);
        write_example(operation, entry, response, &mut out);
    }

    let types_section = fields::render_types(&mut types, &pages_by_message);
    if !types_section.is_empty() {
        let _ = write!(out, "\n## Types\n{types_section}");
    }
    out
}

/// Writes the table of ways to call the operation, with links to its guide and transcripts.
fn write_overview(operation: &Operation, out: &mut String) {
    let service = operation.method.parent_service();
    let _ = writeln!(out, "| | |\n|---|---|");
    let grpc_path = format!("{}/{}", service.full_name(), operation.method.name());
    let _ = writeln!(out, "| gRPC | `{grpc_path}` |");

    match &operation.path {
        Some(path) => {
            let _ = writeln!(out, "| HTTP | `POST {path}`, as [JSON](../http.md#json) |");
        }
        None => {
            let http = operation.entry.as_ref().map_or("", |entry| &entry.http);
            let http = if http.is_empty() { "none: a stream needs gRPC" } else { http };
            let _ = writeln!(out, "| HTTP | {http} |");
        }
    }

    let Some(entry) = &operation.entry else { return };
    let code_or_none =
        |name: &str| if name.is_empty() { "none".to_owned() } else { format!("`{name}`") };
    let _ = writeln!(out, "| command line | {} |", code_or_none(&entry.cli));
    let _ = writeln!(out, "| Rust client | {} |", code_or_none(&entry.rust));
    let title = entry.guide.split(['.', '#']).next().unwrap_or_default();
    let _ = writeln!(out, "| explained in | [{title}](../{}) |", entry.guide);

    if !entry.transcripts.is_empty() {
        let folder = "../../../crates/core/tests/transcripts";
        let links = entry
            .transcripts
            .iter()
            .map(|name| format!("[{name}]({folder}/{}.txt)", name.replace(' ', "-")));
        let links = links.collect::<Vec<_>>().join(", ");
        let _ = writeln!(out, "| transcripts | {links} |");
    }
}

fn write_replies(entry: &Entry, out: &mut String) {
    let _ = write!(
        out,
        "\n## Replies, in order\n\n| # | reply | when | changes |\n\
         |---|---|---|---|\n"
    );

    let shared_rows = first::rows(&entry.first).unwrap_or_default().iter().copied();
    let operation_rows =
        entry.replies.iter().map(|reply| (reply.0.as_str(), reply.1.as_str(), reply.2.as_str()));
    let shared_rows = shared_rows.map(|(reply, when, change, _)| (reply, when, change));
    for (number, (reply, when, change)) in (1..).zip(shared_rows.chain(operation_rows)) {
        let _ = writeln!(out, "| {number} | {reply} | {when} | {change} |");
    }

    for note in &entry.notes {
        let _ = write!(out, "\n{note}\n");
    }

    let _ = write!(out, "\n## Failures\n\n");
    if !entry.failures.is_empty() {
        let _ = writeln!(out, "| reason | when |\n|---|---|");
        for failure in &entry.failures {
            let _ = writeln!(out, "| `{}` | {} |", failure.0, failure.1);
        }
        out.push('\n');
    }
    let _ = writeln!(out, "See also [common failures](../requests.md#refusals-and-failures).");
}

fn write_example(operation: &Operation, entry: &Entry, response: Option<&str>, out: &mut String) {
    let _ = write!(out, "\n## Example\n\n");
    let Some(path) = &operation.path else {
        let _ = writeln!(out, "{}", entry.session.trim());
        return;
    };

    if !entry.after.is_empty() {
        let links = entry.after.iter().map(|name| format!("[{name}]({name}.md#example)"));
        let links = links.collect::<Vec<_>>().join(", then ");
        let _ = writeln!(out, "After the example of {links}:\n");
    }

    let request = entry.request.trim();
    let _ = writeln!(out, "```http\nPOST {path}\nContent-Type: application/json\n\n{request}\n```");

    let response = response.and_then(|text| serde_json::from_str::<Value>(text).ok());
    if let Some(response) = response {
        let body = serde_json::to_string_pretty(&response["body"]).unwrap_or_default();
        let _ = writeln!(out, "\nStatus {}:\n\n```json\n{body}\n```", response["status"]);
    }
    let _ = writeln!(out, "\n`<…>` differs each time.");
}

/// Renders the index page.
pub(super) fn render_index(operations: &[Operation]) -> String {
    let mut out = format!(
        "{GENERATED_HEADER}\n# Operations\n\nA page for each operation of the API: inputs with \
         their limits, replies in order of precedence, failures, an\nexample. What holds for all \
         of them stands in [requests](../requests.md), what they are about in the pages that\neach \
         names. Every refusal is explained in [refusals](refusal.md). Field names are those of the \
         .proto files; in JSON\nthey are in lowerCamelCase: [http](../http.md#json).\n"
    );

    let mut last_service = String::new();
    for operation in operations {
        let service = operation.method.parent_service();
        let comments = Comments::from_file(&operation.method.parent_file());

        // Start a new section for each service.
        if service.full_name() != last_service {
            last_service = service.full_name().to_owned();
            let _ = write!(
                out,
                "\n## {}\n\n{}\n\n| operation | what it does |\n|---|---|\n",
                service.name(),
                comments.at(service.path())
            );
        }

        let method = operation.method.name();
        let name = &operation.name;
        let description = comments.at(operation.method.path()).replace('|', "\\|");
        let _ = writeln!(out, "| [{method}]({name}.md) | {description} |");
    }
    out
}

/// Renders the page on refusals, which any response may contain.
pub(super) fn render_refusals(operations: &[Operation]) -> String {
    let mut out = format!("{GENERATED_HEADER}\n# Refusals\n\n");
    let pages_by_message = message_pages(operations);
    let pool = operations.first().map(|operation| operation.method.parent_pool().clone());
    let refusal = pool.and_then(|pool| pool.get_message_by_name("jeton.v1.Refusal"));
    let Some(refusal) = refusal else { return out };

    let comments = Comments::from_file(&refusal.parent_file());
    let _ = write!(
        out,
        "{} How it differs from a failure: [requests](../requests.md#refusals-and-failures).\n\n",
        comments.at(refusal.path())
    );

    let mut types = ReferencedTypes::default();
    out.push_str(&fields::render_table(&refusal, &mut types, &pages_by_message, false));
    for kind in refusal.child_enums() {
        out.push_str(&fields::render_enum(&kind));
    }
    out.push_str(&fields::render_types(&mut types, &pages_by_message));
    out
}
