//! A node: starts, serves and stops consensus, storage and state machine together.
//!
//! A node starts in these steps, and may crash after any of them:
//!
//! 1. Lock the data directory. A crash leaves nothing behind.
//! 2. Form or join a cluster, and write the node's identity to the `STAMP` file. After a crash, the
//!    node starts again with that identity and no data.
//! 3. Open the log and the state. Each completes or undoes its own interrupted operations.
//! 4. Record in the log, the state and the `STAMP` file that the node has taken part in consensus
//!    (see [`jeton_storage::ownership`]). Save the commands to skip (see
//!    [`crate::store::skipped_commands`]).
//! 5. Apply the committed entries. After a crash, they are applied again.
//! 6. On one node of a new cluster, initialise the membership. This step is safe to repeat.
//!
//! Public functions return boxed futures to keep build times down. The body of an `async fn`, with
//! all the consensus code that it calls, would be compiled again in every crate that awaits it.

pub(crate) mod peer_handler;
mod peer_port;
pub(crate) mod start;
mod tasks;
#[cfg(test)]
mod tests;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::access::forming;
use jeton_core::command::Command;
use jeton_core::error::Error;
use jeton_core::ids::{ClusterId, DurationMs, Position, TenantId, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::reply::{Refusal, Reply};
use jeton_core::tables::{ReadTables, TablesError};
use jeton_storage::disk::{Disk, DiskFile};
use jeton_storage::state::StateView;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::bootstrap::StartProgress;
use crate::config::NodeConfig;
use crate::health::status::NodeStatus;
use crate::health::{HealthMonitor, tolerance};
use crate::host::worker;
use crate::leader::transfer::LeaderTransfer;
use crate::maintenance::backup::{self, Backup};
use crate::maintenance::clock_jumps;
use crate::maintenance::compaction::Compaction;
use crate::membership::Membership;
use crate::membership::introductions::Introductions;
use crate::offline::{ChangeKey, WrittenChanges};
use crate::peer::member_names::MemberNames;
use crate::read::local_checks::LocalChecks;
use crate::read::{Consistency, ReadCoordinator, ReadPoint, relay};
use crate::replica::Replica;
use crate::replica::dependencies::NodeDependencies;
use crate::replica::distances::REMOTE_ROUND_TRIP_MIN;
use crate::replica::leader_check::LeaderCheck;
use crate::replica::supervisor::Supervisor;
use crate::store::timeline::EntryTimes;
use crate::types::alarm::Alarm;
use crate::types::errors::{
    MembershipError, MembershipResult, ProposeError, ReadError, StartError,
};
use crate::types::node_health::NodeHealth;
use crate::types::reply_sink::ReplySink;
use crate::types::{Member, NodeId, cluster_age};
use crate::write::WriteCoordinator;
use peer_handler::RelayHandler;

/// A running node. Clones refer to the same node. It runs until [`Node::shutdown`], or until the
/// last clone is dropped.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    components: Arc<NodeComponents>,
    /// The tasks and resources to release when the node stops. `None` once shutdown has begun.
    resources: Mutex<Option<NodeResources>>,
    runtime: Runtime,
}

/// The components of a running node, from the lowest layer up. Only this module has access to all
/// of them; each component and task is given just the components that it calls.
struct NodeComponents {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    writes: Arc<WriteCoordinator>,
    membership: Arc<Membership>,
    introductions: Arc<Introductions>,
    member_names: Arc<MemberNames>,
    compaction: Arc<Compaction>,
    monitor: HealthMonitor,
    transfer: LeaderTransfer,
    leader_check: LeaderCheck,
    /// Answers the reads that other nodes forward.
    relay: OnceLock<Arc<dyn RelayHandler>>,
}

/// The tasks and resources of a running node.
struct NodeResources {
    tasks: Vec<JoinHandle<()>>,
    /// Stops the peer server when a value is sent, or when the sender is dropped.
    server_shutdown: oneshot::Sender<()>,
    checkpointer: jeton_storage::state::Checkpointer,
    apply_watchdog: Arc<crate::store::apply_watch::ApplyWatchdog>,
    data_dir: Arc<jeton_storage::data_dir::DataDir>,
}

/// The Tokio runtime for Raft and the peer protocol. It is separate from the server's runtime, so
/// that client load can't delay heartbeats.
struct Runtime {
    handle: tokio::runtime::Handle,
    dedicated_runtime: Option<tokio::runtime::Runtime>,
}

impl Runtime {
    fn new(threads: usize) -> std::io::Result<Self> {
        if threads == 0 {
            return Ok(Self { handle: tokio::runtime::Handle::current(), dedicated_runtime: None });
        }

        let dedicated_runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("jeton-raft")
            .enable_all()
            .build()?;
        Ok(Self {
            handle: dedicated_runtime.handle().clone(),
            dedicated_runtime: Some(dedicated_runtime),
        })
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which Tokio doesn't allow in an async context.
        if let Some(dedicated) = self.dedicated_runtime.take() {
            dedicated.shutdown_background();
        }
    }
}

/// A node that is still starting. Dropping it aborts the start, which is as safe as a crash at any
/// step.
pub struct StartingNode {
    progress: Arc<StartProgress>,
    disk: Arc<dyn Disk>,
    task: AbortOnDrop,
    runtime: Runtime,
}

type StartResult = Result<(Arc<NodeComponents>, NodeResources), StartError>;

struct AbortOnDrop(JoinHandle<StartResult>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl StartingNode {
    /// Returns the startup progress, which also accepts `cluster init` requests.
    #[must_use]
    pub fn progress(&self) -> Arc<StartProgress> {
        Arc::clone(&self.progress)
    }

    /// Returns the disk through which to write files with secrets into the data directory. It
    /// encrypts those files if encryption is enabled.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Waits until the node takes part in its cluster and has applied all entries that it knows to
    /// be committed.
    ///
    /// # Errors
    /// [`StartError`] contains the reason and, where possible, the remedy.
    pub fn started(mut self) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(async move {
            let task_result = (&mut self.task.0).await;
            let (components, resources) =
                task_result.map_err(|error| StartError::Consensus(error.to_string()))??;
            let resources = Mutex::new(Some(resources));
            let runtime = self.runtime;
            Ok(Node { inner: Arc::new(Inner { components, resources, runtime }) })
        })
    }
}

impl Node {
    /// Starts a node. Returns when the node takes part in its cluster and has applied all entries
    /// that it knows to be committed. For a new cluster with `bootstrap_expect` above 1, this waits
    /// until all initial members are running.
    ///
    /// # Errors
    /// [`StartError`] contains the reason and, where possible, the remedy.
    pub fn start(
        config: NodeConfig,
        dependencies: NodeDependencies,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move { Self::begin(config, dependencies).await?.started().await })
    }

    /// Starts a node in the background. Returns as soon as it has opened its data directory and its
    /// peer port. [`StartingNode::progress`] reports what the node is waiting for.
    ///
    /// # Errors
    /// [`StartError`] if the directory is in use or contains other data.
    pub fn begin(
        config: NodeConfig,
        dependencies: NodeDependencies,
    ) -> BoxFuture<'static, Result<StartingNode, StartError>> {
        Box::pin(async move {
            let runtime = Runtime::new(config.runtime_threads).map_err(StartError::Thread)?;
            let open_result = runtime.handle.spawn(start::open_node(config, dependencies)).await;
            let opened_node =
                open_result.map_err(|error| StartError::Consensus(error.to_string()))??;

            let progress = Arc::clone(&opened_node.progress);
            let disk = Arc::clone(&opened_node.dependencies.disk);
            let task = runtime.handle.spawn(opened_node.finish());
            Ok(StartingNode { progress, disk, task: AbortOnDrop(task), runtime })
        })
    }

    /// Returns the id of this node's cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner.components.replica.cluster()
    }

    /// Returns the creation time encoded in the cluster id, or zero if the id contains none.
    #[must_use]
    pub fn formed_at(&self) -> UnixMs {
        cluster_age::formed_at(self.cluster()).unwrap_or_default()
    }

    /// Returns the earliest issue time (`iat`) that an access token can have if the position in its
    /// `jpos` claim comes from this cluster. See [`forming::horizon`].
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn token_horizon(
        &self,
        rows: &dyn ReadTables,
        meta: &StateMeta,
        tenant: &TenantId,
    ) -> Result<UnixMs, TablesError> {
        let host_now = self.inner.components.replica.wall_clock();
        forming::horizon(rows, meta, tenant, self.formed_at(), host_now)
    }

    /// Returns this node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.components.replica.id()
    }

    /// Submits a client's command. `sink` receives the outcome exactly once, together with `tag`.
    /// `received` is the time at which the request arrived; the time since then is added to the age
    /// that the request itself states.
    ///
    /// A rotation is first evaluated against the local state. A rotation that would change nothing
    /// is served by a linearizable read, without a log entry. Identical rotations share one log
    /// entry.
    pub fn submit(
        &self,
        command: Command,
        received: Instant,
        deadline: Instant,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) {
        self.inner.components.writes.submit(command, Some(received), deadline, tag, sink);
    }

    /// Submits a command that the node itself has created. Unlike a client's request, it can't have
    /// waited in a socket, so it needs no arrival time.
    pub fn submit_internal(&self, command: Command, deadline: Instant, sink: Arc<dyn ReplySink>) {
        self.inner.components.writes.submit(command, None, deadline, 0, sink);
    }

    /// Returns the deadline of a write, shortened by the time for which its request may have waited
    /// unread while this node's process was stalled.
    ///
    /// [`Self::submit`] shortens deadlines by itself. Call this method for requests that wait for
    /// something else before they submit a command, or that change the cluster without a command.
    ///
    /// # Errors
    /// Returns a [`ProposeError`] if the stall was so long that the caller may already have timed
    /// out.
    pub fn write_deadline(
        &self,
        received: Instant,
        deadline: Instant,
    ) -> Result<Instant, ProposeError> {
        let stalls = self.inner.components.replica.stall_detector().stalls_since(received);
        stalls.shorten_deadline(received, deadline, Instant::now())
    }

    /// Proposes a command that the node itself has created, and waits for its reply.
    ///
    /// # Errors
    /// Returns a [`ProposeError`], whose variant shows whether the command may have taken effect.
    pub fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        Box::pin(self.inner.components.writes.propose(command, deadline))
    }

    /// Waits until the local state is fresh enough for a read with `consistency`. A following call
    /// of [`Node::view`] sees at least that state.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if the state isn't fresh enough before the deadline.
    pub fn read_point(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ReadPoint, ReadError>> {
        Box::pin(self.inner.components.reads.read_point(consistency, deadline))
    }

    /// Returns the component that decides when this node may serve checks from its own state,
    /// without first requesting a read index.
    #[must_use]
    pub fn local_checks(&self) -> &LocalChecks {
        self.inner.components.writes.local_checks()
    }

    /// Returns the cluster's current time. This works even if the node lags in applying the log.
    ///
    /// # Errors
    /// [`ReadError`] if no leader responds before the deadline.
    pub fn time(&self, deadline: Instant) -> BoxFuture<'_, Result<UnixMs, ReadError>> {
        Box::pin(self.inner.components.reads.cluster_time(deadline))
    }

    /// Runs `read` on a consistent view of the state. No entries can be applied meanwhile, so read
    /// at most about 64 rows, and never nest calls.
    ///
    /// # Errors
    /// [`TablesError`] if the state can't be read.
    pub fn view<R>(
        &self,
        read: impl FnOnce(&StateView<'_>, &StateMeta) -> Result<R, TablesError>,
    ) -> Result<R, TablesError> {
        self.inner.components.replica.with_view(read)?
    }

    /// Runs a query on a view, like [`Node::view`], and returns a refusal as the inner `Err`.
    ///
    /// # Errors
    /// [`TablesError`] if the state can't be read.
    pub fn query<R>(
        &self,
        query: impl FnOnce(&StateView<'_>, &StateMeta) -> Result<R, Error>,
    ) -> Result<Result<R, Refusal>, TablesError> {
        self.view(|rows, meta| match query(rows, meta) {
            Ok(result) => Ok(Ok(result)),
            Err(error) => Ok(Err(error.refusal()?)),
        })
    }

    /// The status of this node, and of its cluster as this node sees it.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.inner.components.monitor.status()
    }

    /// Returns when this node wrote and applied the entry at `position`. Returns `None` unless the
    /// entry is recent and [`crate::NodeConfig::records_entry_times`] is set.
    #[must_use]
    pub fn times(&self, position: Position) -> Option<EntryTimes> {
        let progress = self.inner.components.replica.progress();
        let position_base = progress.position_base.load(Ordering::Acquire);
        // The low `PLACE_BITS` bits of a position number the commands within one log entry. The
        // high bits are the entry's log index plus `position_base`, a fixed offset of this cluster.
        let index = (position.0 >> Position::PLACE_BITS).checked_sub(position_base)?;
        progress.timeline.as_ref()?.get(index)
    }

    /// Returns a callback that computes how many bytes of optional files should be deleted to free
    /// disk space. The target is 25 % more free space than the `disk_low` threshold, so that
    /// optional files never trigger that warning. The callback doesn't keep the node alive.
    #[must_use]
    pub fn lacking_space(&self) -> Box<dyn Fn() -> u64 + Send> {
        let components = Arc::downgrade(&self.inner.components);
        Box::new(move || {
            components.upgrade().map_or(0, |parts| parts.writes.disk_space().lacking_space())
        })
    }

    /// The free space that the node's disk needs for its log and its base files, in bytes.
    #[must_use]
    pub fn needed_space(&self) -> u64 {
        self.inner.components.writes.disk_space().needed_space()
    }

    /// If this cluster is an accidental duplicate of an older cluster, returns a message that names
    /// the older one. A duplicate knows none of the older cluster's logins and logouts, so callers
    /// must use the older cluster.
    ///
    /// A cluster doesn't count as a duplicate if it was restored or recovered, or if it has logins
    /// and the older cluster has none. In those cases the older cluster may be the unwanted one.
    #[must_use]
    pub fn duplicate_cluster_reason(&self) -> Option<String> {
        self.inner.components.replica.yield_state().alarm().map(|alarm| alarm.description)
    }

    /// Returns the path of a log file that is missing or truncated. Blocks on the disk.
    #[must_use]
    pub fn incomplete_log_file(&self) -> Option<std::path::PathBuf> {
        self.inner.components.replica.log().incomplete_segment()
    }

    /// Tests a new connection to each member. A failure appears in [`NodeStatus::problems`] until
    /// the next call.
    pub fn check_new_connections(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.inner.components.monitor.check_new_connections())
    }

    /// Returns the peer address of a member that would refuse this node at its next start, because
    /// that member has accepted a copy of this node's data directory.
    pub fn find_refusing_member(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(self.inner.components.introductions.find_refusing_member())
    }

    /// Sets the size of the largest packets that this host sends to members. The node tests whether
    /// its links carry them.
    pub fn set_peer_mtu(&self, bytes: u32) {
        self.inner.components.replica.peers().set_mtu(bytes);
    }

    /// Returns a running member that accepts only connections with TLS.
    pub fn find_member_refusing_plaintext(&self) -> BoxFuture<'_, Option<NodeId>> {
        Box::pin(self.inner.components.monitor.find_member_refusing_plaintext())
    }

    /// Writes the file `LIVES` again if it is missing or damaged. Blocks.
    ///
    /// # Errors
    /// Fails if the file needs a repair, and can't be written.
    pub fn repair_boot_history(&self) -> std::io::Result<()> {
        self.inner.components.introductions.repair_boot_history()
    }

    /// Reads all files of the log and the state at a low priority, and repairs what it can. The
    /// damage that remains appears in [`NodeStatus::problems`].
    ///
    /// # Errors
    /// Fails if no thread can be started.
    pub fn verify_files(&self) -> BoxFuture<'_, std::io::Result<()>> {
        let NodeComponents { monitor, replica, compaction, .. } = &*self.inner.components;
        Box::pin(monitor.file_checks.verify_now(replica, compaction))
    }

    /// Replaces the list of problems that the server layer has detected. They appear in
    /// [`NodeStatus::problems`] on all nodes.
    pub fn set_alarms(&self, alarms: Vec<Alarm>) {
        self.inner.components.monitor.set_server_alarms(alarms);
    }

    /// Returns a receiver that is notified of each change of [`NodeStatus::health`].
    #[must_use]
    pub fn health(&self) -> watch::Receiver<NodeHealth> {
        self.inner.components.replica.watch_health()
    }

    /// Returns whether this node has contact with a leader but lags behind it. If so, forward reads
    /// with [`Node::query_leader`].
    #[must_use]
    pub fn is_lagging(&self) -> bool {
        self.inner.components.reads.is_lagging()
    }

    /// Returns a number that rises whenever this node's OAuth clients may have changed.
    #[must_use]
    pub fn oauth_client_changes(&self) -> u64 {
        let progress = self.inner.components.replica.progress();
        progress.oauth_client_changes.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Returns whether this node has recently received commands for any tenant other than `tenant`.
    #[must_use]
    pub fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.inner.components.writes.has_other_tenant(tenant)
    }

    /// Sends an encoded read to the leader, and returns the response. Returns `None` if there is no
    /// leader or it can't respond.
    pub fn query_leader(&self, read: Bytes, deadline: Instant) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(relay::query_leader(&self.inner.components.replica, read, deadline))
    }

    /// Forwards an encoded call to the leader, and returns the response. The call may change the
    /// state. Returns `None` if there is no leader, or the leader didn't run the call.
    ///
    /// # Errors
    /// Returns [`ProposeError::Unknown`] if the leader may have run the call.
    pub fn run_at_leader(
        &self,
        call: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Option<Bytes>, ProposeError>> {
        Box::pin(relay::run_at_leader(&self.inner.components.replica, call, deadline))
    }

    /// Returns the current term if this node considers itself the leader.
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        self.inner.components.replica.leader_term()
    }

    /// Waits until this node leads, and returns the term. The leader's tasks begin each round with
    /// this call.
    pub async fn wait_until_leader(&self) -> u64 {
        self.inner.components.replica.wait_until_leader().await
    }

    /// Waits until this node doesn't lead in `term`.
    pub async fn wait_for_end_of_term(&self, term: u64) {
        self.inner.components.replica.wait_for_end_of_term(term).await;
    }

    /// Returns the supervisor of this node's background tasks.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        self.inner.components.replica.supervisor()
    }

    /// Returns whether this node is so far from the leader or from a majority that its calls need a
    /// round trip to another data centre.
    #[must_use]
    pub fn is_far(&self) -> bool {
        self.inner.components.replica.peer_table().call_latency() >= REMOTE_ROUND_TRIP_MIN
    }

    /// Returns the ids of all members except this node.
    #[must_use]
    pub fn other_members(&self) -> Vec<NodeId> {
        relay::other_members(&self.inner.components.replica)
    }

    /// Sends an encoded read to one member.
    pub fn query_member(
        &self,
        member: NodeId,
        read: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, relay::MemberResponse> {
        Box::pin(relay::query_member(&self.inner.components.replica, member, read, deadline))
    }

    /// Sends an encoded read to all other members concurrently, and returns their responses by node
    /// id. A response is `None` if it didn't arrive before the deadline.
    pub fn query_peers(
        &self,
        read: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<(u64, Option<Bytes>)>> {
        Box::pin(relay::query_peers(&self.inner.components.replica, read, deadline))
    }

    /// Sets the handler for reads that other nodes forward. Later calls do nothing.
    pub fn set_relay_handler(&self, relay_handler: Box<dyn RelayHandler>) {
        let components = &self.inner.components;
        let handler = Arc::clone(components.relay.get_or_init(|| relay_handler.into()));
        components.monitor.set_describe_callback(Box::new(move |status| handler.report(status)));
    }

    /// Waits until a quorum has confirmed a leader, and this node has applied everything committed
    /// by then.
    ///
    /// # Errors
    /// [`ReadError`] if that does not happen before the deadline.
    pub fn wait_ready(&self, deadline: Instant) -> BoxFuture<'_, Result<ReadPoint, ReadError>> {
        Box::pin(self.inner.components.reads.prove_readiness(deadline))
    }

    /// Waits until every member known to this node, including learners, has applied `position`.
    /// Returns the members that have not confirmed this by the deadline.
    pub fn wait_for_all(
        &self,
        position: Position,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<(NodeId, Member)>> {
        // A stopping node queries no members, so it reports all of them as pending.
        let all_members =
            |parts: &NodeComponents| parts.replica.leadership().members.as_ref().clone();
        self.on_runtime(all_members, async move |parts| {
            parts.reads.wait_for_all(position, deadline).await
        })
    }

    /// Adds the empty node at `member.peer_addr` as a learner, and returns its id. Must be called
    /// on the leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, the node can't be added, or the deadline passes.
    pub fn add_learner(
        &self,
        member: Member,
        deadline: Instant,
    ) -> BoxFuture<'_, MembershipResult<NodeId>> {
        self.on_runtime(timeout_error, async move |parts| {
            let becomes_voter = false;
            parts.membership.invite(member, becomes_voter, deadline).await
        })
    }

    /// Adds the empty node at `member.peer_addr` as a learner that is promoted automatically once
    /// it has caught up. Returns its id.
    ///
    /// # Errors
    /// Fails if this node is not the leader, the node can't be added, or the deadline passes.
    pub fn add_voter(
        &self,
        member: Member,
        deadline: Instant,
    ) -> BoxFuture<'_, MembershipResult<NodeId>> {
        self.on_runtime(timeout_error, async move |parts| {
            let becomes_voter = true;
            parts.membership.invite(member, becomes_voter, deadline).await
        })
    }

    /// Promotes a learner that has caught up to a voter. Must be called on the leader.
    ///
    /// # Errors
    /// Returns a [`MembershipError`], for example if the learner is unknown or lags too far.
    pub fn promote(&self, node: NodeId, deadline: Instant) -> BoxFuture<'_, MembershipResult<()>> {
        self.on_runtime(timeout_error, async move |parts| {
            parts.membership.promote(node, deadline).await
        })
    }

    /// Removes a member permanently. Must be called on the leader.
    ///
    /// # Errors
    /// Returns a [`MembershipError`], for example if the remaining voters would have no quorum.
    pub fn remove(&self, node: NodeId, deadline: Instant) -> BoxFuture<'_, MembershipResult<()>> {
        self.on_runtime(timeout_error, async move |parts| {
            let status = parts.monitor.status();
            if parts.replica.is_leader()
                && let Some(problem) = tolerance::find_obstacle_to_removal(&status, node)
            {
                return Err(MembershipError::refused(format!(
                    "the cluster would stop without node {node}, because {problem}: {}",
                    problem.advice()
                )));
            }
            parts.membership.remove(node, deadline).await
        })
    }

    /// Returns the best voter to transfer leadership to. Must be called on the leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or no voter is eligible.
    pub fn transfer_target(&self) -> BoxFuture<'_, MembershipResult<NodeId>> {
        self.on_runtime(timeout_error, async move |parts| parts.transfer.transfer_target().await)
    }

    /// Transfers leadership to the voter `to`, and waits until that voter leads. Automatic moves to
    /// a better voter are then suspended for an hour. Must be called on the leader.
    ///
    /// # Errors
    /// Returns a [`MembershipError`], for example if the voter is unreachable or its disk is full.
    pub fn transfer_leader(
        &self,
        to: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, MembershipResult<()>> {
        self.on_runtime(timeout_error, async move |parts| {
            parts.transfer.choose_leader(to, deadline).await
        })
    }

    /// Reverts the last jump of the cluster's clock, for use when incorrect host clocks caused it.
    /// Returns how far the clock went back. Must be called on the leader.
    ///
    /// # Errors
    /// Returns a [`MembershipError`], for example if there is no jump to revert.
    pub fn set_clock_back(&self, deadline: Instant) -> BoxFuture<'_, MembershipResult<DurationMs>> {
        let work = self.on_runtime(timeout_error, async |parts| {
            clock_jumps::set_clock_back(&parts.replica, &parts.writes).await
        });
        Box::pin(async move { tokio::time::timeout_at(deadline, work).await? })
    }

    /// Writes a checkpoint, which makes the applied state durable.
    ///
    /// # Errors
    /// Fails on a disk error, or if the node is stopping.
    pub fn checkpoint(&self) -> BoxFuture<'_, std::io::Result<()>> {
        self.on_runtime(stopping_error, async |parts| {
            parts.replica.machine().checkpoint().await.map(drop)
        })
    }

    /// Writes a checkpoint and a base file, and purges the log entries that the base covers.
    ///
    /// # Errors
    /// Fails on a disk error, or if the node is stopping.
    pub fn compact_log(&self) -> BoxFuture<'_, std::io::Result<()>> {
        self.on_runtime(stopping_error, async |parts| {
            parts.compaction.build_base_and_purge_log().await
        })
    }

    /// Compacts like [`Node::compact_log`], and also deletes the files with older rows and entries.
    ///
    /// # Errors
    /// Fails on a disk error, or if the node is stopping.
    pub fn rebase_and_forget(&self) -> BoxFuture<'_, std::io::Result<()>> {
        self.on_runtime(stopping_error, async |parts| parts.compaction.rebase_and_forget().await)
    }

    /// Creates a backup of this node's applied state. If `encrypt` is set and the node has a key,
    /// encrypts the backup with that key.
    ///
    /// # Errors
    /// Fails on a disk error, or if the state changed too much while the base file was built. A
    /// retry may succeed in the second case.
    pub fn backup(&self, encrypt: bool) -> BoxFuture<'_, std::io::Result<Backup>> {
        self.on_runtime(stopping_error, async move |parts| {
            let _claim = parts.compaction.permit.claim();
            backup::create(&parts.replica, encrypt).await
        })
    }

    /// Writes the changes from the log index `from` to the last checkpoint into an empty file.
    /// Returns `None` if the node no longer has them all, so that only a full backup helps. The
    /// checkpoint must contain every write that was acknowledged before `complete_until`.
    ///
    /// # Errors
    /// Fails on a disk error, or if the node is stopping.
    pub fn write_changes(
        &self,
        from: u64,
        complete_until: UnixMs,
        key: Option<Arc<ChangeKey>>,
        file: Arc<dyn DiskFile>,
    ) -> BoxFuture<'_, std::io::Result<Option<WrittenChanges>>> {
        self.on_runtime(stopping_error, async move |parts| {
            backup::write_changes(&parts.replica, from, complete_until, key, file).await
        })
    }

    /// Stops the node gracefully: refuses new commands, finishes the commands already proposed,
    /// transfers leadership, and makes the state durable. Later calls do nothing.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(resources) = self.inner.resources.lock().take() else { return };
            self.on_runtime(|_| (), async |parts| stop(&parts, resources).await).await;
        })
    }

    /// Runs `work` on the Tokio runtime that runs Raft. If that runtime stops before `work` has
    /// finished, returns the result of `fallback`.
    fn on_runtime<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        fallback: fn(&NodeComponents) -> T,
        work: impl FnOnce(Arc<NodeComponents>) -> F,
    ) -> BoxFuture<'_, T> {
        // Box the future, so that `spawn` is monomorphized only once per result type.
        let work: BoxFuture<'static, T> = Box::pin(work(Arc::clone(&self.inner.components)));
        Box::pin(async move {
            let result = self.inner.runtime.handle.spawn(work).await;
            result.unwrap_or_else(|_| fallback(&self.inner.components))
        })
    }
}

fn timeout_error<T>(_: &NodeComponents) -> MembershipResult<T> {
    Err(MembershipError::DeadlineExceeded)
}

fn stopping_error<T>(_: &NodeComponents) -> std::io::Result<T> {
    Err(std::io::Error::other("the node is stopping"))
}

async fn stop(parts: &NodeComponents, resources: NodeResources) {
    let NodeComponents { replica, reads, writes, transfer, .. } = parts;

    // Finish the pending writes and transfer leadership while Raft is still running.
    replica.begin_shutdown();
    writes.drain().await;
    if replica.is_leader() {
        transfer.hand_over().await;
    }

    if let Err(error) = replica.raft().shutdown().await {
        tracing::warn!(%error, "consensus did not stop cleanly");
    }
    reads.close();
    // Sending fails only if the peer server has already stopped.
    let _ = resources.server_shutdown.send(());
    for task in &resources.tasks {
        task.abort();
    }
    writes.close();

    let checkpoint_result = replica.machine().checkpoint().await;
    if let Err(error) = checkpoint_result {
        tracing::warn!(%error, "the last checkpoint failed: the next start replays the log");
    }

    // Closing the storage blocks, so do it on a worker thread.
    let log = replica.log().clone();
    let checkpointer = resources.checkpointer;
    let data_dir = resources.data_dir;
    let apply_watchdog = resources.apply_watchdog;
    let state = replica.state().clone();
    let close_storage = worker::run("jeton-stop", move || {
        apply_watchdog.close();
        drop(checkpointer);
        state.close();
        log.shutdown();
        data_dir.release();
    });
    if let Err(error) = close_storage.await {
        tracing::warn!(%error, "the storage did not stop cleanly");
    }
}

impl Drop for Inner {
    /// Aborts the background tasks if [`Node::shutdown`] was not called. For the stored data this
    /// is equivalent to a crash, which is safe.
    fn drop(&mut self) {
        if let Some(resources) = self.resources.lock().take() {
            for task in &resources.tasks {
                task.abort();
            }
        }
    }
}
