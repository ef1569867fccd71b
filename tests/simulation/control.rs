//! State shared between the callers and the fault injector. Callers use it to request specific
//! faults, or the end of all faults.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use crate::plan::FeatureLog;

/// A request from the callers to the fault injector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultRequest {
    /// Injects random faults until `HealAll`.
    StartRandomFaults,
    /// Ends all current faults, and stops injecting random ones.
    HealAll,
    /// Partitions this node from the others.
    Isolate(usize),
    /// Drops all packets between the nodes, until `HealAll`.
    DropAllPackets,
    /// Delays all messages from the callers to the given node, until `HealAll` is requested.
    Delay(usize),
    /// Freezes this node until `HealAll`, leaving requests in its sockets.
    Freeze(usize),
    /// Partitions these two nodes from the other nodes, but not from each other.
    IsolatePair(usize, usize),
    /// Makes each fsync on this node take one second.
    StallDisk(usize),
    /// Cuts the power of all nodes except this one, and restarts them immediately.
    PowerCycleExcept(usize),
    /// Cuts the power of all nodes, except the given one, until `RestorePower`.
    OutageExcept(Option<usize>),
    /// Starts the nodes that an outage has stopped. Other faults go on.
    RestorePower,
    /// Kills all nodes, lets their operating systems write out all data, and restarts them.
    RebootAll,
    /// Cuts the link between these two nodes, until `HealAll`.
    CutLink(usize, usize),
    /// Cuts the power of this node, until `Start` is requested.
    Stop(usize),
    /// Starts a node after `Stop`.
    Start(usize),
}

#[derive(Default)]
pub struct FaultControl {
    request: Cell<Option<FaultRequest>>,
    /// The number of the node that was the leader at the last poll.
    pub leader: Cell<Option<usize>>,
    /// The nodes that were or will be removed from the cluster, and may therefore stop.
    pub removed: RefCell<BTreeSet<usize>>,
    /// The nodes that each workload is currently using.
    pub nodes_in_use: RefCell<BTreeMap<usize, BTreeSet<usize>>>,
    /// Whether any node's clock has been skewed during the run. If so, records and keys are allowed
    /// to expire late. After an outage of all nodes, the leader uses the earlier of two voters'
    /// clocks until the third voter reports its time, so one slow clock can hold back the cluster's
    /// time.
    pub clock_was_skewed: Cell<bool>,
    /// The number of operations that the callers have completed.
    pub operations: Cell<usize>,
    /// The number of responses to token checks while local checks were in use.
    pub local_checks: Cell<usize>,
    /// The number of members that have been added or removed.
    pub member_changes: Cell<usize>,
    /// The node that the spare node has replaced, once its removal is complete. Until then, the
    /// node is still a voter, so the fault injector must restart it after a crash.
    pub replaced_node: Cell<Option<usize>>,
    pub features: FeatureLog,
}

impl FaultControl {
    pub fn new() -> Rc<Self> {
        Rc::default()
    }

    /// Submits a request, and waits until the fault injector has applied it.
    pub async fn request(&self, request: FaultRequest) {
        self.request.set(Some(request));
        while self.request.get().is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the pending request.
    pub fn pending_request(&self) -> Option<FaultRequest> {
        self.request.get()
    }

    /// Marks the pending request as applied.
    pub fn complete_request(&self) {
        self.request.set(None);
    }

    /// Marks `node` for removal, and waits until no workload uses it.
    pub async fn drain(&self, node: usize) {
        self.removed.borrow_mut().insert(node);
        while self.nodes_in_use.borrow().values().any(|nodes| nodes.contains(&node)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn is_removed(&self, node: usize) -> bool {
        self.replaced_node.get() == Some(node)
    }

    pub fn add_local_checks(&self, checks: usize) {
        self.local_checks.set(self.local_checks.get() + checks);
    }

    pub fn add_member_changes(&self, changes: usize) {
        self.member_changes.set(self.member_changes.get() + changes);
    }

    pub fn add_operations(&self, operations: usize) {
        self.operations.set(self.operations.get() + operations);
    }
}
