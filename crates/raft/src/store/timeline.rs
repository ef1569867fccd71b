//! Records when recent log entries were written and applied, so that request traces can show those
//! steps. Only used if the node exports traces.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of recent entries whose times are kept.
const TIMELINE_ENTRIES_MAX: usize = 8_192;

/// The start and end time of each step in processing a log entry.
#[derive(Debug, Default, Clone, Copy)]
pub struct EntryTimes {
    /// When the append to the write-ahead log began, and when its fsync finished.
    pub written: Option<(Instant, Instant)>,
    /// When the state machine began and finished applying the entry.
    pub applied: Option<(Instant, Instant)>,
}

/// When the newest entries were written and applied, by index.
#[derive(Default)]
pub(crate) struct EntryTimeline(Mutex<BTreeMap<u64, EntryTimes>>);

impl EntryTimeline {
    pub(crate) fn record(&self, entries: Range<u64>, set: impl Fn(&mut EntryTimes)) {
        let mut times = self.0.lock();
        entries.for_each(|index| set(times.entry(index).or_default()));
        while times.len() > TIMELINE_ENTRIES_MAX {
            times.pop_first();
        }
    }

    pub(crate) fn get(&self, index: u64) -> Option<EntryTimes> {
        self.0.lock().get(&index).copied()
    }
}
