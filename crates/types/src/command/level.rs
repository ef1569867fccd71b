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
    /// The level of releases without levels, and of a state that has no row for the level.
    pub const FIRST: Self = Self(0);
    /// The level is stored in a row of the state, and in markers.
    pub const OF_LEVELS: Self = Self(1);
    /// Jumps of the clock are saved, and can be undone.
    pub const OF_CLOCK: Self = Self(2);
    /// A grace window may last until the successor is used.
    pub const OF_AWAITED_USE: Self = Self(3);
    /// Identities and the names of members are stored.
    pub const OF_IDENTITIES: Self = Self(4);
    /// Records and families can belong to grants, and families to each other. A consumed record may
    /// keep its value. Some structures have more fields.
    pub const OF_GRANTS: Self = Self(5);
    /// The progress of audit logs is stored.
    pub const OF_AUDIT: Self = Self(6);
    /// OAuth clients are stored, and subjects can be erased.
    pub const OF_OAUTH_CLIENTS: Self = Self(7);
    /// Revocations are sent to receivers: issuers, streams, status lists and signals.
    pub const OF_SIGNALS: Self = Self(8);
    /// Stored structures can grow. Changes to a record may name the position of its creation.
    pub const OF_CREATED: Self = Self(9);
    /// Keys of the Redis protocol are stored, and identities may have the role `support`.
    pub const OF_KEYS: Self = Self(10);
    /// Status lists show their tokens in a secret order. Streams may name subjects as `opaque`.
    pub const OF_SHUFFLED_LISTS: Self = Self(11);
    /// Revoked logins stay revoked despite a later revocation, an interrupted erasure, or a session
    /// that had already expired.
    pub const OF_LASTING_REVOCATIONS: Self = Self(12);

    /// The level of release 0.3.0. Its rules follow; code names the rule, not the release.
    pub const RELEASE_0_3: Self = Self(13);
    /// The work of commands and entries has a budget.
    pub const OF_BUDGETS: Self = Self::RELEASE_0_3;
    /// An imported token has a time of issue, and a revocation of an unknown token is remembered
    /// for its import.
    pub const OF_ISSUE_TIMES: Self = Self::RELEASE_0_3;
    /// Tenants can be deleted.
    pub const OF_TENANT_DELETION: Self = Self::RELEASE_0_3;
    /// Nodes may check tokens and sessions locally.
    pub const OF_LOCAL_CHECKS: Self = Self::RELEASE_0_3;
    /// An unconfirmed clock jump expires no revocation, and discards no cached reply or record.
    pub const OF_DOUBTED_JUMPS: Self = Self::RELEASE_0_3;
    /// Rows record how their expiry was set, so that setting the clock back corrects exactly the
    /// expiry times that the jump has moved.
    pub const OF_EXACT_CLOCK_CORRECTION: Self = Self::RELEASE_0_3;
    /// Rows are indexed by their subject, and an erasure finds all of them through that index.
    pub const OF_SUBJECT_INDEX: Self = Self::RELEASE_0_3;
    /// An erased subject stays suspended.
    pub const OF_LASTING_SUSPENSIONS: Self = Self::RELEASE_0_3;
    /// A code that was replayed prevents the creation of its family.
    pub const OF_REPLAYED_CODES: Self = Self::RELEASE_0_3;
    /// The feed reports the revocation of a login that had already ended in a way that views can't
    /// see.
    pub const OF_INDIRECT_ENDS: Self = Self::RELEASE_0_3;
    /// The rows of families have a shorter encoding.
    pub const OF_BRIEF_FAMILIES: Self = Self::RELEASE_0_3;
    /// A family remembers the request ids of all its recent rotations.
    pub const OF_ROTATION_TRAILS: Self = Self::RELEASE_0_3;
    /// A cutoff is in force as long as its row exists, and a tenant-wide cutoff is permanent.
    pub const OF_LASTING_CUTOFFS: Self = Self::RELEASE_0_3;
    /// A cutoff is saved when a later one replaces it.
    pub const OF_REPLACED_CUTOFFS: Self = Self::RELEASE_0_3;
    /// An exception from a revocation spares nothing that has ended by an earlier cutoff or with
    /// its ancestor.
    pub const OF_STRICT_EXCEPTIONS: Self = Self::RELEASE_0_3;
    /// A record that names only a session ends with that session, whatever has ended it.
    pub const OF_SESSION_ROOTS: Self = Self::RELEASE_0_3;
    /// Revocations reach access tokens that outlive the rows of their login.
    pub const OF_OUTLIVING_TOKENS: Self = Self::RELEASE_0_3;
    /// A restore can end the records of a tenant.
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
    /// The state machine finds the owners of Redis keys by rules, and remembers ended sessions.
    pub const OF_OWNER_RULES: Self = Self::RELEASE_0_3;
    /// A stream records that its receiver has changed the address of delivery.
    pub const OF_REDIRECTED_STREAMS: Self = Self::RELEASE_0_3;
    /// Members serve the reports that the console displays.
    pub const OF_MEMBER_REPORTS: Self = Self::RELEASE_0_3;

    /// The level of release 0.4.0. All rules and rows that are new in that release share it, and
    /// each gets a constant of its own below this one.
    pub const RELEASE_0_4: Self = Self(14);
    /// The name of a deleted tenant can be used again, behind a cutoff.
    pub const OF_REUSED_TENANT_NAMES: Self = Self::RELEASE_0_4;
    /// The feed reports the logins that end with a device, an ancestor or the tenant, and is
    /// retained for offline receivers.
    pub const OF_COMPLETE_FEED: Self = Self::RELEASE_0_4;
    /// A predicate also refuses a matching family that is created from an older code.
    pub const OF_PREDICATES_ON_CODES: Self = Self::RELEASE_0_4;
    /// All users can be logged out, and a kind of records can declare whether it holds logins.
    pub const OF_LOGIN_KINDS: Self = Self::RELEASE_0_4;
    /// A transaction can store a tombstone during a suspension.
    pub const OF_SUSPENDED_TOMBSTONES: Self = Self::RELEASE_0_4;
    /// An app's own logout or an expiry can block further writes to a Redis session's key.
    pub const OF_CLOSED_NAMES: Self = Self::RELEASE_0_4;
    /// Redis sessions that began elsewhere or earlier can be adopted.
    pub const OF_ADOPTED_KEYS: Self = Self::RELEASE_0_4;
    /// Every Redis command that deletes also ends a session that a suspension hides.
    pub const OF_HIDDEN_KEY_DELETION: Self = Self::RELEASE_0_4;
    /// A proof has a time of issue, by which a restored cluster knows that it is new.
    pub const OF_PROOF_TIMES: Self = Self::RELEASE_0_4;
    /// Access tokens that were issued before the cluster was formed are denied.
    pub const OF_FORMING_TIME: Self = Self::RELEASE_0_4;
    /// Denials, proofs and the feed outlast a jump of the clock that is undone within a day.
    pub const OF_LATE_CLOCK_CORRECTION: Self = Self::RELEASE_0_4;
    /// Outages and suspensions are recorded, and don't count against a grace.
    pub const OF_INTERRUPTED_GRACE: Self = Self::RELEASE_0_4;
    /// A tenant's default grace may last until the successor is used.
    pub const OF_DEFAULT_AWAITED_USE: Self = Self::RELEASE_0_4;
    /// A revocation by address also matches addresses that were stored with a port.
    pub const OF_IGNORED_PORTS: Self = Self::RELEASE_0_4;

    /// The highest level that this release supports.
    pub const KNOWN: Self = Self::RELEASE_0_4;

    /// Checks whether a release that supports levels up to `known` can work in a cluster at this
    /// level.
    ///
    /// # Errors
    /// [`UnsupportedLevel`] if it can't.
    #[inline]
    pub fn check_supported(self, known: Self) -> Result<(), UnsupportedLevel> {
        if self > known { Err(UnsupportedLevel { in_force: self, known }) } else { Ok(()) }
    }
}

impl Operation {
    /// Returns the lowest level that supports this operation. Newer fields may need a higher level:
    /// see `jeton_core::codec::Needs`.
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

/// Returns the level that a record value needs. Earlier releases refuse values above 64 KiB.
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
     start the release that the other members run, or a later one. The data is whole"
)]
pub struct UnsupportedLevel {
    /// The level in force.
    pub in_force: Level,
    /// The highest level that this release supports.
    pub known: Level,
}
