//! Runs the Redis commands on the expiry of hash fields, such as `HEXPIRE`, `HTTL` and `HPERSIST`.
//!
//! In the commands, `end` means an expiry. A field stores its expiry in `Member::number`, in Unix
//! milliseconds, where 0 means that it never expires.

use bytes::Bytes;

use super::any::should_replace_expiry;
use super::collection::{Member, Members};
use super::draft::{CommandAbort, CommandResult, Draft, RunnableCommand};
use super::hash::reply_for_each;
use super::row::KeyExpiry;
use super::row::KeyType::Hash;
use crate::command::{ExpiryChange, FieldCommand, SetCondition};
use crate::ids::{Position, UnixMs};
use crate::reply::RedisReply;

const NO_FIELD_REPLY: RedisReply = RedisReply::Int(-2);
const NO_EXPIRY_REPLY: RedisReply = RedisReply::Int(-1);
const DELETED_REPLY: RedisReply = RedisReply::Int(2);

/// A change to the expiry of hash fields.
#[derive(Clone, Copy, PartialEq)]
enum FieldChange {
    Keep,
    /// Remove the expiry.
    Persist,
    /// Set this expiry. Also holds the log position of the command that sets it.
    ExpireAt(KeyExpiry, Position),
    /// Delete the field, because its new expiry has already passed.
    Delete,
}

impl FieldChange {
    fn new(draft: &Draft<'_>, change: ExpiryChange) -> Self {
        match draft.resolve_expiry(change, None) {
            Some(end) if end.at <= draft.now => Self::Delete,
            Some(end) => Self::ExpireAt(end, draft.position),
            None if change == ExpiryChange::Keep => Self::Keep,
            None => Self::Persist,
        }
    }

    /// Applies this expiry change to `field`, and stores the result in `hash`. `field.number` holds
    /// the field's previous expiry.
    fn write(self, hash: &mut Members<'_>, field: Member) -> Result<bool, CommandAbort> {
        match self {
            Self::Keep => hash.put(field),
            Self::Persist => hash.put(Member { number: 0, ..field }),
            Self::ExpireAt(end, write_position) => {
                hash.put_field((field.name, field.value), end, write_position)
            }
            Self::Delete => hash.remove(&field.name),
        }
    }

    /// Applies the change to `fields` of the hash `name`, and returns one reply per field. For an
    /// existing field, `decide` returns whether to change it and what to reply. A missing field
    /// gets the reply `missing_reply`.
    fn apply(
        self,
        draft: &mut Draft<'_>,
        name: &Bytes,
        fields: &[Bytes],
        missing_reply: &RedisReply,
        decide: impl Fn(&Member) -> (bool, RedisReply),
    ) -> CommandResult {
        // Return early for a missing key, because `edit` would remove the row of an expired key.
        // Only a command that deletes fields may do that.
        if self != Self::Delete && draft.get(name)?.is_none() {
            return reply_for_each(fields, |_| Ok(missing_reply.clone()));
        }

        draft.edit(name, Hash, [], |hash| {
            reply_for_each(fields, |field_name| {
                let Some(field) = hash.get(field_name)?.cloned() else {
                    // Also delete a field that appears missing: it may be expired but still stored.
                    if self == Self::Delete {
                        hash.remove(field_name)?;
                    }
                    return Ok(missing_reply.clone());
                };

                let (should_change, reply) = decide(&field);
                if should_change {
                    self.write(hash, field)?;
                }
                Ok(reply)
            })
        })
    }
}

fn field_expiry(field: &Member) -> Option<UnixMs> {
    (field.number > 0).then_some(UnixMs(field.number))
}

/// Returns whether every field in `pairs` meets the condition of a write, such as not existing yet.
fn all_fields_meet(
    when: SetCondition,
    hash: &Members<'_>,
    pairs: &[(Bytes, Bytes)],
) -> Result<bool, CommandAbort> {
    if when == SetCondition::Always {
        return Ok(true);
    }

    let must_exist = when == SetCondition::Present;
    for (field, _) in pairs {
        if hash.has(field)? != must_exist {
            return Ok(false);
        }
    }
    Ok(true)
}

impl RunnableCommand for FieldCommand {
    fn run(&self, draft: &mut Draft<'_>) -> CommandResult {
        match self {
            Self::Time { name, fields, is_left, in_seconds } => {
                // `is_left` selects the remaining time (`HTTL`) instead of the Unix time
                // (`HEXPIRETIME`).
                let reference_time = if *is_left { draft.now } else { UnixMs(0) };
                let millis_per_unit = if *in_seconds { 1_000 } else { 1 };
                let expiry_reply = |end: UnixMs| {
                    RedisReply::Int(end.since(reference_time).0.div_ceil(millis_per_unit) as i64)
                };

                let hash = draft.members(name, Hash)?;
                reply_for_each(fields, |field| {
                    let Some(member) = hash.get(field)? else { return Ok(NO_FIELD_REPLY) };
                    Ok(field_expiry(member).map_or(NO_EXPIRY_REPLY, expiry_reply))
                })
            }
            Self::SetExpiry { name, fields, end, when } => {
                let change = FieldChange::new(draft, ExpiryChange::Set(*end));
                let (new_expiry, success_reply) = match change {
                    FieldChange::ExpireAt(end, _) => (end.at, true.into()),
                    _ => (draft.now, DELETED_REPLY),
                };
                change.apply(draft, name, fields, &NO_FIELD_REPLY, |field| {
                    let should_set = should_replace_expiry(*when, field_expiry(field), new_expiry);
                    (should_set, if should_set { success_reply.clone() } else { false.into() })
                })
            }
            Self::Persist { name, fields } => {
                FieldChange::Persist.apply(draft, name, fields, &NO_FIELD_REPLY, |field| {
                    let has_expiry = field_expiry(field).is_some();
                    let reply = if has_expiry { RedisReply::from(true) } else { NO_EXPIRY_REPLY };
                    (has_expiry, reply)
                })
            }
            Self::Get { name, fields, end } => FieldChange::new(draft, *end).apply(
                draft,
                name,
                fields,
                &RedisReply::Nil,
                |field| {
                    let is_unchanged = *end == ExpiryChange::Keep
                        || *end == ExpiryChange::Remove && field_expiry(field).is_none();
                    (!is_unchanged, RedisReply::Text(field.value.clone()))
                },
            ),
            Self::Set { name, pairs, when, end } => {
                draft.delete_hidden_if_expiring(name, *end)?;
                let change = FieldChange::new(draft, *end);
                let added_strings = pairs.iter().flat_map(|(field, value)| [field, value]);
                draft.edit(name, Hash, added_strings, |hash| {
                    if !all_fields_meet(*when, hash, pairs)? {
                        return Ok(false.into());
                    }

                    for (field, value) in pairs {
                        let field_expiry_ms = hash.get(field)?.map_or(0, |old| old.number);
                        let member = Member::from_hash_field((field.clone(), value.clone()));
                        change.write(hash, Member { number: field_expiry_ms, ..member })?;
                    }
                    Ok(true.into())
                })
            }
        }
    }
}
