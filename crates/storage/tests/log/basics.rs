//! The log's behaviour in the absence of faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jeton_storage::disk::{CrashLoss, Disk, MemDisk, RealDisk};
use jeton_storage::log::{LogError, LogOptions, RaftLog};

use super::{
    append, entries, entry, open, open_with, read_all, segments, small_options, threaded_options,
    wait,
};

#[test]
fn new_log_is_empty() {
    let (log, report) = open(&MemDisk::new());
    assert_eq!(log.state(), Default::default());
    assert_eq!((report.entries, report.torn), (0, None));
    assert!(log.read(0, 10, 1000).unwrap().is_empty());
}

#[test]
fn entries_and_metadata_survive_a_restart() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    append(&log, 0, &entries(0, 100)).unwrap();
    wait(|done| log.save_vote(Bytes::from("term 3"), done)).unwrap();
    log.save_committed(Bytes::from("90"));
    wait(|done| log.purge(49, Bytes::from("id 49"), done)).unwrap();

    let contents_before = (log.state(), read_all(&log));
    assert_eq!((contents_before.0.first, contents_before.0.last), (Some(50), Some(99)));

    drop(log);
    disk.crash(CrashLoss::Unsynced);
    let (log, report) = open(&disk);
    assert_eq!((log.state(), read_all(&log)), contents_before);
    assert_eq!(report.entries, 50);
    assert!(report.marked && report.torn.is_none(), "{report:?}");
    assert_eq!(contents_before.0.vote.as_deref(), Some(&b"term 3"[..]));
    assert_eq!(contents_before.0.committed.as_deref(), Some(&b"90"[..]));
}

#[test]
fn first_entry_of_a_new_log_may_have_any_index() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    append(&log, 7, &entries(7, 2)).unwrap();
    drop(log);
    assert_eq!(open(&disk).0.state().first, Some(7));
}

#[test]
fn non_consecutive_append_is_refused_and_the_log_stays_usable() {
    let (log, _) = open(&MemDisk::new());
    append(&log, 0, &entries(0, 3)).unwrap();

    for bad_index in [2, 4] {
        let result = append(&log, bad_index, &entries(bad_index, 1));
        assert!(matches!(result, Err(LogError::Gap { expected: 3, got }) if got == bad_index));
    }

    append(&log, 3, &entries(3, 1)).unwrap();
    assert_eq!(read_all(&log).len(), 4);
}

#[test]
fn oversized_entry_is_refused_and_the_log_stays_usable() {
    let (log, _) = open(&MemDisk::new());
    let result = append(&log, 0, &[Bytes::from(vec![1; 4096])]);
    assert!(matches!(result, Err(LogError::TooLarge { bytes: 4096, bytes_max: 2944 })));

    for index in 0..4 {
        append(&log, index, &[Bytes::from(vec![1; 2944])]).unwrap();
    }
    assert_eq!(read_all(&log).len(), 4);
}

#[test]
fn reads_are_clamped_to_the_log_and_inverted_ranges_are_empty() {
    let (log, _) = open(&MemDisk::new());
    append(&log, 0, &entries(0, 60)).unwrap();
    wait(|done| log.purge(9, Bytes::new(), done)).unwrap();
    let read_indexes = |from, to| {
        let read_entries = log.read(from, to, usize::MAX).unwrap();
        read_entries.into_iter().map(|(index, _)| index).collect::<Vec<_>>()
    };

    assert_eq!(read_indexes(0, 12), [10, 11]);
    assert_eq!(read_indexes(58, u64::MAX), [58, 59]);
    assert_eq!(read_indexes(10, 60), (10..60).collect::<Vec<_>>());
    for (from, to) in [(20, 20), (30, 20), (60, 70), (u64::MAX, 0), (0, 10)] {
        assert_eq!(read_indexes(from, to), [0; 0], "{from}..{to}");
    }
}

#[test]
fn read_respects_byte_limit_but_returns_at_least_one_entry() {
    let disk = MemDisk::new();
    drop(append(&open(&disk).0, 0, &entries(0, 60)));

    for options in [small_options(), LogOptions { cache_bytes: 1 << 20, ..small_options() }] {
        // The first round reads from the files, the second partly or wholly from the cache.
        let (log, _) = open_with(&disk, options).unwrap();
        let next_index = log.state().last.unwrap() + 1;
        append(&log, next_index, &entries(next_index, 30)).unwrap();

        for from in 0..next_index + 30 {
            // Each entry has 100 bytes.
            for (bytes_max, entries_max) in [(0, 1), (99, 1), (100, 1), (250, 2), (1000, 10)] {
                let read_entries = log.read(from, u64::MAX, bytes_max).unwrap();
                assert_eq!(
                    read_entries.len(),
                    entries_max.min((next_index + 30 - from) as usize),
                    "from {from}"
                );
                assert!(read_entries.iter().zip(from..).all(|((index, entry), expected)| {
                    *index == expected && *entry == super::entry(expected, 0, 100)
                }));
            }
        }
    }
}

#[test]
fn entries_replaced_after_truncation_survive_a_restart() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    append(&log, 0, &entries(0, 80)).unwrap();

    wait(|done| log.truncate_from(20, done)).unwrap();
    assert_eq!(log.state().last, Some(19));
    assert!(log.read(20, 80, 1000).unwrap().is_empty());

    let replacements: Vec<_> = (20..70).map(|index| entry(index, 1, 90)).collect();
    append(&log, 20, &replacements).unwrap();
    wait(|done| log.truncate_from(69, done)).unwrap();

    let expected: Vec<_> = entries(0, 20).into_iter().chain(replacements).take(69).collect();
    let read_entries =
        |log: &RaftLog| read_all(log).into_iter().map(|(_, entry)| entry).collect::<Vec<_>>();
    assert_eq!(read_entries(&log), expected);

    drop(log);
    assert_eq!(read_entries(&open(&disk).0), expected);
}

#[test]
fn purge_removes_whole_segments_and_preserves_the_vote() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    wait(|done| log.save_vote(Bytes::from("term 1"), done)).unwrap();
    append(&log, 0, &entries(0, 200)).unwrap();
    let segments_before = segments(&disk).len();
    assert!(segments_before > 5);

    wait(|done| log.purge(150, Bytes::from("id 150"), done)).unwrap();
    assert!(segments(&disk).len() < segments_before - 3);
    assert_eq!(log.stats().segments, segments(&disk).len());

    drop(log);
    let (log, _) = open(&disk);
    assert_eq!(log.state().vote.as_deref(), Some(&b"term 1"[..]));
    assert_eq!(log.state().purged, Some((150, Bytes::from("id 150"))));
    assert_eq!(read_all(&log).len(), 49);
}

#[test]
fn purge_beyond_the_end_advances_the_next_index() {
    let disk = MemDisk::new();
    let (log, _) = open(&disk);
    append(&log, 0, &entries(0, 100)).unwrap();

    wait(|done| log.purge(1000, Bytes::from("snapshot"), done)).unwrap();
    assert_eq!((log.state().first, log.state().last), (None, None));
    assert!(matches!(append(&log, 100, &entries(100, 1)), Err(LogError::Gap { .. })));
    append(&log, 1001, &entries(1001, 50)).unwrap();

    // A purge below the already purged index has no effect.
    wait(|done| log.purge(500, Bytes::from("old"), done)).unwrap();
    let contents_before = (log.state(), read_all(&log));
    assert_eq!(contents_before.0.first, Some(1001));
    assert_eq!(contents_before.0.purged, Some((1000, Bytes::from("snapshot"))));

    drop(log);
    let (log, _) = open(&disk);
    assert_eq!((log.state(), read_all(&log)), contents_before);
}

#[test]
fn remaining_log_size_shrinks_as_the_start_index_grows() {
    let (log, _) = open(&MemDisk::new());
    append(&log, 0, &entries(0, 100)).unwrap();
    let bytes: Vec<_> = (0..=100).map(|index| log.bytes_since(index)).collect();
    assert!(bytes.windows(2).all(|pair| pair[0] > pair[1]), "{bytes:?}");
    assert!(bytes[0] > 100 * 100 && bytes[100] == 0);
}

#[test]
fn entry_cache_stays_within_its_limit() {
    let (log, _) = open(&MemDisk::new());
    append(&log, 0, &entries(0, 500)).unwrap();
    assert!(log.stats().cache_bytes <= small_options().cache_bytes);
    assert_eq!(read_all(&log).len(), 500);
}

#[test]
fn group_commit_calls_callbacks_in_order() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();

    let callback_count = Arc::new(AtomicU64::new(0));
    for index in 0..2000 {
        let callback_count = Arc::clone(&callback_count);
        let on_complete = move |outcome: Result<(), LogError>| {
            outcome.unwrap();
            assert_eq!(callback_count.fetch_add(1, Ordering::SeqCst), index);
        };
        log.append(index, vec![entry(index, 0, 20)], Box::new(on_complete));
        assert_eq!(log.read(index, index + 1, 0).unwrap(), [(index, entry(index, 0, 20))]);
    }

    log.wait_synced(1999).unwrap();
    log.shutdown();
    assert_eq!(callback_count.load(Ordering::SeqCst), 2000);
    assert_eq!(log.stats().entries, 2000);
    assert!(log.stats().syncs <= 2000 + log.stats().segments as u64);

    assert!(matches!(append(&log, 2000, &entries(2000, 1)), Err(LogError::Closed)));
    assert!(matches!(log.wait_synced(2000), Err(LogError::Absent { index: 2000 })));

    disk.crash(CrashLoss::Unsynced);
    let (log, report) = open(&disk);
    assert_eq!(read_all(&log).len(), 2000);
    assert!(report.marked);
}

#[test]
fn one_batch_takes_one_fsync() {
    let disk = MemDisk::new();
    let options = LogOptions { segment_bytes: 1 << 20, ..small_options() };
    let (log, _) = open_with(&disk, options).unwrap();
    let syncs_before = disk.syncs();
    append(&log, 0, &entries(0, 1000)).unwrap();
    assert_eq!(disk.syncs() - syncs_before, 1);
}

#[test]
fn callback_can_drop_the_last_handle_of_the_log() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, threaded_options()).unwrap();

    // The barrier holds the callback back until this thread has dropped its handle. So the last
    // handle is dropped on the flusher thread.
    let (sender, receiver) = std::sync::mpsc::channel();
    let clone = log.clone();
    let barrier = Arc::new(std::sync::Barrier::new(2));
    let callback_barrier = Arc::clone(&barrier);
    let on_complete = Box::new(move |outcome: Result<(), LogError>| {
        callback_barrier.wait();
        drop(clone);
        sender.send(outcome).unwrap();
    });

    log.append(0, entries(0, 1), on_complete);
    drop(log);
    barrier.wait();
    receiver.recv().unwrap().unwrap();
}

#[test]
fn log_survives_a_restart_on_the_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let options = LogOptions { segment_bytes: 16 << 10, ..threaded_options() };
    let (log, _) = RaftLog::open(Arc::new(RealDisk), &path, options.clone()).unwrap();

    append(&log, 0, &entries(0, 1000)).unwrap();
    wait(|done| log.purge(900, Bytes::from("900"), done)).unwrap();
    let contents_before = (log.state(), read_all(&log));
    log.shutdown();

    let (log, report) = RaftLog::open(Arc::new(RealDisk), &path, options).unwrap();
    assert_eq!((log.state(), read_all(&log)), contents_before);
    assert!(report.marked && report.segments < 3, "{report:?}");

    // The purged segments are gone. The count allows for one preallocated segment.
    log.shutdown();
    assert!(RealDisk.list(&path).unwrap().len() <= 3);
}

#[test]
fn impossible_segment_sizes_are_refused() {
    for segment_bytes in [0, 4095, (1 << 30) + 1] {
        let options = LogOptions { segment_bytes, ..small_options() };
        let error = open_with(&MemDisk::new(), options).unwrap_err();
        assert!(matches!(error, LogError::SegmentBytes { .. }), "{error}");
    }
}
