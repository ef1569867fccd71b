//! Visits the selected keys of all shards once, a page at a time.

use anyhow::Result;
use bytes::Bytes;

use super::keys::{self, Key};
use super::source::RedisSource;

/// The key filter given by `--prefix` and `--except-prefix`.
#[derive(Clone, Copy)]
pub struct KeyFilter<'a> {
    pub prefixes: &'a [String],
    pub excluded: &'a [String],
}

impl KeyFilter<'_> {
    pub fn contains(self, name: &Bytes) -> bool {
        let has_prefix = |prefix: &String| name.starts_with(prefix.as_bytes());
        (self.prefixes.is_empty() || self.prefixes.iter().any(has_prefix))
            && !self.excluded.iter().any(has_prefix)
    }
}

/// One page of keys from one shard.
pub struct Page {
    pub shard: usize,
    pub keys: Vec<Key>,
    /// The number of names that `SCAN` returned, before the prefix filter was applied.
    pub listed: u64,
}

/// A cursor over the keys of all shards. Redis may return a key more than once.
pub struct Scan<'a> {
    key_filter: KeyFilter<'a>,
    shard: usize,
    /// The `SCAN` cursor within the current shard, or `None` before its first page.
    cursor: Option<String>,
}

impl<'a> Scan<'a> {
    pub fn new(key_filter: KeyFilter<'a>) -> Self {
        Self { key_filter, shard: 0, cursor: None }
    }

    /// Reads the next page, which may be empty. Returns `None` after the last shard's last page.
    pub async fn next_page(&mut self, source: &mut RedisSource) -> Result<Option<Page>> {
        let shard = self.shard;
        let Some(server) = source.shards.get_mut(shard).map(|shard| &mut shard.server) else {
            return Ok(None);
        };

        let (next_cursor, mut names) =
            keys::scan_names(server, self.cursor.as_deref().unwrap_or("0")).await?;
        // After a shard's last page, continue with the next shard.
        if next_cursor.is_none() {
            self.shard += 1;
        }
        self.cursor = next_cursor;

        let listed_key_count = names.len() as u64;
        names.retain(|name| self.key_filter.contains(name));
        names.sort();
        names.dedup();
        Ok(Some(Page { shard, keys: keys::read(server, names).await?, listed: listed_key_count }))
    }
}
