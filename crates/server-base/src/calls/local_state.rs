//! Reads this node's state for callers: waits until it is fresh enough, and converts errors into a
//! [`Failure`].

use jeton_core::ids::UnixMs;
use jeton_core::machine::Meta;
use jeton_core::tables::TablesError;
use jeton_raft::{Consistency, Node, ReadPoint};
use jeton_storage::state::View;
use jeton_wire::Failure;
use tokio::time::Instant;

use crate::calls::failures::{self, unreadable};

/// Reads the state that this node has applied.
pub fn read_state<T>(
    node: &Node,
    look: impl FnOnce(&View<'_>, &Meta) -> Result<T, TablesError>,
) -> Result<T, Failure> {
    node.view(look).map_err(|error| unreadable(&error))
}

/// Waits until reads are as fresh as `consistency` requires.
pub async fn reach(
    node: &Node,
    consistency: Consistency,
    until: Instant,
) -> Result<ReadPoint, Failure> {
    let point = node.read_point(consistency, until).await;
    point.map_err(|error| failures::of_read(&error, failures::leader(node)))
}

/// Waits until this node has applied all acknowledged changes, and returns the cluster's clock.
pub async fn catch_up(node: &Node, until: Instant) -> Result<UnixMs, Failure> {
    reach(node, Consistency::Linearizable, until).await.map(|point| point.now)
}

/// Returns the cluster's time: see [`Node::time`].
pub async fn cluster_time(node: &Node, until: Instant) -> Result<UnixMs, Failure> {
    node.time(until).await.map_err(|error| failures::of_read(&error, failures::leader(node)))
}
