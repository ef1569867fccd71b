//! Parses the Redis commands on lists. Here, `name` is the name of a key.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, ParseResult, RedisCommandSpec, RedisError, commands};

// Values for the `front` parameter.
const FRONT: bool = true;
const BACK: bool = false;

// Values for the `only_existing` parameter.
const ONLY_IF_EXISTS: bool = true;
const CREATE_IF_MISSING: bool = false;

/// Commands on lists. `front` selects the head of the list instead of the tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ListCommand {
    /// `LLEN`.
    Count { name: Bytes },
    /// `LINDEX`.
    Get { name: Bytes, index: i64 },
    /// `LRANGE`.
    Range { name: Bytes, from: i64, to: i64 },
    /// `LPOS`: returns the indexes of matching elements. A negative `rank` searches from the tail.
    /// `looks_max` is `MAXLEN`, the maximum number of elements to compare, or 0 for no limit.
    Find { name: Bytes, value: Bytes, rank: i64, count: Option<u64>, looks_max: u64 },
    /// `LPUSH`, `RPUSH`, `LPUSHX`, `RPUSHX`.
    Push { name: Bytes, values: Vec<Bytes>, front: bool, only_existing: bool },
    /// `LPOP`, `RPOP`.
    Pop { name: Bytes, count: Option<u64>, front: bool },
    /// `LMOVE`, `RPOPLPUSH`.
    Move { from: Bytes, to: Bytes, from_front: bool, to_front: bool },
    /// `LSET`.
    Set { name: Bytes, index: i64, value: Bytes },
    /// `LINSERT`.
    Insert { name: Bytes, before: bool, pivot: Bytes, value: Bytes },
    /// `LREM`. A negative count removes from the tail, and 0 removes all matches.
    Remove { name: Bytes, count: i64, value: Bytes },
    /// `LTRIM`.
    Trim { name: Bytes, from: i64, to: i64 },
}

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "llen" 2 reads [1 1 1] |args| Ok(ListCommand::Count { name: args.text()? }.into());
    "lindex" 3 reads [1 1 1] |args| {
        Ok(ListCommand::Get { name: args.text()?, index: args.int()? }.into())
    };
    "lrange" 4 reads [1 1 1] |args| {
        Ok(ListCommand::Range { name: args.text()?, from: args.int()?, to: args.int()? }.into())
    };
    "lpos" -3 reads [1 1 1] parse_lpos;
    "lpush" -3 writes [1 1 1] |args| parse_push(args, FRONT, CREATE_IF_MISSING);
    "rpush" -3 writes [1 1 1] |args| parse_push(args, BACK, CREATE_IF_MISSING);
    "lpushx" -3 writes [1 1 1] |args| parse_push(args, FRONT, ONLY_IF_EXISTS);
    "rpushx" -3 writes [1 1 1] |args| parse_push(args, BACK, ONLY_IF_EXISTS);
    "lpop" -2 writes [1 1 1] |args| parse_pop(args, FRONT);
    "rpop" -2 writes [1 1 1] |args| parse_pop(args, BACK);
    "lmove" 5 writes [1 2 1] |args| {
        let from = args.text()?;
        let to = args.text()?;
        let from_front = parse_is_left(args)?;
        let to_front = parse_is_left(args)?;
        Ok(ListCommand::Move { from, to, from_front, to_front }.into())
    };
    "rpoplpush" 3 writes [1 2 1] |args| {
        let from = args.text()?;
        let to = args.text()?;
        Ok(ListCommand::Move { from, to, from_front: false, to_front: true }.into())
    };
    "lset" 4 writes [1 1 1] |args| {
        Ok(ListCommand::Set { name: args.text()?, index: args.int()?, value: args.text()? }.into())
    };
    "linsert" 5 writes [1 1 1] |args| {
        let name = args.text()?;
        let before = args.skip_keyword("BEFORE");
        if !before && !args.skip_keyword("AFTER") {
            return Err(RedisError::Syntax);
        }
        Ok(ListCommand::Insert { name, before, pivot: args.text()?, value: args.text()? }.into())
    };
    "lrem" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        Ok(ListCommand::Remove { name, count: args.int()?, value: args.text()? }.into())
    };
    "ltrim" 4 writes [1 1 1] |args| {
        Ok(ListCommand::Trim { name: args.text()?, from: args.int()?, to: args.int()? }.into())
    };
}

fn parse_push(args: &mut Args<'_>, front: bool, only_existing: bool) -> ParseResult {
    Ok(ListCommand::Push {
        name: args.text()?,
        values: args.take_remaining(),
        front,
        only_existing,
    }
    .into())
}

fn parse_pop(args: &mut Args<'_>, front: bool) -> ParseResult {
    let name = args.text()?;
    let count = args.optional_count()?;
    if !args.is_empty() {
        return Err(RedisError::arity(if front { "lpop" } else { "rpop" }));
    }
    Ok(ListCommand::Pop { name, count, front }.into())
}

/// Parses `LEFT` (the front of the list) or `RIGHT`.
fn parse_is_left(args: &mut Args<'_>) -> Result<bool, RedisError> {
    if args.skip_keyword("LEFT") {
        Ok(true)
    } else if args.skip_keyword("RIGHT") {
        Ok(false)
    } else {
        Err(RedisError::Syntax)
    }
}

fn parse_lpos(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let value = args.text()?;

    let mut rank = 1;
    let mut count = None;
    let mut comparisons_max = 0;
    while let Some(option) = args.next_option() {
        match &*option {
            "RANK" => rank = args.int()?,
            "COUNT" => count = Some(args.parse_non_negative("COUNT")?),
            "MAXLEN" => comparisons_max = args.parse_non_negative("MAXLEN")?,
            _ => return Err(RedisError::Syntax),
        }
    }

    // `i64::MIN` is rejected too: its absolute value doesn't fit into an `i64`.
    if rank == 0 || rank == i64::MIN {
        return Err(RedisError::new(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or \
             use negative to start from the end of the list",
        ));
    }

    Ok(ListCommand::Find { name, value, rank, count, looks_max: comparisons_max }.into())
}
