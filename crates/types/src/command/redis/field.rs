//! Parses the Redis commands on the lifetimes of a hash's fields. Here, `name` is the name of a
//! key, and `end` is a field's expiry.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::any::{MILLISECONDS, SECONDS};
use super::{
    Args, ExpiryChange, ExpiryCondition, NewExpiry, ParseResult, RedisCommandSpec, RedisError,
    SetCondition, commands,
};
use crate::ids::UnixMs;

/// Commands on the lifetimes of a hash's fields. An expiry time in the past deletes a field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FieldCommand {
    /// `HTTL`, `HPTTL`, `HEXPIRETIME`, `HPEXPIRETIME`. With `is_left`, the reply is the remaining
    /// lifetime instead of the expiry time.
    Time { name: Bytes, fields: Vec<Bytes>, is_left: bool, in_seconds: bool },
    /// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT`, `HPEXPIREAT`.
    #[serde(rename = "SetEnd")]
    SetExpiry { name: Bytes, fields: Vec<Bytes>, end: NewExpiry, when: ExpiryCondition },
    /// `HPERSIST`.
    Persist { name: Bytes, fields: Vec<Bytes> },
    /// `HGETEX`, `HGETDEL`.
    Get { name: Bytes, fields: Vec<Bytes>, end: ExpiryChange },
    /// `HSETEX`.
    Set { name: Bytes, pairs: Vec<(Bytes, Bytes)>, when: SetCondition, end: ExpiryChange },
}

// Values for the `is_left` parameter of `parse_ttl`.
const TIME_LEFT: bool = true;
const EXPIRY_TIME: bool = false;

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "httl" -5 reads [1 1 1] |args| parse_ttl(args, TIME_LEFT, SECONDS);
    "hpttl" -5 reads [1 1 1] |args| parse_ttl(args, TIME_LEFT, MILLISECONDS);
    "hexpiretime" -5 reads [1 1 1] |args| parse_ttl(args, EXPIRY_TIME, SECONDS);
    "hpexpiretime" -5 reads [1 1 1] |args| parse_ttl(args, EXPIRY_TIME, MILLISECONDS);
    "hexpire" -6 writes [1 1 1] |args| parse_expire(args, "EX");
    "hpexpire" -6 writes [1 1 1] |args| parse_expire(args, "PX");
    "hexpireat" -6 writes [1 1 1] |args| parse_expire(args, "EXAT");
    "hpexpireat" -6 writes [1 1 1] |args| parse_expire(args, "PXAT");
    "hpersist" -5 writes [1 1 1] |args| {
        Ok(FieldCommand::Persist { name: args.text()?, fields: parse_fields(args, 1)? }.into())
    };
    "hgetdel" -5 writes [1 1 1] |args| {
        // Implement `HGETDEL` as a read that also sets the fields' expiry to a time in the past,
        // which deletes the fields.
        let end = ExpiryChange::Set(NewExpiry::At(UnixMs(0)));
        Ok(FieldCommand::Get { name: args.text()?, fields: parse_fields(args, 1)?, end }.into())
    };
    "hgetex" -5 writes [1 1 1] |args| {
        let name = args.text()?;
        let end = parse_expiry(args, ("PERSIST", ExpiryChange::Remove))?;
        let end = end.unwrap_or(ExpiryChange::Keep);
        Ok(FieldCommand::Get { name, fields: parse_fields(args, 1)?, end }.into())
    };
    "hsetex" -6 writes [1 1 1] parse_set;
}

/// Parses `FIELDS`, the field count, and `args_per_field` arguments for each field.
fn parse_fields(args: &mut Args<'_>, args_per_field: usize) -> Result<Vec<Bytes>, RedisError> {
    if !args.skip_keyword("FIELDS") {
        let message = "ERR Mandatory argument FIELDS is missing or not at the right position";
        return Err(RedisError::new(message));
    }

    let count = args.count()?;
    let values = args.take_remaining();
    if count == 0 || count.saturating_mul(args_per_field as u64) != values.len() as u64 {
        let message = "ERR The `numfields` parameter must match the number of arguments";
        return Err(RedisError::new(message));
    }

    Ok(values)
}

/// Parses an optional `EX`, `PX`, `EXAT` or `PXAT` with its value. `alternative` holds one more
/// accepted keyword, such as `PERSIST`, and the result to return for that keyword.
fn parse_expiry(
    args: &mut Args<'_>,
    alternative: (&str, ExpiryChange),
) -> Result<Option<ExpiryChange>, RedisError> {
    for unit in ["EX", "PX", "EXAT", "PXAT"] {
        if args.skip_keyword(unit) {
            return Ok(Some(ExpiryChange::Set(args.expiry(unit, 0)?)));
        }
    }
    Ok(args.one_of([alternative]))
}

fn parse_ttl(args: &mut Args<'_>, is_left: bool, in_seconds: bool) -> ParseResult {
    Ok(FieldCommand::Time {
        name: args.text()?,
        fields: parse_fields(args, 1)?,
        is_left,
        in_seconds,
    }
    .into())
}

fn parse_expire(args: &mut Args<'_>, unit: &str) -> ParseResult {
    use ExpiryCondition::{Absent, Always, Earlier, Later, Present};
    let name = args.text()?;
    let end = args.expiry(unit, 0)?;
    let when = args.one_of([("NX", Absent), ("XX", Present), ("GT", Later), ("LT", Earlier)]);
    let when = when.unwrap_or(Always);
    Ok(FieldCommand::SetExpiry { name, fields: parse_fields(args, 1)?, end, when }.into())
}

fn parse_set(args: &mut Args<'_>) -> ParseResult {
    let conditions = [("FNX", SetCondition::Absent), ("FXX", SetCondition::Present)];
    let name = args.text()?;
    let when = args.one_of(conditions);
    let end = parse_expiry(args, ("KEEPTTL", ExpiryChange::Keep))?.unwrap_or(ExpiryChange::Remove);
    // The condition (`FNX` or `FXX`) may come before or after the expiry option, so try to parse it
    // again here.
    let when = when.or_else(|| args.one_of(conditions)).unwrap_or(SetCondition::Always);

    // The arguments alternate between fields and values. Group them into pairs.
    let fields_and_values = parse_fields(args, 2)?;
    let (pairs, _) = fields_and_values.as_chunks::<2>();
    let pairs = pairs.iter().map(|[field, value]| (field.clone(), value.clone())).collect();
    Ok(FieldCommand::Set { name, pairs, when, end }.into())
}
