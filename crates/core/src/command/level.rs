//! Levels, and the level that each operation needs.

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
    /// Nothing that was revoked becomes active again by a later revocation, by an interrupted
    /// erasure, or since its session had expired before.
    pub const OF_LASTING_REVOCATIONS: Self = Self(12);
    /// The work of commands and entries has a budget. All rules and rows that are new in release
    /// 0.3 share this level.
    pub const OF_BUDGETS: Self = Self(13);
    /// The highest level that this release supports.
    pub const KNOWN: Self = Self::OF_BUDGETS;

    /// Checks whether a release that supports levels up to `known` can work in a cluster at this
    /// level.
    ///
    /// # Errors
    /// [`BeyondLevel`] if it can't.
    pub fn admit(self, known: Self) -> Result<(), BeyondLevel> {
        if self > known { Err(BeyondLevel { in_force: self, known }) } else { Ok(()) }
    }
}

impl Operation {
    /// The first level with this operation. Newer fields may need a higher one: see
    /// [`crate::codec::Needs`].
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::SetClockBack(_) => Level::OF_CLOCK,
            Self::SetIdentity(it) if it.grants(Role::Support) => Level::OF_KEYS,
            Self::SetIdentity(_) | Self::NameMember(_) => Level::OF_IDENTITIES,
            Self::NoteAudit(_) => Level::OF_AUDIT,
            Self::SetOauthClient(_) | Self::EraseSubject(_) => Level::OF_OAUTH_CLIENTS,
            Self::SetIssuer(_)
            | Self::SetStream(_)
            | Self::AcknowledgeEvents(_)
            | Self::TrackAccessToken(_)
            | Self::SendSignal(_) => Level::OF_SIGNALS,
            Self::UpdateRecord(_) | Self::RevokeGrant(_) => Level::OF_GRANTS,
            Self::DeleteTenant(_) | Self::SetLocalChecks(_) => Level::OF_BUDGETS,
            Self::RunKeys(it) => it.level(),
            Self::CreateFamily(it) => of_grace(it.grace),
            Self::UpdateFamily(it) => of_grace(it.grace),
            Self::PutRecord(it) => of_value(&it.value),
            Self::Transact(it) => it.parts().map(Part::level).max().unwrap_or_default(),
            _ => Level::FIRST,
        }
    }
}

impl Part {
    /// The same for an operation in a transaction.
    fn level(&self) -> Level {
        match self {
            Self::UpdateRecord(_) => Level::OF_GRANTS,
            Self::CreateFamily(it) => of_grace(it.grace),
            Self::UpdateFamily(it) => of_grace(it.grace),
            Self::PutRecord(it) => of_value(&it.value),
            _ => Level::FIRST,
        }
    }
}

fn of_grace(grace: Option<Grace>) -> Level {
    match grace.is_some_and(Grace::is_until_used) {
        true => Level::OF_AWAITED_USE,
        false => Level::FIRST,
    }
}

/// Earlier releases refuse larger values.
fn of_value(value: &[u8]) -> Level {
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
pub struct BeyondLevel {
    /// The level in force.
    pub in_force: Level,
    /// The highest level that this release supports.
    pub known: Level,
}
