//! Tests of the history's retention, failure handling and compaction.

#![allow(clippy::disallowed_methods, reason = "the tests damage files themselves")]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;

use tempfile::TempDir;

use super::*;

const NOON: UnixMs = UnixMs(20_000 * DAY.0 + DAY.0 / 2);

fn open_history(dir: &TempDir, days: u64) -> HistoryStore {
    HistoryStore::new(dir.path().to_owned(), days, Box::new(|| 0))
}

fn days_later(days: u64) -> UnixMs {
    UnixMs(NOON.0 + days * DAY.0)
}

fn put(history: &mut HistoryStore, at: UnixMs, key: &[u8], value: &[u8]) -> io::Result<()> {
    history.put(at, vec![(key.to_vec(), value.to_vec())], Vec::new())
}

/// Returns the values whose keys start with `prefix`, newest day first. Also returns the time since
/// which the history has lost no entries.
fn find_values(history: &mut HistoryStore, prefix: &[u8]) -> (Vec<Vec<u8>>, Option<UnixMs>) {
    let mut values = Vec::new();
    let since = history.find(&[prefix.to_vec()], |entries| {
        values.extend(entries.into_iter().map(|(_, value)| value));
        true
    });
    (values, since)
}

#[test]
fn files_are_readable_only_by_their_owner() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 2);
    put(&mut history, NOON, b"a", b"alice").expect("put succeeds");

    let day_path = dir.path().join("20000-0");
    let mode = |path: &Path| fs::metadata(path).expect("file metadata").permissions().mode();
    assert_eq!(mode(&day_path) & 0o777, 0o700);
    for file in fs::read_dir(&day_path).expect("a day").map(|file| file.expect("a file").path()) {
        assert_eq!(mode(&file) & 0o077, 0, "{}", file.display());
    }
}

#[test]
fn small_database_has_its_entries_on_disk_when_put_returns() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 2);
    put(&mut history, NOON, b"a", b"alice").expect("put succeeds");

    // A copy of the open database is what a killed process leaves.
    let copy = tempfile::tempdir().expect("a directory");
    fs::create_dir(copy.path().join("20000-0")).expect("the day is created");
    for name in ["20000-0/conf", "20000-0/db"] {
        fs::copy(dir.path().join(name), copy.path().join(name)).expect("the file is copied");
    }
    let recovered = find_values(&mut open_history(&copy, 2), b"a");
    assert_eq!(recovered, (vec![b"alice".to_vec()], Some(NOON)));
}

#[test]
fn only_a_large_database_runs_sleds_timer_and_starting_it_loses_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 2);
    let has_timer =
        |history: &HistoryStore| history.open_databases.values().any(|db| db.is_write_heavy);
    put(&mut history, NOON, b"b", b"bob").expect("put succeeds");
    assert!(!has_timer(&history));

    for batch in 0..20_u8 {
        let entries = (0..250).map(|index| (vec![b'a', batch, index], vec![index; 1000])).collect();
        history.put(NOON, entries, Vec::new()).expect("put succeeds");
    }
    let (values, since) = find_values(&mut history, b"a");
    assert_eq!((values.len(), since), (5000, Some(NOON)));
    assert!(has_timer(&history));
}

#[test]
fn history_databases_are_removed_after_their_retention_period() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 2);
    for day in 0..4_u8 {
        let at = days_later(day.into());
        put(&mut history, at, &[b'a', day], &[day]).expect("put succeeds");
        put(&mut history, at, b"b", b"another").expect("put succeeds");
    }

    assert_eq!(find_values(&mut history, b"a"), (vec![vec![3], vec![2]], Some(days_later(2))));
    assert_eq!(history.list_days().expect("the days"), [(20_002, 0), (20_003, 0)]);

    // A rewritten value survives a restart.
    let change_value = |(_, value): &Entry| (value == &[2]).then(|| b"changed".to_vec());
    history.rewrite(&[b"a".to_vec()], change_value).expect("rewrite succeeds");
    drop(history);
    let mut history = open_history(&dir, 2);
    assert_eq!(find_values(&mut history, b"a").0, [vec![3], b"changed".to_vec()]);

    // After `clear`, the history reports that it is complete only from the time of the next write.
    history.clear().expect("clear succeeds");
    assert_eq!(find_values(&mut history, b"a"), (Vec::new(), None));
    put(&mut history, days_later(3), b"a", b"new").expect("put succeeds");
    assert_eq!(find_values(&mut history, b"a"), (vec![b"new".to_vec()], Some(days_later(3))));
}

#[test]
fn oldest_days_are_removed_when_disk_space_is_low() {
    let dir = tempfile::tempdir().expect("a directory");
    let missing_disk_bytes = Arc::new(AtomicU64::new(0));
    let shared_shortage = Arc::clone(&missing_disk_bytes);
    let bytes_to_free = Box::new(move || shared_shortage.load(Ordering::Relaxed));
    let mut history = HistoryStore::new(dir.path().to_owned(), 4, bytes_to_free);
    for day in 0..4_u8 {
        put(&mut history, days_later(day.into()), &[b'a', day], &[day]).expect("put succeeds");
    }

    // If only a little disk space is needed, the history removes only its oldest day.
    missing_disk_bytes.store(1, Ordering::Relaxed);
    let maintenance_at = days_later(3).plus(MAINTENANCE_INTERVAL);
    put(&mut history, maintenance_at, b"b", b"b").expect("removing one day frees enough space");
    assert_eq!(history.list_days().expect("the days"), [(20_001, 0), (20_002, 0), (20_003, 0)]);

    // If the history can't free enough disk space, it removes all days before today, and the write
    // fails.
    missing_disk_bytes.store(u64::MAX, Ordering::Relaxed);
    let maintenance_at = maintenance_at.plus(MAINTENANCE_INTERVAL);
    let error = put(&mut history, maintenance_at, b"c", b"c").expect_err("the disk is full");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(
        find_values(&mut history, b"a"),
        (vec![vec![3]], Some(days_later(3))),
        "the current day is never removed"
    );

    // Writes succeed again after the backoff. Entries were lost in the meantime, so the history
    // reports that it is complete only from this write on.
    missing_disk_bytes.store(0, Ordering::Relaxed);
    put(&mut history, maintenance_at.plus(MAINTENANCE_INTERVAL), b"c", b"c")
        .expect("the disk has free space again");
    assert_eq!(
        find_values(&mut history, b"a"),
        (vec![vec![3]], Some(maintenance_at.plus(MAINTENANCE_INTERVAL)))
    );
}

#[test]
fn transient_os_error_does_not_delete_a_history_database() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 3);
    put(&mut history, NOON, b"a0", b"0").expect("put succeeds");
    put(&mut history, days_later(1), b"a1", b"1").expect("put succeeds");

    for day in [(20_000, 0), (20_001, 0)] {
        // Error 24 is `EMFILE`: too many open files.
        let out_of_files =
            |_: &sled::Db| Err::<(), sled::Error>(io::Error::from_raw_os_error(24).into());
        let error = history.with_database(day, out_of_files).expect_err("the injected error");
        assert_eq!(error.raw_os_error(), Some(24));
    }

    assert_eq!(find_values(&mut history, b"a"), (vec![b"1".to_vec(), b"0".to_vec()], Some(NOON)));
    put(&mut history, days_later(1), b"a2", b"2").expect("put succeeds");
    assert_eq!(find_values(&mut history, b"a2").0, [b"2"]);
}

#[test]
fn history_rewrite_covers_all_key_prefixes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 2);
    let keys: Vec<_> = (0..=u8::MAX).map(|index| vec![0, index]).collect();
    for day in 0..2 {
        let entries = keys.iter().map(|key| (key.clone(), b"old".to_vec())).collect();
        history.put(days_later(day), entries, Vec::new()).expect("put succeeds");
    }

    let prefixes: Vec<_> = (0..200_u8).map(|index| vec![0, index]).collect();
    history.rewrite(&prefixes, |_| Some(b"new".to_vec())).expect("rewrite succeeds");
    assert_eq!(history.open_databases.len(), 1, "only today stays open");
    assert_eq!(find_values(&mut history, &[0, 199]).0, [b"new", b"new"]);
    assert_eq!(find_values(&mut history, &[0, 200]).0, [b"old", b"old"]);
}

#[test]
fn query_can_span_a_hundred_days() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 366);
    for day in 0..100_u8 {
        put(&mut history, days_later(day.into()), &[b'a', day], &[day]).expect("put succeeds");
    }
    drop(history);
    let mut history = open_history(&dir, 366);

    let (values, since) = find_values(&mut history, b"a");
    assert!(values.iter().map(|value| value[0]).eq((0..100).rev()), "{values:?}");
    assert_eq!(since, Some(NOON));
}

#[test]
fn database_that_times_out_is_recreated() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = open_history(&dir, 3);
    put(&mut history, NOON, b"a0", b"0").expect("put succeeds");
    put(&mut history, days_later(1), b"a1", b"1").expect("put succeeds");

    // Block a call on the current day's database until it times out.
    let today = history.today.expect("a day");
    history.timeout = Duration::from_millis(50);
    let (unblock, unblock_receiver) = sync_channel::<()>(0);
    let result = history.with_database(today, move |_| Ok(unblock_receiver.recv().is_ok()));
    assert_eq!(result.expect_err("a timeout").to_string(), "sled timed out");
    history.timeout = DATABASE_TIMEOUT;
    assert_eq!(find_values(&mut history, b"a").0, [b"0"], "the previous day is still readable");

    // The next write creates a new database for the same day, whose directory name ends in `-1`.
    let retry_at = days_later(1).plus(MAINTENANCE_INTERVAL);
    put(&mut history, retry_at, b"a2", b"2").expect("put succeeds");
    assert_eq!(history.list_days().expect("the days"), [(20_000, 0), (20_001, 1)]);
    assert_eq!(
        find_values(&mut history, b"a"),
        (vec![b"2".to_vec(), b"0".to_vec()], Some(retry_at))
    );
    drop(unblock);

    // If the database of a day in the middle is lost, the history reports that it is complete only
    // from the following day on.
    put(&mut history, days_later(2), b"a3", b"3").expect("put succeeds");
    let failing_call = |_: &sled::Db| Err::<(), _>(sled::Error::Unsupported("a test".into()));
    history.with_database((20_001, 1), failing_call).expect_err("the injected error");
    let (values, since) = find_values(&mut history, b"a");
    assert_eq!((values, since), (vec![b"3".to_vec(), b"0".to_vec()], Some(days_later(2))));
}

/// A crash may happen at any step while the history switches to a new day's database.
#[test]
fn crash_while_starting_a_new_days_database_leaves_other_days_intact() {
    for step in 0..3 {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = open_history(&dir, 2);
        put(&mut history, NOON, b"a0", b"0").expect("put succeeds");
        put(&mut history, days_later(1), b"a1", b"1").expect("put succeeds");
        drop(history);

        // Create the files that a crash at this step would leave.
        let oldest = dir.path().join("20000-0");
        match step {
            0 => fs::remove_file(oldest.join("db")).expect("the oldest day's file is removed"),
            1 => fs::remove_dir_all(oldest).expect("the oldest day is removed"),
            _ => fs::create_dir(dir.path().join("20002-0")).expect("the new day is created"),
        }

        let mut history = open_history(&dir, 2);
        put(&mut history, days_later(2), b"a2", b"2").expect("put succeeds");
        assert_eq!(find_values(&mut history, b"a").0, [b"2", b"1"], "step {step}");
        assert_eq!(history.list_days().expect("the days"), [(20_001, 0), (20_002, 0)]);
    }
}

#[test]
fn corrupt_database_is_recreated() {
    for flip in 0..60 {
        let dir = tempfile::tempdir().expect("a directory");
        let mut history = open_history(&dir, 2);
        let entries = (0..200_u8).map(|index| (vec![b'a', index], vec![index; 200])).collect();
        history.put(NOON, entries, Vec::new()).expect("put succeeds");
        drop(history);

        // Flip one bit, at one of 60 offsets that are spread over the used part of the file.
        let file = dir.path().join("20000-0/db");
        let mut bytes = fs::read(&file).expect("a readable file");
        let last_used_offset =
            bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
        bytes[last_used_offset * flip / 60] ^= 1 << (flip % 8);
        fs::write(&file, bytes).expect("the corrupt file is written");

        let mut history = open_history(&dir, 2);
        // The corruption may surface in these calls, so ignore their results.
        let _ = put(&mut history, NOON, b"a", b"first");
        let _ = find_values(&mut history, b"a");

        let retry_at = NOON.plus(MAINTENANCE_INTERVAL);
        put(&mut history, retry_at, b"x", b"second")
            .or_else(|_| put(&mut history, retry_at.plus(MAINTENANCE_INTERVAL), b"x", b"second"))
            .expect("put succeeds");
        assert_eq!(find_values(&mut history, b"x").0.len(), 1, "flip {flip}");
    }
}

/// Whether any file below `dir` contains this text.
fn files_contain(dir: &Path, text: &[u8]) -> bool {
    fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("a file").path()).any(|path| {
        if path.is_dir() {
            files_contain(&path, text)
        } else {
            memchr::memmem::find(&fs::read(path).expect("a readable file"), text).is_some()
        }
    })
}

fn erase(history: &mut HistoryStore, prefix: &[u8]) {
    history.rewrite(&[prefix.to_vec()], |_| Some(Vec::new())).expect("rewrite succeeds");
}

fn compact(history: &mut HistoryStore) {
    history.plan_compaction(false).expect("planning succeeds");
    while history.compact(Some).expect("a batch is copied") {}
}

/// Builds a history of two days, each larger than one compaction batch. Alice's entry is in the
/// first day, and has been erased.
fn history_with_erasure(dir: &TempDir) -> HistoryStore {
    let mut history = open_history(dir, 3);
    for day in 0..2 {
        let unrelated_entries =
            (0..1_500_u16).map(|index| ([b"o", &index.to_be_bytes()[..]].concat(), vec![1]));
        history
            .put(days_later(day), unrelated_entries.collect(), Vec::new())
            .expect("put succeeds");
        let (key, value) = [(b"a", b"of-alice"), (b"c", b"of-carol")][day as usize];
        put(&mut history, days_later(day), key, value).expect("put succeeds");
    }

    erase(&mut history, b"a");
    assert!(files_contain(dir.path(), b"of-alice"), "the value is on disk until compaction");
    history
}

#[test]
fn compaction_removes_overwritten_values_and_skips_databases_that_have_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = history_with_erasure(&dir);

    // Only the day in which a value was erased is queued for compaction.
    history.plan_compaction(false).expect("planning succeeds");
    assert_eq!(history.compaction_queue, [(20_000, 0)]);

    compact(&mut history);
    assert!(!files_contain(dir.path(), b"of-alice"));
    let (others, since) = find_values(&mut history, b"o");
    assert_eq!((others.len(), since), (3_000, Some(NOON)));

    // A compacted day is not queued again.
    history.plan_compaction(false).expect("planning succeeds");
    assert!(history.compaction_queue.is_empty());
}

#[test]
fn writes_and_erasures_during_a_compaction_are_not_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = history_with_erasure(&dir);

    // Start to compact the databases of all days. Pause once the first batch of today's entries has
    // been copied.
    history.plan_compaction(true).expect("planning succeeds");
    while history.compaction_queue.len() > 1 || history.compaction_copy.is_none() {
        assert!(history.compact(Some).expect("a batch is copied"));
    }

    // Change keys in the range that the compaction has already copied.
    put(&mut history, days_later(1), b"d", b"behind the cursor").expect("put succeeds");
    erase(&mut history, b"c");

    while history.compact(Some).expect("a batch is copied") {}
    assert_eq!(find_values(&mut history, b"d").0.len(), 1);
    assert!(!find_values(&mut history, b"c").0.contains(&b"of-carol".to_vec()));

    // The first compaction had already copied the value when it was erased. So a second compaction
    // is needed to remove it from the files.
    compact(&mut history);
    assert!(!files_contain(dir.path(), b"of-carol"));
}

#[test]
fn interrupted_compaction_keeps_live_entries_and_purges_erased_ones() {
    for step in 0..4 {
        let dir = tempfile::tempdir().expect("a directory");
        let compacted_dir = tempfile::tempdir().expect("a directory");
        drop(history_with_erasure(&dir));
        compact(&mut history_with_erasure(&compacted_dir));

        // Create the files that a crash after `step` steps of a compaction would leave. Take the
        // compacted database from `compacted_dir`.
        let [day, new, old] =
            ["", ".new", ".old"].map(|suffix| dir.path().join(format!("20000-0{suffix}")));
        let renames = [
            (compacted_dir.path().join("20000-0"), &new),
            (day.clone(), &old),
            (new.clone(), &day),
        ];
        for (from, to) in &renames[..step] {
            fs::rename(from, to).expect("rename succeeds");
        }

        let mut history = open_history(&dir, 3);
        history.recover().expect("recovery succeeds");
        compact(&mut history);
        assert!(!files_contain(dir.path(), b"of-alice"), "step {step}");
        assert_eq!(find_values(&mut history, b"o").0.len(), 3_000, "step {step}");
    }
}

#[test]
fn history_database_is_deleted_if_the_disk_is_too_full_to_compact_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = history_with_erasure(&dir);
    history.bytes_to_free = Box::new(|| 1);
    history.plan_compaction(false).expect("planning succeeds");
    assert_eq!(history.compact(Some).expect_err("disk full").kind(), io::ErrorKind::StorageFull);
    assert!(!files_contain(dir.path(), b"of-alice"));
    assert_eq!(find_values(&mut history, b"c").0, [b"of-carol"]);
}
