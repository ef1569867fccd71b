//! The steps of a simulation, which the callers take one after the other.

use std::time::Duration;

use anyhow::Result;
use futures::future::try_join;
use rand::Rng as _;
use tokio::time::sleep;

use crate::callers::{Callers, members, workloads};
use crate::control::FaultRequest;
use crate::invariants::local_checks::{self, FollowerFault};
use crate::invariants::{
    acknowledged, clock_steps, delayed_requests, failed_rotations, latency, liveness, outages,
    overlapping_elections, replicas, restarts, times,
};
use crate::partial_failures::{self, Scenario};
use crate::world::choose;

/// The latest start of a change of members within its step. An outage begins at about the same
/// time.
const MEMBER_CHANGE_DELAY_MAX: Duration = Duration::from_secs(1);

/// A step causes its own faults, and checks invariants. [`Self::run`] leads to its description.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    PartialFailure(Scenario),
    /// The workloads, without any fault.
    Calls {
        operations_min: usize,
    },
    /// The workloads under random faults, and then the recovery.
    RandomFaults {
        operations_min: usize,
        changes_members: bool,
    },
    /// An outage of all nodes, or of all except the leader.
    Outage {
        spares_leader: bool,
        changes_members: bool,
    },
    /// Revocations in the worst cases for local checks.
    Revocations(&'static [FollowerFault]),
    Failover,
    SlowElection {
        fsync_ms: u64,
    },
    CrashLoop,
    LostTail,
    ClockSteps,
    FailedRotations,
    DelayedRequests,
    Retry,
    Latency,
    Visibility,
    Durability,
    MinorityReads,
    IsolatedRead,
    PowerCut,
    Lease,
    Vote,
    Silence,
    WrongClocks,
    LostAddition,
    Replicas,
}

impl Step {
    pub async fn run(self, callers: &Callers) -> Result<()> {
        match self {
            Self::PartialFailure(scenario) => {
                local_checks::beside(callers, partial_failures::run(callers, &scenario)).await
            }
            Self::Calls { operations_min } => workloads::run(callers, operations_min).await,
            Self::RandomFaults { operations_min, changes_members } => {
                let calls = async {
                    callers.control.request(FaultRequest::StartRandomFaults).await;
                    let workloads = workloads::run(callers, operations_min);
                    with_member_change(callers, changes_members, workloads).await
                };
                local_checks::beside(callers, calls).await?;
                liveness::verify(callers).await
            }
            Self::Outage { spares_leader, changes_members } => {
                let nodes = callers.voters();
                let outage = outages::verify(callers, &nodes, spares_leader);
                local_checks::beside(callers, with_member_change(callers, changes_members, outage))
                    .await
            }
            Self::Revocations(faults) => local_checks::verify(callers, faults).await,
            Self::Failover => liveness::verify(callers).await,
            Self::SlowElection { fsync_ms } => {
                liveness::check_slow_election(callers, Duration::from_millis(fsync_ms)).await
            }
            Self::CrashLoop => restarts::check_crash_loop(callers).await,
            Self::LostTail => restarts::check_lost_tail(callers).await,
            Self::ClockSteps => clock_steps::verify(callers).await,
            Self::FailedRotations => failed_rotations::verify(callers).await,
            Self::DelayedRequests => delayed_requests::verify(callers).await,
            Self::Retry => delayed_requests::check_retry(callers).await,
            Self::Latency => latency::verify(callers).await,
            Self::Visibility => acknowledged::check_visibility(callers).await,
            Self::Durability => acknowledged::check_durability(callers).await,
            Self::MinorityReads => acknowledged::check_no_stale_minority_reads(callers).await,
            Self::IsolatedRead => acknowledged::check_isolated_read(callers).await,
            Self::PowerCut => acknowledged::check_power_cut(callers).await,
            Self::Lease => times::check_lease(callers).await,
            Self::Vote => overlapping_elections::check_vote_survives(callers).await,
            Self::Silence => liveness::check_recovery_from_silence(callers).await,
            Self::WrongClocks => liveness::check_recovery_from_wrong_clocks(callers).await,
            Self::LostAddition => members::repeat_lost_addition(callers).await,
            Self::Replicas => replicas::verify(callers).await,
        }
    }
}

/// Runs `work`, and replaces a member meanwhile if `changes_members` is set.
async fn with_member_change(
    callers: &Callers,
    changes_members: bool,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    if !changes_members {
        return work.await;
    }
    let change = async {
        sleep(choose(|rng| rng.random_range(Duration::ZERO..MEMBER_CHANGE_DELAY_MAX))).await;
        members::replace(callers, &[]).await
    };
    try_join(work, change).await.map(drop)
}
