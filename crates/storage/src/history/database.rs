//! One database of sled, which may fail in any way without harming the process.
//!
//! sled panics on damaged files, its threads may keep a failed database open, and it may wait for
//! ever. So each call has a thread of its own and a time limit, and panics end only that thread.

use std::io;
use std::mem::{ManuallyDrop, forget};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::background;
use crate::disk::{Disk as _, RealDisk};

/// The cache of the day that is written. sled takes several times as much memory.
const CACHE_BYTES: u64 = 2 << 20;
/// Memory for each older day, while it is read.
const OLD_CACHE_BYTES: u64 = 1 << 20;
/// How often sled writes what is new in the day that is written.
const FLUSH_EVERY_MS: u64 = 500;
/// How often, and after which pause, a day is opened that is still being closed.
const OPENED_TIMES: u32 = 100;
const OPEN_PAUSE: Duration = Duration::from_millis(10);

/// A database, which is opened by the first call.
pub(super) struct Database {
    path: PathBuf,
    /// Whether it gets many writes.
    is_written: bool,
    patience: Duration,
    db: Option<sled::Db>,
    /// It is damaged, has panicked or did not answer. Its files must be removed.
    pub(super) has_failed: bool,
}

impl Database {
    pub(super) fn new(path: PathBuf, is_written: bool, patience: Duration) -> Self {
        Self { path, is_written, patience, db: None, has_failed: false }
    }

    /// Calls the database. After an error it is closed, or has failed.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        patience: Duration,
        call: impl FnOnce(&sled::Db) -> sled::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.path.clone();
        let is_written = self.is_written;
        let db = self.db.clone();
        let called = limited(patience, move || {
            let db = match db {
                Some(db) => db,
                None => open_at(&path, is_written)?,
            };
            // Dropping one that panics could wait for its own threads for ever.
            let db = ManuallyDrop::new(db);
            let answer = call(&db);
            Ok::<_, sled::Error>((ManuallyDrop::into_inner(db), answer))
        })?;
        let error = match called {
            Ok(Ok((db, answer))) => {
                self.db = Some(db);
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                }
            }
            Ok(Err(error)) => error,
            Err(why) => {
                self.fail();
                return Err(io::Error::other(why));
            }
        };
        if is_damage(&error) {
            self.fail();
        } else {
            // sled refuses all writes after one that failed.
            self.close();
        }
        Err(error.into())
    }

    pub(super) fn close(&mut self) {
        let Some(db) = self.db.take() else { return };
        // A damaged one may panic, or wait for ever. Then it can't be opened again.
        self.has_failed |= matches!(limited(self.patience, move || drop(db)), Ok(Err(_)));
    }

    fn fail(&mut self) {
        // Dropping it could wait for its own threads for ever.
        forget(self.db.take());
        self.has_failed = true;
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.close();
    }
}

/// Does this on a thread of its own, which is left alone if it takes too long. Then, or if it
/// panics, the inner result is an error. The outer one is an error if no thread can be started.
pub(crate) fn limited<T: Send + 'static>(
    patience: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Result<T, &'static str>> {
    let (sender, done) = sync_channel(1);
    // Nobody waits any more if it took too long.
    background::start("jeton-sled", move || drop(sender.send(work())))?;
    Ok(done.recv_timeout(patience).map_err(|error| match error {
        RecvTimeoutError::Timeout => "sled did not answer",
        RecvTimeoutError::Disconnected => "sled panicked",
    }))
}

/// Whether the files are damaged. Otherwise the system lacks something, as space or open files.
fn is_damage(error: &sled::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, Other, UnexpectedEof};
    match error {
        // sled returns these, or causes them, where it reads nonsense.
        sled::Error::Io(error) => {
            matches!(error.kind(), InvalidData | InvalidInput | Other | UnexpectedEof)
        }
        _ => true,
    }
}

fn open_at(path: &Path, is_written: bool) -> sled::Result<sled::Db> {
    // Days that are only read have nothing to write: sled would sync their files all the same.
    let (cache_bytes, flush_every_ms) =
        if is_written { (CACHE_BYTES, Some(FLUSH_EVERY_MS)) } else { (OLD_CACHE_BYTES, None) };
    let config = sled::Config::new().path(path).cache_capacity(cache_bytes);
    let config = config.flush_every_ms(flush_every_ms);
    for _ in 0..OPENED_TIMES {
        match config.open() {
            // sled's threads may hold the lock a little longer than the database is open.
            Err(sled::Error::Io(error)) if error.to_string().contains("could not acquire lock") => {
                std::thread::sleep(OPEN_PAUSE);
            }
            opened => {
                let db = opened?;
                // sled creates its files for all users whom the umask allows, and may remove some
                // meanwhile.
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
