//! Suspends logins, which unlike a revocation can be undone, and forces users to log in again.

use jeton_types::command::{RequireReauthentication, Resume, Suspend, Suspendable};
use jeton_types::ids::{Position, SubjectId};

use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_position, into_result};
use crate::error::Error;
use crate::id::{IntoId, validate_id};

/// The result of [`Tenant::suspend`] or [`Tenant::resume`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The log position from which the change is in force on every node.
    pub position: Position,
    /// Whether the target was already in the requested state, so that the call changed nothing.
    pub already: bool,
}

impl Tenant {
    /// Suspends a subject, OAuth client, family or tenant until [`Tenant::resume`] is called.
    /// Tokens and sessions can still expire during a suspension. `reason` may have up to 256 bytes,
    /// and appears in events and refusals.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked` or `Expired` for a family, and the [common
    /// errors](Error#common-errors).
    pub async fn suspend(
        &self,
        target: Suspendable,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let suspend = Suspend { what: target, reason: reason.map(Into::into) };
        let response = self.mutate(self.default_header()?, &suspend, deadline).await?;
        let (already, position) = into_result(response)?;
        Ok(Held { position, already })
    }

    /// Lifts a suspension. The suspended logins become active again, unless they have been revoked
    /// or have expired in the meantime.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked` or `Expired` for a family, and the [common
    /// errors](Error#common-errors).
    pub async fn resume(
        &self,
        target: Suspendable,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let resume = Resume { what: target };
        let response = self.mutate(self.default_header()?, &resume, deadline).await?;
        let (already, position) = into_result(response)?;
        Ok(Held { position, already })
    }

    /// Forces a subject to authenticate again. Revokes the subject's existing sessions, the
    /// families bound to them, and the families that were created with
    /// [`crate::NewFamily::authenticated_at`]. Returns the log position from which new
    /// authentications are valid.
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
        let reauthentication_command =
            RequireReauthentication { subject, reason: reason.map(Into::into) };
        let response =
            self.mutate(self.default_header()?, &reauthentication_command, deadline).await?;
        into_position(response)
    }
}
