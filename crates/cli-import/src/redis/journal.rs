//! Records in the cluster which keys were copied, so that a later run doesn't revive them.
//!
//! Each pass appends records with the changed entries, and a key's newest entry wins. Entries
//! contain only hashes: no names, users or values.
//!
//! A new key is journaled before it is copied. So a crash leaves no copy without an entry, but up
//! to a page of [`Stage::Intended`] entries. A crash during compaction leaves duplicate entries.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use jeton_client::{KeyDigest, NewRecord, Tenant, UnixMs, digest};
use sha2::{Digest as _, Sha256};

use super::clock::ClusterClock;

const KIND: &str = "jeton.import.redis";
const LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// The maximum number of entries per record, and of records per response.
const ENTRIES_MAX: usize = 2_000;
const RECORDS_MAX: u32 = 16;
/// The journal is compacted when it exceeds twice its minimum size by this many records.
const SPARE_RECORDS: usize = 100;

/// An entry as big-endian numbers, in the order of [`Entry::decode`]. 0 encodes `None`.
type StoredEntry = [[u8; 8]; 8];

/// Hashes `parts` together with a key's name. The hash is stable across runs.
pub fn hash<W: AsRef<[u8]>>(name: &[u8], words: &[W]) -> u64 {
    let mut hash = Sha256::new();
    for word in words.iter().map(AsRef::as_ref).chain([name]) {
        hash.update((word.len() as u64).to_be_bytes());
        hash.update(word);
    }
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("a SHA-256 has 32 bytes"))
}

/// The stage that a key's import has reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The copy was about to be written, and may exist.
    Intended = 1,
    Refused,
    Copied,
    /// A run has seen the key's deletion or expiry in Redis.
    Deleted,
}

/// Describes the last write to a key's copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Written {
    pub stage: Stage,
    pub value: u64,
    pub subject: Option<u64>,
    pub ends: Option<UnixMs>,
    /// A hash that changes when the source server restarts or fails over.
    pub life: Option<u64>,
}

impl Written {
    pub fn has_expired(&self, now: UnixMs) -> bool {
        self.ends.is_some_and(|ends| ends <= now)
    }
}

#[derive(Clone, Copy)]
struct Entry {
    written: Written,
    /// A hash of the source server's address.
    source: u64,
    at: UnixMs,
    /// Whether this run has found the key in Redis.
    is_met: bool,
}

impl Entry {
    fn read(stored: &StoredEntry) -> Option<(u64, Self)> {
        let [name, stage, value, subject, ends, life, source, at] = stored.map(u64::from_be_bytes);
        let [subject, ends, life] = [subject, ends, life].map(|it| (it != 0).then_some(it));
        let stages = [Stage::Intended, Stage::Refused, Stage::Copied, Stage::Deleted];
        let stage = stages.into_iter().find(|it| *it as u64 == stage)?;
        let written = Written { stage, value, subject, ends: ends.map(UnixMs), life };
        Some((name, Self { written, source, at: UnixMs(at), is_met: false }))
    }

    fn stored(&self, name: u64) -> StoredEntry {
        let Written { stage, value, subject, ends, life } = self.written;
        let [subject, ends, life] = [subject, ends.map(|it| it.0), life].map(|it| it.unwrap_or(0));
        [name, stage as u64, value, subject, ends, life, self.source, self.at.0]
            .map(u64::to_be_bytes)
    }
}

/// The import journal for one database of a tenant.
pub struct Journal {
    pub clock: ClusterClock,
    tenant: Tenant,
    timeout: Duration,
    index: KeyDigest,
    source: u64,
    /// Hashes of the addresses that earlier runs used for this Redis, inferred from its keys.
    aliases: HashSet<u64>,
    entries: HashMap<u64, Entry>,
    unsaved: Vec<StoredEntry>,
    records: Vec<KeyDigest>,
}

impl Journal {
    /// Loads the journal of earlier runs. `source` is the address of Redis.
    pub async fn read(
        tenant: Tenant,
        db: u8,
        source: &str,
        clock: ClusterClock,
        timeout: Duration,
    ) -> Result<Self> {
        let index = digest([db]);
        let source = id(source.as_bytes());
        let mut entries = HashMap::new();
        let mut records = Vec::new();
        let mut next = None::<String>;
        loop {
            let page = tenant.find_records(KIND, index, next.as_deref(), RECORDS_MAX, timeout);
            let page = page.await.context("the journal of earlier imports can't be read")?.value;
            for record in page.records {
                let (numbers, rest) = record.value.as_chunks();
                let (stored, more) = numbers.as_chunks();
                let read: Option<Vec<_>> = stored.iter().map(Entry::read).collect();
                let Some(read) = read.filter(|_| rest.is_empty() && more.is_empty()) else {
                    bail!("a record of the kind {KIND} is not from this release: delete it");
                };
                for (name, new) in read {
                    let known = entries.entry(name).or_insert(new);
                    *known = std::cmp::max_by_key(*known, new, |it| it.at);
                }
                records.push(record.key);
            }
            next = page.next;
            if next.is_none() {
                let aliases = [source].into();
                let unsaved = Vec::new();
                return Ok(Self {
                    clock,
                    tenant,
                    timeout,
                    index,
                    source,
                    aliases,
                    entries,
                    unsaved,
                    records,
                });
            }
        }
    }

    /// Forgets all earlier runs.
    pub async fn clear(&mut self) -> Result<()> {
        self.entries.clear();
        self.delete_oldest(self.records.len()).await
    }

    /// Marks a key as seen, and returns an earlier run's record of it. Later calls for the same key
    /// return `None`.
    pub fn meet(&mut self, name: &[u8]) -> Option<Written> {
        let entry = self.entries.get_mut(&id(name)).filter(|it| !it.is_met)?;
        entry.is_met = true;
        self.aliases.insert(entry.source);
        Some(entry.written).filter(|it| it.stage != Stage::Refused)
    }

    /// Returns the incarnation of this Redis at the time of the latest copy.
    pub fn last_life(&self) -> Option<u64> {
        let is_copy = |it: &&Entry| it.source == self.source && it.written.stage == Stage::Copied;
        self.entries.values().filter(is_copy).max_by_key(|it| it.at)?.written.life
    }

    pub fn has_unmet_keys(&self) -> bool {
        self.entries.values().any(|it| !it.is_met)
    }

    /// Whether an earlier run has copied a key from this Redis, and this run has not found it.
    pub fn has_vanished(&self, name: &[u8]) -> bool {
        self.entries.get(&id(name)).is_some_and(|it| {
            let may_be_copied = matches!(it.written.stage, Stage::Intended | Stage::Copied);
            may_be_copied && !it.is_met && self.aliases.contains(&it.source)
        })
    }

    pub fn note(&mut self, name: &[u8], written: Written) {
        let name = id(name);
        let now = self.clock.now();
        let old = self.entries.get(&name);
        if old.is_none_or(|old| old.written != written) {
            let at = old.map_or(now, |old| now.max(UnixMs(old.at.0 + 1)));
            let entry = Entry { written, source: self.source, at, is_met: true };
            self.entries.insert(name, entry);
            self.unsaved.push(entry.stored(name));
        }
    }

    /// Moves a key to `stage` if it is currently in the stage `from`.
    pub fn advance(&mut self, name: &[u8], from: Stage, stage: Stage) {
        if let Some(old) = self.entries.get(&id(name)).filter(|it| it.written.stage == from) {
            self.note(name, Written { stage, ..old.written });
        }
    }

    /// Rewrites the journal if it has far more records than it needs.
    pub async fn shorten(&mut self) -> Result<()> {
        let old = self.records.len();
        let now = self.clock.now();
        if old <= 2 * self.entries.len() / ENTRIES_MAX + SPARE_RECORDS {
            return Ok(());
        }
        // Keep the entries of expired copies until the key ends in Redis, which may have renewed
        // it.
        self.entries.retain(|_, Entry { written, .. }| {
            matches!(written.stage, Stage::Intended | Stage::Copied) || !written.has_expired(now)
        });
        self.unsaved = self.entries.iter().map(|(name, it)| it.stored(*name)).collect();
        self.save().await?;
        self.delete_oldest(old).await
    }

    /// Writes the unsaved entries to the cluster.
    pub async fn save(&mut self) -> Result<()> {
        for entries in self.unsaved.chunks(ENTRIES_MAX) {
            let mut key = KeyDigest([0; 16]);
            getrandom::fill(&mut key.0)?;
            let record = NewRecord::new(KIND, key).index_key(self.index).lifetime(LIFETIME);
            let record = record.value(entries.as_flattened().concat());
            let stored = self.tenant.put_record(record, self.timeout).await;
            stored.context("the import can't record which keys it has copied")?;
            self.records.push(key);
        }
        self.unsaved = Vec::new();
        Ok(())
    }

    async fn delete_oldest(&mut self, count: usize) -> Result<()> {
        let delete = |key| self.tenant.delete_record(KIND, key, None, self.timeout);
        for keys in self.records[..count].chunks(SPARE_RECORDS) {
            futures::future::try_join_all(keys.iter().copied().map(delete)).await?;
        }
        self.records.drain(..count);
        Ok(())
    }
}

fn id(name: &[u8]) -> u64 {
    hash::<&str>(name, &[])
}
