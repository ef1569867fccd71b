//! The slow and partial failures that one simulation injects.

use std::ops::Range;
use std::time::Duration;

use jeton_harness::availability::TimeLimits;
use jeton_server::config::Timing;
use rand::Rng as _;

use crate::node::ClusterConfig;
use crate::world::{chance, choose, pick};

/// The duration of the faults in a random scenario.
const FAULT_DURATION_S: Range<u64> = 20..80;
/// The time between the first and the second fault. Often the cluster is still reacting.
const SECOND_FAULT_DELAY_MS: Range<u64> = 0..12_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The node's disk never completes an operation.
    HungDisk,
    /// Each fsync of the node returns an error.
    FailingDisk,
    /// Each fsync of all other nodes takes this percentage of the shortest election timeout.
    SlowPeerDisks(u32),
    /// The large packets that the node sends to its peers are lost.
    LargePacketsFrom,
    /// The large packets that its peers send to the node are lost.
    LargePacketsTo,
    /// A firewall drops the packets to the node's peer port. The node's own calls work.
    BlockedPort,
    /// The node's links have a low rate.
    SlowLinks,
    /// All links between nodes lose 1 % of their packets.
    PacketLoss,
    /// The link between the node and a follower loses over a quarter of its packets.
    LossyLink,
    /// The link between the node and a follower is cut.
    CutLink,
    /// The node is down.
    Stopped,
    /// The node misses a part of the log, and returns behind slow links.
    SlowCatchUp,
    /// A follower is replaced behind slow links that break repeatedly, while the leader writes new
    /// base files.
    InterruptedTransfer,
    /// The leader's disk hangs until another node leads.
    BriefHang,
    /// A follower restarts from an older copy of its disk.
    OlderDisk,
    /// A follower restarts from a copy that precedes its last start, while the leader is down.
    OlderDiskInElection,
    /// The node restarts with an unreadable sector in its newest base file.
    UnreadableSector,
    /// The node is down, and its address leads to an older, unrelated cluster.
    ForeignCluster,
}

/// The faults that can begin at any moment.
const SUDDEN_FAULTS: [FaultKind; 8] = [
    FaultKind::HungDisk,
    FaultKind::FailingDisk,
    FaultKind::LargePacketsFrom,
    FaultKind::LargePacketsTo,
    FaultKind::SlowLinks,
    FaultKind::PacketLoss,
    FaultKind::CutLink,
    FaultKind::Stopped,
];
/// The faults whose preparation needs a healthy cluster, so that they can only be the first fault.
const PREPARED_FAULTS: [FaultKind; 6] = [
    FaultKind::BlockedPort,
    FaultKind::BriefHang,
    FaultKind::SlowCatchUp,
    FaultKind::OlderDisk,
    FaultKind::UnreadableSector,
    FaultKind::ForeignCluster,
];

/// The role of the node that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Leader,
    Follower,
}

#[derive(Debug, Clone, Copy)]
pub struct PartialFault {
    pub kind: FaultKind,
    pub target: Target,
}

/// One or two faults, and what else happens before their repair.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    pub first_fault: PartialFault,
    pub second_fault: Option<PartialFault>,
    pub second_fault_delay: Duration,
    /// How long the faults are observed. They always outlast the time to notice.
    pub duration: Duration,
    /// Whether the spare node then replaces a member, if a majority works.
    pub changes_members: bool,
    /// Whether an outage follows, if a majority works.
    pub has_outage: bool,
}

impl Scenario {
    /// Returns the shortest scenario with one fault.
    pub const fn single(kind: FaultKind, target: Target) -> Self {
        Self {
            first_fault: PartialFault { kind, target },
            second_fault: None,
            second_fault_delay: Duration::ZERO,
            duration: Duration::ZERO,
            changes_members: false,
            has_outage: false,
        }
    }

    /// Adds a second fault, which begins `delay` after the first.
    pub const fn then(self, delay: Duration, kind: FaultKind, target: Target) -> Self {
        Self {
            second_fault: Some(PartialFault { kind, target }),
            second_fault_delay: delay,
            ..self
        }
    }

    pub const fn lasting(self, duration: Duration) -> Self {
        Self { duration, ..self }
    }

    pub fn random() -> Self {
        let first = PartialFault::random(&[&SUDDEN_FAULTS[..], &PREPARED_FAULTS].concat());
        let duration = Duration::from_secs(choose(|rng| rng.random_range(FAULT_DURATION_S)));
        let scenario = Self::single(first.kind, first.target).lasting(duration);
        if chance(40) {
            return scenario;
        }

        let second = PartialFault::random(&SUDDEN_FAULTS);
        let delay = Duration::from_millis(choose(|rng| rng.random_range(SECOND_FAULT_DELAY_MS)));
        scenario.then(delay, second.kind, second.target)
    }

    pub fn time_limits(&self, cluster: &ClusterConfig) -> TimeLimits {
        let limits = match cluster.timing {
            Timing::Local => TimeLimits::LOCAL,
            Timing::Regions => TimeLimits::REGIONS,
        };
        let limits = if self.second_fault.is_some() { limits.with_slow_failover() } else { limits };
        limits.with_local_checks(cluster.local_checks)
    }

    /// Returns whether the faults are so mild that the cluster must not react to them.
    pub fn is_harmless(&self) -> bool {
        self.first_fault.kind == FaultKind::PacketLoss && self.second_fault.is_none()
    }

    pub fn hangs_disk(&self) -> bool {
        let mut faults = std::iter::once(self.first_fault).chain(self.second_fault);
        faults.any(|fault| matches!(fault.kind, FaultKind::HungDisk | FaultKind::BriefHang))
    }
}

impl PartialFault {
    fn random(kinds: &[FaultKind]) -> Self {
        let kind = pick(kinds);
        let target = match kind {
            // Only a leader that stays in office knows what an older disk has lost.
            FaultKind::OlderDisk => Target::Follower,
            FaultKind::BriefHang => Target::Leader,
            _ if chance(60) => Target::Leader,
            _ => Target::Follower,
        };
        Self { kind, target }
    }
}
