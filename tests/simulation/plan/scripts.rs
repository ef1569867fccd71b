//! Scripts: plans that lead straight to one situation. The seed still decides all timings, and
//! every script must pass with every seed.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{Feature, Plan, Step};
use crate::invariants::local_checks::FollowerFault;
use crate::partial_failures::FaultKind::{
    BlockedPort, BriefHang, CutLink, FailingDisk, ForeignCluster, HungDisk, InterruptedTransfer,
    LargePacketsFrom, LargePacketsTo, LossyLink, OlderDisk, OlderDiskInElection, PacketLoss,
    SlowCatchUp, SlowPeerDisks, UnreadableSector,
};
use crate::partial_failures::Target::{Follower, Leader};
use crate::partial_failures::{FaultKind, Scenario, Target};

/// This suffix of a script's name spreads the nodes over three regions.
const REGIONS_SUFFIX: &str = "-in-regions";

type Script = (&'static str, fn() -> Plan);

/// The scripts that need the regions that they have.
const FIXED_SCRIPTS: &[Script] = &[
    ("all-features", || Plan::with_features(&Feature::ALL.into(), 0)),
    ("latency", || Plan::new([Step::Latency]).in_regions()),
];

/// The scripts that run in one data centre, and also across regions.
const SCRIPTS: &[Script] = &[
    ("calls", || Plan::new([Step::Calls { operations_min: 0 }])),
    ("many-calls", || Plan::new([Step::Calls { operations_min: 2_000 }])),
    ("random-faults", || {
        Plan::new([
            Step::RandomFaults { operations_min: 0, changes_members: false },
            Step::Replicas,
        ])
    }),
    ("failover", || Plan::new([Step::Failover])),
    ("slow-election", || {
        Plan::new([200, 400, 1_000].map(|fsync_ms| Step::SlowElection { fsync_ms }))
    }),
    ("crash-loop", || Plan::new([Step::CrashLoop, Step::Replicas])),
    ("lost-tail", || Plan::new([Step::LostTail, Step::Replicas])),
    ("clock-steps", || Plan::new([Step::ClockSteps, Step::Replicas])),
    ("failed-rotations", || Plan::new([Step::FailedRotations, Step::Replicas])),
    ("retry", || Plan::new([Step::Retry, Step::Replicas])),
    ("delayed-requests", || Plan::new([Step::DelayedRequests])),
    ("lease", || Plan::new([Step::Lease])),
    ("vote", || Plan::new([Step::Vote])),
    ("power-cut", || Plan::new([Step::PowerCut])),
    ("durability", || Plan::new([Step::Durability])),
    ("visibility", || Plan::new([Step::Visibility])),
    ("isolated-node", || Plan::new([Step::IsolatedRead])),
    ("isolated-leader", || Plan::new([Step::MinorityReads])),
    ("isolated-pair", || with_five_voters(Plan::new([Step::MinorityReads]))),
    ("outages", || {
        let outage = |spares_leader| Step::Outage { spares_leader, changes_members: false };
        let mut plan = Plan::new([true, false].map(outage));
        plan.cluster.is_quiet = true;
        plan
    }),
    // Local checks.
    ("frozen-checker", || revocations(&[FollowerFault::Frozen])),
    ("isolated-checker", || revocations(&[FollowerFault::Partitioned; 8])),
    ("checks-turned-off", || revocations(&[FollowerFault::TurnedOff])),
    ("removed-checker", || revocations(&[FollowerFault::Removed])),
    // Slow and partial failures. Node 1 is the first leader, and the leadership moves to a higher
    // priority after 30 s.
    ("hung-leader", || single(HungDisk, Leader)),
    ("hung-follower", || single(HungDisk, Follower)),
    ("brief-hang", || Plan { priorities: vec![2, 1, 1], ..single(BriefHang, Leader) }),
    ("failing-disk", || single(FailingDisk, Leader)),
    ("slow-disks", || single(SlowPeerDisks(30), Leader)),
    ("very-slow-disks", || single(SlowPeerDisks(400), Leader)),
    ("unreadable-sector", || single(UnreadableSector, Leader)),
    ("older-disk", || single(OlderDisk, Follower)),
    ("older-disk-in-election", || single(OlderDiskInElection, Follower)),
    ("large-packets-from-leader", || single(LargePacketsFrom, Leader)),
    ("large-packets-to-leader", || single(LargePacketsTo, Leader)),
    ("blocked-port", || single(BlockedPort, Leader)),
    ("lossy-link", || single(LossyLink, Follower)),
    ("packet-loss", || partial(Scenario::single(PacketLoss, Leader).lasting(seconds(600)))),
    ("cut-link", || {
        let scenario = Scenario::single(CutLink, Follower).lasting(seconds(35));
        Plan { priorities: vec![1, 2, 1], ..partial(scenario) }
    }),
    ("slow-catch-up", || single(SlowCatchUp, Follower)),
    ("interrupted-transfer", || single(InterruptedTransfer, Follower)),
    ("foreign-cluster", || single(ForeignCluster, Follower)),
    // Situations in which random seeds have found bugs.
    ("silent-connections", || Plan::new([Step::Silence])),
    ("corrected-clocks", || Plan::new([Step::WrongClocks])),
    ("lost-addition", || {
        let mut plan = Plan::new([Step::LostAddition, Step::Replicas]);
        plan.cluster.has_spare_node = true;
        plan
    }),
    ("removed-members-address-is-reused", || {
        let scenario = Scenario::single(ForeignCluster, Follower);
        let scenario = Scenario { changes_members: true, has_outage: true, ..scenario };
        let mut plan = with_five_voters(partial(scenario));
        plan.cluster.has_spare_node = true;
        plan
    }),
    ("leader-with-cut-link", || Plan {
        priorities: vec![2, 0, 2],
        ..partial(Scenario::single(CutLink, Leader).lasting(seconds(100)))
    }),
    ("stalled-leader-loses-link", || {
        let scenario = Scenario::single(LargePacketsFrom, Leader).then(seconds(2), CutLink, Leader);
        Plan { priorities: vec![0, 0, 2], ..partial(scenario) }
    }),
    ("leader-with-cut-link-stalls", || {
        let scenario = Scenario::single(CutLink, Leader).then(seconds(11), LargePacketsTo, Leader);
        Plan { priorities: vec![1, 0, 1], ..partial(scenario) }
    }),
    ("former-leader-returns", || {
        partial(
            Scenario::single(BriefHang, Leader)
                .then(seconds(4), CutLink, Leader)
                .lasting(seconds(140)),
        )
    }),
    ("two-leaders-stall", || {
        let scenario =
            Scenario::single(LargePacketsFrom, Leader).then(seconds(10), LargePacketsFrom, Leader);
        Plan { priorities: vec![1, 2, 0], ..partial(scenario.lasting(seconds(90))) }
    }),
];

/// Returns the names of all scripts.
pub fn names() -> impl Iterator<Item = String> {
    let fixed_names = FIXED_SCRIPTS.iter().map(|(name, _)| (*name).to_owned());
    let both_names = |(name, _): &Script| [(*name).to_owned(), format!("{name}{REGIONS_SUFFIX}")];
    fixed_names.chain(SCRIPTS.iter().flat_map(both_names))
}

/// Returns the plan of the script with this name.
pub fn plan(name: &str) -> Result<Plan> {
    let find = |scripts: &[Script], name: &str| {
        scripts.iter().find(|(other, _)| *other == name).map(|(_, plan)| plan())
    };
    let plan = match name.strip_suffix(REGIONS_SUFFIX) {
        Some(name) => find(SCRIPTS, name).map(Plan::in_regions),
        None => find(SCRIPTS, name).or_else(|| find(FIXED_SCRIPTS, name)),
    };
    plan.with_context(|| {
        format!("unknown script {name:?}: choose one of {}", names().collect::<Vec<_>>().join(", "))
    })
}

fn revocations(faults: &'static [FollowerFault]) -> Plan {
    Plan::new([Step::Revocations(faults)])
}

fn single(kind: FaultKind, target: Target) -> Plan {
    partial(Scenario::single(kind, target))
}

fn partial(scenario: Scenario) -> Plan {
    Plan::new([Step::PartialFailure(scenario), Step::Replicas])
}

fn with_five_voters(mut plan: Plan) -> Plan {
    plan.cluster.voters = 5;
    plan
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
