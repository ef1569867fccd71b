//! The commands of the state machine. Every write of the system is a [`Command`] in an [`Entry`].
//!
//! Append new variants, never insert them: bincode numbers them, and golden files pin their bytes.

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
pub mod ending;
mod grace;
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
    ClientId, DeviceId, DurationMs, FamilyId, Generation, GrantId, Jti, Kid, Position, RequestId,
    SecretDigest, SessionId, SubjectId, TenantId, UnixMs,
};
use crate::limits::BATCH_COMMANDS_MAX;

pub use access::TrackAccessToken;
pub use admin::audit::NoteAudit;
pub use admin::identity::SetIdentity;
pub use admin::local_checks::SetLocalChecks;
pub use admin::member_name::NameMember;
pub use admin::oauth_client::SetOauthClient;
pub use check::{Violation, attributes};
pub use ending::Ending;
pub use grace::Grace;
use level::Level;
pub use lock::{Acquire, LeaseName, Publish, Release, Renew, Withdraw};
pub use personal_data::{DeleteTenant, EraseSubject};
pub use record::{
    AttemptLimits, CollectExpired, Consume, DeleteRecord, DeleteRecords, LookUpRecord, OnExpiry,
    Precondition, PutRecord, PutWhen, RecordKey, RecordKindSettings, RecordName, RecordRoots,
    SeenOnce, SetRecordKind, UpdateRecord,
};
pub use redis::{
    Aggregate, AnyCommand, ChannelMessage, Combination, EndChange, EndWhen, FieldCommand,
    HashCommand, ListCommand, MemberScan, NewEnd, OwnerRule, OwnerRuleError, RedisCommand,
    RedisCommandSpec, RedisError, RedisKeyGuard, RunKeys, ScoreWhen, SetAnswer, SetCommand,
    SetText, SetWhen, SortedCombination, SortedCommand, SortedRange, SortedSpan, TextCommand,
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
pub struct Entry {
    /// Median of the wall clocks that a majority of voters reported to the leader.
    pub stamp: UnixMs,
    /// Milliseconds on the leader's monotonic clock since its own previous entry; 0 after a change
    /// of leader. This advances lease time.
    pub lease_advance: DurationMs,
    /// The commands, at most [`BATCH_COMMANDS_MAX`].
    #[serde(deserialize_with = "deserialize_commands")]
    pub commands: Vec<Arc<Command>>,
}

/// Deserializes the commands, checking their count before allocating, because an encoded command
/// can be as small as one byte.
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
                commands.push(command);
            }
            Ok(commands)
        }
    }
    from.deserialize_seq(CommandsVisitor)
}

/// One mutation: the tenant, the request's id and age, and the operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The tenant that the command changes; `None` for maintenance.
    pub tenant: Option<TenantId>,
    /// The request's age and its id, which every retry repeats; `None` for maintenance.
    pub request: Option<RequestName>,
    /// The operation to perform.
    pub operation: Operation,
}

impl Command {
    /// Adds the time that a node held the command to its age.
    #[inline]
    pub fn add_age(&mut self, elapsed: DurationMs) {
        if let Some(request) = &mut self.request {
            request.age = DurationMs(request.age.0.saturating_add(elapsed.0));
        }
    }
}

/// The id of a mutation and its age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestName {
    /// 16 random bytes chosen by the caller.
    pub id: RequestId,
    /// Time since the first attempt, by monotonic clocks: the client's, plus the time on every node
    /// that held the request.
    pub age: DurationMs,
}

/// The operation of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Operation")]
pub enum Operation {
    /// Creates a tenant with its first key.
    CreateTenant(CreateTenant),
    /// Changes the named settings of a tenant.
    SetTenant(SetTenant),
    /// Creates a new key. Old ones still verify tokens.
    RotateTenantKey(RotateTenantKey),
    /// Marks a key as compromised: replayed tokens with this key no longer revoke families.
    MarkKeyCompromised(MarkKeyCompromised),
    /// Starts a family of refresh tokens.
    CreateFamily(Box<CreateFamily>),
    /// Exchanges the head of a family for its successor.
    Rotate(Box<Rotate>),
    /// Confirms that the client received the presented token, without rotating it.
    Touch(Touch),
    /// Changes a family's attributes, payload or grace if its version is still `version`.
    UpdateFamily(Box<UpdateFamily>),
    /// Revokes one family.
    RevokeFamily(RevokeFamily),
    /// Revokes the family of a presented refresh token (RFC 7009).
    RevokeToken(RevokeToken),
    /// Revokes everything that matches, with one row.
    RevokeWhere(Box<RevokeWhere>),
    /// Reclaims rows that no reply depends on any more. Callers see no change.
    Sweep(Sweep),
    /// Makes every replica remember its digest at this position.
    DigestAt,
    /// Revokes everything that was created from an earlier authentication of a subject.
    RequireReauthentication(RequireReauthentication),
    /// Acquires a lock, or queues for it.
    Acquire(Acquire),
    /// Extends leases, counted from now.
    Renew(Renew),
    /// Releases a lock.
    Release(Release),
    /// Publishes the result of a single flight to all waiters.
    Publish(Publish),
    /// Cancels an [`Operation::Acquire`]: removes its place in the queue, or releases its lock.
    Withdraw(Withdraw),
    /// Ends the leases and waits whose lease time has run out.
    ExpireLeases(Sweep),
    /// Starts a single sign-on session.
    CreateSession(Box<CreateSession>),
    /// Restarts a session's idle lifetime, and may change its attributes and payload.
    TouchSession(Box<TouchSession>),
    /// Ends a session, revokes all families that are bound to it, and returns the clients to
    /// notify.
    EndSession(EndSession),
    /// Suspends a root.
    Suspend(Suspend),
    /// Ends a suspension.
    Resume(Resume),
    /// Changes the settings of a record kind.
    SetRecordKind(SetRecordKind),
    /// Creates or replaces a record.
    PutRecord(Box<PutRecord>),
    /// Looks up a record of a kind that counts misses.
    LookUpRecord(LookUpRecord),
    /// Deletes a record. The store still remembers whether it was consumed.
    DeleteRecord(DeleteRecord),
    /// Deletes all records with an index key, with one row.
    DeleteRecords(DeleteRecords),
    /// Deletes expired records that were retained by [`OnExpiry::Keep`].
    CollectExpired(CollectExpired),
    /// Returns a record's value, exactly once.
    Consume(Box<Consume>),
    /// Reports whether a proof was seen before.
    SeenOnce(SeenOnce),
    /// Revokes an access token by its `jti` (RFC 7009).
    RevokeAccessToken(RevokeAccessToken),
    /// Performs several operations if all comparisons hold: either all of them or none.
    Transact(Box<Transact>),
    /// Marks the rows that a predicate matches as revoked. Callers see no change.
    SweepRevocation(SweepRevocation),
    /// Puts a level in force that every member supports.
    RaiseLevel(Level),
    /// Undoes the last jump of the clock.
    SetClockBack(SetClockBack),
    /// Defines an identity that may call the store, and its permissions.
    SetIdentity(Box<SetIdentity>),
    /// Saves the name in a member's certificate.
    NameMember(NameMember),
    /// Changes the named fields of a record and leaves all others unchanged.
    UpdateRecord(Box<UpdateRecord>),
    /// Revokes everything that belongs to a grant, and what is created later from its older
    /// records.
    RevokeGrant(RevokeGrant),
    /// Saves the progress of a node's audit log.
    NoteAudit(NoteAudit),
    /// Defines an OAuth client and its permissions.
    SetOauthClient(Box<SetOauthClient>),
    /// Revokes everything that belongs to a subject, and removes some of its rows.
    EraseSubject(Box<EraseSubject>),
    /// Sets the issuer that signs for a tenant, and its keys.
    SetIssuer(Box<SetIssuer>),
    /// Configures a receiver of a tenant's revocation events, and the delivery method.
    SetStream(Box<SetStream>),
    /// Saves the delivery progress of a stream.
    AcknowledgeEvents(Box<AcknowledgeEvents>),
    /// Assigns an access token an index in a status list.
    TrackAccessToken(Box<TrackAccessToken>),
    /// Sends an event that is not a revocation to all receivers.
    SendSignal(Box<Signal>),
    /// Runs commands of the Redis protocol on keys.
    RunKeys(Box<RunKeys>),
    /// Deletes a tenant permanently, and removes a batch of its rows.
    DeleteTenant(DeleteTenant),
    /// Configures which checks nodes serve from their local state.
    SetLocalChecks(SetLocalChecks),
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
    /// Limits and defaults.
    pub settings: TenantSettings,
    /// 32 random bytes for the first key, drawn by the node that received the request.
    pub key: KeyMaterial,
    /// Whether the name may be that of a deleted tenant.
    pub reuse_name: bool,
}

/// See [`Operation::SetTenant`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetTenant {
    /// The settings to change. All others keep the value that they have when the command is
    /// applied. So a retry is the same request, even if other callers changed settings meanwhile.
    pub changes: SettingsChange,
    /// The version that the settings must still have, if given.
    pub version: Option<u64>,
}

/// See [`Operation::RotateTenantKey`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RotateTenantKey {
    /// 32 random bytes.
    pub key: KeyMaterial,
}

/// See [`Operation::MarkKeyCompromised`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkKeyCompromised {
    /// The key to mark.
    pub kid: Kid,
}

/// Random bytes for a tenant's key. They can't be printed, and are erased from memory when dropped.
#[derive(Clone, PartialEq, Eq, Deserialize, zeroize::ZeroizeOnDrop)]
pub struct KeyMaterial(pub [u8; 32]);

impl_redacted!(KeyMaterial);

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
            pub fn over(&self, base: &TenantSettings) -> TenantSettings {
                TenantSettings { $($setting: self.$setting.unwrap_or(base.$setting),)* }
            }
        }
    };
}

settings! {
    /// Grace of families that set none. Default 30 s, at most [`crate::limits::GRACE_MAX`].
    grace_default: DurationMs = DurationMs::from_secs(30);
    /// Longest absolute lifetime of a family; also its default. Default 400 days.
    family_lifetime_max: DurationMs = crate::limits::FAMILY_LIFETIME_MAX;
    /// Idle lifetime of families that set none. Default 30 days.
    idle_default: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);
    /// Longest lifetime of the access tokens that this tenant issues. Default 24 h.
    access_ttl_max: DurationMs = DurationMs::from_secs(24 * 60 * 60);
    /// How many rotations of one family are allowed at once. Default 16, at least 1.
    rotation_burst: u32 = 16;
    /// How many rotations of one family are allowed per second in the long run. Default 1; 0 means
    /// no limit.
    rotations_per_s: u32 = 1;
    /// Shadow mode: reuse of a spent token only raises an event, and revokes nothing. Default off.
    shadow: bool = false;
    /// Soft quota of family rows: creations beyond it succeed, and report it. Default 0: none.
    families_max_soft: u64 = 0;
    /// How many generations behind the head a new family of opaque tokens remembers. Default 4,096;
    /// [`crate::limits::ANCESTORS_MIN`] to [`crate::limits::ANCESTORS_MAX`].
    ancestors_max: u32 = 4_096;
    /// Whether the grace of new families that set none also lasts until the successor is first
    /// used. Default off.
    #[serde(default)]
    grace_until_used: bool = false;
}

/// A native token as the store sees it: everything except for the secret.
///
/// The node that received the request verified the mac before it proposed the command. The mac is
/// not part of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PresentedToken {
    /// The id of the key that computed the token's MAC.
    pub kid: Kid,
    /// The token's family.
    pub family: FamilyId,
    /// The token's number within its family.
    pub generation: Generation,
    /// Digest of the token's secret.
    pub digest: SecretDigest,
}

/// A presented token of either kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Presented {
    /// A token with a mac from the cluster.
    Native(PresentedToken),
    /// A token that an authorization server minted, identified by the digest of its text.
    Opaque(SecretDigest),
}

impl From<PresentedToken> for Presented {
    #[inline]
    fn from(token: PresentedToken) -> Self {
        Self::Native(token)
    }
}

/// The successor returned to callers that lose a race to rotate a token, within the grace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Losers {
    /// The losers receive the winner's successor, from its seal.
    #[default]
    Replay,
    /// The successors that the losers minted become aliases of the winner's. Only for opaque
    /// tokens.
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
    /// The address, as text.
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
    /// Whether the authorization server mints its tokens; if not, they are native. This never
    /// changes.
    pub opaque: bool,
    /// The user who granted the authorization.
    pub subject: SubjectId,
    /// The client that the family is issued to.
    pub client: ClientId,
    /// The device that the family is issued to.
    pub device: Option<DeviceId>,
    /// The keys that its tokens are bound to.
    pub binding: Binding,
    /// The IP address of the first request.
    pub ip: Option<Arc<str>>,
    /// For the caller's own use: region, user agent, … Sorted by name, names unique.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// The caller's data, which the store does not interpret.
    pub payload: Bytes,
    /// Absolute lifetime; the tenant's maximum if `None`.
    pub lifetime: Option<DurationMs>,
    /// Idle lifetime; the tenant's default if `None`.
    pub idle: Option<DurationMs>,
    /// Grace window; the tenant's default if `None`.
    pub grace: Option<Grace>,
    /// The position that the caller read when it checked the user's credentials. If a cutoff since
    /// then applies to the family, the creation is refused.
    pub authenticated_at: Option<Position>,
    /// How many families may be active at once; `None`: no cap.
    pub cap: Option<FamilyCap>,
    /// The session that the family is bound to. Ending the session ends the family.
    pub session: Option<SessionId>,
    /// The grant that the family belongs to. Defaults to the code's grant.
    pub grant: Option<GrantId>,
    /// The family whose token was exchanged for the new family (RFC 8693). Ending the parent ends
    /// the new family.
    pub parent: Option<FamilyId>,
    /// The code that it is created from. The command consumes it, or creates no family. The code's
    /// record then names this family, even if [`Consume::family`] names another one.
    pub code: Option<Box<Consume>>,
    /// When another store issued the first token. If a revocation since then applies to the family,
    /// the creation is refused.
    pub issued_at: Option<UnixMs>,
}

impl CreateFamily {
    /// A family of native tokens with no optional fields and the tenant's defaults.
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

/// Which families a cap counts, even if they were created without a cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapScope {
    /// All families of the new family's subject.
    Subject,
    /// The families of the new family's subject and client.
    SubjectClient,
}

/// The action to take if a new family would exceed the cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CapPolicy {
    /// The oldest families are revoked, atomically with the creation.
    EvictOldest,
    /// The new family is refused.
    Deny,
}

/// See [`Operation::Rotate`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rotate {
    /// The presented token.
    pub token: Presented,
    /// Digest of the successor's secret, minted by the caller.
    pub successor: SecretDigest,
    /// The successor, sealed by the caller under a key derived from the presented token. If it is
    /// empty, no other caller can receive this successor.
    pub seal: Bytes,
    /// What the caller receives if another caller has already rotated the token.
    pub losers: Losers,
    /// The client that presented the token.
    pub client: ClientId,
    /// The keys that the client proved to hold.
    pub binding: Binding,
    /// Where the request came from.
    pub origin: Origin,
}

/// See [`Operation::Touch`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Touch {
    /// The presented token. Only the head can be confirmed.
    pub token: Presented,
}

/// See [`Operation::UpdateFamily`]. A field that is `None` does not change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpdateFamily {
    /// The family to change.
    pub family: FamilyId,
    /// The version that the caller read.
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
pub struct RevokeFamily {
    /// The family to revoke.
    pub family: FamilyId,
    /// Reported to callers that the revocation affects; free text.
    pub reason: Option<Arc<str>>,
}

/// See [`Operation::RevokeToken`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeToken {
    /// The presented token. Any authenticated ancestor revokes the family just like the head.
    pub token: Presented,
    /// The calling client. Another client's token is refused (RFC 7009 §2.1).
    pub client: ClientId,
}

/// See [`Operation::RevokeAccessToken`]. The store does not keep access tokens, so it can't find
/// out which client owns one. The denial applies only to the token with this `jti` *and* client
/// (RFC 7009 §2.1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeAccessToken {
    /// The token's `jti` claim.
    pub jti: Jti,
    /// The client that the token was issued to.
    pub client: ClientId,
    /// The token's `exp` claim; if `None`, the tenant's longest access token lifetime applies.
    pub expires_at: Option<UnixMs>,
}

/// See [`Operation::RequireReauthentication`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequireReauthentication {
    /// The user who must authenticate again.
    pub subject: SubjectId,
    /// Reported to callers that the revocation affects; free text.
    pub reason: Option<Arc<str>>,
}

/// See [`Operation::SetClockBack`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetClockBack {
    /// The time to set the clock to. It can't be earlier than the time without the jump.
    pub to: UnixMs,
}

/// See [`Operation::Sweep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// Maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}
