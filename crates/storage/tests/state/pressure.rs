//! Tests backpressure: a writer blocks while the overlay is full, until a checkpoint frees memory
//! or fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use jeton_storage::state::{CHECKPOINT_WRITES, Checkpointer, StateError, StateOptions};

use super::world::{Log, SimulatedMachine};

const OVERLAY_LIMIT: usize = 64 << 10;
const VALUE_BYTES: usize = 1_000;

fn options() -> StateOptions {
    StateOptions {
        overlay_bytes_max: OVERLAY_LIMIT,
        checkpoint_bytes: OVERLAY_LIMIT / 4,
        ..StateOptions::default()
    }
}

fn log(entries: u64) -> Log {
    let mut log = Log::default();
    for number in 0..entries {
        let key = [b"\x50".as_slice(), &number.to_be_bytes()].concat();
        log.push(vec![(key, Some(vec![0; VALUE_BYTES]))]);
    }
    log
}

#[test]
fn writers_block_until_a_checkpoint_frees_memory() {
    const ENTRIES: u64 = 400;
    let (state, _) = SimulatedMachine::default().open_with(options()).unwrap();
    let log = log(ENTRIES);

    // Each checkpoint first asks for an fsync of the log, and blocks until the test allows it.
    let (request_sync, sync_requests) = mpsc::channel();
    let (grant, grants) = mpsc::channel::<()>();
    let sync_permits = parking_lot::Mutex::new(grants);
    let checkpointer = Checkpointer::start(
        &state,
        Arc::new(move |index| {
            request_sync.send(index)?;
            sync_permits.lock().recv()?;
            Ok(())
        }),
    )
    .unwrap();

    let peak_bytes = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 1..=ENTRIES {
                log.apply(&state, index).unwrap();
                peak_bytes.fetch_max(state.overlay_bytes(), Ordering::Relaxed);
            }
        });

        // No checkpoint may finish yet, so the writer must block at the overlay's limit.
        let first: u64 = sync_requests.recv().unwrap();
        assert!(first < ENTRIES / 2);
        while state.overlay_bytes() < OVERLAY_LIMIT {
            std::thread::yield_now();
        }
        assert!(!writer.is_finished());
        let applied_index = state.marker().unwrap().index;
        assert!(applied_index < ENTRIES / 2, "the writer is at {applied_index} and should wait");

        // Allow every checkpoint from now on.
        grant.send(()).unwrap();
        while !writer.is_finished() {
            if sync_requests.try_recv().is_ok() {
                grant.send(()).unwrap();
            }
            std::thread::yield_now();
        }
    });

    let peak_bytes = peak_bytes.into_inner();
    assert!(peak_bytes <= OVERLAY_LIMIT + 2 * VALUE_BYTES, "the overlay grew to {peak_bytes}");
    log.assert_matches(&state);

    // Close the channels first, so that a blocked checkpoint can't hang the drop.
    drop(grant);
    drop(sync_requests);
    drop(checkpointer);
}

/// Rewriting the same few rows never grows the overlay to its size threshold. A checkpoint is still
/// needed, because a restart would have to replay every write.
#[test]
fn repeated_writes_to_few_rows_trigger_a_checkpoint() {
    const ROWS: usize = 1_000;
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    let mut log = Log::default();
    for entry in 0..=CHECKPOINT_WRITES / ROWS {
        let rows = (0..ROWS).map(|row| {
            let key = [b"\x50".as_slice(), &row.to_be_bytes()].concat();
            (key, Some(entry.to_be_bytes().to_vec()))
        });
        log.push(rows.collect());
    }

    let _checkpointer = Checkpointer::start(&state, Arc::new(|_| Ok(()))).unwrap();
    // A checkpoint that hits a full disk is retried, even if almost nothing more is written.
    machine.disk.limit(Some(0));
    log.replay(&state).unwrap();
    while !state.disk_full() {
        std::thread::yield_now();
    }

    let last = log.push(vec![(b"\x50last".to_vec(), Some(vec![1]))]);
    log.apply(&state, last).unwrap();
    machine.disk.limit(None);
    while state.disk_full() || state.checkpointed() == 0 {
        std::thread::yield_now();
    }

    log.assert_matches(&state);
}

#[test]
fn committed_entries_are_still_applied_while_the_disk_is_full() {
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open_with(options()).unwrap();
    let log = log(400);
    machine.disk.limit(Some(0));
    let _checkpointer = Checkpointer::start(&state, Arc::new(|_| Ok(()))).unwrap();

    std::thread::scope(|scope| {
        scope.spawn(|| log.replay(&state).unwrap());
        // While the disk is full, the writer may exceed the overlay's limit instead of blocking.
        while state.overlay_bytes() < 2 * OVERLAY_LIMIT {
            std::thread::yield_now();
        }
        assert!(state.disk_full());
        machine.disk.limit(None);
    });

    log.assert_matches(&state);
}

#[test]
fn applying_entries_fails_instead_of_hanging_after_a_checkpoint_fails() {
    let (state, _) = SimulatedMachine::default().open_with(options()).unwrap();
    let log = log(400);
    let checkpointer = Checkpointer::start(&state, Arc::new(|_| Err("no log".into()))).unwrap();

    let error = (1..=400).find_map(|index| log.apply(&state, index).err());
    let Some(StateError::Stopped(reason)) = error else { panic!("{error:?}") };
    assert!(reason.contains("no log"), "{reason}");
    drop(checkpointer);
}

#[test]
fn applying_entries_fails_instead_of_hanging_after_a_checkpoint_panics() {
    let (state, _) = SimulatedMachine::default().open_with(options()).unwrap();
    let log = log(400);
    let checkpointer = Checkpointer::start(&state, Arc::new(|_| panic!("on purpose"))).unwrap();

    let error = (1..=400).find_map(|index| log.apply(&state, index).err());
    assert!(matches!(error, Some(StateError::Stopped(_))), "{error:?}");
    drop(checkpointer);
}

#[test]
fn inline_checkpointer_runs_on_the_writer_thread() {
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open_with(options()).unwrap();
    let log = log(400);
    let sync_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sync_count);
    let inline_checkpointer = Checkpointer::inline(
        &state,
        Arc::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }),
    );

    for index in 1..=400 {
        log.apply(&state, index).unwrap();
        assert!(state.overlay_bytes() < OVERLAY_LIMIT);
    }
    assert!(sync_count.load(Ordering::Relaxed) > 10);
    log.assert_matches(&state);
    drop(inline_checkpointer);

    // On a full disk, entries are still applied until the buffered writes reach their memory limit.
    // The next entry then fails with a disk-full error.
    let (state, _) = SimulatedMachine::default().open_with(options()).unwrap();
    let full_world = SimulatedMachine::default();
    drop(state);
    let (state, _) = full_world.open_with(options()).unwrap();
    full_world.disk.limit(Some(0));
    let _inline = Checkpointer::inline(&state, Arc::new(|_| Ok(())));

    let error = (1..=400).find_map(|index| log.apply(&state, index).err()).unwrap();
    assert!(error.is_disk_full());
    assert!(state.overlay_bytes() >= OVERLAY_LIMIT);

    full_world.disk.limit(None);
    log.replay(&state).unwrap();
    log.assert_matches(&state);
}
