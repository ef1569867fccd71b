//! Isolates a sled database, so that its failures can't harm the process.
//!
//! sled panics on corrupt files, its threads may keep a failed database open, and it may hang. So
//! each call runs on its own thread with a timeout, and a panic ends only that thread.

use std::io;
use std::mem::{ManuallyDrop, forget};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::background;
use crate::disk::{Disk as _, RealDisk};

/// The cache size of a write-heavy database. sled actually uses several times this much memory.
const WRITE_HEAVY_CACHE_BYTES: u64 = 2 << 20;
/// The cache size of any other database.
const READ_MOSTLY_CACHE_BYTES: u64 = 1 << 20;
/// The interval of sled's timer, which syncs a write-heavy database and collects its garbage.
const FLUSH_INTERVAL_MS: u64 = 500;
/// Maximum attempts to open a database that is still locked because it is being closed.
const OPEN_ATTEMPTS_MAX: u32 = 100;
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A sled database that is opened lazily by the first call.
pub(super) struct Database {
    path: PathBuf,
    /// Whether the database gets frequent writes, and therefore runs sled's timer.
    pub(super) is_write_heavy: bool,
    timeout: Duration,
    /// `None` while the database is closed.
    db: Option<sled::Db>,
    /// Whether the database is corrupt, has panicked or has timed out. If so, the caller must
    /// remove its files.
    pub(super) has_failed: bool,
}

impl Database {
    pub(super) fn new(path: PathBuf, is_write_heavy: bool, timeout: Duration) -> Self {
        Self { path, is_write_heavy, timeout, db: None, has_failed: false }
    }

    /// Runs `call` on the database, and opens the database first if necessary. Corruption, a panic
    /// or a timeout sets `has_failed`. Any other error closes the database, and the next call
    /// reopens it.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        timeout: Duration,
        call: impl FnOnce(&sled::Db) -> sled::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.path.clone();
        let is_write_heavy = self.is_write_heavy;
        let db = self.db.clone();
        let outcome = run_with_timeout(timeout, move || {
            let db = match db {
                Some(db) => db,
                None => open_at(&path, is_write_heavy)?,
            };

            // Don't drop the database if this thread panics. Dropping it waits for sled's
            // background threads, which may never finish.
            let db = ManuallyDrop::new(db);
            let result = call(&db);
            Ok::<_, sled::Error>((ManuallyDrop::into_inner(db), result))
        })?;

        let error = match outcome {
            Ok(Ok((db, result))) => {
                self.db = Some(db);
                match result {
                    Ok(result) => return Ok(result),
                    Err(error) => error,
                }
            }
            // The database could not be opened.
            Ok(Err(error)) => error,
            // The thread panicked or timed out.
            Err(reason) => {
                self.fail();
                return Err(io::Error::other(reason));
            }
        };

        if is_corruption(&error) {
            self.fail();
        } else {
            // After a failed write, sled refuses all writes until it is reopened.
            self.close();
        }
        Err(error.into())
    }

    pub(super) fn close(&mut self) {
        let Some(db) = self.db.take() else { return };
        // Closing a corrupt database may panic or hang. In that case the database can't be
        // reopened, so mark it as failed.
        if let Ok(Err(_panic_or_timeout)) = run_with_timeout(self.timeout, move || drop(db)) {
            self.has_failed = true;
        }
    }

    fn fail(&mut self) {
        // Leak the failed database. Dropping it waits for sled's background threads, which may
        // never finish.
        forget(self.db.take());
        self.has_failed = true;
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.close();
    }
}

/// Runs `work` on a new thread, which is abandoned after `timeout`. The inner result is an error
/// after a timeout or panic. The outer result is an error if the thread can't be started.
pub(crate) fn run_with_timeout<T: Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Result<T, &'static str>> {
    let (sender, receiver) = sync_channel(1);
    // Ignore a failure to send the result: it means that the caller has timed out and stopped
    // waiting.
    background::start("jeton-sled", move || drop(sender.send(work())))?;
    Ok(receiver.recv_timeout(timeout).map_err(|error| match error {
        RecvTimeoutError::Timeout => "sled timed out",
        RecvTimeoutError::Disconnected => "sled panicked",
    }))
}

/// Returns whether `error` indicates corruption, rather than a lack of disk space, file descriptors
/// or another resource.
fn is_corruption(error: &sled::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, Other, UnexpectedEof};
    match error {
        // sled produces these error kinds when it reads corrupt data.
        sled::Error::Io(error) => {
            matches!(error.kind(), InvalidData | InvalidInput | Other | UnexpectedEof)
        }
        _ => true,
    }
}

fn open_at(path: &Path, is_write_heavy: bool) -> sled::Result<sled::Db> {
    if is_write_heavy {
        open_sled(path, WRITE_HEAVY_CACHE_BYTES, Some(FLUSH_INTERVAL_MS))
    } else {
        open_sled(path, READ_MOSTLY_CACHE_BYTES, None)
    }
}

/// Opens or creates a sled database that only its owner can read. Waits briefly for its file lock.
pub(crate) fn open_sled(
    path: &Path,
    cache_bytes: u64,
    flush_every_ms: Option<u64>,
) -> sled::Result<sled::Db> {
    let config = sled::Config::new().path(path).cache_capacity(cache_bytes);
    let config = config.flush_every_ms(flush_every_ms);

    for _ in 0..OPEN_ATTEMPTS_MAX {
        match config.open() {
            // sled's background threads may still hold the file lock shortly after the database was
            // closed.
            Err(sled::Error::Io(error)) if error.to_string().contains("could not acquire lock") => {
                std::thread::sleep(OPEN_RETRY_DELAY);
            }
            opened => {
                let db = opened?;
                // sled creates its files with the default permissions, so restrict them. Ignore
                // errors for single files, because sled may remove files concurrently.
                RealDisk.make_private(path)?;
                for file in RealDisk.list(path)? {
                    let _ = RealDisk.make_private(&path.join(file));
                }
                return Ok(db);
            }
        }
    }
    Err(sled::Error::Io(io::ErrorKind::WouldBlock.into()))
}
