//! Sessions: single sign-on at the authorization server. Refresh token families can be bound to a
//! session, and then end with it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_types::command::{CreateSession, EndSession, Proof, TouchSession};
use jeton_types::ids::{ClientId, DeviceId, Position, RequestId, SessionId, SubjectId, UnixMs};
use jeton_types::limits;
use jeton_types::reply::{SessionCreated, SessionTouched, SessionView};
use jeton_wire::answer::{Page, WriteOutcome};
use jeton_wire::decode::{Consistency, PAGE_SIZE_DEFAULT};
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::session::{end_session, get_session, list_session_clients, list_sessions};

use crate::answer::{Read, Revocation};
use crate::builder::{Validator, millis};
use crate::client::Deadline;
use crate::client::tenant::{Tenant, into_result, response_mismatch};
use crate::error::Error;
use crate::id::{IntoId, validate_id};
use crate::transport::retry::RetryPolicy;

/// A session to create.
#[derive(Debug, Clone)]
pub struct NewSession {
    validator: Validator,
    create: CreateSession,
    pub(crate) request: Option<RequestId>,
}

impl NewSession {
    /// Describes a session for `subject`, who has just signed in. The caller chooses the session id
    /// (`sid`), which must be unguessable. The id can't be reused until one day after the session's
    /// absolute expiry.
    pub fn new(session: impl IntoId<SessionId>, subject: impl IntoId<SubjectId>) -> Self {
        let mut validator = Validator::default();
        let create = CreateSession {
            session: validator.validate_required_id("session", session),
            subject: validator.validate_required_id("subject", subject),
            device: None,
            attributes: Vec::new(),
            payload: Bytes::new(),
            lifetime: None,
            idle: None,
            authenticated_at: None,
            proof: None,
        };
        Self { validator, create, request: None }
    }

    pub(crate) fn into_command(self) -> Result<CreateSession, Error> {
        self.validator.finish().map(|()| self.create)
    }

    /// Sets the device that the user signed in on.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.create.device = self.validator.id("device", device);
        self
    }

    /// Sets the absolute lifetime. The tenant's maximum for families is both the default and the
    /// upper limit.
    #[must_use]
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.create.lifetime = Some(millis(lifetime));
        self
    }

    /// Sets the idle lifetime: the session expires after this long without a call to
    /// [`Tenant::touch_session`]. Defaults to the tenant's setting.
    #[must_use]
    pub fn idle(mut self, idle: Duration) -> Self {
        self.create.idle = Some(millis(idle));
        self
    }

    /// Sets the log position that [`Tenant::position`] returned before you checked the user's
    /// credentials. Revocations after that position apply to the session. Defaults to the position
    /// of the session's creation.
    #[must_use]
    pub fn authenticated_at(mut self, position: Position) -> Self {
        self.create.authenticated_at = Some(position);
        self
    }

    /// Records how the user authenticated, so that services can read it from the session.
    #[must_use]
    pub fn proof(mut self, proof: Proof) -> Self {
        self.create.proof = Some(proof);
        self
    }

    /// Adds an attribute of your own: at most 16, with names of up to 64 and values of up
    /// to 256 bytes.
    #[must_use]
    pub fn attribute(mut self, name: &str, value: &str) -> Self {
        self.create.attributes.push((name.into(), value.into()));
        self
    }

    /// Sets a payload of your own, at most 64 KiB. The store doesn't interpret it.
    #[must_use]
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.create.payload = payload.into();
        self
    }

    /// Sets the request id of this creation.
    ///
    /// By default the client generates an id, and reuses it for retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }
}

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
    /// Creates a change that sets no field. With this change, [`Tenant::touch_session`] only
    /// restarts the session's idle lifetime.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Creates a change that applies only if the session is still at `version`.
    #[must_use]
    pub fn at_version(version: u64) -> Self {
        Self { version: Some(version), ..Self::default() }
    }

    /// Registers an OAuth client that the user signed in to without a refresh token, so that this
    /// client is also notified when the session ends. This change doesn't require
    /// [`Self::at_version`].
    #[must_use]
    pub fn client(mut self, client: ClientId) -> Self {
        self.client = Some(client);
        self
    }

    /// Replaces the session's description of how the user authenticated. This change doesn't
    /// require [`Self::at_version`].
    #[must_use]
    pub fn proof(mut self, proof: Proof) -> Self {
        self.proof = Some(proof);
        self
    }

    /// Replaces all attributes.
    #[must_use]
    pub fn attributes<'a>(
        mut self,
        attributes: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let pairs = attributes.into_iter().map(|(name, value)| (name.into(), value.into()));
        self.attributes = Some(pairs.collect());
        self
    }

    /// Replaces the payload; at most 64 KiB.
    #[must_use]
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.payload = Some(payload.into());
        self
    }

    /// Sets the request id of this touch.
    ///
    /// By default the client generates an id, and reuses it for retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }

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

/// The result of [`Tenant::create_session`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionMade {
    /// The log position of the write that created the session.
    pub position: Position,
    /// The session's absolute expiry time, in Unix milliseconds.
    pub expires_at: UnixMs,
    /// The time at which the session expires unless it is touched, in Unix milliseconds.
    pub idle_expires_at: UnixMs,
}

/// The result of [`Tenant::touch_session`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionUsed {
    /// The log position of the write that restarted the session's idle lifetime.
    pub position: Position,
    /// The session's current version. Pass it to the next conditional change.
    pub version: u64,
    /// The time at which the session expires unless it is touched again, in Unix milliseconds.
    pub idle_expires_at: UnixMs,
}

/// The result of ending a session, with the clients to notify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionEnded {
    /// From this log position on, the session and everything bound to it are revoked.
    pub position: Position,
    /// The call's effect: it ended the session, the session had already ended, or there is no such
    /// session.
    pub outcome: Revocation,
    /// Clients to notify (OpenID Connect Back-Channel Logout), at most 128.
    pub clients: Vec<ClientId>,
    /// The page token with which [`Tenant::list_session_clients`] returns the remaining clients.
    /// `None` if `clients` is complete.
    pub next: Option<String>,
}

/// The former name of [`SessionEnded`].
#[deprecated = "is called SessionEnded now"]
pub type SessionOver = SessionEnded;

/// A query for a subject's sessions. It matches only active sessions, unless
/// [`Sessions::include_ended`] is set.
#[derive(Debug, Clone)]
pub struct Sessions {
    validator: Validator,
    subject: SubjectId,
    include_ended: bool,
    page_size: u32,
    consistency: Consistency,
}

impl Sessions {
    /// Creates a query for the sessions of a subject.
    pub fn of_subject(subject: impl IntoId<SubjectId>) -> Self {
        let mut validator = Validator::default();
        let subject = validator.validate_required_id("subject", subject);
        let include_ended = false;
        let page_size = PAGE_SIZE_DEFAULT;
        Self {
            validator,
            subject,
            include_ended,
            page_size,
            consistency: Consistency::Linearizable,
        }
    }

    /// Also matches revoked and expired sessions. The cluster reports an ended session, and the
    /// reason why it ended, for 24 hours.
    #[must_use]
    pub fn include_ended(mut self) -> Self {
        self.include_ended = true;
        self
    }

    /// Sets the page size, 1 to 1,000. Default 100.
    #[must_use]
    pub fn page_size(mut self, sessions: u32) -> Self {
        self.page_size = sessions;
        self
    }

    /// Sets the read consistency. Default: linearizable.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }
}

impl Tenant {
    /// Creates a session. Returns its expiry times and the write's log position.
    ///
    /// # Errors
    /// [`Error::Refused`] with `TenantUnknown`, `Suspended` or `AlreadyExists`, or with `Revoked`
    /// if a revocation after `authenticated_at` applies to the session. Also fails with the [common
    /// errors](Error#common-errors).
    pub async fn create_session(
        &self,
        new: NewSession,
        deadline: impl Into<Deadline>,
    ) -> Result<SessionMade, Error> {
        let header = self.header(new.request)?;
        let response = self.mutate(header, &new.into_command()?, deadline).await?;
        SessionMade::from_outcome(response)
    }

    /// Restarts a session's idle lifetime, and applies `change`. Returns the session's version and
    /// its new idle expiry time.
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
        let touch_command = change.into_command(validate_id("session", session)?);
        let response = self.mutate(header, &touch_command, deadline).await?;
        SessionUsed::from_outcome(response)
    }

    /// Atomically revokes a session and everything bound to it. Returns the OAuth clients to
    /// notify. `reason` may have up to 256 bytes, and appears in events and refusals.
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
        let end_command = EndSession {
            session: validate_id("session", session)?,
            reason: reason.map(Into::into),
        };
        let response = self.mutate(self.default_header()?, &end_command, deadline).await?;
        SessionEnded::from_outcome(response)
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
        let build_request =
            || Request::GetSession(get_session::encode_request(self.id(), &session, consistency));
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::GetSession(response) = response else { return Err(response_mismatch()) };
        Read::from_decoded(get_session::decode_response(response))
    }

    /// Returns a page of a subject's sessions, without their payloads. Pass `None` as `cursor` for
    /// the first page, and [`Page::next`] for each following page. A session that exists throughout
    /// the listing appears exactly once.
    ///
    /// # Errors
    /// [`Error::Refused`] with `TenantUnknown`, and the [common errors](Error#common-errors).
    pub async fn list_sessions(
        &self,
        sessions: &Sessions,
        cursor: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<Page<SessionView>>, Error> {
        sessions.validator.finish()?;
        if sessions.page_size == 0 {
            return Err(Error::violation("page_size", "is 0: ask for 1 to 1,000 sessions"));
        }

        let Sessions { ref subject, include_ended, page_size, consistency, .. } = *sessions;
        let page_token = cursor.unwrap_or_default();
        let build_request = || {
            Request::ListSessions(list_sessions::encode_request(
                self.id(),
                subject,
                include_ended,
                page_size,
                page_token,
                consistency,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::ListSessions(response) = response else { return Err(response_mismatch()) };
        Read::from_decoded(list_sessions::decode_response(response))
    }

    /// Returns a page of up to 1,000 OAuth clients whose families were bound to a session. Pass
    /// `None` as `cursor` for the first page, and [`SessionEnded::next`] or [`Page::next`] to
    /// continue. The read is linearizable.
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
        let page_size = limits::PAGE_ROWS_MAX;
        let page_token = cursor.unwrap_or_default();
        let consistency = Consistency::Linearizable;

        let build_request = || {
            Request::ListSessionClients(list_session_clients::encode_request(
                self.id(),
                &session,
                page_size,
                page_token,
                consistency,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::ListSessionClients(response) = response else {
            return Err(response_mismatch());
        };
        Read::from_decoded(list_session_clients::decode_response(response))
    }
}
