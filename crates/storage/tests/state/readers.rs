//! Readers see entries atomically, while checkpoints and base builds run concurrently.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use jeton_core::tables::{ReadTables, Tables};
use jeton_storage::disk::RealDisk;
use jeton_storage::state::{BaseReader, Checkpointer, State, StateOptions};

use super::world::{Log, skip_log_sync};

const KEY_COUNT: u8 = 40;
const ENTRIES: u64 = 1_500;

/// Returns a log in which every entry overwrites all rows with its own log index. Every third entry
/// removes half of the rows instead.
fn history() -> Log {
    let mut log = Log::default();
    for index in 1..=ENTRIES {
        let entry = (0..KEY_COUNT).map(|number| {
            let key = vec![if number % 4 == 0 { 0x10 } else { 0x50 }, number];
            let is_removed = index % 3 == 0 && number % 2 == 0;
            (key, (!is_removed).then(|| [&index.to_be_bytes(), [0; 100].as_slice()].concat()))
        });
        log.push(entry.collect());
    }
    log
}

/// Asserts that all rows in a view come from the same log entry, and returns that entry's index.
fn assert_consistent_view(state: &State) -> u64 {
    let view = state.view();
    let index = view.marker().map_or(0, |marker| marker.index);
    let rows = view.scan(&[0], &[0xff], usize::MAX).unwrap();

    let expected = match index {
        0 => 0,
        _ if index.is_multiple_of(3) => usize::from(KEY_COUNT) / 2,
        _ => usize::from(KEY_COUNT),
    };
    assert_eq!(rows.len(), expected, "at {index}");

    for (key, value) in &rows {
        assert_eq!(value[..8], index.to_be_bytes(), "the view mixes rows of two entries");
        assert_eq!(view.get(key).unwrap().as_ref(), Some(value));
    }
    index
}

#[test]
fn readers_never_see_a_partly_applied_entry() {
    let dir = tempfile::tempdir().unwrap();
    let options = StateOptions { checkpoint_bytes: 4_000, ..StateOptions::default() };
    let (state, _) = State::open(Arc::new(RealDisk), dir.path(), options).unwrap();
    let log = history();
    let done = AtomicBool::new(false);
    let observed_advances = AtomicU64::new(0);

    let checkpoints = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&checkpoints);
    let checkpointer = Checkpointer::start(
        &state,
        Arc::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }),
    )
    .unwrap();

    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut last_index = 0;
                while !done.load(Ordering::Acquire) {
                    let index = assert_consistent_view(&state);
                    assert!(index >= last_index, "a later view has a lower log index");
                    if index > last_index {
                        observed_advances.fetch_add(1, Ordering::Relaxed);
                    }
                    last_index = index;
                }
            });
        }

        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                state.build_base().unwrap();
                std::thread::yield_now();
            }
        });

        for index in 1..=ENTRIES {
            log.apply(&state, index).unwrap();
        }

        // Wait until the readers, the checkpointer and the base builder have all made progress.
        while observed_advances.load(Ordering::Relaxed) < 2
            || checkpoints.load(Ordering::Relaxed) < 3
            || state.base().is_none()
        {
            std::thread::yield_now();
        }
        done.store(true, Ordering::Release);
    });
    drop(checkpointer);

    let base = state.base().unwrap();
    let rows = BaseReader::verify(&RealDisk, &base.path).unwrap();
    assert_eq!(rows, log.rows(base.marker.index).len() as u64);

    state.checkpoint(&skip_log_sync).unwrap();
    assert_eq!(assert_consistent_view(&state), ENTRIES);
}

#[test]
fn uncommitted_writes_are_visible_only_to_the_log_entry_that_made_them() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = State::open(Arc::new(RealDisk), dir.path(), StateOptions::default()).unwrap();
    let mut log = Log::default();
    let index = log.push(vec![(b"\x50a".to_vec(), Some(b"old".to_vec()))]);
    log.apply(&state, index).unwrap();

    let mut changes = state.begin().unwrap();
    changes.put(b"\x50a".to_vec(), b"new".to_vec());
    changes.put(b"\x10p".to_vec(), b"new".to_vec());

    assert_eq!(changes.get(b"\x50a").unwrap().unwrap(), "new");
    assert_eq!(changes.scan(b"\x10", b"\x60", 9).unwrap().len(), 2);
    assert_eq!(state.view().get(b"\x50a").unwrap().unwrap(), "old");
    assert_eq!(state.view().get(b"\x10p").unwrap(), None);
}
