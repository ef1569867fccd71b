//! Redis commands on strings. Here, `name` is the name of a key, and `end` is its expiry.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, NewExpiry, ParseResult, RedisCommandSpec, RedisError, commands};

/// The smallest expiry that these commands accept. As in Redis, 0 is an error.
const EXPIRY_MS_MIN: i64 = 1;

/// Commands on strings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "TextCommand")]
pub enum StringCommand {
    /// `GET`.
    Get { name: Bytes },
    /// `MGET`.
    GetMany { names: Vec<Bytes> },
    /// `STRLEN`.
    Length { name: Bytes },
    /// `GETRANGE`, `SUBSTR`.
    Range { name: Bytes, from: i64, to: i64 },
    /// `SET`, `SETNX`, `SETEX`, `PSETEX`, `GETSET`.
    Set(SetText),
    /// `MSET`, or `MSETNX` if `only_new` is set.
    SetMany { pairs: Vec<(Bytes, Bytes)>, only_new: bool },
    /// `GETDEL`.
    GetDelete { name: Bytes },
    /// `GETEX`: returns the value, and changes the key's expiry.
    #[serde(rename = "GetSetEnd")]
    GetEx { name: Bytes, end: ExpiryChange },
    /// `APPEND`.
    Append { name: Bytes, value: Bytes },
    /// `SETRANGE`. `at` is a byte offset.
    Overwrite { name: Bytes, at: u64, value: Bytes },
    /// `INCR`, `DECR`, `INCRBY`, `DECRBY`.
    Add { name: Bytes, by: i64 },
    /// `INCRBYFLOAT`.
    AddFloat { name: Bytes, by: f64 },
}

/// The arguments of [`StringCommand::Set`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetText {
    pub name: Bytes,
    pub value: Bytes,
    pub end: ExpiryChange,
    pub when: SetCondition,
    pub answer: SetReplyKind,
}

/// How a command changes the expiry time of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "EndChange")]
pub enum ExpiryChange {
    Keep,
    Remove,
    Set(NewExpiry),
}

/// The condition for setting a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SetWhen")]
pub enum SetCondition {
    Always,
    /// `NX`.
    Absent,
    /// `XX`.
    Present,
}

/// The form of the reply to `SET` or one of its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SetAnswer")]
pub enum SetReplyKind {
    /// The reply is `OK` if the value was set, and otherwise nil.
    Done,
    /// The old value.
    Old,
    /// The reply is the integer 1 if the value was set, and otherwise 0.
    Number,
}

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "get" 2 reads [1 1 1] |args| Ok(StringCommand::Get { name: args.text()? }.into());
    "mget" -2 reads [1 -1 1]
        |args| Ok(StringCommand::GetMany { names: args.take_remaining() }.into());
    "strlen" 2 reads [1 1 1] |args| Ok(StringCommand::Length { name: args.text()? }.into());
    "getrange" 4 reads [1 1 1] parse_range;
    "substr" 4 reads [1 1 1] parse_range;
    "set" -3 writes [1 1 1] parse_set;
    "setnx" 3 writes [1 1 1] |args| {
        build_set(
            args.text()?,
            args.text()?,
            ExpiryChange::Remove,
            SetCondition::Absent,
            SetReplyKind::Number,
        )
    };
    "setex" 4 writes [1 1 1] |args| parse_setex(args, "EX");
    "psetex" 4 writes [1 1 1] |args| parse_setex(args, "PX");
    "getset" 3 writes [1 1 1] |args| {
        build_set(
            args.text()?,
            args.text()?,
            ExpiryChange::Remove,
            SetCondition::Always,
            SetReplyKind::Old,
        )
    };
    "mset" -3 writes [1 -1 2] |args| {
        Ok(StringCommand::SetMany { pairs: args.pairs()?, only_new: false }.into())
    };
    "msetnx" -3 writes [1 -1 2] |args| {
        Ok(StringCommand::SetMany { pairs: args.pairs()?, only_new: true }.into())
    };
    "getdel" 2 writes [1 1 1] |args| Ok(StringCommand::GetDelete { name: args.text()? }.into());
    "getex" -2 writes [1 1 1] parse_getex;
    "append" 3 writes [1 1 1] |args| {
        Ok(StringCommand::Append { name: args.text()?, value: args.text()? }.into())
    };
    "setrange" 4 writes [1 1 1] parse_setrange;
    "incr" 2 writes [1 1 1] |args| Ok(StringCommand::Add { name: args.text()?, by: 1 }.into());
    "decr" 2 writes [1 1 1] |args| Ok(StringCommand::Add { name: args.text()?, by: -1 }.into());
    "incrby" 3 writes [1 1 1] |args| {
        Ok(StringCommand::Add { name: args.text()?, by: args.int()? }.into())
    };
    "decrby" 3 writes [1 1 1] |args| {
        let name = args.text()?;
        let decrement = args.int()?;
        let by = decrement.checked_neg().ok_or(RedisError::new("ERR decrement would overflow"))?;
        Ok(StringCommand::Add { name, by }.into())
    };
    "incrbyfloat" 3 writes [1 1 1] |args| {
        Ok(StringCommand::AddFloat { name: args.text()?, by: args.float()? }.into())
    };
}

fn parse_range(args: &mut Args<'_>) -> ParseResult {
    Ok(StringCommand::Range { name: args.text()?, from: args.int()?, to: args.int()? }.into())
}

fn build_set(
    name: Bytes,
    value: Bytes,
    end: ExpiryChange,
    when: SetCondition,
    answer: SetReplyKind,
) -> ParseResult {
    Ok(StringCommand::Set(SetText { name, value, end, when, answer }).into())
}

fn parse_set(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let value = args.text()?;

    let mut end = None;
    let mut when = SetCondition::Always;
    let mut answer = SetReplyKind::Done;
    while let Some(option) = args.next_option() {
        match &*option {
            // `NX` and `XX` are mutually exclusive, and only one expiry option is allowed.
            "NX" if when != SetCondition::Present => when = SetCondition::Absent,
            "XX" if when != SetCondition::Absent => when = SetCondition::Present,
            "GET" => answer = SetReplyKind::Old,
            "KEEPTTL" if end.is_none() => end = Some(ExpiryChange::Keep),
            // Any other option must be an expiry unit, such as `EX`.
            unit if end.is_none() => {
                end = Some(ExpiryChange::Set(args.expiry(unit, EXPIRY_MS_MIN)?))
            }
            _ => return Err(RedisError::Syntax),
        }
    }

    // As in Redis, a `SET` without an expiry option removes the key's expiry time.
    build_set(name, value, end.unwrap_or(ExpiryChange::Remove), when, answer)
}

fn parse_setex(args: &mut Args<'_>, unit: &str) -> ParseResult {
    let name = args.text()?;
    let end = args.expiry(unit, EXPIRY_MS_MIN)?;
    build_set(name, args.text()?, ExpiryChange::Set(end), SetCondition::Always, SetReplyKind::Done)
}

fn parse_getex(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let end = match args.next_option().as_deref() {
        None => ExpiryChange::Keep,
        Some("PERSIST") => ExpiryChange::Remove,
        Some(unit) => ExpiryChange::Set(args.expiry(unit, EXPIRY_MS_MIN)?),
    };
    Ok(StringCommand::GetEx { name, end }.into())
}

fn parse_setrange(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let at = args.int()?;
    let at = u64::try_from(at).map_err(|_| RedisError::new("ERR offset is out of range"))?;
    Ok(StringCommand::Overwrite { name, at, value: args.text()? }.into())
}
