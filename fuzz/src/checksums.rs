//! Recomputes the checksums of files that the fuzzer has mutated. Otherwise, checksum verification
//! would reject each file before its content is parsed. The formats are described in
//! `crates/storage/src/log` and `crates/storage/src/state/row_file.rs`.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

/// Writes the CRC-32 of `file[part]` at `offset`.
fn write_crc(file: &mut [u8], part: Range<usize>, offset: usize) {
    let crc = crc32fast::hash(&file[part]);
    file[offset..offset + 4].copy_from_slice(&crc.to_le_bytes());
}

fn read_four_bytes(file: &[u8], offset: usize) -> [u8; 4] {
    [file[offset], file[offset + 1], file[offset + 2], file[offset + 3]]
}

/// Repairs the header and checksums of a Raft log segment, so that it can be opened as the log's
/// first segment.
pub fn fix_segment(file: &mut [u8]) {
    // In the 64-byte segment header, set the segment number, the file size and the header's CRC.
    file[16..24].copy_from_slice(&1_u64.to_le_bytes());
    let len = file.len() as u64;
    file[24..32].copy_from_slice(&len.to_le_bytes());
    write_crc(file, 0..60, 60);

    // Each record has a 32-byte header, followed by a payload that is padded to a multiple of 8
    // bytes.
    let mut offset = 64;
    let mut previous_crc_range = None;
    while offset + 32 <= file.len() && file[offset + 4] != 0 {
        let payload_len = u32::from_le_bytes(read_four_bytes(file, offset)) as usize;
        let end = offset + 32 + payload_len.next_multiple_of(8);
        if end > file.len() {
            return;
        }

        // A record's header holds three CRCs: of the previous header, of the payload, and of
        // itself.
        if let Some(previous_crc_range) = previous_crc_range {
            file.copy_within(previous_crc_range, offset + 16);
        }
        write_crc(file, offset + 32..end, offset + 24);
        write_crc(file, offset..offset + 28, offset + 28);
        previous_crc_range = Some(offset + 28..offset + 32);
        offset = end;
    }
}

/// Recomputes the checksums of a state file or backup. Returns the log index from the file's
/// header, or 0 if it has no header.
pub fn fix_row_file(file: &mut [u8]) -> u64 {
    if file.len() < 14 {
        return 0;
    }

    // The file begins with 10 bytes, followed by their CRC.
    let crc = crc32fast::hash(&file[..10]);
    file[10..14].copy_from_slice(&crc.to_be_bytes());

    // Each block has a 13-byte prefix, which starts with the kind and the payload length, and ends
    // with a CRC.
    let mut offset = 14;
    let mut log_index = 0;
    while offset + 13 <= file.len() {
        let kind = file[offset];
        let payload_start = offset + 13;
        let end = payload_start + u32::from_be_bytes(read_four_bytes(file, offset + 1)) as usize;
        if end > file.len() {
            break;
        }

        match (kind, end - payload_start) {
            // A block of kind 1 is the header. It contains a flag, an index, and then the *marker*,
            // which records the last applied log index. The marker ends with its own CRC, so
            // recompute that, too.
            (1, 42..) => {
                let crc = crc32fast::hash(&file[payload_start + 9..end - 4]);
                file[end - 4..end].copy_from_slice(&crc.to_be_bytes());
                log_index = file[payload_start + 10..payload_start + 18]
                    .iter()
                    .fold(0, |n, b| n << 8 | u64::from(*b));
            }
            // The footer: the number of rows, and the hash of all preceding bytes.
            (3, 24) => {
                let hash = xxh3_128(&file[..offset]);
                file[payload_start + 8..end].copy_from_slice(&hash.to_be_bytes());
            }
            _ => {}
        }

        let mut crc = crc32fast::Hasher::new();
        crc.update(&file[offset..offset + 9]);
        crc.update(&file[payload_start..end]);
        file[offset + 9..payload_start].copy_from_slice(&crc.finalize().to_be_bytes());
        offset = end;
    }

    log_index
}
