//! A disk wrapper that encrypts files, so that no plaintext reaches the underlying disk.
//!
//! ```text
//!   header (little endian): magic (8 bytes) ‖ version u32 ‖ zeros (20) ‖ file id (28) ‖ crc u32
//!   chunks of 4 KiB, the last one 1 byte to 4 KiB, each with its index as associated data
//! ```
//!
//! Reads decrypt only the chunks that they need, and fail with `InvalidData` if a chunk was
//! altered. Detecting truncation is left to the file formats on top. Files can only be appended to
//! or emptied. An append re-encrypts the last chunk, so a crash before the next fsync may corrupt
//! up to 4 KiB of synced data. That is harmless for state files, which get their final name only
//! when they are complete.
//!
//! The write-ahead log must never rewrite synced data. It takes the underlying disk and the keys
//! from [`EncryptedDisk`], and encrypts each record separately.
//!
//! Existing plaintext files remain readable until the directory is fully encrypted, unless
//! encryption is required. They can't be written while encryption is on.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::RwLock;

use crate::disk::{Disk, DiskFile, Lock};
use crate::encryption::{
    EncryptionMigration, FILE_HEADER_BYTES, FileCipher, FileId, Keyring, SEAL_BYTES, files,
    finish_header, parse_file_id,
};

const MAGIC: [u8; 8] = *b"JETONCRY";
const VERSION: u32 = 1;
/// Plaintext size of a full chunk.
const CHUNK_BYTES: usize = 4096;
/// Size of a full chunk on disk, where it is sealed: encrypted, with a nonce and a tag.
const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + SEAL_BYTES;

/// A disk that encrypts its files, and stores them on another disk.
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    keyring: Arc<Keyring>,
    migration: Option<EncryptionMigration>,
}

impl fmt::Debug for EncryptedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptedDisk").field("below", &self.inner).finish_non_exhaustive()
    }
}

impl EncryptedDisk {
    /// Creates a disk that stores encrypted files on `inner`.
    #[must_use]
    pub fn new(inner: Arc<dyn Disk>, keyring: Arc<Keyring>) -> Self {
        Self { inner, keyring, migration: None }
    }

    /// Attaches the migration that [`Self::change`] returns.
    pub(crate) fn with_change(self, migration: EncryptionMigration) -> Self {
        Self { migration: Some(migration), ..self }
    }

    /// Returns the underlying disk, which holds the encrypted files.
    pub(crate) fn inner(&self) -> &dyn Disk {
        self.inner.as_ref()
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the progress of migrating the directory to the configured encryption. Returns `None`
    /// if this disk migrates nothing, like one from [`open_copies`](super::open_copies).
    #[must_use]
    pub fn change(&self) -> Option<&EncryptionMigration> {
        self.migration.as_ref()
    }

    /// Whether new files are encrypted.
    #[must_use]
    pub fn encrypts(&self) -> bool {
        self.keyring.encrypts
    }

    /// Returns whether a file is encrypted differently from new files. Returns `false` for a
    /// missing or empty file.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn is_outdated(&self, path: &Path) -> io::Result<bool> {
        files::is_outdated(self.inner(), path, &self.keyring)
    }

    fn wrap_file(&self, inner: Arc<dyn DiskFile>) -> io::Result<Arc<dyn DiskFile>> {
        let encoding = RwLock::new(Encoding::detect(inner.as_ref(), &self.keyring)?);
        Ok(Arc::new(EncryptedFile { inner, keyring: Arc::clone(&self.keyring), encoding }))
    }
}

impl dyn Disk {
    /// Returns this disk as an [`EncryptedDisk`], if it is one. The write-ahead log needs that
    /// disk's keys, because it encrypts each of its records separately.
    #[must_use]
    pub fn encryption(&self) -> Option<&EncryptedDisk> {
        (self as &dyn Any).downcast_ref()
    }
}

impl Disk for EncryptedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn make_private(&self, dir: &Path) -> io::Result<()> {
        self.inner.make_private(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap_file(self.inner.open(path)?)
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap_file(self.inner.open_to_read(path)?)
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap_file(self.inner.create_new(path)?)
    }

    fn create_new_readable(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.wrap_file(self.inner.create_new_readable(path)?)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn discard(&self, path: &Path) -> io::Result<()> {
        self.inner.discard(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.free_bytes(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        self.inner.lock(path)
    }
}

#[derive(Debug)]
struct EncryptedFile {
    inner: Arc<dyn DiskFile>,
    keyring: Arc<Keyring>,
    encoding: RwLock<Encoding>,
}

/// Describes whether a file's content is encrypted.
#[derive(Debug)]
enum Encoding {
    /// Nothing has been written yet.
    Empty,
    /// The file is not encrypted.
    Plaintext,
    Encrypted(EncryptedChunks),
}

impl Encoding {
    /// Determines a file's encoding from its header.
    fn detect(file: &dyn DiskFile, keyring: &Keyring) -> io::Result<Self> {
        let end = file.len()?;
        if end == 0 {
            return Ok(Self::Empty);
        }

        let mut header = [0; FILE_HEADER_BYTES];
        if end >= FILE_HEADER_BYTES as u64 {
            file.read_exact_at(&mut header, 0)?;
        }

        // Treat a file with an unknown or corrupt header as plaintext. The code that parses the
        // file then detects any corruption.
        if !header.starts_with(&MAGIC) {
            return Ok(Self::Plaintext);
        }
        let Some(id) = parse_file_id(&header) else { return Ok(Self::Plaintext) };
        if header[8..12] != VERSION.to_le_bytes() {
            let message = "a newer release has encrypted the file in an unknown format";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }

        // Compute the length of the plaintext from the length of the file.
        let body_len = end - FILE_HEADER_BYTES as u64;
        let sealed_chunk_len = SEALED_CHUNK_BYTES as u64;
        // A truncated last chunk may be shorter than its nonce and tag. Count it as at least one
        // byte, so that reading it fails instead of looking like the end of the file.
        let partial_chunk_len = match body_len % sealed_chunk_len {
            0 => 0,
            rest => rest.saturating_sub(SEAL_BYTES as u64).max(1),
        };
        let len = body_len / sealed_chunk_len * CHUNK_BYTES as u64 + partial_chunk_len;
        Ok(Self::Encrypted(EncryptedChunks {
            id,
            cipher: keyring.cipher(&id)?,
            len,
            end,
            partial_chunk: None,
        }))
    }
}

/// The chunks of an encrypted file.
#[derive(Debug)]
struct EncryptedChunks {
    id: FileId,
    cipher: FileCipher,
    /// Length of the plaintext.
    len: u64,
    /// Length of the encrypted file.
    end: u64,
    /// Cached plaintext of the trailing partial chunk; `None` if it has not been read yet.
    partial_chunk: Option<Vec<u8>>,
}

/// Returns the file offset of a chunk.
fn chunk_offset(chunk: u64) -> u64 {
    FILE_HEADER_BYTES as u64 + chunk * SEALED_CHUNK_BYTES as u64
}

impl EncryptedChunks {
    /// Decrypts the plaintext range `from..to`, which must not be empty.
    fn read(&self, file: &dyn DiskFile, from: u64, to: u64) -> io::Result<Vec<u8>> {
        let chunk_bytes = CHUNK_BYTES as u64;
        let first_chunk = from / chunk_bytes;
        let end_chunk = to.div_ceil(chunk_bytes);
        let start = chunk_offset(first_chunk);
        let end = chunk_offset(end_chunk).min(self.end);
        let mut sealed_bytes = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        file.read_exact_at(&mut sealed_bytes, start)?;

        let mut content = Vec::with_capacity((to - first_chunk * chunk_bytes) as usize);
        for (index, chunk) in (first_chunk..).zip(sealed_bytes.chunks_mut(SEALED_CHUNK_BYTES)) {
            let Some(plaintext_range) = self.cipher.open(&index.to_be_bytes(), chunk) else {
                return Err(self.damaged_chunk_error(index));
            };
            content.extend_from_slice(&chunk[plaintext_range]);
        }

        // Trim the decrypted chunks to the requested range.
        content.drain(..(from - first_chunk * chunk_bytes) as usize);
        content.truncate((to - from) as usize);
        Ok(content)
    }

    fn damaged_chunk_error(&self, chunk_index: u64) -> io::Error {
        let from = chunk_offset(chunk_index);
        let to = chunk_offset(chunk_index + 1).min(self.end);
        let message = format!("bytes {from} to {to} of {} are damaged or altered", self.end);
        io::Error::new(io::ErrorKind::InvalidData, message)
    }

    /// Appends `bytes`. A trailing partial chunk is encrypted again together with the new bytes.
    fn append(&mut self, file: &dyn DiskFile, bytes: &[u8]) -> io::Result<()> {
        let full_chunks = self.len / CHUNK_BYTES as u64;
        let full_bytes = full_chunks * CHUNK_BYTES as u64;
        let mut content = match self.partial_chunk.take() {
            Some(partial_chunk) => partial_chunk,
            None if self.len == full_bytes => Vec::new(),
            None => self.read(file, full_bytes, self.len)?,
        };
        content.extend_from_slice(bytes);

        let chunk_count = content.len().div_ceil(CHUNK_BYTES);
        let mut sealed_bytes =
            Vec::with_capacity(FILE_HEADER_BYTES + chunk_count * SEALED_CHUNK_BYTES);
        let mut start = chunk_offset(full_chunks);
        // The first append also writes the header.
        if self.len == 0 {
            sealed_bytes.extend_from_slice(&encode_header(&self.id));
            start = 0;
        }
        for (index, chunk) in (full_chunks..).zip(content.chunks(CHUNK_BYTES)) {
            self.cipher.seal(&index.to_be_bytes(), chunk, &mut sealed_bytes);
        }
        file.write_at(&sealed_bytes, start)?;

        self.len += bytes.len() as u64;
        self.end = start + sealed_bytes.len() as u64;
        // Keep the plaintext of the incomplete last chunk, because the next append must encrypt
        // that chunk again.
        content.drain(..content.len() - content.len() % CHUNK_BYTES);
        self.partial_chunk = Some(content);
        Ok(())
    }
}

fn encode_header(id: &FileId) -> [u8; FILE_HEADER_BYTES] {
    let mut header = [0; FILE_HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    finish_header(&mut header, Some(id));
    header
}

fn unsupported_error(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, message)
}

impl DiskFile for EncryptedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let encoding = self.encoding.read();
        let chunks = match &*encoding {
            Encoding::Encrypted(chunks) => chunks,
            Encoding::Empty if self.inner.is_empty()? => return Ok(0),
            // `Empty` gets here if the file has grown since this handle detected its encoding.
            Encoding::Empty | Encoding::Plaintext => {
                self.keyring.check_plaintext_allowed()?;
                return self.inner.read_at(buffer, offset);
            }
        };

        let to = chunks.len.min(offset.saturating_add(buffer.len() as u64));
        if offset >= to {
            return Ok(0);
        }
        let content = chunks.read(self.inner.as_ref(), offset, to)?;
        buffer[..content.len()].copy_from_slice(&content);
        Ok(content.len())
    }

    /// Writes `bytes` at `offset`. Encrypted files support only appends.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }

        // The first write decides whether the file is encrypted.
        let mut encoding = self.encoding.write();
        if let Encoding::Empty = *encoding {
            *encoding = match self.keyring.new_file() {
                Some((id, cipher)) => Encoding::Encrypted(EncryptedChunks {
                    id,
                    cipher,
                    len: 0,
                    end: 0,
                    partial_chunk: None,
                }),
                None => Encoding::Plaintext,
            };
        }

        match &mut *encoding {
            Encoding::Encrypted(chunks) if chunks.len == offset => {
                chunks.append(self.inner.as_ref(), bytes)
            }
            Encoding::Encrypted(_) => {
                Err(unsupported_error("an encrypted file supports only appends"))
            }
            // The file is plaintext, but encryption is on.
            _ if self.keyring.is_outdated(None) => {
                Err(unsupported_error("the file was created before its directory was encrypted"))
            }
            _ => self.inner.write_at(bytes, offset),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn len(&self) -> io::Result<u64> {
        match &*self.encoding.read() {
            Encoding::Encrypted(chunks) => Ok(chunks.len),
            _ => self.inner.len(),
        }
    }

    /// Sets the file's length. Encrypted files can only be truncated to zero.
    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut encoding = self.encoding.write();
        if len == 0 {
            self.inner.set_len(0)?;
            *encoding = Encoding::Empty;
            return Ok(());
        }
        match *encoding {
            Encoding::Plaintext => self.inner.set_len(len),
            _ => Err(unsupported_error("an encrypted file can only be emptied")),
        }
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        Err(unsupported_error("an encrypted file can't be preallocated"))
    }
}
