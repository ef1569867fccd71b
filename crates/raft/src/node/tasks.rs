//! The background tasks of a node, and the parts that each of them needs.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;

use super::Parts;
use crate::leader::{failover, heartbeats, placement};
use crate::maintenance::{clock_jumps, level_upgrade, lock_expiry, revocation_sweep, sweeps};
use crate::membership::certificate_names;
use crate::peer::join_handler::JoinHandler;

/// The background tasks in start order. Boxing gives all their futures the same type.
const TASKS: [fn(&Parts) -> BoxFuture<'_, ()>; 28] = [
    |it| heartbeats::run(&it.replica).boxed(),
    |it| failover::run(&it.replica, &it.monitor).boxed(),
    |it| it.writes.run_batcher().boxed(),
    |it| it.reads.run_rounds().boxed(),
    |it| it.reads.run_refreshing().boxed(),
    |it| it.writes.run_settling().boxed(),
    |it| it.monitor.run_reports().boxed(),
    |it| it.transfer.run_stepping_down().boxed(),
    |it| sweeps::run_digests(&it.replica, &it.writes).boxed(),
    |it| sweeps::run(&it.replica, &it.writes).boxed(),
    |it| revocation_sweep::run(&it.replica, &it.writes).boxed(),
    |it| lock_expiry::run(&it.replica, &it.writes).boxed(),
    |it| level_upgrade::run(&it.replica, &it.writes, &it.membership).boxed(),
    |it| certificate_names::run(&it.replica, &it.writes, &it.names).boxed(),
    |it| it.introductions.run().boxed(),
    |it| it.membership.run_resuming().boxed(),
    |it| clock_jumps::run(&it.replica, &it.writes).boxed(),
    |it| it.compaction.run(|| it.reads.lags()).boxed(),
    |it| it.monitor.run_stalls().boxed(),
    |it| it.monitor.run_cluster_search().boxed(),
    |it| it.reads.run_proofs().boxed(),
    |it| it.monitor.run_liveness().boxed(),
    |it| it.monitor.run_backlog().boxed(),
    |it| it.replica.run_measuring().boxed(),
    |it| it.replica.run_promised().boxed(),
    |it| placement::run(&it.replica, &it.transfer).boxed(),
    |it| it.writes.local_checks().run_rounds().boxed(),
    |it| it.writes.local_checks().run_questions().boxed(),
];

/// Starts the task that follows consensus, and then all others.
pub(super) fn spawn(parts: &Arc<Parts>, join_handler: &Arc<JoinHandler>) -> Vec<JoinHandle<()>> {
    let replica = Arc::clone(&parts.replica);
    let join_handler = Arc::clone(join_handler);
    let following = tokio::spawn(async move { replica.follow_consensus(&join_handler).await });
    let others = TASKS.into_iter().map(|task| {
        let parts = Arc::clone(parts);
        tokio::spawn(async move { task(&parts).await })
    });
    std::iter::once(following).chain(others).collect()
}
