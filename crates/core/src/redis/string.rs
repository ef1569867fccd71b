//! Commands on strings.

use bytes::Bytes;

use super::draft::{CommandResult, Draft, Key, KeySource, Stop, check};
use super::list::span;
use super::number::add_float;
use super::row::{KeyValue, Typed};
use crate::budget::Work;
use crate::command::{RedisError, SetAnswer, SetText, SetWhen, TextCommand, integer};
use crate::limits;
use crate::reply::RedisAnswer;

impl TextCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        Ok(match self {
            Self::Get { name } => RedisAnswer::text(keys.value(name)?),
            Self::GetMany { names } => {
                let mut values = Vec::with_capacity(names.len());
                for name in names {
                    // Keys of other types count as missing.
                    let text = keys.get(name)?.and_then(|key| Bytes::of(&key.value));
                    values.push(RedisAnswer::text(text));
                }
                RedisAnswer::List(values)
            }
            Self::Length { name } => RedisAnswer::count(keys.value(name)?.map_or(0, Bytes::len)),
            Self::Range { name, from, to } => {
                let text = keys.value::<Bytes>(name)?.cloned().unwrap_or_default();
                RedisAnswer::Text(text.slice(span(*from, *to, text.len())))
            }
            Self::Set(set) => set.run(keys)?,
            Self::SetMany { pairs, only_new } => {
                for (name, _) in pairs.iter().filter(|_| *only_new) {
                    if keys.get(name)?.is_some() {
                        return Ok(false.into());
                    }
                }
                pairs.iter().try_for_each(|(name, value)| check(name, value.len()))?;
                for (name, value) in pairs {
                    keys.put(name, Key::new(value.clone().into(), None))?;
                }
                if *only_new { true.into() } else { RedisAnswer::Ok }
            }
            Self::GetDelete { name } => {
                keys.delete_ended(name)?;
                let text = RedisAnswer::text(keys.value(name)?);
                if text != RedisAnswer::Nil {
                    keys.delete(name)?;
                }
                text
            }
            Self::GetSetEnd { name, end } => {
                let text = RedisAnswer::text(keys.value(name)?);
                keys.set_end(name, *end)?;
                text
            }
            Self::Append { name, value } => keys.edit_copy(name, |text: &mut Bytes| {
                *text = [&text[..], value].concat().into();
                Ok((RedisAnswer::count(text.len()), true))
            })?,
            Self::Overwrite { name, at, value } => keys.edit_copy(name, |text: &mut Bytes| {
                if value.is_empty() {
                    return Ok((RedisAnswer::count(text.len()), false));
                }
                let end = at.saturating_add(value.len() as u64);
                if end > limits::KEY_VALUE_BYTES_MAX as u64 {
                    return Err(RedisError::ValueTooLarge { bytes: end });
                }
                let (at, end) = (*at as usize, end as usize);
                let mut new = text.to_vec();
                new.resize(new.len().max(end), 0);
                new[at..end].copy_from_slice(value);
                *text = new.into();
                Ok((RedisAnswer::count(text.len()), true))
            })?,
            Self::Add { name, by } => {
                let old = match keys.all_of::<Bytes>(name, Work::visited)?.0 {
                    Some(text) => integer(text).ok_or(RedisError::NotInteger)?,
                    None => 0,
                };
                let new = old.checked_add(*by).ok_or(RedisError::Overflow)?;
                keys.put_value(name, KeyValue::Text(new.to_string().into()))?;
                RedisAnswer::Int(new)
            }
            Self::AddFloat { name, by } => {
                let old = keys.value::<Bytes>(name)?.cloned();
                let new = add_float(keys, old.as_ref(), *by, RedisError::NotFloat)?;
                keys.put_value(name, KeyValue::Text(new.clone()))?;
                RedisAnswer::Text(new)
            }
        })
    }
}

impl SetText {
    fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        let old = keys.get(&self.name)?.cloned();
        let shown = match (self.answer, &old) {
            (SetAnswer::Old, Some(key)) => match &key.value {
                KeyValue::Text(text) => RedisAnswer::Text(text.clone()),
                _ => return Err(Stop::Refused(RedisError::WrongType)),
            },
            _ => RedisAnswer::Nil,
        };
        let sets = match self.when {
            SetWhen::Always => true,
            SetWhen::Absent => old.is_none(),
            SetWhen::Present => old.is_some(),
        };
        if sets {
            let end = keys.end(self.end, old.and_then(|key| key.end));
            keys.put(&self.name, Key::new(self.value.clone().into(), end))?;
        }
        Ok(match self.answer {
            SetAnswer::Done if sets => RedisAnswer::Ok,
            SetAnswer::Done | SetAnswer::Old => shown,
            SetAnswer::Number => sets.into(),
        })
    }
}
