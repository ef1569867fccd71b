//! Adapts the write-ahead log of [`jeton_storage`] to openraft's log interface. The adapter holds
//! no data that could be lost.
//!
//! After a crash, a vote or an append that was not yet confirmed may or may not be in the log. The
//! surviving records are in order and have no gaps, because the log is written sequentially.
//!
//! The commit index is written in the same sequence, but without waiting for the fsync, because
//! openraft saves it before every apply. If its last value is lost, the affected entries are
//! applied again only once the cluster reports them as committed.
//!
//! This store also caches the *decoded* entries that this node proposed, until they are applied. So
//! the leader never decodes an entry that it encoded.
//!
//! When an entry is read, its [skipped](crate::store::skipped_commands) commands are replaced with
//! no-ops.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{Stream, stream};
use jeton_core::command::Entry as CoreEntry;
use jeton_core::planted::PlantedFault;
use jeton_storage::log::RaftLog;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::applier::EntryChunk;
use super::skipped_commands::SkippedCommands;
use super::slow_entries::SlowEntries;
use super::timeline::EntryTimeline;
use crate::time::election_backoff::ElectionBackoff;
use crate::types::durations::DurationHistogram;
use crate::types::encoding::{
    decode_log_id, decode_record, decode_record_header, decode_vote, encode_log_id, encode_record,
    encode_vote,
};
use crate::types::{Entry, LogId, NodeId, Payload, Proposal, TypeConfig, Vote};

/// Size limit of one read of entries to apply.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Size limit of one append request, unless a single entry is larger. Appends are small so that a
/// follower behind a slow link acknowledges often, and a broken connection loses little progress.
const APPEND_BYTES_MAX: usize = 64 * 1024;

/// openraft reads up to 1,024 entries ahead of the state machine. It gets a placeholder for each
/// payload above this size, which limits those entries to 16 MiB.
const READ_AHEAD_PAYLOAD_BYTES_MAX: usize = 16 * 1024;

/// Capacity of the cache of decoded entries. Evicted entries are decoded again when applied.
const DECODED_CACHE_CAPACITY: usize = 4_096;

/// openraft's log storage. Clones share the same log.
#[derive(Clone)]
pub struct LogStore {
    log: RaftLog,
    shared: Arc<Mutex<SharedLogState>>,
    pub(crate) append_counts: Arc<AppendCounts>,
    /// The latency of appends, including the fsync.
    pub(crate) append_latencies: Arc<DurationHistogram>,
    pub(super) slow_entries: Arc<SlowEntries>,
    /// Follows the votes and commits that are saved here.
    pub(crate) election_backoff: Arc<ElectionBackoff>,
    /// The write times of entries, if tracing is enabled.
    pub(crate) timeline: Option<Arc<EntryTimeline>>,
    /// The commands that an operator has configured this node not to apply, or `None` if there are
    /// none.
    pub(crate) skipped: Option<Arc<SkippedCommands>>,
}

/// Counts the appends to the log. The counts differ while an append waits for the disk.
#[derive(Default)]
pub(crate) struct AppendCounts {
    pub(crate) started: AtomicU64,
    pub(crate) finished: AtomicU64,
}

#[derive(Default)]
struct SharedLogState {
    vote: Option<Vote>,
    committed: Option<LogId>,
    last_purged: Option<LogId>,
    decoded_cache: VecDeque<(LogId, Arc<CoreEntry>)>,
}

impl LogStore {
    /// Wraps an open log.
    ///
    /// # Errors
    /// Fails if the log's vote, committed log id or purged log id was written by an incompatible
    /// release.
    pub fn new(log: RaftLog) -> io::Result<Self> {
        let state = log.state();
        let log_id = |bytes: Bytes| decode_log_id(&bytes).map_err(io::Error::other);
        let vote = state.vote.map(|bytes| decode_vote(&bytes)).transpose();
        let shared = SharedLogState {
            vote: vote.map_err(io::Error::other)?,
            committed: state.committed.map(log_id).transpose()?,
            last_purged: state.purged.map(|(_, bytes)| log_id(bytes)).transpose()?,
            decoded_cache: VecDeque::new(),
        };

        let shared = Arc::new(Mutex::new(shared));
        let append_latencies = Arc::default();
        let append_counts = Arc::default();
        Ok(Self {
            log,
            shared,
            append_counts,
            append_latencies,
            slow_entries: Arc::default(),
            election_backoff: Arc::default(),
            timeline: None,
            skipped: None,
        })
    }

    /// Reads the entries in `from..to`, or fewer if they exceed `bytes_max`.
    fn read_entries(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let records = self.log.read(from, to, bytes_max).map_err(io::Error::other)?;
        let entries = records.into_iter().map(|(index, record)| self.decode_entry(index, record));
        let mut entries = entries.collect::<io::Result<Vec<Entry>>>()?;

        if let Some(skipped) = &self.skipped {
            entries.iter_mut().try_for_each(|entry| skipped.replace_in_entry(entry))?;
        }
        Ok(entries)
    }

    /// Decodes a log record, and attaches its decoded commands if they are cached.
    fn decode_entry(&self, index: u64, record: Bytes) -> io::Result<Entry> {
        let mut entry = decode_record(index, record).map_err(io::Error::other)?;
        if let Payload::Normal(proposal) = &mut entry.payload {
            let shared = self.shared.lock();
            let search_result =
                shared.decoded_cache.binary_search_by_key(&index, |(id, _)| id.index());
            if let Ok(slot) = search_result
                && let Some((cached_id, decoded)) = shared.decoded_cache.get(slot)
                && *cached_id == entry.log_id
            {
                proposal.entry = Some(Arc::clone(decoded));
            } else {
                proposal.entry = None;
            }
        }
        Ok(entry)
    }

    /// Prepares consecutive entries for the state machine: replaces their placeholders with the
    /// payloads from the log, and evicts the entries from the cache of decoded entries.
    pub(super) async fn load_payloads(&mut self, chunk: &mut EntryChunk) -> io::Result<()> {
        let Some((first, _)) = chunk.front() else { return Ok(()) };
        let from = first.log_id.index();
        let to = from + chunk.len() as u64;

        if chunk.iter().any(|(entry, _)| has_placeholder(entry)) {
            let stored_entries = self.try_get_log_entries(from..to).await?;
            if stored_entries.len() != chunk.len() {
                return Err(io::Error::other(format!("the log lacks entries in {from}..{to}")));
            }
            for ((entry, _), stored_entry) in chunk.iter_mut().zip(stored_entries) {
                *entry = stored_entry;
            }
        }
        self.evict_decoded_before(to);
        Ok(())
    }

    /// Removes the entries before `index` from the cache of decoded entries.
    fn evict_decoded_before(&self, index: u64) {
        let mut shared = self.shared.lock();
        while shared.decoded_cache.front().is_some_and(|(id, _)| id.index() < index) {
            shared.decoded_cache.pop_front();
        }
    }

    /// Prepares the log of node `own_id` for another member's snapshot (base) file, whose last
    /// entry is the committed entry `base_id`. Consensus must not be running.
    ///
    /// Does what an append from that entry's leader would do: raises an older vote to that leader,
    /// and removes entries that contradict `base_id` and so can never be committed.
    pub(crate) async fn prepare_for_base(
        &mut self,
        base_id: LogId,
        own_id: NodeId,
    ) -> io::Result<()> {
        let leader_id = *base_id.committed_leader_id();
        let is_vote_older = self.persisted_vote().is_none_or(|vote| vote.leader_id < leader_id);
        if is_vote_older && leader_id.node_id == own_id {
            return Err(io::Error::other("the log lacks this node's own vote: it is an old copy"));
        }

        let first_conflict = self.first_conflict_with(base_id)?;
        let committed_index = self.shared.lock().committed.map(|id| id.index());
        if first_conflict.is_some() && first_conflict <= committed_index {
            return Err(io::Error::other("the base file contradicts a committed entry"));
        }

        if is_vote_older {
            self.save_vote(&Vote { leader_id, committed: true }).await?;
        }
        let Some(first_conflict) = first_conflict else { return Ok(()) };
        let (callback, write_finished) = completion_channel();
        self.log.truncate_from(first_conflict, callback);
        write_finished.await
    }

    /// Returns this node's last committed entry if the leader with `vote` can't have it, because
    /// that leader's log contains `log_ids`.
    pub(crate) fn committed_entry_contradicted_by(
        &self,
        vote: Vote,
        log_ids: &[LogId],
    ) -> Option<LogId> {
        let shared = self.shared.lock();
        let committed = shared.committed?;
        // A deposed leader may have any entries. openraft refuses its request.
        if vote.leader_id < shared.vote?.leader_id {
            return None;
        }

        // Log ids are ordered by their leader first. In one log, that is the order of the indexes.
        let contradicts = |id: &LogId| id.cmp(&committed) != id.index().cmp(&committed.index());
        log_ids.iter().any(contradicts).then_some(committed)
    }

    /// Returns the index of the first entry that contradicts the entry `committed`: a different
    /// entry at its index, or an earlier entry from a later leader.
    fn first_conflict_with(&self, committed: LogId) -> io::Result<Option<u64>> {
        let state = self.log.state();
        let Some((first, last)) = state.first.zip(state.last) else { return Ok(None) };

        let mut first_conflict = None;
        for index in (first..=last.min(committed.index())).rev() {
            let entries = self.read_entries(index, index + 1, READ_BYTES_MAX)?;
            let Some(id) = entries.first().map(|entry| entry.log_id) else { break };
            // Log ids are ordered by term and leader first, and only then by index.
            let may_precede = index < committed.index() && id < committed;
            if may_precede || id == committed {
                break;
            }
            first_conflict = Some(index);
        }
        Ok(first_conflict)
    }

    /// Returns the persisted vote. A new vote is visible here before openraft sends it to any peer.
    pub(crate) fn persisted_vote(&self) -> Option<Vote> {
        self.shared.lock().vote
    }

    /// Returns the id of the newest entry. If the log is empty, returns the id of the last purged
    /// entry.
    pub(crate) fn last_log_id(&self) -> io::Result<Option<LogId>> {
        let state = self.log.state();
        let last_purged = self.shared.lock().last_purged;
        let Some(last) = state.last else { return Ok(last_purged) };
        if last_purged.is_some_and(|purged| purged.index() >= last) {
            return Ok(last_purged);
        }

        let records = self.log.read(last, last + 1, READ_BYTES_MAX).map_err(io::Error::other)?;
        let missing_entry_message = || format!("the last log entry, {last}, is missing");
        let (index, record) =
            records.first().ok_or_else(|| io::Error::other(missing_entry_message()))?;
        decode_record_header(*index, record).map(|(_, id)| Some(id)).map_err(io::Error::other)
    }
}

fn has_placeholder(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Normal(proposal) if proposal.is_placeholder())
}

/// Converts any range to the bounds of `from..to`. openraft may pass a range with `from > to`,
/// which counts as empty.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&from) => from,
        Bound::Excluded(&from) => from.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(&to) => to.saturating_add(1),
        Bound::Excluded(&to) => to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (mut from, to) = bounds(&range);
        let mut all_entries = Vec::new();
        while from < to {
            let batch = self.read_entries(from, to, READ_BYTES_MAX)?;
            let Some(last) = batch.last() else { break };
            from = last.log_id.index() + 1;
            all_entries.extend(batch);
        }
        Ok(all_entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // `ImpatientLink` is a deliberate bug that tests can enable.
        let bytes_max = if PlantedFault::ImpatientLink.is_planted() {
            READ_BYTES_MAX
        } else {
            APPEND_BYTES_MAX
        };
        if start < end { self.read_entries(start, end, bytes_max) } else { Ok(Vec::new()) }
    }

    /// Streams the entries to apply. openraft collects the whole range in memory, however long it
    /// is. So large payloads, and all payloads after the first read, are replaced with placeholders
    /// until [`Self::load_payloads`] is called.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (from, to) = bounds(&range);
        let mut entries = Vec::new();
        let mut next_index = from;
        while next_index < to {
            let is_first_read = next_index == from;
            if !is_first_read {
                // A long range must not delay the heartbeats, which share this thread.
                tokio::task::yield_now().await;
            }
            let batch = match self.read_entries(next_index, to, READ_BYTES_MAX) {
                Ok(batch) => batch,
                Err(error) => {
                    entries.push(Err(error));
                    break;
                }
            };
            let Some(last) = batch.last() else { break };
            next_index = last.log_id.index() + 1;

            for mut entry in batch {
                if let Payload::Normal(proposal) = &mut entry.payload
                    && (!is_first_read || proposal.bytes.len() > READ_AHEAD_PAYLOAD_BYTES_MAX)
                {
                    *proposal = Proposal::placeholder();
                }
                entries.push(Ok(entry));
            }
        }
        stream::iter(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_log_id = self.last_log_id()?;
        let last_purged_log_id = self.shared.lock().last_purged;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // A deliberate bug that tests can enable: the vote is not written to disk.
        if PlantedFault::ForgottenVote.is_planted() {
            self.shared.lock().vote = Some(*vote);
            return Ok(());
        }

        let (callback, write_finished) = completion_channel();
        self.log.save_vote(encode_vote(vote), callback);
        // The news that the candidate has won binds this node to nothing new, and precedes that
        // leader's entries in the log. Waiting for it would double the fsyncs of an election.
        let is_same_candidate =
            self.persisted_vote().is_some_and(|saved| saved.leader_id == vote.leader_id);
        if !is_same_candidate {
            write_finished.await?;
        }
        self.shared.lock().vote = Some(*vote);
        self.election_backoff.record_vote(vote.leader_id.term);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed {
            self.log.save_committed(encode_log_id(&id));
            self.shared.lock().committed = Some(id);
            self.election_backoff.record_commit(id.committed_leader_id().term);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut first_index = None;
        let mut records = Vec::new();
        for entry in entries {
            first_index.get_or_insert(entry.log_id.index());
            records.push(encode_record(&entry));

            // For an entry that this node proposed, notify the proposer, and cache the decoded
            // commands.
            let Payload::Normal(proposal) = entry.payload else { continue };
            if let Some(on_appended) = proposal.appended {
                on_appended(entry.log_id);
            }
            if let Some(decoded) = proposal.entry {
                let mut shared = self.shared.lock();
                if shared.decoded_cache.len() >= DECODED_CACHE_CAPACITY {
                    shared.decoded_cache.pop_front();
                }
                shared.decoded_cache.push_back((entry.log_id, decoded));
            }
        }

        let Some(first_index) = first_index else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        // A deliberate bug that tests can enable: the append is confirmed before its fsync.
        if PlantedFault::EarlyConfirmation.is_planted() {
            callback.io_completed(Ok(()));
            self.log.append(first_index, records, Box::new(|_| {}));
            return Ok(());
        }

        // Report the append to openraft only once it is fsynced.
        let start = Instant::now();
        let durations = Arc::clone(&self.append_latencies);
        let slow_entries = Arc::clone(&self.slow_entries);
        let timeline = self.timeline.clone();
        let indexes = first_index..first_index + records.len() as u64;
        let counts = Arc::clone(&self.append_counts);
        counts.started.fetch_add(1, Ordering::Relaxed);
        let on_fsynced = Box::new(move |result: Result<(), jeton_storage::log::LogError>| {
            counts.finished.fetch_add(1, Ordering::Relaxed);
            let elapsed = start.elapsed();
            durations.add(elapsed);
            slow_entries.record_sync(indexes.clone(), elapsed);
            if let Some(timeline) = timeline {
                let write_period = Some((start, Instant::now()));
                timeline.record(indexes, |times| times.written = write_period);
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.log.append(first_index, records, on_fsynced);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index() + 1);
        {
            let mut shared = self.shared.lock();
            while shared.decoded_cache.back().is_some_and(|(id, _)| id.index() >= from) {
                shared.decoded_cache.pop_back();
            }
        }

        let (callback, write_finished) = completion_channel();
        self.log.truncate_from(from, callback);
        write_finished.await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if self.shared.lock().last_purged.is_some_and(|purged| purged >= upto) {
            return Ok(());
        }

        let (callback, write_finished) = completion_channel();
        self.log.purge(upto.index(), encode_log_id(&upto), callback);
        write_finished.await?;
        self.shared.lock().last_purged = Some(upto);
        Ok(())
    }
}

/// A completion callback for the log, and the future that waits for it.
fn completion_channel()
-> (jeton_storage::log::WriteCallback, impl Future<Output = io::Result<()>> + Send) {
    let (sender, receiver) = oneshot::channel();
    let on_done = Box::new(move |result: Result<(), jeton_storage::log::LogError>| {
        // The receiver is gone if the node is stopping.
        let _ = sender.send(result.map_err(io::Error::other));
    });
    let log_stopped_error = || io::Error::other("the log stopped before this was written");
    (on_done, async move { receiver.await.unwrap_or_else(|_| Err(log_stopped_error())) })
}
