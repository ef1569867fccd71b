//! The interface between storage and the disk: the only way to read or write a file.
//!
//! The interface guarantees no more than POSIX does:
//!
//! - written bytes are durable after [`DiskFile::sync`] of that file, not before;
//! - a new, renamed or removed name is durable after [`Disk::sync_dir`] of its directory;
//! - unsynced changes may survive a crash completely, partly (by sectors) or not at all.
//!
//! [`RealDisk`] uses the operating system. [`MemDisk`] is for tests and simulation: it can lose
//! exactly what a real disk may lose, flip bits, fail fsyncs, fill up, and stop after any number of
//! calls. [`EncryptedDisk`](crate::encryption::EncryptedDisk) wraps either disk and encrypts its
//! files.

mod mem;
mod real;

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

pub use mem::{CrashLoss, MemDisk};
pub use real::RealDisk;

/// Writers of large files fsync after this many bytes. An fsync of the write-ahead log may have to
/// wait for all earlier writes to the disk, so a large backlog of unsynced data would delay
/// requests.
pub(crate) const UNSYNCED_BYTES_MAX: u64 = 512 << 10;

/// File system operations on paths. They return a plain `io::Result`; the caller adds context.
pub trait Disk: Any + fmt::Debug + Send + Sync {
    /// Durably creates a directory and its missing parents. Succeeds if the directory exists
    /// already.
    ///
    /// # Errors
    /// The operating system's error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Restricts an existing file or directory to its owner, if the disk has permissions.
    ///
    /// # Errors
    /// The operating system's error.
    fn make_private(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the names of the entries in `dir`, in ascending order.
    ///
    /// # Errors
    /// `NotFound` if there is no such directory, and the operating system's errors.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Whether a file or directory of that name exists.
    ///
    /// # Errors
    /// The operating system's error.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if the file doesn't exist, and the operating system's errors.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading only, which also works without write permission.
    ///
    /// # Errors
    /// As [`Disk::open`].
    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    /// Creates a file that does not exist yet; its name is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `AlreadyExists`, and the operating system's errors.
    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a file as [`Disk::create_new`] does, but other users of the machine may read it if
    /// the umask allows that.
    ///
    /// # Errors
    /// As [`Disk::create_new`].
    fn create_new_readable(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.create_new(path)
    }

    /// Opens a file, creating it empty if there is none.
    ///
    /// # Errors
    /// The operating system's error.
    fn open_or_create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        match self.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_new(path),
            other => other,
        }
    }

    /// Renames within one directory, atomically, replacing any file with the new name. Durable
    /// after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// The operating system's error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// The operating system's error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a possibly large file without stalling other writers. No other program may be
    /// reading the file.
    ///
    /// Freeing many blocks at once can stall every fsync on the file system. This method frees them
    /// in steps, so it may be slower than [`Disk::remove`].
    ///
    /// # Errors
    /// The operating system's error.
    fn discard(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    /// Removes a directory and everything in it. A crash may leave any part of it.
    ///
    /// # Errors
    /// The operating system's error.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Fsyncs `dir`, which makes its entries durable.
    ///
    /// # Errors
    /// The operating system's error.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free bytes that the file system of `dir` reports. A quota or other writers may
    /// leave less.
    ///
    /// # Errors
    /// The operating system's error.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Tries to lock the file `path` exclusively, and creates the file if it is missing. Returns
    /// `None` without waiting if the file is already locked. The lock is released when the returned
    /// guard is dropped or the process exits.
    ///
    /// # Errors
    /// The operating system's error.
    fn lock(&self, path: &Path) -> io::Result<Option<Lock>>;
}

/// An open file. Handles can be shared, because every read and write takes an explicit offset.
pub trait DiskFile: fmt::Debug + Send + Sync {
    /// Reads at `offset`, and returns the number of bytes read, which is 0 at the end of the file.
    /// Reads may be short: use [`DiskFile::read_exact_at`] to fill the buffer.
    ///
    /// # Errors
    /// The operating system's error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, growing the file if needed.
    ///
    /// # Errors
    /// The operating system's error. Any part of `bytes` may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Fsyncs the file's content and length. **Never retry after an error**: the kernel may have
    /// dropped the dirty pages, so a second call could succeed without writing them.
    ///
    /// # Errors
    /// The operating system's error.
    fn sync(&self) -> io::Result<()>;

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// The operating system's error.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    ///
    /// # Errors
    /// The operating system's error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file, or extends it with zeros that may be sparse.
    ///
    /// # Errors
    /// The operating system's error. The default implementation returns `Unsupported`, which suits
    /// files that can't be resized, such as pipes.
    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Extends the file to `len` by writing zeros. Later writes within that length can't run out of
    /// space. They also don't change the file's metadata, so their fsync is a third cheaper.
    ///
    /// # Errors
    /// `StorageFull`, and the operating system's errors. The default implementation returns
    /// `Unsupported`, which suits files that can't be resized, such as pipes.
    fn preallocate(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fills all of `buffer` from `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short to fill `buffer`, and the operating system's
    /// errors.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut bytes_read = 0;
        while bytes_read < buffer.len() {
            match self.read_at(&mut buffer[bytes_read..], offset + bytes_read as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => bytes_read += n,
            }
        }
        Ok(())
    }

    /// Reads the whole file.
    ///
    /// # Errors
    /// The operating system's error.
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let len = usize::try_from(self.len()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}

/// A guard for an exclusive file lock; see [`Disk::lock`].
pub struct Lock {
    _guard: Box<dyn Any + Send + Sync>,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lock")
    }
}

/// Checks that `bytes` are free before a large file is written. A partial file would be useless,
/// and would use up the space that small writes need.
///
/// # Errors
/// `StorageFull`, with the required and the available size in its message.
pub fn check_free_space(disk: &dyn Disk, dir: &Path, bytes: u64) -> io::Result<()> {
    match disk.free_bytes(dir) {
        Ok(free) if free < bytes => {
            let message =
                format!("it takes {} MiB, {} MiB are free", bytes.div_ceil(1 << 20), free >> 20);
            Err(io::Error::new(io::ErrorKind::StorageFull, message))
        }
        // If the free space can't be determined, let the caller try the write.
        _ => Ok(()),
    }
}

/// Whether an error means that the disk or a quota is full, so that a later attempt may succeed.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error is `EIO`, with which disks and file systems report a damaged sector.
pub(crate) fn is_device_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// Removes a file, if there is one.
///
/// # Errors
/// The operating system's error.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns `path` with `.tmp` appended, which is a file's name while it is being written.
pub(crate) fn tmp_path(path: &Path) -> PathBuf {
    path.with_added_extension("tmp")
}

/// Replaces the file `path` by `bytes`, durably and atomically. A crash leaves the old or the new
/// content, and perhaps a `.tmp` file, which the next call overwrites.
///
/// # Errors
/// The operating system's error. The old content is still there, unless only syncing the directory
/// failed.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let tmp = &tmp_path(path);
    let file = disk.open_or_create(tmp)?;
    file.set_len(0)?;
    file.write_at(bytes, 0)?;
    file.sync()?;

    disk.rename(tmp, path)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
}
