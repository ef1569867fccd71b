//! Wrong clocks: what every node logs about them, and how the leader reverts a jump of the
//! cluster's clock.
//!
//! The clock jumps only if no node was running (see [`crate::time::cluster_clock`]). If the hosts' clocks
//! were wrong then, and are corrected before anything is removed, the jump is reverted
//! automatically. An operator can revert it while they are still wrong. The leader's stamps go back
//! first. So every entry after the one that sets the machine's clock back has a new stamp. If that
//! entry is lost, stamps continue from the applied ones, as if nothing had been requested.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::clock::{self, Jump};
use jeton_core::command::{Command, Operation, SetClockBack};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::reply::Done;
use tokio::time::Instant;

use crate::node::ReplyWaiter;
use crate::types::errors::{MembersError, ProposeError};
use crate::write::Engine;

/// How often the clocks are checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// From this difference on, the hosts' clocks are reported as wrong, in milliseconds.
const APART_MIN_MS: u64 = 10_000;
/// The hosts' clocks count as corrected if they went back by at least this.
const CORRECTED_MIN: DurationMs = DurationMs::from_secs(60);
/// A new cluster has no expired data that could become active again. So there is time to see
/// whether the hosts' clocks stay where they are.
const NEW_CLUSTER_WAIT: Duration = Duration::from_secs(300);
/// Timeout for moving what was written since the jump: it takes as long as reading all rows.
const TAKING_BACK_MAX: Duration = Duration::from_secs(600);

/// What was already logged.
#[derive(Default)]
struct LoggedClocks {
    apart: bool,
    jump: Option<Jump>,
}

impl Engine {
    /// Watches the clocks as long as the node runs.
    pub(crate) async fn run_clock(self: Arc<Self>) {
        let mut logged = LoggedClocks::default();
        let mut corrected_since = None;
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let jump = self.clock_jump();
            self.log_clocks(&mut logged, jump);
            let Some((jump, to)) = jump.and_then(|jump| Some((jump, self.corrected(&jump)?)))
            else {
                corrected_since = None;
                continue;
            };
            let since = *corrected_since.get_or_insert_with(Instant::now);
            if jump.span() == DurationMs(0) && since.elapsed() < NEW_CLUSTER_WAIT {
                continue;
            }
            match self.take_jump_back(to).await {
                Ok(by) => tracing::warn!(
                    by_s = by.0 / 1_000,
                    "the hosts' clocks were corrected: the cluster's clock was set back, too"
                ),
                Err(error) => tracing::warn!(%error, "the cluster's clock was not set back"),
            }
        }
    }

    /// The last jump, if it can still be reverted automatically.
    pub(crate) fn clock_jump(&self) -> Option<Jump> {
        let jump = self.with_view(|view, _| Jump::last(view)).and_then(|jump| jump).ok()??;
        let now = self.machine_clock();
        (now < jump.doubted_until).then_some(jump)
    }

    fn log_clocks(&self, logged: &mut LoggedClocks, jump: Option<Jump>) {
        let ahead_ms = self.stamps.cluster_ahead_ms().unwrap_or_default();
        let apart = ahead_ms.unsigned_abs() >= APART_MIN_MS;
        if apart && !logged.apart {
            tracing::warn!(
                cluster_ahead_s = ahead_ms / 1_000,
                "the hosts' clocks differ from the cluster's, which does not follow their jumps, \
                 so lifetimes stay right. Check the hosts' time service"
            );
        } else if !apart && logged.apart {
            tracing::info!("the hosts' clocks agree with the cluster's again");
        }
        logged.apart = apart;
        let jump = jump.filter(|jump| jump.span() > DurationMs(0));
        if let Some(jump) = jump.filter(|jump| logged.jump != Some(*jump)) {
            tracing::warn!(
                by_s = jump.span().0 / 1_000,
                kept_s = clock::DOUBTED.0 / 1_000,
                "the cluster's clock jumped ahead with its hosts' clocks: either no \
                 majority ran for that time, or they are wrong. Expired data is kept for ten \
                 minutes: if they are wrong, correct them, or run jeton cluster set-clock-back"
            );
        }
        logged.jump = jump.or(logged.jump);
    }

    /// As leader, returns the voters' time if their clocks were wrong at the jump and are corrected
    /// now.
    fn corrected(&self, jump: &Jump) -> Option<UnixMs> {
        let leads = self.leadership.borrow().leads() && self.not_serving().is_none();
        let (now, walls) = self.stamps.cluster_and_walls().filter(|_| leads)?;
        // If they are earlier than what the cluster has already seen, they are wrong again.
        let plausible = walls.plus(CORRECTED_MIN) >= jump.without(now);
        (plausible && now.since(walls) >= CORRECTED_MIN).then_some(walls)
    }

    /// Reverts the last jump. The clock is set to the voters' time if that was corrected, else to
    /// the time without the jump. Returns by how much it went back.
    pub(crate) async fn set_clock_back(self: Arc<Self>) -> Result<DurationMs, MembersError> {
        if !self.leadership.borrow().leads() {
            return Err(self.not_leader());
        }
        // The clock may have jumped without any entry that shows it yet.
        self.propose_own(Operation::DigestAt).await.map_err(MembersError::refused)?;
        let jump = self.with_view(|view, _| Jump::last(view)).and_then(|jump| jump);
        let jump = jump.map_err(MembersError::refused)?;
        let Some((jump, (now, _))) = jump.zip(self.stamps.cluster_and_walls()) else {
            return Err(MembersError::refused(
                "the clock has not jumped since it was last set back: there is nothing to undo",
            ));
        };
        match self.corrected(&jump) {
            Some(walls) => self.take_jump_back(walls).await,
            None if jump.is_doubted(now) => self.take_jump_back(jump.without(now)).await,
            None => Err(MembersError::refused(
                "the clock has not jumped within ten minutes, and the hosts' clocks agree with it: \
                 if they are wrong, correct them first",
            )),
        }
    }

    async fn take_jump_back(&self, to: UnixMs) -> Result<DurationMs, MembersError> {
        if !self.stamps.set_back(to) {
            return Err(MembersError::InProgress);
        }
        let operation = Operation::SetClockBack(SetClockBack { to });
        let command = Command { tenant: None, request: None, operation };
        let reply = ReplyWaiter::submit(self, command, Instant::now() + TAKING_BACK_MAX).await;
        self.stamps.go_on();
        match reply.map(|reply| reply.outcome) {
            Ok(Ok(Done::ClockSetBack(by))) => Ok(by),
            Ok(Err(refusal)) => Err(MembersError::Refused(format!("{refusal:?}"))),
            Err(ProposeError::DeadlineExceeded { .. }) => Err(MembersError::DeadlineExceeded),
            Ok(Ok(_)) | Err(_) => Err(MembersError::InDoubt),
        }
    }
}
