//! Sessions: single sign-on at the authorization server. Families can be bound to a session.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_types::command::{CreateSession, EndSession, Proof, TouchSession};
use jeton_types::ids::{ClientId, DeviceId, Position, RequestId, SessionId, SubjectId, UnixMs};
use jeton_types::limits;
use jeton_types::reply::{SessionCreated, SessionTouched, SessionView};
use jeton_wire::answer::{Page, WriteOutcome};
use jeton_wire::decode::{Consistency, PAGE_SIZE_DEFAULT};
use jeton_wire::session::{end_session, get_session, list_session_clients, list_sessions};

use crate::answer::{Read, Revocation};
use crate::builder::{
    Validator, create_data_setters, millis, request_id_setter, setters, update_data_setters,
};
use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_result, read};
use crate::error::Error;
use crate::id::{IntoId, validate_id};

/// A session to create.
#[derive(Debug, Clone)]
pub struct NewSession {
    checks: Validator,
    create: CreateSession,
    pub(crate) request: Option<RequestId>,
}

impl NewSession {
    /// Describes a session for `subject`, who has just signed in. The caller chooses the session id
    /// (`sid`), which must be unguessable. The id can't be reused until one day after the session's
    /// absolute expiry.
    pub fn new(session: impl IntoId<SessionId>, subject: impl IntoId<SubjectId>) -> Self {
        let mut checks = Validator::default();
        let create = CreateSession {
            session: checks.required("session", session),
            subject: checks.required("subject", subject),
            device: None,
            attributes: Vec::new(),
            payload: Bytes::new(),
            lifetime: None,
            idle: None,
            authenticated_at: None,
            proof: None,
        };
        Self { checks, create, request: None }
    }

    pub(crate) fn into_command(self) -> Result<CreateSession, Error> {
        self.checks.finish().map(|()| self.create)
    }
}

setters!(self: NewSession {
    /// Sets the device that the user signed in on.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.create.device = self.checks.id("device", device);

    /// Sets the absolute lifetime. The tenant's maximum for families is both the default and the
    /// upper limit.
    pub fn lifetime(lifetime: Duration) => self.create.lifetime = Some(millis(lifetime));

    /// Sets the idle lifetime: the session expires after this long without a touch. Defaults to the
    /// tenant's setting.
    pub fn idle(idle: Duration) => self.create.idle = Some(millis(idle));

    /// Sets the position that was read when the user's credentials were checked. Revocations since
    /// then apply to the session. Default: the session's own creation.
    pub fn authenticated_at(position: Position) =>
        self.create.authenticated_at = Some(position);

    /// Sets how the user signed in, for services that need to know.
    pub fn proof(proof: Proof) => self.create.proof = Some(proof);
});

create_data_setters!(NewSession);
request_id_setter!(NewSession, "creation");

/// The changes that [`Tenant::touch_session`] applies, optionally only at a given version.
#[derive(Debug, Clone, Default)]
pub struct SessionChange {
    version: Option<u64>,
    attributes: Option<Vec<(Arc<str>, Arc<str>)>>,
    payload: Option<Bytes>,
    client: Option<ClientId>,
    proof: Option<Proof>,
    pub(crate) request: Option<RequestId>,
}

impl SessionChange {
    /// Creates an empty change, with which a touch only restarts the idle lifetime.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Creates a change that applies only if the session is still at `version`.
    #[must_use]
    pub fn at_version(version: u64) -> Self {
        Self { version: Some(version), ..Self::default() }
    }
}

setters!(self: SessionChange {
    /// Records a client that the user signed in to and that got no refresh token. It is then
    /// notified when the session ends, too. Needs no version.
    pub fn client(client: ClientId) => self.client = Some(client);

    /// Sets how the user has signed in now; replaces the earlier value. Needs no version.
    pub fn proof(proof: Proof) => self.proof = Some(proof);
});

update_data_setters!(SessionChange);
request_id_setter!(SessionChange, "touch");

impl SessionChange {
    pub(crate) fn into_command(self, session: SessionId) -> TouchSession {
        let Self { version, attributes, payload, client, proof, request: _ } = self;
        TouchSession { session, version, attributes, payload, client, proof }
    }
}

impl SessionMade {
    pub(crate) fn from_outcome(response: WriteOutcome<SessionCreated>) -> Result<Self, Error> {
        let (SessionCreated { expires_at, idle_expires_at }, position) = into_result(response)?;
        Ok(Self { position, expires_at, idle_expires_at })
    }
}

impl SessionUsed {
    pub(crate) fn from_outcome(response: WriteOutcome<SessionTouched>) -> Result<Self, Error> {
        let (SessionTouched { version, idle_expires_at }, position) = into_result(response)?;
        Ok(Self { position, version, idle_expires_at })
    }
}

impl SessionEnded {
    pub(crate) fn from_outcome(
        response: WriteOutcome<end_session::SessionEnded>,
    ) -> Result<Self, Error> {
        let (ended, position) = into_result(response)?;
        let end_session::SessionEnded { revocation: outcome, clients, next } = ended;
        Ok(Self { position, outcome, clients, next })
    }
}

/// A session that was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionMade {
    /// Position of the creation.
    pub position: Position,
    /// When the session ends at the latest, in Unix milliseconds.
    pub expires_at: UnixMs,
    /// When the session ends if nobody touches it before, in Unix milliseconds.
    pub idle_expires_at: UnixMs,
}

/// A session that was touched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionUsed {
    /// Position of the touch.
    pub position: Position,
    /// The session's version, for the next change.
    pub version: u64,
    /// When the session ends if nobody touches it before, in Unix milliseconds.
    pub idle_expires_at: UnixMs,
}

/// The result of ending a session, with the clients to notify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionEnded {
    /// From this position on, the session and everything bound to it are revoked.
    pub position: Position,
    /// Whether this call ended the session, it had ended before, or it is unknown.
    pub outcome: Revocation,
    /// Clients to notify (OpenID Connect Back-Channel Logout), at most 128.
    pub clients: Vec<ClientId>,
    /// The page token for the remaining clients, for [`Tenant::list_session_clients`]; `None` if
    /// there are no more.
    pub next: Option<String>,
}

/// The former name of [`SessionEnded`].
#[deprecated = "is called SessionEnded now"]
pub type SessionOver = SessionEnded;

/// A query for a subject's sessions: only active ones, unless [`Sessions::include_ended`] is set.
#[derive(Debug, Clone)]
pub struct Sessions {
    checks: Validator,
    subject: SubjectId,
    ended: bool,
    page_size: u32,
    consistency: Consistency,
}

impl Sessions {
    /// Creates a query for the sessions of a subject.
    pub fn of_subject(subject: impl IntoId<SubjectId>) -> Self {
        let mut checks = Validator::default();
        let subject = checks.required("subject", subject);
        let ended = false;
        let page_size = PAGE_SIZE_DEFAULT;
        Self { checks, subject, ended, page_size, consistency: Consistency::Linearizable }
    }
}

setters!(self: Sessions {
    /// Includes revoked and expired sessions, during the 24 hours in which the cluster reports why
    /// they ended.
    pub fn include_ended() => self.ended = true;

    /// Sets the page size, 1 to 1,000. Default 100.
    pub fn page_size(sessions: u32) => self.page_size = sessions;

    /// Sets the read consistency. Default: linearizable.
    pub fn consistency(consistency: Consistency) => self.consistency = consistency;
});

impl Tenant {
    /// Creates a session.
    ///
    /// # Errors
    /// [`Error::Refused`] with `TenantUnknown`, `Suspended`, `Revoked` (since `authenticated_at`)
    /// or `AlreadyExists`, and the [common errors](Error#common-errors).
    pub async fn create_session(
        &self,
        new: NewSession,
        deadline: impl Into<Deadline>,
    ) -> Result<SessionMade, Error> {
        let header = self.header(new.request)?;
        SessionMade::from_outcome(self.mutate(header, &new.into_command()?, deadline).await?)
    }

    /// Reports that a session was used, which restarts its idle lifetime. May also change its data.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound`, `Revoked`, `Expired` or `VersionMismatch`, and the
    /// [common errors](Error#common-errors).
    pub async fn touch_session(
        &self,
        session: impl IntoId<SessionId>,
        change: SessionChange,
        deadline: impl Into<Deadline>,
    ) -> Result<SessionUsed, Error> {
        let header = self.header(change.request)?;
        let touch = change.into_command(validate_id("session", session)?);
        SessionUsed::from_outcome(self.mutate(header, &touch, deadline).await?)
    }

    /// Ends a session and everything bound to it in one step. Returns the clients to notify. Events
    /// and refusals contain the reason, at most 256 bytes.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). An unknown session is not an error:
    /// [`SessionEnded::outcome`] reports it.
    pub async fn end_session(
        &self,
        session: impl IntoId<SessionId>,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<SessionEnded, Error> {
        let end = EndSession {
            session: validate_id("session", session)?,
            reason: reason.map(Into::into),
        };
        SessionEnded::from_outcome(self.mutate(self.header(None)?, &end, deadline).await?)
    }

    /// Returns a session, whether it is active or has ended.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, and the [common
    /// errors](Error#common-errors).
    pub async fn get_session(
        &self,
        session: impl IntoId<SessionId>,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<SessionView>, Error> {
        let session = validate_id("session", session)?;
        read!(self, GetSession by get_session(&session, consistency), deadline)
    }

    /// Returns a page of a subject's sessions: the first page, or the one after `cursor` (see
    /// [`Page::next`]). A session that exists during the whole listing appears exactly once. The
    /// pages contain no payloads.
    ///
    /// # Errors
    /// [`Error::Refused`] with `TenantUnknown`, and the [common errors](Error#common-errors).
    pub async fn list_sessions(
        &self,
        sessions: &Sessions,
        cursor: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<Page<SessionView>>, Error> {
        sessions.checks.finish()?;
        if sessions.page_size == 0 {
            return Err(Error::violation("page_size", "is 0: ask for 1 to 1,000 sessions"));
        }
        let Sessions { ref subject, ended, page_size, consistency, .. } = *sessions;
        let page = cursor.unwrap_or_default();
        read!(
            self,
            ListSessions by list_sessions(subject, ended, page_size, page, consistency),
            deadline
        )
    }

    /// Returns a page of the clients for which families were bound to a session: the first page, or
    /// the one after `cursor` (see [`SessionEnded::next`] and [`Page::next`]). The read is
    /// linearizable, and a page has at most 1,000 clients.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` or `TenantUnknown`, and the [common
    /// errors](Error#common-errors).
    pub async fn list_session_clients(
        &self,
        session: impl IntoId<SessionId>,
        cursor: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<Page<ClientId>>, Error> {
        let session = validate_id("session", session)?;
        let max = limits::PAGE_ROWS_MAX;
        let page = cursor.unwrap_or_default();
        let consistency = Consistency::Linearizable;
        read!(
            self,
            ListSessionClients by list_session_clients(&session, max, page, consistency),
            deadline
        )
    }
}
