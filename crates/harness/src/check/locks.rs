//! Checks locks: there is one holder at a time, later holders have larger fences, and guarded
//! records reject writes with old fences.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::ids::{Fence, LockName};

use super::{CheckReport, Rule};
use crate::history::{Guarded, GuardedWrite, History, Hold};

/// Checks that the holds of each lock, ordered by fence, never overlap.
pub(super) fn check(history: &History, report: &mut CheckReport) {
    let mut locks: BTreeMap<&LockName, BTreeMap<Fence, &Hold>> = BTreeMap::new();
    for hold in &history.holds {
        if let Some(other) = locks.entry(&hold.lock).or_default().insert(hold.fence, hold) {
            let detail = format!("{}: fence {} was granted twice", hold.lock, hold.fence.0);
            report.add(Rule::LockOverlap, detail, &[other, hold]);
        }
    }
    for (lock, holds) in &locks {
        let used = || holds.values().filter_map(|hold| Some((hold, hold.held?)));
        for ((earlier, first), (later, second)) in used().zip(used().skip(1)) {
            if second.invoked < first.returned {
                let one = earlier.fence.0;
                let two = later.fence.0;
                let detail = format!("{lock}: {two} was held while {one} was");
                report.add(Rule::LockOverlap, detail, &[earlier, later]);
            }
        }
    }
    check_guarded(history, report);
}

/// Checks that positions grow with a record's versions, and that fences never decrease. No write
/// may succeed with a fence after a larger one was granted, no matter which caller held that one.
fn check_guarded(history: &History, report: &mut CheckReport) {
    let mut fences: BTreeMap<&LockName, BTreeSet<u64>> = BTreeMap::new();
    for hold in &history.holds {
        fences.entry(&hold.lock).or_default().insert(hold.fence.0);
    }
    let mut records: BTreeMap<&LockName, BTreeMap<u64, (&GuardedWrite, Guarded)>> = BTreeMap::new();
    for write in &history.guarded {
        let lock = &write.lock;
        let Some(made) = write.made else { continue };
        fences.entry(lock).or_default().insert(write.fence.0);
        let versions = records.entry(lock).or_default();
        if let Some((other, _)) = versions.insert(made.version, (write, made)) {
            let detail = format!("{lock}: version {} was made twice", made.version);
            report.add(Rule::StaleWrite, detail, &[other, write]);
        }
    }
    for (lock, versions) in &records {
        for ((one, earlier), (two, later)) in versions.values().zip(versions.values().skip(1)) {
            if two.fence < one.fence || later.position <= earlier.position {
                let detail = format!("{lock}: {} was written over {}", two.fence.0, one.fence.0);
                report.add(Rule::StaleWrite, detail, &[one, two]);
            }
        }
        for (write, made) in versions.values() {
            let fence = write.fence.0;
            let at = made.position.0;
            let newer = fences[lock].range(fence + 1..at.max(fence + 1)).next();
            if at <= fence || newer.is_some() {
                let detail = format!("{lock}: {fence} wrote at {at}, after {newer:?}");
                report.add(Rule::StaleWrite, detail, &[write]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::Position;

    use super::*;
    use crate::history::{Call, Tick};

    fn overlaps(holds: &[(u64, u64, u64)]) -> usize {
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
    fn holds_follow_each_other_in_the_order_of_their_fences() {
        assert_eq!(overlaps(&[(3, 20, 30), (1, 0, 10), (2, 10, 19)]), 0);
        assert_eq!(overlaps(&[(1, 0, 10), (2, 9, 19)]), 1, "two at once");
        assert_eq!(overlaps(&[(2, 0, 10), (1, 20, 30)]), 1, "a later hold with a smaller fence");
        assert_eq!(overlaps(&[(1, 0, 10), (1, 20, 30)]), 1, "one fence twice");
    }

    /// The fence of a write and, if it succeeded, the resulting version and position.
    type Wrote = (u64, Option<(u64, u64)>);

    /// Counts violations in a history where the fences 10 and 20 were granted.
    fn stale_writes(writes: &[Wrote]) -> usize {
        let lock = LockName::new("upstream").unwrap();
        let call = Call::since(Tick::now());
        let hold = |fence| Hold { lock: lock.clone(), fence: Fence(fence), held: None };
        let guarded = writes.iter().map(|(fence, made)| GuardedWrite {
            lock: lock.clone(),
            fence: Fence(*fence),
            call,
            made: made.map(|(version, at)| Guarded { version, position: Position(at) }),
        });
        let guarded = guarded.collect();
        let history = History { holds: vec![hold(10), hold(20)], guarded, ..History::default() };
        let mut report = CheckReport::default();
        check(&history, &mut report);
        assert_eq!(report.count(Rule::StaleWrite), report.violations.len());
        report.violations.len()
    }

    #[test]
    fn what_a_lock_guards_takes_no_write_that_comes_late() {
        let first = (10, Some((1, 12)));
        assert_eq!(stale_writes(&[first, (20, Some((2, 22))), (10, None)]), 0);
        assert_eq!(stale_writes(&[first, (10, Some((2, 21)))]), 1, "20 was granted before");
        assert_eq!(stale_writes(&[(20, Some((1, 22))), (10, Some((2, 19)))]), 1, "over 20's");
        assert_eq!(stale_writes(&[first, (20, Some((1, 22)))]), 1, "one version twice");
        assert_eq!(stale_writes(&[(20, Some((1, 19)))]), 1, "before its own grant");
    }
}
