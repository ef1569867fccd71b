//! The sled engine: each checkpoint writes its rows to a sled database, and reads use that database
//! for all rows that have not changed since.
//!
//! Durability never depends on sled. The log, the redo files and the base files are the same as
//! with the native engine, and the table keeps the changes since the base file. So the database can
//! be discarded at any time. Reads then use the base file, until [`State::maintain_base`] has
//! filled a new database. The node rebuilds the database in this way to switch engines, to repair
//! corruption, to erase data, and after installing a snapshot.
//!
//! The *seal* is a checksum file that a clean shutdown writes. Only a sealed database is reopened.
//!
//! | during the step | a crash leaves | opening then |
//! |---|---|---|
//! | fill the database, or write a checkpoint to it | no seal | discards the database unopened |
//! | close it, fsync it, write the seal | no seal, or a complete one | verifies a sealed one |
//! | remove the seal, fsync, open sled | no seal, or a complete one | verifies a sealed one |
//! | remove the database | some files, but no seal | removes them |
//!
//! Lock order: `base_build_lock`, `durable_marker`, `sled`, `layers`.

mod database;
mod reads;
mod seal;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

pub(super) use database::Database;

use super::committed_rows::key_after;
use super::error::StateError;
use super::files::SLED_DIR;
use super::layers::FrozenOverlay;
use super::recovery::{OpenReport, RecoveryAnomaly};
use super::row_file::disk_error;
use super::rows::ReadMode;
use super::{State, StateEngine};
use crate::disk::{self, Disk as _, RealDisk};
use database::Batch;

/// The size of sled's cache is the state's memory limit divided by this number. sled measures its
/// cache by the serialized size of its pages, but in memory they take several times as much.
const CACHE_DIVISOR: usize = 8;
/// The number of batches that one maintenance step copies into a new database. It is limited
/// because no base file can be built during a step.
const FILL_STEP_BATCHES: usize = 16;
/// The number of rows that are read per lock acquisition while a new database is being filled.
const FILL_PAGE_ROWS: usize = 64;
/// A key that sorts after all row keys, because no row kind has the number 0xff.
const KEYS_END: &[u8] = &[0xff];
/// Disk space that the database leaves for the log, in addition to the space for the next base.
const LOG_RESERVE_BYTES: u64 = 128 << 20;
/// A new sled database is created only if the free disk space is at least the total size of the
/// rows times this factor.
const SPACE_FACTOR: u64 = 4;
/// The backoff after failures doubles at most this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;
/// A database is rebuilt after this many maintenance steps, which is a day at one step a second.
/// Otherwise sled's files could retain erased and expired rows forever.
const AGE_STEPS_MAX: u32 = 86_400;

/// A node's sled database, if it has one, and the counters that decide when to rebuild it.
#[derive(Default)]
pub(super) struct SledEngine {
    database: Option<(Arc<Database>, DatabasePhase)>,
    /// The number of failures since a checkpoint last verified the database's digest. It determines
    /// the backoff.
    failure_count: u32,
    /// The number of maintenance steps to wait before a new database is created.
    backoff_steps: u32,
    /// The number of maintenance steps since the database was opened.
    age_steps: u32,
    is_closed: bool,
}

enum DatabasePhase {
    /// Existing rows are being copied into the database, and `next_key` is where copying continues.
    /// Checkpoints already write to the database, but reads don't use it yet.
    Filling { next_key: Vec<u8> },
    /// The sled database is complete and serves reads. While it was filled, it may have received
    /// rows that were newer than the last checkpoint. Its digest can therefore only be compared
    /// with checkpoints at the log index `digest_valid_from` or later.
    Serving { digest_valid_from: u64 },
}

impl State {
    /// Returns the engine that currently serves reads. Even if [`StateEngine::Sled`] is configured,
    /// the native engine serves them while the sled database is being rebuilt.
    #[must_use]
    pub fn serving_engine(&self) -> StateEngine {
        if self.layers().sled().is_some() { StateEngine::Sled } else { StateEngine::Native }
    }

    /// Returns the error that has made sled unusable, until sled serves reads again. A routine
    /// rebuild of the database is not an error.
    #[must_use]
    pub fn sled_error(&self) -> Option<String> {
        self.inner.sled_error.lock().clone()
    }

    /// Closes the sled database and writes a checksum of its files, so that the next start can
    /// reuse the database instead of rebuilding it. Call this after the final checkpoint. Reads
    /// still work afterwards. A failure is only logged.
    pub fn close(&self) {
        let mut engine = self.inner.sled.lock();
        engine.is_closed = true;
        let Some((database, DatabasePhase::Serving { .. })) = engine.database.take() else {
            return;
        };
        self.inner.layers.write().set_sled(None);

        let digest = database.digest();
        let is_usable = database.check().is_ok();
        database.close();
        if is_usable && let Err(error) = seal::write(&self.sled_dir(), digest) {
            tracing::warn!(%error, "sled did not close cleanly: the next start rebuilds it");
        }
    }

    pub(super) fn uses_sled(&self) -> bool {
        self.inner.options.engine == StateEngine::Sled
    }

    /// Reopens the database that a clean shutdown left, provided that it is intact, that it matches
    /// the state, and that the options select sled. Otherwise removes the database, and begins to
    /// fill a new one if the options select sled.
    pub(super) fn open_sled(&self, report: &mut OpenReport) -> Result<(), StateError> {
        let dir = self.sled_dir();
        let disk = &self.inner.location.disk;
        if !self.uses_sled() && !disk.exists(&dir).map_err(disk_error("look for", &dir))? {
            return Ok(());
        }

        let mut engine = self.inner.sled.lock();
        match self.reopen_database() {
            Ok(Some(database)) => {
                self.serve_from(&mut engine, Arc::new(database));
                return Ok(());
            }
            Ok(None) => {}
            Err(error) => {
                let reason = format!("sled: {}: {error}", dir.display());
                report.findings.push(RecoveryAnomaly::RowsDamaged { reason });
                report.rebuilt = true;
            }
        }

        self.remove_database(&mut engine)?;
        drop(engine);
        let _building = self.inner.base_build_lock.lock();
        self.maintain_sled().or_else(|error| self.repair_base_after(error))
    }

    fn reopen_database(&self) -> io::Result<Option<Database>> {
        // `marker.rows` is the digest of the state's rows. The seal must hold the same digest.
        let digest = self.marker().map_or(0, |marker| marker.rows);
        if seal::take(&self.sled_dir())? != Some(digest) || !self.uses_sled() {
            return Ok(None);
        }
        self.open_database(digest).map(Some)
    }

    /// Discards the database if it has failed or disk space is low, and runs one step of filling a
    /// new database. The caller must block snapshot installs. Fails only if the base file can't be
    /// read.
    pub(super) fn maintain_sled(&self) -> Result<(), StateError> {
        if !self.uses_sled() {
            return Ok(());
        }

        let mut engine = self.inner.sled.lock();
        // Backoff and age are counted in calls of this function, which runs about once a second.
        engine.age_steps += 1;
        let is_rebuild_due = engine.age_steps >= AGE_STEPS_MAX;
        let result = match &engine.database {
            Some((database, _)) if !is_rebuild_due => {
                database.check().and_then(|()| self.check_sled_space(0))
            }
            _ => self.create_database(&mut engine),
        };
        self.discard_on_error(&mut engine, result);

        for _ in 0..FILL_STEP_BATCHES {
            self.fill_batch(&mut engine)?;
            // Release the lock briefly, so that a waiting checkpoint can run.
            parking_lot::MutexGuard::bump(&mut engine);
        }
        Ok(())
    }

    /// Replaces the sled database with an empty one. Does nothing if the engine is closed, or is
    /// still backing off after a failure.
    fn create_database(&self, engine: &mut SledEngine) -> io::Result<()> {
        if engine.is_closed || engine.backoff_steps > 0 {
            engine.backoff_steps = engine.backoff_steps.saturating_sub(1);
            return Ok(());
        }

        self.remove_database(engine).map_err(io::Error::other)?;
        let base_bytes = self.layers().base().raw_bytes();
        let row_bytes = base_bytes + self.inner.changes_bytes.load(Ordering::Relaxed);
        self.check_sled_space(SPACE_FACTOR * row_bytes as u64)?;

        tracing::info!("copying the rows into sled: reads use the base file meanwhile");
        // The digest of an empty database is 0.
        let database = Arc::new(self.open_database(0)?);
        engine.database = Some((database, DatabasePhase::Filling { next_key: Vec::new() }));
        Ok(())
    }

    /// Copies the next batch of the state's rows into a new sled database that is not complete yet.
    fn fill_batch(&self, engine: &mut SledEngine) -> Result<(), StateError> {
        let Some((database, DatabasePhase::Filling { next_key })) = &mut engine.database else {
            return Ok(());
        };

        // A row that changes during the copy is corrected by the next checkpoint.
        let committed = self.layers().committed().clone();
        let mut batch = Batch::default();
        // `next_key` advances only after all reads, so that a batch is repeated if one fails.
        let mut from = next_key.clone();
        let mut is_last = false;
        while !is_last && !batch.is_full() {
            let page = committed.scan(None, &from, KEYS_END, FILL_PAGE_ROWS, ReadMode::Disk)?;
            is_last = page.len() < FILL_PAGE_ROWS;
            if let Some((key, _)) = page.last() {
                from = key_after(key);
            }
            page.into_iter().for_each(|(key, value)| batch.push(key, Some(value)));
        }

        *next_key = from;
        let result = database.write(batch);
        if is_last && result.is_ok() {
            let database = Arc::clone(database);
            self.serve_from(engine, database);
        }
        self.discard_on_error(engine, result);
        Ok(())
    }

    fn serve_from(&self, engine: &mut SledEngine, database: Arc<Database>) {
        self.inner.layers.write().set_sled(Some(Arc::clone(&database)));
        let digest_valid_from = self.marker().map_or(0, |marker| marker.index);
        engine.database = Some((database, DatabasePhase::Serving { digest_valid_from }));
        self.update_accounting();
        *self.inner.sled_error.lock() = None;
        tracing::info!("sled serves the rows");
    }

    /// Writes a checkpoint's rows to the sled database, and discards the database if that fails.
    /// Readers never see a partly written checkpoint, because they get these rows from the
    /// in-memory table until the checkpoint has finished.
    pub(super) fn checkpoint_sled(&self, frozen: &FrozenOverlay) {
        let mut engine = self.inner.sled.lock();
        let result = engine.write_checkpoint(frozen);
        self.discard_on_error(&mut engine, result);
    }

    /// Removes the database durably. This also erases the old versions of rows that sled's files
    /// may still contain.
    pub(super) fn discard_sled(&self) -> Result<(), StateError> {
        let mut engine = self.inner.sled.lock();
        if self.uses_sled() { self.remove_database(&mut engine) } else { Ok(()) }
    }

    fn discard_on_error(&self, engine: &mut SledEngine, result: io::Result<()>) {
        let Err(error) = result else { return };
        tracing::warn!(%error, "sled is unusable: reads use the base file until it is rebuilt");
        *self.inner.sled_error.lock() = Some(error.to_string());

        engine.backoff_steps = 1 << engine.failure_count.min(BACKOFF_DOUBLINGS_MAX);
        engine.failure_count += 1;

        if let Err(error) = self.remove_database(engine) {
            tracing::warn!(%error, "the sled database could not be removed yet");
        }
    }

    fn remove_database(&self, engine: &mut SledEngine) -> Result<(), StateError> {
        self.inner.layers.write().set_sled(None);
        self.update_accounting();
        if let Some((database, _)) = engine.database.take() {
            database.close();
        }
        engine.age_steps = 0;

        let dir = self.sled_dir();
        match RealDisk.remove_dir_all(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
        .and_then(|()| RealDisk.sync_dir(&self.inner.location.dir))
        .map_err(disk_error("remove", &dir))
    }

    fn open_database(&self, digest: u128) -> io::Result<Database> {
        Database::open(self.sled_dir(), self.inner.options.memory_bytes / CACHE_DIVISOR, digest)
    }

    /// Fails unless the disk has `bytes` free, beyond the reserves for the log and the next base.
    fn check_sled_space(&self, bytes: u64) -> io::Result<()> {
        let reserved_bytes =
            self.inner.reserved_disk_bytes.load(Ordering::Acquire) + LOG_RESERVE_BYTES;
        disk::check_free_space(
            self.inner.location.disk.as_ref(),
            &self.inner.location.dir,
            reserved_bytes + bytes,
        )
    }

    /// Returns the database's directory. It is always on the real file system, because sled does
    /// its own I/O and bypasses the `Disk` trait.
    fn sled_dir(&self) -> PathBuf {
        self.inner.location.dir.join(SLED_DIR)
    }
}

impl SledEngine {
    fn write_checkpoint(&mut self, frozen: &FrozenOverlay) -> io::Result<()> {
        let Some((database, phase)) = &self.database else { return Ok(()) };

        let mut batch = Batch::default();
        for (key, value) in frozen.overlay.sorted_rows() {
            batch.push(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
            if batch.is_full() {
                database.write(std::mem::take(&mut batch))?;
            }
        }
        database.write(batch)?;

        if let DatabasePhase::Serving { digest_valid_from } = phase
            && *digest_valid_from <= frozen.marker.index
        {
            frozen.marker.check(database.digest()).map_err(io::Error::other)?;
            self.failure_count = 0;
        }
        Ok(())
    }
}
