//! Records the calls and responses of a workload in a [`History`].
//!
//! One mutex protects the whole history. This is fast enough for tens of thousands of events per
//! second, and keeps the events in a well-defined order.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::history::{
    Call, Caller, CodeHistory, Creation, FamilyKey, GuardedWrite, History, Hold, ObservedRotation,
    Redeemer, Redemption, RedemptionOutcome, Revocation, Roots, Rotation, Target, Tick, ViewDelay,
};
use jeton_core::ids::{Generation, Position};

/// Records the calls of a workload. Clones are cheap and share one history.
#[derive(Debug, Clone, Default)]
pub struct Recorder(Arc<RecorderState>);

#[derive(Debug, Default)]
struct RecorderState {
    history: Mutex<History>,
    totals: Mutex<Totals>,
    write_gap_tracker: Mutex<WriteGapTracker>,
}

/// Measures the longest period in which no write of the workload succeeded.
#[derive(Debug, Default)]
struct WriteGapTracker {
    /// The time of the last successful write, or the start of the measurement if that is later.
    /// `None` while no measurement is running.
    gap_started_at: Option<Instant>,
    longest_gap: Duration,
}

/// A snapshot of the recorder's counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// Finished calls, including those with an unknown outcome.
    pub calls: u64,
    /// Families created.
    pub created: u64,
    /// Rotations that created a successor.
    pub rotated: u64,
    /// Refreshes that returned the successor created by an earlier rotation.
    pub replayed: u64,
    /// Stolen tokens that were detected.
    pub reused: u64,
    /// Rotations refused because the family was revoked.
    pub refused_revoked: u64,
    /// Rotations and revocations with an unknown outcome.
    pub unknown: u64,
    /// Acknowledged revocations.
    pub revoked: u64,
    /// Codes that were redeemed.
    pub codes: u64,
    /// Granted locks.
    pub grants: u64,
    /// The number of writes to lock-protected records that were refused because their fence was
    /// outdated.
    pub stale_refused: u64,
    /// The number of revocations after which a resource server's view denied access to the revoked
    /// user.
    pub denied: u64,
    /// The longest time from the acknowledgement of a revocation until a resource server's view
    /// denied access to the revoked user.
    pub slowest_denial: Duration,
}

impl Totals {
    /// Returns whether the workload has produced each kind of event under test at least once, such
    /// as a rotation, a replay and a reuse. Injected faults are not among these events.
    #[must_use]
    pub fn covers_all_events(&self) -> bool {
        let Self {
            rotated, replayed, reused, revoked, codes, grants, stale_refused, denied, ..
        } = *self;
        [rotated, replayed, reused, revoked, codes, grants, stale_refused, denied]
            .iter()
            .all(|count| *count > 0)
    }
}

/// The start time of a call. The caller passes it back to the [`Recorder`] with the response.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Invocation(Tick);

impl Recorder {
    /// Returns the start time of a new call. Call this before the operation's first attempt.
    pub fn invoke(&self) -> Invocation {
        Invocation(Tick::now())
    }

    /// Records that a family was created.
    pub fn record_creation(
        &self,
        invoked: Invocation,
        key: FamilyKey,
        roots: Roots,
        position: Position,
    ) {
        let call = self.finish_call(invoked);
        self.0.totals.lock().created += 1;
        self.end_write_gap();
        let creation = Creation { roots, position, call };
        self.0.history.lock().families.entry(key).or_default().creation = Some(creation);
    }

    /// Records the response to a rotation, or that its outcome is unknown.
    pub fn record_rotation(
        &self,
        invoked: Invocation,
        key: &FamilyKey,
        presented: Generation,
        caller: Caller,
        seen: ObservedRotation,
    ) {
        let call = self.finish_call(invoked);

        let mut totals = self.0.totals.lock();
        match &seen {
            ObservedRotation::Rotated(_) => totals.rotated += 1,
            ObservedRotation::Replayed(_) => totals.replayed += 1,
            ObservedRotation::Reused { .. } => totals.reused += 1,
            ObservedRotation::Revoked { .. } => totals.refused_revoked += 1,
            ObservedRotation::Unknown => totals.unknown += 1,
            ObservedRotation::Superseded { .. } | ObservedRotation::Refused(_) => {}
        }
        drop(totals);

        if matches!(seen, ObservedRotation::Rotated(_)) {
            self.end_write_gap();
        }

        let rotation = Rotation { presented, caller, call, seen };
        self.0.history.lock().families.entry(key.clone()).or_default().rotations.push(rotation);
    }

    /// Records a revocation. `acknowledged` is the log position at which it took effect, or `None`
    /// if its outcome is unknown.
    pub fn record_revocation(
        &self,
        invoked: Invocation,
        target: Target,
        acknowledged: Option<Position>,
    ) {
        let call = self.finish_call(invoked);
        match acknowledged {
            Some(_) => {
                self.0.totals.lock().revoked += 1;
                self.end_write_gap();
            }
            None => self.0.totals.lock().unknown += 1,
        }
        self.0.history.lock().revocations.push(Revocation { target, call, acknowledged });
    }

    /// Counts an attempt to redeem an authorization code, and returns the entry for its
    /// [`CodeHistory`].
    pub fn finish_redemption(
        &self,
        invoked: Invocation,
        by: Redeemer,
        seen: RedemptionOutcome,
    ) -> Redemption {
        let call = self.finish_call(invoked);
        if matches!(seen, RedemptionOutcome::First(_)) {
            self.0.totals.lock().codes += 1;
            self.end_write_gap();
        }
        Redemption { by, call, seen }
    }

    /// Records all attempts to redeem one authorization code.
    pub fn record_code(&self, code: CodeHistory) {
        self.0.history.lock().codes.push(code);
    }

    /// Records that a lock was held.
    pub fn record_hold(&self, hold: Hold) {
        self.0.totals.lock().grants += 1;
        self.0.history.lock().holds.push(hold);
    }

    /// Records an accepted or refused write to a record that is protected by a lock.
    pub fn record_guarded_write(&self, write: GuardedWrite) {
        match write.written {
            Some(_) => self.end_write_gap(),
            None => self.0.totals.lock().stale_refused += 1,
        }
        self.0.history.lock().guarded.push(write);
    }

    /// Records how long a revocation took to reach a local view, or that it never arrived.
    pub fn record_view_delay(&self, delay: ViewDelay) {
        if let Some(after) = delay.denied_after {
            let mut totals = self.0.totals.lock();
            totals.denied += 1;
            totals.slowest_denial = totals.slowest_denial.max(after);
        }
        self.0.history.lock().view_delays.push(delay);
    }

    /// Starts measuring the longest time without a successful write.
    pub fn start_gap_measurement(&self) {
        self.0.write_gap_tracker.lock().gap_started_at = Some(Instant::now());
    }

    /// Stops the measurement. Returns the longest time without a successful write, over all
    /// measurements of this recorder.
    pub fn stop_gap_measurement(&self) -> Duration {
        let mut gap_tracker = self.0.write_gap_tracker.lock();
        if let Some(since) = gap_tracker.gap_started_at.take() {
            gap_tracker.longest_gap = gap_tracker.longest_gap.max(since.elapsed());
        }
        gap_tracker.longest_gap
    }

    /// The current totals.
    pub fn totals(&self) -> Totals {
        *self.0.totals.lock()
    }

    /// Takes the history. Call this after all callers have finished.
    pub fn take(&self) -> History {
        std::mem::take(&mut *self.0.history.lock())
    }

    /// Puts the history back after [`Recorder::take`], so that it can be taken again.
    pub fn restore(&self, history: History) {
        *self.0.history.lock() = history;
    }

    /// Notes a successful write. If a measurement is running, ends the current gap and starts the
    /// next.
    fn end_write_gap(&self) {
        let mut gap_tracker = self.0.write_gap_tracker.lock();
        if let Some(since) = gap_tracker.gap_started_at {
            let now = Instant::now();
            gap_tracker.longest_gap = gap_tracker.longest_gap.max(now - since);
            gap_tracker.gap_started_at = Some(now);
        }
    }

    fn finish_call(&self, invoked: Invocation) -> Call {
        self.0.totals.lock().calls += 1;
        Call::since(invoked.0)
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{FamilyId, TenantId};

    use super::*;

    #[test]
    fn recorder_counts_overlapping_calls_and_preserves_their_order() {
        let recorder = Recorder::default();
        let key = FamilyKey { tenant: TenantId::new("t").unwrap(), family: FamilyId([1; 16]) };

        // The call that is invoked first returns last.
        let first_invoked_at = recorder.invoke();
        let second_invoked_at = recorder.invoke();
        recorder.record_rotation(
            second_invoked_at,
            &key,
            Generation(0),
            Caller::Owner,
            ObservedRotation::Unknown,
        );
        recorder.record_rotation(
            first_invoked_at,
            &key,
            Generation(0),
            Caller::Thief,
            ObservedRotation::Reused { revoked: true },
        );

        let totals = recorder.totals();
        assert_eq!((totals.unknown, totals.reused, totals.rotated), (1, 1, 0));

        let history = recorder.take();
        let rotations = &history.families[&key].rotations;
        assert_eq!(rotations.len(), 2);
        assert!(rotations[1].call.invoked < rotations[0].call.invoked);
        assert!(rotations[0].call.returned < rotations[1].call.returned);
    }

    #[tokio::test(start_paused = true)]
    async fn recorder_measures_the_longest_time_between_successful_writes() {
        let recorder = Recorder::default();
        let key = FamilyKey { tenant: TenantId::new("t").unwrap(), family: FamilyId([1; 16]) };
        let revoke = || {
            let invoked_at = recorder.invoke();
            recorder.record_revocation(invoked_at, Target::Family(key.clone()), Some(Position(1)));
        };

        // Time before the start of the measurement doesn't count.
        tokio::time::advance(Duration::from_secs(60)).await;
        recorder.start_gap_measurement();
        tokio::time::advance(Duration::from_millis(700)).await;
        revoke();
        tokio::time::advance(Duration::from_millis(20)).await;
        revoke();
        assert_eq!(recorder.stop_gap_measurement(), Duration::from_millis(700));

        // Time after the end of the measurement doesn't count either.
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(recorder.stop_gap_measurement(), Duration::from_millis(700));
    }
}
