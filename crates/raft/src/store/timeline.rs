//! When the newest entries reached the disk of this node, and when they were applied, for traces of
//! calls. A node that exports no traces keeps none.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Entries whose times are known.
const ENTRIES_MAX: usize = 8_192;

/// When this node handled an entry of the log: begin and end of each step.
#[derive(Debug, Default, Clone, Copy)]
pub struct EntryTimes {
    /// Writing it to the log, with the sync.
    pub written: Option<(Instant, Instant)>,
    /// Applying it.
    pub applied: Option<(Instant, Instant)>,
}

/// When the newest entries were written and applied, by index.
#[derive(Default)]
pub(crate) struct Timeline(Mutex<BTreeMap<u64, EntryTimes>>);

impl Timeline {
    pub(crate) fn note(&self, entries: Range<u64>, set: impl Fn(&mut EntryTimes)) {
        let mut times = self.0.lock();
        entries.for_each(|index| set(times.entry(index).or_default()));
        while times.len() > ENTRIES_MAX {
            times.pop_first();
        }
    }

    pub(crate) fn of(&self, index: u64) -> Option<EntryTimes> {
        self.0.lock().get(&index).copied()
    }
}
