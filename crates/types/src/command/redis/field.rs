//! Commands on the lifetimes of a hash's fields.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Args, EndChange, EndWhen, NewEnd, Parsed, RedisCommandSpec, RedisError, SetWhen, commands,
};
use crate::ids::UnixMs;

/// Commands on the lifetimes of a hash's fields. An expiry time in the past deletes a field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FieldCommand {
    /// `HTTL`, `HPTTL`, `HEXPIRETIME`, `HPEXPIRETIME`.
    Time { name: Bytes, fields: Vec<Bytes>, is_left: bool, in_seconds: bool },
    /// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT`, `HPEXPIREAT`.
    SetEnd { name: Bytes, fields: Vec<Bytes>, end: NewEnd, when: EndWhen },
    /// `HPERSIST`.
    Persist { name: Bytes, fields: Vec<Bytes> },
    /// `HGETEX`, `HGETDEL`.
    Get { name: Bytes, fields: Vec<Bytes>, end: EndChange },
    /// `HSETEX`.
    Set { name: Bytes, pairs: Vec<(Bytes, Bytes)>, when: SetWhen, end: EndChange },
}

commands! {
    "httl" -5 reads [1 1 1] |it| time(it, true, true);
    "hpttl" -5 reads [1 1 1] |it| time(it, true, false);
    "hexpiretime" -5 reads [1 1 1] |it| time(it, false, true);
    "hpexpiretime" -5 reads [1 1 1] |it| time(it, false, false);
    "hexpire" -6 writes [1 1 1] |it| set_end(it, "EX");
    "hpexpire" -6 writes [1 1 1] |it| set_end(it, "PX");
    "hexpireat" -6 writes [1 1 1] |it| set_end(it, "EXAT");
    "hpexpireat" -6 writes [1 1 1] |it| set_end(it, "PXAT");
    "hpersist" -5 writes [1 1 1] |it| {
        Ok(FieldCommand::Persist { name: it.text()?, fields: fields(it, 1)? }.into())
    };
    "hgetdel" -5 writes [1 1 1] |it| {
        let end = EndChange::Set(NewEnd::At(UnixMs(0)));
        Ok(FieldCommand::Get { name: it.text()?, fields: fields(it, 1)?, end }.into())
    };
    "hgetex" -5 writes [1 1 1] |it| {
        let name = it.text()?;
        let end = end(it, ("PERSIST", EndChange::Remove))?;
        let end = end.unwrap_or(EndChange::Keep);
        Ok(FieldCommand::Get { name, fields: fields(it, 1)?, end }.into())
    };
    "hsetex" -6 writes [1 1 1] set;
}

/// Parses `FIELDS`, the field count, and `args_per_field` arguments for each field.
fn fields(it: &mut Args<'_>, each: usize) -> Result<Vec<Bytes>, RedisError> {
    if !it.skip("FIELDS") {
        let words = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(RedisError::new(words));
    }
    let count = it.count()?;
    let words = it.all();
    if count == 0 || count.saturating_mul(each as u64) != words.len() as u64 {
        let words = "ERR The `numfields` parameter must match the number of arguments";
        return Err(RedisError::new(words));
    }
    Ok(words)
}

/// Parses an expiry option with its value, or the `alternative` option.
fn end(it: &mut Args<'_>, other: (&str, EndChange)) -> Result<Option<EndChange>, RedisError> {
    match ["EX", "PX", "EXAT", "PXAT"].into_iter().find(|unit| it.skip(unit)) {
        Some(unit) => Ok(Some(EndChange::Set(it.end(unit, 0)?))),
        None => Ok(it.one_of([other])),
    }
}

fn time(it: &mut Args<'_>, is_left: bool, in_seconds: bool) -> Parsed {
    Ok(FieldCommand::Time { name: it.text()?, fields: fields(it, 1)?, is_left, in_seconds }.into())
}

fn set_end(it: &mut Args<'_>, unit: &str) -> Parsed {
    use EndWhen::{Absent, Always, Earlier, Later, Present};
    let name = it.text()?;
    let end = it.end(unit, 0)?;
    let when = it.one_of([("NX", Absent), ("XX", Present), ("GT", Later), ("LT", Earlier)]);
    let when = when.unwrap_or(Always);
    Ok(FieldCommand::SetEnd { name, fields: fields(it, 1)?, end, when }.into())
}

fn set(it: &mut Args<'_>) -> Parsed {
    let conditions = [("FNX", SetWhen::Absent), ("FXX", SetWhen::Present)];
    let name = it.text()?;
    let when = it.one_of(conditions);
    let end = end(it, ("KEEPTTL", EndChange::Keep))?.unwrap_or(EndChange::Remove);
    let when = when.or_else(|| it.one_of(conditions)).unwrap_or(SetWhen::Always);
    let pairs = fields(it, 2)?.as_chunks::<2>().0.iter().cloned().map(Into::into).collect();
    Ok(FieldCommand::Set { name, pairs, when, end }.into())
}
