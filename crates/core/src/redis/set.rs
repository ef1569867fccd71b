//! Runs the Redis commands on sets, such as `SADD`, `SMEMBERS` and `SUNION`, on a [`Draft`]: the
//! in-memory copy of the keys.
//!
//! [`Draft::members`] reads a missing key as empty. [`Draft::edit`] creates a missing key, and
//! deletes a key that becomes empty. Its third argument lists the strings that the edit may add,
//! for the size check, so it is `[]` for a removal.

use bytes::Bytes;

use super::collection::{Member, Members};
use super::combine::combine_sets;
use super::draft::{CommandAbort, CommandResult, Draft, RunnableCommand};
use super::hash::{name_replies, reply_for_each, scan_reply};
use super::row::KeyType::Set;
use super::row::KeyValue;
use crate::command::{MemberScan, SetCommand, SetOperation};
use crate::reply::RedisReply;

impl RunnableCommand for SetCommand {
    fn run(&self, draft: &mut Draft<'_>) -> CommandResult {
        Ok(match self {
            Self::Members { name } => {
                RedisReply::Set(name_replies(draft.members(name, Set)?.all()?))
            }
            Self::Has { name, member } => draft.members(name, Set)?.has(member)?.into(),
            Self::HasMany { name, members } => {
                let set = draft.members(name, Set)?;
                reply_for_each(members, |member| Ok(set.has(member)?.into()))?
            }
            Self::Count { name } => RedisReply::count(draft.members(name, Set)?.len()?),
            // A scan without a cursor starts at the beginning.
            Self::Scan { name, pattern } => {
                Self::ScanFrom(MemberScan::first(name, pattern)).run(draft)?
            }
            Self::ScanFrom(MemberScan { name, pattern, cursor, .. }) => {
                let set = draft.members(name, Set)?;
                let (members, next_cursor) = set.scan(*cursor, pattern.as_ref())?;
                scan_reply(next_cursor, name_replies(members))
            }
            Self::Random { name, count, seed } => {
                let mut chosen_members =
                    name_replies(draft.members(name, Set)?.choose(*seed, count.unwrap_or(1))?);
                match count {
                    None => chosen_members.pop().unwrap_or(RedisReply::Nil),
                    Some(_) => RedisReply::List(chosen_members),
                }
            }
            Self::Combine { names, how, into } => {
                let combined_members = combine_sets(draft, names, *how)?.into_keys();
                match into {
                    Some(into) => draft.store(into, KeyValue::Set(combined_members.collect()))?,
                    None => RedisReply::Set(combined_members.map(RedisReply::Text).collect()),
                }
            }
            // `SINTERCARD`, where `max` is the option `LIMIT`.
            Self::CountCommon { names, max } => {
                let count = combine_sets(draft, names, SetOperation::Intersection)?.len();
                let is_unlimited = *max == 0;
                RedisReply::count(if is_unlimited { count } else { count.min(*max as usize) })
            }
            Self::Add { name, members } => draft.edit(name, Set, members, |set| {
                let mut added_count = 0;
                for member in members {
                    let is_new = add(set, member)?;
                    if is_new {
                        added_count += 1;
                    }
                }
                Ok(RedisReply::count(added_count))
            })?,
            Self::Remove { name, members } => {
                RedisReply::count(draft.edit(name, Set, [], |set| set.remove_all(members))?)
            }
            Self::Pop { name, count, seed } => draft.edit(name, Set, [], |set| {
                let pop_count = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
                let chosen_members = Vec::from_iter(
                    set.choose(*seed, pop_count)?.iter().map(|member| member.name.clone()),
                );
                set.remove_all(&chosen_members)?;

                Ok(match count {
                    None => RedisReply::text(chosen_members.first()),
                    Some(_) => {
                        RedisReply::Set(chosen_members.into_iter().map(RedisReply::Text).collect())
                    }
                })
            })?,
            Self::Move { from, to, member } => move_member(draft, from, to, member)?.into(),
        })
    }
}

/// Runs `SMOVE`. Returns whether the set `source_key` contained the member.
fn move_member(
    draft: &mut Draft<'_>,
    source_key: &Bytes,
    destination_key: &Bytes,
    member: &Bytes,
) -> Result<bool, CommandAbort> {
    if draft.members(source_key, Set)?.len()? == 0 {
        return Ok(false);
    }

    let is_member = draft.members(source_key, Set)?.has(member)?;
    // Check the destination's type before moving anything.
    draft.members(destination_key, Set)?;
    if is_member && source_key != destination_key {
        // Add the member to the destination before removing it from the source, because
        // only the addition can be refused.
        draft.edit(destination_key, Set, [member], |set| add(set, member))?;
        draft.edit(source_key, Set, [], |set| set.remove(member))?;
    }
    Ok(is_member)
}

/// Adds a member unless it exists, and returns whether it was added.
fn add(set: &mut Members<'_>, member: &Bytes) -> Result<bool, CommandAbort> {
    if set.has(member)? {
        return Ok(false);
    }
    set.put(Member::from_name(member.clone()))
}
