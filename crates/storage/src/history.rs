//! Entries that a node may lose: in sled 0.34.7, one database a day. The oldest day is removed
//! whole, so no space is reclaimed row by row.
//!
//! ```text
//!  DIR/20811-0/    day 20811 since 1970
//!  DIR/20811-1/    the same day, begun anew after a failure
//! ```
//!
//! A day that is damaged or doesn't answer is removed, and begun anew a minute later, under another
//! name. One that only lacks something, as space or open files, is tried again. Nothing else
//! depends on these files. Replaced values stay in them until [`History::compact`] copies the day.
//!
//! A crash loses at most the last half second. During a change of day it leaves, in this order, a
//! new empty day, or the oldest one, perhaps without some of its files. The next change or start
//! removes all days that are too old, whatever is in them.

mod compaction;
pub(crate) mod database;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs};

use crate::disk::{Disk as _, RealDisk};
use compaction::DayCopy;
use database::Database;

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
/// How often old days are removed, and how long nothing is written after a failure.
const PAUSE: DurationMs = DurationMs::from_secs(60);
/// How many prefixes are read at once for changes: their entries must fit in memory.
const PREFIXES_AT_ONCE: usize = 64;
/// A day that takes longer to answer has failed.
const PATIENCE: Duration = Duration::from_secs(60);
/// The entry that contains when a day was begun, and the name of the day before it, if no events
/// are missing between them.
const BEGUN: &[u8] = b"begun";

/// A day, and which attempt at it.
type Name = (u64, u32);

/// An entry: its key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// The entries of the last days, in one database for each day.
pub struct History {
    dir: PathBuf,
    days: u64,
    /// How many bytes the node wants to be freed.
    lacking: Box<dyn Fn() -> u64 + Send>,
    open: BTreeMap<Name, Database>,
    /// The days that wait for their compaction, and the copy of the first one.
    planned: VecDeque<Name>,
    copy: Option<DayCopy>,
    /// The day that is written.
    today: Option<Name>,
    /// Days that failed in this process. Their names are never used again.
    failed: Vec<Name>,
    /// Nothing is written before this time.
    next_try: UnixMs,
    next_look: UnixMs,
    /// Entries are missing before the next day that is begun.
    gap: bool,
    patience: Duration,
}

impl History {
    /// The history in `dir`, of this many days. It has fewer if the disk has no room for them:
    /// `lacking` returns how many bytes must be freed. Opens nothing yet.
    #[must_use]
    pub fn new(dir: PathBuf, days: u64, lacking: Box<dyn Fn() -> u64 + Send>) -> Self {
        Self {
            dir,
            days,
            lacking,
            open: BTreeMap::new(),
            planned: VecDeque::new(),
            copy: None,
            today: None,
            failed: Vec::new(),
            next_try: UnixMs(0),
            next_look: UnixMs(0),
            gap: false,
            patience: PATIENCE,
        }
    }

    /// Writes entries, then removes these keys of the same day.
    ///
    /// # Errors
    /// If that is not possible: entries are lost.
    pub fn put(
        &mut self,
        now: UnixMs,
        entries: Vec<Entry>,
        replaced: Vec<Vec<u8>>,
    ) -> io::Result<()> {
        let today = self.begin(now)?;
        self.write(today, entries, replaced).inspect_err(|_| self.pause(now))
    }

    /// Changes a day, and the copy that is being made of it.
    fn write(&mut self, name: Name, entries: Vec<Entry>, removed: Vec<Vec<u8>>) -> io::Result<()> {
        self.write_copy(name, &entries, &removed);
        self.with(name, move |db| apply(db, entries, removed))
    }

    /// The first and the last day that there are entries of, or will be at this time, since 1970.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn span(&self, now: UnixMs) -> io::Result<(u64, u64)> {
        let today = now.0 / DAY.0;
        let days = self.names()?.into_iter().map(|name| name.0);
        Ok(days.fold((today, today), |(first, last), day| (first.min(day), last.max(day))))
    }

    /// Opens the day that is written. Once a minute, also removes what is too old.
    ///
    /// # Errors
    /// If there is no room, or the day can't be opened.
    pub fn begin(&mut self, now: UnixMs) -> io::Result<Name> {
        if now < self.next_try {
            return Err(io::Error::other("it failed less than a minute ago"));
        }
        let day = now.0 / DAY.0;
        let begun = match self.today.filter(|today| today.0 == day && now < self.next_look) {
            Some(today) => return Ok(today),
            None => self.change(day, now),
        };
        self.next_look = now.plus(PAUSE);
        begun.inspect_err(|_| self.pause(now))
    }

    /// Events were lost: the history is complete only from the next look on.
    pub fn missed(&mut self) {
        self.gap = true;
    }

    fn pause(&mut self, now: UnixMs) {
        (self.next_try, self.gap) = (now.plus(PAUSE), true);
    }

    fn change(&mut self, day: u64, now: UnixMs) -> io::Result<Name> {
        self.today = self.today.filter(|today| today.0 == day && !self.gap);
        self.close_old();
        RealDisk.create_dir_all(&self.dir)?;
        let kept = self.make_room(day);
        self.abandon_orphaned_copy();
        let kept = kept?;
        if let Some(today) = self.today {
            return Ok(today);
        }
        let attempts = self.failed.iter().filter(|failed| failed.0 == day);
        let next = attempts.map(|failed| failed.1 + 1).max().unwrap_or(0);
        let today = kept.iter().copied().find(|name| name.0 == day).unwrap_or((day, next));
        let gap = self.gap;
        let before = kept.iter().rfind(|other| other.0 < day).filter(|_| !gap);
        let before = before.map(|before| written(*before)).unwrap_or_default();
        if !kept.contains(&today) {
            self.create(today)?;
        }
        self.today = Some(today);
        self.with(today, move |db| {
            if gap || db.get(BEGUN)?.is_none() {
                db.insert(BEGUN, [&now.0.to_be_bytes()[..], &before].concat())?;
            }
            Ok(())
        })?;
        self.gap = false;
        Ok(today)
    }

    /// Removes the days that are too old, and then the oldest ones until the node has room. Returns
    /// the others.
    fn make_room(&self, day: u64) -> io::Result<Vec<Name>> {
        let is_old = |name: &Name| self.failed.contains(name) || name.0 + self.days <= day;
        let (old, mut kept): (Vec<_>, Vec<_>) = self.names()?.into_iter().partition(is_old);
        for name in old {
            RealDisk.remove_dir_all(&self.path(name))?;
        }
        let mut lacking = (self.lacking)();
        while lacking > 0 && kept.first().is_some_and(|oldest| oldest.0 < day) {
            let oldest = self.path(kept.remove(0));
            let bytes = RealDisk.open_to_read(&oldest.join("db")).and_then(|file| file.len());
            RealDisk.remove_dir_all(&oldest)?;
            // Counted here, since some file systems report freed space much later.
            lacking = lacking.saturating_sub(bytes.unwrap_or(0));
        }
        if lacking > 0 {
            let words = format!("the node needs {} MiB more free space", (lacking >> 20) + 1);
            return Err(io::Error::new(io::ErrorKind::StorageFull, words));
        }
        Ok(kept)
    }

    /// Calls `read` with each day's entries whose keys begin with one of `prefixes`, the newest day
    /// first, until it returns `false`. Returns from when on the history is complete; `None` if it
    /// is empty.
    pub fn find(
        &mut self,
        prefixes: &[Vec<u8>],
        mut read: impl FnMut(Vec<Entry>) -> bool,
    ) -> Option<UnixMs> {
        let names = self.names().unwrap_or_default();
        let mut since = None;
        let mut more = true;
        let mut next = names.last().map(|name| written(*name));
        for name in names.into_iter().rev() {
            let wanted = if more { prefixes.to_vec() } else { Vec::new() };
            let day = self.with(name, move |db| Ok((entries(db, &wanted)?, db.get(BEGUN)?)));
            self.close_old();
            let Ok((entries, begun)) = day else { continue };
            more = more && read(entries);
            let begun = begun.as_deref().and_then(|it| it.split_first_chunk::<8>());
            if let Some((at, before)) = begun.filter(|_| next == Some(written(name))) {
                since = Some(UnixMs(u64::from_be_bytes(*at)));
                next = Some(before.to_vec());
            }
        }
        since
    }

    /// Replaces the values of entries whose keys begin with one of `prefixes`, where `change`
    /// returns another one.
    ///
    /// # Errors
    /// If some days can't be changed now: try again later. A damaged one is removed whole.
    pub fn rewrite(
        &mut self,
        prefixes: &[Vec<u8>],
        change: impl Fn(&Entry) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        let mut all = Ok(());
        for name in self.names()? {
            let changed = self.rewrite_day(name, prefixes, &change);
            self.close_old();
            match changed {
                Err(error) if self.failed.contains(&name) => {
                    tracing::warn!(%error, "a damaged day of the history was removed");
                }
                Err(error) => all = Err(error),
                Ok(()) => {}
            }
        }
        all
    }

    fn rewrite_day(
        &mut self,
        name: Name,
        prefixes: &[Vec<u8>],
        change: &impl Fn(&Entry) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        for some in prefixes.chunks(PREFIXES_AT_ONCE) {
            let wanted = some.to_vec();
            let found = self.with(name, move |db| entries(db, &wanted))?;
            let changed = found.into_iter().filter_map(|it| Some((change(&it)?, it.0)));
            let changed: Vec<_> = changed.map(|(value, key)| (key, value)).collect();
            if !changed.is_empty() {
                self.mark_for_compaction(name)?;
                self.write(name, changed, Vec::new())?;
            }
        }
        self.with(name, |db| db.flush().map(drop))
    }

    /// Removes everything.
    ///
    /// # Errors
    /// The operating system's error for one of the days that are still there.
    pub fn clear(&mut self) -> io::Result<()> {
        self.today = None;
        self.abandon_compaction();
        self.close_old();
        self.gap = true;
        let names = self.names()?.into_iter();
        names.map(|name| RealDisk.remove_dir_all(&self.path(name))).fold(Ok(()), io::Result::and)
    }

    /// Closes the days that are neither written nor copied.
    fn close_old(&mut self) {
        let in_use = [self.today, self.planned.front().copied()];
        let open: Vec<Name> = self.open.keys().copied().collect();
        for name in open.into_iter().filter(|name| !in_use.contains(&Some(*name))) {
            self.close(name);
        }
    }

    fn close(&mut self, name: Name) {
        let Some(mut db) = self.open.remove(&name) else { return };
        db.close();
        if db.has_failed {
            self.give_up(name);
        }
    }

    /// Removes a day that has failed.
    fn give_up(&mut self, name: Name) {
        self.open.remove(&name);
        self.failed.push(name);
        self.gap |= self.today == Some(name);
        self.today = self.today.filter(|today| *today != name);
        // Else the next change of day removes it.
        let _ = RealDisk.remove_dir_all(&self.path(name));
        self.abandon_orphaned_copy();
    }

    /// The days that have not failed, the oldest first.
    fn names(&self) -> io::Result<Vec<Name>> {
        let names = match RealDisk.list(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        let parse = |name: String| {
            let (day, attempt) = name.split_once('-')?;
            Some((day.parse().ok()?, attempt.parse().ok()?))
        };
        let mut names: Vec<Name> = names.into_iter().filter_map(parse).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn path(&self, name: Name) -> PathBuf {
        let (day, attempt) = name;
        self.dir.join(format!("{day}-{attempt}"))
    }

    /// Calls a day's database. If that is damaged, panics or does not answer, the day is removed.
    fn with<T: Send + 'static>(
        &mut self,
        name: Name,
        call: impl FnOnce(&sled::Db) -> sled::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.failed.contains(&name) {
            return Err(io::Error::other("it failed before"));
        }
        let path = self.path(name);
        let is_today = self.today == Some(name);
        let patience = self.patience;
        let db = self.open.entry(name).or_insert_with(|| Database::new(path, is_today, patience));
        let answer = db.call(patience, call);
        if db.has_failed {
            self.give_up(name);
        }
        answer
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.today = None;
        self.abandon_compaction();
        self.close_old();
    }
}

/// The name of a day in an entry.
fn written(name: Name) -> Vec<u8> {
    let (day, attempt) = name;
    [&day.to_be_bytes()[..], &attempt.to_be_bytes()].concat()
}

/// The entries whose keys begin with one of `prefixes`.
fn entries(db: &sled::Db, prefixes: &[Vec<u8>]) -> sled::Result<Vec<Entry>> {
    let found = prefixes.iter().flat_map(|prefix| db.scan_prefix(prefix));
    found.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

/// Inserts entries, then removes keys.
fn apply(db: &sled::Db, entries: Vec<Entry>, removed: Vec<Vec<u8>>) -> sled::Result<()> {
    entries.into_iter().try_for_each(|(key, value)| db.insert(key, value).map(drop))?;
    removed.into_iter().try_for_each(|key| db.remove(key).map(drop))
}
