//! Corrupted log files, and writes torn by a crash.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use jeton_core::text::hex;
use jeton_storage::disk::{CrashLoss, Disk, MemDisk};
use jeton_storage::log::{LogError, LogOptions, LogState, RaftLog};

use super::{
    append, dir, entries, entry, open, open_with, read_all, segments, small_options, wait,
};

/// Creates a log of a few segments that contains every kind of record. Its last batch consists of
/// the entries 25 to 27.
fn sample_log(disk: &MemDisk) -> RaftLog {
    let (log, _) = open(disk);
    wait(|done| log.save_vote(Bytes::from("term 1"), done)).unwrap();
    append(&log, 0, &entries(0, 12)).unwrap();
    wait(|done| log.truncate_from(9, done)).unwrap();
    append(&log, 9, &[entry(9, 1, 1200)]).unwrap();
    log.save_committed(Bytes::from("8"));
    append(&log, 10, &entries(10, 15)).unwrap();
    wait(|done| log.purge(3, Bytes::from("id 3"), done)).unwrap();
    wait(|done| log.save_vote(Bytes::from("term 2"), done)).unwrap();
    append(&log, 25, &entries(25, 3)).unwrap();

    // Encrypted records are a little longer, so they may need a third segment.
    assert!((2..=3).contains(&segments(disk).len()));
    log
}

type LogContents = (LogState, Vec<(u64, Bytes)>);

fn read_contents(log: &RaftLog) -> LogContents {
    (log.state(), read_all(log))
}

/// Returns the length of a segment without its trailing zeros.
fn used_len(content: &[u8]) -> usize {
    content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns the offsets of the bits to flip in a segment: every bit before the trailing zeros, and
/// every 61st bit of those zeros.
fn bits_to_flip(content: &[u8]) -> impl Iterator<Item = u64> {
    let used_bits = used_len(content) as u64 * 8;
    (0..used_bits).chain((used_bits..content.len() as u64 * 8).step_by(61))
}

fn files(disk: &MemDisk) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = segments(disk).into_iter();
    files.map(|path| (path.clone(), disk.content(&path).unwrap())).collect()
}

/// Opens the log after `bit` of `file` was flipped. Returns the log and whether recovery truncated
/// a torn tail, or `None` if the log was refused as corrupt. Asserts that a refusal reports a
/// location at or before the flipped bit, and modifies no file.
fn open_damaged(disk: &MemDisk, file: &PathBuf, bit: u64) -> Option<(RaftLog, bool)> {
    let files_before = files(disk);
    match open_with(disk, small_options()) {
        Ok((log, report)) => Some((log, report.torn.is_some())),
        Err(LogError::Damaged { file: reported, offset, .. }) => {
            assert!(
                reported <= *file,
                "flip in {}, error in {}",
                file.display(),
                reported.display()
            );
            assert!(
                reported < *file || offset <= bit / 8,
                "flip at {}, error at {offset}",
                bit / 8
            );
            assert_eq!(files(disk), files_before, "a refused log was changed");
            None
        }
        Err(other) => panic!("bit {bit} of {}: {other}", file.display()),
    }
}

#[test]
fn after_any_bit_flip_the_log_either_refuses_to_open_or_has_all_its_data() {
    let original_disk = MemDisk::new();
    let contents_before = read_contents(&sample_log(&original_disk));
    original_disk.crash(CrashLoss::Nothing);

    let mut refusal_count = 0;
    let mut truncation_count = 0;
    for file in segments(&original_disk) {
        for bit in bits_to_flip(&original_disk.content(&file).unwrap()) {
            let disk = original_disk.fork();
            disk.flip_bit(&file, bit);
            let Some((log, torn)) = open_damaged(&disk, &file, bit) else {
                refusal_count += 1;
                continue;
            };
            assert_eq!(read_contents(&log), contents_before, "bit {bit} of {}", file.display());
            truncation_count += u32::from(torn);
        }
    }

    assert!(refusal_count > 30_000, "only {refusal_count} flips were refused");
    assert!(truncation_count > 200, "only {truncation_count} flips were reported as a torn tail");
}

#[test]
fn bit_flip_after_an_unclean_shutdown_loses_at_most_the_last_batch() {
    let original_disk = MemDisk::new();
    let log = sample_log(&original_disk);
    let contents_before = read_contents(&log);

    // Cut the power before a shutdown can write the sync mark, the record which proves that the
    // last batch was fsynced.
    original_disk.crash(CrashLoss::Unsynced);
    drop(log);
    let report = open(&original_disk.fork()).1;
    assert!(!report.marked && report.torn.is_none());

    let last_batch_start = 25;
    let mut refusal_count = 0;
    let mut truncation_count = 0;
    // Skip the first segment. Because a later segment has records, recovery never mistakes
    // corruption in the first segment for a torn write, even without a sync marker.
    for file in segments(&original_disk).split_off(1) {
        for bit in bits_to_flip(&original_disk.content(&file).unwrap()) {
            let disk = original_disk.fork();
            disk.flip_bit(&file, bit);
            let Some((log, torn)) = open_damaged(&disk, &file, bit) else {
                refusal_count += 1;
                continue;
            };

            let contents_after = read_contents(&log);
            let is_prefix = contents_before.1.starts_with(&contents_after.1)
                && contents_before.0.vote == contents_after.0.vote;
            assert!(is_prefix, "bit {bit} of {} changed something", file.display());
            assert!(
                contents_after.0.last >= Some(last_batch_start - 1),
                "more than a batch is gone"
            );
            assert!(
                torn || contents_after == contents_before,
                "bit {bit} of {} is not detected",
                file.display()
            );
            truncation_count += u32::from(contents_after != contents_before);
        }
    }

    assert!(
        refusal_count > 5000 && truncation_count > 2000,
        "{refusal_count} refused, {truncation_count} cut"
    );
}

#[test]
pub fn torn_tail_of_any_length_is_truncated_and_earlier_entries_survive() {
    let original_disk = MemDisk::new();
    drop(sample_log(&original_disk));
    original_disk.crash(CrashLoss::Unsynced);
    let file = segments(&original_disk).pop().unwrap();
    let start = used_len(&original_disk.content(&file).unwrap());

    // Append the batch that will be torn. It occupies the bytes from `start` to `end`.
    let (log, _) = open(&original_disk);
    let synced_contents = read_contents(&log);
    append(&log, 28, &entries(28, 4)).unwrap();
    let complete_contents = read_contents(&log);
    drop(log);
    original_disk.crash(CrashLoss::Unsynced);
    let content = original_disk.content(&file).unwrap();
    let end = used_len(&content);

    let mut torn_tails = 0;
    for len in start..=end {
        // Tear the batch after `len` bytes, followed either by zeros or by garbage.
        for garbage in [0, 0xa5] {
            let disk = original_disk.fork();
            disk.damage(&file, |bytes| {
                let garbage_end = (len + 16).min(bytes.len());
                bytes[len..].fill(0);
                bytes[len..garbage_end].fill(garbage);
            });

            let (log, report) = open(&disk);
            let recovered_contents = read_contents(&log);
            assert!(
                recovered_contents.1.starts_with(&synced_contents.1)
                    && complete_contents.1.starts_with(&recovered_contents.1),
                "{len}"
            );
            assert_eq!(recovered_contents.1.len() as u64, report.entries);
            if let Some(torn_tail) = &report.torn {
                assert_eq!(torn_tail.file, file);
                torn_tails += 1;
            }

            // The recovered log accepts appends, and the next start finds no torn tail.
            let next_index = recovered_contents.0.last.unwrap() + 1;
            append(&log, next_index, &[entry(next_index, 5, 10)]).unwrap();
            drop(log);
            let (log, report) = open(&disk);
            assert_eq!((log.state().last, report.torn), (Some(next_index), None));
        }
    }

    assert!(torn_tails > (end - start) * 3 / 2, "{torn_tails} of {}", end - start);
}

#[test]
pub fn missing_segment_is_detected() {
    let original_disk = MemDisk::new();
    let (log, _) = open(&original_disk);
    append(&log, 0, &entries(0, 150)).unwrap();
    drop(log);
    let files = segments(&original_disk);
    assert!(files.len() > 4);

    for lost in &files {
        let disk = original_disk.fork();
        disk.remove(lost).unwrap();
        let error = open_with(&disk, small_options()).unwrap_err();
        assert!(
            matches!(&error, LogError::Missing { file, .. } if file == lost),
            "{}: {error}",
            lost.display()
        );
    }
}

#[test]
pub fn resized_zeroed_and_duplicated_segments_are_detected() {
    let original_disk = MemDisk::new();
    let (log, _) = open(&original_disk);
    append(&log, 0, &entries(0, 150)).unwrap();
    drop(log);
    let files = segments(&original_disk);

    let is_refused_after = |change: &dyn Fn(&MemDisk)| {
        let disk = original_disk.fork();
        change(&disk);
        matches!(open_with(&disk, small_options()), Err(LogError::Damaged { .. }))
    };

    for file in &files {
        for len in [0, 63, 64, 100, 4095] {
            assert!(is_refused_after(&|disk| disk.damage(file, |bytes| bytes.truncate(len))));
        }
        assert!(is_refused_after(&|disk| disk.damage(file, |bytes| bytes.push(0))));
        assert!(is_refused_after(&|disk| disk.damage(file, |bytes| bytes.fill(0))));
    }

    let other_segment = original_disk.content(&files[1]).unwrap();
    assert!(is_refused_after(
        &|disk| disk.damage(&files[2], |bytes| bytes.clone_from(&other_segment))
    ));
}

#[test]
fn intact_segment_from_another_log_is_detected() {
    let our_disk = MemDisk::new();
    let other_disk = MemDisk::new();
    for (disk, version) in [(&our_disk, 1), (&other_disk, 2)] {
        let (log, _) = open(disk);
        let entries: Vec<_> = (0..150).map(|index| entry(index, version, 100)).collect();
        append(&log, 0, &entries).unwrap();
    }

    let file = &segments(&our_disk)[2];
    let foreign_content = other_disk.content(file).unwrap();
    our_disk.damage(file, |bytes| bytes.clone_from(&foreign_content));

    let error = open_with(&our_disk, small_options()).unwrap_err();
    assert!(matches!(&error, LogError::Damaged { file: named, offset: 64, .. } if named == file));
    assert!(error.to_string().contains("does not follow"), "{error}");
}

#[test]
fn segment_in_a_newer_format_is_reported_as_newer_and_not_as_corrupt() {
    let disk = MemDisk::new();
    drop(open(&disk));
    disk.damage(&segments(&disk)[0], |bytes| {
        // Byte 8 of the segment header holds the format, and bytes 60 to 63 hold the header's CRC.
        bytes[8] = 3;
        let crc = crc32fast::hash(&bytes[..60]).to_le_bytes();
        bytes[60..64].copy_from_slice(&crc);
    });

    let error = open_with(&disk, small_options()).unwrap_err();
    assert!(matches!(error, LogError::NewerFormat { found: 3, known: 2, .. }), "{error}");
}

#[test]
fn corruption_in_an_open_log_fails_the_read() {
    let disk = MemDisk::new();
    let (log, _) = open_with(&disk, LogOptions { cache_bytes: 0, ..small_options() }).unwrap();
    append(&log, 0, &entries(0, 10)).unwrap();

    let file = dir().join("log-0000000000000001");
    let content = disk.content(&file).unwrap();
    let entry_offset = content.windows(7).position(|bytes| bytes == b"entry 4").unwrap();
    disk.flip_bit(&file, entry_offset as u64 * 8);

    assert_eq!(log.read(0, 4, usize::MAX).unwrap().len(), 4);
    let error = log.read(4, 5, usize::MAX).unwrap_err();
    // The error points to the record's header, 32 bytes before the entry.
    let expected = entry_offset as u64 - 32;
    assert!(
        matches!(&error, LogError::Damaged { file: named, offset, .. }
            if *named == file && *offset == expected),
        "{error}"
    );
}

#[test]
fn log_written_in_the_first_released_format_still_opens() {
    let disk = MemDisk::new();
    disk.create_dir_all(dir()).unwrap();
    let file = disk.create_new(&dir().join("log-0000000000000001")).unwrap();
    let golden = include_str!("format-1.hex");
    let digits: String = golden.split_whitespace().collect();
    let bytes = hex::decode(&digits).unwrap();
    file.write_at(&bytes, 0).unwrap();
    file.set_len(4096).unwrap();

    let (log, report) = open(&disk);
    assert!(report.marked);
    assert_eq!(log.state().vote.as_deref(), Some(&b"term 9"[..]));
    assert_eq!(log.state().committed.as_deref(), Some(&b"6"[..]));
    assert_eq!(log.state().purged, Some((5, Bytes::from("id 5"))));
    assert_eq!(read_all(&log), [(6, Bytes::from("six")), (7, Bytes::from("seven"))]);
}

#[test]
fn written_bytes_match_the_first_released_format() {
    let golden = include_str!("format-1.hex");
    let disk = MemDisk::new();
    let (log, _) = open(&disk);

    wait(|done| log.save_vote(Bytes::from("term 9"), done)).unwrap();
    append(&log, 5, &["five", "six", "7"].map(Bytes::from)).unwrap();
    wait(|done| log.truncate_from(7, done)).unwrap();
    log.save_committed(Bytes::from("6"));
    append(&log, 7, &[Bytes::from("seven")]).unwrap();
    wait(|done| log.purge(5, Bytes::from("id 5"), done)).unwrap();
    log.shutdown();

    let written_bytes = disk.content(&segments(&disk)[0]).unwrap();
    let lines: Vec<_> =
        written_bytes[..used_len(&written_bytes)].chunks(32).map(hex::encode).collect();
    assert_eq!(lines.join("\n"), golden.trim(), "the on-disk format has changed");
}
