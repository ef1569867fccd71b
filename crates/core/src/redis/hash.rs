//! Runs the Redis commands on hashes, such as `HGET`, `HSET` and `HSCAN`, on a [`Draft`]: the
//! in-memory copy of the keys. `field.rs` has the commands on the expiry of fields.
//!
//! [`Draft::members`] reads a missing key as empty. [`Draft::edit`] creates a missing key, and
//! deletes a key that becomes empty. Its third argument lists the strings that the edit may add,
//! for the size check, so it is `[]` for a removal.

use bytes::Bytes;

use super::collection::Member;
use super::draft::{CommandAbort, CommandResult, Draft, RunnableCommand};
use super::number::add_float;
use super::row::KeyType::Hash;
use crate::budget::Work;
use crate::command::{HashCommand, MemberScan, RedisError, integer};
use crate::reply::RedisReply;

impl RunnableCommand for HashCommand {
    fn run(&self, draft: &mut Draft<'_>) -> CommandResult {
        Ok(match self {
            Self::Get { name, field } => RedisReply::text(draft.members(name, Hash)?.value(field)?),
            Self::GetMany { name, fields } => {
                let hash = draft.members(name, Hash)?;
                reply_for_each(fields, |field| Ok(RedisReply::text(hash.value(field)?)))?
            }
            Self::GetAll { name } => {
                RedisReply::Map(pair_replies(draft.members(name, Hash)?.all()?))
            }
            Self::Fields { name } => {
                RedisReply::List(name_replies(draft.members(name, Hash)?.all()?))
            }
            Self::Values { name } => RedisReply::texts(
                draft.members(name, Hash)?.all()?.iter().map(|field| &field.value),
            ),
            Self::Has { name, field } => draft.members(name, Hash)?.has(field)?.into(),
            Self::Count { name } => RedisReply::count(draft.members(name, Hash)?.len()?),
            Self::Length { name, field } => {
                RedisReply::count(draft.members(name, Hash)?.value(field)?.map_or(0, Bytes::len))
            }
            Self::Scan { name, pattern } => {
                Self::ScanFrom(MemberScan::first(name, pattern)).run(draft)?
            }
            Self::ScanFrom(MemberScan { name, pattern, cursor, with_values }) => {
                let hash = draft.members(name, Hash)?;
                let (fields, next_cursor) = hash.scan(*cursor, pattern.as_ref())?;
                if *with_values {
                    scan_reply(
                        next_cursor,
                        pair_replies(fields).into_iter().flat_map(<[_; 2]>::from).collect(),
                    )
                } else {
                    scan_reply(next_cursor, name_replies(fields))
                }
            }
            Self::Random { name, count, with_values, seed } => {
                let hash = draft.members(name, Hash)?;
                let random_fields = hash.choose(*seed, count.unwrap_or(1))?;
                match count {
                    None => name_replies(random_fields).pop().unwrap_or(RedisReply::Nil),
                    Some(_) if *with_values => RedisReply::Pairs(pair_replies(random_fields)),
                    Some(_) => RedisReply::List(name_replies(random_fields)),
                }
            }
            Self::Set { name, pairs, counts } => {
                let added_strings = pairs.iter().flat_map(|(field, value)| [field, value]);
                let new_field_count = draft.edit(name, Hash, added_strings, |hash| {
                    let mut new_field_count = 0;
                    for pair in pairs {
                        let is_new = hash.put(Member::from_hash_field(pair.clone()))?;
                        if is_new {
                            new_field_count += 1;
                        }
                    }
                    Ok(new_field_count)
                })?;
                // `HSET` replies with the number of new fields, and `HMSET` with OK.
                if *counts { RedisReply::count(new_field_count) } else { RedisReply::Ok }
            }
            Self::SetNew { name, field, value } => {
                draft.edit(name, Hash, [field, value], |hash| {
                    let new = Member::from_hash_field((field.clone(), value.clone()));
                    if hash.has(field)? {
                        return Ok(false.into());
                    }
                    Ok(hash.put(new)?.into())
                })?
            }
            Self::Delete { name, fields } => {
                RedisReply::count(draft.edit(name, Hash, [], |hash| hash.remove_all(fields))?)
            }
            Self::Add { name, field, by } => {
                let old_text = draft.members(name, Hash)?.value(field)?.cloned();
                draft.charge(Work::read(old_text.as_ref().map_or(0, Bytes::len)))?;

                let old = match old_text {
                    Some(text) => integer(&text).ok_or(RedisError::FieldNotInteger)?,
                    None => 0,
                };
                let new = old.checked_add(*by).ok_or(RedisError::Overflow)?;
                set_value(draft, name, field, &new.to_string().into())?;
                RedisReply::Int(new)
            }
            Self::AddFloat { name, field, by } => {
                let old = draft.members(name, Hash)?.value(field)?.cloned();
                let new = add_float(draft, old.as_ref(), *by, RedisError::FieldNotFloat)?;
                set_value(draft, name, field, &new)?;
                RedisReply::Text(new)
            }
        })
    }
}

/// Sets a field's value, and preserves its expiry.
fn set_value(
    draft: &mut Draft<'_>,
    name: &Bytes,
    field: &Bytes,
    value: &Bytes,
) -> Result<bool, CommandAbort> {
    draft.edit(name, Hash, [field, value], |hash| {
        let field_expiry_ms = hash.get(field)?.map_or(0, |old| old.number);
        hash.put(Member {
            number: field_expiry_ms,
            ..Member::from_hash_field((field.clone(), value.clone()))
        })
    })
}

fn pair_replies(fields: Vec<&Member>) -> Vec<(RedisReply, RedisReply)> {
    let pair = |field: &Member| {
        (RedisReply::Text(field.name.clone()), RedisReply::Text(field.value.clone()))
    };
    fields.into_iter().map(pair).collect()
}

pub(super) fn name_replies(members: Vec<&Member>) -> Vec<RedisReply> {
    members.into_iter().map(|member| RedisReply::Text(member.name.clone())).collect()
}

/// Builds a list with one reply for each name.
pub(super) fn reply_for_each(
    names: &[Bytes],
    reply: impl FnMut(&Bytes) -> CommandResult,
) -> CommandResult {
    names.iter().map(reply).collect::<Result<_, _>>().map(RedisReply::List)
}

/// Builds the reply to a scan: the next cursor and the batch of results.
pub(super) fn scan_reply(next_cursor: u64, results: Vec<RedisReply>) -> RedisReply {
    RedisReply::List(vec![
        RedisReply::Text(next_cursor.to_string().into()),
        RedisReply::List(results),
    ])
}
