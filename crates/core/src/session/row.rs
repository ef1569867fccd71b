//! The row of a session. It exists longer than every family bound to the session, because those end
//! with the session at the latest.
//!
//! ```text
//!  created ─────── touched ──► idle end … absolute end ──── + retention: forgotten
//!     └ dead: by EndSession          (cutoffs and suspensions of its roots are looked up)
//! ```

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
    pub(crate) dead: Option<RevokedBy>,
    /// Counts changes of attributes and payload.
    pub(crate) version: u64,
    /// The number of distinct clients: of bound families, or added by `TouchSession`.
    pub(crate) clients: u32,
    pub(crate) subject: SubjectId,
    pub(crate) device: Option<DeviceId>,
    pub(crate) created: Position,
    pub(crate) created_at: UnixMs,
    /// Position at which the user's credentials were checked, never after `created`. Cutoffs and
    /// `RequireReauthentication` are compared with it.
    pub(crate) authenticated_at: Position,
    pub(crate) expires_at: UnixMs,
    pub(crate) idle: DurationMs,
    /// Position of its creation, or of the last change of its attributes or payload.
    pub(crate) updated: Position,
    pub(crate) attributes: Vec<(Arc<str>, Arc<str>)>,
    pub(crate) payload: Bytes,
    /// How the user authenticated, if known.
    pub(crate) proof: Option<Proof>,
}

impl SessionRow {
    /// Asserts the invariants of the row.
    pub(crate) fn check(&self) {
        assert!(self.idle_expires_at <= self.expires_at, "idle outlives the session");
        assert!(self.created <= self.updated, "it was created before it was changed");
        assert!(self.authenticated_at <= self.created, "it was made from what came before it");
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

    /// Returns when the session ended or will expire. Ignores cutoffs, because they can move.
    pub(super) fn ends_at(&self) -> UnixMs {
        self.dead.as_ref().map_or(self.idle_expires_at, |by| by.at.min(self.idle_expires_at))
    }

    /// Evaluates the session by the current clock, so that no session becomes active again after a
    /// read reported it as expired.
    pub(crate) fn liveness(&self, revoked: Option<&RevokedBy>, now: UnixMs) -> Liveness {
        liveness(self.expires_at, self.idle_expires_at, revoked, now, now)
    }

    /// Returns the session's first revocation or expiry, as reported for its bound families and
    /// records. The cause is always `Session`. A suspension does not end a session.
    pub(crate) fn ended(&self, revoked: Option<&RevokedBy>, now: UnixMs) -> Option<RevokedBy> {
        let permanent = revoked.filter(|by| by.is_permanent()).cloned();
        let expired =
            (now >= self.idle_expires_at).then(|| expiry_revocation(self.idle_expires_at));
        let by = roots::earliest(permanent, expired)?;
        Some(RevokedBy { cause: RevocationCause::Session, ..by })
    }
}

/// Represents a session's expiry as a revocation, without a position, of everything bound to it.
pub(crate) fn expiry_revocation(at: UnixMs) -> RevokedBy {
    let cause = RevocationCause::Session;
    let position = Position::default();
    RevokedBy { cause, position, at, reason: None }
}

/// Clears the payload, attributes and proof after the retention. Returns whether the row changed.
pub(crate) fn clear_expired_data(row: &mut SessionRow, now: UnixMs) -> bool {
    let is_past_retention = row.ends_at().passed(limits::RETENTION, now);
    let has_data = !row.payload.is_empty() || !row.attributes.is_empty() || row.proof.is_some();
    let changed = is_past_retention && has_data;
    if changed {
        row.payload = Bytes::new();
        row.attributes = Vec::new();
        row.proof = None;
    }
    changed
}

/// Returns when the sweep should visit the session again. Always later than `now`, until it is
/// forgotten.
pub(crate) fn next_visit(row: &SessionRow, now: UnixMs) -> UnixMs {
    let retention_end = row.ends_at().plus(limits::RETENTION);
    if now < retention_end { retention_end.min(row.forgotten_at()) } else { row.forgotten_at() }
}
