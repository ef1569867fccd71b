//! Writes login events twice: promptly in order of arrival, and later sorted into buckets by
//! subject.

use std::collections::BTreeMap;
use std::io;

use jeton_core::ids::{DurationMs, SubjectId, TenantId, UnixMs};
use jeton_core::reply::LoginEvent;
use jeton_storage::history::{self, Entry};
use jeton_wire::login;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::login_event::Kind;
use prost::Message as _;

use super::block::{BlockKeyPrefix, SubjectHash, UNSORTED_PREFIX, append, bucket, events};
use super::secrets::HistoryKeys;

/// The interval at which recent login events are rewritten in buckets by subject. They are
/// rewritten earlier if [`UNSORTED_EVENTS_MAX`] events have accumulated.
const SORT_INTERVAL: DurationMs = DurationMs::from_secs(60);
const UNSORTED_EVENTS_MAX: usize = 32_768;
/// Target size of a block. sled stores much larger values in separate files.
const BLOCK_BYTES: usize = 4_096;

/// Buffers events, and writes them as encrypted blocks.
pub(super) struct BlockWriter {
    /// The encoded events since the last write, in order of arrival.
    unsorted_events: Vec<u8>,
    /// The encoded events since the last sort, by bucket. Includes those in `unsorted_events`.
    buckets: BTreeMap<BlockKeyPrefix, Vec<u8>>,
    /// The number of events in `buckets`.
    buffered_events: usize,
    /// The storage keys of the blocks that were written in order of arrival. These blocks are
    /// replaced when their events are sorted into buckets.
    unsorted_keys: Vec<Vec<u8>>,
    next_sort: UnixMs,
    /// The number that follows the prefix in the newest block's storage key.
    last_block_number: u64,
    /// The number of events that could not be written.
    pub(super) lost_event_count: u64,
}

impl BlockWriter {
    pub(super) fn new(now: UnixMs) -> Self {
        Self {
            unsorted_events: Vec::new(),
            buckets: BTreeMap::new(),
            buffered_events: 0,
            unsorted_keys: Vec::new(),
            next_sort: now.plus(SORT_INTERVAL),
            last_block_number: 0,
            lost_event_count: 0,
        }
    }

    /// Buffers an event in memory until the next call of `write`.
    pub(super) fn add(
        &mut self,
        history_keys: &HistoryKeys,
        tenant: TenantId,
        subject: SubjectId,
        event: LoginEvent,
    ) {
        let event = login::encode(&event);
        self.append(&history_keys.hash(&tenant, Some(&subject)), &event);

        if matches!(event.kind, Some(Kind::Reused(_))) {
            // Store a second copy of a reuse event, indexed only by tenant, so that all token
            // reuses of a tenant can be listed.
            self.append(&history_keys.hash(&tenant, None), &without_personal_data(event));
        }
    }

    fn append(&mut self, subject_hash: &SubjectHash, event: &v1::LoginEvent) {
        let start = self.unsorted_events.len();
        append(&mut self.unsorted_events, subject_hash, &event.encode_to_vec());
        let appended_bytes = &self.unsorted_events[start..];
        self.buckets.entry(bucket(subject_hash)).or_default().extend_from_slice(appended_bytes);
        self.buffered_events += 1;
    }

    /// Writes new events. Also sorts them into buckets if that is due, or if `must_sort` is set.
    pub(super) fn write(
        &mut self,
        history_keys: &HistoryKeys,
        store: &mut history::HistoryStore,
        now: UnixMs,
        must_sort: bool,
    ) -> io::Result<()> {
        let unsorted_events = std::mem::take(&mut self.unsorted_events);
        if must_sort || now >= self.next_sort || self.buffered_events >= UNSORTED_EVENTS_MAX {
            return self.write_sorted(history_keys, store, now);
        }

        if unsorted_events.is_empty() {
            return Ok(());
        }

        let mut entries = Vec::new();
        self.seal_blocks(history_keys, UNSORTED_PREFIX, &unsorted_events, now, &mut entries)?;
        self.unsorted_keys.extend(entries.iter().map(|(key, _)| key.clone()));
        // If this write fails, the events stay buffered, and may still be stored when they are next
        // sorted into buckets.
        store.put(now, entries, Vec::new())
    }

    /// Writes the events since the last sort by bucket, and removes their unsorted blocks.
    fn write_sorted(
        &mut self,
        history_keys: &HistoryKeys,
        store: &mut history::HistoryStore,
        now: UnixMs,
    ) -> io::Result<()> {
        self.next_sort = now.plus(SORT_INTERVAL);
        let buckets = std::mem::take(&mut self.buckets);
        let event_count = std::mem::take(&mut self.buffered_events);

        let mut entries = Vec::with_capacity(buckets.len());
        for (bucket, block) in &buckets {
            self.seal_blocks(history_keys, *bucket, block, now, &mut entries)?;
        }

        let unsorted_keys = std::mem::take(&mut self.unsorted_keys);
        if entries.is_empty() && unsorted_keys.is_empty() {
            return Ok(());
        }

        let result = store.put(now, entries, unsorted_keys);
        if result.is_err() {
            self.lost_event_count += event_count as u64;
        }
        result
    }

    /// Splits encoded events into blocks of about `BLOCK_BYTES`, encrypts the blocks, and appends
    /// them to `entries`.
    fn seal_blocks(
        &mut self,
        history_keys: &HistoryKeys,
        prefix: BlockKeyPrefix,
        encoded: &[u8],
        now: UnixMs,
        entries: &mut Vec<Entry>,
    ) -> io::Result<()> {
        let mut block = Vec::new();
        let mut remaining = events(encoded).peekable();
        while let Some((subject_hash, event)) = remaining.next() {
            append(&mut block, subject_hash, event);
            if block.len() >= BLOCK_BYTES || remaining.peek().is_none() {
                // A block's number is the current time in milliseconds, but always greater than the
                // previous number. Storage keys thus stay unique even if the clock is set back.
                self.last_block_number = now.0.max(self.last_block_number + 1);
                let key = [&prefix[..], &self.last_block_number.to_be_bytes()].concat();
                let value = history_keys.seal(&key, std::mem::take(&mut block))?;
                entries.push((key, value));
            }
        }
        Ok(())
    }
}

/// Returns the tenant-wide copy of a reuse event. Erasing a subject doesn't remove this copy, so it
/// omits the fields that identify the subject. It keeps the family id, which reveals the subject
/// only through the replicated state.
fn without_personal_data(event: v1::LoginEvent) -> v1::LoginEvent {
    let v1::LoginEvent { position, at_unix_ms, client, kind, release, family_id, .. } = event;
    v1::LoginEvent { position, at_unix_ms, client, kind, release, family_id, ..Default::default() }
}
