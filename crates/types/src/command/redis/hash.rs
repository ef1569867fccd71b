//! Commands on hashes.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, MemberScan, Parsed, RedisCommandSpec, commands};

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
    /// `HSCAN` from cursor 0, with values. Older levels support only this form.
    Scan { name: Bytes, pattern: Option<Bytes> },
    /// `HRANDFIELD`. Returns one field if there is no count. A negative count allows duplicates.
    Random { name: Bytes, count: Option<i64>, with_values: bool, seed: u64 },
    /// `HSET`, which returns the number of new fields, and `HMSET`.
    Set { name: Bytes, pairs: Vec<(Bytes, Bytes)>, counts: bool },
    /// `HSETNX`.
    SetNew { name: Bytes, field: Bytes, value: Bytes },
    /// `HDEL`.
    Delete { name: Bytes, fields: Vec<Bytes> },
    /// `HINCRBY`.
    Add { name: Bytes, field: Bytes, by: i64 },
    /// `HINCRBYFLOAT`.
    AddFloat { name: Bytes, field: Bytes, by: f64 },
    /// Any `HSCAN` that [`Self::Scan`] can't represent.
    ScanFrom(MemberScan),
}

commands! {
    "hget" 3 reads [1 1 1] |it| {
        Ok(HashCommand::Get { name: it.text()?, field: it.text()? }.into())
    };
    "hmget" -3 reads [1 1 1] |it| {
        Ok(HashCommand::GetMany { name: it.text()?, fields: it.all() }.into())
    };
    "hgetall" 2 reads [1 1 1] |it| Ok(HashCommand::GetAll { name: it.text()? }.into());
    "hkeys" 2 reads [1 1 1] |it| Ok(HashCommand::Fields { name: it.text()? }.into());
    "hvals" 2 reads [1 1 1] |it| Ok(HashCommand::Values { name: it.text()? }.into());
    "hexists" 3 reads [1 1 1] |it| {
        Ok(HashCommand::Has { name: it.text()?, field: it.text()? }.into())
    };
    "hlen" 2 reads [1 1 1] |it| Ok(HashCommand::Count { name: it.text()? }.into());
    "hstrlen" 3 reads [1 1 1] |it| {
        Ok(HashCommand::Length { name: it.text()?, field: it.text()? }.into())
    };
    "hscan" -3 reads [1 1 1] |it| match it.scan()? {
        MemberScan { name, pattern, cursor: 0, with_values: true } => {
            Ok(HashCommand::Scan { name, pattern }.into())
        }
        other => Ok(HashCommand::ScanFrom(other).into()),
    };
    "hrandfield" -2 reads [1 1 1] random;
    "hset" -4 writes [1 1 1] |it| {
        Ok(HashCommand::Set { name: it.text()?, pairs: it.pairs()?, counts: true }.into())
    };
    "hmset" -4 writes [1 1 1] |it| {
        Ok(HashCommand::Set { name: it.text()?, pairs: it.pairs()?, counts: false }.into())
    };
    "hsetnx" 4 writes [1 1 1] |it| {
        let name = it.text()?;
        let field = it.text()?;
        Ok(HashCommand::SetNew { name, field, value: it.text()? }.into())
    };
    "hdel" -3 writes [1 1 1] |it| {
        Ok(HashCommand::Delete { name: it.text()?, fields: it.all() }.into())
    };
    "hincrby" 4 writes [1 1 1] |it| {
        Ok(HashCommand::Add { name: it.text()?, field: it.text()?, by: it.int()? }.into())
    };
    "hincrbyfloat" 4 writes [1 1 1] |it| {
        let name = it.text()?;
        Ok(HashCommand::AddFloat { name, field: it.text()?, by: it.float()? }.into())
    };
}

fn random(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let count = it.choices()?;
    let with_values = count.is_some() && it.skip("WITHVALUES");
    Ok(HashCommand::Random { name, count, with_values, seed: it.seed }.into())
}
