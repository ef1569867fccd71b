//! Suspensions, and required reauthentication.

use jeton_types::command::{RequireReauthentication, Resume, Suspend, Suspendable};
use jeton_types::ids::{Position, SubjectId};

use crate::client::Deadline;
use crate::client::tenant::{Tenant, done, positioned};
use crate::error::Error;
use crate::id::{IntoId, checked};

/// The result of a suspension, or of ending one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The position from which the change is in force on every node.
    pub position: Position,
    /// Whether the state was already the same, so that nothing changed.
    pub already: bool,
}

impl Tenant {
    /// Suspends everything below a root until [`Tenant::resume`]. Lifetimes continue meanwhile.
    /// Events and refusals contain the reason, at most 256 bytes.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked` or `Expired` for a family, and the errors of
    /// any call.
    pub async fn suspend(
        &self,
        what: Suspendable,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let suspend = Suspend { what, reason: reason.map(Into::into) };
        let (already, position) = done(self.change(self.header(None)?, &suspend, deadline).await?)?;
        Ok(Held { position, already })
    }

    /// Ends a suspension. Everything that was not revoked or expired meanwhile is active again.
    ///
    /// # Errors
    /// As [`Tenant::suspend`].
    pub async fn resume(
        &self,
        what: Suspendable,
        deadline: impl Into<Deadline>,
    ) -> Result<Held, Error> {
        let resume = Resume { what };
        let (already, position) = done(self.change(self.header(None)?, &resume, deadline).await?)?;
        Ok(Held { position, already })
    }

    /// Revokes everything from earlier authentications of a subject: sessions, the families bound
    /// to them, and families that name when their user was authenticated. Returns the position that
    /// an authentication must not be older than.
    ///
    /// # Errors
    /// The errors of any call.
    pub async fn require_reauthentication(
        &self,
        subject: impl IntoId<SubjectId>,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        let subject = checked("subject", subject)?;
        let require = RequireReauthentication { subject, reason: reason.map(Into::into) };
        positioned(self.change(self.header(None)?, &require, deadline).await?)
    }
}
