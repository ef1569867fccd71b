//! A backup contains the filtered rows of a base, and any corruption of it is detected.

use std::path::Path;

use bytes::Bytes;
use jeton_core::tables::TablesError;
use jeton_core::tables::digest::row_digest;
use jeton_storage::disk::Disk;
use jeton_storage::state::{
    BackupReader, BaseReader, StateError, convert_backup_to_base, publish_backup, write_backup,
};

use super::world::{DIR, Log, SimulatedMachine, skip_log_sync};

const BACKUP_PATH: &str = "/state/taken";
type Rows = Vec<(Bytes, Bytes)>;

/// The backup filter of these tests: omits the secret row, and truncates other values to 3 bytes.
fn filter_backup_row(key: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    Ok((key != b"\x60secret").then(|| value.slice(..value.len().min(3))))
}

/// Writes a backup of `rows` rows to [`BACKUP_PATH`]. Returns the test environment, and the rows
/// that the backup must contain.
fn create_backup(rows: u32, bytes: usize) -> (SimulatedMachine, Rows) {
    let mut log = Log::default();
    let row = |index: u32| {
        let key = [b"\x50".as_slice(), &index.to_be_bytes()].concat();
        (key, Some(vec![index as u8; bytes]))
    };
    let secret = (b"\x60secret".to_vec(), Some(vec![1]));
    log.push((0..rows).map(row).chain([secret]).collect());

    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    log.apply(&state, 1).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();
    let base = state.build_base().unwrap().unwrap();

    let path = Path::new(DIR).join("outgoing-0.tmp");
    let build_header = |_: &_, rows: u64| Ok::<_, StateError>(format!("{rows} rows").into());
    let (file, len) =
        write_backup(&machine.disk, &base.path, &path, &filter_backup_row, &build_header).unwrap();
    assert!(!machine.disk.exists(&path).unwrap(), "the temporary file must be unlinked");
    let content = file.read_all().unwrap();
    assert_eq!(content.len() as u64, len);
    overwrite_backup(&machine, &content);

    let expected = log.rows(1).into_iter().filter_map(|(key, value)| {
        Some((Bytes::from(key.clone()), filter_backup_row(&key, &value.into()).unwrap()?))
    });
    let expected = expected.collect();
    (machine, expected)
}

fn overwrite_backup(world: &SimulatedMachine, content: &[u8]) {
    let file = world.disk.open_or_create(Path::new(BACKUP_PATH)).unwrap();
    file.set_len(0).unwrap();
    file.write_at(content, 0).unwrap();
}

fn content(world: &SimulatedMachine) -> Vec<u8> {
    world.disk.open(Path::new(BACKUP_PATH)).unwrap().read_all().unwrap()
}

fn open(world: &SimulatedMachine, path: &Path) -> Result<BackupReader, StateError> {
    BackupReader::from_file(world.disk.open(path).unwrap(), path)
}

fn read(world: &SimulatedMachine) -> Result<Rows, StateError> {
    let mut reader = open(world, Path::new(BACKUP_PATH))?;
    let mut rows = Vec::new();
    while let Some(page) = reader.next_rows()? {
        rows.extend(page);
    }
    Ok(rows)
}

#[test]
fn backup_contains_filtered_rows_and_converts_back_to_a_base() {
    let (world, expected) = create_backup(1_000, 900);
    assert_eq!(read(&world).unwrap(), expected);

    let reader = open(&world, Path::new(BACKUP_PATH)).unwrap();
    let mut marker = reader.marker().clone();
    assert_eq!(marker.opaque, "1000 rows");
    let digest_sum = expected
        .iter()
        .fold(0_u128, |digest_sum, (k, v)| digest_sum.wrapping_add(row_digest(k, v)));
    assert_eq!(marker.rows, digest_sum, "the digest must cover the filtered rows");

    marker.index = 1;
    let base = Path::new(DIR).join("incoming-new");
    convert_backup_to_base(&world.disk, reader, &base, &marker).unwrap();
    assert_eq!(BaseReader::verify(&world.disk, &base).unwrap(), 1_000);

    // A base is not accepted as a backup, nor a backup as a base.
    assert!(open(&world, &base).is_err());
    assert!(BaseReader::open(&world.disk, Path::new(BACKUP_PATH)).is_err());

    publish_backup(&world.disk, Path::new(BACKUP_PATH), &Path::new(DIR).join("named")).unwrap();
    assert!(world.files().contains(&"named".to_owned()));
}

#[test]
fn every_bit_flip_and_truncation_is_reported_with_its_offset() {
    let (world, _) = create_backup(40, 9);
    let intact_bytes = content(&world);
    let assert_detected = |case: &str| match read(&world) {
        Err(StateError::Damaged { reason, .. }) => {
            assert!(reason.contains("byte"), "{case}: {reason}")
        }
        other => panic!("{case}: {other:?}"),
    };

    for offset in 0..intact_bytes.len() {
        let mut corrupt_bytes = intact_bytes.clone();
        corrupt_bytes[offset] ^= 1 << (offset % 8);
        overwrite_backup(&world, &corrupt_bytes);
        assert_detected(&format!("byte {offset}"));
        overwrite_backup(&world, &intact_bytes[..offset]);
        assert_detected(&format!("truncated at {offset}"));
    }

    overwrite_backup(&world, &[&intact_bytes[..], &[0]].concat());
    assert_detected("one byte appended");
}

#[test]
fn missing_or_reordered_frames_are_detected() {
    // `strip` truncates values to 3 bytes, so filling several frames takes many rows.
    let (world, _) = create_backup(60_000, 3);
    let intact_bytes = content(&world);

    // Find the offset of each frame. The first frame starts at byte 14. A frame's 13-byte header
    // holds the payload length in bytes 1 to 4.
    let mut frame_offsets = vec![14];
    loop {
        let offset = frame_offsets[frame_offsets.len() - 1];
        let Some(header_bytes) = intact_bytes.get(offset..offset + 13) else { break };
        let stored_len = u32::from_be_bytes(header_bytes[1..5].try_into().unwrap()) as usize;
        frame_offsets.push(offset + 13 + stored_len);
    }

    assert_eq!(
        frame_offsets.last(),
        Some(&intact_bytes.len()),
        "the frames must cover the whole file"
    );
    let frame_count = frame_offsets.len() - 1;
    assert!(frame_count >= 5, "expected a head, three row frames and an end: {frame_count}");

    for frame in 0..frame_count {
        let from = frame_offsets[frame];
        let to = frame_offsets[frame + 1];
        overwrite_backup(&world, &[&intact_bytes[..from], &intact_bytes[to..]].concat());
        assert!(read(&world).is_err(), "frame {frame} is missing");
        overwrite_backup(&world, &intact_bytes[..to]);
        assert_eq!(read(&world).is_ok(), frame + 1 == frame_count, "truncated after frame {frame}");
    }

    let middle_frame = &intact_bytes[frame_offsets[2]..frame_offsets[3]];
    let with_swapped_frames = [
        &intact_bytes[..frame_offsets[1]],
        middle_frame,
        &intact_bytes[frame_offsets[1]..frame_offsets[2]],
        &intact_bytes[frame_offsets[3]..],
    ]
    .concat();
    overwrite_backup(&world, &with_swapped_frames);
    assert!(read(&world).is_err(), "two frames are exchanged");
}

/// Reads a backup whose first row frame is `frame`, with a declared uncompressed size of `raw`.
/// Returns the error message.
fn read_with_bad_frame(frame: &[u8], raw: u32) -> String {
    let (world, _) = create_backup(1, 1);

    // Build a frame header with a valid CRC. Kind 2 is a frame of rows.
    let mut header_bytes =
        [&[2][..], &(frame.len() as u32).to_be_bytes(), &raw.to_be_bytes()].concat();
    let crc = crc32fast::hash(&[&header_bytes[..], frame].concat());
    header_bytes.extend_from_slice(&crc.to_be_bytes());

    let intact_bytes = content(&world);
    // Keep the start of the file: the magic bytes, the format version, and the frame with the file
    // header.
    let head_len = 13 + u32::from_be_bytes(intact_bytes[15..19].try_into().unwrap()) as usize;
    overwrite_backup(&world, &[&intact_bytes[..14 + head_len], &header_bytes, frame].concat());

    let Err(StateError::Damaged { reason, .. }) = read(&world) else {
        panic!("the frame was not reported as corrupt")
    };
    reason
}

#[test]
fn oversized_key_is_refused() {
    // Encode a row with a key of 40,000 bytes and an empty value.
    let mut frame = 40_000_u32.to_be_bytes().to_vec();
    frame.extend_from_slice(&[0x50; 40_000]);
    frame.extend_from_slice(&[1, 0, 0, 0, 0]);

    let reason = read_with_bad_frame(&frame, 0);
    assert!(reason.contains("exceeds the maximum length"), "{reason}");
}

#[test]
fn oversized_frame_is_refused() {
    let reason = read_with_bad_frame(&[0; 60], 5 << 20);
    assert!(reason.contains("a frame is too long"), "{reason}");
}
