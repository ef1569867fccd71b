//! A segment of the write-ahead log: a preallocated file that is named after its sequence number. A
//! segment without records is *blank*.
//!
//! ```text
//! log-0000000000000007:  header (64 bytes) | Begin | records … | Seal | zeros
//! header, in bytes:      magic 8 | format 4 | zeros 4 | sequence 8 | file size 8 | id 28 | crc 4
//! ```
//!
//! In format 2, payloads are encrypted, with the record's kind, index and previous CRC as
//! associated data. So a record can't be altered, swapped or moved. The id identifies the key
//! ([`crate::encryption`]), and is zero in format 1. Checksums and records without a payload are
//! the same in both formats. So torn writes and corruption are detected without the key, and an
//! append never rewrites synced data.
//!
//! Creating a segment writes the header and zeros to a temporary file, syncs it, renames it and
//! syncs the directory. A crash leaves a temporary file, which the next start removes, or a blank
//! segment, which it uses. So a file with a segment's name always has a complete header and its
//! full length; anything else is damage. Segments are never reused: every byte behind the last
//! record is zero.

use std::borrow::Cow;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::error::LogError;
use super::record::{LogRecordKind, RecordHeader};
use crate::disk::{Disk, DiskFile};
use crate::encryption::{
    FILE_HEADER_BYTES, FileCipher, FileId, Keyring, SEAL_BYTES, finish_header, parse_file_id,
};

/// Offset of a segment's first record.
pub const FIRST_RECORD_OFFSET: usize = FILE_HEADER_BYTES;
/// Bytes of each segment that are reserved for its header, for the metadata records at its start,
/// and for the final `Seal` record. The largest entry is smaller than a segment by this amount.
pub const RESERVED_BYTES: usize = 1152;
/// The equivalent of [`RESERVED_BYTES`] for encrypted segments. It is larger, because each
/// encrypted payload also has a nonce and an authentication tag.
pub const ENCRYPTED_RESERVED_BYTES: usize = 1344;
/// Maximum size of an encoded vote or log id, so that they always fit into [`RESERVED_BYTES`].
pub const METADATA_BYTES_MAX: usize = 256;
/// Maximum size of the owner record's payload, so that it fits into the reserved bytes.
pub const OWNER_BYTES_MAX: usize = 64;
/// Name of a segment that is being created.
pub const TMP_FILE_NAME: &str = "next.tmp";

const MAGIC: [u8; 8] = *b"JETONLOG";
const FORMAT: u32 = 1;
const ENCRYPTED_FORMAT: u32 = 2;

/// An open segment.
#[derive(Debug, Clone)]
pub struct SegmentFile {
    file: Arc<dyn DiskFile>,
    cipher: Option<Arc<FileCipher>>,
    /// The size of the file, which never changes.
    pub bytes: usize,
    /// Whether this segment is encrypted differently from new segments, for example with an old
    /// key.
    pub outdated: bool,
}

impl Deref for SegmentFile {
    type Target = dyn DiskFile;

    fn deref(&self) -> &Self::Target {
        self.file.as_ref()
    }
}

/// Builds the associated data that binds an encrypted payload to its record.
fn associated_data(kind: LogRecordKind, index: u64, previous_crc: u32) -> [u8; 13] {
    let mut aad = [0; 13];
    aad[0] = kind as u8;
    aad[1..9].copy_from_slice(&index.to_le_bytes());
    aad[9..].copy_from_slice(&previous_crc.to_le_bytes());
    aad
}

impl SegmentFile {
    /// Returns the stored length of `payload`, including any encryption overhead.
    pub fn stored_bytes(&self, payload: &[u8]) -> usize {
        let is_encrypted = self.cipher_for(payload).is_some();
        payload.len() + if is_encrypted { SEAL_BYTES } else { 0 }
    }

    /// Encrypts the payload of a record, if this segment is encrypted.
    pub fn encrypt_payload<'p>(
        &self,
        kind: LogRecordKind,
        index: u64,
        payload: &'p [u8],
        previous_crc: u32,
    ) -> Cow<'p, [u8]> {
        let Some(cipher) = self.cipher_for(payload) else {
            return Cow::Borrowed(payload);
        };
        let mut sealed_bytes = Vec::with_capacity(payload.len() + SEAL_BYTES);
        cipher.seal(&associated_data(kind, index, previous_crc), payload, &mut sealed_bytes);
        Cow::Owned(sealed_bytes)
    }

    /// Decrypts the payload of a record, if this segment is encrypted. Returns `None` if the record
    /// was altered.
    pub fn decrypt_payload(&self, header: &RecordHeader, payload: Bytes) -> Option<Bytes> {
        let Some(cipher) = self.cipher_for(&payload) else {
            return Some(payload);
        };
        let mut sealed_bytes = payload.to_vec();
        let aad = associated_data(header.kind, header.index, header.previous_crc);
        let plaintext_range = cipher.open(&aad, &mut sealed_bytes)?;
        Some(Bytes::from(sealed_bytes).slice(plaintext_range))
    }

    /// Returns the cipher for `payload`, or `None` if it is stored as it is. Empty payloads are
    /// never encrypted.
    fn cipher_for(&self, payload: &[u8]) -> Option<&FileCipher> {
        if payload.is_empty() { None } else { self.cipher.as_deref() }
    }
}

/// Returns the path of a segment file.
pub fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("log-{sequence:016}"))
}

/// Parses the sequence number from a file name. Returns `None` if the file is not a segment.
pub fn parse_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?;
    if digits.len() != 16 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Creates a blank segment of this size, durably.
pub fn create(
    disk: &dyn Disk,
    dir: &Path,
    sequence: u64,
    bytes: u64,
) -> Result<SegmentFile, LogError> {
    let tmp = dir.join(TMP_FILE_NAME);
    let id_and_cipher = disk.encryption().and_then(|encrypted| encrypted.keyring().new_file());
    let (id, cipher) = id_and_cipher.unzip();
    let disk = raw_disk(disk);

    let create_file = || -> io::Result<_> {
        let file = disk.open_or_create(&tmp)?;
        file.set_len(0)?;
        file.write_at(&encode_header(sequence, bytes, id.as_ref()), 0)?;
        file.preallocate(bytes)?;
        file.sync()?;
        disk.rename(&tmp, &path(dir, sequence))?;
        disk.sync_dir(dir)?;
        Ok(file)
    };

    let result = create_file().map_err(LogError::io("prepare", &tmp));
    if matches!(&result, Err(error) if error.is_full()) {
        // The disk is full, so remove the temporary file to free its space for other files. If the
        // removal fails too, the next attempt overwrites the file.
        let _ = disk.remove(&tmp);
    }
    let cipher = cipher.map(Arc::new);
    Ok(SegmentFile { file: result?, cipher, bytes: bytes as usize, outdated: false })
}

/// Returns the disk without its encryption wrapper, because segments encrypt their own records.
pub fn raw_disk(disk: &dyn Disk) -> &dyn Disk {
    disk.encryption().map_or(disk, |encrypted| encrypted.inner())
}

/// Opens a segment. Fails if its header is corrupt, its length is wrong, or its key is missing.
pub fn open(disk: &dyn Disk, path: &Path, sequence: u64) -> Result<SegmentFile, LogError> {
    let file = raw_disk(disk).open(path).map_err(LogError::io("open", path))?;
    let (id, bytes) = read_header(file.as_ref(), path, sequence)?;

    let keyring = disk.encryption().map(|encrypted| encrypted.keyring());
    let cipher = find_cipher(id.as_ref(), keyring)
        .map_err(|error| LogError::damaged(path, 0, error.to_string()))?;

    let outdated = keyring.is_some_and(|keyring| keyring.is_outdated(id.as_ref()));
    Ok(SegmentFile { file, cipher: cipher.map(Arc::new), bytes, outdated })
}

/// Returns the cipher of the segment with this `id`, or `None` for a plaintext segment, which has
/// no id. Fails if the key is missing, or if the keyring refuses plaintext.
fn find_cipher(id: Option<&FileId>, keyring: Option<&Keyring>) -> io::Result<Option<FileCipher>> {
    let Some(id) = id else {
        if let Some(keyring) = keyring {
            keyring.check_plaintext_allowed()?;
        }
        return Ok(None);
    };
    let keyring =
        keyring.ok_or_else(|| io::Error::other("it is encrypted, and there is no key"))?;
    Ok(Some(keyring.cipher(id)?))
}

fn encode_header(sequence: u64, bytes: u64, id: Option<&FileId>) -> [u8; FIRST_RECORD_OFFSET] {
    let mut header = [0; FIRST_RECORD_OFFSET];
    let format = if id.is_some() { ENCRYPTED_FORMAT } else { FORMAT };
    header[0..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&format.to_le_bytes());
    header[16..24].copy_from_slice(&sequence.to_le_bytes());
    header[24..32].copy_from_slice(&bytes.to_le_bytes());
    finish_header(&mut header, id);
    header
}

/// Reads a segment's header, and validates its checksum, magic, format, sequence number and file
/// length. Returns the id of an encrypted segment, and the length.
pub fn read_header(
    file: &dyn DiskFile,
    path: &Path,
    expected_sequence: u64,
) -> Result<(Option<FileId>, usize), LogError> {
    let corruption_error = |reason: &str| LogError::damaged(path, 0, reason);
    let actual_bytes = file.len().map_err(LogError::io("measure", path))?;
    if actual_bytes < FIRST_RECORD_OFFSET as u64 {
        return Err(corruption_error("the file is shorter than a segment's header"));
    }
    let mut header = [0; FIRST_RECORD_OFFSET];
    file.read_exact_at(&mut header, 0).map_err(LogError::io("read", path))?;

    let format = (&header[8..12]).get_u32_le();
    let sequence = (&header[16..24]).get_u64_le();
    let file_bytes = (&header[24..32]).get_u64_le();
    let crc = (&header[60..]).get_u32_le();

    if crc32fast::hash(&header[..60]) != crc {
        return Err(corruption_error("the checksum of the segment's header does not match"));
    }
    if header[..8] != MAGIC {
        return Err(corruption_error("the segment's magic bytes are invalid"));
    }

    if ![FORMAT, ENCRYPTED_FORMAT].contains(&format) {
        let file = path.into();
        let newest_known_format = ENCRYPTED_FORMAT;
        return Err(LogError::NewerFormat { file, found: format, known: newest_known_format });
    }

    if sequence != expected_sequence {
        return Err(corruption_error("its header names another segment: the file was renamed"));
    }
    if file_bytes != actual_bytes {
        let reason = format!("its header names {file_bytes} bytes, it has {actual_bytes}");
        return Err(corruption_error(&reason));
    }
    Ok((parse_file_id(&header), actual_bytes as usize))
}
