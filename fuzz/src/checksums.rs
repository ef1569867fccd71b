//! Fixes the checksums of mutated files, so that the mutations reach the parsers. The formats are
//! described in `crates/storage/src/log` and `crates/storage/src/state/row_file.rs`.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

/// Writes the CRC-32 of `file[part]` at `offset`.
fn seal(file: &mut [u8], part: Range<usize>, at: usize) {
    let crc = crc32fast::hash(&file[part]);
    file[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

fn bytes(file: &[u8], at: usize) -> [u8; 4] {
    [file[at], file[at + 1], file[at + 2], file[at + 3]]
}

/// Fixes a log segment: marks it as the first segment, and chains each record to the previous
/// record.
pub fn of_segment(file: &mut [u8]) {
    file[16..24].copy_from_slice(&1_u64.to_le_bytes());
    let len = file.len() as u64;
    file[24..32].copy_from_slice(&len.to_le_bytes());
    seal(file, 0..60, 60);
    let mut at = 64;
    let mut previous = None;
    while at + 32 <= file.len() && file[at + 4] != 0 {
        let payload = u32::from_le_bytes(bytes(file, at)) as usize;
        let end = at + 32 + payload.next_multiple_of(8);
        if end > file.len() {
            return;
        }
        if let Some(previous) = previous {
            file.copy_within(previous, at + 16);
        }
        seal(file, at + 32..end, at + 24);
        seal(file, at..at + 28, at + 28);
        previous = Some(at + 28..at + 32);
        at = end;
    }
}

/// Fixes the checksums of a row file. Returns the log index in its marker.
pub fn of_rows(file: &mut [u8]) -> u64 {
    if file.len() < 14 {
        return 0;
    }
    let crc = crc32fast::hash(&file[..10]);
    file[10..14].copy_from_slice(&crc.to_be_bytes());
    let mut at = 14;
    let mut index = 0;
    while at + 13 <= file.len() {
        let kind = file[at];
        let payload = at + 13;
        let end = payload + u32::from_be_bytes(bytes(file, at + 1)) as usize;
        if end > file.len() {
            break;
        }
        match (kind, end - payload) {
            // The header: a flag, an index, and the marker, which has a checksum of its own.
            (1, 42..) => {
                let crc = crc32fast::hash(&file[payload + 9..end - 4]);
                file[end - 4..end].copy_from_slice(&crc.to_be_bytes());
                index =
                    file[payload + 10..payload + 18].iter().fold(0, |n, b| n << 8 | u64::from(*b));
            }
            // The footer: the number of rows, and the hash of all preceding bytes.
            (3, 24) => {
                let hash = xxh3_128(&file[..at]);
                file[payload + 8..end].copy_from_slice(&hash.to_be_bytes());
            }
            _ => {}
        }
        let mut crc = crc32fast::Hasher::new();
        crc.update(&file[at..at + 9]);
        crc.update(&file[payload..end]);
        file[at + 9..payload].copy_from_slice(&crc.finalize().to_be_bytes());
        at = end;
    }
    index
}
