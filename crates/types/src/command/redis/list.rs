//! Commands on lists.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, Parsed, RedisCommandSpec, RedisError, commands};

/// Commands on lists. `front` selects the head of the list instead of the tail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ListCommand {
    /// `LLEN`.
    Count { name: Bytes },
    /// `LINDEX`.
    Get { name: Bytes, index: i64 },
    /// `LRANGE`.
    Range { name: Bytes, from: i64, to: i64 },
    /// `LPOS`: indexes of elements. A negative rank searches from the end.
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

commands! {
    "llen" 2 reads [1 1 1] |it| Ok(ListCommand::Count { name: it.text()? }.into());
    "lindex" 3 reads [1 1 1] |it| {
        Ok(ListCommand::Get { name: it.text()?, index: it.int()? }.into())
    };
    "lrange" 4 reads [1 1 1] |it| {
        Ok(ListCommand::Range { name: it.text()?, from: it.int()?, to: it.int()? }.into())
    };
    "lpos" -3 reads [1 1 1] find;
    "lpush" -3 writes [1 1 1] |it| push(it, true, false);
    "rpush" -3 writes [1 1 1] |it| push(it, false, false);
    "lpushx" -3 writes [1 1 1] |it| push(it, true, true);
    "rpushx" -3 writes [1 1 1] |it| push(it, false, true);
    "lpop" -2 writes [1 1 1] |it| pop(it, true);
    "rpop" -2 writes [1 1 1] |it| pop(it, false);
    "lmove" 5 writes [1 2 1] |it| {
        let from = it.text()?;
        let to = it.text()?;
        let from_front = side(it)?;
        let to_front = side(it)?;
        Ok(ListCommand::Move { from, to, from_front, to_front }.into())
    };
    "rpoplpush" 3 writes [1 2 1] |it| {
        let from = it.text()?;
        let to = it.text()?;
        Ok(ListCommand::Move { from, to, from_front: false, to_front: true }.into())
    };
    "lset" 4 writes [1 1 1] |it| {
        Ok(ListCommand::Set { name: it.text()?, index: it.int()?, value: it.text()? }.into())
    };
    "linsert" 5 writes [1 1 1] |it| {
        let name = it.text()?;
        let before = it.skip("BEFORE");
        if !before && !it.skip("AFTER") {
            return Err(RedisError::Syntax);
        }
        Ok(ListCommand::Insert { name, before, pivot: it.text()?, value: it.text()? }.into())
    };
    "lrem" 4 writes [1 1 1] |it| {
        let name = it.text()?;
        Ok(ListCommand::Remove { name, count: it.int()?, value: it.text()? }.into())
    };
    "ltrim" 4 writes [1 1 1] |it| {
        Ok(ListCommand::Trim { name: it.text()?, from: it.int()?, to: it.int()? }.into())
    };
}

fn push(it: &mut Args<'_>, front: bool, only_existing: bool) -> Parsed {
    Ok(ListCommand::Push { name: it.text()?, values: it.all(), front, only_existing }.into())
}

fn pop(it: &mut Args<'_>, front: bool) -> Parsed {
    let name = it.text()?;
    let count = it.optional_count()?;
    if !it.is_over() {
        return Err(RedisError::arity(if front { "lpop" } else { "rpop" }));
    }
    Ok(ListCommand::Pop { name, count, front }.into())
}

fn side(it: &mut Args<'_>) -> Result<bool, RedisError> {
    if it.skip("LEFT") {
        Ok(true)
    } else if it.skip("RIGHT") {
        Ok(false)
    } else {
        Err(RedisError::Syntax)
    }
}

fn find(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let value = it.text()?;
    let mut rank = 1;
    let mut count = None;
    let mut looks_max = 0;
    while let Some(option) = it.option() {
        match &*option {
            "RANK" => rank = it.int()?,
            "COUNT" => count = Some(it.natural("COUNT")?),
            "MAXLEN" => looks_max = it.natural("MAXLEN")?,
            _ => return Err(RedisError::Syntax),
        }
    }
    if rank == 0 || rank == i64::MIN {
        return Err(RedisError::new(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or \
             use negative to start from the end of the list",
        ));
    }
    Ok(ListCommand::Find { name, value, rank, count, looks_max }.into())
}
