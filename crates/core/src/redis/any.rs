//! Commands on keys of any type.

use std::sync::Arc;

use super::draft::{CommandResult, Draft, Key, KeySource, check};
use crate::command::{AnyCommand, EndChange, EndWhen, RedisError};
use crate::ids::UnixMs;
use crate::reply::RedisAnswer;

impl AnyCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        Ok(match self {
            Self::Count { names } => {
                let mut count = 0;
                for name in names {
                    count += usize::from(keys.get(name)?.is_some());
                }
                RedisAnswer::count(count)
            }
            Self::Delete { names } => {
                names.iter().try_for_each(|name| check(name, 0))?;
                let mut count = 0;
                for name in names {
                    count += usize::from(keys.delete(name)?);
                }
                RedisAnswer::count(count)
            }
            Self::Type { name } => {
                let kind = keys.get(name)?.map_or("none", |key| key.value.kind().name());
                RedisAnswer::Word(kind.into())
            }
            Self::TimeLeft { name, in_seconds } => {
                let now = keys.now;
                time(keys, name, |end| {
                    let left = end.since(now).0;
                    if *in_seconds { (left + 500) / 1_000 } else { left }
                })?
            }
            Self::EndTime { name, in_seconds } => {
                time(keys, name, |end| if *in_seconds { (end.0 + 500) / 1_000 } else { end.0 })?
            }
            Self::SetEnd { name, end, when } => {
                keys.delete_ended_by(name, EndChange::Set(*end))?;
                let Some(key) = keys.get(name)? else { return Ok(false.into()) };
                let (old, change) = (key.end.map(|end| end.at), EndChange::Set(*end));
                let new = keys.end(change, None).map_or(UnixMs(0), |end| end.at);
                let sets = match when {
                    EndWhen::Always => true,
                    EndWhen::Absent => old.is_none(),
                    EndWhen::Present => old.is_some(),
                    EndWhen::Later => old.is_some_and(|old| new > old),
                    EndWhen::Earlier => old.is_none_or(|old| new < old),
                    EndWhen::PresentAndEarlier => old.is_some_and(|old| new < old),
                };
                (sets && keys.set_end(name, change)?).into()
            }
            Self::Persist { name } => {
                let ends = keys.get(name)?.is_some_and(|key| key.end.is_some());
                (ends && keys.set_end(name, EndChange::Remove)?).into()
            }
            Self::Rename { from, to, only_new } => {
                let Some(key) = keys.get(from)?.cloned() else {
                    return Err(RedisError::NoSuchKey.into());
                };
                if keys.get(to)?.is_some() && *only_new {
                    return Ok(false.into());
                }
                if from != to {
                    keys.delete(from)?;
                    keys.put(to, Arc::unwrap_or_clone(key))?;
                }
                if *only_new { true.into() } else { RedisAnswer::Ok }
            }
            Self::Copy { from, to, replace } => {
                let Some(key) = keys.get(from)?.cloned() else { return Ok(false.into()) };
                let copies = *replace || keys.get(to)?.is_none();
                if copies {
                    keys.put(to, Key::clone(&key))?;
                }
                copies.into()
            }
            Self::Flush { all } => {
                keys.flush(*all);
                RedisAnswer::Ok
            }
        })
    }
}

/// -2: there is no such key. -1: it never ends.
fn time<S: KeySource>(
    keys: &mut Draft<S>,
    name: &bytes::Bytes,
    of_end: impl FnOnce(UnixMs) -> u64,
) -> CommandResult {
    let Some(key) = keys.get(name)? else { return Ok(RedisAnswer::Int(-2)) };
    Ok(RedisAnswer::Int(key.end.map_or(-1, |end| of_end(end.at) as i64)))
}
