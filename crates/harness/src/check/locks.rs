//! Checks locks: there is one holder at a time, later holders have larger fences, and guarded
//! records reject writes with old fences.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::ids::{Fence, LockName};

use super::{CheckReport, Rule};
use crate::history::{GuardedVersion, GuardedWrite, History, Hold};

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
                let earlier_fence = earlier.fence.0;
                let later_fence = later.fence.0;
                let detail = format!("{lock}: {later_fence} was held while {earlier_fence} was");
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
    let mut records: BTreeMap<&LockName, BTreeMap<u64, (&GuardedWrite, GuardedVersion)>> =
        BTreeMap::new();
    for write in &history.guarded {
        let lock = &write.lock;
        let Some(written) = write.written else { continue };
        fences.entry(lock).or_default().insert(write.fence.0);
        let versions = records.entry(lock).or_default();
        if let Some((other, _)) = versions.insert(written.version, (write, written)) {
            let detail = format!("{lock}: version {} was made twice", written.version);
            report.add(Rule::StaleWrite, detail, &[other, write]);
        }
    }
    for (lock, versions) in &records {
        for ((earlier_write, earlier), (later_write, later)) in
            versions.values().zip(versions.values().skip(1))
        {
            if later_write.fence < earlier_write.fence || later.position <= earlier.position {
                let detail = format!(
                    "{lock}: {} was written over {}",
                    later_write.fence.0, earlier_write.fence.0
                );
                report.add(Rule::StaleWrite, detail, &[earlier_write, later_write]);
            }
        }
        for (write, written) in versions.values() {
            let fence = write.fence.0;
            let position = written.position.0;
            let newer = fences[lock].range(fence + 1..position.max(fence + 1)).next();
            if position <= fence || newer.is_some() {
                let detail = format!("{lock}: {fence} wrote at {position}, after {newer:?}");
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
    type WriteCase = (u64, Option<(u64, u64)>);

    /// Counts violations in a history where the fences 10 and 20 were granted.
    fn stale_writes(writes: &[WriteCase]) -> usize {
        let lock = LockName::new("upstream").unwrap();
        let call = Call::since(Tick::now());
        let hold = |fence| Hold { lock: lock.clone(), fence: Fence(fence), held: None };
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
        let history = History { holds: vec![hold(10), hold(20)], guarded, ..History::default() };
        let mut report = CheckReport::default();
        check(&history, &mut report);
        assert_eq!(report.count(Rule::StaleWrite), report.violations.len());
        report.violations.len()
    }

    #[test]
    fn guarded_write_with_stale_fence_is_a_violation() {
        let first = (10, Some((1, 12)));
        assert_eq!(stale_writes(&[first, (20, Some((2, 22))), (10, None)]), 0);
        assert_eq!(stale_writes(&[first, (10, Some((2, 21)))]), 1, "20 was granted before");
        assert_eq!(stale_writes(&[(20, Some((1, 22))), (10, Some((2, 19)))]), 1, "over 20's");
        assert_eq!(stale_writes(&[first, (20, Some((1, 22)))]), 1, "one version twice");
        assert_eq!(stale_writes(&[(20, Some((1, 19)))]), 1, "before its own grant");
    }
}
