//! The reports that holders print about a lock and the record that it guards, and the checks that
//! the combined reports must pass.
//!
//! All times come from the machine's monotonic clock.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

/// How a lock holder behaves when it writes the record that the lock protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterBehaviour {
    /// A lock holder that checks that its lease is still valid just before it writes.
    Careful,
    /// A holder that doesn't check its lease, which may have expired or passed to another holder.
    Reckless,
    /// A holder that has acquired the lock again, but writes with the outdated fence from its
    /// previous acquisition.
    Spent,
}

/// An event that a lock holder's process reports to the test, as one line on its stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HolderReport {
    /// The holder acquired the lock, and learned of that at the time `at_ns`.
    Granted { lock: usize, fence: u64, at_ns: u128 },
    /// The holder has sent a write to the record that the lock protects. The response may never
    /// arrive.
    Sent { lock: usize, writer: WriterBehaviour },
    /// The cluster accepted a write, which created `version` at `position`.
    Wrote { lock: usize, fence: u64, writer: WriterBehaviour, version: u64, position: u64 },
    /// The cluster refused a write. `held` is whether the writer still considered its lease valid
    /// afterwards.
    Refused { lock: usize, fence: u64, writer: WriterBehaviour, held: bool },
    /// The holder has stopped using the lock. It considered its lease valid until `until_ns`.
    /// `ran_out` is true if it let the lease expire, and false if it released the lock.
    Held { lock: usize, fence: u64, until_ns: u128, ran_out: bool },
}

impl WriterBehaviour {
    fn name(self) -> &'static str {
        match self {
            Self::Careful => "careful",
            Self::Reckless => "reckless",
            Self::Spent => "spent",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        [Self::Careful, Self::Reckless, Self::Spent]
            .into_iter()
            .find(|writer| writer.name() == name)
    }
}

impl HolderReport {
    /// Formats the report as one line.
    pub fn to_line(self) -> String {
        match self {
            Self::Granted { lock, fence, at_ns } => format!("granted {lock} {fence} {at_ns}"),
            Self::Sent { lock, writer } => format!("sent {lock} {}", writer.name()),
            Self::Wrote { lock, fence, writer, version, position } => {
                format!("wrote {lock} {fence} {} {version} {position}", writer.name())
            }
            Self::Refused { lock, fence, writer, held } => {
                format!("refused {lock} {fence} {} {held}", writer.name())
            }
            Self::Held { lock, fence, until_ns, ran_out } => {
                format!("held {lock} {fence} {until_ns} {ran_out}")
            }
        }
    }

    /// Parses a report. Returns `None` for other lines, such as the test framework's output.
    pub fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let lock = words.get(1)?.parse().ok()?;

        Some(match words[..] {
            ["granted", _, fence, at] => {
                Self::Granted { lock, fence: fence.parse().ok()?, at_ns: at.parse().ok()? }
            }
            ["sent", _, writer] => Self::Sent { lock, writer: WriterBehaviour::parse(writer)? },
            ["wrote", _, fence, writer, version, position] => Self::Wrote {
                lock,
                fence: fence.parse().ok()?,
                writer: WriterBehaviour::parse(writer)?,
                version: version.parse().ok()?,
                position: position.parse().ok()?,
            },
            ["refused", _, fence, writer, held] => Self::Refused {
                lock,
                fence: fence.parse().ok()?,
                writer: WriterBehaviour::parse(writer)?,
                held: held.parse().ok()?,
            },
            ["held", _, fence, until, ran_out] => Self::Held {
                lock,
                fence: fence.parse().ok()?,
                until_ns: until.parse().ok()?,
                ran_out: ran_out.parse().ok()?,
            },
            _ => return None,
        })
    }

    /// Returns the index of the lock that the report is about.
    pub fn lock(self) -> usize {
        match self {
            Self::Granted { lock, .. }
            | Self::Sent { lock, .. }
            | Self::Wrote { lock, .. }
            | Self::Refused { lock, .. }
            | Self::Held { lock, .. } => lock,
        }
    }
}

/// One version of the record that a lock protects, with the fence and the position of the write
/// that created it.
#[derive(Debug, Clone, Copy)]
struct RecordVersion {
    fence: u64,
    position: u64,
}

/// The time at which a lock holder stopped treating its lease as valid, and whether the lease
/// expired rather than being released.
#[derive(Debug, Clone, Copy)]
struct LockHoldEnd {
    until_ns: u128,
    ran_out: bool,
}

/// Everything that the holder processes have reported about one lock, and about the record that the
/// lock protects.
#[derive(Debug, Default)]
pub struct LockHistory {
    /// For each fence, the time at which a holder learned that it had acquired the lock with that
    /// fence.
    grant_times_by_fence: BTreeMap<u64, u128>,
    /// For each fence, when and how its holder stopped holding the lock.
    hold_ends_by_fence: BTreeMap<u64, LockHoldEnd>,
    /// The acknowledged writes of the guarded record, by the version that each created.
    versions: BTreeMap<u64, RecordVersion>,
    /// The number of writes that were sent, including those whose response was lost.
    writes_sent: u64,
    /// The number of refused writes by lock holders that did not check their lease first.
    pub refused_reckless: u64,
    /// The number of refused writes that used the fence from the holder's previous acquisition of
    /// the lock.
    pub refused_spent: u64,
    /// The number of refused writes by lock holders that had checked their lease first. Such a
    /// write is refused if the holder is paused between the check and the write.
    pub refused_careful: u64,
    /// The number of leases that expired instead of being released.
    pub ran_out: u64,
}

impl LockHistory {
    /// Records a report, and checks the rules that don't need the complete history.
    pub fn add(&mut self, report: HolderReport) -> Result<()> {
        match report {
            HolderReport::Granted { fence, at_ns, .. } => {
                let duplicate = self.grant_times_by_fence.insert(fence, at_ns);
                ensure!(duplicate.is_none(), "fence {fence} was granted twice");
            }
            HolderReport::Sent { .. } => self.writes_sent += 1,
            HolderReport::Wrote { fence, writer, version, position, .. } => {
                ensure!(
                    writer != WriterBehaviour::Spent,
                    "a write with spent fence {fence} was accepted"
                );
                let duplicate = self.versions.insert(version, RecordVersion { fence, position });
                ensure!(duplicate.is_none(), "version {version} was written twice");
            }
            HolderReport::Refused { fence, writer, held, .. } => {
                ensure!(!held, "fence {fence} was refused before its holder's local deadline");
                *match writer {
                    WriterBehaviour::Careful => &mut self.refused_careful,
                    WriterBehaviour::Reckless => &mut self.refused_reckless,
                    WriterBehaviour::Spent => &mut self.refused_spent,
                } += 1;
            }
            HolderReport::Held { fence, until_ns, ran_out, .. } => {
                self.ran_out += u64::from(ran_out);
                self.hold_ends_by_fence.insert(fence, LockHoldEnd { until_ns, ran_out });
            }
        }
        Ok(())
    }

    /// Returns how many acquisitions of the lock the holders have reported.
    pub fn grants(&self) -> u64 {
        self.grant_times_by_fence.len() as u64
    }

    /// Returns the number of acknowledged writes.
    pub fn writes(&self) -> u64 {
        self.versions.len() as u64
    }

    /// Checks that each acquisition of the lock has a higher fence than the one before, and that no
    /// two callers held the lock at once.
    ///
    /// Returns the shortest time, in nanoseconds, from a holder treating its lease as expired to
    /// the next acquisition. Returns `None` if no acquisition followed an expired lease.
    pub fn check_holds(&self) -> Result<Option<u128>> {
        let mut min_margin = None;
        for ((fence, granted_at), (next_fence, next_at)) in
            self.grant_times_by_fence.iter().zip(self.grant_times_by_fence.iter().skip(1))
        {
            ensure!(
                granted_at < next_at,
                "{next_fence} is larger than {fence} and was granted before it"
            );

            // Skip this acquisition of the lock if its holder never reported when it stopped
            // holding the lock.
            let Some(end) = self.hold_ends_by_fence.get(fence) else { continue };
            ensure!(
                end.until_ns < *next_at,
                "{next_fence} was granted at {next_at} ns, {fence} was held until {} ns",
                end.until_ns
            );

            if end.ran_out {
                let margin = next_at - end.until_ns;
                min_margin =
                    Some(min_margin.map_or(margin, |min_margin: u128| min_margin.min(margin)));
            }
        }
        Ok(min_margin)
    }

    /// Checks the successive versions of the record that the lock protects. Each version must have
    /// a higher position than the previous version, and at least the same fence. No write may have
    /// been accepted after the lock was acquired with a higher fence.
    pub fn check_versions(&self) -> Result<()> {
        for ((version, current), (next_version, next)) in
            self.versions.iter().zip(self.versions.iter().skip(1))
        {
            ensure!(
                current.fence <= next.fence && current.position < next.position,
                "version {version} is {current:?}, and {next_version} is {next:?}"
            );
        }

        // A fence is the position of the write that acquired the lock, so it can be compared with
        // the position of a write to the record.
        for (version, RecordVersion { fence, position }) in &self.versions {
            ensure!(fence < position, "version {version} was written before its fence {fence}");
            let newer_grant = self.grant_times_by_fence.range(fence + 1..*position).next();
            ensure!(
                newer_grant.is_none(),
                "version {version} under {fence}, after the grant {newer_grant:?}"
            );
        }
        Ok(())
    }

    /// Checks that the stored record matches the last write, and that every version comes from a
    /// write that a holder sent.
    pub fn check_final_version(&self, version: u64, value: &str) -> Result<()> {
        let acknowledged_version =
            self.versions.last_key_value().map_or(0, |(version, _)| *version);
        ensure!(
            acknowledged_version <= version,
            "version {acknowledged_version} was acknowledged, but {version} is stored"
        );

        // The record may have more versions than there were acknowledged writes. Each additional
        // version must come from a write whose response was lost.
        let refused_writes = self.refused_careful + self.refused_reckless + self.refused_spent;
        let writes_with_unknown_outcome = self.writes_sent - self.writes() - refused_writes;
        let unacknowledged_writes = version - self.writes();
        ensure!(
            unacknowledged_writes <= writes_with_unknown_outcome,
            "{unacknowledged_writes} versions were not acknowledged, but only \
             {writes_with_unknown_outcome} responses were lost"
        );

        // The stored value begins with the fence of its writer.
        let fence = value.split('/').next().and_then(|fence| fence.parse::<u64>().ok());
        let fence = fence.with_context(|| format!("{value:?} was not written by a holder"))?;
        match self.versions.get(&version) {
            Some(last) => ensure!(last.fence == fence, "wrote {last:?}, but read {value:?}"),
            None => {
                let last_fence = self.versions.last_key_value().map_or(0, |(_, last)| last.fence);
                ensure!(last_fence <= fence, "{value:?} overwrote the larger fence {last_fence}");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant_report(fence: u64, at_ns: u128) -> HolderReport {
        HolderReport::Granted { lock: 0, fence, at_ns }
    }

    fn hold_report(fence: u64, until_ns: u128) -> HolderReport {
        HolderReport::Held { lock: 0, fence, until_ns, ran_out: true }
    }

    fn write_report(fence: u64, version: u64, position: u64) -> HolderReport {
        HolderReport::Wrote { lock: 0, fence, writer: WriterBehaviour::Reckless, version, position }
    }

    fn history(lines: &[HolderReport]) -> LockHistory {
        let mut history = LockHistory::default();
        for line in lines {
            history.add(*line).expect("each report is valid by itself");
        }
        history
    }

    #[test]
    fn lock_holder_reports_are_unchanged_after_printing_and_parsing() {
        let lines = [
            grant_report(7, 8),
            hold_report(7, 9),
            write_report(7, 1, 12),
            HolderReport::Sent { lock: 3, writer: WriterBehaviour::Careful },
            HolderReport::Refused {
                lock: 3,
                fence: 7,
                writer: WriterBehaviour::Spent,
                held: false,
            },
        ];
        for line in lines {
            assert_eq!(HolderReport::parse(&line.to_line()), Some(line));
        }
        assert_eq!(HolderReport::parse("test contended::holder::process ... ok"), None);
    }

    #[test]
    fn checker_detects_two_callers_that_hold_a_lock_at_the_same_time() {
        let valid_reports = [
            grant_report(1, 10),
            hold_report(1, 20),
            grant_report(5, 25),
            hold_report(5, 30),
            grant_report(9, 31),
        ];
        assert_eq!(history(&valid_reports).check_holds().unwrap(), Some(1));

        let overlap = [grant_report(1, 10), hold_report(1, 26), grant_report(5, 25)];
        assert!(history(&overlap).check_holds().is_err(), "two holds overlap");
        assert!(
            history(&[grant_report(1, 10), grant_report(5, 9)]).check_holds().is_err(),
            "the fence decreases"
        );
        assert!(
            history(&valid_reports).add(grant_report(5, 40)).is_err(),
            "a fence is granted twice"
        );
    }

    #[test]
    fn checker_detects_an_accepted_write_with_an_outdated_fence() {
        let grants = [grant_report(10, 1), grant_report(20, 2)];
        let check =
            |writes: &[HolderReport]| history(&[&grants[..], writes].concat()).check_versions();

        check(&[write_report(10, 1, 12), write_report(20, 2, 22)]).unwrap();
        assert!(
            check(&[write_report(20, 1, 22), write_report(10, 2, 23)]).is_err(),
            "the fence decreases"
        );
        assert!(check(&[write_report(10, 1, 21)]).is_err(), "the write follows the next grant");
        assert!(
            check(&[write_report(10, 2, 12), write_report(10, 1, 13)]).is_err(),
            "the version decreases"
        );

        let write_with_spent_fence = HolderReport::Wrote {
            lock: 0,
            fence: 10,
            writer: WriterBehaviour::Spent,
            version: 3,
            position: 23,
        };
        assert!(
            history(&grants).add(write_with_spent_fence).is_err(),
            "a spent fence was accepted"
        );
    }

    #[test]
    fn checker_detects_a_write_refused_during_a_valid_lease() {
        let refusal_report = |held| HolderReport::Refused {
            lock: 0,
            fence: 1,
            writer: WriterBehaviour::Careful,
            held,
        };
        assert!(history(&[]).add(refusal_report(false)).is_ok());
        assert!(history(&[]).add(refusal_report(true)).is_err());
    }

    #[test]
    fn checker_rejects_a_final_record_version_that_no_lock_holder_can_have_written() {
        let sent_report = HolderReport::Sent { lock: 0, writer: WriterBehaviour::Reckless };
        let lines = [grant_report(10, 1), sent_report, write_report(10, 1, 12), sent_report];

        history(&lines).check_final_version(1, "10/0").unwrap();
        history(&lines).check_final_version(2, "10/1").expect("the second response was lost");

        assert!(
            history(&lines).check_final_version(3, "10/1").is_err(),
            "more versions than writes"
        );
        assert!(
            history(&lines).check_final_version(0, "10/0").is_err(),
            "an acknowledged write is lost"
        );
        assert!(history(&lines).check_final_version(1, "11/0").is_err(), "the fence differs");
        assert!(history(&lines).check_final_version(2, "9/0").is_err(), "the fence decreases");
    }
}
