//! Once an entry has waited for the disk a few times, reads the rows of its remaining commands in
//! parallel. An entry whose rows are in memory does no extra work.
//!
//! A second state machine finds those rows in a [dry run](Changes::prefetch). Some rows seem absent
//! to it, so it may fail or panic. That must never stop the node, or alarm an operator.

use std::cell::Cell;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use jeton_core::command::Entry;
use jeton_core::ids::LogIndex;
use jeton_core::machine::Machine;
use jeton_core::reply::{ApplyObserver, Event, Reply};
use jeton_core::tables::{ReadTables, Tables, TablesError};
use jeton_storage::state::{Changes, State};

use super::apply_watch::ApplyWatchdog;
use super::state_machine::MarkerMetadata;
use super::step_limits::is_step;

thread_local! {
    static IS_PANIC_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// The rows on which an entry is applied. Wraps `changes`, and prefetches before a read if needed.
pub(super) struct Prefetcher<'a> {
    pub(super) changes: &'a mut Changes,
    pub(super) state: &'a State,
    pub(super) index: LogIndex,
    pub(super) entry: &'a Entry,
    pub(super) watchdog: Option<&'a ApplyWatchdog>,
    /// The offset of the command that is being applied.
    pub(super) current_offset: &'a AtomicUsize,
    /// The offset of the first command whose rows were not prefetched yet.
    pub(super) next_offset: Cell<usize>,
}

impl Prefetcher<'_> {
    #[cold]
    fn prefetch(&self) {
        let offset = self.current_offset.load(Ordering::Relaxed);
        if offset < self.next_offset.get() || offset >= self.entry.commands.len() {
            return;
        }

        // Prefetch for a step of a sweep by itself, so that its measured time is its own.
        let commands = self.entry.commands[offset..].iter();
        let count = commands.take_while(|command| !is_step(&command.operation)).count().max(1);
        self.next_offset.set(offset + count);
        self.changes.prefetch(&|rows| self.dry_run(rows, offset..offset + count));
    }

    /// Evaluates the commands at `offsets`. If one fails, continues with the next.
    fn dry_run(&self, rows: &mut dyn Tables, offsets: Range<usize>) {
        let Ok(marker) = MarkerMetadata::from_marker(self.state.marker().as_ref()) else { return };
        let mut first_offset = offsets.start;
        while first_offset < offsets.end {
            let commands = self.entry.commands[first_offset..offsets.end].to_vec();
            let entry = Entry { commands, ..*self.entry };
            let mut observer =
                DryRunObserver { watchdog: self.watchdog, first_offset, offset: first_offset };
            let mut machine = Machine::restore(marker.meta());
            let result = catch_silently(|| machine.apply(rows, self.index, &entry, &mut observer));
            if matches!(result, Some(Ok(()))) {
                break;
            }
            first_offset = observer.offset + 1;
        }

        if let Some(watchdog) = self.watchdog {
            watchdog.begin_command(offsets.start);
        }
    }
}

impl ReadTables for Prefetcher<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        if self.changes.should_prefetch() {
            self.prefetch();
        }
        self.changes.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        if self.changes.should_prefetch() {
            self.prefetch();
        }
        self.changes.scan(from, to, rows_max)
    }
}

impl Tables for Prefetcher<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.changes.delete(key);
    }
}

/// Discards all results of a dry run. If a command hangs in it, the watchdog names that command.
struct DryRunObserver<'a> {
    watchdog: Option<&'a ApplyWatchdog>,
    /// The offsets that the dry run's first and current command have in the whole entry.
    first_offset: usize,
    offset: usize,
}

impl ApplyObserver for DryRunObserver<'_> {
    fn wants_replies(&self) -> bool {
        false
    }

    fn begin_command(&mut self, offset: usize) {
        self.offset = self.first_offset + offset;
        if let Some(watchdog) = self.watchdog {
            watchdog.begin_command(self.offset);
        }
    }

    fn reply(&mut self, _: usize, _: Reply) {}

    fn event(&mut self, _: Event) {}
}

/// Runs `work`. If it panics, returns `None`, and prints nothing.
fn catch_silently<T>(work: impl FnOnce() -> T) -> Option<T> {
    static INSTALL_HOOK: Once = Once::new();
    INSTALL_HOOK.call_once(|| {
        let print_panic = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_PANIC_EXPECTED.get() {
                print_panic(panic);
            }
        }));
    });

    IS_PANIC_EXPECTED.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_PANIC_EXPECTED.set(false);
    result.ok()
}
