//! Records which replies of which operations a story covers.
//!
//! A successful reply is labelled with its Rust variant, such as `FamilyCreated`, and a refusal
//! with its API code, such as `ALREADY_EXISTS`. A qualifier in parentheses distinguishes the cases
//! of one variant, as in `Revoked(already)`. The label `again` means that a retry got the cached
//! reply.

use std::collections::BTreeSet;
use std::fmt::Debug;

use jeton_core::access::{Access, Denied};
use jeton_core::command::{Command, Operation};
use jeton_core::ids::Position;
use jeton_core::reply::*;

/// Records which operations a test script has run, and which kinds of reply each operation has
/// returned.
#[derive(Default)]
pub struct ReplyCoverage {
    /// Every distinct pair of an operation's name and the label of a reply that it returned, such
    /// as `FamilyCreated`.
    pub all: BTreeSet<(String, String)>,
    /// The operation name and reply label of each reply since the last call of
    /// `Story::take_replies`, oldest first.
    pub replies: Vec<(String, String)>,
}

impl ReplyCoverage {
    /// Records the result of a read. `label` names the successful reply.
    pub fn record_read<T>(&mut self, operation: &str, label: &str, result: &Result<T, Refusal>) {
        match result {
            Ok(_) => self.insert(operation, label.to_owned()),
            Err(reason) => self.record_refusal(operation, reason),
        }
    }

    /// Records a refusal.
    pub fn record_refusal(&mut self, operation: &str, reason: &Refusal) {
        self.insert(operation, refusal_label(reason));
    }

    /// Records the reply of a listing operation, which is never refused. An empty listing doesn't
    /// count as coverage.
    pub fn record_listing(&mut self, operation: &str, label: &str, has_results: bool) {
        if has_results {
            self.insert(operation, label.to_owned());
        }
    }

    /// Records the result of an access token check.
    pub fn record_access(&mut self, result: &Access) {
        let label = match result {
            Access::Active => "Active".to_owned(),
            Access::Denied(Denied { basis, .. }) => format!("Denied({basis:?})"),
        };
        self.insert("CheckAccess", label);
    }

    /// Records the reply to a command. `entry` is the first position of the command's log entry.
    pub fn reply(&mut self, command: &Command, entry: Position, reply: &Reply) {
        let operation = match &command.operation {
            // The state machine removes an item by setting it to `None`, but the API has separate
            // `Remove…` calls. Record such commands under their API names.
            Operation::SetIdentity(set) if set.identity.is_none() => "RemoveIdentity".to_owned(),
            Operation::SetOauthClient(set) if set.client.is_none() => {
                "RemoveOauthClient".to_owned()
            }
            Operation::SetIssuer(set) if set.issuer.is_none() => "RemoveIssuer".to_owned(),
            Operation::SetStream(set) if set.stream.is_none() => "RemoveStream".to_owned(),
            // One API call maps to both `RevokeGrant` and `RevokeWhere`.
            Operation::RevokeGrant(_) => "RevokeWhere".to_owned(),
            // For all other operations, the API name equals the name of the `Operation` variant.
            operation => variant_name(operation).to_owned(),
        };

        // A reply whose position is before this log entry is the cached reply to a retry, which
        // gets the label `again`. `Rotate` is excluded: its retries are answered from the family's
        // row, and have their own reply variants.
        if reply.position < entry && operation != "Rotate" {
            self.insert(&operation, "again".to_owned());
        }
        self.outcome(&operation, &reply.outcome);
    }

    /// Records the final reply to a lock waiter.
    pub fn record_waiter_reply(&mut self, reply: &Reply) {
        self.outcome("Acquire", &reply.outcome);
    }

    fn outcome(&mut self, operation: &str, outcome: &Result<Success, Refusal>) {
        match outcome {
            Ok(result) => self.insert(operation, success_label(result)),
            Err(reason) => self.record_refusal(operation, reason),
        }
    }

    fn insert(&mut self, operation: &str, label: String) {
        let pair = (operation.to_owned(), label);
        self.replies.push(pair.clone());
        self.all.insert(pair);
    }
}

/// Returns the name of an enum value's variant.
fn variant_name(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
}

/// Returns the label of a successful reply.
fn success_label(success: &Success) -> String {
    let qualifier = match success {
        Success::Revoked { already: true }
        | Success::Suspended { already: true }
        | Success::Resumed { already: true } => "already",
        Success::SessionEnded(ended) if ended.already => "already",
        Success::Renewed { lost } if !lost.is_empty() => "lost",
        Success::RecordDeleted { existed: false } => "nothing",
        Success::RevokedWhere(revoked) if revoked.predicate => "predicate",
        Success::Granted(granted) if granted.waited => "waited",
        Success::Transacted(transacted)
            if matches!(transacted.ran, TransactionRun::Stopped { .. }) =>
        {
            "stopped"
        }
        _ => return variant_name(success),
    };
    format!("{}({qualifier})", variant_name(success))
}

/// Returns the API code of a refusal.
fn refusal_label(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Code(reason) => api_code(&format!("Code{}", variant_name(reason))),
        other => api_code(&variant_name(other)),
    }
}

/// Converts a variant name to its API code, such as `NameReused` to `NAME_REUSED`. `Invalid`
/// becomes the failure code `INVALID_REQUEST`.
pub fn api_code(name: &str) -> String {
    if name == "Invalid" {
        return "INVALID_REQUEST".to_owned();
    }

    let mut label = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !label.is_empty() {
            label.push('_');
        }
        label.push(letter.to_ascii_uppercase());
    }
    label
}
