//! Commands on hashes.

use bytes::Bytes;

use super::draft::{CommandResult, Draft, KeySource, Stop, growth};
use super::number::{SeededRandom, add_float};
use super::pattern::matches;
use super::row::Hash;
use crate::budget::{Budget, Work};
use crate::command::{HashCommand, RedisError, integer};
use crate::reply::RedisAnswer;

impl HashCommand {
    pub(super) fn run<S: KeySource>(&self, keys: &mut Draft<S>) -> CommandResult {
        let none = Hash::new();
        let text = |text: &Bytes| RedisAnswer::Text(text.clone());
        Ok(match self {
            Self::Get { name, field } => {
                RedisAnswer::text(keys.value::<Hash>(name)?.and_then(|hash| hash.get(field)))
            }
            Self::GetMany { name, fields } => {
                let hash = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::List(fields.iter().map(|it| RedisAnswer::text(hash.get(it))).collect())
            }
            Self::GetAll { name } => {
                let hash = keys.value(name)?.unwrap_or(&none);
                RedisAnswer::Map(hash.iter().map(|(it, value)| (text(it), text(value))).collect())
            }
            Self::Fields { name } => RedisAnswer::texts(keys.value(name)?.unwrap_or(&none).keys()),
            Self::Values { name } => {
                RedisAnswer::texts(keys.value(name)?.unwrap_or(&none).values())
            }
            Self::Has { name, field } => {
                keys.value(name)?.unwrap_or(&none).contains_key(field).into()
            }
            Self::Count { name } => RedisAnswer::count(keys.value(name)?.unwrap_or(&none).len()),
            Self::Length { name, field } => {
                let value = keys.value(name)?.unwrap_or(&none).get(field);
                RedisAnswer::count(value.map_or(0, Bytes::len))
            }
            Self::Scan { name, pattern } => {
                let (hash, budget) = keys.all_of(name, Work::visited)?;
                let hash = hash.unwrap_or(&none).iter();
                let found = hash.filter(|(field, _)| fits(pattern.as_ref(), field, budget));
                page(found.flat_map(|(field, value)| [text(field), text(value)]))
            }
            Self::Random { name, count, with_values, seed } => {
                let hash = keys.all_of(name, Work::built)?.0.unwrap_or(&none);
                let all = hash.iter().map(|(field, value)| (text(field), text(value))).collect();
                let chosen = SeededRandom(*seed).choose(all, count.unwrap_or(1));
                match count {
                    None => chosen.into_iter().next().map_or(RedisAnswer::Nil, |(field, _)| field),
                    Some(_) if *with_values => RedisAnswer::Pairs(chosen),
                    Some(_) => {
                        RedisAnswer::List(chosen.into_iter().map(|(field, _)| field).collect())
                    }
                }
            }
            Self::Set { name, pairs, counts } => {
                let added = growth(pairs.iter().flat_map(|(field, value)| [field, value]));
                let new = keys.edit(name, added, |hash: &mut Hash| {
                    let before = hash.len();
                    hash.extend(pairs.iter().cloned());
                    Ok((hash.len() - before, true))
                })?;
                if *counts { RedisAnswer::count(new) } else { RedisAnswer::Ok }
            }
            Self::SetNew { name, field, value } => {
                keys.edit(name, growth([field, value]), |hash: &mut Hash| {
                    let is_new = !hash.contains_key(field);
                    if is_new {
                        hash.insert(field.clone(), value.clone());
                    }
                    Ok((is_new.into(), is_new))
                })?
            }
            Self::Delete { name, fields } => keys.edit(name, 0, |hash: &mut Hash| {
                let count = fields.iter().filter(|field| hash.remove(*field).is_some()).count();
                Ok((RedisAnswer::count(count), count > 0))
            })?,
            Self::Add { name, field, by } => {
                let old = field_of(keys, name, field)?;
                keys.pay(Work::read(old.as_ref().map_or(0, Bytes::len)))?;
                let old = old.map_or(Some(0), |text| integer(&text));
                let old = old.ok_or(RedisError::FieldNotInteger)?;
                let new = old.checked_add(*by).ok_or(RedisError::Overflow)?;
                set_field(keys, name, field, new.to_string().into())?;
                RedisAnswer::Int(new)
            }
            Self::AddFloat { name, field, by } => {
                let old = field_of(keys, name, field)?;
                let new = add_float(keys, old.as_ref(), *by, RedisError::FieldNotFloat)?;
                set_field(keys, name, field, new.clone())?;
                RedisAnswer::Text(new)
            }
        })
    }
}

fn field_of<S: KeySource>(
    keys: &mut Draft<S>,
    name: &Bytes,
    field: &Bytes,
) -> Result<Option<Bytes>, Stop> {
    Ok(keys.value::<Hash>(name)?.and_then(|hash| hash.get(field)).cloned())
}

fn set_field<S: KeySource>(
    keys: &mut Draft<S>,
    name: &Bytes,
    field: &Bytes,
    value: Bytes,
) -> Result<(), Stop> {
    keys.edit(name, growth([field, &value]), |hash: &mut Hash| {
        hash.insert(field.clone(), value);
        Ok(((), true))
    })
}

/// Whether a name matches a pattern, if there is one.
pub(super) fn fits(pattern: Option<&Bytes>, name: &[u8], budget: &Budget) -> bool {
    pattern.is_none_or(|pattern| matches(pattern, name, budget))
}

/// The only page of a scan through one value.
pub(super) fn page(found: impl Iterator<Item = RedisAnswer>) -> RedisAnswer {
    let cursor = RedisAnswer::Text(Bytes::from_static(b"0"));
    RedisAnswer::List(vec![cursor, RedisAnswer::List(found.collect())])
}
