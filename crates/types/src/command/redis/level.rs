//! Defines the lowest feature level that each Redis command needs.
//!
//! A [`Level`] is a cluster-wide feature version, which rises only when every member supports it.
//! A constant `OF_X` is the level that introduced the feature X. `OF_KEYS` introduced the basic
//! Redis commands.
//!
//! The `match` expressions here have no wildcard arm, so a new command doesn't compile until it is
//! assigned a level.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{
    FieldCommand, GenericCommand, HashCommand, ListCommand, RedisCommand, SetCommand,
    SortedSetCommand, StringCommand,
};
use crate::command::level::Level;

impl RedisCommand {
    /// Returns the lowest feature level that supports this command.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Any(command) => command.level(),
            Self::Text(command) => command.level(),
            Self::Hash(command) => command.level(),
            Self::List(command) => command.level(),
            Self::Set(command) => command.level(),
            Self::Sorted(command) => command.level(),
            Self::Field(command) => command.level(),
        }
    }
}

impl GenericCommand {
    fn level(&self) -> Level {
        match self {
            Self::Count { .. }
            | Self::Delete { .. }
            | Self::Type { .. }
            | Self::TimeLeft { .. }
            | Self::ExpireTime { .. }
            | Self::SetExpiry { .. }
            | Self::Persist { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::Flush { .. } => Level::OF_KEYS,
            Self::Publish { .. } => Level::OF_PUBLISH,
            Self::Adopt { .. } => Level::OF_ADOPTED_KEYS,
        }
    }
}

impl StringCommand {
    fn level(&self) -> Level {
        match self {
            Self::Get { .. }
            | Self::GetMany { .. }
            | Self::Length { .. }
            | Self::Range { .. }
            | Self::Set(_)
            | Self::SetMany { .. }
            | Self::GetDelete { .. }
            | Self::GetEx { .. }
            | Self::Append { .. }
            | Self::Overwrite { .. }
            | Self::Add { .. }
            | Self::AddFloat { .. } => Level::OF_KEYS,
        }
    }
}

impl HashCommand {
    fn level(&self) -> Level {
        match self {
            Self::Get { .. }
            | Self::GetMany { .. }
            | Self::GetAll { .. }
            | Self::Fields { .. }
            | Self::Values { .. }
            | Self::Has { .. }
            | Self::Count { .. }
            | Self::Length { .. }
            | Self::Scan { .. }
            | Self::Random { .. }
            | Self::Set { .. }
            | Self::SetNew { .. }
            | Self::Delete { .. }
            | Self::Add { .. }
            | Self::AddFloat { .. } => Level::OF_KEYS,
            Self::ScanFrom(_) => Level::OF_PAGED_COLLECTIONS,
        }
    }
}

impl ListCommand {
    fn level(&self) -> Level {
        match self {
            Self::Count { .. }
            | Self::Get { .. }
            | Self::Range { .. }
            | Self::Find { .. }
            | Self::Push { .. }
            | Self::Pop { .. }
            | Self::Move { .. }
            | Self::Set { .. }
            | Self::Insert { .. }
            | Self::Remove { .. }
            | Self::Trim { .. } => Level::OF_KEYS,
        }
    }
}

impl SetCommand {
    fn level(&self) -> Level {
        match self {
            Self::Members { .. }
            | Self::Has { .. }
            | Self::HasMany { .. }
            | Self::Count { .. }
            | Self::Scan { .. }
            | Self::Random { .. }
            | Self::Combine { .. }
            | Self::CountCommon { .. }
            | Self::Add { .. }
            | Self::Remove { .. }
            | Self::Pop { .. }
            | Self::Move { .. } => Level::OF_KEYS,
            Self::ScanFrom(_) => Level::OF_PAGED_COLLECTIONS,
        }
    }
}

impl SortedSetCommand {
    fn level(&self) -> Level {
        match self {
            Self::Count { .. }
            | Self::Score { .. }
            | Self::Scores { .. }
            | Self::Rank { .. }
            | Self::CountRange { .. }
            | Self::Range(_)
            | Self::Scan { .. }
            | Self::Add { .. }
            | Self::AddTo { .. }
            | Self::Remove { .. }
            | Self::RemoveRange { .. }
            | Self::Pop { .. } => Level::OF_KEYS,
            Self::ScanFrom(_) | Self::RankAndScore { .. } | Self::Combine(_) => {
                Level::OF_PAGED_COLLECTIONS
            }
        }
    }
}

impl FieldCommand {
    fn level(&self) -> Level {
        match self {
            Self::Time { .. }
            | Self::SetExpiry { .. }
            | Self::Persist { .. }
            | Self::Get { .. }
            | Self::Set { .. } => Level::OF_FIELD_LIFETIMES,
        }
    }
}
