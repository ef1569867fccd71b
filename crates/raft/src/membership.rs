//! The cluster's members: how they are added, promoted and removed, how they move to other
//! addresses, and which certificates identify them.

pub(crate) mod certificate_names;
mod changes;
pub(crate) mod introductions;
mod old_address;
pub(crate) mod resume_changes;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use jeton_storage::data_dir::DataDir;
use tokio::sync::{Mutex, MutexGuard};

use crate::peer::Connector;
use crate::peer::join_handler::JoinHandler;
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::types::NodeId;

/// Changes the members of the cluster, one change at a time.
pub(crate) struct Membership {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    connector: Arc<dyn Connector>,
    /// Serialises membership changes and feature level upgrades.
    change_lock: Mutex<()>,
    /// Whether this node is a learner that is to be promoted once it has caught up. The flag is
    /// stored in the data directory, and set by the leader's invitation to join.
    wants_vote: Arc<AtomicBool>,
    /// The data directory. The reference is weak, so that it doesn't keep the directory locked
    /// after the node has stopped.
    dir: Weak<DataDir>,
}

impl Membership {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<ReadCoordinator>,
        connector: &Arc<dyn Connector>,
        join_handler: &JoinHandler,
    ) -> Arc<Self> {
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            connector: Arc::clone(connector),
            change_lock: Mutex::default(),
            wants_vote: join_handler.wants_vote(),
            dir: Arc::downgrade(join_handler.dir()),
        })
    }

    /// Blocks membership changes while the guard exists. Returns `None` if a change is in progress.
    pub(crate) fn try_lock_changes(&self) -> Option<MutexGuard<'_, ()>> {
        self.change_lock.try_lock().ok()
    }

    /// Returns whether a learner has reported that it awaits promotion.
    fn requests_promotion(&self, node: NodeId) -> bool {
        self.replica.peer_table().last_report(node, |report| report.wants_vote) == Some(true)
    }

    /// Returns whether this node is a learner that awaits promotion.
    pub(crate) fn wants_vote(&self) -> bool {
        self.wants_vote.load(Ordering::Acquire)
    }
}
