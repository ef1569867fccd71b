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

use crate::builder::{
    Validator, binding_setters, create_data_setters, millis, request_id_setter, setters,
    update_data_setters,
};
use crate::error::Error;
use crate::id::IntoId;
use crate::operations::records::types::Consumption;

/// A family to create: the refresh tokens of one authorization.
#[derive(Debug, Clone)]
pub struct NewFamily {
    validator: Validator,
    create: CreateFamily,
    family: Option<FamilyId>,
    code: Option<Consumption>,
}

impl NewFamily {
    /// Describes a family for the authorization that `subject` gave to `client`.
    pub fn new(subject: impl IntoId<SubjectId>, client: impl IntoId<ClientId>) -> Self {
        let mut validator = Validator::default();
        let subject = validator.validate_required_id("subject", subject);
        let client = validator.validate_required_id("client", client);
        // The all-zero family id and token digest are placeholders. `into_command` fills in the
        // real values.
        let family = FamilyId([0; 16]);
        let digest = SecretDigest([0; 16]);
        let create = CreateFamily::new(family, digest, subject, client);
        Self { validator, create, family: None, code: None }
    }

    /// Builds the command. The family gets `generated_id` unless the caller has set an id.
    pub(crate) fn into_command(
        self,
        generated_id: FamilyId,
        digest: SecretDigest,
        opaque: bool,
    ) -> Result<CreateFamily, Error> {
        self.validator.finish()?;
        let code = self.code.map(Consumption::into_command).transpose()?.map(Box::new);
        let family = self.family.unwrap_or(generated_id);
        Ok(CreateFamily { family, digest, opaque, code, ..self.create })
    }
}

setters!(self: NewFamily {
    /// Sets the family's id: 16 random bytes that were never used before. By default the client
    /// generates it.
    pub fn family(family: FamilyId) => self.family = Some(family);

    /// Sets the device that the family is for.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.create.device = self.validator.id("device", device);

    /// Binds the family's tokens to a DPoP key: its JWK thumbprint, base64url (RFC 9449 §6.1).
    pub fn jkt(thumbprint: &str) => self.create.binding.jkt = Some(thumbprint.into());

    /// Binds the family's tokens to a client certificate: its thumbprint, base64url (RFC 8705
    /// §3.1).
    pub fn x5t_s256(thumbprint: &str) => self.create.binding.x5t_s256 = Some(thumbprint.into());

    /// Sets the IP address from which the user logged in.
    pub fn ip(ip: &str) => self.create.ip = Some(ip.into());

    /// For an [import](crate::Tenant::import_opaque_family), sets the time at which your previous
    /// token store issued the token. The import is refused if a revocation after that time applies
    /// to the family. Pass `UnixMs(0)` if the time is unknown.
    pub fn issued_at(at: UnixMs) => self.create.issued_at = Some(at);

    /// Sets the absolute lifetime. The tenant's maximum is both the default and the upper limit.
    pub fn lifetime(lifetime: Duration) => self.create.lifetime = Some(millis(lifetime));

    /// Sets the idle lifetime: the family expires after this long without a rotation. Defaults to
    /// the tenant's setting.
    pub fn idle(idle: Duration) => self.create.idle = Some(millis(idle));

    /// Sets the grace period, at most one hour. During this period, presenting a spent token again
    /// returns the same successor, so a theft can't be distinguished from a concurrent refresh.
    /// Defaults to the tenant's setting.
    pub fn grace(grace: Duration) => self.create.grace = Grace::from_fields(
        Some(millis(grace)),
        self.create.grace.is_some_and(Grace::is_until_used),
    );

    /// Extends the grace of the last spent token until its successor is first used, without a time
    /// limit. Use this for apps that may be killed before they receive a response.
    ///
    /// A thief who replays each token before the owner uses its successor goes undetected, so bind
    /// such families to a key. The timed [`Self::grace`] still applies, and defaults to 30 seconds
    /// with this option.
    pub fn grace_until_used() =>
        self.create.grace = Grace::from_fields(self.create.grace.map(Grace::time), true);

    /// Sets the cluster position that you read when you checked the user's credentials. Revocations
    /// after that position apply to the family, even if they precede its creation.
    pub fn authenticated_at(position: Position) => self.create.authenticated_at = Some(position);

    /// Limits how many families may be active at once, including this one. The cluster checks the
    /// cap atomically with the creation.
    pub fn cap(cap: FamilyCap) => self.create.cap = Some(cap);

    /// Binds the family to one of its subject's sessions, so that ending the session also ends the
    /// family. By default, a family is independent of sessions ("offline access").
    pub fn session(session: impl IntoId<SessionId>) =>
        self.create.session = self.validator.id("session", session);

    /// Sets the family's grant, a name of your choice that need not be created first. Revoking the
    /// grant ([`crate::Cut::of_grant`]) revokes the family. If the family is created from an
    /// authorization code, the default is that code's grant. A grant can have at most 1,000
    /// families.
    pub fn grant(grant: impl IntoId<GrantId>) =>
        self.create.grant = self.validator.id("grant", grant);

    /// Sets the parent family in a token exchange (RFC 8693). The new family ends when its parent
    /// ends, for any reason. A chain of exchanges is at most 64 deep.
    pub fn parent(family: FamilyId) => self.create.parent = Some(family);

    /// Consumes an authorization code atomically with the creation. If the code can't be consumed,
    /// no family is created.
    pub fn code(code: Consumption) => self.code = Some(code);
});

create_data_setters!(NewFamily);

/// The details of a rotation request: which OAuth client presents the token, and from which device
/// and IP address.
#[derive(Debug, Clone)]
pub struct RotateContext {
    validator: Validator,
    client: ClientId,
    pub(crate) binding: Binding,
    pub(crate) origin: Origin,
    pub(crate) request: Option<RequestId>,
    /// What this call gets if a concurrent call rotates the token first: that call's successor
    /// (`Replay`), or its own successor as a second valid token (`Adopt`).
    pub(crate) losers: Losers,
}

impl RotateContext {
    /// Creates the context for the OAuth client that presents the token.
    pub fn new(client: impl IntoId<ClientId>) -> Self {
        let mut validator = Validator::default();
        let client = validator.validate_required_id("client", client);
        Self {
            validator,
            client,
            binding: Binding::default(),
            origin: Origin::default(),
            request: None,
            losers: Losers::Replay,
        }
    }

    pub(crate) fn validate(&self) -> Result<&ClientId, Error> {
        self.validator.finish().map(|()| &self.client)
    }
}

setters!(self: RotateContext {
    /// Keeps the successor that this call sends valid even if a concurrent call rotates the token
    /// first. Both calls' successors are then valid. This works only for opaque tokens. It is meant
    /// for frameworks that can't change their new token once the cluster has responded.
    pub fn adopt() => self.losers = Losers::Adopt;

    /// Sets the device that presents the token. It appears in events, and does not affect the
    /// result.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.origin.device = self.validator.id("origin.device", device);

    /// Sets the IP address from which the token was presented. It appears in events, and does not
    /// affect the result.
    pub fn ip(ip: &str) => self.origin.ip = Some(ip.into());

    /// Sets the request id. To retry a rotation whose outcome is unknown, for example after a
    /// crash, pass the same id again. By default, the client generates an id and reuses it for
    /// retries.
    pub fn request_id(id: RequestId) => self.request = Some(id);
});

binding_setters!(RotateContext);

/// The options for validating a refresh token: the expected OAuth client, the thumbprints of its
/// DPoP key or certificate, and the read consistency.
#[derive(Debug, Clone, Default)]
pub struct Check {
    pub(crate) validator: Validator,
    pub(crate) client: Option<ClientId>,
    pub(crate) binding: Binding,
    pub(crate) consistency: Consistency,
}

impl Check {
    /// Creates the default options: the read is linearizable, and the token may belong to any OAuth
    /// client. The token's binding to a DPoP key or certificate is checked only if you set a
    /// thumbprint.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

setters!(self: Check {
    /// Accepts the token only if it belongs to this client.
    pub fn client(client: impl IntoId<ClientId>) =>
        self.client = self.validator.id("client", client);

    /// Sets the read consistency.
    pub fn consistency(consistency: Consistency) => self.consistency = consistency;
});

binding_setters!(Check);

/// A change to a family that was read at `version`. Fields that are not set stay unchanged.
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
    /// Creates an update that applies only if the family is still at `version`.
    #[must_use]
    pub fn new(version: u64) -> Self {
        let attributes = None;
        let payload = None;
        let grace = None;
        let request = None;
        Self { version, attributes, payload, grace, grace_until_used: false, request }
    }

    /// Builds the command.
    pub(crate) fn into_command(self, family: FamilyId) -> UpdateFamily {
        let Self { version, attributes, payload, grace, grace_until_used, .. } = self;
        let grace = Grace::from_fields(grace, grace_until_used);
        UpdateFamily { family, version, attributes, payload, grace }
    }
}

setters!(self: FamilyUpdate {
    /// Sets the grace period, at most one hour. This turns off [`Self::grace_until_used`] for the
    /// family, unless the same update sets that option, too.
    pub fn grace(grace: Duration) => self.grace = Some(millis(grace));

    /// Extends the grace until the successor is first used. See [`NewFamily::grace_until_used`].
    pub fn grace_until_used() => self.grace_until_used = true;
});

update_data_setters!(FamilyUpdate);
request_id_setter!(FamilyUpdate, "change");
