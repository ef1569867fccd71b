//! The login history has one sled database per day. Compaction erases overwritten values from a
//! day's files. sled only appends to its files, so the live entries are copied into a new database.
//! The copy proceeds in batches, and the original serves reads and writes in between.
//!
//! A day without overwritten values has the marker file `COMPACT`, which is durably removed before
//! the first overwrite. Days written by release 0.2.0 lack the marker, so they are compacted once.
//!
//! | after the step | a crash leaves | [`HistoryStore::recover`] |
//! |---|---|---|
//! | copy `DAY` to `DAY.new`, sync | a copy, perhaps unfinished | removes the copy |
//! | rename `DAY` to `DAY.old` | `DAY.new` and `DAY.old`, but no `DAY` | renames `DAY.new` |
//! | rename `DAY.new` to `DAY` | `DAY.old`, or a part of it | removes it |

use std::io;
use std::path::{Path, PathBuf};

use super::database::Database;
use super::{DAY_START_KEY, DayId, Entry, HistoryStore, apply};
use crate::disk::{self, Disk as _, RealDisk};

const COMPACT_MARKER: &str = "COMPACT";
/// Number of entries copied per batch. Most entries are far smaller than 4 KiB.
const COPY_BATCH_ENTRIES: usize = 1_024;

/// A new database into which compaction copies one day's entries. It replaces the original when it
/// is complete.
pub(super) struct CompactionCopy {
    source: DayId,
    db: Database,
    /// All entries before this key have been copied.
    cursor: Vec<u8>,
    /// Whether the copy is free of overwritten values. If not, the day must be compacted again.
    is_compact: bool,
}

/// Whether a day's compaction needs another batch.
enum CopyProgress {
    InProgress,
    Finished,
}

impl HistoryStore {
    /// Finishes or undoes a compaction that was interrupted. Call it before anything else.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn recover(&self) -> io::Result<()> {
        if !RealDisk.exists(&self.dir)? {
            return Ok(());
        }

        // A compacted copy (`DAY.new`) is known to be complete if the original has been renamed to
        // `DAY.old`. The names are sorted, so the loop handles `DAY.new` before it removes
        // `DAY.old`.
        for name in RealDisk.list(&self.dir)? {
            let Some((day, kind @ ("new" | "old"))) = name.split_once('.') else { continue };
            let path = self.dir.join(&name);
            let day_path = self.dir.join(day);
            let is_complete = kind == "new" && RealDisk.exists(&day_path.with_extension("old"))?;
            if is_complete && !RealDisk.exists(&day_path)? {
                RealDisk.rename(&path, &day_path)?;
            } else {
                RealDisk.remove_dir_all(&path)?;
            }
        }
        RealDisk.sync_dir(&self.dir)
    }

    /// Queues daily databases for [`HistoryStore::compact`]: all of them if `all` is set, and
    /// otherwise only those with overwritten values. A compaction in progress is not interrupted.
    /// Returns whether any database is queued.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn plan_compaction(&mut self, all: bool) -> io::Result<bool> {
        if self.compaction_copy.is_none() {
            self.recover()?;
        }

        for day_id in self.list_days()? {
            let is_due = all || !RealDisk.exists(&self.path(day_id).join(COMPACT_MARKER))?;
            if is_due && !self.compaction_queue.contains(&day_id) {
                self.compaction_queue.push_back(day_id);
            }
        }
        Ok(!self.compaction_queue.is_empty())
    }

    /// Runs one step of compaction: copies the next batch of entries from the first queued day into
    /// a new database. `recode` may rewrite each entry, or drop it by returning `None`. Returns
    /// whether more calls are needed.
    ///
    /// # Errors
    /// Any I/O error, after which the remaining days must be queued again. If the disk is too full
    /// for the copy, the day's database is removed, because overwritten values must not stay on
    /// disk.
    pub fn compact(&mut self, recode: impl Fn(Entry) -> Option<Entry>) -> io::Result<bool> {
        let Some(&day_id) = self.compaction_queue.front() else { return Ok(false) };
        match self.copy_batch(day_id, recode) {
            Ok(CopyProgress::InProgress) => {}
            Ok(CopyProgress::Finished) => {
                self.compaction_queue.retain(|planned| *planned != day_id)
            }
            Err(error) => {
                self.abandon_compaction();
                if disk::is_full(&error) {
                    self.discard_failed(day_id);
                }
                return Err(error);
            }
        }
        Ok(!self.compaction_queue.is_empty())
    }

    /// Copies one batch of entries from a day's database to its compacted copy.
    fn copy_batch(
        &mut self,
        day_id: DayId,
        recode: impl Fn(Entry) -> Option<Entry>,
    ) -> io::Result<CopyProgress> {
        if self.failed_databases.contains(&day_id) || !RealDisk.exists(&self.path(day_id))? {
            self.abandon_copy();
            return Ok(CopyProgress::Finished);
        }
        if (self.bytes_to_free)() > 0 {
            let message = "the disk is too full to compact a day, so the day is removed";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }

        let cursor =
            self.compaction_copy.as_ref().map(|copy| copy.cursor.clone()).unwrap_or_default();
        let batch: Vec<Entry> = self.with_database(day_id, move |db| {
            let batch = db.range(cursor..).take(COPY_BATCH_ENTRIES);
            batch.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
        })?;

        let mut copy = match self.compaction_copy.take() {
            Some(copy) => copy,
            None => {
                remove_dir_if_exists(&self.copy_path(day_id))?;
                let is_write_heavy = true;
                let db = Database::new(self.copy_path(day_id), is_write_heavy, self.timeout);
                CompactionCopy { source: day_id, db, cursor: Vec::new(), is_compact: true }
            }
        };

        // An empty batch means that the copy is complete.
        let Some((last_key, _)) = batch.last() else {
            self.install_copy(copy)?;
            return Ok(CopyProgress::Finished);
        };
        // Appending a zero byte gives the smallest key after `last_key`.
        copy.cursor = [&last_key[..], &[0]].concat();

        // The day's metadata entry is copied unchanged.
        let recode =
            |entry: Entry| if entry.0 == DAY_START_KEY { Some(entry) } else { recode(entry) };
        let entries = batch.into_iter().filter_map(recode).collect();
        let write_result = copy.db.call(self.timeout, move |db| apply(db, entries, Vec::new()));
        self.compaction_copy = Some(copy);
        write_result.map(|()| CopyProgress::InProgress)
    }

    /// Replaces a day's database with its finished copy.
    fn install_copy(&mut self, mut copy: CompactionCopy) -> io::Result<()> {
        let day_path = self.path(copy.source);
        let new_path = self.copy_path(copy.source);
        let old_path = day_path.with_extension("old");

        let mut move_original_aside = || {
            copy.db.call(self.timeout, |db| db.flush().map(drop))?;
            copy.db.close();
            self.open_databases.remove(&copy.source);
            if copy.is_compact {
                RealDisk.open_or_create(&new_path.join(COMPACT_MARKER))?;
            }
            RealDisk.sync_dir(&new_path)?;
            RealDisk.rename(&day_path, &old_path)?;
            RealDisk.sync_dir(&self.dir)
        };

        // Move the original database aside, and let `recover` move the compacted copy into its
        // place. If the original could not be moved, `recover` removes the copy instead.
        let move_result = move_original_aside();
        drop(copy);
        move_result.and(self.recover())
    }

    /// Creates the directory for one day's database. Adds the marker file that shows that the
    /// database needs no compaction.
    pub(super) fn create_day(&self, day_id: DayId) -> io::Result<()> {
        RealDisk.create_dir_all(&self.path(day_id))?;
        RealDisk.open_or_create(&self.path(day_id).join(COMPACT_MARKER)).map(drop)
    }

    /// Durably marks a day's database as needing compaction. Call this before overwriting any of
    /// its values.
    pub(super) fn mark_for_compaction(&mut self, day_id: DayId) -> io::Result<()> {
        if let Some(copy) = self.compaction_copy.as_mut().filter(|copy| copy.source == day_id) {
            copy.is_compact = false;
        }
        disk::remove_if_exists(&RealDisk, &self.path(day_id).join(COMPACT_MARKER))?;
        RealDisk.sync_dir(&self.path(day_id))
    }

    /// If the day's database is being compacted, applies a write to the compacted copy, too. If
    /// that write fails, the compaction starts over.
    pub(super) fn write_copy(&mut self, day_id: DayId, entries: &[Entry], removed: &[Vec<u8>]) {
        let Some(copy) = self.compaction_copy.as_mut().filter(|copy| copy.source == day_id) else {
            return;
        };
        let entries = entries.to_vec();
        let removed_keys = removed.to_vec();
        if copy.db.call(self.timeout, move |db| apply(db, entries, removed_keys)).is_err() {
            self.abandon_copy();
        }
    }

    /// Abandons the running compaction and removes its partial copy, if the database that it was
    /// copying has been removed.
    pub(super) fn abandon_orphaned_copy(&mut self) {
        let is_source_removed = |copy: &CompactionCopy| {
            RealDisk.exists(&self.path(copy.source)).is_ok_and(|exists| !exists)
        };
        if self.compaction_copy.as_ref().is_some_and(is_source_removed) {
            self.abandon_copy();
        }
    }

    pub(super) fn abandon_compaction(&mut self) {
        self.compaction_queue.clear();
        self.abandon_copy();
    }

    fn abandon_copy(&mut self) {
        let Some(day_id) = self.compaction_copy.take().map(|copy| copy.source) else { return };
        // Ignore a failure to remove the partial copy, because the next `plan_compaction` removes
        // it.
        let _ = RealDisk.remove_dir_all(&self.copy_path(day_id));
    }

    fn copy_path(&self, day_id: DayId) -> PathBuf {
        self.path(day_id).with_extension("new")
    }
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match RealDisk.remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
