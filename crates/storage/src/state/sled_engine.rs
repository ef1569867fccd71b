//! The sled engine: each checkpoint writes its rows to a sled database, and reads use that database
//! for all rows that have not changed since.
//!
//! Durability never depends on sled. The log, the redo files and the base files are the same as
//! with the native engine, and the table keeps the changes since the base. So the database can be
//! discarded at any time. Reads then use the base file, until [`State::maintain_base`] has filled a
//! new database. Conversion, repair, erasure and the install of a received base all work this way.
//!
//! | during the step | a crash leaves | opening then |
//! |---|---|---|
//! | fill the database, or write a checkpoint to it | no seal | discards the database unopened |
//! | close it, fsync it, write the seal | no seal, or a complete one | verifies a sealed one |
//! | remove the seal, sync, open the database | the same | verifies a sealed one |
//! | remove the database | some files, but no seal | removes them |
//!
//! Lock order: `building`, `durable`, `sled`, `layers`.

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

use super::error::StateError;
use super::files::SLED_DIR;
use super::layers::FrozenOverlay;
use super::recovery::{Finding, OpenReport};
use super::row_file::disk_error;
use super::rows::ReadMode;
use super::{State, StateEngine};
use crate::disk::{self, Disk as _, RealDisk};
use database::Batch;

/// sled's cache gets the state's memory limit divided by this number. sled counts the serialized
/// size of its pages, which take several times as much memory.
const CACHE_DIVISOR: usize = 8;
/// Batches that one step of filling copies. No base can be built during a step.
const FILL_STEP_BATCHES: usize = 16;
/// Rows that are read under one lock while filling.
const FILL_PAGE_ROWS: usize = 64;
/// A key above all others: no kind of row has this first byte.
const KEYS_END: &[u8] = &[0xff];
/// Disk space that the database leaves for the log, in addition to the space for the next base.
const LOG_RESERVE_BYTES: u64 = 128 << 20;
/// Filling begins only if the disk has space for this many times the size of the rows.
const SPACE_FACTOR: u64 = 4;
/// The backoff after failures doubles at most this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;
/// A database is replaced after this many steps, which is a day at one step a second. Otherwise
/// its files could keep erased and expired rows forever.
const AGE_STEPS_MAX: u32 = 86_400;

/// The life cycle of a node's database.
#[derive(Default)]
pub(super) struct SledEngine {
    database: Option<(Arc<Database>, Phase)>,
    /// Failures since the last checkpoint whose digest matched.
    failures: u32,
    /// Steps to skip before a new database is created.
    backoff_steps: u32,
    /// Steps since the database was opened.
    age_steps: u32,
    is_closed: bool,
}

enum Phase {
    /// Rows from `next_key` on have yet to be copied. Checkpoints are already written.
    Filling { next_key: Vec<u8> },
    /// Reads use the database. Filling copies rows that are ahead of the last checkpoint, so only
    /// checkpoints from the index `exact_from` on have the database's digest.
    Serving { exact_from: u64 },
}

impl State {
    /// The engine that serves reads now. With [`StateEngine::Sled`], that is the native engine
    /// while the database is being rebuilt.
    #[must_use]
    pub fn serving_engine(&self) -> StateEngine {
        if self.layers().sled().is_some() { StateEngine::Sled } else { StateEngine::Native }
    }

    /// Closes the engine after the last checkpoint, so that the next start need not rebuild
    /// anything. Reads still work afterwards. A failure is only logged.
    pub fn close(&self) {
        let mut engine = self.inner.sled.lock();
        engine.is_closed = true;
        let Some((database, Phase::Serving { .. })) = engine.database.take() else { return };
        self.inner.layers.write().set_sled(None);
        let digest = database.digest();
        let is_usable = database.check().is_ok();
        drop(database);
        if is_usable && let Err(error) = seal::write(&self.sled_dir(), digest) {
            tracing::warn!(%error, "sled did not close cleanly: the next start rebuilds it");
        }
    }

    pub(super) fn uses_sled(&self) -> bool {
        self.inner.options.engine == StateEngine::Sled
    }

    /// Reuses the database of a clean stop if it is intact, current and wanted. Otherwise removes
    /// it, and begins to fill a new one if the options select sled.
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
                report.findings.push(Finding::RowsDamaged { reason: format!("sled: {error}") });
                report.rebuilt = true;
            }
        }
        self.remove_database(&mut engine)?;
        drop(engine);
        self.maintain_sled()
    }

    fn reopen_database(&self) -> io::Result<Option<Database>> {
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
        engine.age_steps += 1;
        let is_old = engine.age_steps >= AGE_STEPS_MAX;
        let outcome = match &engine.database {
            Some((database, _)) if !is_old => {
                database.check().and_then(|()| self.check_sled_space(0))
            }
            _ => self.create_database(&mut engine),
        };
        self.discard_on_error(&mut engine, outcome);
        for _ in 0..FILL_STEP_BATCHES {
            self.fill_batch(&mut engine)?;
            // Lets a waiting checkpoint go first.
            parking_lot::MutexGuard::bump(&mut engine);
        }
        Ok(())
    }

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
        let database = Arc::new(self.open_database(0)?);
        engine.database = Some((database, Phase::Filling { next_key: Vec::new() }));
        Ok(())
    }

    /// Copies the next rows into a database that is being filled.
    fn fill_batch(&self, engine: &mut SledEngine) -> Result<(), StateError> {
        let Some((database, Phase::Filling { next_key })) = &mut engine.database else {
            return Ok(());
        };
        let mut batch = Batch::default();
        let mut is_last = false;
        while !is_last && !batch.is_full() {
            let page =
                self.layers().scan(None, next_key, KEYS_END, FILL_PAGE_ROWS, ReadMode::Disk)?;
            is_last = page.len() < FILL_PAGE_ROWS;
            if let Some((key, _)) = page.last() {
                *next_key = key_after(key);
            }
            page.into_iter().for_each(|(key, value)| batch.push(key, Some(value)));
        }
        let outcome = database.write(batch);
        if is_last && outcome.is_ok() {
            let database = Arc::clone(database);
            self.serve_from(engine, database);
        }
        self.discard_on_error(engine, outcome);
        Ok(())
    }

    fn serve_from(&self, engine: &mut SledEngine, database: Arc<Database>) {
        self.inner.layers.write().set_sled(Some(Arc::clone(&database)));
        let exact_from = self.marker().map_or(0, |marker| marker.index);
        engine.database = Some((database, Phase::Serving { exact_from }));
        self.update_accounting();
        tracing::info!("sled serves the rows");
    }

    /// Writes a checkpoint to the database, and discards the database on failure. Until the frozen
    /// overlay is released, readers find its keys in the table, so they never see a partial
    /// checkpoint.
    pub(super) fn checkpoint_sled(&self, frozen: &FrozenOverlay) {
        let mut engine = self.inner.sled.lock();
        let outcome = engine.write_checkpoint(frozen);
        self.discard_on_error(&mut engine, outcome);
    }

    /// Removes the database durably, with the deleted and replaced rows that its files contain.
    pub(super) fn discard_sled(&self) -> Result<(), StateError> {
        let mut engine = self.inner.sled.lock();
        if self.uses_sled() { self.remove_database(&mut engine) } else { Ok(()) }
    }

    fn discard_on_error(&self, engine: &mut SledEngine, outcome: io::Result<()>) {
        let Err(error) = outcome else { return };
        tracing::warn!(%error, "sled is unusable: reads use the base file until it is rebuilt");
        engine.backoff_steps = 1 << engine.failures.min(BACKOFF_DOUBLINGS_MAX);
        engine.failures += 1;
        if let Err(error) = self.remove_database(engine) {
            tracing::warn!(%error, "the sled database could not be removed yet");
        }
    }

    fn remove_database(&self, engine: &mut SledEngine) -> Result<(), StateError> {
        self.inner.layers.write().set_sled(None);
        self.update_accounting();
        engine.database = None;
        engine.age_steps = 0;
        let dir = self.sled_dir();
        match RealDisk.remove_dir_all(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
        .and_then(|()| RealDisk.sync_dir(&self.inner.location.dir))
        .map_err(disk_error("remove", &dir))
    }

    fn open_database(&self, digest: u128) -> io::Result<Database> {
        Database::open(self.sled_dir(), self.inner.options.memory_bytes / CACHE_DIVISOR, digest)
    }

    fn check_sled_space(&self, bytes: u64) -> io::Result<()> {
        let reserve = self.inner.reserved_disk_bytes.load(Ordering::Acquire) + LOG_RESERVE_BYTES;
        disk::check_free_space(
            self.inner.location.disk.as_ref(),
            &self.inner.location.dir,
            reserve + bytes,
        )
    }

    /// The database's directory. It is always on the real disk, because sled opens its own files.
    fn sled_dir(&self) -> PathBuf {
        self.inner.location.dir.join(SLED_DIR)
    }
}

impl SledEngine {
    fn write_checkpoint(&mut self, frozen: &FrozenOverlay) -> io::Result<()> {
        let Some((database, phase)) = &self.database else { return Ok(()) };
        let mut batch = Batch::default();
        for (key, value) in frozen.overlay.sorted() {
            batch.push(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
            if batch.is_full() {
                database.write(std::mem::take(&mut batch))?;
            }
        }
        database.write(batch)?;
        if matches!(phase, Phase::Serving { exact_from } if *exact_from <= frozen.marker.index) {
            frozen.marker.check(database.digest()).map_err(io::Error::other)?;
            self.failures = 0;
        }
        Ok(())
    }
}

/// The smallest key above `key`.
fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
