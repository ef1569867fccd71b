//! Types that describe records: new ones, updates, consumptions and their results.
//!
//! The client sends keys, index keys, preconditions and requester ids ([`Consumption::guesser`]) to
//! the cluster as digests only. Use [`digest`] for values that nobody can guess (128 random bits or
//! more). Use [`Pepper::digest`] for values that could be guessed, like the `user_code` of a
//! device.

use std::time::Duration;

use bytes::Bytes;
use hkdf::Hkdf;
use jeton_types::command::{
    Consume, Precondition, PutCondition, PutRecord, RecordKey, RecordLogin, RecordRoots,
    UpdateRecord,
};
use jeton_types::ids::{
    ClientId, DeviceId, FamilyId, GrantId, KeyDigest, Position, RecordKind, RequestId, SessionId,
    SubjectId, UnixMs,
};
use jeton_types::reply::{ConsumedRecord, RecordView, Refusal};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::builder::{Validator, millis};
use crate::error::Error;
use crate::id::IntoId;

/// The minimum length of a [`Pepper`]: 128 bits.
const PEPPER_BYTES_MIN: usize = 16;

/// Returns the digest of a key that nobody can guess: the first 16 bytes of its SHA-256.
#[must_use]
pub fn digest(key: impl AsRef<[u8]>) -> KeyDigest {
    truncate_digest(&Sha256::digest(key))
}

fn truncate_digest(bytes: &[u8]) -> KeyDigest {
    let truncated_hash = bytes.first_chunk::<16>().expect("a SHA-256 has 32 bytes");
    KeyDigest(*truncated_hash)
}

/// A secret that all of your authorization servers share, and that the cluster never receives. It
/// is mixed into the digests of guessable keys, so that an attacker with a copy of the cluster's
/// data can't find those keys by brute force.
#[derive(Clone)]
pub struct Pepper(Zeroizing<Vec<u8>>);

impl Pepper {
    /// Creates a pepper from at least 16 random bytes. All servers of a tenant must use the same
    /// pepper.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the secret has fewer than 16 bytes.
    pub fn new(secret: impl AsRef<[u8]>) -> Result<Self, Error> {
        let secret = secret.as_ref();
        if secret.len() < PEPPER_BYTES_MIN {
            let problem = format!("has {} bytes: give at least 16 random ones", secret.len());
            return Err(Error::violation("pepper", problem));
        }
        Ok(Self(Zeroizing::new(secret.to_vec())))
    }

    /// Returns the digest of a key that could be guessed: the first 16 bytes of its HMAC-SHA-256.
    #[must_use]
    pub fn digest(&self, key: impl AsRef<[u8]>) -> KeyDigest {
        truncate_digest(&self.mac(key.as_ref())[..])
    }

    /// Returns the HMAC-SHA-256 of `key`, which is what HKDF-Extract computes (RFC 5869 §2.2).
    pub(crate) fn mac(&self, key: &[u8]) -> Zeroizing<[u8; 32]> {
        let (mac, _) = Hkdf::<Sha256>::extract(Some(&self.0), key);
        Zeroizing::new(mac.into())
    }
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for Pepper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pepper(…)")
    }
}

/// A record to put. It replaces an existing record under the same key, unless
/// [`NewRecord::create_only`] or [`NewRecord::at_version`] is set.
///
/// The record's grant, subject, client, session, device and [family](Self::family_root) are its
/// *roots*: revoking any of them revokes the record.
#[derive(Debug, Clone)]
pub struct NewRecord {
    validator: Validator,
    put: PutRecord,
    pub(crate) request: Option<RequestId>,
}

impl NewRecord {
    /// Describes a record of `kind` with the key `key`.
    pub fn new(kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        let mut validator = Validator::default();
        let put = PutRecord {
            kind: validator.validate_required_id("kind", kind),
            key,
            when: PutCondition::Always,
            value: Bytes::new(),
            lifetime: None,
            index: Vec::new(),
            roots: RecordRoots::default(),
            family: None,
            preconditions: Vec::new(),
            authenticated_at: None,
            ends_at: None,
            idle: None,
            made_from: None,
            created: None,
            login: None,
        };
        Self { validator, put, request: None }
    }

    pub(crate) fn into_command(mut self) -> Result<PutRecord, Error> {
        self.validator.finish()?;
        self.put.index.sort();
        sort_by_name(&mut self.put.preconditions);
        Ok(self.put)
    }

    /// Makes the write fail if a record with this key already exists.
    #[must_use]
    pub fn create_only(mut self) -> Self {
        self.put.when = PutCondition::Absent;
        self
    }

    /// Marks the record as a login of its subject, such as a web session, from the address `ip`.
    /// With `None`, the record keeps the address that it had before.
    #[must_use]
    pub fn login(mut self, ip: Option<&str>) -> Self {
        self.put.login = Some(RecordLogin { ip: ip.map(Into::into), anonymous: false });
        self
    }

    /// Marks the record as a session in which no user is logged in, so that it isn't reported as a
    /// login without an owner. Such a record can't have a subject.
    #[must_use]
    pub fn anonymous(mut self) -> Self {
        self.put.login = Some(RecordLogin { ip: None, anonymous: true });
        self
    }

    /// Replaces the record only if its current version equals `version`.
    #[must_use]
    pub fn at_version(mut self, version: u64) -> Self {
        self.put.when = PutCondition::Version(version);
        self
    }

    /// Replaces the record only if it was created at this log position (see
    /// [`crate::RecordView::created`]). A later record under the same key does not match,
    /// regardless of its version.
    #[must_use]
    pub fn created_at(mut self, position: Position) -> Self {
        self.put.created = Some(position);
        self
    }

    /// Sets the value, at most 256 KiB. Seal it first: see [`crate::Tenant::seal_value`].
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.put.value = value.into();
        self
    }

    /// Sets the record's lifetime, at most 400 days. By default, the record never expires. A record
    /// that belongs to something revocable, such as a subject or a session, must have an expiry.
    #[must_use]
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.put.lifetime = Some(millis(lifetime));
        self
    }

    /// Sets the time at which the record expires, at most 400 days from now. This is an alternative
    /// to [`Self::lifetime`].
    #[must_use]
    pub fn expires_at(mut self, at: UnixMs) -> Self {
        self.put.ends_at = Some(at);
        self
    }

    /// Sets the idle lifetime, at least 1 s. The record expires if it is neither read by its key
    /// nor updated for this long.
    #[must_use]
    pub fn idle(mut self, idle: Duration) -> Self {
        self.put.idle = Some(millis(idle));
        self
    }

    /// Adds a secondary index key. A record can have at most 8.
    #[must_use]
    pub fn index_key(mut self, key: KeyDigest) -> Self {
        self.put.index.push(key);
        self
    }

    /// Sets the record's grant, a name of your choice that need not be created first. Revoking the
    /// grant ([`crate::Cut::of_grant`]) revokes the record.
    #[must_use]
    pub fn grant(mut self, grant: impl IntoId<GrantId>) -> Self {
        self.put.roots.grant = self.validator.id("roots.grant", grant);
        self
    }

    /// Sets the record's subject. Revoking that subject also revokes the record.
    #[must_use]
    pub fn subject(mut self, subject: impl IntoId<SubjectId>) -> Self {
        self.put.roots.subject = self.validator.id("roots.subject", subject);
        self
    }

    /// Sets the record's OAuth client. Revoking that client also revokes the record.
    #[must_use]
    pub fn client(mut self, client: impl IntoId<ClientId>) -> Self {
        self.put.roots.client = self.validator.id("roots.client", client);
        self
    }

    /// Sets the record's session. The record becomes invalid when that session ends.
    #[must_use]
    pub fn session(mut self, session: impl IntoId<SessionId>) -> Self {
        self.put.roots.session = self.validator.id("roots.session", session);
        self
    }

    /// Sets the record's device. Revoking that device also revokes the record.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.put.roots.device = self.validator.id("roots.device", device);
        self
    }

    /// Sets the family that the record depends on. The record becomes invalid when that family is
    /// revoked or expires.
    #[must_use]
    pub fn family_root(mut self, family: FamilyId) -> Self {
        self.put.roots.family = Some(family);
        self
    }

    /// Associates the record with a family. Unlike with [`Self::family_root`], the record stays
    /// valid when the family ends.
    #[must_use]
    pub fn family(mut self, family: FamilyId) -> Self {
        self.put.family = Some(family);
        self
    }

    /// Adds a named value that a caller must present to consume the record, such as the client id,
    /// the redirect URI or the PKCE challenge. A record can have at most 8 preconditions.
    #[must_use]
    pub fn precondition(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.put.preconditions.push(precondition(name, value.as_ref()));
        self
    }

    /// Sets the log position that [`crate::Tenant::position`] returned before you checked the
    /// user's credentials. Revocations after that position apply to the record, even if they
    /// precede its creation.
    #[must_use]
    pub fn authenticated_at(mut self, position: Position) -> Self {
        self.put.authenticated_at = Some(position);
        self
    }

    /// Names the record from which the new record is derived, such as an authorization code. That
    /// source record may already be consumed. Revocations made since the source was created also
    /// apply to the new record. The new record inherits the source's grant, unless you set a grant.
    #[must_use]
    pub fn made_from(mut self, kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        let kind = self.validator.id("made_from.kind", kind);
        self.put.made_from = kind.map(|kind| RecordKey { kind, key });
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

/// A change to a record. Fields that are not set stay unchanged, including the expiry, the index
/// keys, and the subject, session or other owner that the record belongs to.
#[derive(Debug, Clone)]
pub struct RecordUpdate {
    validator: Validator,
    update: UpdateRecord,
    pub(crate) request: Option<RequestId>,
}

impl RecordUpdate {
    /// Creates an update of the record of `kind` with the key `key`. An update without changes only
    /// restarts the record's idle lifetime.
    pub fn new(kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        let mut validator = Validator::default();
        let update = UpdateRecord::touch(validator.validate_required_id("kind", kind), key);
        Self { validator, update, request: None }
    }

    pub(crate) fn into_command(mut self) -> Result<UpdateRecord, Error> {
        self.validator.finish()?;
        if let Some(index) = &mut self.update.index {
            index.sort();
        }
        Ok(self.update)
    }

    /// Changes the record only if its current version equals `version`.
    #[must_use]
    pub fn at_version(mut self, version: u64) -> Self {
        self.update.version = Some(version);
        self
    }

    /// Changes the record only if it was created at this log position (see
    /// [`crate::RecordView::created`]). A later record under the same key does not match,
    /// regardless of its version.
    #[must_use]
    pub fn created_at(mut self, position: Position) -> Self {
        self.update.created = Some(position);
        self
    }

    /// Replaces the value; at most 256 KiB.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.update.value = Some(value.into());
        self
    }

    /// Sets the lifetime, counted from now.
    #[must_use]
    pub fn lifetime(mut self, lifetime: Duration) -> Self {
        self.update.lifetime = Some(millis(lifetime));
        self
    }

    /// Sets the time at which the record expires. This is an alternative to [`Self::lifetime`].
    #[must_use]
    pub fn expires_at(mut self, at: UnixMs) -> Self {
        self.update.ends_at = Some(at);
        self
    }

    /// Replaces all index keys.
    #[must_use]
    pub fn index_keys(mut self, keys: impl IntoIterator<Item = KeyDigest>) -> Self {
        self.update.index = Some(keys.into_iter().collect());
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

fn precondition(name: &str, value: &[u8]) -> Precondition {
    Precondition { name: name.into(), digest: digest(value) }
}

fn sort_by_name(preconditions: &mut [Precondition]) {
    preconditions.sort_by(|a, b| a.name.cmp(&b.name));
}

/// A request to consume a record, with the preconditions that the caller presents.
#[derive(Debug, Clone)]
pub struct Consumption {
    validator: Validator,
    consume: Consume,
    pub(crate) request: Option<RequestId>,
}

impl Consumption {
    /// Creates a request to consume the record of `kind` with the key `key`.
    pub fn new(kind: impl IntoId<RecordKind>, key: KeyDigest) -> Self {
        let mut validator = Validator::default();
        let consume = Consume {
            kind: validator.validate_required_id("kind", kind),
            key,
            preconditions: Vec::new(),
            guesser: None,
            family: None,
            revoke_on_replay: false,
            keep_value: false,
        };
        Self { validator, consume, request: None }
    }

    pub(crate) fn into_command(mut self) -> Result<Consume, Error> {
        self.validator.finish()?;
        sort_by_name(&mut self.consume.preconditions);
        Ok(self.consume)
    }

    /// Presents the value of a precondition. The presented preconditions must match the record's
    /// preconditions exactly, with none missing and none extra.
    #[must_use]
    pub fn precondition(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.consume.preconditions.push(precondition(name, value.as_ref()));
        self
    }

    /// Identifies the requester, for example by session or IP address. Record kinds that limit
    /// failed look-ups count the failures of each requester, to prevent guessing of keys.
    #[must_use]
    pub fn guesser(mut self, guesser: impl AsRef<[u8]>) -> Self {
        self.consume.guesser = Some(digest(guesser));
        self
    }

    /// Sets the id of the family that you will create in exchange for this record, such as an
    /// authorization code. The cluster stores the id with the consumed record.
    #[must_use]
    pub fn family(mut self, family: FamilyId) -> Self {
        self.consume.family = Some(family);
        self
    }

    /// Treats a second attempt to consume the record as theft. That attempt atomically revokes the
    /// family that was created from the record, and everything that belongs to the record's grant.
    /// Access tokens that carry the family's id are revoked even if the family itself was never
    /// created.
    #[must_use]
    pub fn revoke_on_replay(mut self) -> Self {
        self.consume.revoke_on_replay = true;
        self
    }

    /// Keeps the record's value readable after the record has been consumed. Reads then also report
    /// when it was consumed.
    #[must_use]
    pub fn keep_value(mut self) -> Self {
        self.consume.keep_value = true;
        self
    }

    /// Sets the request id. To retry a call whose outcome is unknown, pass the same id again. If
    /// the earlier call consumed the record, the retry receives the value again. By default, the
    /// client generates an id and reuses it for retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }
}

/// The result of an attempt to consume a single-use record, such as an authorization code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Consumed {
    /// This call consumed the record. No other caller receives its value.
    First {
        /// The record as it was stored before this call consumed it.
        record: Box<ConsumedRecord>,
        /// The log position of the write that consumed the record.
        position: Position,
    },
    /// The consumption was refused. A refusal is final, so don't retry.
    Refused(Refusal),
}

/// The result of a replay check for a client assertion or a DPoP proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    /// The client assertion or DPoP proof was never presented before.
    Fresh,
    /// The client assertion or DPoP proof was presented before.
    Replay,
    /// The client assertion or DPoP proof has expired.
    Expired,
}

/// A page of records.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordPage {
    /// The records, in the order of their keys. May be empty although another page follows.
    pub records: Vec<RecordView>,
    /// The token for the next page; `None` on the last one.
    pub next: Option<String>,
}

/// The result of [`Tenant::collect_expired`](crate::Tenant::collect_expired).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Collected {
    /// The number of deleted records.
    pub count: u64,
    /// Whether the call stopped early, because its deadline passed or a request failed. If so, some
    /// expired records may not have been deleted yet.
    pub more: bool,
}
