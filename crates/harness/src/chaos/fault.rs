//! The kinds of faults and their requirements.

use std::fmt;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The leader, a random node, or all nodes at once are killed with SIGKILL and restarted.
    Kill,
    /// Nodes are paused with SIGSTOP, and later resumed.
    Pause,
    /// The cluster loses its quorum while clients are refreshing tokens, for longer than the grace
    /// of those tokens.
    Outage,
    /// A node's clock is skewed by up to a day.
    Clock,
    /// A node loses its disk, and is replaced by a new member.
    Member,
    /// Bits flip in the files of a stopped node, one after the other.
    Bit,
    /// A node is upgraded from an older release to this build.
    Upgrade,
    /// The network is partitioned in one of three ways: a node loses its incoming traffic, its
    /// outgoing traffic or both; a minority is separated from the majority; or individual links are
    /// cut.
    Partition,
    /// Disks run out of space.
    FullDisk,
    /// A disk stalls repeatedly.
    SlowDisk,
    /// One node or all nodes lose power, and with it all data that was not fsynced.
    Power,
}

/// A resource that a fault requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultRequirement {
    Nothing,
    /// The binary of an older release.
    Release,
    /// A network namespace for each node.
    Network,
    /// A separate disk for each node.
    Disks,
}

impl Fault {
    /// All kinds of faults.
    pub const ALL: [Self; 11] = [
        Self::Kill,
        Self::Pause,
        Self::Outage,
        Self::Clock,
        Self::Member,
        Self::Bit,
        Self::Upgrade,
        Self::Partition,
        Self::FullDisk,
        Self::SlowDisk,
        Self::Power,
    ];

    /// Returns the fault's name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Outage => "outage",
            Self::Clock => "clock",
            Self::Member => "member",
            Self::Bit => "bit",
            Self::Upgrade => "upgrade",
            Self::Partition => "partition",
            Self::FullDisk => "full-disk",
            Self::SlowDisk => "slow-disk",
            Self::Power => "power",
        }
    }

    /// Parses the name of a fault.
    ///
    /// # Errors
    /// Fails for an unknown name, with a message that lists the valid names.
    pub fn from_name(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|fault| fault.name() == name).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("unknown fault; choose from {names}")
        })
    }

    pub(super) fn requirement(self) -> FaultRequirement {
        match self {
            Self::Kill | Self::Pause | Self::Outage | Self::Clock | Self::Member | Self::Bit => {
                FaultRequirement::Nothing
            }
            Self::Upgrade => FaultRequirement::Release,
            Self::Partition => FaultRequirement::Network,
            Self::FullDisk | Self::SlowDisk | Self::Power => FaultRequirement::Disks,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
