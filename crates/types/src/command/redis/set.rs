//! Parses the Redis commands on sets. Here, `name` is the name of a key.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, MemberScan, ParseResult, RedisCommandSpec, RedisError, commands};

// Values for the `has_destination` parameter.
const STORE_RESULT: bool = true;
const RETURN_RESULT: bool = false;

/// Commands on sets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SetCommand {
    /// `SMEMBERS`.
    Members { name: Bytes },
    /// `SISMEMBER`.
    Has { name: Bytes, member: Bytes },
    /// `SMISMEMBER`.
    HasMany { name: Bytes, members: Vec<Bytes> },
    /// `SCARD`.
    Count { name: Bytes },
    /// An `SSCAN` that starts at cursor 0. This is the only form of `SSCAN` that clusters below
    /// `Level::OF_PAGED_COLLECTIONS` support.
    Scan { name: Bytes, pattern: Option<Bytes> },
    /// `SRANDMEMBER`. Returns one member if there is no count. A negative count allows duplicates.
    /// `seed` is part of the command so that all replicas pick the same members.
    Random { name: Bytes, count: Option<i64>, seed: u64 },
    /// `SINTER`, `SUNION`, `SDIFF`. `into` is the destination of their `STORE` variants.
    Combine { names: Vec<Bytes>, how: SetOperation, into: Option<Bytes> },
    /// `SINTERCARD`. A `max` of 0 means no limit.
    CountCommon { names: Vec<Bytes>, max: u64 },
    /// `SADD`.
    Add { name: Bytes, members: Vec<Bytes> },
    /// `SREM`.
    Remove { name: Bytes, members: Vec<Bytes> },
    /// `SPOP`.
    Pop { name: Bytes, count: Option<u64>, seed: u64 },
    /// `SMOVE`.
    Move { from: Bytes, to: Bytes, member: Bytes },
    /// The general form of `SSCAN`, which can continue from a non-zero cursor. The simple form is
    /// [`Self::Scan`].
    ScanFrom(MemberScan),
}

/// How sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Combination")]
pub enum SetOperation {
    Intersection,
    Union,
    /// The members that are only in the first set.
    Difference,
}

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
// A last key of -1 is the last argument. `[0 0 0]` means that `numkeys` determines the keys.
commands! {
    "smembers" 2 reads [1 1 1] |args| Ok(SetCommand::Members { name: args.text()? }.into());
    "sismember" 3 reads [1 1 1] |args| {
        Ok(SetCommand::Has { name: args.text()?, member: args.text()? }.into())
    };
    "smismember" -3 reads [1 1 1] |args| {
        Ok(SetCommand::HasMany { name: args.text()?, members: args.take_remaining() }.into())
    };
    "scard" 2 reads [1 1 1] |args| Ok(SetCommand::Count { name: args.text()? }.into());
    "sscan" -3 reads [1 1 1] |args| match args.scan()? {
        MemberScan { name, pattern, cursor: 0, with_values: true } => {
            Ok(SetCommand::Scan { name, pattern }.into())
        }
        other => Ok(SetCommand::ScanFrom(other).into()),
    };
    "srandmember" -2 reads [1 1 1] |args| {
        let name = args.text()?;
        Ok(SetCommand::Random { name, count: args.parse_random_count()?, seed: args.seed }.into())
    };
    "sinter" -2 reads [1 -1 1]
        |args| parse_combine(args, SetOperation::Intersection, RETURN_RESULT);
    "sunion" -2 reads [1 -1 1] |args| parse_combine(args, SetOperation::Union, RETURN_RESULT);
    "sdiff" -2 reads [1 -1 1] |args| parse_combine(args, SetOperation::Difference, RETURN_RESULT);
    "sinterstore" -3 writes [1 -1 1] |args| {
        parse_combine(args, SetOperation::Intersection, STORE_RESULT)
    };
    "sunionstore" -3 writes [1 -1 1] |args| {
        parse_combine(args, SetOperation::Union, STORE_RESULT)
    };
    "sdiffstore" -3 writes [1 -1 1] |args| {
        parse_combine(args, SetOperation::Difference, STORE_RESULT)
    };
    "sintercard" -3 reads [0 0 0] parse_sintercard;
    "sadd" -3 writes [1 1 1] |args| {
        Ok(SetCommand::Add { name: args.text()?, members: args.take_remaining() }.into())
    };
    "srem" -3 writes [1 1 1] |args| {
        Ok(SetCommand::Remove { name: args.text()?, members: args.take_remaining() }.into())
    };
    "spop" -2 writes [1 1 1] |args| {
        let name = args.text()?;
        Ok(SetCommand::Pop { name, count: args.optional_count()?, seed: args.seed }.into())
    };
    "smove" 4 writes [1 2 1] |args| {
        Ok(SetCommand::Move { from: args.text()?, to: args.text()?, member: args.text()? }.into())
    };
}

fn parse_combine(args: &mut Args<'_>, how: SetOperation, has_destination: bool) -> ParseResult {
    let into = if has_destination { Some(args.text()?) } else { None };
    Ok(SetCommand::Combine { names: args.take_remaining(), how, into }.into())
}

/// Parses `numkeys key [key ...] [LIMIT limit]`.
fn parse_sintercard(args: &mut Args<'_>) -> ParseResult {
    let count = args.int().ok().and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count = count.ok_or_else(|| RedisError::new("ERR numkeys should be greater than 0"))?;

    let names = args.take(count);
    let names = names
        .map_err(|_| RedisError::new("ERR Number of keys can't be greater than number of args"))?;

    let max = if args.skip_keyword("LIMIT") { args.parse_non_negative("LIMIT")? } else { 0 };
    Ok(SetCommand::CountCommon { names, max }.into())
}
