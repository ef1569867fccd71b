//! What can happen to nodes, and what each fault needs.

use std::fmt;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL to the leader, to any node, or to all at once.
    Kill,
    /// Nodes stand still, and go on as if no time had passed.
    Pause,
    /// No majority runs for longer than the grace of logins that are being refreshed.
    Outage,
    /// A node's clock is up to a day wrong.
    Clock,
    /// A node loses its disk, and is replaced by a new member.
    Member,
    /// Bits flip in the files of a stopped node, one after the other.
    Bit,
    /// A node of an older release becomes one of this build.
    Upgrade,
    /// Links between nodes are cut: in both directions or one, for one node, half of them, or some
    /// pairs.
    Partition,
    /// Disks have no block left.
    FullDisk,
    /// A disk stalls again and again.
    SlowDisk,
    /// One node loses power, or all at once: their disks lose what was not synced.
    Power,
}

/// What a fault needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Needs {
    Nothing,
    /// The binary of an older release.
    Release,
    /// Networks of the nodes' own.
    Network,
    /// Disks of the nodes' own.
    Disks,
}

impl Fault {
    /// All kinds.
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

    /// Its name on the command line and in results.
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

    /// The fault with this name.
    ///
    /// # Errors
    /// If there is none: a message with all names.
    pub fn named(name: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|fault| fault.name() == name).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("there is no such fault; write some of {names}")
        })
    }

    pub(super) fn needs(self) -> Needs {
        match self {
            Self::Kill | Self::Pause | Self::Outage | Self::Clock | Self::Member | Self::Bit => {
                Needs::Nothing
            }
            Self::Upgrade => Needs::Release,
            Self::Partition => Needs::Network,
            Self::FullDisk | Self::SlowDisk | Self::Power => Needs::Disks,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
