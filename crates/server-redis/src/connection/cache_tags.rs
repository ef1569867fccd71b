//! Invalidates a tag of Symfony's cache in parts, if the tag is too large or too busy for a script.
//!
//! A tag is a set with the names of its items. Symfony's script deletes the items, and empties the
//! set. Here, each part deletes some items together with their names in the set. So a crash or a
//! concurrent save never leaves an item that its tag doesn't list, and the parts need no guards.

use bytes::Bytes;
use jeton_core::command::{
    GenericCommand, MemberScan, RedisCommand, RedisError, RunKeys, SetCommand,
};
use jeton_core::ids::TenantId;
use jeton_core::redis;
use jeton_core::reply::RedisReply;
use jeton_server_base::admission::Permit;

use super::key_commands::KeyReader;
use super::{CommandResult, RedisConnectionState};
use crate::lua::{Script, sha1};
use crate::scripts::errors::{is_too_large, may_succeed_in_parts};

/// The SHA-1 digest of the script of `RedisTagAwareAdapter::doInvalidate`, with single spaces
/// between its words. Its indentation differs among copies of the library.
const SCRIPT_DIGEST: &str = "8d501ee1932d8b9efcf364cab02077d7d2aa8cd2";
/// A longer script or key prefix is not Symfony's.
const TEXT_BYTES_MAX: usize = 2048;
/// A part takes no further batch of the scan once it has this many items.
const PART_ITEMS: usize = 1000;
/// A part takes no further batch of the scan once its names have this many bytes.
const PART_BYTES: usize = 128 * 1024;

/// A call of Symfony's script.
pub(super) struct TagInvalidation {
    tag: Bytes,
    /// The prefix that the Redis library adds to keys. The names in the set lack it.
    prefix: Bytes,
}

impl TagInvalidation {
    pub(super) fn recognize(script: &Script) -> Option<Self> {
        let ([tag], [prefix]) = (&script.keys[..], &script.args[..]) else { return None };
        if script.only_reads || script.text.len().max(prefix.len()) > TEXT_BYTES_MAX {
            return None;
        }

        let text = str::from_utf8(&script.text).ok().filter(|text| text.contains("SSCAN"))?;
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        (sha1(words.join(" ").as_bytes()) == SCRIPT_DIGEST)
            .then(|| Self { tag: tag.clone(), prefix: prefix.clone() })
    }

    /// Returns the commands that delete `items`, and remove them from the tag.
    fn commands(&self, items: &[Bytes]) -> Vec<RedisCommand> {
        let delete = |item: &Bytes| {
            let key = [&self.prefix[..], item].concat();
            GenericCommand::Delete { names: vec![key.into()] }.into()
        };
        let remove = SetCommand::Remove { name: self.tag.clone(), members: items.to_vec() };
        items.iter().map(delete).chain([remove.into()]).collect()
    }
}

impl RedisConnectionState {
    /// Does the work of a script that has failed with `error`, if it is an `invalidation` that may
    /// succeed in parts. Otherwise returns `error`.
    pub(super) async fn invalidate_in_parts(
        &mut self,
        permit: &Permit,
        tenant: &TenantId,
        invalidation: Option<TagInvalidation>,
        error: RedisError,
    ) -> CommandResult {
        let Some(invalidation) = invalidation.filter(|_| may_succeed_in_parts(&error)) else {
            return Err(error);
        };

        let mut cursor = 0;
        loop {
            // Authorize each part, because the client may lose its access in between.
            self.authorize().await?;
            // Only the items from before the call must be found, so one read barrier is enough.
            let reader = match cursor {
                0 => self.key_reader(tenant, "redis").await?,
                _ => self.local_reader(tenant, "redis")?,
            };
            let items = read_part(&reader, self.db, &invalidation.tag, &mut cursor).await?;
            self.delete_items(permit, tenant, &invalidation, &items).await?;

            if cursor == 0 {
                // The script replies with a scan of the items that it could not delete.
                let no_items = RedisReply::List(Vec::new());
                return Ok(RedisReply::List(vec![RedisReply::Text("0".into()), no_items]));
            }
        }
    }

    /// Deletes `items` in one log entry, or in several if their names or values are large.
    async fn delete_items(
        &self,
        permit: &Permit,
        tenant: &TenantId,
        invalidation: &TagInvalidation,
        mut items: &[Bytes],
    ) -> Result<(), RedisError> {
        let mut part_size = items.len();
        while !items.is_empty() {
            let (part, rest) = items.split_at(part_size.min(items.len()));
            let steps = invalidation.commands(part);
            let run = RunKeys { db: self.db, steps, whole: true, ..RunKeys::default() };
            let writes = true;
            let result = self.run_keys(permit, tenant, run, writes).await.and_then(|replies| {
                // Missing replies mean that the values were too large, and nothing was written.
                replies.filter(|replies| !replies.is_empty()).ok_or(RedisError::ReadLimitExceeded)
            });

            match result {
                Ok(_) => items = rest,
                Err(error) if part.len() > 1 && is_too_large(&error) => {
                    part_size = part.len() / 2;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Returns the next items of `tag`, and advances `cursor`, which becomes 0 after the last item.
async fn read_part(
    reader: &KeyReader<'_>,
    db: u8,
    tag: &Bytes,
    cursor: &mut u64,
) -> Result<Vec<Bytes>, RedisError> {
    let mut items = Vec::new();
    loop {
        let scan = MemberScan { cursor: *cursor, ..MemberScan::first(tag, &None) };
        let steps = [SetCommand::ScanFrom(scan).into()];
        let tenant = reader.reads.tenant;
        let whole = true;
        let replies = reader
            .read_rows(|rows, now| redis::run_reads(rows, now, tenant, db, &steps, whole))
            .await?;
        if let [RedisReply::Error(error)] = &replies[..] {
            return Err(error.clone());
        }

        let (next_cursor, batch) = parse_scan(&replies).ok_or(RedisError::ReadLimitExceeded)?;
        *cursor = next_cursor;
        items.extend(batch);
        let bytes: usize = items.iter().map(Bytes::len).sum();
        if next_cursor == 0 || items.len() >= PART_ITEMS || bytes >= PART_BYTES {
            return Ok(items);
        }
    }
}

/// Returns the cursor and the members from the replies to a single `SSCAN`.
fn parse_scan(replies: &[RedisReply]) -> Option<(u64, Vec<Bytes>)> {
    let [RedisReply::List(reply)] = replies else { return None };
    let [RedisReply::Text(cursor), RedisReply::List(members)] = &reply[..] else { return None };
    let names = members.iter().map(|member| match member {
        RedisReply::Text(name) => Some(name.clone()),
        _ => None,
    });
    Some((str::from_utf8(cursor).ok()?.parse().ok()?, names.collect::<Option<_>>()?))
}
