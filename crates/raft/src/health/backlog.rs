//! Measures how far the leader's sweeps are behind.
//!
//! Expired rows that are not swept fill the disks. A revocation by predicate takes effect in the
//! cluster at once, but watchers and local views learn which logins it revoked only when it is
//! swept.

use std::time::Duration;

use jeton_core::health::ProblemKind;
use jeton_core::ids::UnixMs;
use jeton_core::read;
use jeton_core::tables::{ReadTables, TablesError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::types::alarm::Alarm;

/// How often the leader measures the backlog.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A sweep counts as behind when its oldest pending work is older than this. A problem is reported
/// only after the sweep has then stayed behind for the same duration. That avoids an alarm after a
/// long cluster shutdown, when the pending work is old but is soon done.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(300);
/// The maximum number of tenants that one measurement of the backlog checks for unswept revocations
/// by predicate.
const TENANTS_MAX: usize = 32;

/// How far the background sweeps are behind, measured by the age of the oldest work that each sweep
/// has not done yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The longest time for which any expired row has been waiting for the sweep to remove it.
    pub expiry: Duration,
    /// The age of the oldest revocation by predicate that has not been fully swept.
    pub revocations: Duration,
}

impl Backlog {
    fn measure(rows: &dyn ReadTables, now: UnixMs) -> Result<Self, TablesError> {
        let age_since =
            |since: Option<UnixMs>| Duration::from_millis(now.since(since.unwrap_or(now)).0);
        let mut revocations = Duration::ZERO;
        let mut previous_tenant = None;
        for _ in 0..TENANTS_MAX {
            // The lookup starts again at the first tenant after it has passed the last one. Stop if
            // it returns the same tenant twice in a row.
            let next = read::next_revocation_sweep(rows, previous_tenant.as_ref())?;
            let Some(due_sweep) = next else { break };
            if previous_tenant.as_ref() == Some(&due_sweep.tenant) {
                break;
            }
            revocations = revocations.max(age_since(read::sweep_due_since(rows, &due_sweep)?));
            previous_tenant = Some(due_sweep.tenant);
        }

        Ok(Self { expiry: age_since(read::next_expiry_due(rows)?), revocations })
    }
}

/// Holds the latest measurement of how far the sweeps are behind, and the time since which that lag
/// has exceeded [`BACKLOG_AGE_MAX`]. Only the leader takes these measurements.
#[derive(Default)]
pub(crate) struct BacklogMonitor(Mutex<BacklogState>);

#[derive(Default, Clone, Copy)]
struct BacklogState {
    latest: Option<Backlog>,
    behind_since: Option<Instant>,
}

impl BacklogMonitor {
    pub(crate) fn latest(&self) -> Option<Backlog> {
        self.0.lock().latest
    }

    /// Stores a measurement. `None` means that none could be taken, for example on a follower.
    fn record(&self, backlog: Option<Backlog>) {
        let exceeds_limit = backlog
            .is_some_and(|backlog| backlog.expiry.max(backlog.revocations) > BACKLOG_AGE_MAX);
        let mut state = self.0.lock();
        state.latest = backlog;
        if !exceeds_limit {
            state.behind_since = None;
        } else if state.behind_since.is_none() {
            state.behind_since = Some(Instant::now());
        }
    }

    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let state = *self.0.lock();
        let backlog = state.latest?;
        let behind_since = state.behind_since?;
        if behind_since.elapsed() <= BACKLOG_AGE_MAX {
            return None;
        }

        let message = if backlog.revocations > BACKLOG_AGE_MAX {
            format!(
                "a revocation by criteria has not been swept for {} minutes, so local views still \
                 accept some of its tokens",
                backlog.revocations.as_secs() / 60
            )
        } else {
            format!(
                "rows that expired {} minutes ago have not been removed, so the state grows",
                backlog.expiry.as_secs() / 60
            )
        };
        Some(Alarm::new(ProblemKind::SweepBacklog, message))
    }
}

impl HealthMonitor {
    /// While this node is the leader, periodically measures how far the background sweeps are
    /// behind.
    pub(crate) async fn run_backlog(&self) {
        loop {
            // Sweeps are deliberately suspended after a clock jump, so a backlog is expected then.
            let is_sweeping = self.replica.is_leader() && self.replica.clock_jump().is_none();
            let backlog = if is_sweeping {
                // Ignore errors in reading the state here, because other components report them.
                let result =
                    self.replica.with_view(|rows, meta| Backlog::measure(rows, meta.clock));
                result.flatten().ok()
            } else {
                None
            };
            self.backlog.record(backlog);
            sleep(BACKLOG_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lagging_sweep_is_reported_only_after_the_lag_has_persisted() {
        let monitor = BacklogMonitor::default();
        let overdue_backlog = Some(Backlog { expiry: BACKLOG_AGE_MAX * 4, ..Backlog::default() });
        monitor.record(overdue_backlog);
        assert_eq!(monitor.alarm(), None);

        sleep(BACKLOG_AGE_MAX * 2).await;
        monitor.record(overdue_backlog);
        assert!(monitor.alarm().unwrap().description.contains("expired 20 minutes ago"));

        monitor.record(Some(Backlog::default()));
        assert_eq!(monitor.alarm(), None);
    }
}
