//! Health monitoring of this node and its cluster: member reports, problems and status.

pub(crate) mod backlog;
mod members;
pub(crate) mod other_clusters;
pub(crate) mod problem;
pub(crate) mod reports;
mod round_trips;
pub(crate) mod stalls;
pub(crate) mod status;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::maintenance::compaction::Compaction;
use crate::membership::Membership;
use crate::membership::introductions::Introductions;
use crate::peer::member_names::MemberNames;
use crate::read::Reads;
use crate::replica::Replica;
use crate::types::trouble::Trouble;
use crate::write::Writes;
use crate::write::disk_space::DiskSpace;
use backlog::BacklogMonitor;
use stalls::StallPercentage;
use status::Status;

/// Collects the health of this node's components, and exchanges health reports with the other
/// members.
pub(crate) struct HealthMonitor {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    disk_space: Arc<DiskSpace>,
    compaction: Arc<Compaction>,
    membership: Arc<Membership>,
    introductions: Arc<Introductions>,
    member_names: Arc<MemberNames>,
    /// The share of time in which the host didn't schedule this node.
    stall_percentage: StallPercentage,
    backlog: BacklogMonitor,
    /// The problems to report because other clusters were detected at the addresses in `--join`.
    other_clusters: Mutex<Vec<Trouble>>,
    /// Problems that the server layer has reported.
    server_troubles: Mutex<Vec<Trouble>>,
    describe_node: OnceLock<DescribeNode>,
}

/// A callback with which the server layer encodes its own details about this node, for inclusion in
/// the cluster status.
type DescribeNode = Box<dyn Fn(&Status) -> Bytes + Send + Sync>;

impl HealthMonitor {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        writes: &Arc<Writes>,
        compaction: &Arc<Compaction>,
        membership: &Arc<Membership>,
        introductions: &Arc<Introductions>,
        names: &Arc<MemberNames>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            writes: Arc::clone(writes),
            disk_space: Arc::clone(writes.disk_space()),
            compaction: Arc::clone(compaction),
            membership: Arc::clone(membership),
            introductions: Arc::clone(introductions),
            member_names: Arc::clone(names),
            stall_percentage: StallPercentage::default(),
            backlog: BacklogMonitor::default(),
            other_clusters: Mutex::default(),
            server_troubles: Mutex::default(),
            describe_node: OnceLock::new(),
        }
    }

    /// Sets the callback with which the server layer encodes its own details about this node for
    /// the cluster status. Only the first call has an effect.
    pub(crate) fn set_describe_callback(&self, describe: DescribeNode) {
        let _ = self.describe_node.set(describe);
    }

    /// Replaces the problems that the server layer has reported.
    pub(crate) fn set_server_troubles(&self, troubles: Vec<Trouble>) {
        *self.server_troubles.lock() = troubles;
    }

    /// Returns this node's problems, including those of the server layer.
    fn own_troubles(&self) -> Vec<Trouble> {
        let mut troubles = self.server_troubles.lock().clone();
        troubles.extend(self.replica.yield_state().trouble());
        troubles.extend(self.other_clusters.lock().clone());
        troubles.extend(self.disk_space.low_space_problem());
        troubles.extend(self.stall_percentage.trouble());
        troubles.extend(self.backlog.trouble());
        troubles
    }
}
