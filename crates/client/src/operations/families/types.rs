//! Types that describe families: new ones, rotations, checks and changes.
//!
//! Build them by chaining methods. The client checks all fields when the call is made, and reports
//! all errors at once before it sends anything.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_types::command::{Binding, CreateFamily, FamilyCap, Grace, Losers, Origin, UpdateFamily};
use jeton_types::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, GrantId, Position, RequestId, SecretDigest,
    SessionId, SubjectId, UnixMs,
};
use jeton_wire::decode::Consistency;

use crate::builder::{Checks, carries, millis, proves_keys, replaces, request_id, setters};
use crate::error::Error;
use crate::id::IntoId;
use crate::operations::records::types::Consumption;

/// A family to create: the refresh tokens of one authorization.
#[derive(Debug, Clone)]
pub struct NewFamily {
    checks: Checks,
    create: CreateFamily,
    family: Option<FamilyId>,
    code: Option<Consumption>,
}

impl NewFamily {
    /// The authorization that `subject` gave to `client`.
    pub fn new(subject: impl IntoId<SubjectId>, client: impl IntoId<ClientId>) -> Self {
        let mut checks = Checks::default();
        let subject = checks.required("subject", subject);
        let client = checks.required("client", client);
        let family = FamilyId([0; 16]);
        let digest = SecretDigest([0; 16]);
        let create = CreateFamily::new(family, digest, subject, client);
        Self { checks, create, family: None, code: None }
    }

    /// Builds the command, under the id `drawn` unless the caller chose one.
    pub(crate) fn command(
        self,
        drawn: FamilyId,
        digest: SecretDigest,
        opaque: bool,
    ) -> Result<CreateFamily, Error> {
        self.checks.done()?;
        let code = self.code.map(Consumption::checked).transpose()?.map(Box::new);
        let family = self.family.unwrap_or(drawn);
        Ok(CreateFamily { family, digest, opaque, code, ..self.create })
    }
}

setters!(self: NewFamily {
    /// Sets the family's id: 16 random bytes that were never used before. By default the client
    /// draws it.
    pub fn family(family: FamilyId) => self.family = Some(family);

    /// Names the device that the family is for.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.create.device = self.checks.id("device", device);

    /// Binds the family's tokens to a DPoP key: its JWK thumbprint, base64url (RFC 9449 §6.1).
    pub fn jkt(thumbprint: &str) => self.create.binding.jkt = Some(thumbprint.into());

    /// Binds the family's tokens to a client certificate: its thumbprint, base64url (RFC 8705
    /// §3.1).
    pub fn x5t_s256(thumbprint: &str) => self.create.binding.x5t_s256 = Some(thumbprint.into());

    /// Sets the address that the request came from.
    pub fn ip(ip: &str) => self.create.ip = Some(ip.into());

    /// For an [import](crate::Tenant::import_opaque_family): says when the other store issued the
    /// token. The family is refused if a revocation since then applies to it. Give `UnixMs(0)` if
    /// the time is unknown.
    pub fn issued_at(at: UnixMs) => self.create.issued_at = Some(at);

    /// Sets the absolute lifetime. Default and most: the tenant's maximum.
    pub fn lifetime(lifetime: Duration) => self.create.lifetime = Some(millis(lifetime));

    /// Sets after how long without a rotation the family ends. Default: the tenant's.
    pub fn idle(idle: Duration) => self.create.idle = Some(millis(idle));

    /// Sets how long a spent token is still answered with its successor: at most one hour. During
    /// that time, a thief can't be distinguished from a sibling. Default: the tenant's.
    pub fn grace(grace: Duration) => self.create.grace = Grace::of(
        Some(millis(grace)),
        self.create.grace.is_some_and(Grace::is_until_used),
    );

    /// Answers the last spent token until its successor is first used, however late that is. For
    /// apps that may be killed before they receive an answer. A thief who keeps pace with the owner
    /// is not detected during that time, so bind such families to a key. [`Self::grace`] applies as
    /// well, here with a default of 30 seconds.
    pub fn grace_until_used() =>
        self.create.grace = Grace::of(self.create.grace.map(Grace::time), true);

    /// Names the position that was read when the user's credentials were checked. Revocations since
    /// then apply to the family.
    pub fn authenticated_at(position: Position) => self.create.authenticated_at = Some(position);

    /// Limits how many families may be active at once, including this one. The creation itself
    /// checks it.
    pub fn cap(cap: FamilyCap) => self.create.cap = Some(cap);

    /// Binds the family to a session of its subject; it ends with that session at the latest.
    /// Default: none, and the family outlives every session ("offline access").
    pub fn session(session: impl IntoId<SessionId>) =>
        self.create.session = self.checks.id("session", session);

    /// Names the family's grant: a name of your own, which needs no row. The family ends when the
    /// grant is revoked ([`crate::Cut::of_grant`]). Default: the grant of its code, if that has
    /// one. A grant can have at most 1,000 families.
    pub fn grant(grant: impl IntoId<GrantId>) => self.create.grant = self.checks.id("grant", grant);

    /// Names the family that the token is exchanged for (RFC 8693). The new family ends with it at
    /// the latest, whatever the reason. At most 64 in a row.
    pub fn parent(family: FamilyId) => self.create.parent = Some(family);

    /// Consumes this code in the same command. If that fails, no family is created.
    pub fn code(code: Consumption) => self.code = Some(code);
});

carries!(NewFamily);

/// The client that rotates, and where the request comes from.
#[derive(Debug, Clone)]
pub struct RotateContext {
    checks: Checks,
    client: ClientId,
    pub(crate) binding: Binding,
    pub(crate) origin: Origin,
    pub(crate) request: Option<RequestId>,
    pub(crate) losers: Losers,
}

impl RotateContext {
    /// The client that presents the token.
    pub fn new(client: impl IntoId<ClientId>) -> Self {
        let mut checks = Checks::default();
        let client = checks.required("client", client);
        Self {
            checks,
            client,
            binding: Binding::default(),
            origin: Origin::default(),
            request: None,
            losers: Losers::Replay,
        }
    }

    pub(crate) fn checked(&self) -> Result<&ClientId, Error> {
        self.checks.done().map(|()| &self.client)
    }
}

setters!(self: RotateContext {
    /// If another call rotates first, accepts the successor of this call as well. Only for opaque
    /// tokens, for frameworks that mint before the store answers.
    pub fn adopt() => self.losers = Losers::Adopt;

    /// Names the device that presents the token. Only for events: it has no influence on the
    /// answer.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.origin.device = self.checks.id("origin.device", device);

    /// Sets the address that the token comes from. Only for events: it has no influence on the
    /// answer.
    pub fn ip(ip: &str) => self.origin.ip = Some(ip.into());

    /// Sets the request id. Use the same one to continue a rotation with an unknown outcome, for
    /// example after a crash. By default the client draws one and keeps it for its own retries.
    pub fn request_id(id: RequestId) => self.request = Some(id);
});

proves_keys!(RotateContext);

/// What a token must prove to be valid, and how fresh the answer must be.
#[derive(Debug, Clone, Default)]
pub struct Check {
    pub(crate) checks: Checks,
    pub(crate) client: Option<ClientId>,
    pub(crate) binding: Binding,
    pub(crate) consistency: Consistency,
}

impl Check {
    /// A linearizable check for any client. It checks a token's keys only if you name one.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

setters!(self: Check {
    /// Accepts the token only if it belongs to this client.
    pub fn client(client: impl IntoId<ClientId>) => self.client = self.checks.id("client", client);

    /// Sets how fresh the answer must be.
    pub fn consistency(consistency: Consistency) => self.consistency = consistency;
});

proves_keys!(Check);

/// A change to a family that was read at `version`. Fields that it doesn't name stay as they are.
#[derive(Debug, Clone)]
pub struct FamilyUpdate {
    pub(crate) version: u64,
    pub(crate) attributes: Option<Vec<(Arc<str>, Arc<str>)>>,
    pub(crate) payload: Option<Bytes>,
    pub(crate) grace: Option<DurationMs>,
    pub(crate) grace_until_used: bool,
    pub(crate) request: Option<RequestId>,
}

impl FamilyUpdate {
    /// Applies the change only if the family is still at `version`.
    #[must_use]
    pub fn new(version: u64) -> Self {
        let attributes = None;
        let payload = None;
        let grace = None;
        let request = None;
        Self { version, attributes, payload, grace, grace_until_used: false, request }
    }

    /// Builds the command.
    pub(crate) fn of(self, family: FamilyId) -> UpdateFamily {
        let Self { version, attributes, payload, grace, grace_until_used, .. } = self;
        let grace = Grace::of(grace, grace_until_used);
        UpdateFamily { family, version, attributes, payload, grace }
    }
}

setters!(self: FamilyUpdate {
    /// Sets the grace window; at most one hour. Ends [`Self::grace_until_used`], unless that is set
    /// as well.
    pub fn grace(grace: Duration) => self.grace = Some(millis(grace));

    /// See [`NewFamily::grace_until_used`].
    pub fn grace_until_used() => self.grace_until_used = true;
});

replaces!(FamilyUpdate);
request_id!(FamilyUpdate, "change");
