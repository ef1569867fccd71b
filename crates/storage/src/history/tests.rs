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

fn opened(dir: &TempDir, days: u64) -> History {
    History::new(dir.path().to_owned(), days, Box::new(|| 0))
}

fn later(days: u64) -> UnixMs {
    UnixMs(NOON.0 + days * DAY.0)
}

fn put(history: &mut History, at: UnixMs, key: &[u8], value: &[u8]) -> io::Result<()> {
    history.put(at, vec![(key.to_vec(), value.to_vec())], Vec::new())
}

/// Returns the values under `prefix`, newest day first, and the time since which the history is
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
        let lacks = |_: &sled::Db| Err::<(), sled::Error>(io::Error::from_raw_os_error(24).into());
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

/// A crash may interrupt the rollover to a new day at any step.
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
        // The corruption may surface in these calls, so ignore their results.
        let _ = put(&mut history, NOON, b"a", b"first");
        let _ = found(&mut history, b"a");
        let again = NOON.plus(PAUSE);
        put(&mut history, again, b"x", b"second")
            .or_else(|_| put(&mut history, again.plus(PAUSE), b"x", b"second"))
            .expect("it is written");
        assert_eq!(found(&mut history, b"x").0.len(), 1, "flip {flip}");
    }
}

/// Whether any file below `dir` contains this text.
fn holds(dir: &Path, text: &[u8]) -> bool {
    fs::read_dir(dir).expect("a directory").map(|it| it.expect("a file").path()).any(|path| {
        if path.is_dir() {
            holds(&path, text)
        } else {
            memchr::memmem::find(&fs::read(path).expect("it is read"), text).is_some()
        }
    })
}

fn erase(history: &mut History, prefix: &[u8]) {
    history.rewrite(&[prefix.to_vec()], |_| Some(Vec::new())).expect("it is changed");
}

fn compact(history: &mut History) {
    history.plan_compaction(false).expect("it is planned");
    while history.compact(Some).expect("a step") {}
}

/// Builds a history of two days, each larger than one compaction batch. Alice's entry is in the
/// first day, and has been erased.
fn erased(dir: &TempDir) -> History {
    let mut history = opened(dir, 3);
    for day in 0..2 {
        let others = (0..1_500_u16).map(|nth| ([b"o", &nth.to_be_bytes()[..]].concat(), vec![1]));
        history.put(later(day), others.collect(), Vec::new()).expect("it is written");
        let (key, value) = [(b"a", b"of-alice"), (b"c", b"of-carol")][day as usize];
        put(&mut history, later(day), key, value).expect("it is written");
    }
    erase(&mut history, b"a");
    assert!(holds(dir.path(), b"of-alice"), "sled only appends");
    history
}

#[test]
fn only_days_with_replaced_values_are_copied_and_the_values_leave_the_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = erased(&dir);
    history.plan_compaction(false).expect("it is planned");
    assert_eq!(history.planned, [(20_000, 0)]);
    compact(&mut history);
    assert!(!holds(dir.path(), b"of-alice"));
    let (others, since) = found(&mut history, b"o");
    assert_eq!((others.len(), since), (3_000, Some(NOON)));
    history.plan_compaction(false).expect("it is planned");
    assert!(history.planned.is_empty());
}

#[test]
fn writes_and_erasures_during_a_copy_are_not_lost() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = erased(&dir);
    history.plan_compaction(true).expect("it is planned");
    while history.planned.len() > 1 || history.copy.is_none() {
        assert!(history.compact(Some).expect("a step"));
    }
    put(&mut history, later(1), b"d", b"behind the copy's place").expect("it is written");
    erase(&mut history, b"c");
    while history.compact(Some).expect("a step") {}
    assert_eq!(found(&mut history, b"d").0.len(), 1);
    assert!(!found(&mut history, b"c").0.contains(&b"of-carol".to_vec()));
    compact(&mut history);
    assert!(!holds(dir.path(), b"of-carol"));
}

#[test]
fn a_crash_at_any_step_of_a_compaction_loses_nothing_and_keeps_nothing() {
    for step in 0..4 {
        let dir = tempfile::tempdir().expect("one");
        let done = tempfile::tempdir().expect("one");
        drop(erased(&dir));
        compact(&mut erased(&done));
        let [day, new, old] =
            ["", ".new", ".old"].map(|it| dir.path().join(format!("20000-0{it}")));
        let renames =
            [(done.path().join("20000-0"), &new), (day.clone(), &old), (new.clone(), &day)];
        for (from, to) in &renames[..step] {
            fs::rename(from, to).expect("it is renamed");
        }
        let mut history = opened(&dir, 3);
        history.recover().expect("it is repaired");
        compact(&mut history);
        assert!(!holds(dir.path(), b"of-alice"), "step {step}");
        assert_eq!(found(&mut history, b"o").0.len(), 3_000, "step {step}");
    }
}

#[test]
fn a_day_is_removed_if_its_copy_has_no_room() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut history = erased(&dir);
    history.lacking = Box::new(|| 1);
    history.plan_compaction(false).expect("it is planned");
    assert_eq!(history.compact(Some).expect_err("no room").kind(), io::ErrorKind::StorageFull);
    assert!(!holds(dir.path(), b"of-alice"));
    assert_eq!(found(&mut history, b"c").0, [b"of-carol"]);
}
