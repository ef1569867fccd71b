//! `RunKeys`: runs commands of the Redis protocol on a tenant's keys.
//!
//! A node [parses](RedisCommandSpec::parse) a client's command before proposing it, so the log
//! never contains a syntax error. All replicas must get the same result. Therefore a relative TTL
//! counts from the log entry's timestamp, and the proposing node supplies any random numbers.

mod any;
mod args;
mod error;
mod field;
mod hash;
mod level;
mod list;
mod owner_rule;
mod set;
mod sorted_set;
mod string;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::level::Level;
use crate::ids::{DurationMs, Position, SubjectId, UnixMs};

pub use any::{ChannelMessage, ExpiryCondition, GenericCommand};
pub use args::Args;
pub use args::{float, integer};
pub use error::RedisError;
pub use field::FieldCommand;
pub use hash::HashCommand;
pub use list::ListCommand;
pub use owner_rule::{OwnerRule, OwnerRuleError};
pub use set::{SetCommand, SetOperation};
pub use sorted_set::{
    Aggregate, ScoreWhen, SortedCombination, SortedRange, SortedSetCommand, SortedSpan,
};
pub use string::{ExpiryChange, SetCondition, SetReplyKind, SetText, StringCommand};

/// See [`super::Operation::RunKeys`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "RunKeys")]
pub struct RunKeys {
    /// The number of the Redis database: below [`crate::limits::KEY_DATABASES`], or
    /// [`Self::SCRIPTS_DB`].
    pub db: u8,
    /// The Redis keys that must not have changed since the client read them, as with `WATCH`. If
    /// any of these keys has changed, no command runs.
    pub guards: Vec<RedisKeyGuard>,
    /// The commands, in order.
    pub steps: Vec<RedisCommand>,
    /// Whether the batch is all-or-nothing when its replies exceed their size limit. If true, no
    /// command then takes effect. If false, only the commands before the limit is reached take
    /// effect.
    pub whole: bool,
    /// Redis keys, each with the subject that owns it after the commands have run. Used only while
    /// the cluster's feature level is too low for `owner_rules`.
    pub owners: Vec<(Bytes, SubjectId)>,
    /// The `redis_subjects` rules, which find the owning user in the value of each Redis key that
    /// the batch changes.
    pub owner_rules: Vec<OwnerRule>,
}

impl fmt::Debug for RunKeys {
    /// Omits key names, because session ids are secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RunKeys({} steps, {} guards)", self.steps.len(), self.guards.len())
    }
}

impl RunKeys {
    /// The database in which nodes keep a tenant's scripts. No client can select or flush it.
    pub const SCRIPTS_DB: u8 = u8::MAX;

    /// Returns the lowest cluster level that supports the selected Redis database and all commands
    /// in this batch.
    pub fn level(&self) -> Level {
        let db_level =
            if self.db == Self::SCRIPTS_DB { Level::OF_STORED_SCRIPTS } else { Level::OF_KEYS };
        self.steps.iter().map(RedisCommand::level).fold(db_level, Level::max)
    }

    /// Returns whether this batch consists only of commands that delete Redis keys, as a logout
    /// does.
    #[must_use]
    pub fn only_deletes(&self) -> bool {
        let is_delete =
            |step: &RedisCommand| matches!(step, RedisCommand::Any(GenericCommand::Delete { .. }));
        self.steps.iter().all(is_delete)
    }
}

/// A precondition that a Redis key has not changed since it was read, as with `WATCH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedisKeyGuard {
    /// The key's name.
    pub name: Bytes,
    /// The log position of the key's last change. `None` means that the key must not exist.
    pub changed: Option<Position>,
}

/// A parsed Redis command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RedisCommand {
    /// A command on keys of any type.
    Any(GenericCommand),
    /// A command on strings.
    Text(StringCommand),
    /// A command on hashes.
    Hash(HashCommand),
    /// A command on lists.
    List(ListCommand),
    /// A command on sets.
    Set(SetCommand),
    /// A command on sorted sets.
    Sorted(SortedSetCommand),
    /// A command on the lifetimes of a hash's fields.
    Field(FieldCommand),
}

/// The arguments of one call of `HSCAN`, `SSCAN` or `ZSCAN`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberScan {
    /// The key of the hash, set or sorted set to scan.
    pub name: Bytes,
    /// The glob pattern that member names must match.
    pub pattern: Option<Bytes>,
    /// The cursor that the previous `HSCAN`, `SSCAN` or `ZSCAN` call returned, or 0 to start a
    /// scan.
    pub cursor: u64,
    /// Whether to return a hash's values as well as its fields.
    pub with_values: bool,
}

impl MemberScan {
    /// Returns the arguments for scanning the Redis collection `name` from its start.
    pub fn first(name: &Bytes, pattern: &Option<Bytes>) -> Self {
        Self { name: name.clone(), pattern: pattern.clone(), cursor: 0, with_values: true }
    }
}

impl RedisCommand {
    /// Returns whether the command deletes all keys of a database.
    #[must_use]
    pub fn flushes(&self) -> bool {
        matches!(self, Self::Any(GenericCommand::Flush { .. }))
    }

    /// Returns the keys that the command writes conditionally, as `SETNX` and `HSETNX` do: only if
    /// the key or the hash field doesn't exist yet.
    pub fn created_if_absent(&self) -> Vec<&Bytes> {
        match self {
            Self::Text(StringCommand::Set(set)) if set.when == SetCondition::Absent => {
                vec![&set.name]
            }
            Self::Text(StringCommand::SetMany { pairs, only_new: true }) => {
                pairs.iter().map(|(name, _)| name).collect()
            }
            Self::Hash(HashCommand::SetNew { name, .. })
            | Self::Field(FieldCommand::Set { name, when: SetCondition::Absent, .. })
            | Self::Any(GenericCommand::Rename { to: name, only_new: true, .. }) => vec![name],
            _ => Vec::new(),
        }
    }
}

/// Implements `From<Type> for RedisCommand` for each `Variant Type` pair.
macro_rules! command_from {
    ($($variant:ident $command:ident),*) => {
        $(impl From<$command> for RedisCommand {
            fn from(command: $command) -> Self {
                Self::$variant(command)
            }
        })*
    };
}
command_from!(
    Any GenericCommand, Text StringCommand, Hash HashCommand, List ListCommand, Set SetCommand,
    Sorted SortedSetCommand, Field FieldCommand
);

/// The new expiry of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "NewEnd")]
pub enum NewExpiry {
    /// Expires this long after the command.
    After(DurationMs),
    /// Expires at an absolute time, by the client's clock.
    At(UnixMs),
}

/// The result of parsing a command.
pub(crate) type ParseResult = Result<RedisCommand, RedisError>;

/// The metadata and parser of a Redis command.
pub struct RedisCommandSpec {
    /// The command's name in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative value `-n` means at least `n`.
    pub arity: i64,
    /// Whether the command can change keys.
    pub writes: bool,
    /// The argument indexes of the first and the last key, and the step between keys, as in Redis'
    /// `COMMAND INFO`. A negative index counts from the end.
    pub keys: [i64; 3],
    parse: fn(&mut Args<'_>) -> ParseResult,
}

/// Defines a module's `COMMANDS` table. Each line has the command's name, its arity, `reads` or
/// `writes`, its key indexes as `[first last step]`, and its parser.
macro_rules! commands {
    ($(
        $name:literal $arity:literal $access:ident [$first:literal $last:literal $step:literal]
            $parse:expr;
    )*) => {
        pub(super) const COMMANDS: &[RedisCommandSpec] = &[$(RedisCommandSpec {
            name: $name,
            arity: $arity,
            writes: commands!($access),
            keys: [$first, $last, $step],
            parse: $parse,
        }),*];
    };
    (reads) => { false };
    (writes) => { true };
}
use commands;

static COMMANDS_BY_NAME: LazyLock<BTreeMap<&str, &RedisCommandSpec>> = LazyLock::new(|| {
    let tables = [
        any::COMMANDS,
        string::COMMANDS,
        hash::COMMANDS,
        field::COMMANDS,
        list::COMMANDS,
        set::COMMANDS,
        sorted_set::COMMANDS,
    ];
    tables.into_iter().flatten().map(|spec| (spec.name, spec)).collect()
});

impl RedisCommandSpec {
    /// Finds a command by its name in lower case.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        COMMANDS_BY_NAME.get(name).copied()
    }

    /// Returns all commands, sorted by name.
    pub fn all() -> impl ExactSizeIterator<Item = &'static Self> {
        COMMANDS_BY_NAME.values().copied()
    }

    /// Returns whether `argc` arguments, including the name, satisfy the command's arity.
    #[must_use]
    pub fn accepts_arity(&self, argc: usize) -> bool {
        let argc = argc as u64;
        let required_arg_count = self.arity.unsigned_abs();
        if self.arity < 0 { argc >= required_arg_count } else { argc == required_arg_count }
    }

    /// Returns the keys among a command's arguments. `argv` includes the command's name. For
    /// example, `MSET a 1 b 2` has the key indexes `[1, -1, 2]`, which select `a` and `b`.
    pub fn names<'a>(&self, argv: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let [first, last, step] = self.keys;
        let last_key_index = if last < 0 { last + argv.len() as i64 } else { last };
        let to_index = |index: i64| usize::try_from(index).unwrap_or(usize::MAX);

        let argv =
            argv.iter().take(to_index(last_key_index).saturating_add(1)).skip(to_index(first));

        // `first` is the argument index of the command's first Redis key. The value 0 means that
        // the command has no key arguments.
        let count = if first == 0 { 0 } else { usize::MAX };
        argv.step_by(to_index(step).max(1)).take(count)
    }

    /// Parses the arguments after the command's name. `seed` must be random, because commands such
    /// as `SPOP` use it to choose elements.
    ///
    /// # Errors
    /// Returns a [`RedisError`] with the message that Redis would send.
    pub fn parse(
        &'static self,
        arguments: &[Bytes],
        seed: u64,
    ) -> Result<RedisCommand, RedisError> {
        if !self.accepts_arity(arguments.len() + 1) {
            return Err(RedisError::arity(self.name));
        }

        let mut args = Args::new(self.name, arguments, seed);
        let command = (self.parse)(&mut args)?;
        if !args.is_empty() {
            return Err(RedisError::Syntax);
        }
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_names_are_unique_and_lower_case() {
        let tables = [
            crate::command::redis::any::COMMANDS,
            crate::command::redis::string::COMMANDS,
            crate::command::redis::hash::COMMANDS,
            crate::command::redis::field::COMMANDS,
            crate::command::redis::list::COMMANDS,
            crate::command::redis::set::COMMANDS,
            crate::command::redis::sorted_set::COMMANDS,
        ];

        assert_eq!(
            tables.iter().map(|table| table.len()).sum::<usize>(),
            RedisCommandSpec::all().len()
        );
        assert!(RedisCommandSpec::all().all(|spec| spec.name == spec.name.to_ascii_lowercase()));
    }

    #[test]
    fn redis_key_names_are_extracted_from_a_commands_arguments() {
        let extract_key_names = |line: &str| {
            let argv: Vec<Bytes> =
                line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            let name = line.split(' ').next().unwrap().to_lowercase();
            let keys = RedisCommandSpec::find(&name).unwrap().names(&argv);
            keys.map(|name| String::from_utf8_lossy(name).into_owned()).collect::<Vec<_>>()
        };

        assert_eq!(extract_key_names("GET a"), ["a"]);
        assert_eq!(extract_key_names("MSET a 1 b 2"), ["a", "b"]);
        assert_eq!(extract_key_names("DEL a b c"), ["a", "b", "c"]);
        assert_eq!(extract_key_names("HSET a f v g w"), ["a"]);
        assert_eq!(extract_key_names("RENAME a b"), ["a", "b"]);
        assert!(extract_key_names("FLUSHDB").is_empty());
    }
}
