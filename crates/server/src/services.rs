//! What a started node offers to every protocol.

use std::sync::Arc;

use jeton_core::ids::TenantId;
use jeton_raft::{Node, Problem, Status};
use jeton_wire::Failure;
use tokio::sync::watch;

use crate::access::Access;
use crate::admission::Admission;
use crate::budget::{Account, Holding, Resource};
use crate::failures::unreadable;
use crate::feed::{Feed, Feeds};
use crate::history::History;
use crate::metrics::Metrics;
use crate::reads::pacing::ReadPacer;
use crate::threads::Threads;

/// The parts of a started node that all protocols share. It has no state of its own.
pub(crate) struct Services {
    /// For reads. Commands are proposed by the permits of `admission`.
    pub(crate) node: Node,
    pub(crate) admission: Admission,
    pub(crate) access: Arc<Access>,
    pub(crate) metrics: Arc<Metrics>,
    /// What all callers use together.
    pub(crate) account: Arc<Account>,
    pub(crate) read_pacer: Arc<ReadPacer>,
    /// The feeds that are watched on this node.
    pub(crate) feeds: Arc<Feeds>,
    /// The history of logins, if this node keeps one.
    pub(crate) history: Option<Arc<History>>,
    /// For signatures and status lists.
    pub(crate) threads: Threads,
    /// Turns true when streams must end.
    pub(crate) closing: watch::Receiver<bool>,
}

impl Services {
    /// Counts operations as outstanding until the result is dropped. A stop waits for them.
    pub(crate) fn begin(&self, operations: usize) -> Holding {
        self.account.take(Resource::Operations, operations)
    }

    /// Number of operations of all connections that wait for an answer.
    pub(crate) fn outstanding(&self) -> usize {
        self.account.taken(Resource::Operations)
    }

    /// The feed of a tenant, for its watchers.
    pub(crate) fn feed(&self, tenant: &TenantId) -> Result<Arc<Feed>, Failure> {
        let feed = self.feeds.of(&self.node, tenant, &self.metrics.watching);
        feed.map_err(|error| unreadable(&error))
    }

    /// The node's status, with the problems that only its server knows.
    pub(crate) fn status(&self) -> Status {
        let mut status = self.node.status();
        if self.admission.is_draining() && !status.problems.contains(&Problem::Stopping) {
            status.problems.insert(0, Problem::Stopping);
        }
        let exceeded = self.metrics.limit.get().and_then(|limit| limit.exceeded());
        let exhausted = |connections_max| Problem::ConnectionsExhausted { connections_max };
        status.problems.extend(exceeded.map(exhausted));
        status
    }
}
