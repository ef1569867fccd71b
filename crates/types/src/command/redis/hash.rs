//! Parses the Redis commands on hashes. Here, `name` is the name of a key.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, MemberScan, ParseResult, RedisCommandSpec, commands};

/// Commands on hashes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HashCommand {
    /// `HGET`.
    Get { name: Bytes, field: Bytes },
    /// `HMGET`.
    GetMany { name: Bytes, fields: Vec<Bytes> },
    /// `HGETALL`.
    GetAll { name: Bytes },
    /// `HKEYS`.
    Fields { name: Bytes },
    /// `HVALS`.
    Values { name: Bytes },
    /// `HEXISTS`.
    Has { name: Bytes, field: Bytes },
    /// `HLEN`.
    Count { name: Bytes },
    /// `HSTRLEN`.
    Length { name: Bytes, field: Bytes },
    /// An `HSCAN` that starts at cursor 0 and returns both fields and values. This is the only form
    /// of `HSCAN` that clusters below `Level::OF_PAGED_COLLECTIONS` support.
    Scan { name: Bytes, pattern: Option<Bytes> },
    /// `HRANDFIELD`. Returns one field if there is no count. A negative count allows duplicates.
    Random { name: Bytes, count: Option<i64>, with_values: bool, seed: u64 },
    /// `HSET` and `HMSET`. With `counts` (`HSET`), the reply is the number of new fields.
    Set { name: Bytes, pairs: Vec<(Bytes, Bytes)>, counts: bool },
    /// `HSETNX`.
    SetNew { name: Bytes, field: Bytes, value: Bytes },
    /// `HDEL`.
    Delete { name: Bytes, fields: Vec<Bytes> },
    /// `HINCRBY`.
    Add { name: Bytes, field: Bytes, by: i64 },
    /// `HINCRBYFLOAT`.
    AddFloat { name: Bytes, field: Bytes, by: f64 },
    /// An `HSCAN` that continues from a non-zero cursor, or omits the values. Other `HSCAN` calls
    /// use [`Self::Scan`].
    ScanFrom(MemberScan),
}

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "hget" 3 reads [1 1 1] |args| {
        Ok(HashCommand::Get { name: args.text()?, field: args.text()? }.into())
    };
    "hmget" -3 reads [1 1 1] |args| {
        Ok(HashCommand::GetMany { name: args.text()?, fields: args.take_remaining() }.into())
    };
    "hgetall" 2 reads [1 1 1] |args| Ok(HashCommand::GetAll { name: args.text()? }.into());
    "hkeys" 2 reads [1 1 1] |args| Ok(HashCommand::Fields { name: args.text()? }.into());
    "hvals" 2 reads [1 1 1] |args| Ok(HashCommand::Values { name: args.text()? }.into());
    "hexists" 3 reads [1 1 1] |args| {
        Ok(HashCommand::Has { name: args.text()?, field: args.text()? }.into())
    };
    "hlen" 2 reads [1 1 1] |args| Ok(HashCommand::Count { name: args.text()? }.into());
    "hstrlen" 3 reads [1 1 1] |args| {
        Ok(HashCommand::Length { name: args.text()?, field: args.text()? }.into())
    };
    "hscan" -3 reads [1 1 1] |args| match args.scan()? {
        MemberScan { name, pattern, cursor: 0, with_values: true } => {
            Ok(HashCommand::Scan { name, pattern }.into())
        }
        other => Ok(HashCommand::ScanFrom(other).into()),
    };
    "hrandfield" -2 reads [1 1 1] parse_random;
    "hset" -4 writes [1 1 1] |args| {
        Ok(HashCommand::Set { name: args.text()?, pairs: args.pairs()?, counts: true }.into())
    };
    "hmset" -4 writes [1 1 1] |args| {
        Ok(HashCommand::Set { name: args.text()?, pairs: args.pairs()?, counts: false }.into())
    };
    "hsetnx" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        let field = args.text()?;
        Ok(HashCommand::SetNew { name, field, value: args.text()? }.into())
    };
    "hdel" -3 writes [1 1 1] |args| {
        Ok(HashCommand::Delete { name: args.text()?, fields: args.take_remaining() }.into())
    };
    "hincrby" 4 writes [1 1 1] |args| {
        Ok(HashCommand::Add { name: args.text()?, field: args.text()?, by: args.int()? }.into())
    };
    "hincrbyfloat" 4 writes [1 1 1] |args| {
        let name = args.text()?;
        Ok(HashCommand::AddFloat { name, field: args.text()?, by: args.float()? }.into())
    };
}

fn parse_random(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let count = args.parse_random_count()?;
    let with_values = count.is_some() && args.skip_keyword("WITHVALUES");
    Ok(HashCommand::Random { name, count, with_values, seed: args.seed }.into())
}
