//! Types that describe records: new ones, updates, consumptions and their results.
//!
//! The client sends keys, index keys, preconditions and guessers to the cluster as digests only.
//! Use [`digest`] for values that nobody can guess (128 random bits or more). Use
//! [`Pepper::digest`] for values that could be guessed, like the `user_code` of a device.

use std::time::Duration;

use bytes::Bytes;
use hkdf::Hkdf;
use jeton_types::command::{
    Consume, Precondition, PutRecord, PutWhen, RecordKey, RecordRoots, UpdateRecord,
};
use jeton_types::ids::{
    ClientId, DeviceId, FamilyId, GrantId, KeyDigest, Position, RecordKind, RequestId, SessionId,
    SubjectId, UnixMs,
};
use jeton_types::reply::{ConsumedRecord, RecordView, Refusal};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::builder::{Validator, millis, request_id_setter, setters};
use crate::error::Error;
use crate::id::IntoId;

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
        if secret.len() < 16 {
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

crate::debug::redacted_debug!(Pepper: nothing);

/// A record to put. It replaces an existing record under the same key, unless
/// [`NewRecord::create_only`] or [`NewRecord::at_version`] is set.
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
            when: PutWhen::Always,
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
        };
        Self { validator, put, request: None }
    }

    pub(crate) fn into_command(mut self) -> Result<PutRecord, Error> {
        self.validator.finish()?;
        self.put.index.sort();
        sort_by_name(&mut self.put.preconditions);
        Ok(self.put)
    }
}

setters!(self: NewRecord {
    /// Makes the write fail if a record with this key already exists.
    pub fn create_only() => self.put.when = PutWhen::Absent;

    /// Replaces the record only if its current version equals `version`.
    pub fn at_version(version: u64) => self.put.when = PutWhen::Version(version);

    /// Replaces the record only if it was created at this position (see
    /// [`crate::RecordView::created`]). A later record under the same key does not match,
    /// regardless of its version.
    pub fn created_at(position: Position) => self.put.created = Some(position);

    /// Sets the value, at most 256 KiB. Seal it first: see [`crate::Tenant::seal_value`].
    pub fn value(value: impl Into<Bytes>) => self.put.value = value.into();

    /// Sets the record's lifetime, at most 400 days. By default, the record never expires. A record
    /// that has a root, such as a subject or a session, must have an expiry.
    pub fn lifetime(lifetime: Duration) => self.put.lifetime = Some(millis(lifetime));

    /// Sets the time at which the record expires, at most 400 days from now. This is an alternative
    /// to [`Self::lifetime`].
    pub fn expires_at(at: UnixMs) => self.put.ends_at = Some(at);

    /// Sets the idle lifetime, at least 1 s. The record expires if it is neither read by its key
    /// nor updated for this long.
    pub fn idle(idle: Duration) => self.put.idle = Some(millis(idle));

    /// Adds a secondary index key. A record can have at most 8.
    pub fn index_key(key: KeyDigest) => self.put.index.push(key);

    /// Sets the record's grant, a name of your choice that need not be created first. Revoking the
    /// grant ([`crate::Cut::of_grant`]) revokes the record.
    pub fn grant(grant: impl IntoId<GrantId>) =>
        self.put.roots.grant = self.validator.id("roots.grant", grant);

    /// Sets the record's subject. Revoking that subject also revokes the record.
    pub fn subject(subject: impl IntoId<SubjectId>) =>
        self.put.roots.subject = self.validator.id("roots.subject", subject);

    /// Sets the record's OAuth client. Revoking that client also revokes the record.
    pub fn client(client: impl IntoId<ClientId>) =>
        self.put.roots.client = self.validator.id("roots.client", client);

    /// Sets the record's session. The record becomes invalid when that session ends.
    pub fn session(session: impl IntoId<SessionId>) =>
        self.put.roots.session = self.validator.id("roots.session", session);

    /// Sets the record's device. Revoking that device also revokes the record.
    pub fn device(device: impl IntoId<DeviceId>) =>
        self.put.roots.device = self.validator.id("roots.device", device);

    /// Sets the family that the record depends on. The record becomes invalid when that family is
    /// revoked or expires.
    pub fn family_root(family: FamilyId) => self.put.roots.family = Some(family);

    /// Associates the record with a family. Unlike with [`Self::family_root`], the record stays
    /// valid when the family ends.
    pub fn family(family: FamilyId) => self.put.family = Some(family);

    /// Adds a named value that a caller must present to consume the record, such as the client id,
    /// the redirect URI or the PKCE challenge. A record can have at most 8 preconditions.
    pub fn precondition(name: &str, value: impl AsRef<[u8]>) =>
        self.put.preconditions.push(precondition(name, value.as_ref()));

    /// Sets the cluster position that you read when you checked the user's credentials. Revocations
    /// after that position apply to the record, even if they precede its creation.
    pub fn authenticated_at(position: Position) => self.put.authenticated_at = Some(position);

    /// Names the record from which the new record is derived, such as an authorization code. That
    /// source record may already be consumed. Revocations made since the source was created also
    /// apply to the new record. The new record inherits the source's grant, unless you set a grant.
    pub fn made_from(kind: impl IntoId<RecordKind>, key: KeyDigest) => {
        let kind = self.validator.id("made_from.kind", kind);
        self.put.made_from = kind.map(|kind| RecordKey { kind, key });
    };
});

request_id_setter!(NewRecord, "change");

/// A change to a record. Fields that are not set stay unchanged, including the expiry, the index
/// keys and the roots.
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
}

setters!(self: RecordUpdate {
    /// Changes the record only if its current version equals `version`.
    pub fn at_version(version: u64) => self.update.version = Some(version);

    /// Changes the record only if it was created at this position (see
    /// [`crate::RecordView::created`]). A later record under the same key does not match,
    /// regardless of its version.
    pub fn created_at(position: Position) => self.update.created = Some(position);

    /// Replaces the value; at most 256 KiB.
    pub fn value(value: impl Into<Bytes>) => self.update.value = Some(value.into());

    /// Sets the lifetime, counted from now.
    pub fn lifetime(lifetime: Duration) => self.update.lifetime = Some(millis(lifetime));

    /// Sets the time at which the record expires. This is an alternative to [`Self::lifetime`].
    pub fn expires_at(at: UnixMs) => self.update.ends_at = Some(at);

    /// Replaces all index keys.
    pub fn index_keys(keys: impl IntoIterator<Item = KeyDigest>) =>
        self.update.index = Some(keys.into_iter().collect());
});

request_id_setter!(RecordUpdate, "change");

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
}

setters!(self: Consumption {
    /// Presents the value of a precondition. The presented preconditions must match the record's
    /// preconditions exactly, with none missing and none extra.
    pub fn precondition(name: &str, value: impl AsRef<[u8]>) =>
        self.consume.preconditions.push(precondition(name, value.as_ref()));

    /// Identifies the requester, for example by session or IP address. Record kinds that limit
    /// failed look-ups count the failures of each requester, to prevent guessing of keys.
    pub fn guesser(guesser: impl AsRef<[u8]>) => self.consume.guesser = Some(digest(guesser));

    /// Sets the id of the family that you will create in exchange for this record, such as an
    /// authorization code. The cluster stores the id with the consumed record.
    pub fn family(family: FamilyId) => self.consume.family = Some(family);

    /// Treats a second attempt to consume the record as theft. That attempt atomically revokes the
    /// family that was created from the record, and everything that belongs to the record's grant.
    /// Access tokens that carry the family's id are revoked even if the family itself was never
    /// created.
    pub fn revoke_on_replay() => self.consume.revoke_on_replay = true;

    /// Keeps the record's value readable after the record has been consumed. Reads then also report
    /// when it was consumed.
    pub fn keep_value() => self.consume.keep_value = true;

    /// Sets the request id. To retry a call whose outcome is unknown, pass the same id again. If
    /// the earlier call consumed the record, the retry receives the value again. By default, the
    /// client generates an id and reuses it for retries.
    pub fn request_id(id: RequestId) => self.request = Some(id);
});

/// The result of an attempt to consume a single-use record, such as an authorization code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Consumed {
    /// This call consumed the record. No other caller receives its value.
    First {
        /// The record as it was stored before this call consumed it.
        record: Box<ConsumedRecord>,
        /// The position of the write that consumed the record.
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
