//! Levels, and the level that each operation needs.
//!
//! No match here has a wildcard arm: a new operation doesn't compile until it names its level.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use std::fmt;

use serde::{Deserialize, Serialize};

use super::admin::identity::Role;
use super::{Grace, Operation, Part};

/// A version of the stored data and commands. A release can read and apply all levels up to its
/// own.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Level(pub u32);

impl Level {
    /// The initial level. It applies to releases from before levels existed, and to any state that
    /// stores no level.
    pub const FIRST: Self = Self(0);
    /// The current level is itself stored, in a row of the state and in the markers of state files.
    pub const OF_LEVELS: Self = Self(1);
    /// Jumps of the cluster's clock are recorded, and can be undone.
    pub const OF_CLOCK: Self = Self(2);
    /// A grace window may last until the successor is used.
    pub const OF_AWAITED_USE: Self = Self(3);
    /// Caller identities, and the names in members' certificates, are stored.
    pub const OF_IDENTITIES: Self = Self(4);
    /// Records and families can belong to a grant, and a family can have a parent family. A
    /// consumed record may keep its value. Several stored structures gain fields.
    pub const OF_GRANTS: Self = Self(5);
    /// The progress of audit logs is stored.
    pub const OF_AUDIT: Self = Self(6);
    /// OAuth clients are stored, and subjects can be erased.
    pub const OF_OAUTH_CLIENTS: Self = Self(7);
    /// Revocations are sent to receivers: issuers, streams, status lists and signals.
    pub const OF_SIGNALS: Self = Self(8);
    /// Stored structures use an encoding that allows adding fields. A change to a record can be
    /// made conditional on the position at which the record was created.
    pub const OF_CREATED: Self = Self(9);
    /// Keys of the Redis protocol are stored, and identities may have the role `support`.
    pub const OF_KEYS: Self = Self(10);
    /// Status lists assign their indexes to tokens in a secret order. Streams may identify subjects
    /// in the `opaque` format.
    pub const OF_SHUFFLED_LISTS: Self = Self(11);
    /// A revoked login can no longer become active again. Before this level, that could happen
    /// through a later revocation, an interrupted erasure, or a session that had already expired.
    pub const OF_LASTING_REVOCATIONS: Self = Self(12);

    /// The level of release 0.3.0. Each feature of that release has an alias of this constant
    /// below. Code should use the feature's alias, and not this constant.
    pub const RELEASE_0_3: Self = Self(13);
    /// The work of commands and entries has a budget.
    pub const OF_BUDGETS: Self = Self::RELEASE_0_3;
    /// An imported token carries its time of issue. The revocation of an unknown token is stored,
    /// so that it still applies if the token is imported later.
    pub const OF_ISSUE_TIMES: Self = Self::RELEASE_0_3;
    /// Tenants can be deleted.
    pub const OF_TENANT_DELETION: Self = Self::RELEASE_0_3;
    /// Nodes may check tokens and sessions locally.
    pub const OF_LOCAL_CHECKS: Self = Self::RELEASE_0_3;
    /// Until a jump of the clock is confirmed, it doesn't cause revocations to expire, or cached
    /// replies and records to be discarded.
    pub const OF_DOUBTED_JUMPS: Self = Self::RELEASE_0_3;
    /// Rows record how their expiry was set, so that setting the clock back corrects exactly the
    /// expiry times that the jump has moved.
    pub const OF_EXACT_CLOCK_CORRECTION: Self = Self::RELEASE_0_3;
    /// Rows are indexed by their subject, and an erasure finds all of them through that index.
    pub const OF_SUBJECT_INDEX: Self = Self::RELEASE_0_3;
    /// Erasing a suspended subject doesn't lift the suspension.
    pub const OF_LASTING_SUSPENSIONS: Self = Self::RELEASE_0_3;
    /// If an authorization code is replayed before its family has been created, the creation is
    /// refused.
    pub const OF_REPLAYED_CODES: Self = Self::RELEASE_0_3;
    /// The revocation feed also reports the revocation of a login that had already ended
    /// indirectly, for example by a device cutoff. Clients' views may not have seen the indirect
    /// end.
    pub const OF_INDIRECT_ENDS: Self = Self::RELEASE_0_3;
    /// The rows of families have a shorter encoding.
    pub const OF_BRIEF_FAMILIES: Self = Self::RELEASE_0_3;
    /// A family remembers the request ids of all its recent rotations.
    pub const OF_ROTATION_TRAILS: Self = Self::RELEASE_0_3;
    /// A cutoff is in force as long as its row exists, and a tenant-wide cutoff is permanent.
    pub const OF_LASTING_CUTOFFS: Self = Self::RELEASE_0_3;
    /// When a cutoff is replaced by a later one, the earlier cutoff is kept in a separate row.
    pub const OF_REPLACED_CUTOFFS: Self = Self::RELEASE_0_3;
    /// A login can't be exempted from a revocation if an earlier cutoff already covers it, or if
    /// one of its ancestor families is revoked.
    pub const OF_STRICT_EXCEPTIONS: Self = Self::RELEASE_0_3;
    /// A record whose only root is a session ends with that session, even if the session ended
    /// indirectly.
    pub const OF_SESSION_ROOTS: Self = Self::RELEASE_0_3;
    /// Revocations still apply to an access token after the rows of its family or session have been
    /// removed.
    pub const OF_OUTLIVING_TOKENS: Self = Self::RELEASE_0_3;
    /// Restoring a backup can invalidate the records of a tenant.
    pub const OF_RESTORED_RECORDS: Self = Self::RELEASE_0_3;
    /// Large Redis collections are stored in pages, and can be scanned and combined.
    pub const OF_PAGED_COLLECTIONS: Self = Self::RELEASE_0_3;
    /// The fields of a Redis hash can expire.
    pub const OF_FIELD_LIFETIMES: Self = Self::RELEASE_0_3;
    /// Redis keys may have long names.
    pub const OF_LONG_KEY_NAMES: Self = Self::RELEASE_0_3;
    /// Redis messages are published through the log, and the sweep visits expired keys soon enough
    /// to report them.
    pub const OF_PUBLISH: Self = Self::RELEASE_0_3;
    /// Lua scripts are stored in a database of their own.
    pub const OF_STORED_SCRIPTS: Self = Self::RELEASE_0_3;
    /// The state machine uses owner rules to determine the subject that owns a Redis key, and
    /// remembers which Redis sessions have ended.
    pub const OF_OWNER_RULES: Self = Self::RELEASE_0_3;
    /// A stream records whether its receiver has changed the URL to which events are delivered.
    pub const OF_REDIRECTED_STREAMS: Self = Self::RELEASE_0_3;
    /// Members serve the reports that the console displays.
    pub const OF_MEMBER_REPORTS: Self = Self::RELEASE_0_3;

    /// The level of release 0.4.0. Each rule or kind of row that is new in that release has an
    /// alias of this constant below.
    pub const RELEASE_0_4: Self = Self(14);
    /// A new tenant can reuse the name of a deleted tenant. A cutoff keeps the deleted tenant's
    /// tokens revoked.
    pub const OF_REUSED_TENANT_NAMES: Self = Self::RELEASE_0_4;
    /// The revocation feed also reports logins that are revoked through their device, an ancestor
    /// family or the tenant. The feed is retained for receivers that are offline.
    pub const OF_COMPLETE_FEED: Self = Self::RELEASE_0_4;
    /// A predicate also prevents the creation of a matching family from an authorization code that
    /// is older than the predicate.
    pub const OF_PREDICATES_ON_CODES: Self = Self::RELEASE_0_4;
    /// All users can be logged out, and a kind of records can declare whether it holds logins.
    pub const OF_LOGIN_KINDS: Self = Self::RELEASE_0_4;
    /// A suspension doesn't prevent a transaction from storing a tombstone record.
    pub const OF_SUSPENDED_TOMBSTONES: Self = Self::RELEASE_0_4;
    /// After an app has logged out a Redis session, or the session has expired, further writes to
    /// its key can be blocked.
    pub const OF_CLOSED_NAMES: Self = Self::RELEASE_0_4;
    /// `JETON.ADOPT` can register a Redis session that began in another store, or before owner
    /// rules were configured.
    pub const OF_ADOPTED_KEYS: Self = Self::RELEASE_0_4;
    /// Every Redis command that deletes keys also deletes a session's key while a suspension hides
    /// it, so that the session doesn't reappear when the suspension is lifted.
    pub const OF_HIDDEN_KEY_DELETION: Self = Self::RELEASE_0_4;
    /// A single-use proof (`SeenOnce`) can carry its time of issue. A cluster that was restored
    /// from a backup uses that time to recognize proofs that were issued after the restore.
    pub const OF_PROOF_TIMES: Self = Self::RELEASE_0_4;
    /// Access tokens that were issued before the cluster was formed are denied.
    pub const OF_FORMING_TIME: Self = Self::RELEASE_0_4;
    /// Revoked `jti`s, the ids of used proofs, and the revocation feed survive a forward jump of
    /// the clock, provided that the jump is undone within a day.
    pub const OF_LATE_CLOCK_CORRECTION: Self = Self::RELEASE_0_4;
    /// Outages and suspensions are recorded, and their duration doesn't count towards a token's
    /// grace period.
    pub const OF_INTERRUPTED_GRACE: Self = Self::RELEASE_0_4;
    /// A tenant's default grace may last until the successor is used.
    pub const OF_DEFAULT_AWAITED_USE: Self = Self::RELEASE_0_4;
    /// A revocation by IP address also matches addresses that were stored with a port number.
    pub const OF_IGNORED_PORTS: Self = Self::RELEASE_0_4;

    /// The highest level that this release supports.
    pub const KNOWN: Self = Self::RELEASE_0_4;

    /// Checks whether a release that supports levels up to `known` can work in a cluster at this
    /// level.
    ///
    /// # Errors
    /// Returns [`UnsupportedLevel`] if this level is higher than `known`.
    #[inline]
    pub fn check_supported(self, known: Self) -> Result<(), UnsupportedLevel> {
        if self > known { Err(UnsupportedLevel { in_force: self, known }) } else { Ok(()) }
    }
}

impl Operation {
    /// Returns the lowest level that supports this operation. Newer fields may need a higher level:
    /// see `jeton_core::codec::CommandRequirements`.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::SetClockBack(_) => Level::OF_CLOCK,
            Self::SetIdentity(identity) if identity.grants(Role::Support) => Level::OF_KEYS,
            Self::SetIdentity(_) | Self::NameMember(_) => Level::OF_IDENTITIES,
            Self::NoteAudit(_) => Level::OF_AUDIT,
            Self::SetOauthClient(_) | Self::EraseSubject(_) => Level::OF_OAUTH_CLIENTS,
            Self::SetIssuer(_)
            | Self::SetStream(_)
            | Self::AcknowledgeEvents(_)
            | Self::TrackAccessToken(_)
            | Self::SendSignal(_) => Level::OF_SIGNALS,
            Self::UpdateRecord(_) | Self::RevokeGrant(_) => Level::OF_GRANTS,
            Self::DeleteTenant(_) => Level::OF_TENANT_DELETION,
            Self::SetLocalChecks(_) => Level::OF_LOCAL_CHECKS,
            Self::RunKeys(run) => run.level(),
            Self::CreateFamily(create) => level_for_grace(create.grace),
            Self::UpdateFamily(update) => level_for_grace(update.grace),
            Self::PutRecord(put) => level_for_value(&put.value),
            Self::Transact(transaction) => {
                transaction.parts().map(Part::level).max().unwrap_or_default()
            }
            Self::CreateTenant(_)
            | Self::SetTenant(_)
            | Self::RotateTenantKey(_)
            | Self::MarkKeyCompromised(_)
            | Self::Rotate(_)
            | Self::Touch(_)
            | Self::RevokeFamily(_)
            | Self::RevokeToken(_)
            | Self::RevokeWhere(_)
            | Self::Sweep(_)
            | Self::DigestAt
            | Self::RequireReauthentication(_)
            | Self::Acquire(_)
            | Self::Renew(_)
            | Self::Release(_)
            | Self::Publish(_)
            | Self::Withdraw(_)
            | Self::ExpireLeases(_)
            | Self::CreateSession(_)
            | Self::TouchSession(_)
            | Self::EndSession(_)
            | Self::Suspend(_)
            | Self::Resume(_)
            | Self::SetRecordKind(_)
            | Self::LookUpRecord(_)
            | Self::DeleteRecord(_)
            | Self::DeleteRecords(_)
            | Self::CollectExpired(_)
            | Self::Consume(_)
            | Self::SeenOnce(_)
            | Self::RevokeAccessToken(_)
            | Self::SweepRevocation(_)
            | Self::RaiseLevel(_) => Level::FIRST,
        }
    }
}

impl Part {
    /// Returns the lowest level that supports this part of a transaction.
    fn level(&self) -> Level {
        match self {
            Self::UpdateRecord(_) => Level::OF_GRANTS,
            Self::CreateFamily(create) => level_for_grace(create.grace),
            Self::UpdateFamily(update) => level_for_grace(update.grace),
            Self::PutRecord(put) => level_for_value(&put.value),
            Self::DeleteRecord(_)
            | Self::DeleteRecords(_)
            | Self::Consume(_)
            | Self::SeenOnce(_)
            | Self::Rotate(_)
            | Self::Touch(_)
            | Self::RevokeFamily(_)
            | Self::CreateSession(_)
            | Self::TouchSession(_)
            | Self::EndSession(_) => Level::FIRST,
        }
    }
}

fn level_for_grace(grace: Option<Grace>) -> Level {
    if grace.is_some_and(Grace::is_until_used) { Level::OF_AWAITED_USE } else { Level::FIRST }
}

/// Returns the level that a record value of this size needs. Releases before [`Level::OF_GRANTS`]
/// refuse values above 64 KiB.
fn level_for_value(value: &[u8]) -> Level {
    if value.len() > 64 * 1024 { Level::OF_GRANTS } else { Level::FIRST }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster uses features that this release doesn't support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "level {in_force} is in force in this cluster, and this release knows levels up to {known}: \
     start the release that the other members run, or a later one. The data is intact"
)]
pub struct UnsupportedLevel {
    /// The cluster's current level.
    pub in_force: Level,
    /// The highest level that this release supports.
    pub known: Level,
}
