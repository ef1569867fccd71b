//! The row of a session. It is retained at least as long as every family that is bound to the
//! session, because a bound family expires no later than its session.
//!
//! A session expires at the end of its idle lifetime, which each touch restarts, and at the latest
//! at its absolute expiry. One retention period after the absolute expiry it is *forgotten*, and
//! its row can be removed. `EndSession` stores its revocation in the field `own_revocation`.
//! Cutoffs and suspensions of the session's roots are looked up separately.
//!
//! A session's *roots* are its subject, device and tenant. A *cutoff* is a row that revokes all
//! logins of a root that began before the cutoff's position in the log.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::Proof;
use crate::ids::{DeviceId, DurationMs, Position, SessionId, SubjectId, UnixMs};
use crate::limits;
use crate::reply::{RevocationCause, RevokedBy};
use crate::revocation::liveness::{Liveness, liveness};
use crate::revocation::predicate::MatchedFields;
use crate::revocation::roots::{self, Roots, RootsOwner};

/// The stored data of a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "SessionRow")]
pub(crate) struct SessionRow {
    /// When the session expires unless it is touched first. Never after `expires_at`.
    pub(crate) idle_expires_at: UnixMs,
    pub(crate) touched_at: UnixMs,
    /// The session's revocation by `EndSession` or a predicate. Cutoffs are looked up separately.
    #[serde(rename = "dead")]
    pub(crate) own_revocation: Option<RevokedBy>,
    /// Counts changes of attributes and payload.
    pub(crate) version: u64,
    /// The number of distinct clients that have a family bound to the session, or that
    /// `TouchSession` has added.
    pub(crate) clients: u32,
    pub(crate) subject: SubjectId,
    pub(crate) device: Option<DeviceId>,
    /// The log position of the command that created the session.
    pub(crate) created: Position,
    pub(crate) created_at: UnixMs,
    /// The log position (not a time) at which the user's credentials were checked, never after
    /// `created`. Cutoffs and `RequireReauthentication` are compared with it.
    pub(crate) authenticated_at: Position,
    /// The absolute expiry, which a touch does not extend.
    pub(crate) expires_at: UnixMs,
    /// The idle timeout.
    pub(crate) idle: DurationMs,
    /// The position of the session's creation, or of the last change to its attributes or payload.
    pub(crate) updated: Position,
    pub(crate) attributes: Vec<(Arc<str>, Arc<str>)>,
    pub(crate) payload: Bytes,
    /// How the user authenticated, if known.
    pub(crate) proof: Option<Proof>,
}

impl SessionRow {
    /// Asserts the invariants of the row.
    pub(crate) fn check(&self) {
        assert!(self.idle_expires_at <= self.expires_at, "idle expiry is after absolute expiry");
        assert!(self.created <= self.updated, "the session was updated before its creation");
        assert!(self.authenticated_at <= self.created, "the session predates its authentication");
    }

    /// Returns the roots that the session depends on.
    pub(crate) fn roots<'a>(&'a self, session: &'a SessionId) -> Roots<'a> {
        Roots {
            owner: RootsOwner::Session,
            subject: Some(&self.subject),
            client: None,
            device: self.device.as_ref(),
            session: Some(session),
            family: None,
            grant: None,
            origin: self.authenticated_at,
            created: self.created,
            authenticated_at: Some(self.authenticated_at),
            is_revoked_by_restore: true,
        }
    }

    /// Returns the fields that revocation criteria are matched against.
    pub(crate) fn matched_fields<'a>(&'a self, session: &'a SessionId) -> MatchedFields<'a> {
        MatchedFields {
            subject: &self.subject,
            client: None,
            device: self.device.as_ref(),
            session: Some(session),
            ip: None,
            attributes: &self.attributes,
            created_at: self.created_at,
            written: self.updated,
        }
    }

    /// Returns when the session's row can be removed and its id reused. No bound family is retained
    /// longer.
    pub(crate) fn forgotten_at(&self) -> UnixMs {
        self.expires_at.plus(limits::RETENTION)
    }

    /// Returns the earlier of the session's expiry and the revocation in its own row. Cutoffs are
    /// ignored, because their time changes when a newer cutoff replaces them.
    pub(super) fn ends_at(&self) -> UnixMs {
        match &self.own_revocation {
            Some(revocation) => revocation.at.min(self.idle_expires_at),
            None => self.idle_expires_at,
        }
    }

    /// Returns the session's state at `now`. A family's expiry is checked at the time when the
    /// request was sent, but a session's is not. Otherwise a delayed request could revive a session
    /// that a read has reported as expired.
    pub(crate) fn liveness(&self, revoked: Option<&RevokedBy>, now: UnixMs) -> Liveness {
        let sent_at = now;
        liveness(self.expires_at, self.idle_expires_at, revoked, now, sent_at)
    }

    /// Returns the session's first revocation or expiry, as reported for its bound families and
    /// records. The cause is always `Session`. A suspension does not end a session.
    pub(crate) fn ended(&self, revoked: Option<&RevokedBy>, now: UnixMs) -> Option<RevokedBy> {
        let permanent_revocation = revoked.filter(|by| by.is_permanent()).cloned();
        let ended_by_expiry =
            (now >= self.idle_expires_at).then(|| expiry_revocation(self.idle_expires_at));
        let ended_by = roots::earliest(permanent_revocation, ended_by_expiry)?;
        Some(RevokedBy { cause: RevocationCause::Session, ..ended_by })
    }
}

/// Returns the revocation that bound families and records report when their session expired at
/// `at`. Its position is 0, because no command caused it.
pub(crate) fn expiry_revocation(at: UnixMs) -> RevokedBy {
    let cause = RevocationCause::Session;
    let position = Position::default();
    RevokedBy { cause, position, at, reason: None }
}

/// Clears the payload, attributes and authentication details of a session that ended more than one
/// retention period ago. Returns whether the row changed.
pub(crate) fn clear_expired_data(row: &mut SessionRow, now: UnixMs) -> bool {
    let is_past_retention = row.ends_at().passed(limits::RETENTION, now);
    let has_data = !row.payload.is_empty() || !row.attributes.is_empty() || row.proof.is_some();
    let has_changed = is_past_retention && has_data;
    if has_changed {
        row.payload = Bytes::new();
        row.attributes = Vec::new();
        row.proof = None;
    }
    has_changed
}

/// Returns when the sweep should next visit the session: first to clear its data, and then to
/// remove its row. The result is later than `now`, unless the row can already be removed.
pub(crate) fn next_visit(row: &SessionRow, now: UnixMs) -> UnixMs {
    let retention_end = row.ends_at().plus(limits::RETENTION);
    if now < retention_end { retention_end.min(row.forgotten_at()) } else { row.forgotten_at() }
}
