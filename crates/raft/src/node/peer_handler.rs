//! Handles the requests of other nodes. The peer server decodes each request and calls a method of
//! [`PeerHandler`], which this file implements by passing the request to the right component.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use jeton_core::ids::{ClusterId, Position};
use jeton_core::read;
use jeton_storage::disk::Disk;
use jeton_storage::state::{BaseReader, StateError};
use tokio::time::Instant;

use super::NodeComponents;
use crate::health::status::NodeStatus;
use crate::host::worker;
use crate::maintenance::state_repair;
use crate::peer::applied_floor::AppliedFloor;
use crate::peer::boot_ids::BootIds;
use crate::peer::handler::{
    ClusterView, Forwarded, HealthReport, Introduction, IntroductionResponse, PeerHandler,
    ReadIndexError, ReportResponse,
};
use crate::store::state_machine::MarkerMetadata;
use crate::store::{Raft, Snapshot, stores};
use crate::types::errors::ReadError;
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::node_health::NodeHealth;
use crate::types::reply_sink::ReplySink;
use crate::types::{LogId, NodeId, Vote};

/// The server layer's callbacks for peer requests. They serve the reads that other nodes forward,
/// and describe this node for the cluster status.
pub trait RelayHandler: Send + Sync {
    /// Encodes the details that the server layer reports about this node. The caller adds the
    /// returned bytes to `status`.
    fn report(&self, status: &NodeStatus) -> Bytes;

    /// Serves one encoded read. Returns `None` if that isn't possible before the deadline.
    fn handle_read(&self, read: Bytes, deadline: Instant) -> BoxFuture<'static, Option<Bytes>>;
}

#[tonic::async_trait]
impl PeerHandler for NodeComponents {
    fn identity(&self) -> (ClusterId, NodeId) {
        (self.replica.cluster(), self.replica.id())
    }

    fn member_address(&self, node: NodeId) -> Option<String> {
        self.replica.peers().addresses().get(node).map(|member| member.peer_addr)
    }

    fn boot_ids(&self) -> Arc<BootIds> {
        Arc::clone(self.replica.peers().boot_ids())
    }

    fn applied_floor(&self) -> AppliedFloor {
        self.replica.peers().applied_floor()
    }

    fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    fn persisted_vote(&self) -> Result<Option<Vote>, ReadIndexError> {
        match self.replica.health() {
            NodeHealth::Stopping => Err(ReadIndexError::Stopping),
            _ => Ok(self.replica.persisted_vote()),
        }
    }

    /// Returns the leader's vote if this node had considered that leader down, and it is reachable
    /// again. This node must then reject pre-votes itself, because openraft no longer does.
    fn protected_vote(&self) -> Option<Vote> {
        let vote = self.replica.persisted_vote()?;
        if self.replica.peer_table().leader_is_back() { Some(vote) } else { None }
    }

    fn record_heartbeat(&self, vote: Vote) {
        self.replica.record_heartbeat(vote);
    }

    fn check_leader_log(&self, vote: Vote, log_ids: &[LogId]) -> Result<(), String> {
        self.leader_check.check(&self.replica, vote, log_ids)
    }

    fn handle_lost_entries(&self) {
        // Use a separate task, because the leader may cancel its call.
        let introductions = Arc::clone(&self.introductions);
        tokio::spawn(async move { introductions.stop_as_outdated().await });
    }

    fn handle_forwarded(
        &self,
        from: NodeId,
        commands: Vec<Forwarded>,
        replies: Arc<dyn ReplySink>,
    ) {
        self.writes.enqueue_forwarded(from, commands, replies);
    }

    async fn read_index(
        &self,
        confirmed_by_follower: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError> {
        let leadership = self.replica.leadership();
        if !leadership.is_leader() {
            return Err(leadership.role.not_leader().into());
        }

        match self.reads.index_for_follower(confirmed_by_follower, deadline).await {
            Ok(index) => {
                self.replica.progress().follower_waiters.record_waiter();
                Ok(index)
            }
            Err(ReadError::Shutdown) => Err(ReadIndexError::Stopping),
            Err(_) => Err(ReadIndexError::NoQuorum),
        }
    }

    fn promises(&self, to: NodeId) -> BoxStream<'static, LogId> {
        self.replica.promises_to(to)
    }

    async fn serve_relayed_read(&self, operation: Bytes, deadline: Instant) -> Option<Bytes> {
        // If this node lags too, decline the forwarded read, because this node would have to
        // forward it once more.
        if self.reads.is_lagging() {
            return None;
        }
        self.relay.get()?.handle_read(operation, deadline).await
    }

    async fn wait_applied(&self, position: Position, deadline: Instant) -> bool {
        self.replica.progress().follower_waiters.record_waiter();
        self.reads.has_applied(position, deadline).await
    }

    fn health_report(&self, report: HealthReport) -> Result<ReportResponse, NotLeader> {
        let leadership = self.replica.leadership();
        if !leadership.is_leader() {
            return Err(leadership.role.not_leader());
        }

        // Refuse the health reports of a removed node. That node then contacts the members again
        // with an introduction request, and learns of its removal from the leader's response.
        if !leadership.has_member(report.node) {
            return Err(NotLeader { leader: None });
        }

        Ok(self.monitor.evaluate_report(report))
    }

    fn has_log_space(&self, bytes: usize) -> bool {
        self.replica.log().has_capacity(bytes)
    }

    fn incoming_dir(&self) -> PathBuf {
        stores::state_dir(self.replica.config())
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.replica.disk())
    }

    /// Verifies the whole snapshot file on a separate thread, since that may take long.
    async fn verify_snapshot(&self, received: &Snapshot) -> Result<(), String> {
        let Snapshot { meta, snapshot: file } = received;
        let state = self.replica.state().clone();
        let disk = Arc::clone(self.replica.disk());
        let path = file.path.clone();

        let verification = worker::run("jeton-verify", move || match state.receive(&path) {
            Ok(received) => Ok((received.marker().clone(), Some(Box::new(received)))),
            // This node's state is at least as new as the snapshot, so openraft will not install
            // the snapshot. Read only the file's metadata.
            Err(StateError::NotNewer { .. }) => {
                Ok((BaseReader::open(disk.as_ref(), &path)?.marker().clone(), None))
            }
            Err(error) => Err(error),
        });
        let (marker, received) = verification
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error: StateError| error.to_string())?;

        // The snapshot must use a supported feature level, and match the leader's metadata.
        let decoded_marker =
            MarkerMetadata::decode(&marker.opaque).map_err(|error| error.to_string())?;
        let membership = decoded_marker.membership().map_err(|error| error.to_string())?;
        if let Err(unsupported) =
            decoded_marker.level().check_supported(self.replica.progress().levels.highest_supported)
        {
            // This node can catch up only through this snapshot, but its release can't read it. So
            // the node has to stop.
            self.replica.fail(unsupported.to_string());
            return Err(unsupported.to_string());
        }
        if decoded_marker.applied() != meta.last_log_id || membership != meta.last_membership {
            return Err("the snapshot file does not match its metadata".to_owned());
        }

        *file.received_base.lock() = received;
        Ok(())
    }

    async fn stream_base(
        &self,
        to: NodeId,
        index_min: u64,
    ) -> std::io::Result<BoxStream<'static, std::io::Result<Bytes>>> {
        state_repair::stream_base(&self.replica, to, index_min).await
    }

    async fn handle_introduction(&self, caller: Introduction) -> IntroductionResponse {
        self.introductions.handle_introduction(caller).await
    }

    fn cluster_view(&self) -> ClusterView {
        let leadership = self.replica.leadership();
        let ever_had_tenant = self.replica.with_view(|rows, _| read::ever_had_tenant(rows));
        let has_logins = self.replica.with_view(|rows, _| read::has_logins(rows));
        let is_used = matches!(ever_had_tenant, Ok(Ok(true)));
        let (last_ready_at, _) = self.reads.readiness_times();

        ClusterView {
            members: leadership.members.as_ref().clone(),
            leader: leadership.role.leader(self.replica.id()),
            begins_at: Some(self.replica.progress().position_base.load(Ordering::Acquire)),
            // The cluster counts as serving if this node has become ready, is still ready, and a
            // tenant has ever existed.
            serves: last_ready_at.is_some() && !self.reads.has_lost_readiness() && is_used,
            has_logins: matches!(has_logins, Ok(Ok(true))),
            clusters_seen: self.monitor.clusters_seen(),
            tenants_created_at: self.monitor.original_tenant_times(),
            yielded_to: self.replica.yield_state().older_cluster(),
        }
    }
}
