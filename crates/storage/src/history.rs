//! Entries that a node may lose: in sled 0.34.7, one database a day. The oldest day is removed
//! whole, so no space is reclaimed row by row.
//!
//! ```text
//!  DIR/20811-0/    day 20811 since 1970
//!  DIR/20811-1/    the same day, begun anew after a failure
//! ```
//!
//! sled panics on damaged files, its threads may keep a failed database open, and it may wait for
//! ever. So each call has a thread of its own and a time limit, and panics end only that thread. A
//! day that fails so is removed, and begun anew a minute later, under another name. One that only
//! lacks something, as space or open files, is tried again. Nothing else depends on these files.
//!
//! A crash loses at most the last half second. During a change of day it leaves, in this order, a
//! new empty day, or the oldest one, perhaps without some of its files. The next change or start
//! removes all days that are too old, whatever is in them.

use std::collections::BTreeMap;
use std::io;
use std::mem::{ManuallyDrop, forget};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs};

use crate::background;
use crate::disk::{Disk as _, RealDisk};

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
/// Memory for the day that is written.
const CACHE_BYTES: u64 = 16 << 20;
/// Memory for each older day, while it is read.
const OLD_CACHE_BYTES: u64 = 1 << 20;
/// How often sled writes what is new in the day that is written.
const FLUSH_EVERY_MS: u64 = 500;
/// How often old days are removed, and how long nothing is written after a failure.
const PAUSE: DurationMs = DurationMs::from_secs(60);
/// How often, and after which pause, a day is opened that is still being closed.
const OPENED_TIMES: u32 = 100;
const OPEN_PAUSE: Duration = Duration::from_millis(10);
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
    open: BTreeMap<Name, sled::Db>,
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
        let written = self.with(today, move |db| {
            entries.into_iter().try_for_each(|(key, value)| db.insert(key, value).map(drop))?;
            replaced.into_iter().try_for_each(|key| db.remove(key).map(drop))
        });
        written.inspect_err(|_| self.pause(now))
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
        let kept = self.make_room(day)?;
        if let Some(today) = self.today {
            return Ok(today);
        }
        let attempts = self.failed.iter().filter(|failed| failed.0 == day);
        let next = attempts.map(|failed| failed.1 + 1).max().unwrap_or(0);
        let today = kept.iter().copied().find(|name| name.0 == day).unwrap_or((day, next));
        let gap = self.gap;
        let before = kept.iter().rfind(|other| other.0 < day).filter(|_| !gap);
        let before = before.map(|before| written(*before)).unwrap_or_default();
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
        let (mut since, mut more) = (None, true);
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
            let changed: Vec<_> = changed.collect();
            if !changed.is_empty() {
                self.with(name, move |db| {
                    changed.into_iter().try_for_each(|(value, key)| db.insert(key, value).map(drop))
                })?;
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
        self.close_old();
        self.gap = true;
        let names = self.names()?.into_iter();
        names.map(|name| RealDisk.remove_dir_all(&self.path(name))).fold(Ok(()), io::Result::and)
    }

    /// Closes the days that are only read.
    fn close_old(&mut self) {
        let today = self.today;
        let open: Vec<Name> = self.open.keys().copied().collect();
        for name in open.into_iter().filter(|name| today != Some(*name)) {
            self.close(name);
        }
    }

    fn close(&mut self, name: Name) {
        let Some(db) = self.open.remove(&name) else { return };
        // A damaged one may panic, or wait for ever. Then it can't be opened again.
        if let Ok(Err(_)) = limited(self.patience, move || drop(db)) {
            self.give_up(name);
        }
    }

    /// Removes a day that has failed.
    fn give_up(&mut self, name: Name) {
        // Dropping it could wait for its own threads for ever.
        forget(self.open.remove(&name));
        self.failed.push(name);
        self.gap |= self.today == Some(name);
        self.today = self.today.filter(|today| *today != name);
        // Else the next change of day removes it.
        let _ = RealDisk.remove_dir_all(&self.path(name));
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
        let (path, is_today) = (self.path(name), self.today == Some(name));
        let db = self.open.get(&name).cloned();
        let called = limited(self.patience, move || {
            let db = match db {
                Some(db) => db,
                None => open_at(&path, is_today)?,
            };
            // Dropping one that panics could wait for its own threads for ever.
            let db = ManuallyDrop::new(db);
            let answer = call(&db);
            Ok::<_, sled::Error>((ManuallyDrop::into_inner(db), answer))
        })?;
        let error = match called {
            Ok(Ok((db, answer))) => {
                self.open.insert(name, db);
                match answer {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                }
            }
            Ok(Err(error)) => error,
            Err(why) => {
                self.give_up(name);
                return Err(io::Error::other(why));
            }
        };
        if is_damage(&error) {
            self.give_up(name);
        } else {
            // sled refuses all writes after one that failed.
            self.close(name);
        }
        Err(error.into())
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.today = None;
        self.close_old();
    }
}

/// The name of a day in an entry.
fn written(name: Name) -> Vec<u8> {
    let (day, attempt) = name;
    [&day.to_be_bytes()[..], &attempt.to_be_bytes()].concat()
}

/// Does this on a thread of its own, which is left alone if it takes too long. Then, or if it
/// panics, the inner result is an error. The outer one is an error if no thread can be started.
fn limited<T: Send + 'static>(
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

/// The entries whose keys begin with one of `prefixes`.
fn entries(db: &sled::Db, prefixes: &[Vec<u8>]) -> sled::Result<Vec<Entry>> {
    let found = prefixes.iter().flat_map(|prefix| db.scan_prefix(prefix));
    found.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

fn open_at(path: &Path, is_today: bool) -> sled::Result<sled::Db> {
    // Days that are only read have nothing to write: sled would sync their files all the same.
    let (cache_bytes, flush_every_ms) =
        if is_today { (CACHE_BYTES, Some(FLUSH_EVERY_MS)) } else { (OLD_CACHE_BYTES, None) };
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

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the tests damage files themselves")]
mod tests {
    use std::fs;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tempfile::TempDir;

    use super::*;

    const NOON: UnixMs = UnixMs(20_000 * DAY.0 + DAY.0 / 2);

    fn opened(dir: &TempDir, days: u64) -> History {
        History::new(dir.path().to_owned(), days, Box::new(|| 0))
    }

    fn later(days: u64) -> UnixMs {
        UnixMs(NOON.0 + days * DAY.0)
    }

    fn put(history: &mut History, at: UnixMs, key: &[u8], value: &[u8]) -> io::Result<()> {
        history.put(at, vec![(key.to_vec(), value.to_vec())], Vec::new())
    }

    /// The values under this prefix, those of the newest day first, and since when the history is
    /// complete.
    fn found(history: &mut History, prefix: &[u8]) -> (Vec<Vec<u8>>, Option<UnixMs>) {
        let mut found = Vec::new();
        let since = history.find(&[prefix.to_vec()], |entries| {
            found.extend(entries.into_iter().map(|(_, value)| value));
            true
        });
        (found, since)
    }

    #[test]
    fn only_the_owner_reads_it() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 2);
        put(&mut history, NOON, b"a", b"alice").expect("it is written");
        let day = dir.path().join("20000-0");
        let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode();
        assert_eq!(mode(&day) & 0o777, 0o700);
        for file in fs::read_dir(&day).expect("a day").map(|file| file.expect("a file").path()) {
            assert_eq!(mode(&file) & 0o077, 0, "{}", file.display());
        }
    }

    #[test]
    fn the_oldest_day_goes_whole() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 2);
        for day in 0..4_u8 {
            let at = later(day.into());
            put(&mut history, at, &[b'a', day], &[day]).expect("it is written");
            put(&mut history, at, b"b", b"another").expect("it is written");
        }
        assert_eq!(found(&mut history, b"a"), (vec![vec![3], vec![2]], Some(later(2))));
        assert_eq!(history.names().expect("names"), [(20_002, 0), (20_003, 0)]);
        let newer = |(_, value): &Entry| (value == &[2]).then(|| b"changed".to_vec());
        history.rewrite(&[b"a".to_vec()], newer).expect("it is changed");
        drop(history);
        let mut history = opened(&dir, 2);
        assert_eq!(found(&mut history, b"a").0, [vec![3], b"changed".to_vec()]);
        history.clear().expect("all is removed");
        assert_eq!(found(&mut history, b"a"), (Vec::new(), None));
        put(&mut history, later(3), b"a", b"new").expect("it is written");
        assert_eq!(found(&mut history, b"a"), (vec![b"new".to_vec()], Some(later(3))));
    }

    #[test]
    fn the_oldest_days_go_while_the_node_lacks_space() {
        let dir = tempfile::tempdir().expect("a directory");
        let lacking = Arc::new(AtomicU64::new(0));
        let asked = Arc::clone(&lacking);
        let lacks = Box::new(move || asked.load(Ordering::Relaxed));
        let mut history = History::new(dir.path().to_owned(), 4, lacks);
        for day in 0..4_u8 {
            put(&mut history, later(day.into()), &[b'a', day], &[day]).expect("it is written");
        }
        lacking.store(1, Ordering::Relaxed);
        let look = later(3).plus(PAUSE);
        put(&mut history, look, b"b", b"b").expect("one day is enough");
        assert_eq!(history.names().expect("names"), [(20_001, 0), (20_002, 0), (20_003, 0)]);
        lacking.store(u64::MAX, Ordering::Relaxed);
        let look = look.plus(PAUSE);
        let refused = put(&mut history, look, b"c", b"c").expect_err("there is no room");
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert_eq!(found(&mut history, b"a"), (vec![vec![3]], Some(later(3))), "today stays");
        lacking.store(0, Ordering::Relaxed);
        put(&mut history, look.plus(PAUSE), b"c", b"c").expect("there is room again");
        assert_eq!(found(&mut history, b"a"), (vec![vec![3]], Some(look.plus(PAUSE))));
    }

    #[test]
    fn a_day_stays_if_only_the_system_lacks_something() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 3);
        put(&mut history, NOON, b"a0", b"0").expect("it is written");
        put(&mut history, later(1), b"a1", b"1").expect("it is written");
        for day in [(20_000, 0), (20_001, 0)] {
            // Too many open files.
            let lacks =
                |_: &sled::Db| Err::<(), sled::Error>(io::Error::from_raw_os_error(24).into());
            let error = history.with(day, lacks).expect_err("it fails");
            assert_eq!(error.raw_os_error(), Some(24));
        }
        assert_eq!(found(&mut history, b"a"), (vec![b"1".to_vec(), b"0".to_vec()], Some(NOON)));
        put(&mut history, later(1), b"a2", b"2").expect("it is written");
        assert_eq!(found(&mut history, b"a2").0, [b"2"]);
    }

    #[test]
    fn one_pass_changes_the_entries_of_many_prefixes() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 2);
        let all: Vec<_> = (0..=u8::MAX).map(|nth| vec![0, nth]).collect();
        for day in 0..2 {
            let entries = all.iter().map(|key| (key.clone(), b"old".to_vec())).collect();
            history.put(later(day), entries, Vec::new()).expect("it is written");
        }
        let prefixes: Vec<_> = (0..200_u8).map(|nth| vec![0, nth]).collect();
        history.rewrite(&prefixes, |_| Some(b"new".to_vec())).expect("all are changed");
        assert_eq!(history.open.len(), 1, "only today stays open");
        assert_eq!(found(&mut history, &[0, 199]).0, [b"new", b"new"]);
        assert_eq!(found(&mut history, &[0, 200]).0, [b"old", b"old"]);
    }

    #[test]
    fn a_question_may_span_a_hundred_days() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 366);
        for day in 0..100_u8 {
            put(&mut history, later(day.into()), &[b'a', day], &[day]).expect("it is written");
        }
        drop(history);
        let mut history = opened(&dir, 366);
        let (values, since) = found(&mut history, b"a");
        assert!(values.iter().map(|value| value[0]).eq((0..100).rev()), "{values:?}");
        assert_eq!(since, Some(NOON));
    }

    #[test]
    fn a_day_that_does_not_answer_is_begun_anew() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = opened(&dir, 3);
        put(&mut history, NOON, b"a0", b"0").expect("it is written");
        put(&mut history, later(1), b"a1", b"1").expect("it is written");
        let today = history.today.expect("a day");
        history.patience = Duration::from_millis(50);
        let (held, release) = sync_channel::<()>(0);
        let hung = history.with(today, move |_| Ok(release.recv().is_ok()));
        assert_eq!(hung.expect_err("it hangs").to_string(), "sled did not answer");
        history.patience = PATIENCE;
        assert_eq!(found(&mut history, b"a").0, [b"0"], "the other day answers");
        let again = later(1).plus(PAUSE);
        put(&mut history, again, b"a2", b"2").expect("it is written");
        assert_eq!(history.names().expect("names"), [(20_000, 0), (20_001, 1)]);
        assert_eq!(found(&mut history, b"a"), (vec![b"2".to_vec(), b"0".to_vec()], Some(again)));
        drop(held);
        put(&mut history, later(2), b"a3", b"3").expect("it is written");
        let fails = |_: &sled::Db| Err::<(), _>(sled::Error::Unsupported("a test".into()));
        history.with((20_001, 1), fails).expect_err("it fails");
        let (values, since) = found(&mut history, b"a");
        assert_eq!((values, since), (vec![b"3".to_vec(), b"0".to_vec()], Some(later(2))));
    }

    /// A crash may interrupt the change from one day to the next at any step.
    #[test]
    fn a_crash_at_any_step_of_the_change_harms_no_other_day() {
        for step in 0..3 {
            let dir = tempfile::tempdir().expect("a directory");
            let mut history = opened(&dir, 2);
            put(&mut history, NOON, b"a0", b"0").expect("it is written");
            put(&mut history, later(1), b"a1", b"1").expect("it is written");
            drop(history);
            let oldest = dir.path().join("20000-0");
            match step {
                0 => fs::remove_file(oldest.join("db")).expect("a part of the oldest goes"),
                1 => fs::remove_dir_all(oldest).expect("the oldest goes"),
                _ => fs::create_dir(dir.path().join("20002-0")).expect("the new one begins"),
            }
            let mut history = opened(&dir, 2);
            put(&mut history, later(2), b"a2", b"2").expect("it is written");
            assert_eq!(found(&mut history, b"a").0, [b"2", b"1"], "step {step}");
            assert_eq!(history.names().expect("names"), [(20_001, 0), (20_002, 0)]);
        }
    }

    #[test]
    fn a_damaged_day_is_begun_anew() {
        for flip in 0..60 {
            let dir = tempfile::tempdir().expect("a directory");
            let mut history = opened(&dir, 2);
            let entries = (0..200_u8).map(|nth| (vec![b'a', nth], vec![nth; 200])).collect();
            history.put(NOON, entries, Vec::new()).expect("it is written");
            drop(history);
            let file = dir.path().join("20000-0/db");
            let mut bytes = fs::read(&file).expect("it is read");
            let written = bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
            bytes[written * flip / 60] ^= 1 << (flip % 8);
            fs::write(&file, bytes).expect("it is damaged");
            let mut history = opened(&dir, 2);
            // This may be the call that fails.
            let _ = put(&mut history, NOON, b"a", b"first");
            let _ = found(&mut history, b"a");
            let again = NOON.plus(PAUSE);
            put(&mut history, again, b"x", b"second")
                .or_else(|_| put(&mut history, again.plus(PAUSE), b"x", b"second"))
                .expect("it is written");
            assert_eq!(found(&mut history, b"x").0.len(), 1, "flip {flip}");
        }
    }
}
