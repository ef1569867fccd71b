//! Writes new events in their order, and later once more, sorted into buckets.

use std::collections::BTreeMap;
use std::io;

use jeton_core::ids::{DurationMs, SubjectId, TenantId, UnixMs};
use jeton_core::reply::LoginEvent;
use jeton_storage::history::{self, Entry};
use jeton_wire::login;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::login_event::Kind;
use prost::Message as _;

use super::block::{Hash, Prefix, UNSORTED, append, bucket, events};
use super::secrets::Secrets;

/// How often events are sorted into buckets, unless [`UNSORTED_EVENTS_MAX`] is reached first.
const SORT_EVERY: DurationMs = DurationMs::from_secs(60);
const UNSORTED_MAX: usize = 32_768;
/// Target size of a block. sled stores much larger values in separate files.
const BLOCK_BYTES: usize = 4_096;

/// Buffers events, and writes them as encrypted blocks.
pub(super) struct Writer {
    unsorted: Vec<u8>,
    buckets: BTreeMap<Prefix, Vec<u8>>,
    /// Events in `buckets`.
    count: usize,
    /// Keys of the stored unsorted blocks, which the next sort replaces.
    replaced: Vec<Vec<u8>>,
    next_sort: UnixMs,
    last_key: u64,
    /// Events that could not be written.
    pub(super) lost: u64,
}

impl Writer {
    pub(super) fn new(now: UnixMs) -> Self {
        Self {
            unsorted: Vec::new(),
            buckets: BTreeMap::new(),
            count: 0,
            replaced: Vec::new(),
            next_sort: now.plus(SORT_EVERY),
            last_key: 0,
            lost: 0,
        }
    }

    pub(super) fn add(
        &mut self,
        secrets: &Secrets,
        tenant: TenantId,
        subject: SubjectId,
        event: LoginEvent,
    ) {
        let event = login::encode(&event);
        self.append(&secrets.hash(&tenant, Some(&subject)), &event);
        if matches!(event.kind, Some(Kind::Reused(_))) {
            // Erasure doesn't cover this copy, so omit fields that identify the subject. The family
            // id leads to the subject only through the state.
            let v1::LoginEvent { position, at_unix_ms, client, kind, release, family_id, .. } =
                event;
            let rest = v1::LoginEvent::default();
            let event =
                v1::LoginEvent { position, at_unix_ms, client, kind, release, family_id, ..rest };
            self.append(&secrets.hash(&tenant, None), &event);
        }
    }

    fn append(&mut self, of: &Hash, event: &v1::LoginEvent) {
        let start = self.unsorted.len();
        append(&mut self.unsorted, of, &event.encode_to_vec());
        let added = &self.unsorted[start..];
        self.buckets.entry(bucket(of)).or_default().extend_from_slice(added);
        self.count += 1;
    }

    /// Writes new events. Also sorts them into buckets if that is due, or if `must_sort` is set.
    pub(super) fn write(
        &mut self,
        secrets: &Secrets,
        days: &mut history::History,
        now: UnixMs,
        must_sort: bool,
    ) -> io::Result<()> {
        let unsorted = std::mem::take(&mut self.unsorted);
        if must_sort || now >= self.next_sort || self.count >= UNSORTED_MAX {
            self.next_sort = now.plus(SORT_EVERY);
            let buckets = std::mem::take(&mut self.buckets);
            let count = self.count;
            self.count = 0;
            let mut entries = Vec::with_capacity(buckets.len());
            for (bucket, block) in &buckets {
                self.blocks(secrets, *bucket, block, now, &mut entries)?;
            }
            let replaced = std::mem::take(&mut self.replaced);
            if entries.is_empty() && replaced.is_empty() {
                return Ok(());
            }
            return days.put(now, entries, replaced).inspect_err(|_| self.lost += count as u64);
        }
        if unsorted.is_empty() {
            return Ok(());
        }
        let mut entries = Vec::new();
        self.blocks(secrets, UNSORTED, &unsorted, now, &mut entries)?;
        self.replaced.extend(entries.iter().map(|(key, _)| key.clone()));
        // If this write fails, the next sort may still store the events.
        days.put(now, entries, Vec::new())
    }

    /// Encrypts events, in blocks of limited length.
    fn blocks(
        &mut self,
        secrets: &Secrets,
        prefix: Prefix,
        all: &[u8],
        now: UnixMs,
        entries: &mut Vec<Entry>,
    ) -> io::Result<()> {
        let mut block = Vec::new();
        let mut all = events(all).peekable();
        while let Some((of, event)) = all.next() {
            append(&mut block, of, event);
            if block.len() >= BLOCK_BYTES || all.peek().is_none() {
                // Unique, even if the clock is set back.
                self.last_key = now.0.max(self.last_key + 1);
                let key = [&prefix[..], &self.last_key.to_be_bytes()].concat();
                let value = secrets.seal(&key, std::mem::take(&mut block))?;
                entries.push((key, value));
            }
        }
        Ok(())
    }
}
