//! Tracks up to which time a restore would be complete. Change files count only if a verified full
//! backup lies within their chain.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_core::text::rounded_duration;
use jeton_raft::ProblemKind;
use jeton_server_base::metrics::Metrics;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::backups::BackupError;
use crate::backups::offline::ChangeSpan;
use crate::backups::steps::report_problem;

/// How late an upload may be before the leader reports `backup_changes_behind`.
const DELAY_MAX: Duration = Duration::from_secs(60);
const DELAY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the uploader and the rounds of full backups know of each other.
pub(in crate::backups) struct Coverage {
    state: Mutex<CoverageState>,
    new_chain: Notify,
    metrics: Arc<Metrics>,
}

struct CoverageState {
    /// `None` until this leader has stored a file, so any later backup lies within the chain.
    chain: Option<Chain>,
    /// The log index of the newest full backup that is known to open with the current key.
    backup_index: Option<u64>,
    /// When the uploader last made useful progress, or else when the term began.
    advanced_at: Instant,
    /// The error of the last upload, if it failed.
    failure: Option<BackupError>,
    /// The size of each file since the full backup, as this leader has stored or first listed it.
    sizes: BTreeMap<ChangeSpan, u64>,
    /// What the storage has lost, until a full backup makes up for it.
    loss: Option<&'static str>,
}

/// Stored files that lead from the log index `start` to `end`.
#[derive(Clone, Copy)]
struct Chain {
    start: u64,
    end: u64,
    complete_until: UnixMs,
}

impl CoverageState {
    fn new() -> Self {
        Self {
            chain: None,
            backup_index: None,
            advanced_at: Instant::now(),
            failure: None,
            sizes: BTreeMap::new(),
            loss: None,
        }
    }

    fn has_gap_after(&self, index: u64) -> bool {
        self.chain.is_some_and(|chain| chain.start > index)
    }

    fn needs_backup(&self) -> bool {
        self.backup_index.is_some_and(|index| self.has_gap_after(index))
    }
}

impl Coverage {
    pub(in crate::backups) fn new(metrics: Arc<Metrics>) -> Self {
        Self { state: Mutex::new(CoverageState::new()), new_chain: Notify::new(), metrics }
    }

    /// Returns whether a full backup at this log index is too old for the newest change files.
    pub(in crate::backups) fn has_gap_after(&self, index: u64) -> bool {
        self.state.lock().has_gap_after(index)
    }

    /// Returns the log index at which this leader's newest stored file ends.
    pub(in crate::backups) fn chain_end(&self) -> Option<u64> {
        self.state.lock().chain.map(|chain| chain.end)
    }

    /// Waits until the uploader has taken up or begun a chain, which may need a full backup.
    pub(in crate::backups) async fn wait_for_new_chain(&self) {
        self.new_chain.notified().await;
    }

    /// Sets the log index of the newest full backup that opens with the current key.
    pub(in crate::backups) fn set_backup(&self, index: Option<u64>) {
        let mut state = self.state.lock();
        state.backup_index = index;
        if let Some(index) = index
            && !state.has_gap_after(index)
        {
            state.loss = None;
            state.sizes.retain(|span, _| span.to >= index);
        }
        self.publish(&state);
    }

    /// Records that the full backup in the chain is gone, and when the one before it began.
    pub(in crate::backups) fn lose_backup(&self, previous_backup_at: Option<UnixMs>) {
        let mut state = self.state.lock();
        if state.backup_index.take().is_some() && state.chain.is_some() {
            let backup_ms = previous_backup_at.map_or(0, |time| time.0);
            self.metrics.backup_ms.store(backup_ms, Ordering::Relaxed);
            self.report_loss(&mut state, "the newest full backup is missing or was overwritten");
        }
    }

    /// Returns whether the storage has lost a file for which no full backup has made up yet.
    pub(in crate::backups) fn has_loss(&self) -> bool {
        self.state.lock().loss.is_some()
    }

    /// Returns whether the newest change files are useless until the next full backup.
    pub(super) fn needs_backup(&self) -> bool {
        let state = self.state.lock();
        state.needs_backup() || state.loss.is_some()
    }

    /// Returns the log indexes of the full backup and of the chain's end, if files should lead from
    /// one to the other.
    pub(super) fn promised_indexes(&self) -> Option<(u64, u64)> {
        let state = self.state.lock();
        let chain = state.chain?;
        let index = state.backup_index?;
        (chain.start..chain.end).contains(&index).then_some((index, chain.end))
    }

    pub(super) fn record_size(&self, span: ChangeSpan, bytes: u64) {
        self.state.lock().sizes.insert(span, bytes);
    }

    /// Returns the `listed` files that aren't empty and have kept their size.
    pub(super) fn keep_intact(&self, listed: Vec<(ChangeSpan, u64)>) -> BTreeSet<ChangeSpan> {
        let mut state = self.state.lock();
        listed
            .into_iter()
            .filter(|&(span, bytes)| {
                bytes > 0 && *state.sizes.entry(span).or_insert(bytes) == bytes
            })
            .map(|(span, _)| span)
            .collect()
    }

    pub(super) fn begin_term(&self) {
        *self.state.lock() = CoverageState::new();
        report_problem(&self.metrics, ProblemKind::BackupChangesBehind, None);
    }

    /// Forgets the files and the backup of an earlier key.
    pub(super) fn forget_chain(&self) {
        let mut state = self.state.lock();
        state.chain = None;
        state.backup_index = None;
    }

    /// Records that the files from `start` to `end` lack no write from before `complete_until`.
    pub(super) fn extend(&self, start: u64, end: u64, complete_until: UnixMs) {
        let mut state = self.state.lock();
        let known_start = state.chain.map(|chain| chain.start);
        if known_start < Some(start) {
            self.new_chain.notify_one();
        }

        // A listing may have shown a gap that the uploader doesn't know.
        let start = start.max(known_start.unwrap_or(0));
        state.chain = Some(Chain { start, end, complete_until });
        state.failure = None;
        if !state.needs_backup() {
            state.advanced_at = Instant::now();
        }
        self.publish(&state);
    }

    /// Records that the storage lacks files before the log index `start`.
    pub(super) fn shorten_chain(&self, start: u64) {
        let mut state = self.state.lock();
        if let Some(chain) = &mut state.chain {
            chain.start = chain.start.max(start);
            self.report_loss(&mut state, "a change file is missing or has another size");
        }
    }

    /// Withdraws the published time, so that only full backups count.
    fn report_loss(&self, state: &mut CoverageState, loss: &'static str) {
        warn!("{loss}: find out what else changes the files in backup_to");
        state.loss = Some(loss);
        self.metrics.backup_changes_ms.store(0, Ordering::Relaxed);
    }

    /// Records why an upload has failed, and logs the first failure of a series.
    pub(super) fn record_failure(&self, reason: BackupError) {
        let mut state = self.state.lock();
        if state.failure.is_none() {
            info!(why = reason, "the latest changes are not backed up yet");
        }
        state.failure = Some(reason);
    }

    /// Sets and clears `backup_changes_behind`, also while an upload hangs.
    pub(super) async fn report_delays(&self, interval: Duration) -> Infallible {
        loop {
            sleep(DELAY_CHECK_INTERVAL).await;
            let problem = self.describe_delay(interval);
            report_problem(&self.metrics, ProblemKind::BackupChangesBehind, problem);
        }
    }

    fn describe_delay(&self, interval: Duration) -> Option<String> {
        let state = self.state.lock();
        if let Some(loss) = state.loss {
            return Some(format!("its continuous backups need a new full backup: {loss}"));
        }
        let age = state.advanced_at.elapsed();
        if age < interval + DELAY_MAX {
            return None;
        }

        let reason = match &state.failure {
            Some(reason) => reason.as_str(),
            None if state.needs_backup() => "they need a new full backup",
            None => "an upload hasn't finished",
        };
        Some(format!("its continuous backups have stalled for {}: {reason}", rounded_duration(age)))
    }

    fn publish(&self, state: &CoverageState) {
        if let Some(chain) = state.chain
            && state.backup_index.is_some_and(|index| index >= chain.start)
        {
            self.metrics.backup_changes_ms.store(chain.complete_until.0, Ordering::Relaxed);
        }
    }
}

/// Returns the lowest log index from which the `stored` files lead to `end` without a gap.
pub(super) fn chain_start(stored: &BTreeSet<ChangeSpan>, end: u64) -> u64 {
    let step_back =
        |start, span: &ChangeSpan| if span.continues(start) { span.from } else { start };
    stored.iter().rev().fold(end, step_back)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::ClusterId;
    use tokio::time::advance;

    use super::*;

    #[test]
    fn chain_passes_overlaps_and_begins_after_the_last_gap() {
        let cluster = ClusterId([7; 16]);
        let spans = [(0, 4), (5, 9), (9, 12), (9, 14), (14, 14), (12, 20)]
            .map(|(from, to)| ChangeSpan { cluster, to, from, complete_until: UnixMs(0) });
        let stored = BTreeSet::from(spans);
        assert_eq!([4, 13, 20, 21].map(|end| chain_start(&stored, end)), [0, 5, 5, 21]);
    }

    #[test]
    fn changes_count_only_with_a_full_backup_in_their_chain() {
        let coverage = Coverage::new(Arc::default());
        let published = || coverage.metrics.backup_changes_ms.load(Ordering::Relaxed);
        coverage.extend(5, 9, UnixMs(1));
        coverage.set_backup(Some(4));
        assert_eq!(published(), 0);
        coverage.set_backup(Some(5));
        assert_eq!(published(), 1);

        coverage.shorten_chain(9);
        coverage.extend(5, 12, UnixMs(2));
        assert_eq!(published(), 0, "the storage has lost a file");
        coverage.set_backup(Some(10));
        assert_eq!(published(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_full_backup_is_reported_at_once_and_until_it_is_replaced() {
        let coverage = Coverage::new(Arc::default());
        coverage.set_backup(Some(5));
        coverage.extend(5, 9, UnixMs(2));

        coverage.lose_backup(Some(UnixMs(1)));
        coverage.extend(5, 12, UnixMs(3));
        assert_eq!(coverage.metrics.backed_up_until_ms(), 1);
        assert!(coverage.describe_delay(Duration::ZERO).unwrap().contains("is missing"));

        coverage.set_backup(Some(13));
        assert_eq!(coverage.metrics.backed_up_until_ms(), 3);
        assert_eq!(coverage.describe_delay(Duration::ZERO), None);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_that_is_a_minute_late_is_reported_with_its_reason() {
        let interval = Duration::from_secs(5);
        let coverage = Coverage::new(Arc::default());
        let problem = || coverage.describe_delay(interval).unwrap_or_default();
        advance(DELAY_MAX).await;
        assert_eq!(problem(), "");
        advance(interval).await;
        assert!(problem().ends_with("65 s: an upload hasn't finished"));
        coverage.record_failure("403".to_owned());
        assert!(problem().ends_with("403"));

        coverage.set_backup(Some(4));
        coverage.extend(5, 9, UnixMs(1));
        assert!(problem().ends_with("a new full backup"));
        coverage.set_backup(Some(9));
        coverage.extend(5, 12, UnixMs(2));
        assert_eq!(problem(), "");
    }
}
