//! Parses and validates an operation's documentation: one table in its service's TOML file.
//!
//! To add an operation, add a table with its name to the file of its service; to add a service, add
//! its file to `FILES`.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{FOLDER, Operation, first};

/// The name and the TOML source of each service.
const FILES: &[(&str, &str)] = &[
    ("AccessService", include_str!("AccessService.toml")),
    ("AuditService", include_str!("AuditService.toml")),
    ("BackupService", include_str!("BackupService.toml")),
    ("BrowseService", include_str!("BrowseService.toml")),
    ("ClusterService", include_str!("ClusterService.toml")),
    ("LockService", include_str!("LockService.toml")),
    ("OauthClientService", include_str!("OauthClientService.toml")),
    ("PipelineService", include_str!("PipelineService.toml")),
    ("RecordService", include_str!("RecordService.toml")),
    ("RevocationService", include_str!("RevocationService.toml")),
    ("SessionService", include_str!("SessionService.toml")),
    ("SignalService", include_str!("SignalService.toml")),
    ("SubjectService", include_str!("SubjectService.toml")),
    ("TenantService", include_str!("TenantService.toml")),
    ("TokenService", include_str!("TokenService.toml")),
    ("TransactionService", include_str!("TransactionService.toml")),
    ("TrustService", include_str!("TrustService.toml")),
    ("WatchService", include_str!("WatchService.toml")),
];

/// A documented reply. The elements are its name, the condition under which it is returned, its
/// effect on the state, and optionally its labels in transcripts (see `coverage.rs`).
#[derive(Debug, Clone, Deserialize)]
pub struct ReplyDoc(pub String, pub String, pub String, #[serde(default)] pub String);

/// An operation-specific failure: reason and condition.
#[derive(Debug, Clone, Deserialize)]
pub struct FailureDoc(pub String, pub String);

/// The part of an operation's documentation that doesn't come from its .proto file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The name of a group of replies in `first.rs` that this operation shares with other
    /// operations. Those replies take precedence over the operation's own `replies`.
    pub first: String,
    /// How to call a streaming operation over HTTP, with a link. Empty if that isn't supported.
    #[serde(default)]
    pub http: String,
    /// The equivalent CLI command, or empty.
    #[serde(default)]
    pub cli: String,
    /// The equivalent function of the Rust client, or empty.
    #[serde(default)]
    pub rust: String,
    /// The page that explains the operation, relative to `docs/reference`.
    pub guide: String,
    /// The contract transcripts that cover the operation, by their titles.
    #[serde(default)]
    pub transcripts: Vec<String>,
    /// Operation-specific replies, in order of precedence.
    pub replies: Vec<ReplyDoc>,
    /// Operation-specific failures.
    #[serde(default)]
    pub failures: Vec<FailureDoc>,
    /// Additional notes, one paragraph each.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Operations whose examples must run first.
    #[serde(default)]
    pub after: Vec<String>,
    /// The example request in JSON. A placeholder such as `<mac of TokenService.Rotate>` refers to
    /// a field of that operation's latest response.
    #[serde(default)]
    pub request: String,
    /// Response fields whose values vary between runs of the example. Fields that vary in every
    /// operation's response need not be listed.
    #[serde(default)]
    pub differ: Vec<String>,
    /// A description of an example exchange. Streaming operations use it instead of `request`.
    #[serde(default)]
    pub session: String,
}

/// Parses all entries, keyed by operation name.
pub(super) fn parse_all() -> BTreeMap<String, Entry> {
    let mut by_operation = BTreeMap::new();
    for (service, text) in FILES {
        let entries: BTreeMap<String, Entry> =
            toml::from_str(text).unwrap_or_else(|error| panic!("{FOLDER}/{service}.toml: {error}"));
        by_operation
            .extend(entries.into_iter().map(|(name, entry)| (format!("{service}.{name}"), entry)));
    }
    by_operation
}

/// Returns the validation errors of an operation's entry.
pub(super) fn validate(operation: &Operation) -> Vec<String> {
    let name = &operation.name;
    let (service, method) = name.split_once('.').unwrap_or((name, ""));
    let file = format!("{FOLDER}/{service}.toml");

    let Some(entry) = &operation.entry else {
        let is_known_service = FILES.iter().any(|(known, _)| known == &service);
        let hint = if is_known_service {
            String::new()
        } else {
            format!(" (a new file: name it in FILES of {FOLDER}/entry.rs)")
        };
        return vec![format!(
            "{name} has no entry: add a table [{method}] to {file}{hint}, as those beside it \
             are, with its replies in order of precedence and an example; then run\n  \
             JETON_EXAMPLES=write cargo test --test server examples\n  {}",
            super::REGENERATE_COMMAND,
        )];
    };

    let mut errors = Vec::new();
    if entry.replies.is_empty() {
        errors.push(format!("[{method}] of {file} has no replies: list them in order"));
    }
    if first::rows(&entry.first).is_none() {
        errors.push(format!(
            "[{method}] of {file}: first = {:?} is not a group in {FOLDER}/first.rs",
            entry.first
        ));
    }
    if operation.path.is_some() && entry.request.is_empty() {
        errors.push(format!("[{method}] of {file} has no request: give an example"));
    }
    if operation.path.is_none() && entry.session.is_empty() {
        errors.push(format!("[{method}] of {file} is a stream: describe a session of it"));
    }

    errors
}
