//! Chooses the cluster and the faults of a simulation of partial failures.

use std::ops::Range;
use std::time::Duration;

use jeton_harness::availability::TimeLimits;
use jeton_server::config::Timing;
use rand::Rng as _;

use crate::node::ClusterConfig;
use crate::regions::RegionRoundTrips;
use crate::world::{chance, choose, with_independent_rng};

/// The scenarios below this number are scripted, and as short as possible. The others are random.
const FIRST_RANDOM_SCENARIO: u64 = 100;
/// The duration of the faults in a random scenario.
const FAULT_DURATION_S: Range<u64> = 60..180;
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
const PREPARED_FAULTS: [FaultKind; 5] = [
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

/// The plan of one simulation.
#[derive(Debug)]
pub struct Scenario {
    pub cluster: ClusterConfig,
    /// The setting `leader_priority` of each node.
    pub priorities: Vec<u32>,
    pub first_fault: PartialFault,
    pub second_fault: Option<PartialFault>,
    pub second_fault_delay: Duration,
    /// How long the faults last. They always outlast the time to notice.
    pub duration: Duration,
}

impl Scenario {
    /// Returns the scenario with this number. With an odd number, the nodes are in three regions.
    pub fn new(number: u64) -> Self {
        let mut scenario = if number < FIRST_RANDOM_SCENARIO {
            Self::scripted(number / 2)
        } else {
            Self::random()
        };
        if number % 2 == 1 {
            scenario.cluster.timing = Timing::Regions;
            scenario.cluster.regions = Some(RegionRoundTrips::random());
        }
        let hangs_disk =
            |fault: PartialFault| matches!(fault.kind, FaultKind::HungDisk | FaultKind::BriefHang);
        scenario.cluster.may_hang_disks =
            hangs_disk(scenario.first_fault) || scenario.second_fault.is_some_and(hangs_disk);
        scenario
    }

    pub fn time_limits(&self) -> TimeLimits {
        let limits = match self.cluster.timing {
            Timing::Local => TimeLimits::LOCAL,
            Timing::Regions => TimeLimits::REGIONS,
        };
        if self.second_fault.is_some() { limits.with_slow_failover() } else { limits }
    }

    /// Returns whether the faults are so mild that the cluster must not react to them.
    pub fn is_harmless(&self) -> bool {
        self.first_fault.kind == FaultKind::PacketLoss && self.second_fault.is_none()
    }

    /// Node 1 is the first leader. The leadership moves to a higher priority after 30 s.
    fn scripted(script: u64) -> Self {
        match script {
            0 => Self::single(FaultKind::HungDisk, Target::Leader),
            1 => Self::single(FaultKind::LargePacketsFrom, Target::Leader),
            2 => Self::single(FaultKind::HungDisk, Target::Follower),
            3 => Self {
                priorities: vec![1, 2, 1],
                duration: Duration::from_secs(35),
                ..Self::single(FaultKind::CutLink, Target::Follower)
            },
            4 => Self::single(FaultKind::SlowCatchUp, Target::Follower),
            5 => Self::single(FaultKind::OlderDisk, Target::Follower),
            6 => Self::single(FaultKind::ForeignCluster, Target::Follower),
            7 => Self::single(FaultKind::UnreadableSector, Target::Leader),
            8 => Self::single(FaultKind::FailingDisk, Target::Leader),
            9 => Self::single(FaultKind::LargePacketsTo, Target::Leader),
            10 => Self {
                priorities: vec![2, 1, 1],
                ..Self::single(FaultKind::BriefHang, Target::Leader)
            },
            12 => Self::single(FaultKind::InterruptedTransfer, Target::Follower),
            13 => Self::single(FaultKind::BlockedPort, Target::Leader),
            14 => Self::single(FaultKind::OlderDiskInElection, Target::Follower),
            15 => Self::single(FaultKind::SlowPeerDisks(80), Target::Leader),
            16 => Self::single(FaultKind::SlowPeerDisks(30), Target::Leader),
            17 => Self::single(FaultKind::LossyLink, Target::Follower),
            _ => Self {
                duration: Duration::from_secs(600),
                ..Self::single(FaultKind::PacketLoss, Target::Leader)
            },
        }
    }

    fn random() -> Self {
        let first_fault = PartialFault::random(&[&SUDDEN_FAULTS[..], &PREPARED_FAULTS].concat());
        let mut scenario = Self::single(first_fault.kind, first_fault.target);
        scenario.duration = Duration::from_secs(choose(|rng| rng.random_range(FAULT_DURATION_S)));
        if chance(60) {
            scenario.second_fault = Some(PartialFault::random(&SUDDEN_FAULTS));
            let delay_ms = choose(|rng| rng.random_range(SECOND_FAULT_DELAY_MS));
            scenario.second_fault_delay = Duration::from_millis(delay_ms);
        }

        // Five voters survive two broken nodes.
        let five_voters_percent = if scenario.second_fault.is_some() { 50 } else { 10 };
        let voters = if chance(five_voters_percent) { 5 } else { 3 };
        scenario.cluster.voters = voters;
        scenario.cluster.has_host_names = chance(50);
        scenario.cluster.treats_bases_as_large = chance(50);
        scenario.priorities = vec![1; voters];
        if chance(50) {
            scenario.priorities.fill_with(|| choose(|rng| rng.random_range(0..3)));
        }

        // A separate generator keeps the scenarios of the seeds in `seeds.txt` as they are.
        with_independent_rng(1, || {
            if chance(8) {
                scenario.first_fault.kind = FaultKind::BlockedPort;
            }
        });
        scenario
    }

    /// Returns the shortest scenario with one fault, for three voters in one data centre.
    fn single(kind: FaultKind, target: Target) -> Self {
        let cluster = ClusterConfig {
            voters: 3,
            timing: Timing::Local,
            regions: None,
            changes_members: false,
            supports_redis: true,
            local_checks: false,
            only_outages: false,
            operations_min: 0,
            has_host_names: true,
            treats_bases_as_large: true,
            may_hang_disks: false,
        };
        Self {
            cluster,
            priorities: vec![1; cluster.voters],
            first_fault: PartialFault { kind, target },
            second_fault: None,
            second_fault_delay: Duration::ZERO,
            duration: Duration::ZERO,
        }
    }
}

impl PartialFault {
    fn random(kinds: &[FaultKind]) -> Self {
        let kind = kinds[choose(|rng| rng.random_range(0..kinds.len()))];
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
