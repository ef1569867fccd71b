//! Reads that the leader answers for a member that can't keep up, and reports that all members pass
//! on to operators.
//!
//! Such a member still has its connections, but lacks rows: its disk may be full, or it was away.
//! It knows the leader, so it forwards linearizable reads instead of letting them time out. This
//! crate doesn't know their content: `jeton_server` encodes and decodes the bytes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};

use crate::health::status::Status;
use crate::peer::handler::PeerLinks;
use crate::types::NodeId;
use crate::types::leadership::Role;
use crate::write::Engine;

/// Answers reads that other nodes forward, and describes this node to them.
pub trait AnswersOthers: Send + Sync {
    /// What this node reports about itself, encoded. `status` does not contain it yet.
    fn report(&self, status: &Status) -> Bytes;

    /// Answers one encoded read. `None`: not possible, or not before the deadline.
    fn answer(&self, read: Bytes, deadline: Instant) -> BoxFuture<'static, Option<Bytes>>;
}

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct RelayState {
    pub(crate) answers: OnceLock<Box<dyn AnswersOthers>>,
    /// This node can't keep up with its leader.
    lags: AtomicBool,
}

impl RelayState {
    pub(crate) fn lags(&self) -> bool {
        self.lags.load(Ordering::Relaxed)
    }

    /// Answers a forwarded read. A member that lags itself could only forward it again.
    pub(crate) async fn answer(&self, read: Bytes, deadline: Instant) -> Option<Bytes> {
        let answers = self.answers.get().filter(|_| !self.lags())?;
        answers.answer(read, deadline).await
    }
}

impl Engine {
    /// Updates whether this node lags: it has contact to a leader, but for a long time has not
    /// applied everything that the leader had.
    pub(crate) fn judge_lag(&self) {
        let (reached, confirmed) = self.reads.last_proof();
        let patience = self.config.timers.patience();
        let lately = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < patience);
        self.relayed.lags.store(lately(confirmed) && !lately(reached), Ordering::Relaxed);
    }

    /// Sends a read to the leader and returns its answer. `None`: the leader can't answer, or there
    /// is none.
    pub(crate) async fn ask_leader(&self, read: Bytes, deadline: Instant) -> Option<Bytes> {
        let Role::Follower { leader, member } = self.leadership().role else { return None };
        let answered = self.peers.read(leader, &member, read, deadline).await;
        let answered = answered.inspect_err(|error| tracing::debug!(%error, "not read there"));
        answered.ok().filter(|result| !result.is_empty())
    }

    /// Sends a read to all other members at once, and returns their answers. `None`: that member
    /// gave none.
    pub(crate) async fn ask_others(
        &self,
        read: Bytes,
        deadline: Instant,
    ) -> Vec<(NodeId, Option<Bytes>)> {
        let membership = Arc::clone(&self.progress.membership.lock());
        let others = membership.membership().nodes().filter(|(node, _)| **node != self.id);
        join_all(others.map(async |(node, member)| {
            let answered =
                timeout_at(deadline, self.peers.read(*node, member, read.clone(), deadline));
            let answered = answered.await.ok().and_then(Result::ok);
            (*node, answered.filter(|result| !result.is_empty()))
        }))
        .await
    }
}
