//! Health monitoring of this node and its cluster: member reports, problems and status.
//!
//! An `Alarm` is a problem that a node detects in itself and reports to the other members. The
//! status lists each one as a `HealthProblem`, next to the problems that are derived from other
//! data.

pub(crate) mod backlog;
mod handshakes;
mod members;
mod new_connections;
pub(crate) mod other_clusters;
pub(crate) mod problem;
pub(crate) mod reports;
mod round_trips;
mod slow_disk;
pub(crate) mod stalls;
pub(crate) mod status;
pub(crate) mod tolerance;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use jeton_core::health::ProblemKind;
use parking_lot::Mutex;

use crate::maintenance::compaction::Compaction;
use crate::maintenance::file_checks::FileChecks;
use crate::membership::Membership;
use crate::membership::introductions::Introductions;
use crate::peer::member_names::MemberNames;
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::types::alarm::Alarm;
use crate::write::WriteCoordinator;
use crate::write::disk_space::DiskSpace;
use backlog::BacklogMonitor;
use other_clusters::sightings::Sightings;
use slow_disk::SlowDiskDetector;
use stalls::StallPercentage;
use status::NodeStatus;

/// Collects the health of this node's components, and exchanges health reports with the other
/// members.
pub(crate) struct HealthMonitor {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    writes: Arc<WriteCoordinator>,
    disk_space: Arc<DiskSpace>,
    compaction: Arc<Compaction>,
    membership: Arc<Membership>,
    introductions: Arc<Introductions>,
    member_names: Arc<MemberNames>,
    /// The share of time in which the host didn't schedule this node.
    stall_percentage: StallPercentage,
    slow_disk: Mutex<SlowDiskDetector>,
    backlog: BacklogMonitor,
    /// The problems to report because other clusters were detected at the addresses in `--join`.
    other_clusters: Mutex<Vec<Alarm>>,
    /// Which clusters this node has found at which addresses.
    sightings: Mutex<Sightings>,
    refused_handshakes: Mutex<Vec<Alarm>>,
    /// The members to which this node can't open new connections.
    failed_connections: Mutex<Vec<Alarm>>,
    pub(crate) file_checks: FileChecks,
    /// Problems that the server layer has reported.
    server_alarms: Mutex<Vec<Alarm>>,
    describe_node: OnceLock<DescribeNode>,
}

/// A callback with which the server layer encodes its own details about this node, for inclusion in
/// the cluster status.
type DescribeNode = Box<dyn Fn(&NodeStatus) -> Bytes + Send + Sync>;

impl HealthMonitor {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<ReadCoordinator>,
        writes: &Arc<WriteCoordinator>,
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
            slow_disk: Mutex::default(),
            backlog: BacklogMonitor::default(),
            other_clusters: Mutex::default(),
            sightings: Mutex::default(),
            refused_handshakes: Mutex::default(),
            failed_connections: Mutex::default(),
            file_checks: FileChecks::new(),
            server_alarms: Mutex::default(),
            describe_node: OnceLock::new(),
        }
    }

    /// Sets the callback with which the server layer encodes its own details about this node for
    /// the cluster status. Only the first call has an effect.
    pub(crate) fn set_describe_callback(&self, describe: DescribeNode) {
        let _ = self.describe_node.set(describe);
    }

    /// Replaces the problems that the server layer has reported.
    pub(crate) fn set_server_alarms(&self, alarms: Vec<Alarm>) {
        *self.server_alarms.lock() = alarms;
    }

    /// Returns this node's problems, including those of the server layer.
    fn own_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.server_alarms.lock().clone();
        alarms.extend(self.replica.yield_state().alarm());
        alarms.extend(self.other_clusters.lock().clone());
        alarms.extend(self.refused_handshakes.lock().clone());
        alarms.extend(self.connection_alarms());
        alarms.extend(self.file_checks.alarms());
        alarms.extend(self.disk_space.low_space_problem());
        alarms.extend(self.disk_space.no_space_problem());
        alarms.extend(self.stall_percentage.alarm());
        alarms.extend(self.slow_disk.lock().alarm());
        alarms.extend(self.backlog.alarm());
        alarms.extend(self.sled_alarm());
        alarms.extend(self.replica.supervisor().alarm());
        alarms
    }

    /// Returns a problem if this node should read its rows from sled, but can't.
    fn sled_alarm(&self) -> Option<Alarm> {
        let error = self.replica.state().sled_error()?;
        let description = format!("it can't use sled, so the native engine serves reads ({error})");
        Some(Alarm::new(ProblemKind::SledUnusable, description))
    }
}
