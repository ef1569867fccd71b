//! A node: starts, serves and stops consensus, storage and state machine together.
//!
//! Steps of a start, and what a crash after each leaves:
//!
//! 1. Lock the directory: nothing.
//! 2. Form or join a cluster, and stamp the directory with it: a stamped, empty directory, with
//!    which the same node begins again.
//! 3. Open log and state: they complete or undo their own steps.
//! 4. Mark log, state and stamp as having taken part (see [`jeton_storage::ownership`]). Save
//!    the commands to skip (see [`crate::store::skipped_commands`]).
//! 5. Apply the committed entries: the next start applies them again.
//! 6. Initialise the membership, only on one node of a new cluster: repeatable.
//!
//! Public functions return boxed futures. The body of an `async fn` is compiled wherever it is
//! awaited, with all of consensus behind it.

pub(crate) mod peer_handler;
pub(crate) mod start;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::command::Command;
use jeton_core::error::Error;
use jeton_core::ids::{ClusterId, DurationMs, Position, TenantId, UnixMs};
use jeton_core::machine::Meta;
use jeton_core::reply::{Refusal, Reply};
use jeton_core::tables::TablesError;
use jeton_storage::disk::Disk;
use jeton_storage::state::View;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::bootstrap::Lobby;
use crate::config::{NodeConfig, Seams};
use crate::health::status::Status;
use crate::host::worker;
use crate::maintenance::backup::Backup;
use crate::read::relay::AnswersOthers;
use crate::read::{Consistency, ReadPoint};
use crate::store::timeline::EntryTimes;
use crate::types::errors::{MembersError, ProposeError, ReadError, StartError};
use crate::types::leadership::Health;
use crate::types::trouble::Trouble;
use crate::types::{Member, NodeId};
use crate::write::Engine;
use crate::write::command_queue::ReplySink;

/// How long a stopping node waits for the commands that it has proposed.
const DRAIN_WAIT: Duration = Duration::from_secs(5);

/// A running node. Clones refer to the same node. It runs until [`Node::shutdown`], or until the
/// last clone is dropped.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Arc<Engine>,
    /// Everything that ends with the node, in this order.
    life: Mutex<Option<Life>>,
    runtime: Runtime,
}

/// The tasks and resources of a running node.
pub(crate) struct Life {
    pub(crate) tasks: Vec<JoinHandle<()>>,
    /// Sending or dropping it stops the peer server.
    pub(crate) server: oneshot::Sender<()>,
    pub(crate) checkpointer: jeton_storage::state::Checkpointer,
    pub(crate) data_dir: Arc<jeton_storage::data_dir::DataDir>,
}

/// The runtime of consensus and peers. It is separate, so that client load can't starve heartbeats.
pub(crate) struct Runtime {
    pub(crate) handle: tokio::runtime::Handle,
    own: Option<tokio::runtime::Runtime>,
}

impl Runtime {
    fn new(threads: usize) -> std::io::Result<Self> {
        if threads == 0 {
            return Ok(Self { handle: tokio::runtime::Handle::current(), own: None });
        }
        let own = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("jeton-raft")
            .enable_all()
            .build()?;
        Ok(Self { handle: own.handle().clone(), own: Some(own) })
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        // A plain drop would block, which is not allowed on another runtime.
        if let Some(own) = self.own.take() {
            own.shutdown_background();
        }
    }
}

/// A node that is starting. Dropping it is like a crash, which is safe at every step.
pub struct Starting {
    lobby: Arc<Lobby>,
    disk: Arc<dyn Disk>,
    task: AbortOnDrop,
    runtime: Runtime,
}

type StartResult = Result<(Arc<Engine>, Life), StartError>;

struct AbortOnDrop(JoinHandle<StartResult>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Starting {
    /// What the node waits for, and the way to order it to form a cluster.
    #[must_use]
    pub fn lobby(&self) -> Arc<Lobby> {
        Arc::clone(&self.lobby)
    }

    /// The disk for files in the data directory with secrets. It encrypts them if the node does.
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
            let started = (&mut self.task.0).await;
            let (engine, life) =
                started.map_err(|join| StartError::Consensus(join.to_string()))??;
            let (life, runtime) = (Mutex::new(Some(life)), self.runtime);
            Ok(Node { inner: Arc::new(Inner { engine, life, runtime }) })
        })
    }
}

impl Node {
    /// Starts a node. Returns when the node takes part in its cluster and has applied all entries
    /// that it knows to be committed. With `bootstrap_expect` above 1, all first members must be
    /// there.
    ///
    /// # Errors
    /// [`StartError`] contains the reason and, where possible, the remedy.
    pub fn start(config: NodeConfig, seams: Seams) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move { Self::begin(config, seams).await?.started().await })
    }

    /// Begins to start a node. Returns when it has its directory and its peer port.
    /// [`Starting::lobby`] reports what it waits for next.
    ///
    /// # Errors
    /// [`StartError`] if the directory is in use or contains other data.
    pub fn begin(
        config: NodeConfig,
        seams: Seams,
    ) -> BoxFuture<'static, Result<Starting, StartError>> {
        Box::pin(async move {
            let runtime = Runtime::new(config.runtime_threads).map_err(StartError::Thread)?;
            let begun = runtime.handle.spawn(start::begin(config, seams)).await;
            let begun = begun.map_err(|join| StartError::Consensus(join.to_string()))??;
            let (lobby, disk) = (begun.lobby(), begun.disk());
            let task = runtime.handle.spawn(begun.finish());
            Ok(Starting { lobby, disk, task: AbortOnDrop(task), runtime })
        })
    }

    /// Which cluster this node belongs to.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner.engine.cluster
    }

    /// The node's number.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.engine.id
    }

    /// Submits a command. `sink` receives the outcome once, under `tag`. The request's age is the
    /// age that it states plus the time since `received`, when its caller's message arrived.
    ///
    /// A rotation is first checked against the local state. If that state settles it, a confirmed
    /// read answers it without a log entry. Equal rotations share one entry.
    pub fn submit(
        &self,
        command: Command,
        received: Instant,
        deadline: Instant,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) {
        self.inner.engine.submit(command, received, deadline, tag, sink);
    }

    #[cfg(test)]
    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.inner.engine
    }

    /// Proposes one command, and waits for its reply.
    ///
    /// # Errors
    /// [`ProposeError`]: each variant defines whether it may have taken effect.
    pub fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        Box::pin(async move { ReplyWaiter::submit(&self.inner.engine, command, deadline).await })
    }

    /// Waits for a point of the requested consistency. [`Node::view`] then shows data that is at
    /// least that fresh.
    ///
    /// # Errors
    /// [`ReadError`] if it can't be reached before the deadline.
    pub fn read_point(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ReadPoint, ReadError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            engine.read_point(consistency, deadline).await
        })
    }

    /// Returns the cluster's time, also on a node that can't keep up.
    ///
    /// # Errors
    /// [`ReadError`] if no leader answers before the deadline.
    pub fn time(&self, deadline: Instant) -> BoxFuture<'_, Result<UnixMs, ReadError>> {
        Box::pin(async move { self.inner.engine.time(deadline).await })
    }

    /// Reads rows and counters of one moment. Applying waits meanwhile: read at most some 64 rows,
    /// and never nest calls.
    ///
    /// # Errors
    /// [`TablesError`] if the state can't be read.
    pub fn view<R>(
        &self,
        look: impl FnOnce(&View<'_>, &Meta) -> Result<R, TablesError>,
    ) -> Result<R, TablesError> {
        self.inner.engine.with_view(look)?
    }

    /// As [`Node::view`], for a question that may be refused: a refusal is an answer, not an error.
    ///
    /// # Errors
    /// [`TablesError`] if the state can't be read.
    pub fn ask<R>(
        &self,
        question: impl FnOnce(&View<'_>, &Meta) -> Result<R, Error>,
    ) -> Result<Result<R, Refusal>, TablesError> {
        self.view(|rows, meta| {
            question(rows, meta).map(Ok).or_else(|error| error.refusal().map(Err))
        })
    }

    /// The status of this node, and of its cluster as this node sees it.
    #[must_use]
    pub fn status(&self) -> Status {
        self.inner.engine.status()
    }

    /// When this node wrote and applied the entry with this position, if that was recently and
    /// [`crate::NodeConfig::keeps_times`].
    #[must_use]
    pub fn times(&self, position: Position) -> Option<EntryTimes> {
        let progress = &self.inner.engine.progress;
        let base = progress.base.load(Ordering::Acquire);
        let index = (position.0 >> Position::PLACE_BITS).checked_sub(base)?;
        progress.timeline.as_ref()?.of(index)
    }

    /// Returns a function that returns how many bytes should be freed on the node's disk, for files
    /// that the node can do without. It wants a quarter more free space than the trouble `disk_low`
    /// does, so that these files don't cause that. It does not keep the node running.
    #[must_use]
    pub fn lacking_space(&self) -> Box<dyn Fn() -> u64 + Send> {
        let engine = Arc::downgrade(&self.inner.engine);
        Box::new(move || engine.upgrade().map_or(0, |engine| engine.lacking_space()))
    }

    /// Sets the troubles that only the caller can see, until the next call. They appear in
    /// [`Status::problems`] on this node and on all others.
    pub fn set_troubles(&self, troubles: Vec<Trouble>) {
        *self.inner.engine.server_troubles.lock() = troubles;
    }

    /// Notifies of each change of [`Status::health`].
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.inner.engine.health.subscribe()
    }

    /// Whether this node has contact to a leader but can't keep up with it. Then use
    /// [`Node::ask_leader`].
    #[must_use]
    pub fn lags(&self) -> bool {
        self.inner.engine.relayed.lags()
    }

    /// Whether this node has received commands of another tenant than this lately.
    #[must_use]
    pub fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.inner.engine.queue.has_other_tenant(tenant)
    }

    /// Sends an encoded read to the leader and returns its answer. `None`: the leader can't answer,
    /// or there is none.
    pub fn ask_leader(&self, read: Bytes, deadline: Instant) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.inner.engine.ask_leader(read, deadline))
    }

    /// Sends an encoded read to all other members at once, and returns their answers by node id.
    /// `None`: that member gave none before the deadline.
    pub fn ask_others(
        &self,
        read: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<(u64, Option<Bytes>)>> {
        Box::pin(self.inner.engine.ask_others(read, deadline))
    }

    /// From now on this node answers reads that other nodes forward. Later calls do nothing.
    pub fn answer_others(&self, answers: Box<dyn AnswersOthers>) {
        let _ = self.inner.engine.relayed.answers.set(answers);
    }

    /// Waits until a quorum has confirmed a leader, and this node has applied everything committed
    /// by then.
    ///
    /// # Errors
    /// [`ReadError`] if that does not happen before the deadline.
    pub fn wait_ready(&self, deadline: Instant) -> BoxFuture<'_, Result<ReadPoint, ReadError>> {
        Box::pin(async move { self.inner.engine.confirmed(deadline).await })
    }

    /// Waits until this node has applied `position`.
    ///
    /// # Errors
    /// [`ReadError`] if that does not happen before the deadline.
    pub fn wait_applied(
        &self,
        position: Position,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ReadPoint, ReadError>> {
        Box::pin(async move {
            self.inner.engine.read_point(Consistency::AtLeast(position), deadline).await
        })
    }

    /// Waits until every member, including learners, has applied `position`. Returns the members
    /// that have not reported so before the deadline, from the list of members that this node
    /// knows.
    pub fn wait_for_all(
        &self,
        position: Position,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<(NodeId, Member)>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.wait_for_all(position, deadline).await });
            match self.on_runtime(work).await {
                Some(pending) => pending,
                // The node is stopping, and no member was asked.
                None => self.inner.engine.leadership.borrow().members.as_ref().clone(),
            }
        })
    }

    /// Runs work of consensus on its own runtime. Boxed, so that there is only one kind of task for
    /// each kind of result.
    async fn on_runtime<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> Option<T> {
        self.inner.runtime.handle.spawn(work).await.ok()
    }

    /// Invites the empty node at `member.peer_addr`, and adds it as a learner. Returns its number.
    /// Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn add_learner(
        &self,
        member: Member,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.invite(member, false, deadline).await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// As [`Self::add_learner`], for a node that is to vote. The leader at that time promotes it
    /// when it has caught up.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn add_voter(
        &self,
        member: Member,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<NodeId, MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.invite(member, true, deadline).await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Makes a learner a voter, if it has caught up. Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn promote(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.promote(node, deadline).await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Removes a member permanently. Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn remove(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.remove(node, deadline).await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Returns the best voter to hand leadership to. Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn heir(&self) -> BoxFuture<'_, Result<NodeId, MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.heir().await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Transfers leadership to a voter, and waits until that voter leads. Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn transfer_leader(
        &self,
        to: NodeId,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), MembersError>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.transfer_leader(to, deadline).await });
            self.on_runtime(work).await.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Reverts the last jump of the cluster's clock, if the hosts' clocks were wrong then. Returns
    /// by how much. Only on the leader.
    ///
    /// # Errors
    /// [`MembersError`].
    pub fn set_clock_back(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<DurationMs, MembersError>> {
        Box::pin(async move {
            let work = self.on_runtime(Box::pin(Arc::clone(&self.inner.engine).set_clock_back()));
            let done = tokio::time::timeout_at(deadline, work).await.ok().flatten();
            done.unwrap_or(Err(MembersError::DeadlineExceeded))
        })
    }

    /// Makes everything applied so far durable in the rows, now.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn checkpoint(&self) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.machine.checkpoint().await.map(drop) });
            self.on_runtime(work).await.unwrap_or_else(|| Err(stopping()))
        })
    }

    /// Writes a checkpoint and a base file, and purges the log behind it.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn rebase(&self) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.rebase().await });
            self.on_runtime(work).await.unwrap_or_else(|| Err(stopping()))
        })
    }

    /// Makes a backup of the state that this node has applied. `encrypt`: with this node's key, if
    /// it has one.
    ///
    /// # Errors
    /// Those of the disk, or too much changed meanwhile: then try again.
    pub fn backup(&self, encrypt: bool) -> BoxFuture<'_, std::io::Result<Backup>> {
        Box::pin(async move {
            let engine = Arc::clone(&self.inner.engine);
            let work = Box::pin(async move { engine.backup(encrypt).await });
            self.on_runtime(work).await.unwrap_or_else(|| Err(stopping()))
        })
    }

    /// Stops the node: refuses new commands, finishes those that it proposed, hands leadership over
    /// and makes its state durable. The second call does nothing.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(life) = self.inner.life.lock().take() else { return };
            let engine = Arc::clone(&self.inner.engine);
            self.on_runtime(Box::pin(async move { stop(&engine, life).await })).await;
        })
    }
}

fn stopping() -> std::io::Error {
    std::io::Error::other("the node is stopping")
}

async fn stop(engine: &Arc<Engine>, life: Life) {
    engine.health.send_replace(Health::Stopping);
    for waiting in engine.queue.close() {
        engine.answer(waiting, Err(ProposeError::Shutdown));
    }
    let until = Instant::now() + DRAIN_WAIT;
    while !engine.open_batches.is_empty() && Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    if engine.leadership.borrow().leads() {
        engine.hand_over().await;
    }
    if let Err(error) = engine.raft.shutdown().await {
        tracing::warn!(%error, "consensus did not stop cleanly");
    }
    engine.reads.close();
    // The receiver is gone only if the server has already stopped.
    let _ = life.server.send(());
    for task in &life.tasks {
        task.abort();
    }
    // Commands that were turned away meanwhile wait in a queue that no task empties any more.
    let left = std::mem::take(&mut *engine.settling.lock());
    for waiting in engine.queue.close().into_iter().chain(left) {
        engine.answer(waiting, Err(ProposeError::Shutdown));
    }
    let last = engine.machine.checkpoint().await;
    if let Err(error) = last {
        tracing::warn!(%error, "the last checkpoint failed: the next start replays the log");
    }
    let log = engine.log.clone();
    let (checkpointer, data_dir) = (life.checkpointer, life.data_dir);
    let closed = worker::run("jeton-stop", move || {
        drop(checkpointer);
        log.shutdown();
        data_dir.release();
    });
    if let Err(error) = closed.await {
        tracing::warn!(%error, "the storage did not stop cleanly");
    }
}

impl Drop for Inner {
    /// The node was not shut down. That is like a crash, which is safe, but no task may continue in
    /// the background.
    fn drop(&mut self) {
        if let Some(life) = self.life.lock().take() {
            for task in &life.tasks {
                task.abort();
            }
        }
    }
}

/// A sink for the answer to one command.
pub(crate) struct ReplyWaiter(Mutex<Option<oneshot::Sender<Result<Reply, ProposeError>>>>);

impl ReplyWaiter {
    pub(crate) async fn submit(
        engine: &Engine,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        let sink = Arc::new(Self(Mutex::new(Some(sender))));
        engine.submit(command, Instant::now(), deadline, 0, sink);
        receiver.await.unwrap_or(Err(ProposeError::Unknown { why: "the node stopped" }))
    }
}

impl ReplySink for ReplyWaiter {
    fn reply(&self, _tag: u64, result: Result<Reply, ProposeError>) {
        if let Some(sender) = self.0.lock().take() {
            // The caller may have given up.
            let _ = sender.send(result);
        }
    }
}
