//! What callers and faults know of each other. Callers can ask for a calm cluster, or for a leader
//! that nobody reaches any more.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// A request of the callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// All faults end, and no new ones begin.
    Calm,
    /// This node can't talk to the others.
    CutOff(usize),
    /// What callers send to this node arrives when the cluster is calm again.
    Delay(usize),
    /// This node stands still until then, with requests in its sockets.
    StandStill(usize),
    /// These two nodes can only talk to each other.
    CutOffBoth(usize, usize),
    /// The disk of this node takes a second for each sync.
    Stall(usize),
    /// All nodes but this one lose their power, and start again.
    PowerFailsBeside(usize),
    /// All nodes, or all but this one, are without power until the cluster is calm again.
    OutageBeside(Option<usize>),
}

#[derive(Default)]
pub struct Stage {
    order: Cell<Option<Order>>,
    /// The node that led at the last check.
    pub leader: Cell<Option<usize>>,
    /// Nodes that were removed from the cluster, or will be. They may end.
    pub removed: RefCell<BTreeSet<usize>>,
    /// Nodes that each kind of play talks to now.
    pub used: RefCell<BTreeMap<usize, BTreeSet<usize>>>,
    /// Whether a clock has been wrong. After a full stop, the leader believes the earlier of two
    /// clocks while the third voter is silent: until it reports, lifetimes may last longer.
    pub clock_was_wrong: Cell<bool>,
    /// What callers did.
    pub operations: Cell<usize>,
    pub changes: Cell<usize>,
}

impl Stage {
    pub fn new() -> Rc<Self> {
        Rc::default()
    }

    /// Asks for something, and waits until it is so.
    pub async fn order(&self, order: Order) {
        self.order.set(Some(order));
        while self.order.get().is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// What is asked for.
    pub fn ordered(&self) -> Option<Order> {
        self.order.get()
    }

    /// It is so.
    pub fn done(&self) {
        self.order.set(None);
    }

    /// Waits until no play talks to a node that will be removed.
    pub async fn release(&self, node: usize) {
        self.removed.borrow_mut().insert(node);
        while self.used.borrow().values().any(|nodes| nodes.contains(&node)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Whether the node was removed. Until then it must start again after crashes: it still votes.
    pub fn is_removed(&self, node: usize) -> bool {
        self.changes.get() == 2 && self.removed.borrow().contains(&node)
    }

    pub fn count(&self, operations: usize) {
        self.operations.set(self.operations.get() + operations);
    }
}
