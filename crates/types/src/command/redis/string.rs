//! Commands on strings.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, NewEnd, Parsed, RedisCommandSpec, RedisError, commands};

/// Commands on strings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TextCommand {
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
    /// `MSET`, `MSETNX`.
    SetMany { pairs: Vec<(Bytes, Bytes)>, only_new: bool },
    /// `GETDEL`.
    GetDelete { name: Bytes },
    /// `GETEX`.
    GetSetEnd { name: Bytes, end: EndChange },
    /// `APPEND`.
    Append { name: Bytes, value: Bytes },
    /// `SETRANGE`.
    Overwrite { name: Bytes, at: u64, value: Bytes },
    /// `INCR`, `DECR`, `INCRBY`, `DECRBY`.
    Add { name: Bytes, by: i64 },
    /// `INCRBYFLOAT`.
    AddFloat { name: Bytes, by: f64 },
}

/// See [`TextCommand::Set`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetText {
    pub name: Bytes,
    pub value: Bytes,
    pub end: EndChange,
    pub when: SetWhen,
    pub answer: SetAnswer,
}

/// How a command changes the expiry time of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndChange {
    Keep,
    Remove,
    Set(NewEnd),
}

/// The condition for setting a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetWhen {
    Always,
    /// `NX`.
    Absent,
    /// `XX`.
    Present,
}

/// The form of the reply to `SET` or one of its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetAnswer {
    /// `OK`, or nil if the value was not set.
    Done,
    /// The old value.
    Old,
    /// 1 if the value was set, otherwise 0.
    Number,
}

commands! {
    "get" 2 reads [1 1 1] |it| Ok(TextCommand::Get { name: it.text()? }.into());
    "mget" -2 reads [1 -1 1] |it| Ok(TextCommand::GetMany { names: it.all() }.into());
    "strlen" 2 reads [1 1 1] |it| Ok(TextCommand::Length { name: it.text()? }.into());
    "getrange" 4 reads [1 1 1] range;
    "substr" 4 reads [1 1 1] range;
    "set" -3 writes [1 1 1] set;
    "setnx" 3 writes [1 1 1] |it| {
        plain(it.text()?, it.text()?, EndChange::Remove, SetWhen::Absent, SetAnswer::Number)
    };
    "setex" 4 writes [1 1 1] |it| set_with_end(it, "EX");
    "psetex" 4 writes [1 1 1] |it| set_with_end(it, "PX");
    "getset" 3 writes [1 1 1] |it| {
        plain(it.text()?, it.text()?, EndChange::Remove, SetWhen::Always, SetAnswer::Old)
    };
    "mset" -3 writes [1 -1 2] |it| {
        Ok(TextCommand::SetMany { pairs: it.pairs()?, only_new: false }.into())
    };
    "msetnx" -3 writes [1 -1 2] |it| {
        Ok(TextCommand::SetMany { pairs: it.pairs()?, only_new: true }.into())
    };
    "getdel" 2 writes [1 1 1] |it| Ok(TextCommand::GetDelete { name: it.text()? }.into());
    "getex" -2 writes [1 1 1] get_set_end;
    "append" 3 writes [1 1 1] |it| {
        Ok(TextCommand::Append { name: it.text()?, value: it.text()? }.into())
    };
    "setrange" 4 writes [1 1 1] overwrite;
    "incr" 2 writes [1 1 1] |it| Ok(TextCommand::Add { name: it.text()?, by: 1 }.into());
    "decr" 2 writes [1 1 1] |it| Ok(TextCommand::Add { name: it.text()?, by: -1 }.into());
    "incrby" 3 writes [1 1 1] |it| {
        Ok(TextCommand::Add { name: it.text()?, by: it.int()? }.into())
    };
    "decrby" 3 writes [1 1 1] |it| {
        let name = it.text()?;
        let by = it.int()?;
        let by = by.checked_neg().ok_or(RedisError::new("ERR decrement would overflow"))?;
        Ok(TextCommand::Add { name, by }.into())
    };
    "incrbyfloat" 3 writes [1 1 1] |it| {
        Ok(TextCommand::AddFloat { name: it.text()?, by: it.float()? }.into())
    };
}

fn range(it: &mut Args<'_>) -> Parsed {
    Ok(TextCommand::Range { name: it.text()?, from: it.int()?, to: it.int()? }.into())
}

fn plain(name: Bytes, value: Bytes, end: EndChange, when: SetWhen, answer: SetAnswer) -> Parsed {
    Ok(TextCommand::Set(SetText { name, value, end, when, answer }).into())
}

fn set(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let value = it.text()?;
    let mut end = None;
    let mut when = SetWhen::Always;
    let mut answer = SetAnswer::Done;
    while let Some(option) = it.option() {
        match &*option {
            "NX" if when != SetWhen::Present => when = SetWhen::Absent,
            "XX" if when != SetWhen::Absent => when = SetWhen::Present,
            "GET" => answer = SetAnswer::Old,
            "KEEPTTL" if end.is_none() => end = Some(EndChange::Keep),
            unit if end.is_none() => end = Some(EndChange::Set(it.end(unit, 1)?)),
            _ => return Err(RedisError::Syntax),
        }
    }
    plain(name, value, end.unwrap_or(EndChange::Remove), when, answer)
}

fn set_with_end(it: &mut Args<'_>, unit: &str) -> Parsed {
    let name = it.text()?;
    let end = it.end(unit, 1)?;
    plain(name, it.text()?, EndChange::Set(end), SetWhen::Always, SetAnswer::Done)
}

fn get_set_end(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let end = match it.option().as_deref() {
        None => EndChange::Keep,
        Some("PERSIST") => EndChange::Remove,
        Some(unit) => EndChange::Set(it.end(unit, 1)?),
    };
    Ok(TextCommand::GetSetEnd { name, end }.into())
}

fn overwrite(it: &mut Args<'_>) -> Parsed {
    let name = it.text()?;
    let at = it.int()?;
    let at = u64::try_from(at).map_err(|_| RedisError::new("ERR offset is out of range"))?;
    Ok(TextCommand::Overwrite { name, at, value: it.text()? }.into())
}
