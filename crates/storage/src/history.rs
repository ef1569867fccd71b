//! Best-effort storage for the history of logins, in one sled 0.34.7 database per day. Expiry
//! removes a whole day, so space is never reclaimed row by row.
//! Each database is a directory that is named after its day and an attempt number. For example,
//! `20811-0` holds day 20811 since 1970, and `20811-1` replaces it after a failure. Switching to
//! the next day's database is called a *rollover*.
//!
//! A database that is corrupt or times out is removed, and recreated a minute later under a new
//! name. After a transient error, such as a full disk or too many open files, the database is kept
//! and tried again. Nothing but the history depends on these files. Overwritten values stay on disk
//! until [`HistoryStore::compact`] copies the database.
//!
//! A crash loses at most the last half second. A crash during a rollover may leave a new empty
//! database, or the oldest database with some of its files missing. The next rollover or start
//! removes all expired days, whatever they contain.

mod compaction;
pub(crate) mod database;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs};

use crate::disk::{Disk as _, DiskFile, RealDisk};
use compaction::CompactionCopy;
use database::Database;

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
/// Interval between removals of expired days, and the backoff for writes after a failure.
const MAINTENANCE_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// The number of key prefixes that [`HistoryStore::rewrite`] reads per batch. All entries with
/// those prefixes must fit in memory.
const REWRITE_BATCH_PREFIXES: usize = 64;
/// A database counts as failed if a call takes longer than this.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size from which today's database runs sled's timer. That timer fsyncs even if nothing was
/// written, so a smaller database is synced after each write instead. A larger one needs the
/// timer's garbage collection, without which it would take up to three times the space.
const WRITE_HEAVY_BYTES_MIN: u64 = 4 << 20;
/// The key of the metadata entry in each day's database. The entry's value consists of:
///
/// 1. the time since which the database has lost no events,
/// 2. the id of the previous day's database, but only if no events were lost between the two.
const DAY_START_KEY: &[u8] = b"begun";

/// Identifies a day's database: the number of days since 1970, and an attempt number that increases
/// when the database is recreated after a failure.
type DayId = (u64, u32);

/// An entry: its key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// A key-value store for the recent history of logins, with one sled database for each day.
pub struct HistoryStore {
    dir: PathBuf,
    retention_days: u64,
    /// Returns how many more bytes of free disk space the node needs, or 0 if it has enough.
    bytes_to_free: Box<dyn Fn() -> u64 + Send>,
    open_databases: BTreeMap<DayId, Database>,
    /// The days whose databases are waiting to be compacted. The compaction of the first day may
    /// already be running.
    compaction_queue: VecDeque<DayId>,
    /// The new database that the running compaction is filling, if there is one.
    compaction_copy: Option<CompactionCopy>,
    /// The id of the database that receives new entries.
    today: Option<DayId>,
    /// The ids of the databases that have failed since this process started. These ids are never
    /// reused.
    failed_databases: Vec<DayId>,
    /// The end of the backoff after a failure. New entries are refused before this time.
    retry_at: UnixMs,
    next_maintenance: UnixMs,
    /// Whether entries were lost, and today's database doesn't record that gap yet.
    has_gap: bool,
    timeout: Duration,
}

impl HistoryStore {
    /// Creates a history in `dir` that retains up to `retention_days` days, without opening any
    /// files. Old days are removed early when `bytes_to_free` reports a shortage of disk space.
    #[must_use]
    pub fn new(
        dir: PathBuf,
        retention_days: u64,
        bytes_to_free: Box<dyn Fn() -> u64 + Send>,
    ) -> Self {
        Self {
            dir,
            retention_days,
            bytes_to_free,
            open_databases: BTreeMap::new(),
            compaction_queue: VecDeque::new(),
            compaction_copy: None,
            today: None,
            failed_databases: Vec::new(),
            retry_at: UnixMs(0),
            next_maintenance: UnixMs(0),
            has_gap: false,
            timeout: DATABASE_TIMEOUT,
        }
    }

    /// Writes `entries` to today's database, and then removes the keys in `replaced` from it.
    ///
    /// # Errors
    /// Fails if the database can't be opened or written. The entries are then lost.
    pub fn put(
        &mut self,
        now: UnixMs,
        entries: Vec<Entry>,
        replaced: Vec<Vec<u8>>,
    ) -> io::Result<()> {
        let today = self.open_today(now)?;
        let result = self.write(today, entries, replaced).and_then(|()| self.finish_write(today));
        result.inspect_err(|_| self.back_off(now))
    }

    /// Syncs today's database after a write, unless sled's timer does that. If the database has
    /// become large, closes it, so that the next call opens it with the timer.
    fn finish_write(&mut self, today: DayId) -> io::Result<()> {
        if self.open_databases.get(&today).is_some_and(|db| db.is_write_heavy) {
            return Ok(());
        }
        self.sync(today)?;
        if self.is_write_heavy(today) {
            self.close(today);
        }
        Ok(())
    }

    /// Makes all writes to a day's database durable.
    fn sync(&mut self, day_id: DayId) -> io::Result<()> {
        self.with_database(day_id, |db| db.flush())?;
        // sled's flush syncs neither the file's length nor the disk's cache.
        self.open_file(day_id)?.sync()
    }

    fn is_write_heavy(&self, day_id: DayId) -> bool {
        self.today == Some(day_id) && self.file_bytes(day_id) >= WRITE_HEAVY_BYTES_MIN
    }

    /// Writes to a day's database. If that database is being compacted, also writes to the copy
    /// that will replace it.
    fn write(
        &mut self,
        day_id: DayId,
        entries: Vec<Entry>,
        removed: Vec<Vec<u8>>,
    ) -> io::Result<()> {
        self.write_copy(day_id, &entries, &removed);
        self.with_database(day_id, move |db| apply(db, entries, removed))
    }

    /// Returns the first and last stored day, in days since 1970. The range always includes `now`.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn span(&self, now: UnixMs) -> io::Result<(u64, u64)> {
        let today = now.0 / DAY.0;
        let mut first = today;
        let mut last = today;
        for (day, _) in self.list_days()? {
            first = first.min(day);
            last = last.max(day);
        }
        Ok((first, last))
    }

    /// Opens the current day's database. Once a minute, also removes expired days.
    ///
    /// # Errors
    /// Fails if disk space is short, or the database can't be opened.
    pub fn open_today(&mut self, now: UnixMs) -> io::Result<DayId> {
        if now < self.retry_at {
            return Err(io::Error::other("the history is paused for a minute after a failure"));
        }

        let day = now.0 / DAY.0;
        if let Some(today) = self.today
            && day_number(today) == day
            && now < self.next_maintenance
        {
            return Ok(today);
        }

        let result = self.roll_over(day, now);
        self.next_maintenance = now.plus(MAINTENANCE_INTERVAL);
        result.inspect_err(|_| self.back_off(now))
    }

    /// Records that events were lost. After the next maintenance run, the history reports that it
    /// is complete only from that run on.
    pub fn record_gap(&mut self) {
        self.has_gap = true;
    }

    fn back_off(&mut self, now: UnixMs) {
        self.retry_at = now.plus(MAINTENANCE_INTERVAL);
        self.has_gap = true;
    }

    /// Removes the databases of expired days. Then opens or creates the database for `day`, and
    /// returns that database's id.
    fn roll_over(&mut self, day: u64, now: UnixMs) -> io::Result<DayId> {
        // Clear `self.today` if the date has changed. Also clear it if entries were lost, so that
        // the code below stores a new time from which the history is complete.
        if self.has_gap || self.today.is_some_and(|today| day_number(today) != day) {
            self.today = None;
        }
        self.close_old();

        // Pruning may remove the database that is being compacted, even if pruning then fails. So
        // discard that database's partial copy before returning any error.
        let retained_days = self.prune(day);
        self.abandon_orphaned_copy();
        let retained_days = retained_days?;
        if let Some(today) = self.today {
            return Ok(today);
        }

        let existing_id = retained_days.iter().copied().find(|id| day_number(*id) == day);
        let today = existing_id.unwrap_or_else(|| self.unused_id(day));

        // Today's database stores the id of the previous day's database, to show that no events are
        // missing between them. Omit that id if events were lost.
        let has_gap = self.has_gap;
        let encoded_previous_day = match retained_days.iter().rfind(|id| day_number(**id) < day) {
            Some(previous_day) if !has_gap => encode_day_id(*previous_day),
            _ => Vec::new(),
        };

        if !retained_days.contains(&today) {
            self.create_day(today)?;
        }
        self.today = Some(today);
        self.with_database(today, move |db| {
            if has_gap || db.get(DAY_START_KEY)?.is_none() {
                db.insert(
                    DAY_START_KEY,
                    [&now.0.to_be_bytes()[..], &encoded_previous_day].concat(),
                )?;
            }
            Ok(())
        })?;
        self.finish_write(today)?;
        self.has_gap = false;
        Ok(today)
    }

    /// Returns an id for a new database of `day`, with a higher attempt number than all databases
    /// of that day that have failed.
    fn unused_id(&self, day: u64) -> DayId {
        let mut attempt = 0;
        for &(failed_day, failed_attempt) in &self.failed_databases {
            if failed_day == day && failed_attempt >= attempt {
                attempt = failed_attempt + 1;
            }
        }
        (day, attempt)
    }

    /// Removes failed and expired databases. If disk space is short, also removes the oldest
    /// remaining databases until enough is free. Returns the ids of the remaining databases.
    fn prune(&self, day: u64) -> io::Result<Vec<DayId>> {
        let is_failed_or_expired = |day_id: &DayId| {
            self.failed_databases.contains(day_id)
                || day_number(*day_id) + self.retention_days <= day
        };
        let (old, mut retained): (Vec<_>, Vec<_>) =
            self.list_days()?.into_iter().partition(is_failed_or_expired);
        for day_id in old {
            RealDisk.remove_dir_all(&self.path(day_id))?;
        }

        self.free_disk_space(&mut retained, day)?;
        Ok(retained)
    }

    /// Removes the oldest databases from the disk and from `retained`, until the node has enough
    /// free space. Removes only days before `day`, and fails if that doesn't free enough.
    fn free_disk_space(&self, retained: &mut Vec<DayId>, day: u64) -> io::Result<()> {
        let mut bytes_to_free = (self.bytes_to_free)();
        while bytes_to_free > 0 && retained.first().is_some_and(|oldest| day_number(*oldest) < day)
        {
            let oldest_day = retained.remove(0);
            let bytes = self.file_bytes(oldest_day);
            RealDisk.remove_dir_all(&self.path(oldest_day))?;
            // Subtract the removed database's size instead of querying the free space again,
            // because some file systems report freed space much later.
            bytes_to_free = bytes_to_free.saturating_sub(bytes);
        }

        if bytes_to_free > 0 {
            let message =
                format!("the node needs {} MiB more free space", (bytes_to_free >> 20) + 1);
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    /// Searches the history day by day, newest day first. Passes each day's entries whose keys
    /// start with one of `prefixes` to `read`, until `read` returns `false`.
    ///
    /// Returns the time since which the history has lost no entries, or `None` if the history is
    /// empty.
    pub fn find(
        &mut self,
        prefixes: &[Vec<u8>],
        mut read: impl FnMut(Vec<Entry>) -> bool,
    ) -> Option<UnixMs> {
        let day_ids = self.list_days().unwrap_or_default();
        let mut complete_since = None;
        let mut wants_more = true;
        let mut next_day_in_chain = day_ids.last().map(|day_id| encode_day_id(*day_id));

        for day_id in day_ids.into_iter().rev() {
            // Once `read` has returned `false`, fetch no more entries. Older databases must still
            // be opened, to find out how far back the history is complete.
            let day_prefixes = if wants_more { prefixes.to_vec() } else { Vec::new() };
            let day = self.with_database(day_id, move |db| {
                Ok((scan_prefixes(db, &day_prefixes)?, db.get(DAY_START_KEY)?))
            });
            self.close_old();
            let Ok((entries, day_metadata)) = day else { continue };
            if wants_more {
                wants_more = read(entries);
            }

            // Each day's database stores the id of the previous day's database, unless events were
            // lost between them. The history is complete as far back as this chain is unbroken.
            let day_metadata =
                day_metadata.as_deref().and_then(|value| value.split_first_chunk::<8>());
            if let Some((started_at, previous)) = day_metadata
                && next_day_in_chain == Some(encode_day_id(day_id))
            {
                complete_since = Some(UnixMs(u64::from_be_bytes(*started_at)));
                next_day_in_chain = Some(previous.to_vec());
            }
        }
        complete_since
    }

    /// Passes each entry whose key starts with one of `prefixes` to `change`, and stores any new
    /// value that `change` returns.
    ///
    /// # Errors
    /// Fails if a day's database can't be rewritten now; retry later. A corrupt database causes no
    /// error, and is removed.
    pub fn rewrite(
        &mut self,
        prefixes: &[Vec<u8>],
        change: impl Fn(&Entry) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        let mut result = Ok(());
        for day_id in self.list_days()? {
            let day_result = self.rewrite_day(day_id, prefixes, &change);
            self.close_old();
            match day_result {
                Err(error) if self.failed_databases.contains(&day_id) => {
                    tracing::warn!(%error, "a damaged day of the history was removed");
                }
                Err(error) => result = Err(error),
                Ok(()) => {}
            }
        }
        result
    }

    fn rewrite_day(
        &mut self,
        day_id: DayId,
        prefixes: &[Vec<u8>],
        change: &impl Fn(&Entry) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        for batch in prefixes.chunks(REWRITE_BATCH_PREFIXES) {
            let batch_prefixes = batch.to_vec();
            let entries =
                self.with_database(day_id, move |db| scan_prefixes(db, &batch_prefixes))?;
            let mut changed_entries = Vec::new();
            for entry in entries {
                if let Some(new_value) = change(&entry) {
                    let (key, _) = entry;
                    changed_entries.push((key, new_value));
                }
            }
            if !changed_entries.is_empty() {
                self.mark_for_compaction(day_id)?;
                self.write(day_id, changed_entries, Vec::new())?;
            }
        }

        self.sync(day_id)
    }

    /// Removes the databases of all days.
    ///
    /// # Errors
    /// The operating system's error if a database can't be removed.
    pub fn clear(&mut self) -> io::Result<()> {
        self.today = None;
        self.abandon_compaction();
        self.close_old();
        self.has_gap = true;

        // Try to remove every day, and return the first error.
        let mut result = Ok(());
        for day_id in self.list_days()? {
            let removal = RealDisk.remove_dir_all(&self.path(day_id));
            if result.is_ok() {
                result = removal;
            }
        }
        result
    }

    /// Closes all databases, except for today's database and any database that is being compacted.
    fn close_old(&mut self) {
        let in_use = [self.today, self.compaction_queue.front().copied()];
        let open_day_ids: Vec<DayId> = self.open_databases.keys().copied().collect();
        for day_id in open_day_ids.into_iter().filter(|day_id| !in_use.contains(&Some(*day_id))) {
            self.close(day_id);
        }
    }

    fn close(&mut self, day_id: DayId) {
        let Some(mut db) = self.open_databases.remove(&day_id) else { return };
        db.close();
        if db.has_failed {
            self.discard_failed(day_id);
        }
    }

    /// Removes the database of a day after a failure, and makes sure that its id is not used again.
    fn discard_failed(&mut self, day_id: DayId) {
        self.open_databases.remove(&day_id);
        self.failed_databases.push(day_id);
        if self.today == Some(day_id) {
            self.has_gap = true;
            self.today = None;
        }
        // Ignore a failure: the next pruning of old days removes the directory.
        let _ = RealDisk.remove_dir_all(&self.path(day_id));
        self.abandon_orphaned_copy();
    }

    /// Returns the ids of the daily databases on disk, oldest first.
    fn list_days(&self) -> io::Result<Vec<DayId>> {
        let names = match RealDisk.list(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };

        let parse = |name: String| {
            let (day, attempt) = name.split_once('-')?;
            Some((day.parse().ok()?, attempt.parse().ok()?))
        };
        let mut day_ids: Vec<DayId> = names.into_iter().filter_map(parse).collect();
        day_ids.sort_unstable();
        Ok(day_ids)
    }

    fn path(&self, day_id: DayId) -> PathBuf {
        let (day, attempt) = day_id;
        self.dir.join(format!("{day}-{attempt}"))
    }

    /// Opens the file in which sled stores a day's entries.
    fn open_file(&self, day_id: DayId) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open_to_read(&self.path(day_id).join("db"))
    }

    /// Returns the size of a day's database, or 0 if that is unknown.
    fn file_bytes(&self, day_id: DayId) -> u64 {
        self.open_file(day_id).and_then(|file| file.len()).unwrap_or(0)
    }

    /// Runs `call` on a day's database. Removes the database if it is corrupt, or if the call
    /// panics or times out.
    fn with_database<T: Send + 'static>(
        &mut self,
        day_id: DayId,
        call: impl FnOnce(&sled::Db) -> sled::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.failed_databases.contains(&day_id) {
            return Err(io::Error::other("this day's database has already failed"));
        }

        let mut db = self.open_databases.remove(&day_id).unwrap_or_else(|| {
            Database::new(self.path(day_id), self.is_write_heavy(day_id), self.timeout)
        });
        let result = db.call(self.timeout, call);
        if db.has_failed {
            self.discard_failed(day_id);
        } else {
            self.open_databases.insert(day_id, db);
        }
        result
    }
}

impl Drop for HistoryStore {
    fn drop(&mut self) {
        self.today = None;
        self.abandon_compaction();
        self.close_old();
    }
}

/// Returns the day that a database holds, in days since 1970.
fn day_number((day, _attempt): DayId) -> u64 {
    day
}

/// Encodes a day's id for the [`DAY_START_KEY`] entry.
fn encode_day_id(day_id: DayId) -> Vec<u8> {
    let (day, attempt) = day_id;
    [&day.to_be_bytes()[..], &attempt.to_be_bytes()].concat()
}

/// Returns the entries whose keys start with one of `prefixes`.
fn scan_prefixes(db: &sled::Db, prefixes: &[Vec<u8>]) -> sled::Result<Vec<Entry>> {
    let entries = prefixes.iter().flat_map(|prefix| db.scan_prefix(prefix));
    entries.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

/// Inserts entries, then removes keys.
fn apply(db: &sled::Db, entries: Vec<Entry>, removed: Vec<Vec<u8>>) -> sled::Result<()> {
    for (key, value) in entries {
        db.insert(key, value)?;
    }
    for key in removed {
        db.remove(key)?;
    }
    Ok(())
}
