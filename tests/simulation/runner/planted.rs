//! What each planted fault must break, and the script that shows it.

use anyhow::{Context as _, Result, bail, ensure};
use jeton_core::planted::PlantedFault;
use jeton_harness::invariant::Invariant;

use super::Run;

pub const DISABLED_MESSAGE: &str =
    "a release build needs --features jeton-core/planted-faults for this";
/// The number of seeds with which a script may try to find its fault. A script must find it with at
/// least every second seed, so that all attempts fail less than once in a million changes.
const ATTEMPTS: u64 = 20;

/// Returns the invariant that `fault` must break, and a script in which it does.
pub fn expectation(fault: PlantedFault) -> (Invariant, &'static str) {
    use Invariant as I;
    use PlantedFault as F;
    match fault {
        F::LostSync => (I::Durability, "power-cut"),
        F::EarlyConfirmation => (I::Durability, "durability-in-regions"),
        F::UnsyncedPromise => (I::Durability, "durability-in-regions"),
        F::ForgottenVote => (I::Votes, "vote"),
        F::UnconfirmedRead => (I::FreshReads, "isolated-node"),
        F::UncountedVotes => (I::FreshReads, "isolated-pair"),
        F::IgnoredPromise => (I::FreshReads, "visibility-in-regions"),
        F::DivergentReplica => (I::Replicas, "retry"),
        F::SecondSuccessor => (I::Families, "many-calls"),
        F::SlidingGrace => (I::ReuseDetection, "calls"),
        F::LenientCutoff => (I::Logouts, "many-calls"),
        F::ForgottenReply => (I::Records, "retry"),
        F::BlindPut => (I::Records, "calls"),
        F::ReusableCode => (I::Records, "many-calls"),
        F::LeftIndexEntry => (I::Listings, "calls"),
        F::RepeatedFence => (I::Locks, "many-calls"),
        F::WallTimeLease => (I::Locks, "lease"),
        F::MissedNotice => (I::Watches, "calls"),
        F::ForgottenRotation | F::UnnoticedStandstill | F::LateWrite => {
            (I::LateRequests, "delayed-requests")
        }
        F::ShortWait | F::UnlistedEnd => (I::LocalChecks, "isolated-checker"),
        F::ForgottenMember => (I::LocalChecks, "removed-checker"),
        F::ForgottenSetting => (I::LocalChecks, "checks-turned-off"),
        F::UnnoticedOutage => (I::HonestRetries, "outages"),
        F::MissingPulse => (I::ReuseDetection, "outages"),
        F::LateElection => (I::Availability, "failover"),
        F::StuckLeader => (I::Availability, "large-packets-from-leader"),
        F::IdleWinner => (I::Reelection, "latency"),
        F::MissedShortcut => (I::Latency, "latency"),
        F::ImpatientLink => (I::CatchUp, "slow-catch-up-in-regions"),
        F::StaleLinks => (I::HandOvers, "cut-link-in-regions"),
        F::HastyReturn => (I::HandOvers, "brief-hang-in-regions"),
        F::UnfencedRollback => (I::OldCopies, "older-disk-in-regions"),
        F::OutdatedVote => (I::OldCopies, "older-disk-in-election-in-regions"),
        F::UnnoticedStall => (I::HonestCheck, "hung-follower-in-regions"),
        F::UnnoticedSlowDisk => (I::HonestCheck, "very-slow-disks"),
        F::EagerCandidate => (I::Availability, "slow-election"),
        F::ForgottenStarts => (I::IntactNodes, "crash-loop"),
        F::ShortenedLog => (I::LostTails, "lost-tail"),
        F::UnreportedFailure => (I::HonestRetries, "failed-rotations-in-regions"),
        F::IgnoredClockStep => (I::ClockSteps, "clock-steps"),
    }
}

/// Returns the fault with this name.
pub fn find(name: &str) -> Result<PlantedFault> {
    ensure!(PlantedFault::CAN_BE_PLANTED, DISABLED_MESSAGE);
    let fault = PlantedFault::ALL.iter().find(|fault| format!("{fault:?}") == name);
    fault
        .copied()
        .with_context(|| format!("unknown fault {name:?}: choose one of {:?}", PlantedFault::ALL))
}

/// Checks that `fault` breaks its invariant, in a run that passes without the fault.
pub fn check(fault: PlantedFault) -> Result<String> {
    let (invariant, script) = expectation(fault);
    let mut last_lines = Vec::new();
    for seed in 0..ATTEMPTS {
        let run = Run { seed, script: Some(script.to_owned()), fault: Some(fault) };
        let outcome = run.simulate_in_child()?;
        if outcome.has_broken(invariant) {
            Run { fault: None, ..run.clone() }.expect_pass()?;
            return Ok(run.to_string());
        }
        last_lines.push(outcome.last_line);
    }
    bail!("the script {script} never breaks {invariant:?}:\n{}", last_lines.join("\n"))
}
