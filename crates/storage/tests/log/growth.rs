//! Tests logs whose segments grow, and segments that are too large to be read at once.

use bytes::Bytes;
use jeton_core::limits::ENTRY_BYTES_MAX;
use jeton_storage::disk::{CrashLoss, MemDisk};
use jeton_storage::log::{LogError, LogOptions};

use super::faults::wait_until;
use super::model::{History, Step};
use super::{append, entries, open_with, read_all, segments, small_options, wait};

fn growing_options() -> LogOptions {
    LogOptions { first_segment_bytes: 4 << 10, segment_bytes: 24 << 10, ..small_options() }
}

fn segment_sizes_kib(disk: &MemDisk) -> Vec<usize> {
    segments(disk).iter().map(|path| disk.content(path).unwrap().len() >> 10).collect()
}

#[test]
fn empty_log_takes_12_mib() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, LogOptions::default()).unwrap();
    wait_until("the next segment is ready", || log.can_seal());
    assert_eq!(disk.used(), 12 << 20);
}

#[test]
fn segments_double_up_to_their_limit_and_keep_that_size() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, growing_options()).unwrap();
    append(&log, 0, &entries(0, 500)).unwrap();
    assert_eq!(segment_sizes_kib(&disk), [4, 4, 8, 16, 24, 24]);
    assert_eq!(log.oldest_segment_bytes(), 4 << 10);

    wait(|done| log.purge(499, "499".into(), done)).unwrap();
    drop(log);
    let (log, _) = open_with(&disk, growing_options()).unwrap();
    for _ in 0..70 {
        wait(|done| log.seal(done)).unwrap();
        assert_eq!(segment_sizes_kib(&disk), [24]);
    }
    assert_eq!(log.oldest_segment_bytes(), 24 << 10);
}

#[test]
pub fn largest_entry_fits_into_the_first_segments() {
    let disk = MemDisk::new();
    let options = LogOptions { inline: true, ..LogOptions::default() };
    let largest = Bytes::from(vec![7; ENTRY_BYTES_MAX]);
    let too_large = Bytes::from(vec![7; options.first_segment_bytes as usize]);

    let (log, _) = open_with(&disk, options.clone()).unwrap();
    assert!(matches!(append(&log, 0, &[too_large]), Err(LogError::TooLarge { .. })));
    append(&log, 0, &[largest.clone(), largest.clone()]).unwrap();
    drop(log);

    let (log, _) = open_with(&disk, options).unwrap();
    assert!(read_all(&log) == [(0, largest.clone()), (1, largest)]);
}

#[test]
fn power_cut_at_every_call_of_a_growing_log_keeps_what_was_acknowledged() {
    for calls in 0.. {
        let disk = MemDisk::new();
        let mut history = History::default();
        disk.stop_after(calls);
        let is_complete = open_with(&disk, growing_options()).is_ok_and(|(log, _)| {
            (0..8).all(|_| history.step(&log, &Step::Append(7, 650)).is_ok())
        });

        disk.crash(CrashLoss::RandomSubset(calls));
        history.check_recovered(&open_with(&disk, growing_options()).unwrap().0);
        if is_complete {
            assert_eq!(segment_sizes_kib(&disk), [4, 4, 8, 16, 24]);
            break;
        }
    }
}

#[test]
fn small_segment_on_a_full_disk_accepts_entries_and_keeps_room_for_votes_and_purges() {
    let disk = MemDisk::new();
    disk.limit(Some(16 << 10));
    let options = LogOptions { first_segment_bytes: 16 << 10, ..LogOptions::default() };
    let (log, _) = open_with(&disk, options).unwrap();
    wait_until("the log reports a full disk", || log.is_disk_full());

    let mut count = 0;
    while log.has_capacity(100) {
        append(&log, count, &entries(count, 1)).unwrap();
        count += 1;
    }
    assert!(count > 80, "only {count} entries fit");
    wait(|done| log.save_vote("term".into(), done)).unwrap();
    wait(|done| log.purge(0, "0".into(), done)).unwrap();
}

#[test]
fn damage_and_torn_writes_are_found_anywhere_in_a_large_segment() {
    let disk = MemDisk::new();
    let options = LogOptions { segment_bytes: 1 << 20, ..small_options() };
    let (log, _) = open_with(&disk, options.clone()).unwrap();
    append(&log, 0, &vec![Bytes::from(vec![7; 1000]); 600]).unwrap();
    log.verify().unwrap();
    drop(log);

    let open_with_flipped_bit = |offset: u64| {
        let copy = disk.fork();
        copy.flip_bit(&segments(&copy)[0], offset * 8);
        open_with(&copy, options.clone()).map(|(_, report)| report)
    };
    for offset in [200, (256 << 10) + 64, 600_000] {
        assert!(matches!(open_with_flipped_bit(offset), Err(LogError::Damaged { .. })));
    }
    for offset in [700_000, (1 << 20) - 1] {
        let report = open_with_flipped_bit(offset).unwrap();
        assert_eq!(report.entries, 600);
        assert_eq!(report.torn.map(|torn| torn.offset + torn.bytes), Some(offset + 1));
    }
}
