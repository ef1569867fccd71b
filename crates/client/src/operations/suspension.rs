//! Suspensions, and required reauthentication.

use jeton_types::command::{RequireReauthentication, Resume, Suspend, Suspendable};
use jeton_types::ids::{Position, SubjectId};

use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_position, into_result};
use crate::error::Error;
use crate::id::{IntoId, validate_id};

/// The result of [`Tenant::suspend`] or [`Tenant::resume`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The position from which the change is in force on every node.
    pub position: Position,
    /// Whether the state was already the same, so that nothing changed.
    pub already: bool,
}

impl Tenant {
    /// Suspends a subject, OAuth client, family or tenant until [`Tenant::resume`]. Lifetimes keep
    /// running during a suspension. Events and refusals contain the reason, at most 256 bytes.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked` or `Expired` for a family, and the [common
    /// errors](Error#common-errors).
    pub async fn suspend(
        &self,
        what: Suspendable,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let suspend = Suspend { what, reason: reason.map(Into::into) };
        let (already, position) =
            into_result(self.mutate(self.header(None)?, &suspend, deadline).await?)?;
        Ok(Held { position, already })
    }

    /// Ends a suspension. Everything that was not revoked or expired meanwhile is active again.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked` or `Expired` for a family, and the [common
    /// errors](Error#common-errors).
    pub async fn resume(
        &self,
        what: Suspendable,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let resume = Resume { what };
        let (already, position) =
            into_result(self.mutate(self.header(None)?, &resume, deadline).await?)?;
        Ok(Held { position, already })
    }

    /// Revokes everything from a subject's earlier authentications: sessions, the families bound to
    /// them, and families that have an `authenticated_at`. Returns the earliest position at which
    /// an authentication is valid.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn require_reauthentication(
        &self,
        subject: impl IntoId<SubjectId>,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        let subject = validate_id("subject", subject)?;
        let require = RequireReauthentication { subject, reason: reason.map(Into::into) };
        into_position(self.mutate(self.header(None)?, &require, deadline).await?)
    }
}
