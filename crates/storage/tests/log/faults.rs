//! Tests the log on disks that fail to fsync, run out of space, or fail to write.

use std::sync::mpsc;
use std::time::Duration;

use jeton_storage::disk::{CrashLoss, MemDisk};
use jeton_storage::log::{LogError, LogOptions};

use super::{
    append, entries, entry, open, open_with, read_all, segments, small_options, threaded_options,
    wait,
};

/// Polls until `condition` holds. Panics after about two minutes.
pub fn wait_until(description: &str, condition: impl Fn() -> bool) {
    // Nothing is ever sent on this channel, so `recv_timeout` acts as a sleep.
    let (_sender, idle_receiver) = mpsc::channel::<()>();
    for _ in 0..60_000 {
        if condition() {
            return;
        }
        let _ = idle_receiver.recv_timeout(Duration::from_millis(2));
    }
    panic!("timed out waiting until: {description}");
}

#[test]
fn failed_fsync_is_fatal_and_never_retried() {
    for options in [small_options(), threaded_options()] {
        let disk = MemDisk::new();
        let (log, _) = open_with(&disk, options.clone()).unwrap();
        // Wait for preallocation, so that its fsyncs aren't counted.
        let segment_count = if options.inline { 1 } else { 2 };
        wait_until("the next segment is ready", || segments(&disk).len() == segment_count);
        append(&log, 0, &entries(0, 5)).unwrap();

        disk.fail_syncs(true);
        assert!(matches!(append(&log, 5, &entries(5, 5)), Err(LogError::Sync { .. })));

        // Even after the disk has recovered, the log fails every write and issues no more fsyncs.
        disk.fail_syncs(false);
        let syncs = disk.syncs();
        let error = append(&log, 10, &entries(10, 1)).unwrap_err();
        assert!(matches!(error, LogError::Sync { .. }), "{error}");
        let vote = wait(|done| log.save_vote("term".into(), done));
        assert!(matches!(vote, Err(LogError::Sync { .. })));
        assert!(matches!(log.wait_synced(7), Err(LogError::Sync { .. })));
        log.wait_synced(4).unwrap();
        log.shutdown();
        assert_eq!(disk.syncs(), syncs);

        disk.crash(CrashLoss::Unsynced);
        let (log, _) = open(&disk);
        assert_eq!(read_all(&log).len(), 5);
    }
}

/// After a failed fsync, the next process may read data from the page cache that is not on disk.
#[test]
fn data_recovered_after_a_failed_fsync_is_made_durable() {
    // The batches range from fitting into the current segment to needing several new segments.
    for (count, len) in [(1, 10), (5, 100), (5, 900), (12, 900)] {
        let disk = MemDisk::new();
        let (log, _) = open(&disk);
        append(&log, 0, &entries(0, 20)).unwrap();

        // Fail the fsync of a vote, and kill the process. The page cache survives.
        disk.fail_syncs(true);
        wait(|done| log.save_vote("term".into(), done)).unwrap_err();
        drop(log);
        disk.crash(CrashLoss::Nothing);

        // After a restart, fail the fsync of a batch of entries in the same way.
        let (log, _) = open(&disk);
        disk.fail_syncs(true);
        let extra_entries = (20..20 + count).map(|index| entry(index, 1, len)).collect::<Vec<_>>();
        append(&log, 20, &extra_entries).unwrap_err();
        drop(log);
        disk.crash(CrashLoss::Nothing);

        // Whatever the next start recovers must also survive a power cut.
        let (log, _) = open(&disk);
        let state = log.state();
        let recovered_entries = read_all(&log);
        assert_eq!(state.vote.as_deref(), Some(b"term".as_slice()));

        drop(log);
        disk.crash(CrashLoss::Unsynced);
        let (log, _) = open(&disk);
        assert_eq!(
            (log.state(), read_all(&log)),
            (state, recovered_entries),
            "{count} entries of {len} bytes"
        );
    }
}

#[test]
fn erasing_a_torn_batch_is_retried_at_the_next_start() {
    let options = LogOptions { segment_bytes: 16 << 10, ..small_options() };
    let mut torn_tails = 0;
    for seed in 0..100 {
        let disk = MemDisk::new();
        let (log, _) = open_with(&disk, options.clone()).unwrap();
        append(&log, 0, &entries(0, 3)).unwrap();

        // Tear a batch by cutting the power between its write and its fsync.
        disk.stop_after(1);
        let large_batch =
            |version| (3..7).map(|index| entry(index, version, 600)).collect::<Vec<_>>();
        append(&log, 3, &large_batch(1)).unwrap_err();
        drop(log);
        disk.crash(CrashLoss::RandomSubset(seed));

        // The fsync of the intact records succeeds, but the fsync of the truncation fails.
        disk.fail_syncs_after(1);
        torn_tails += u32::from(open_with(&disk, options.clone()).is_err());
        disk.crash(CrashLoss::Nothing);

        let (log, _) = open_with(&disk, options.clone()).unwrap();
        let next_index = log.state().last.unwrap() + 1;
        // Append an entry that is exactly as long as the torn entry that recovery discarded. If
        // recovery had not erased the torn batch durably, the batch's other records would directly
        // follow the new entry.
        append(&log, next_index, &[entry(next_index, 2, 600)]).unwrap();
        disk.crash(CrashLoss::Unsynced);
        drop(log);

        let (log, _) = open_with(&disk, options.clone()).unwrap();
        assert_eq!(log.state().last, Some(next_index), "seed {seed}");
    }

    assert!(torn_tails > 50, "only {torn_tails} torn tails");
}

#[test]
fn every_append_queued_behind_a_failed_fsync_fails() {
    let disk = MemDisk::new();
    // Stay within one segment: creating the next would fail with a different error.
    let options = LogOptions { segment_bytes: 64 << 10, ..threaded_options() };
    let (log, _) = open_with(&disk, options).unwrap();
    disk.fail_syncs(true);

    let (sender, receiver) = mpsc::channel();
    for index in 0..100 {
        let sender = sender.clone();
        let on_complete =
            move |outcome: Result<(), LogError>| sender.send((index, outcome)).unwrap();
        log.append(index, entries(index, 1), Box::new(on_complete));
    }
    drop(sender);

    let mut outcomes: Vec<_> = receiver.iter().collect();
    assert_eq!(outcomes.len(), 100);
    assert!(outcomes.iter().all(|(_, outcome)| matches!(outcome, Err(LogError::Sync { .. }))));

    // The callbacks may run out of order: an append after the failure fails at once, while the
    // flusher thread is still failing the queued appends.
    outcomes.sort_by_key(|(index, _)| *index);
    assert!(outcomes.iter().map(|(index, _)| *index).eq(0..100));
    assert_eq!(log.stats().entries, 0);
}

#[test]
fn failed_fsync_at_startup_fails_the_open() {
    let disk = MemDisk::new();
    drop(open(&disk));
    disk.fail_syncs(true);
    assert!(matches!(open_with(&disk, small_options()), Err(LogError::Sync { .. })));
}

#[test]
fn full_disk_is_reported_and_the_log_reopens_without_loss() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    disk.limit(Some(disk.used()));

    let mut acknowledged_count = 0;
    let error = loop {
        match append(&log, acknowledged_count, &entries(acknowledged_count, 1)) {
            Ok(()) => acknowledged_count += 1,
            Err(error) => break error,
        }
    };

    assert!(
        acknowledged_count > 20,
        "too few entries fit the preallocated segment: {acknowledged_count}"
    );
    assert!(error.to_string().contains("free some disk space"), "{error}");
    assert!(matches!(append(&log, acknowledged_count, &entries(0, 1)), Err(LogError::Full { .. })));
    assert_eq!(read_all(&log)[..acknowledged_count as usize].len(), acknowledged_count as usize);
    drop(log);

    // The log can be opened and read while the disk is still full.
    let (log, _) = open(&disk);
    assert_eq!(log.state().last, Some(acknowledged_count - 1));
    assert_eq!(read_all(&log).len(), acknowledged_count as usize);

    disk.limit(None);
    append(&log, acknowledged_count, &entries(acknowledged_count, 50)).unwrap();
}

#[test]
fn full_disk_blocks_writes_until_space_is_freed() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();
    wait_until("the next segment is ready", || disk.used() == 2 * 4096);
    disk.limit(Some(disk.used()));

    let (sender, receiver) = mpsc::channel();
    for index in 0..100 {
        let sender = sender.clone();
        let on_complete = move |outcome: Result<(), LogError>| sender.send(outcome).unwrap();
        log.append(index, entries(index, 1), Box::new(on_complete));
    }

    wait_until("the log reports a full disk", || log.stats().full);
    assert!(receiver.try_iter().count() < 100);
    assert_eq!(read_all(&log).len(), 100, "reads must work on a full disk");

    disk.limit(None);
    log.wait_synced(99).unwrap();
    wait_until("the log detects the free space", || !log.stats().full);
    append(&log, 100, &entries(100, 1)).unwrap();

    drop(log);
    assert_eq!(open(&disk).0.state().last, Some(100));
}

/// A full copy-on-write file system refuses even writes to a preallocated segment.
#[test]
fn full_copy_on_write_disk_blocks_writes() {
    let disk = MemDisk::new();
    disk.copy_on_write();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();
    append(&log, 0, &entries(0, 1)).unwrap();
    wait_until("the next segment is ready", || disk.used() == 2 * 4096);
    disk.limit(Some(disk.used()));

    let (sender, receiver) = mpsc::channel();
    let on_complete = move |outcome: Result<(), LogError>| sender.send(outcome).unwrap();
    log.append(1, entries(1, 1), Box::new(on_complete));
    wait_until("the log reports a full disk", || log.stats().full);
    assert!(receiver.try_recv().is_err(), "the write was acknowledged on a full disk");

    disk.limit(None);
    receiver.recv().unwrap().unwrap();
    wait_until("the log detects the free space", || !log.stats().full);
    append(&log, 2, &entries(2, 1)).unwrap();

    disk.crash(CrashLoss::Unsynced);
    drop(log);
    assert_eq!(read_all(&open(&disk).0), (0..3).zip(entries(0, 3)).collect::<Vec<_>>());
}

#[test]
fn shutdown_does_not_wait_for_disk_space() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();
    wait_until("the next segment is ready", || disk.used() == 2 * 4096);
    disk.limit(Some(disk.used()));

    let (sender, receiver) = mpsc::channel();
    let on_complete = move |outcome: Result<(), LogError>| sender.send(outcome).unwrap();
    log.append(0, entries(0, 100), Box::new(on_complete));
    wait_until("the log reports a full disk", || log.stats().full);

    log.shutdown();
    assert!(matches!(receiver.recv().unwrap(), Err(LogError::Full { .. })));
}

#[test]
fn failed_write_is_fatal() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    append(&log, 0, &entries(0, 1)).unwrap();

    disk.stop_after(0);
    assert!(matches!(
        append(&log, 1, &entries(1, 1)),
        Err(LogError::Io { operation: "write", .. })
    ));
    assert!(matches!(
        append(&log, 2, &entries(2, 1)),
        Err(LogError::Io { operation: "write", .. })
    ));
}

#[test]
fn entries_not_yet_written_to_disk_are_readable_even_with_a_cache_size_of_zero() {
    let disk = MemDisk::new();
    let options = LogOptions { cache_bytes: 0, batch_bytes_max: 300, ..threaded_options() };
    let (log, _) = open_with(&disk, options).unwrap();
    wait_until("the next segment is ready", || disk.used() == 2 * 4096);
    disk.limit(Some(disk.used()));

    // The full disk blocks the flusher, so most of these entries exist only in memory.
    for index in 0..200 {
        log.append(index, entries(index, 1), Box::new(|_| {}));
    }
    wait_until("the log is full", || log.stats().full && log.stats().remaining_bytes < 600);

    log.truncate_from(150, Box::new(|_| {}));
    log.append(150, entries(150, 20), Box::new(|_| {}));
    assert_eq!(
        read_all(&log).into_iter().map(|(_, entry)| entry).collect::<Vec<_>>(),
        entries(0, 170)
    );

    disk.limit(None);
    log.wait_synced(169).unwrap();
    wait_until("the cache is empty", || log.stats().cache_bytes == 0);
    assert_eq!(
        read_all(&log).into_iter().map(|(_, entry)| entry).collect::<Vec<_>>(),
        entries(0, 170)
    );
}

#[test]
fn panicking_callback_closes_the_log_without_hanging() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();
    log.append(0, entries(0, 1), Box::new(|_| panic!("on purpose")));

    wait_until("the log is closed", || {
        let (sender, receiver) = mpsc::channel();
        let on_complete = move |outcome: Result<(), LogError>| drop(sender.send(outcome));
        log.save_vote("term".into(), Box::new(on_complete));
        // If this write was in the same batch as the panicking callback, its own callback is never
        // called, so the test retries. Writes in later batches fail with `Closed`.
        matches!(receiver.recv(), Ok(Err(LogError::Closed)))
    });
    log.shutdown();
}
