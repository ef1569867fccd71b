//! Handles the requests of other nodes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use jeton_core::ids::{ClusterId, Position};
use jeton_core::read;
use jeton_storage::disk::Disk;
use jeton_storage::log::LogError;
use jeton_storage::state::{BaseReader, StateError};
use tokio::time::Instant;

use super::Parts;
use crate::health::status::Status;
use crate::host::worker;
use crate::peer::handler::{
    ClusterView, Forwarded, HealthReport, Introduction, IntroductionAnswer, PeerHandler,
    ReadIndexError, ReportAnswer,
};
use crate::store::state_machine::MarkerForm;
use crate::store::{Raft, Snapshot, stores};
use crate::types::errors::ReadError;
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::node_health::Health;
use crate::types::reply_sink::ReplySink;
use crate::types::{LogId, NodeId, Vote};

/// Answers reads that other nodes forward, and describes this node to them.
pub trait RelayHandler: Send + Sync {
    /// Returns this node's encoded description of itself, which `status` doesn't contain yet.
    fn report(&self, status: &Status) -> Bytes;

    /// Serves one encoded read. Returns `None` if that isn't possible before the deadline.
    fn answer(&self, read: Bytes, deadline: Instant) -> BoxFuture<'static, Option<Bytes>>;
}

#[tonic::async_trait]
impl PeerHandler for Parts {
    fn identity(&self) -> (ClusterId, NodeId) {
        (self.replica.cluster(), self.replica.id())
    }

    fn raft(&self) -> &Raft {
        self.replica.raft()
    }

    fn held_vote(&self) -> Result<Option<Vote>, ReadIndexError> {
        match self.replica.health() {
            Health::Stopping => Err(ReadIndexError::Stopping),
            _ => Ok(self.replica.held_vote()),
        }
    }

    fn protected_vote(&self) -> Option<Vote> {
        self.replica.held_vote().filter(|_| self.replica.liveness().leader_is_back())
    }

    fn forwarded(&self, from: NodeId, commands: Vec<Forwarded>, replies: Arc<dyn ReplySink>) {
        self.writes.take_forwarded(from, commands, replies);
    }

    async fn read_index(
        &self,
        counted: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError> {
        let leadership = self.replica.leadership();
        if !leadership.leads() {
            return Err(leadership.role.not_leader().into());
        }
        match self.reads.index_for_follower(counted, deadline).await {
            Ok(index) => {
                self.replica.progress().waited.begin();
                Ok(index)
            }
            Err(ReadError::Shutdown) => Err(ReadIndexError::Stopping),
            Err(_) => Err(ReadIndexError::NoQuorum),
        }
    }

    fn promises(&self, to: NodeId) -> BoxStream<'static, LogId> {
        self.replica.promises_to(to)
    }

    async fn read_for_another(&self, operation: Bytes, deadline: Instant) -> Option<Bytes> {
        // A member that lags itself could only forward the read again.
        self.relay.get().filter(|_| !self.reads.lags())?.answer(operation, deadline).await
    }

    async fn applied(&self, position: Position, deadline: Instant) -> bool {
        self.replica.progress().waited.begin();
        self.reads.has_applied(position, deadline).await
    }

    fn health_report(&self, report: HealthReport) -> Result<ReportAnswer, NotLeader> {
        let leadership = self.replica.leadership();
        if !leadership.leads() {
            return Err(leadership.role.not_leader());
        }
        // The node was removed. If its reports were accepted, it would not introduce itself, and so
        // not learn of its removal.
        if !leadership.has_member(report.node) {
            return Err(NotLeader { leader: None });
        }
        Ok(self.monitor.evaluate_report(report))
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.replica.log().has_room(bytes)
    }

    fn incoming_dir(&self) -> PathBuf {
        stores::state_dir(self.replica.config())
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.replica.disk())
    }

    async fn synced(&self, index: u64) -> Result<(), String> {
        let log = self.replica.log().clone();
        let waited = worker::run("jeton-synced", move || log.wait_synced(index)).await;
        match waited.map_err(|error| error.to_string())? {
            // The entry is covered by the base file, so the log no longer has it.
            Ok(()) | Err(LogError::Absent { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Verifies the whole snapshot file on a separate thread, since that may take long.
    async fn verify_snapshot(&self, received: &Snapshot) -> Result<(), String> {
        let Snapshot { meta, snapshot: file } = received;
        let state = self.replica.state().clone();
        let disk = Arc::clone(self.replica.disk());
        let path = file.path.clone();
        let read = worker::run("jeton-verify", move || match state.receive(&path) {
            Ok(received) => Ok((received.marker().clone(), Some(Box::new(received)))),
            // This node has already applied as much: openraft will see that there is nothing to do.
            Err(StateError::NotNewer { .. }) => {
                Ok((BaseReader::open(disk.as_ref(), &path)?.marker().clone(), None))
            }
            Err(error) => Err(error),
        });
        let (marker, received) = read
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error: StateError| error.to_string())?;
        let form = MarkerForm::decode(&marker.opaque).map_err(|error| error.to_string())?;
        let membership = form.membership().map_err(|error| error.to_string())?;
        if let Err(beyond) = form.level().admit(self.replica.progress().levels.known) {
            // This node can only catch up through this snapshot, so it can't continue.
            self.replica.fail(beyond.to_string());
            return Err(beyond.to_string());
        }
        if form.applied() != meta.last_log_id || membership != meta.last_membership {
            return Err("the file is at another index than announced".to_owned());
        }
        *file.received.lock() = received;
        Ok(())
    }

    async fn introduced(&self, caller: Introduction) -> IntroductionAnswer {
        self.introductions.welcome(caller).await
    }

    fn known(&self) -> ClusterView {
        let leadership = self.replica.leadership();
        let tenants = self.replica.with_view(|rows, _| read::was_used(rows));
        let logins = self.replica.with_view(|rows, _| read::has_logins(rows));
        let is_used = matches!(tenants, Ok(Ok(true)));
        ClusterView {
            members: leadership.members.as_ref().clone(),
            leader: leadership.role.leader(self.replica.id()),
            begins_at: Some(self.replica.progress().base.load(Ordering::Acquire)),
            serves: self.reads.last_proof().0.is_some() && !self.reads.serves_no_more() && is_used,
            has_logins: matches!(logins, Ok(Ok(true))),
            yielded_to: self.replica.yielded().to(),
        }
    }
}
