//! Checks locks: there is one holder at a time, later holders have larger fences, and guarded
//! records reject writes with old fences. A fence (fencing token) is the log position at which the
//! lock was granted.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::ids::{Fence, LockName};

use super::{CheckReport, Rule};
use crate::history::{GuardedVersion, GuardedWrite, History, Hold};

/// Checks that each fence was granted only once, and that each holder of a lock finished before the
/// holder with the next fence began. Then checks the writes that the locks guard.
pub(super) fn check(history: &History, report: &mut CheckReport) {
    let mut locks: BTreeMap<&LockName, BTreeMap<Fence, &Hold>> = BTreeMap::new();
    for hold in &history.holds {
        if let Some(other) = locks.entry(&hold.lock).or_default().insert(hold.fence, hold) {
            let detail = format!("{}: fence {} was granted twice", hold.lock, hold.fence.0);
            report.add(Rule::LockOverlap, detail, &[other, hold]);
        }
    }

    for (lock, holds) in &locks {
        // Compare each holder with the holder of the next fence. Here, `invoked` and `returned` are
        // the start and end of the time for which the lock was held.
        let held_intervals = || holds.values().filter_map(|hold| Some((hold, hold.held?)));
        for ((earlier, earlier_interval), (later, later_interval)) in
            held_intervals().zip(held_intervals().skip(1))
        {
            if later_interval.invoked < earlier_interval.returned {
                let earlier_fence = earlier.fence.0;
                let later_fence = later.fence.0;
                let detail = format!("{lock}: fences {earlier_fence} and {later_fence} overlap");
                report.add(Rule::LockOverlap, detail, &[earlier, later]);
            }
        }
    }

    check_guarded_writes(history, report);
}

/// Checks the writes to records that a lock guards. From one version of a record to the next, the
/// position must increase and the fence must not decrease. A write must also fail once a larger
/// fence has been granted to any caller.
fn check_guarded_writes(history: &History, report: &mut CheckReport) {
    let mut fences: BTreeMap<&LockName, BTreeSet<u64>> = BTreeMap::new();
    for hold in &history.holds {
        fences.entry(&hold.lock).or_default().insert(hold.fence.0);
    }

    // Group the successful writes by lock and record version. A successful write also proves that
    // its fence was granted, so add that fence to `fences`.
    let mut records: BTreeMap<&LockName, WritesByVersion<'_>> = BTreeMap::new();
    for write in &history.guarded {
        let lock = &write.lock;
        let Some(written_version) = write.written else { continue };
        fences.entry(lock).or_default().insert(write.fence.0);
        let versions = records.entry(lock).or_default();
        if let Some((other, _)) = versions.insert(written_version.version, (write, written_version))
        {
            let detail = format!("{lock}: version {} was written twice", written_version.version);
            report.add(Rule::StaleWrite, detail, &[other, write]);
        }
    }

    for (lock, versions) in &records {
        check_write_order(lock, versions, report);
        check_fences_are_current(lock, versions, &fences[lock], report);
    }
}

/// The successful writes to one guarded record, by the version that each has produced.
type WritesByVersion<'a> = BTreeMap<u64, (&'a GuardedWrite, GuardedVersion)>;

/// Checks that each version has a later position than its predecessor, and no smaller fence.
fn check_write_order(lock: &LockName, versions: &WritesByVersion<'_>, report: &mut CheckReport) {
    let consecutive_writes = versions.values().zip(versions.values().skip(1));
    for ((earlier_write, earlier), (later_write, later)) in consecutive_writes {
        if later_write.fence < earlier_write.fence || later.position <= earlier.position {
            let detail = format!(
                "{lock}: a write with fence {} overwrote one with fence {}",
                later_write.fence.0, earlier_write.fence.0
            );
            report.add(Rule::StaleWrite, detail, &[earlier_write, later_write]);
        }
    }
}

/// Checks that each write has used the newest of the `fences` that were granted before it.
fn check_fences_are_current(
    lock: &LockName,
    versions: &WritesByVersion<'_>,
    fences: &BTreeSet<u64>,
    report: &mut CheckReport,
) {
    // Fences are log positions, so they can be compared with the position of a write. If the lock
    // was granted at 10 and at 20, a write with fence 10 is only valid at 11 to 19.
    for (write, written) in versions.values() {
        let fence = write.fence.0;
        let position = written.position.0;

        // Search for a newer fence that was granted before the write. `max` prevents an
        // inverted range, which would panic, if the write's position is not above its fence.
        let newer_fence = fences.range(fence + 1..position.max(fence + 1)).next();
        if position <= fence || newer_fence.is_some() {
            let detail = format!("{lock}: {fence} wrote at {position}, after {newer_fence:?}");
            report.add(Rule::StaleWrite, detail, &[write]);
        }
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::Position;

    use super::*;
    use crate::history::{Call, Tick};

    /// Counts the violations among holds that are given as fence, start time and end time.
    fn count_overlaps(holds: &[(u64, u64, u64)]) -> usize {
        let lock = LockName::new("upstream").unwrap();
        let holds = holds.iter().map(|(fence, from, until)| Hold {
            lock: lock.clone(),
            fence: Fence(*fence),
            held: Some(Call { invoked: Tick(*from), returned: Tick(*until) }),
        });
        let history = History { holds: holds.collect(), ..History::default() };

        let mut report = CheckReport::default();
        check(&history, &mut report);
        assert_eq!(report.count(Rule::LockOverlap), report.violations.len());
        report.violations.len()
    }

    #[test]
    fn overlapping_or_misordered_lock_holds_are_violations() {
        assert_eq!(count_overlaps(&[(3, 20, 30), (1, 0, 10), (2, 10, 19)]), 0);
        assert_eq!(count_overlaps(&[(1, 0, 10), (2, 9, 19)]), 1, "two holders at once");
        assert_eq!(
            count_overlaps(&[(2, 0, 10), (1, 20, 30)]),
            1,
            "a later hold with a smaller fence"
        );
        assert_eq!(count_overlaps(&[(1, 0, 10), (1, 20, 30)]), 1, "a fence granted twice");
    }

    /// A write to a record that a lock protects: the fence that was sent and, if the write
    /// succeeded, the record's new version and the write's position.
    type WriteCase = (u64, Option<(u64, u64)>);

    /// Counts violations in a history where the fences 10 and 20 were granted.
    fn stale_writes(writes: &[WriteCase]) -> usize {
        let lock = LockName::new("upstream").unwrap();
        let call = Call::since(Tick::now());
        let hold_with_fence = |fence| Hold { lock: lock.clone(), fence: Fence(fence), held: None };
        let guarded = writes.iter().map(|(fence, written)| GuardedWrite {
            lock: lock.clone(),
            fence: Fence(*fence),
            call,
            written: written.map(|(version, position)| GuardedVersion {
                version,
                position: Position(position),
            }),
        });
        let guarded = guarded.collect();
        let history = History {
            holds: vec![hold_with_fence(10), hold_with_fence(20)],
            guarded,
            ..History::default()
        };

        let mut report = CheckReport::default();
        check(&history, &mut report);
        assert_eq!(report.count(Rule::StaleWrite), report.violations.len());
        report.violations.len()
    }

    #[test]
    fn guarded_write_with_stale_fence_is_a_violation() {
        let first_write = (10, Some((1, 12)));
        assert_eq!(stale_writes(&[first_write, (20, Some((2, 22))), (10, None)]), 0);
        assert_eq!(
            stale_writes(&[first_write, (10, Some((2, 21)))]),
            1,
            "written after fence 20 was granted"
        );
        assert_eq!(
            stale_writes(&[(20, Some((1, 22))), (10, Some((2, 19)))]),
            1,
            "overwrites a newer fence"
        );
        assert_eq!(stale_writes(&[first_write, (20, Some((1, 22)))]), 1, "a version written twice");
        assert_eq!(stale_writes(&[(20, Some((1, 19)))]), 1, "written before its fence was granted");
    }
}
