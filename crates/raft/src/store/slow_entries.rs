//! Logs why a log entry was slow on this node.
//!
//! An entry's time is the sum of its fsync and its application. The wait for other nodes doesn't
//! count, because across regions it would make every entry slow.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use jeton_core::ids::millis;
use jeton_storage::state::Waits;
use parking_lot::Mutex;
use tokio::time::Instant;

const SLOW_ENTRY_TIME: Duration = Duration::from_millis(50);
/// For this long after a line, only an entry that is at least twice as slow is logged.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of fsyncs whose durations are kept until their entries are applied.
const SYNCS_MAX: usize = 1_024;

/// Collects the times of entries from the log and the applier, and logs the slow entries.
#[derive(Default)]
pub(crate) struct SlowEntries {
    syncs: Mutex<UnappliedSyncs>,
    rate_limit: Mutex<LineRateLimit>,
}

#[derive(Default)]
struct UnappliedSyncs {
    /// The indexes of each append, and how long it waited for its fsync.
    durations: VecDeque<(Range<u64>, Duration)>,
    applied_index: u64,
}

/// What applying an entry has cost.
#[derive(Default)]
pub(super) struct ApplyCost {
    pub(super) command_count: usize,
    /// The whole time, including `waits`.
    pub(super) elapsed: Duration,
    pub(super) waits: Waits,
}

impl SlowEntries {
    pub(super) fn record_sync(&self, indexes: Range<u64>, sync: Duration) {
        let mut syncs = self.syncs.lock();
        if indexes.start <= syncs.applied_index {
            // The other nodes were a majority, so this node has applied the entry before its fsync.
            drop(syncs);
            self.log_if_slow(indexes.start, sync, &ApplyCost::default());
        } else if syncs.durations.len() < SYNCS_MAX {
            syncs.durations.push_back((indexes, sync));
        }
    }

    pub(super) fn record_apply(&self, index: u64, cost: &ApplyCost) {
        let mut syncs = self.syncs.lock();
        syncs.applied_index = index;
        while syncs.durations.pop_front_if(|(indexes, _)| indexes.end <= index).is_some() {}
        let append = syncs.durations.front().filter(|(indexes, _)| indexes.contains(&index));
        let sync = append.map_or(Duration::ZERO, |(_, sync)| *sync);
        drop(syncs);
        self.log_if_slow(index, sync, cost);
    }

    fn log_if_slow(&self, index: u64, sync: Duration, cost: &ApplyCost) {
        let total = sync + cost.elapsed;
        if total <= SLOW_ENTRY_TIME {
            return;
        }
        let Some(omitted) = self.rate_limit.lock().admit(total) else { return };

        let Waits { checkpoint, lock, frames, read_count, .. } = cost.waits;
        tracing::info!(
            index,
            commands = cost.command_count,
            total_ms = millis(total),
            sync_ms = millis(sync),
            lock_ms = millis(lock),
            frames_ms = millis(frames),
            reads = read_count,
            checkpoint_ms = millis(checkpoint),
            compute_ms = millis(cost.elapsed.saturating_sub(checkpoint + lock + frames)),
            omitted,
            "a log entry was slow"
        );
    }
}

#[derive(Default)]
struct LineRateLimit {
    /// When the last line was logged, and the time of its entry.
    last_line: Option<(Instant, Duration)>,
    omitted_count: u64,
}

impl LineRateLimit {
    /// If an entry that took `total` may be logged, returns how many were omitted before it.
    fn admit(&mut self, total: Duration) -> Option<u64> {
        if let Some((logged_at, last_total)) = self.last_line
            && logged_at.elapsed() < LINE_INTERVAL
            && total < 2 * last_total
        {
            self.omitted_count += 1;
            return None;
        }
        self.last_line = Some((Instant::now(), total));
        Some(std::mem::take(&mut self.omitted_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_entries_are_logged_at_a_bounded_rate_unless_they_get_much_slower() {
        let entries = SlowEntries::default();
        let last_logged_ms_after = |index, sync_ms, apply_ms| {
            entries.record_sync(index..index + 1, Duration::from_millis(sync_ms));
            let elapsed = Duration::from_millis(apply_ms);
            entries.record_apply(index, &ApplyCost { elapsed, ..ApplyCost::default() });
            entries.rate_limit.lock().last_line.map(|(_, total)| millis(total))
        };

        assert_eq!(last_logged_ms_after(1, 25, 25), None);
        assert_eq!(last_logged_ms_after(2, 30, 30), Some(60));
        assert_eq!(last_logged_ms_after(3, 0, 100), Some(60));
        assert_eq!(last_logged_ms_after(4, 500, 0), Some(500));
        tokio::time::advance(LINE_INTERVAL).await;
        assert_eq!(last_logged_ms_after(5, 0, 70), Some(70));
    }
}
