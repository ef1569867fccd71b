//! An open log detects segment files that are damaged, unreadable or missing.

use std::path::Path;

use bytes::Bytes;
use jeton_storage::disk::{Disk as _, MemDisk};

use super::{dir, open, run_encrypted, wait};

type Fault = fn(&MemDisk, &Path);

#[test]
fn verification_fails_until_a_damaged_or_missing_segment_is_purged() {
    // Each fault, and whether it spares the segment's header.
    let faults: [(Fault, bool); 4] = [
        (|disk, path| disk.flip_bit(path, 8 * 20), false),
        (|disk, path| disk.flip_bit(path, 8 * 500), true),
        (|disk, path| disk.break_sector(path, 4095), true),
        (|disk, path| disk.remove(path).unwrap(), false),
    ];
    // Segment 1 is sealed, and segment 2 is being written.
    for sequence in [1, 2] {
        for (fault, is_header_intact) in faults {
            let disk = MemDisk::new();
            let (log, _) = open(&disk);
            wait(|done| log.append(0, vec![Bytes::from(vec![7; 1000]); 5], done)).unwrap();
            log.verify().unwrap();

            let path = dir().join(format!("log-{sequence:016}"));
            fault(&disk, &path);
            let exists = disk.exists(&path).unwrap();
            assert!(log.verify().is_err());
            assert_eq!(log.has_all_files(), is_header_intact);
            assert_eq!(log.missing_live_segment().is_some(), !exists && sequence == 2);

            wait(|done| log.seal(done)).unwrap();
            wait(|done| log.purge(4, Bytes::from_static(b"id"), done)).unwrap();
            log.verify().unwrap();
            drop(log);
            open(&disk);
        }
    }
}

#[test]
fn verification_of_an_encrypted_log_fails_for_a_damaged_or_missing_segment() {
    run_encrypted(verification_fails_until_a_damaged_or_missing_segment_is_purged);
}
