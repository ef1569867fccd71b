//! The commands of the state machine. Every write of the system is a [`Command`] in an [`Entry`].
//!
//! A *family* is the chain of refresh tokens of one login. Each *rotation* spends the newest token
//! and issues its successor. A *position* is a command's place in the order of all commands.
//!
//! Add new enum variants only at the end. bincode encodes a variant by its index, so an insertion
//! would change stored bytes, which golden files check.

/// Implements `Serialize` and `Debug` for a secret. Binary formats store the bytes unchanged, while
/// human-readable output is redacted.
macro_rules! impl_redacted {
    ($name:ident) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() {
                    return to.collect_str(&format_args!("({} bytes)", self.0.len()));
                }
                self.0.serialize(to)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(concat!(stringify!($name), "(…)"))
            }
        }
    };
}

pub mod access;
pub mod admin;
mod budget;
mod check;
mod grace;
mod hints;
pub mod invalidation;
pub mod level;
mod lock;
mod name;
pub mod personal_data;
mod record;
mod redis;
mod revocation;
mod session;
pub mod signals;
mod skip_impact;
mod transact;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::ids::{
    CallerMs, ClientId, DeviceId, DurationMs, FamilyId, Generation, GrantId, Jti, Kid, Position,
    RequestId, SecretDigest, SessionId, SubjectId, TenantId, UnixMs,
};
use crate::limits::BATCH_COMMANDS_MAX;

pub use access::TrackAccessToken;
pub use admin::audit::NoteAudit;
pub use admin::identity::SetIdentity;
pub use admin::local_checks::SetLocalChecks;
pub use admin::member_name::NameMember;
pub use admin::oauth_client::SetOauthClient;
pub use admin::trust::{ChangeTrust, InvitationClaim};
pub use check::{Violation, attributes};
pub use grace::Grace;
pub use invalidation::InvalidationKind;
use level::Level;
pub use lock::{Acquire, ConfirmWaiters, LeaseName, Publish, Release, Renew, Withdraw};
pub use personal_data::{DeleteTenant, EraseSubject};
pub use record::{
    AttemptLimits, CollectExpired, Consume, DeleteRecord, DeleteRecords, LookUpRecord, OnExpiry,
    Precondition, PutCondition, PutRecord, RecordKey, RecordKindSettings, RecordLogin, RecordName,
    RecordRoots, SeenOnce, SetRecordKind, UpdateRecord,
};
pub use redis::{
    Aggregate, ChannelMessage, ExpiryChange, ExpiryCondition, FieldCommand, GenericCommand,
    HashCommand, ListCommand, MemberScan, NewExpiry, OwnerRule, OwnerRuleError, RedisCommand,
    RedisCommandSpec, RedisError, RedisKeyGuard, RunKeys, ScoreWhen, SetCommand, SetCondition,
    SetOperation, SetReplyKind, SetText, SortedCombination, SortedRange, SortedSetCommand,
    SortedSpan, StringCommand,
};
pub use redis::{float, integer};
pub use revocation::{Criteria, Except, RevokeGrant, RevokeWhere, SweepRevocation};
pub use session::{CreateSession, EndSession, Proof, Resume, Suspend, Suspendable, TouchSession};
pub use signals::issuer::SetIssuer;
pub use signals::signal::Signal;
pub use signals::stream::{AcknowledgeEvents, SetStream};
pub use transact::ROTATED_TWICE;
pub use transact::{Comparison, NotTransactional, Part, Transact};

/// One entry of the Raft log: a batch of commands with one timestamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Entry")]
pub struct Entry {
    /// The time on the cluster's clock.
    pub stamp: UnixMs,
    /// The time by which this entry advances the clock for lock leases. It is the time on the
    /// leader's monotonic clock since the same leader's previous entry, and 0 for the first entry
    /// of a new leader.
    pub lease_advance: DurationMs,
    /// The commands, at most [`BATCH_COMMANDS_MAX`].
    #[serde(deserialize_with = "deserialize_commands")]
    pub commands: Vec<Arc<Command>>,
    /// The median of the voters' wall clocks minus `stamp`, or 0 if they differ by less than a
    /// second.
    pub hosts_ahead_ms: i64,
    /// Whether the leader refuses rotations because a disk is full.
    pub refuses_rotations: bool,
}

impl Entry {
    /// Creates an entry of a cluster whose clocks and disks are in order.
    #[must_use]
    pub fn new(stamp: UnixMs, lease_advance: DurationMs, commands: Vec<Arc<Command>>) -> Self {
        Self { stamp, lease_advance, commands, hosts_ahead_ms: 0, refuses_rotations: false }
    }
}

/// Deserializes an entry's commands, and checks their count before allocating. An encoded command
/// can be as small as one byte, so a small input could otherwise cause a large allocation.
fn deserialize_commands<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Arc<Command>>, D::Error> {
    struct CommandsVisitor;
    impl<'de> Visitor<'de> for CommandsVisitor {
        type Value = Vec<Arc<Command>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {BATCH_COMMANDS_MAX} commands")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let count = list.size_hint().unwrap_or(0);
            if count > BATCH_COMMANDS_MAX {
                return Err(de::Error::invalid_length(count, &self));
            }

            let mut commands = Vec::with_capacity(count);
            while let Some(command) = list.next_element()? {
                commands.push(Arc::new(command));
            }
            Ok(commands)
        }
    }

    from.deserialize_seq(CommandsVisitor)
}

/// One mutation: the tenant, the request's id and age, and the operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Command")]
pub struct Command {
    /// The tenant that the command changes; `None` for maintenance.
    pub tenant: Option<TenantId>,
    /// The request's id, which stays the same across retries, and its age. `None` for maintenance
    /// commands.
    pub request: Option<RequestName>,
    /// The operation to perform.
    pub operation: Operation,
    /// The identity that has requested a revocation or suspension, if access control is on. The
    /// node that admits the request sets it.
    pub caller: Option<Arc<str>>,
}

impl Command {
    /// Adds `elapsed`, the time that the command has spent on a node, to the age of its request.
    #[inline]
    pub fn add_age(&mut self, elapsed: DurationMs) {
        if let Some(request) = &mut self.request {
            request.age = DurationMs(request.age.0.saturating_add(elapsed.0));
        }
    }
}

/// The request id of a write, and the time since the request's first attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestName {
    /// The request id: 16 random bytes that the caller chooses, and repeats in every retry.
    pub id: RequestId,
    /// The time since the client's first attempt. It is the sum of the time spent in the client and
    /// on every node that handled the request, each measured by a monotonic clock.
    pub age: DurationMs,
}

/// The operation of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Operation")]
pub enum Operation {
    /// Creates a tenant, together with the first MAC key for its native tokens.
    CreateTenant(CreateTenant),
    /// Changes the tenant settings that the command sets, and leaves the other settings unchanged.
    SetTenant(SetTenant),
    /// Creates a new MAC key for the tenant's native tokens. Tokens made with older keys remain
    /// valid.
    RotateTenantKey(RotateTenantKey),
    /// Marks one of the tenant's MAC keys as compromised. From then on, the reuse of a spent token
    /// that was made with this key no longer revokes the token's family.
    MarkKeyCompromised(MarkKeyCompromised),
    /// Starts a family of refresh tokens.
    CreateFamily(Box<CreateFamily>),
    /// Exchanges a family's current refresh token for its successor.
    Rotate(Box<Rotate>),
    /// Confirms that the client received the presented token, without rotating it.
    Touch(Touch),
    /// Changes a family's attributes, payload or grace if its version is still `version`.
    UpdateFamily(Box<UpdateFamily>),
    /// Revokes one family.
    RevokeFamily(RevokeFamily),
    /// Revokes the family of a presented refresh token (RFC 7009).
    RevokeToken(RevokeToken),
    /// Revokes all logins that match the criteria. It writes a single row, however many logins
    /// match.
    RevokeWhere(Box<RevokeWhere>),
    /// Removes expired rows that can no longer affect any reply. Callers see no change.
    Sweep(Sweep),
    /// Makes every replica record the digest of its state at this position, so that the replicas
    /// can be compared.
    DigestAt,
    /// Forces a subject to authenticate again. Revokes everything that was created from an
    /// authentication of the subject before this command.
    RequireReauthentication(RequireReauthentication),
    /// Acquires a lock, or queues for it.
    Acquire(Acquire),
    /// Extends the leases of locks. Each lease's TTL starts again from now.
    Renew(Renew),
    /// Releases a lock.
    Release(Release),
    /// Publishes the result that a lock's holder has computed to all callers that wait for the lock
    /// (single flight).
    Publish(Publish),
    /// Cancels an [`Operation::Acquire`]: removes the request from the lock's queue, or releases
    /// the lock if it was already granted.
    Withdraw(Withdraw),
    /// Releases the locks whose leases have expired, and removes the waiters that have timed out.
    ExpireLeases(Sweep),
    /// Starts a single sign-on session.
    CreateSession(Box<CreateSession>),
    /// Restarts a session's idle lifetime, and may change its attributes and payload.
    TouchSession(Box<TouchSession>),
    /// Ends a session, revokes all families that are bound to it, and returns the clients to
    /// notify.
    EndSession(EndSession),
    /// Suspends a subject, OAuth client, family or tenant until it is resumed.
    Suspend(Suspend),
    /// Ends a suspension.
    Resume(Resume),
    /// Changes the settings of a record kind.
    SetRecordKind(SetRecordKind),
    /// Creates or replaces a record.
    PutRecord(Box<PutRecord>),
    /// Looks up a record of a kind that has [`AttemptLimits`]. This is a write, because failed
    /// lookups are counted.
    LookUpRecord(LookUpRecord),
    /// Deletes a record. If the record had been consumed, the store keeps remembering that
    /// consumption.
    DeleteRecord(DeleteRecord),
    /// Deletes all records that have a given index key. It writes a single row, however many
    /// records match.
    DeleteRecords(DeleteRecords),
    /// Deletes expired records that were retained by [`OnExpiry::Keep`].
    CollectExpired(CollectExpired),
    /// Consumes a one-time record, such as an authorization code. Only the first caller receives
    /// its value.
    Consume(Box<Consume>),
    /// Records the id of a single-use proof, such as a DPoP proof or a client assertion, and
    /// reports whether the proof was presented before.
    SeenOnce(SeenOnce),
    /// Revokes an access token by its `jti` (RFC 7009).
    RevokeAccessToken(RevokeAccessToken),
    /// Runs a transaction: evaluates its comparisons to select a list of operations, and then
    /// applies either all of those operations or none.
    Transact(Box<Transact>),
    /// Copies an earlier bulk revocation (a predicate) into the rows that it matches. Callers see
    /// no change, because the predicate already applies to those rows.
    SweepRevocation(SweepRevocation),
    /// Raises the cluster's feature level. Every member must support the new level.
    RaiseLevel(Level),
    /// Undoes the most recent forward jump of the cluster's clock.
    SetClockBack(SetClockBack),
    /// Defines an identity that may call the store, and its permissions.
    SetIdentity(Box<SetIdentity>),
    /// Registers the name that a member's TLS certificate must contain.
    NameMember(NameMember),
    /// Changes the record fields that the command sets, and leaves the record's other fields
    /// unchanged.
    UpdateRecord(Box<UpdateRecord>),
    /// Revokes everything that belongs to a grant. The revocation also covers anything that is
    /// later created from the grant's existing records, such as a family from an unused code.
    RevokeGrant(RevokeGrant),
    /// Stores the sequence number and MAC of the latest line in a node's audit log.
    NoteAudit(NoteAudit),
    /// Defines an OAuth client and its permissions.
    SetOauthClient(Box<SetOauthClient>),
    /// Runs one step of erasing a subject's personal data. The first step revokes all of the
    /// subject's logins, and each step removes a batch of rows.
    EraseSubject(Box<EraseSubject>),
    /// Sets the issuer name and the keys with which a tenant signs its events and status lists.
    SetIssuer(Box<SetIssuer>),
    /// Configures a receiver of a tenant's revocation events, and the delivery method.
    SetStream(Box<SetStream>),
    /// Saves the delivery progress of a stream.
    AcknowledgeEvents(Box<AcknowledgeEvents>),
    /// Assigns an access token an index in a status list.
    TrackAccessToken(Box<TrackAccessToken>),
    /// Sends an event that is not a revocation to all receivers.
    SendSignal(Box<Signal>),
    /// Runs a batch of Redis commands on the tenant's Redis keys.
    RunKeys(Box<RunKeys>),
    /// Deletes a tenant permanently, and removes a batch of its rows.
    DeleteTenant(DeleteTenant),
    /// Configures which checks a node may serve from its own state, without contacting a quorum.
    SetLocalChecks(SetLocalChecks),
    /// Answers a lock's roll call with the waiters that are still connected to a node.
    ConfirmWaiters(ConfirmWaiters),
    /// Changes the members' keys, the invitations for new members, or the policy of access control.
    ChangeTrust(ChangeTrust),
}

impl Operation {
    /// Returns whether the operation usually touches only a few rows, regardless of the state's
    /// size.
    #[must_use]
    pub fn is_short(&self) -> bool {
        matches!(
            self,
            Self::CreateFamily(_)
                | Self::Rotate(_)
                | Self::Touch(_)
                | Self::Acquire(_)
                | Self::Renew(_)
                | Self::Release(_)
                | Self::CreateSession(_)
                | Self::TouchSession(_)
                | Self::PutRecord(_)
                | Self::LookUpRecord(_)
                | Self::Consume(_)
                | Self::SeenOnce(_)
        )
    }
}

/// Implements `From<T> for Operation` for each listed type. The types after the semicolon are
/// stored in a `Box`.
macro_rules! operations {
    ($($command:ident),* $(,)?; $($boxed:ident),* $(,)?) => {
        $(impl From<$command> for Operation {
            #[inline]
            fn from(command: $command) -> Self {
                Self::$command(command)
            }
        })*
        $(impl From<$boxed> for Operation {
            #[inline]
            fn from(command: $boxed) -> Self {
                Self::$boxed(Box::new(command))
            }
        })*
    };
}
operations!(
    Acquire, DeleteRecord, DeleteRecords, EndSession, LookUpRecord, Publish, Release, Renew,
    RequireReauthentication, Resume, RevokeAccessToken, RevokeFamily, SeenOnce, Suspend, Withdraw;
    Consume, CreateFamily, CreateSession, PutRecord, TouchSession, UpdateFamily, UpdateRecord,
);

/// See [`Operation::CreateTenant`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "CreateTenant")]
pub struct CreateTenant {
    /// The new tenant's limits and defaults.
    pub settings: TenantSettings,
    /// The tenant's first MAC key: 32 random bytes, generated by the node that received the
    /// request.
    pub key: KeyMaterial,
    /// Whether the new tenant may reuse the name of a deleted tenant.
    pub reuse_name: bool,
}

/// See [`Operation::SetTenant`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetTenant {
    /// The settings to change. The command carries only these changes, and not the complete
    /// settings. So a retry is identical to the first attempt, even if other callers have changed
    /// other settings in between.
    pub changes: SettingsChange,
    /// If set, the change applies only if the settings still have this version.
    pub version: Option<u64>,
}

/// See [`Operation::RotateTenantKey`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RotateTenantKey {
    /// 32 random bytes for the tenant's new MAC key.
    pub key: KeyMaterial,
}

/// See [`Operation::MarkKeyCompromised`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkKeyCompromised {
    /// The id of the MAC key to mark as compromised.
    pub kid: Kid,
}

/// Random bytes for a tenant's key. They can't be printed, and are erased from memory when dropped.
#[derive(Clone, PartialEq, Eq, Deserialize, zeroize::ZeroizeOnDrop)]
pub struct KeyMaterial(pub [u8; 32]);

impl_redacted!(KeyMaterial);

/// Defines [`TenantSettings`], its defaults and [`SettingsChange`] from one list of
/// `name: Type = default;` entries.
macro_rules! settings {
    ($($(#[$attribute:meta])* $setting:ident: $type:ty = $default:expr;)*) => {
        /// Limits and defaults of one tenant.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename = "TenantSettings")]
        pub struct TenantSettings {
            $($(#[$attribute])* pub $setting: $type,)*
        }

        impl Default for TenantSettings {
            fn default() -> Self {
                Self { $($setting: $default,)* }
            }
        }

        /// A partial update of [`TenantSettings`], with the same limits. A field that is `None`
        /// stays unchanged.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename = "SettingsChange")]
        pub struct SettingsChange {
            $(
                #[doc = concat!("See [`TenantSettings::", stringify!($setting), "`].")]
                pub $setting: Option<$type>,
            )*
        }

        impl SettingsChange {
            /// Returns `base` with these changes applied.
            #[inline]
            #[must_use]
            pub fn applied_to(&self, base: &TenantSettings) -> TenantSettings {
                TenantSettings { $($setting: self.$setting.unwrap_or(base.$setting),)* }
            }
        }
    };
}

settings! {
    /// The grace period for families that don't specify one. Default 30 s, at most
    /// [`crate::limits::GRACE_MAX`].
    grace_default: DurationMs = DurationMs::from_secs(30);
    /// The maximum absolute lifetime of a family. It is also the lifetime of families that don't
    /// specify one. Default 400 days.
    family_lifetime_max: DurationMs = crate::limits::FAMILY_LIFETIME_MAX;
    /// The idle lifetime for families that don't specify one. Default 30 days.
    idle_default: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);
    /// Longest lifetime of the access tokens that this tenant issues. Default 24 h.
    access_ttl_max: DurationMs = DurationMs::from_secs(24 * 60 * 60);
    /// The burst size of the rate limit on each family's rotations. Default 16, at least 1.
    rotation_burst: u32 = 16;
    /// The sustained rate limit on each family's rotations, per second. Default 1; 0 means no
    /// limit.
    rotations_per_s: u32 = 1;
    /// Shadow mode: reuse of a spent token only raises an event, and revokes nothing. Default off.
    shadow: bool = false;
    /// A soft quota on the number of stored families. Creating a family beyond the quota still
    /// succeeds, but the response reports it. Default 0, which means no quota.
    families_max_soft: u64 = 0;
    /// The number of spent generations that a new family of opaque tokens remembers, so that it can
    /// detect their reuse. Default 4,096; from [`crate::limits::ANCESTORS_MIN`] to
    /// [`crate::limits::ANCESTORS_MAX`].
    ancestors_max: u32 = 4_096;
    /// Whether the default grace period is extended until the successor is first used. This applies
    /// to new families that don't specify their own grace. Default off.
    #[serde(default)]
    grace_until_used: bool = false;
}

/// The fields of a presented native refresh token, with a digest in place of its secret.
///
/// The node that received the request has verified the token's MAC before proposing the command, so
/// the MAC is not stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename = "PresentedToken")]
pub struct PresentedNativeToken {
    /// The id of the key that computed the token's MAC.
    pub kid: Kid,
    /// The token's family.
    pub family: FamilyId,
    /// The token's number within its family.
    pub generation: Generation,
    /// Digest of the token's secret.
    pub digest: SecretDigest,
}

/// A refresh token that a client has presented, either native or opaque.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename = "Presented")]
pub enum PresentedRefreshToken {
    /// A token in Jeton's own format, authenticated by a MAC that the cluster has computed.
    Native(PresentedNativeToken),
    /// A token that an authorization server minted, identified by the digest of its text.
    Opaque(SecretDigest),
}

impl From<PresentedNativeToken> for PresentedRefreshToken {
    #[inline]
    fn from(token: PresentedNativeToken) -> Self {
        Self::Native(token)
    }
}

/// Decides what happens when several callers rotate the same token within its grace period. The
/// first caller wins the race, and the others are the losers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Losers {
    /// Each later caller that rotates the same token receives the first caller's successor. That
    /// successor is recovered from the encrypted copy (seal) that the first caller stored.
    #[default]
    Replay,
    /// Each later caller that rotates the same token keeps the successor that it generated. The
    /// family accepts that successor as an alias of the first caller's successor. Allowed only for
    /// opaque tokens.
    Adopt,
}

/// The keys that a token is bound to (sender constraint).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Binding {
    /// JWK SHA-256 thumbprint of a DPoP key (RFC 9449 §6.1), base64url.
    pub jkt: Option<Arc<str>>,
    /// SHA-256 thumbprint of a client certificate (RFC 8705 §3.1), base64url.
    pub x5t_s256: Option<Arc<str>>,
}

/// Where a request came from, as reported by the authorization server. Only used in events, never
/// for a decision.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Origin {
    /// The device, if known.
    pub device: Option<DeviceId>,
    /// The IP address that the request came from, as text.
    pub ip: Option<Arc<str>>,
}

/// See [`Operation::CreateFamily`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "CreateFamily")]
pub struct CreateFamily {
    /// The family's id: 16 random bytes chosen by the caller.
    pub family: FamilyId,
    /// Digest of the first token's secret; for an opaque token, of its whole text.
    pub digest: SecretDigest,
    /// Whether the family uses opaque tokens, which the authorization server generates, instead of
    /// native tokens. This can't be changed later.
    pub opaque: bool,
    /// The user who granted the authorization.
    pub subject: SubjectId,
    /// The client that the family is issued to.
    pub client: ClientId,
    /// The device that the family is issued to.
    pub device: Option<DeviceId>,
    /// The DPoP key or client certificate that the family's tokens are bound to.
    pub binding: Binding,
    /// The IP address from which the family's first token was requested.
    pub ip: Option<Arc<str>>,
    /// Name-value pairs for the caller's own use, such as a region or a user agent. They must be
    /// sorted by name, without duplicate names.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// The caller's data, which the store does not interpret.
    pub payload: Bytes,
    /// Absolute lifetime; the tenant's maximum if `None`.
    pub lifetime: Option<DurationMs>,
    /// Idle lifetime; the tenant's default if `None`.
    pub idle: Option<DurationMs>,
    /// Grace window; the tenant's default if `None`.
    pub grace: Option<Grace>,
    /// The log position at which the caller checked the user's credentials. The family is not
    /// created if a matching bulk revocation (cutoff) has a later position.
    pub authenticated_at: Option<Position>,
    /// A limit on the subject's active families, which this creation enforces. `None` means no
    /// limit.
    pub cap: Option<FamilyCap>,
    /// The session that the family is bound to. Ending the session ends the family.
    pub session: Option<SessionId>,
    /// The grant that the family belongs to. Defaults to the grant of the authorization code in
    /// `code`.
    pub grant: Option<GrantId>,
    /// The family whose token was exchanged for the new family (RFC 8693). Ending the parent ends
    /// the new family.
    pub parent: Option<FamilyId>,
    /// The authorization code to consume atomically with the creation. If the code can't be
    /// consumed, no family is created. The consumed record refers to the new family, regardless of
    /// [`Consume::family`].
    pub code: Option<Box<Consume>>,
    /// If the family's first token is imported from another token store, the time at which that
    /// store issued the token. The family is not created if a matching revocation happened after
    /// that time.
    pub issued_at: Option<CallerMs>,
}

impl CreateFamily {
    /// Returns a command that creates a family of native tokens with the tenant's defaults. All
    /// optional fields are unset.
    #[must_use]
    pub fn new(
        family: FamilyId,
        digest: SecretDigest,
        subject: SubjectId,
        client: ClientId,
    ) -> Self {
        Self {
            family,
            digest,
            subject,
            client,
            opaque: false,
            device: None,
            binding: Binding::default(),
            ip: None,
            attributes: Vec::new(),
            payload: Bytes::new(),
            lifetime: None,
            idle: None,
            grace: None,
            authenticated_at: None,
            cap: None,
            session: None,
            code: None,
            grant: None,
            parent: None,
            issued_at: None,
        }
    }
}

/// A cap on active families, checked when a family is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FamilyCap {
    /// Maximum number of active families, including the new family: 1 to
    /// [`crate::limits::CAP_FAMILIES_MAX`].
    pub max: u32,
    /// Which families are counted.
    pub scope: CapScope,
    /// The action to take when the cap is reached.
    pub policy: CapPolicy,
}

/// Selects the families that count towards a cap. Families that were created without a cap count,
/// too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapScope {
    /// The cap counts all families that have the same subject as the new family.
    Subject,
    /// The cap counts the families that have the same subject and OAuth client as the new family.
    SubjectClient,
}

/// The action to take if a new family would exceed the cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapPolicy {
    /// The oldest families are revoked to make room, in the same atomic write that creates the new
    /// family.
    EvictOldest,
    /// The new family is refused.
    Deny,
}

/// See [`Operation::Rotate`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rotate {
    /// The presented token.
    pub token: PresentedRefreshToken,
    /// Digest of the successor's secret, minted by the caller.
    pub successor: SecretDigest,
    /// The successor token, which the caller has encrypted with a key derived from the presented
    /// token. If this field is empty, the store can't return this successor to other callers that
    /// present the same token.
    pub seal: Bytes,
    /// Decides which successor this caller receives if another caller has already rotated the
    /// token.
    pub losers: Losers,
    /// The client that presented the token.
    pub client: ClientId,
    /// The thumbprint of the DPoP key or TLS certificate that the OAuth client has proved to
    /// possess.
    pub binding: Binding,
    /// Where the request came from.
    pub origin: Origin,
}

/// See [`Operation::Touch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Touch")]
pub struct Touch {
    /// The token whose receipt the OAuth client confirms. It must be the family's newest token.
    pub token: PresentedRefreshToken,
    /// If set, the command reports a failed delivery instead of confirming one: `token` has been
    /// rotated, but its successor never reached the OAuth client.
    pub undelivered: bool,
    /// If set, the report of a failed delivery applies only if the request with this command's id
    /// has rotated `token`. Only a node sets this, for a rotation that it has failed to answer.
    pub only_own_rotation: bool,
}

impl Touch {
    /// Creates a caller's command.
    #[inline]
    #[must_use]
    pub fn new(token: PresentedRefreshToken, undelivered: bool) -> Self {
        Self { token, undelivered, only_own_rotation: false }
    }
}

/// See [`Operation::UpdateFamily`]. A field that is `None` does not change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpdateFamily {
    /// The family to change.
    pub family: FamilyId,
    /// The family's version as the caller last read it. The update is refused if the version has
    /// changed.
    pub version: u64,
    /// New attributes, which replace all old ones.
    pub attributes: Option<Vec<(Arc<str>, Arc<str>)>>,
    /// New payload, which replaces the old one.
    pub payload: Option<Bytes>,
    /// New grace window.
    pub grace: Option<Grace>,
}

/// See [`Operation::RevokeFamily`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "RevokeFamily")]
pub struct RevokeFamily {
    /// The family to revoke.
    pub family: FamilyId,
    /// A free-text reason, which is reported to callers that the revocation affects.
    pub reason: Option<Arc<str>>,
    /// Set if the caller has detected token reuse itself: the origin of the replaying request.
    pub reused_from: Option<Box<Origin>>,
}

/// See [`Operation::RevokeToken`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeToken {
    /// The presented token. An authentic spent token revokes the family, just as the current token
    /// does.
    pub token: PresentedRefreshToken,
    /// The calling client. Another client's token is refused (RFC 7009 §2.1).
    pub client: ClientId,
}

/// The arguments of [`Operation::RevokeAccessToken`]. A client may revoke only its own tokens (RFC
/// 7009 §2.1), but the store keeps no access tokens, and so can't look up a token's client.
/// Therefore the revocation applies only to a token that has both this `jti` *and* this client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeAccessToken {
    /// The token's `jti` claim.
    pub jti: Jti,
    /// The client that the token was issued to.
    pub client: ClientId,
    /// The token's `exp` claim; if `None`, the tenant's longest access token lifetime applies.
    pub expires_at: Option<CallerMs>,
}

/// See [`Operation::RequireReauthentication`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequireReauthentication {
    /// The user who must authenticate again.
    pub subject: SubjectId,
    /// A free-text reason, which is reported to callers that the revocation affects.
    pub reason: Option<Arc<str>>,
}

/// See [`Operation::SetClockBack`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetClockBack {
    /// The time to set the cluster's clock to. It must not be earlier than the time that the clock
    /// would show if it had not jumped.
    pub to: UnixMs,
}

/// See [`Operation::Sweep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// Maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}
