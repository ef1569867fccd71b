//! Decides whether a record is itself a login, and whether the cluster knows its owner.
//!
//! The answer is for counts and listings. Revocations apply to all records by their roots, and a
//! logout of all users has [wider rules](super::logins), which also cover codes and access tokens.
//!
//! A record's *owner* is its subject. A record is *marked* if the caller of `PutRecord` stated that
//! it is a login or an anonymous session. Unmarked records are classified by their kind.

use super::RecordRow;
use crate::codec::EncodingVersion;
use crate::ids::RecordKind;

/// The kind of the Python adapters' sessions. Those without a subject are anonymous.
const PYTHON_SESSION_KIND: &str = "web/session";
/// The default kind of the adapter for express-session. Applications may use this name, too.
const EXPRESS_SESSION_KIND: &str = "session";
/// The kinds in which Jeton's framework adapters store logins, unmarked up to release 0.3.0. Never
/// change this list: that would change which records a past `RequireReauthentication` ended.
const ADAPTER_LOGIN_KINDS: [&str; 4] =
    [PYTHON_SESSION_KIND, "auth-js:session", "oidc:RefreshToken", "oidc:Session"];

/// Whether the cluster knows whose login a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// The login has a subject.
    Owned,
    /// The login has no subject, so a logout by user doesn't end it.
    Ownerless,
}

/// Returns `None` if the record is not a login itself. That includes anonymous sessions, and
/// records that are part of a family or a session.
pub(crate) fn classify(kind: &RecordKind, row: &RecordRow) -> Option<Ownership> {
    if row.consumed_at.is_some() || row.roots.family.is_some() || row.roots.session.is_some() {
        return None;
    }

    let has_owner = row.roots.subject.is_some();
    let is_login = match &row.login {
        Some(mark) => !mark.anonymous,
        None if kind.as_str() == PYTHON_SESSION_KIND => has_owner,
        None => has_unmarked_logins(kind) && !row.is_permanent(),
    };
    is_login.then_some(if has_owner { Ownership::Owned } else { Ownership::Ownerless })
}

/// A cheap filter to run before [`classify`]: returns `false` if the record can't be a login.
///
/// Only reads the row's first byte, which identifies its encoding. A marked record is always
/// encoded as [`EncodingVersion::Counted`].
pub(crate) fn may_be_login(kind: &RecordKind, encoded_row: &[u8]) -> bool {
    encoded_row.first() == Some(&(EncodingVersion::Counted as u8)) || has_unmarked_logins(kind)
}

pub(super) fn is_adapter_login_kind(kind: &RecordKind) -> bool {
    ADAPTER_LOGIN_KINDS.contains(&kind.as_str())
}

/// Returns whether a record of this kind can be a login without being marked as one.
fn has_unmarked_logins(kind: &RecordKind) -> bool {
    is_adapter_login_kind(kind) || kind.as_str() == EXPRESS_SESSION_KIND
}
