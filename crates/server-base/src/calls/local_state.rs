//! Reads this node's state for callers: waits until it is fresh enough, and converts errors into a
//! [`Failure`].

use jeton_core::caller_clock::CallerClock;
use jeton_core::ids::UnixMs;
use jeton_core::machine::StateMeta;
use jeton_core::tables::TablesError;
use jeton_raft::{Consistency, Node, ReadPoint};
use jeton_storage::state::StateView;
use jeton_wire::Failure;
use tokio::time::Instant;

use crate::calls::failures::{self, storage_failure};

/// Reads the state that this node has applied.
///
/// The state may be stale unless [`catch_up`] was called first. No command is applied while `read`
/// runs, so it must read only a few rows, and must not call this function again.
pub fn read_state<T>(
    node: &Node,
    read: impl FnOnce(&StateView<'_>, &StateMeta) -> Result<T, TablesError>,
) -> Result<T, Failure> {
    node.view(read).map_err(|error| storage_failure(&error))
}

/// Waits until this node's state is as fresh as `consistency` requires.
pub async fn wait_for_read_point(
    node: &Node,
    consistency: Consistency,
    deadline: Instant,
) -> Result<ReadPoint, Failure> {
    let point = node.read_point(consistency, deadline).await;
    point.map_err(|error| failures::from_read_error(&error, failures::leader_address(node)))
}

/// Waits until this node has applied all acknowledged writes, and returns the cluster's clock.
/// Other modules call this wait a *read barrier*.
pub async fn catch_up(node: &Node, deadline: Instant) -> Result<UnixMs, Failure> {
    wait_for_read_point(node, Consistency::Linearizable, deadline).await.map(|point| point.now)
}

/// Returns the callers' clock as of this node's last entry. Move it to the cluster's time with
/// [`CallerClock::at`].
pub fn caller_clock(node: &Node) -> Result<CallerClock, Failure> {
    read_state(node, |rows, meta| CallerClock::load(rows, meta.clock))
}

/// Returns the cluster's time: see [`Node::time`].
pub async fn cluster_time(node: &Node, deadline: Instant) -> Result<UnixMs, Failure> {
    node.time(deadline)
        .await
        .map_err(|error| failures::from_read_error(&error, failures::leader_address(node)))
}
