//! Commands on keys of any type.

#![allow(missing_docs, reason = "fields are the arguments that Redis documents")]

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Args, NewEnd, Parsed, RedisCommandSpec, RedisError, commands, integer};
use crate::ids::UnixMs;

/// Commands on keys of any type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AnyCommand {
    /// `EXISTS`, `TOUCH`.
    Count { names: Vec<Bytes> },
    /// `DEL`, `UNLINK`.
    Delete { names: Vec<Bytes> },
    /// `TYPE`.
    Type { name: Bytes },
    /// `TTL`, `PTTL`.
    TimeLeft { name: Bytes, in_seconds: bool },
    /// `EXPIRETIME`, `PEXPIRETIME`.
    EndTime { name: Bytes, in_seconds: bool },
    /// `EXPIRE` and its variants. An expiry in the past deletes the key.
    SetEnd { name: Bytes, end: NewEnd, when: EndWhen },
    /// `PERSIST`.
    Persist { name: Bytes },
    /// `RENAME`, `RENAMENX`.
    Rename { from: Bytes, to: Bytes, only_new: bool },
    /// `COPY`.
    Copy { from: Bytes, to: Bytes, replace: bool },
    /// `FLUSHDB`, `FLUSHALL`.
    Flush { all: bool },
    /// `PUBLISH`, `SPUBLISH`. The node that proposes it counts the `receivers`.
    Publish { message: ChannelMessage, receivers: u32 },
    /// `JETON.ADOPT`: the key's value at the end of this entry is a session that began at `since`
    /// or later, in another store or before there were rules.
    Adopt { name: Bytes, since: UnixMs },
}

/// A message for the subscribers of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMessage {
    pub channel: Bytes,
    pub text: Bytes,
    /// The channels of `SPUBLISH` are separate from the others.
    pub is_sharded: bool,
}

/// The condition for replacing a key's expiry. A key without an expiry counts as having an infinite
/// TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndWhen {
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

commands! {
    "exists" -2 reads [1 -1 1] |it| Ok(AnyCommand::Count { names: it.all() }.into());
    "touch" -2 reads [1 -1 1] |it| Ok(AnyCommand::Count { names: it.all() }.into());
    "del" -2 writes [1 -1 1] |it| Ok(AnyCommand::Delete { names: it.all() }.into());
    "unlink" -2 writes [1 -1 1] |it| Ok(AnyCommand::Delete { names: it.all() }.into());
    "type" 2 reads [1 1 1] |it| Ok(AnyCommand::Type { name: it.text()? }.into());
    "ttl" 2 reads [1 1 1] |it| time_left(it, true);
    "pttl" 2 reads [1 1 1] |it| time_left(it, false);
    "expiretime" 2 reads [1 1 1] |it| end_time(it, true);
    "pexpiretime" 2 reads [1 1 1] |it| end_time(it, false);
    "expire" -3 writes [1 1 1] |it| set_end(it, "EX");
    "pexpire" -3 writes [1 1 1] |it| set_end(it, "PX");
    "expireat" -3 writes [1 1 1] |it| set_end(it, "EXAT");
    "pexpireat" -3 writes [1 1 1] |it| set_end(it, "PXAT");
    "persist" 2 writes [1 1 1] |it| Ok(AnyCommand::Persist { name: it.text()? }.into());
    "rename" 3 writes [1 2 1] |it| rename(it, false);
    "renamenx" 3 writes [1 2 1] |it| rename(it, true);
    "copy" -3 writes [1 2 1] copy;
    "flushdb" -1 writes [0 0 0] |it| flush(it, false);
    "flushall" -1 writes [0 0 0] |it| flush(it, true);
    "publish" 3 writes [0 0 0] |it| publish(it, false);
    "spublish" 3 writes [1 1 1] |it| publish(it, true);
    "jeton.adopt" 3 writes [1 1 1] adopt;
}

fn adopt(args: &mut Args<'_>) -> Parsed {
    let name = args.text()?;
    let since = integer(&args.text()?).and_then(|millis| u64::try_from(millis).ok());
    Ok(AnyCommand::Adopt { name, since: UnixMs(since.ok_or(RedisError::NotInteger)?) }.into())
}

fn publish(it: &mut Args<'_>, is_sharded: bool) -> Parsed {
    let message = ChannelMessage { channel: it.text()?, text: it.text()?, is_sharded };
    Ok(AnyCommand::Publish { message, receivers: 0 }.into())
}

fn time_left(it: &mut Args<'_>, in_seconds: bool) -> Parsed {
    Ok(AnyCommand::TimeLeft { name: it.text()?, in_seconds }.into())
}

fn end_time(it: &mut Args<'_>, in_seconds: bool) -> Parsed {
    Ok(AnyCommand::EndTime { name: it.text()?, in_seconds }.into())
}

fn set_end(it: &mut Args<'_>, unit: &str) -> Parsed {
    let name = it.text()?;
    let end = it.end(unit, i64::MIN)?;
    let [mut absent, mut present, mut later, mut earlier] = [false; 4];
    while let Some(option) = it.option() {
        match &*option {
            "NX" => absent = true,
            "XX" => present = true,
            "GT" => later = true,
            "LT" => earlier = true,
            other => return Err(RedisError::new(&format!("ERR Unsupported option {other}"))),
        }
    }
    let when = match (absent, present, later, earlier) {
        (true, false, false, false) => EndWhen::Absent,
        (true, ..) => {
            let words = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(RedisError::new(words));
        }
        (_, _, true, true) => {
            let words = "ERR GT and LT options at the same time are not compatible";
            return Err(RedisError::new(words));
        }
        (_, _, true, _) => EndWhen::Later,
        (_, true, _, true) => EndWhen::PresentAndEarlier,
        (_, _, _, true) => EndWhen::Earlier,
        (_, true, ..) => EndWhen::Present,
        _ => EndWhen::Always,
    };
    Ok(AnyCommand::SetEnd { name, end, when }.into())
}

fn rename(it: &mut Args<'_>, only_new: bool) -> Parsed {
    Ok(AnyCommand::Rename { from: it.text()?, to: it.text()?, only_new }.into())
}

fn copy(it: &mut Args<'_>) -> Parsed {
    let from = it.text()?;
    let to = it.text()?;
    if from == to {
        return Err(RedisError::new("ERR source and destination objects are the same"));
    }
    if it.skip("DB") {
        return Err(RedisError::new(
            "ERR Jeton copies keys within one database only: leave DB out",
        ));
    }
    Ok(AnyCommand::Copy { from, to, replace: it.skip("REPLACE") }.into())
}

fn flush(it: &mut Args<'_>, all: bool) -> Parsed {
    // Both modes are ignored: a flush always takes effect at once, and frees memory later.
    let _ = it.skip("ASYNC") || it.skip("SYNC");
    Ok(AnyCommand::Flush { all }.into())
}
