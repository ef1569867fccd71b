//! Redis commands on keys of any type. Here, `name` is the name of a key, and `end` is its expiry.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, NewExpiry, ParseResult, RedisCommandSpec, RedisError, commands, integer};
use crate::ids::CallerMs;

/// Commands on keys of any type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "AnyCommand")]
pub enum GenericCommand {
    /// `EXISTS`, `TOUCH`.
    Count { names: Vec<Bytes> },
    /// `DEL`, `UNLINK`.
    Delete { names: Vec<Bytes> },
    /// `TYPE`.
    Type { name: Bytes },
    /// `TTL`, `PTTL`.
    TimeLeft { name: Bytes, in_seconds: bool },
    /// `EXPIRETIME`, `PEXPIRETIME`.
    #[serde(rename = "EndTime")]
    ExpireTime { name: Bytes, in_seconds: bool },
    /// `EXPIRE` and its variants. An expiry in the past deletes the key.
    #[serde(rename = "SetEnd")]
    SetExpiry { name: Bytes, end: NewExpiry, when: ExpiryCondition },
    /// `PERSIST`.
    Persist { name: Bytes },
    /// `RENAME`, or `RENAMENX` if `only_new` is set.
    Rename { from: Bytes, to: Bytes, only_new: bool },
    /// `COPY`.
    Copy { from: Bytes, to: Bytes, replace: bool },
    /// `FLUSHDB`, or `FLUSHALL` if `all` is set.
    Flush { all: bool },
    /// The Redis commands `PUBLISH` and `SPUBLISH`. The node that proposes the command sets
    /// `receivers` to the number of subscribers.
    Publish { message: ChannelMessage, receivers: u32 },
    /// `JETON.ADOPT`: declares that the Redis key holds an existing web session, which began in
    /// another store or before `redis_subjects` was configured. `since` is the earliest time at
    /// which the session may have begun. The declaration applies to the value that the key has at
    /// the end of this log entry.
    Adopt { name: Bytes, since: CallerMs },
}

/// A message for the subscribers of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMessage {
    pub channel: Bytes,
    pub text: Bytes,
    /// Whether the message was sent with `SPUBLISH`, whose channels are separate from those of
    /// `PUBLISH`.
    pub is_sharded: bool,
}

/// The condition for replacing a key's expiry. A key without an expiry counts as having an infinite
/// TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "EndWhen")]
pub enum ExpiryCondition {
    Always,
    /// `NX`: only if the key has no expiry.
    Absent,
    /// `XX`: only if the key has an expiry.
    Present,
    /// `GT`: only if the new expiry is later.
    Later,
    /// `LT`: only if the new expiry is earlier.
    Earlier,
    /// `XX LT`: only if the key has an expiry, and the new expiry is earlier.
    PresentAndEarlier,
}

// Values for the `in_seconds` parameter of the parsers.
pub(super) const SECONDS: bool = true;
pub(super) const MILLISECONDS: bool = false;

// Columns: name, arity, reads or writes, [first key, last key, key step], parser.
// As in Redis' `COMMAND INFO`, the arity includes the name, and `-n` means at least `n`.
commands! {
    "exists" -2 reads [1 -1 1]
        |args| Ok(GenericCommand::Count { names: args.take_remaining() }.into());
    "touch" -2 reads [1 -1 1]
        |args| Ok(GenericCommand::Count { names: args.take_remaining() }.into());
    "del" -2 writes [1 -1 1]
        |args| Ok(GenericCommand::Delete { names: args.take_remaining() }.into());
    "unlink" -2 writes [1 -1 1]
        |args| Ok(GenericCommand::Delete { names: args.take_remaining() }.into());
    "type" 2 reads [1 1 1] |args| Ok(GenericCommand::Type { name: args.text()? }.into());
    "ttl" 2 reads [1 1 1] |args| parse_ttl(args, SECONDS);
    "pttl" 2 reads [1 1 1] |args| parse_ttl(args, MILLISECONDS);
    "expiretime" 2 reads [1 1 1] |args| parse_expire_time(args, SECONDS);
    "pexpiretime" 2 reads [1 1 1] |args| parse_expire_time(args, MILLISECONDS);
    "expire" -3 writes [1 1 1] |args| parse_expire(args, "EX");
    "pexpire" -3 writes [1 1 1] |args| parse_expire(args, "PX");
    "expireat" -3 writes [1 1 1] |args| parse_expire(args, "EXAT");
    "pexpireat" -3 writes [1 1 1] |args| parse_expire(args, "PXAT");
    "persist" 2 writes [1 1 1] |args| Ok(GenericCommand::Persist { name: args.text()? }.into());
    "rename" 3 writes [1 2 1] |args| parse_rename(args, false);
    "renamenx" 3 writes [1 2 1] |args| parse_rename(args, true);
    "copy" -3 writes [1 2 1] parse_copy;
    "flushdb" -1 writes [0 0 0] |args| parse_flush(args, false);
    "flushall" -1 writes [0 0 0] |args| parse_flush(args, true);
    "publish" 3 writes [0 0 0] |args| parse_publish(args, false);
    "spublish" 3 writes [1 1 1] |args| parse_publish(args, true);
    "jeton.adopt" 3 writes [1 1 1] parse_adopt;
}

fn parse_adopt(args: &mut Args<'_>) -> ParseResult {
    let name = args.text()?;
    let since_ms = integer(&args.text()?).and_then(|millis| u64::try_from(millis).ok());
    Ok(GenericCommand::Adopt { name, since: CallerMs(since_ms.ok_or(RedisError::NotInteger)?) }
        .into())
}

fn parse_publish(args: &mut Args<'_>, is_sharded: bool) -> ParseResult {
    let message = ChannelMessage { channel: args.text()?, text: args.text()?, is_sharded };
    Ok(GenericCommand::Publish { message, receivers: 0 }.into())
}

fn parse_ttl(args: &mut Args<'_>, in_seconds: bool) -> ParseResult {
    Ok(GenericCommand::TimeLeft { name: args.text()?, in_seconds }.into())
}

fn parse_expire_time(args: &mut Args<'_>, in_seconds: bool) -> ParseResult {
    Ok(GenericCommand::ExpireTime { name: args.text()?, in_seconds }.into())
}

fn parse_expire(args: &mut Args<'_>, unit: &str) -> ParseResult {
    let name = args.text()?;
    // There is no minimum: a negative expiry is valid, and deletes the key.
    let end = args.expiry(unit, i64::MIN)?;

    let mut absent = false;
    let mut present = false;
    let mut later = false;
    let mut earlier = false;
    while let Some(option) = args.next_option() {
        match &*option {
            "NX" => absent = true,
            "XX" => present = true,
            "GT" => later = true,
            "LT" => earlier = true,
            other => return Err(RedisError::new(&format!("ERR Unsupported option {other}"))),
        }
    }

    if absent && (present || later || earlier) {
        let message = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(RedisError::new(message));
    }
    if later && earlier {
        let message = "ERR GT and LT options at the same time are not compatible";
        return Err(RedisError::new(message));
    }

    let when = if absent {
        ExpiryCondition::Absent
    } else if later {
        ExpiryCondition::Later
    } else if earlier && present {
        ExpiryCondition::PresentAndEarlier
    } else if earlier {
        ExpiryCondition::Earlier
    } else if present {
        ExpiryCondition::Present
    } else {
        ExpiryCondition::Always
    };

    Ok(GenericCommand::SetExpiry { name, end, when }.into())
}

fn parse_rename(args: &mut Args<'_>, only_new: bool) -> ParseResult {
    Ok(GenericCommand::Rename { from: args.text()?, to: args.text()?, only_new }.into())
}

fn parse_copy(args: &mut Args<'_>) -> ParseResult {
    let from = args.text()?;
    let to = args.text()?;

    if from == to {
        return Err(RedisError::new("ERR source and destination objects are the same"));
    }
    if args.skip_keyword("DB") {
        return Err(RedisError::new(
            "ERR Jeton copies keys within one database only: leave DB out",
        ));
    }

    Ok(GenericCommand::Copy { from, to, replace: args.skip_keyword("REPLACE") }.into())
}

fn parse_flush(args: &mut Args<'_>, all: bool) -> ParseResult {
    // `ASYNC` and `SYNC` are accepted but ignored. The flushed keys always disappear at once, and
    // their memory is freed later.
    if !args.skip_keyword("ASYNC") {
        args.skip_keyword("SYNC");
    }
    Ok(GenericCommand::Flush { all }.into())
}
