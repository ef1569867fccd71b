//! The arguments for creating, rotating, validating and updating refresh token families.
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

use crate::builder::{Validator, millis};
use crate::error::Error;
use crate::id::IntoId;
use crate::operations::records::types::Consumption;

/// A family to create: the refresh tokens of one authorization.
#[derive(Debug, Clone)]
pub struct NewFamily {
    validator: Validator,
    create: CreateFamily,
    /// The family id, if the caller has chosen one.
    family: Option<FamilyId>,
    /// The authorization code to consume together with the creation.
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

    /// Builds the command. The family gets `generated_id` unless the caller has set an id. `digest`
    /// is that of the first token, and `opaque` is whether the caller minted that token itself.
    pub(crate) fn into_command(
        self,
        generated_id: FamilyId,
        digest: SecretDigest,
        opaque: bool,
    ) -> Result<CreateFamily, Error> {
        self.validator.finish()?;
        let code = match self.code {
            Some(code) => Some(Box::new(code.into_command()?)),
            None => None,
        };
        let family = self.family.unwrap_or(generated_id);
        Ok(CreateFamily { family, digest, opaque, code, ..self.create })
    }

    /// Sets the family's id: 16 random bytes that were never used before. By default the client
    /// generates it.
    #[must_use]
    pub fn family(mut self, family: FamilyId) -> Self {
        self.family = Some(family);
        self
    }

    /// Sets the device that the family is for.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.create.device = self.validator.id("device", device);
        self
    }

    /// Binds the family's tokens to a DPoP key: its JWK thumbprint, base64url (RFC 9449 §6.1).
    #[must_use]
    pub fn jkt(mut self, thumbprint: &str) -> Self {
        self.create.binding.jkt = Some(thumbprint.into());
        self
    }

    /// Binds the family's tokens to a client certificate: its thumbprint, base64url (RFC 8705
    /// §3.1).
    #[must_use]
    pub fn x5t_s256(mut self, thumbprint: &str) -> Self {
        self.create.binding.x5t_s256 = Some(thumbprint.into());
        self
    }

    /// Sets the IP address from which the user logged in.
    #[must_use]
    pub fn ip(mut self, ip: &str) -> Self {
        self.create.ip = Some(ip.into());
        self
    }

    /// For an [import](crate::Tenant::import_opaque_family), sets the time at which your previous
    /// token store issued the token. The import is refused if a revocation after that time applies
    /// to the family. Pass `UnixMs(0)` if the time is unknown.
    #[must_use]
    pub fn issued_at(mut self, at: UnixMs) -> Self {
        self.create.issued_at = Some(at.into());
        self
    }

    /// Sets the absolute lifetime. The tenant's maximum is both the default and the upper limit.
    #[must_use]
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.create.lifetime = Some(millis(lifetime));
        self
    }

    /// Sets the idle lifetime: the family expires after this long without a rotation. Defaults to
    /// the tenant's setting.
    #[must_use]
    pub fn idle(mut self, idle: Duration) -> Self {
        self.create.idle = Some(millis(idle));
        self
    }

    /// Sets the grace period, at most one hour. During this period, presenting a spent (already
    /// rotated) token again returns the same successor, so a theft can't be distinguished from a
    /// concurrent refresh. Defaults to the tenant's setting.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.create.grace = Grace::from_fields(
            Some(millis(grace)),
            self.create.grace.is_some_and(Grace::is_until_used),
        );
        self
    }

    /// Extends the grace period of the last spent token until its successor is first used, without
    /// a time limit. Use this for apps that may be killed before they receive a response.
    ///
    /// A thief who replays each token before the owner uses its successor goes undetected, so bind
    /// such families to a key. The timed [`Self::grace`] still applies, and defaults to 30 seconds
    /// with this option.
    #[must_use]
    pub fn grace_until_used(mut self) -> Self {
        let until_used = true;
        self.create.grace = Grace::from_fields(self.create.grace.map(Grace::time), until_used);
        self
    }

    /// Sets the log position that [`crate::Tenant::position`] returned before you checked the
    /// user's credentials. Revocations after that position apply to the family, even if they
    /// precede its creation.
    #[must_use]
    pub fn authenticated_at(mut self, position: Position) -> Self {
        self.create.authenticated_at = Some(position);
        self
    }

    /// Limits how many families may be active at once, including this one. The cluster checks the
    /// cap atomically with the creation.
    #[must_use]
    pub fn cap(mut self, cap: FamilyCap) -> Self {
        self.create.cap = Some(cap);
        self
    }

    /// Binds the family to one of its subject's sessions, so that ending the session also ends the
    /// family. By default, a family is independent of sessions ("offline access").
    #[must_use]
    pub fn session(mut self, session: impl IntoId<SessionId>) -> Self {
        self.create.session = self.validator.id("session", session);
        self
    }

    /// Sets the family's grant, a name of your choice that need not be created first. Revoking the
    /// grant ([`crate::Cut::of_grant`]) revokes the family. If the family is created from an
    /// authorization code, the default is that code's grant. A grant can have at most 1,000
    /// families.
    #[must_use]
    pub fn grant(mut self, grant: impl IntoId<GrantId>) -> Self {
        self.create.grant = self.validator.id("grant", grant);
        self
    }

    /// Sets the parent family in a token exchange (RFC 8693). The new family ends when its parent
    /// ends, for any reason. A chain of exchanges is at most 64 deep.
    #[must_use]
    pub fn parent(mut self, family: FamilyId) -> Self {
        self.create.parent = Some(family);
        self
    }

    /// Consumes an authorization code atomically with the creation. If the code can't be consumed,
    /// no family is created.
    #[must_use]
    pub fn code(mut self, code: Consumption) -> Self {
        self.code = Some(code);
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
}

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

    /// Fails if a setter was given an invalid id. Otherwise returns the OAuth client's id.
    pub(crate) fn validate(&self) -> Result<&ClientId, Error> {
        self.validator.finish().map(|()| &self.client)
    }

    /// Keeps the successor that this call sends valid even if a concurrent call rotates the token
    /// first. Both calls' successors are then valid. This works only for opaque tokens. It is meant
    /// for frameworks that can't change their new token once the cluster has responded.
    #[must_use]
    pub fn adopt(mut self) -> Self {
        self.losers = Losers::Adopt;
        self
    }

    /// Sets the device that presents the token. It appears in events, and does not affect the
    /// result.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.origin.device = self.validator.id("origin.device", device);
        self
    }

    /// Sets the IP address from which the token was presented. It appears in events, and does not
    /// affect the result.
    #[must_use]
    pub fn ip(mut self, ip: &str) -> Self {
        self.origin.ip = Some(ip.into());
        self
    }

    /// Sets the request id. To retry a rotation whose outcome is unknown, for example after a
    /// crash, pass the same id again. By default, the client generates an id and reuses it for
    /// retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }

    /// Sets the JWK thumbprint of the client's DPoP key, in base64url (RFC 9449 §6.1).
    #[must_use]
    pub fn jkt(mut self, thumbprint: &str) -> Self {
        self.binding.jkt = Some(thumbprint.into());
        self
    }

    /// Sets the thumbprint of the client's certificate, in base64url (RFC 8705 §3.1).
    #[must_use]
    pub fn x5t_s256(mut self, thumbprint: &str) -> Self {
        self.binding.x5t_s256 = Some(thumbprint.into());
        self
    }
}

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

    /// Accepts the token only if it belongs to this client.
    #[must_use]
    pub fn client(mut self, client: impl IntoId<ClientId>) -> Self {
        self.client = self.validator.id("client", client);
        self
    }

    /// Sets the read consistency.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the JWK thumbprint of the client's DPoP key, in base64url (RFC 9449 §6.1).
    #[must_use]
    pub fn jkt(mut self, thumbprint: &str) -> Self {
        self.binding.jkt = Some(thumbprint.into());
        self
    }

    /// Sets the thumbprint of the client's certificate, in base64url (RFC 8705 §3.1).
    #[must_use]
    pub fn x5t_s256(mut self, thumbprint: &str) -> Self {
        self.binding.x5t_s256 = Some(thumbprint.into());
        self
    }
}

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
        Self {
            version,
            attributes: None,
            payload: None,
            grace: None,
            grace_until_used: false,
            request: None,
        }
    }

    /// Builds the command.
    pub(crate) fn into_command(self, family: FamilyId) -> UpdateFamily {
        let Self { version, attributes, payload, grace, grace_until_used, .. } = self;
        let grace = Grace::from_fields(grace, grace_until_used);
        UpdateFamily { family, version, attributes, payload, grace }
    }

    /// Sets the grace period, at most one hour. This turns off [`Self::grace_until_used`] for the
    /// family, unless the same update sets that option, too.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(millis(grace));
        self
    }

    /// Extends the grace period until the successor is first used. See
    /// [`NewFamily::grace_until_used`].
    #[must_use]
    pub fn grace_until_used(mut self) -> Self {
        self.grace_until_used = true;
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

    /// Sets the request id of this change.
    ///
    /// By default the client generates an id, and reuses it for retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }
}
