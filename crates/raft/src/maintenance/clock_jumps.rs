//! Logs incorrect host clocks on every node, and reverts jumps of the cluster's clock on the
//! leader.
//!
//! The cluster's clock jumps only after a period in which no node was running (see
//! [`crate::time::cluster_clock`]). If the hosts' clocks were incorrect at the restart, and are
//! corrected before any expired data is removed, the jump is reverted automatically. An operator
//! can also revert it while the hosts' clocks are still incorrect.
//!
//! The leader first sets back the clock from which it timestamps entries, and then proposes the
//! entry that sets back the state machine's clock. So all later entries have corrected timestamps.
//! If that entry is lost, timestamps continue from the last applied entry, as if no revert had been
//! requested.

use std::time::Duration;

use jeton_core::clock::{self, ClockJump};
use jeton_core::command::{Command, Operation, SetClockBack};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::reply::Success;
use tokio::time::Instant;

use crate::replica::Replica;
use crate::types::errors::{MembershipError, MembershipResult, ProposeError};
use crate::write::WriteCoordinator;

/// How often the clocks are checked.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Offset between the hosts' clocks and the cluster's clock at which a warning is logged.
const CLOCK_OFFSET_THRESHOLD_MS: u64 = 10_000;
/// After incorrect host clocks have made the cluster's clock jump ahead, the host clocks count as
/// corrected once they are at least this far behind the cluster's clock.
const CLOCK_CORRECTION_MIN: DurationMs = DurationMs::from_secs(60);
/// If the hosts' clocks go back after a cluster has been formed, the new cluster waits this long
/// for them to settle before it sets its own clock back. Waiting is safe, because a new cluster has
/// no expired data that could become active again.
const NEW_CLUSTER_REVERT_DELAY: Duration = Duration::from_secs(300);
/// Timeout for reverting a jump of the cluster's clock. It is long, because all rows must be
/// scanned to adjust those that were written since the jump.
const REVERT_TIMEOUT: Duration = Duration::from_secs(600);

/// The clock warnings that have already been logged.
#[derive(Default)]
struct LoggedClockWarnings {
    has_offset: bool,
    jump: Option<ClockJump>,
}

/// Periodically logs clock problems. On the leader, also reverts a jump of the cluster's clock once
/// the hosts' clocks have been corrected.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator) {
    let mut logged_warnings = LoggedClockWarnings::default();
    let mut corrected_since = None;
    loop {
        tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
        let jump = replica.clock_jump();
        log_clocks(replica, &mut logged_warnings, jump);

        let host_time = jump.and_then(|jump| corrected_host_time(replica, &jump));
        let (Some(jump), Some(host_time)) = (jump, host_time) else {
            corrected_since = None;
            continue;
        };

        let first_corrected_at = *corrected_since.get_or_insert_with(Instant::now);
        // The state records the first setting of a new cluster's clock as a jump of zero length. In
        // that case, wait for the hosts' clocks to settle before setting the cluster's clock back.
        if jump.span() == DurationMs(0) && first_corrected_at.elapsed() < NEW_CLUSTER_REVERT_DELAY {
            continue;
        }

        match revert_jump(replica, writes, host_time).await {
            Ok(by) => tracing::warn!(
                by_s = by.0 / 1_000,
                "the hosts' clocks were corrected: the cluster's clock was set back, too"
            ),
            Err(error) => tracing::warn!(%error, "the cluster's clock was not set back"),
        }
    }
}

fn log_clocks(replica: &Replica, logged: &mut LoggedClockWarnings, jump: Option<ClockJump>) {
    let ahead_ms = replica.timestamp_source().cluster_ahead_ms().unwrap_or_default();
    let has_offset = ahead_ms.unsigned_abs() >= CLOCK_OFFSET_THRESHOLD_MS;
    if has_offset && !logged.has_offset {
        tracing::warn!(
            cluster_ahead_s = ahead_ms / 1_000,
            "the hosts' clocks differ from the cluster's, which does not follow their jumps, \
             so lifetimes stay right. Check the hosts' time service"
        );
    } else if !has_offset && logged.has_offset {
        tracing::info!("the hosts' clocks agree with the cluster's again");
    }
    logged.has_offset = has_offset;

    if let Some(jump) = jump
        && jump.span() > DurationMs(0)
        && logged.jump != Some(jump)
    {
        tracing::warn!(
            by_s = jump.span().0 / 1_000,
            kept_s = clock::JUMP_DOUBT_PERIOD.0 / 1_000,
            "the cluster's clock jumped ahead with its hosts' clocks: either no \
             majority ran for that time, or they are wrong. Expired data is kept for ten \
             minutes: if they are wrong, correct them, or run jeton cluster set-clock-back"
        );
        logged.jump = Some(jump);
    }
}

/// Returns the current time according to the voters' host clocks, if those clocks have been
/// corrected since they caused `jump` in the cluster's clock. Returns `None` otherwise, or if this
/// node is not the leader.
fn corrected_host_time(replica: &Replica, jump: &ClockJump) -> Option<UnixMs> {
    if !replica.is_serving_leader() {
        return None;
    }
    // Setting the clock back makes expired logins valid again, so a majority must agree.
    let timestamps = replica.timestamp_source();
    let host_time = timestamps.wall_time_upper_bound(&replica.leadership().voters())?;
    let (now, _) = timestamps.cluster_and_voter_time()?;

    // The real time is at least the time that the cluster's clock would show if it had not jumped.
    // So host clocks that show an earlier time are still incorrect.
    let is_plausible = host_time.plus(CLOCK_CORRECTION_MIN) >= jump.time_without_jump(now);
    (is_plausible && now.since(host_time) >= CLOCK_CORRECTION_MIN).then_some(host_time)
}

/// Reverts the last jump of the cluster's clock, and returns how far the clock went back. The new
/// time is that of the voters' hosts if their clocks have been corrected. Otherwise it is the time
/// that the cluster would have without the jump.
pub(crate) async fn set_clock_back(
    replica: &Replica,
    writes: &WriteCoordinator,
) -> MembershipResult<DurationMs> {
    replica.require_leader()?;

    // The state records a clock jump only when it applies the next entry. So first commit a
    // harmless command, which only computes a digest of the state.
    writes.propose_internal(Operation::DigestAt).await.map_err(MembershipError::refused)?;
    let jump = replica.with_view(|view, _| ClockJump::last(view)).and_then(|jump| jump);
    let jump = jump.map_err(MembershipError::refused)?;
    let times = replica.timestamp_source().cluster_and_voter_time();
    let (Some(jump), Some((now, _))) = (jump, times) else {
        return Err(MembershipError::refused(
            "the clock has not jumped since it was last set back: there is nothing to undo",
        ));
    };

    match corrected_host_time(replica, &jump) {
        Some(host_time) => revert_jump(replica, writes, host_time).await,
        // The hosts' clocks have not been corrected. The jump can still be reverted during its
        // first ten minutes, in which expired data is kept.
        None if jump.is_doubted(now) => {
            revert_jump(replica, writes, jump.time_without_jump(now)).await
        }
        None => Err(MembershipError::refused(
            "the clock has not jumped within ten minutes, and the hosts' clocks agree with it: \
             if they are wrong, correct them first",
        )),
    }
}

/// Sets the cluster's clock back to the time `to`, and returns how far it went back.
async fn revert_jump(
    replica: &Replica,
    writes: &WriteCoordinator,
    to: UnixMs,
) -> MembershipResult<DurationMs> {
    if !replica.timestamp_source().set_back(to) {
        return Err(MembershipError::InProgress);
    }

    let operation = Operation::SetClockBack(SetClockBack { to });
    let command = Command { tenant: None, request: None, operation, caller: None };
    let reply = writes.propose(command, Instant::now() + REVERT_TIMEOUT).await;
    replica.timestamp_source().finish_set_back();

    match reply.map(|reply| reply.outcome) {
        Ok(Ok(Success::ClockSetBack(by))) => Ok(by),
        Ok(Err(refusal)) => Err(MembershipError::Refused(format!("{refusal:?}"))),
        Err(ProposeError::DeadlineExceeded { .. }) => Err(MembershipError::DeadlineExceeded),
        Ok(Ok(_)) | Err(_) => Err(MembershipError::InDoubt),
    }
}
