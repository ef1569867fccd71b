//! Formats what a backup contains.

use jeton_cli_base::output::CliOutput;
use jeton_core::backup::BackupHeader;
use jeton_server::offline::{KeyId, NewerBackup, VerifiedBackup};
use serde_json::Value;

const LEGEND: &[(&str, &str)] = &[
    ("rows", "counts all that is stored, including settings and indexes"),
    ("digest", "is a checksum of the rows"),
];

/// Formats the label `result`, followed by a summary of the backup's contents.
pub fn output(result: &'static str, verified: &VerifiedBackup) -> CliOutput {
    let VerifiedBackup { header, index, survey, bytes, encrypted, key } = verified;
    let tenants: Vec<String> = survey.tenants.iter().map(ToString::to_string).collect();
    let rows_by_kind = || survey.kinds.iter().map(|(kind, rows)| (*kind, *rows));

    CliOutput::result(result)
        .and(origin_output(header, *index))
        .and(file_output(*bytes, *encrypted, *key))
        .and(rows_output(survey.rows, survey.digest))
        .field("tenants", tenants)
        .json("kinds", rows_by_kind().collect::<Value>())
        .rows(
            rows_by_kind()
                .filter_map(|(kind, rows)| Some((row_kind_label(kind)?, rows.to_string()))),
        )
        .legend(LEGEND)
}

/// Formats the label `result`, followed by those fields of [`output`] that need no decoded rows.
pub fn newer_output(result: &'static str, backup: &NewerBackup) -> CliOutput {
    let origin = backup.header.as_ref().map(|header| origin_output(header, backup.index));
    CliOutput::result(result)
        .and(origin.unwrap_or_default())
        .and(file_output(backup.bytes, backup.encrypted, backup.key))
        .and(rows_output(backup.rows, backup.digest))
        .legend(LEGEND)
}

fn origin_output(header: &BackupHeader, index: u64) -> CliOutput {
    CliOutput::default()
        .labelled("cluster", "of cluster", header.cluster.to_string())
        .labelled("position", "at position", header.meta.position.to_string())
        .json("log_index", index)
        .json("clock_unix_ms", header.meta.clock.0)
        .time("made_at_unix_ms", "made at", header.made_at.0)
}

fn file_output(bytes: u64, is_encrypted: bool, key: Option<KeyId>) -> CliOutput {
    let encryption = match key {
        Some(key) => format!("yes, with the key {key}"),
        None => if is_encrypted { "yes" } else { "no" }.to_owned(),
    };
    CliOutput::default()
        .field("bytes", bytes)
        .json("encrypted", is_encrypted)
        .json("key_id", key.map(|key| key.to_string()))
        .row("encrypted", encryption)
}

fn rows_output(rows: u64, digest: u128) -> CliOutput {
    CliOutput::default().field("rows", rows).field("digest", format!("{digest:032x}"))
}

/// Returns the label under which a backup's summary table counts the rows of `kind`. Returns `None`
/// for kinds that only the JSON output reports.
fn row_kind_label(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "family" => "logins, active or not",
        "session" => "sessions, active or not",
        "record" => "records",
        "redis_key" => "Redis keys",
        _ => return None,
    })
}
