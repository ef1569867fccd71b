//! Formats the records that `jeton record` prints.

use jeton_client::{RecordPage, RecordView};
use jeton_core::text::hex;

use jeton_cli_base::output::CliOutput;

/// Formats bytes as text, or as hexadecimal digits if they aren't text.
pub fn format_value(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text) => text.to_owned(),
        Err(_) => format!("hex:{}", hex::encode(value)),
    }
}

/// Formats a record, with its digests as hexadecimal digits.
pub fn format_record(view: RecordView) -> CliOutput {
    let state = if view.consumed_at.is_some() {
        "consumed"
    } else if view.expired {
        "expired"
    } else {
        "live"
    };

    CliOutput::default()
        .field("kind", view.kind.as_str())
        .field("key_digest", hex::encode(&view.key.0))
        .row("state", state)
        .field("value", format_value(&view.value))
        .field("version", view.version)
        .field("created_position", view.created.to_string())
        .json("created_at_unix_ms", view.created_at.0)
        .time("expires_at_unix_ms", "expires at", view.expires_at.map(|at| at.0))
        .json("expired", view.expired)
        .json("consumed_at_unix_ms", view.consumed_at.map(|at| at.0))
        .field("family", view.family.map(|family| family.to_string()))
        .field("grant", view.roots.grant.map(|grant| grant.to_string()))
        .json("idle_ms", view.idle.map(|idle| idle.0))
}

/// Formats a page of records, with the token of the next page.
pub fn page(page: RecordPage) -> CliOutput {
    let headings = ["KEY DIGEST", "STATE", "VERSION", "VALUE"];
    CliOutput::listing("records", headings, page.records.into_iter().map(format_record))
        .notes(page.next.as_ref().map(|next| format!("More: --page {next}")))
        .json("next_page", page.next)
}
