//! The background tasks of a node, and the components that each of them needs.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;

use super::NodeComponents;
use crate::leader::{failover, hand_over};
use crate::maintenance::{
    clock_jumps, file_checks, level_upgrade, lock_expiry, revocation_sweep, sweeps,
};
use crate::membership::certificate_names;
use crate::peer::join_handler::JoinHandler;

/// The background tasks in start order. Boxing gives all their futures the same type.
const TASKS: &[fn(&NodeComponents) -> BoxFuture<'_, ()>] = &[
    |parts| failover::run(&parts.replica, &parts.monitor).boxed(),
    |parts| parts.writes.run_batcher().boxed(),
    |parts| parts.reads.run_rounds().boxed(),
    |parts| parts.reads.run_refresh_loop().boxed(),
    |parts| parts.writes.run_rotation_reads().boxed(),
    |parts| parts.writes.run_undelivered_reports().boxed(),
    |parts| parts.monitor.run_reports().boxed(),
    |parts| sweeps::run_digests(&parts.replica, &parts.writes).boxed(),
    |parts| sweeps::run(&parts.replica, &parts.writes).boxed(),
    |parts| revocation_sweep::run(&parts.replica, &parts.writes).boxed(),
    |parts| lock_expiry::run(&parts.replica, &parts.writes).boxed(),
    |parts| level_upgrade::run(&parts.replica, &parts.writes, &parts.membership).boxed(),
    |parts| certificate_names::run(&parts.replica, &parts.writes, &parts.member_names).boxed(),
    |parts| parts.introductions.run().boxed(),
    |parts| parts.membership.run_resuming().boxed(),
    |parts| clock_jumps::run(&parts.replica, &parts.writes).boxed(),
    |parts| parts.compaction.run(|| parts.reads.is_lagging()).boxed(),
    |parts| parts.monitor.run_stalls().boxed(),
    |parts| parts.monitor.run_cluster_search().boxed(),
    |parts| parts.reads.run_readiness_checks().boxed(),
    |parts| parts.monitor.run_liveness().boxed(),
    |parts| parts.monitor.run_backlog().boxed(),
    |parts| parts.replica.run_latency_probes().boxed(),
    |parts| parts.replica.run_packet_tests().boxed(),
    |parts| parts.replica.run_promise_subscriber().boxed(),
    |parts| hand_over::run(&parts.replica, &parts.transfer).boxed(),
    |parts| parts.writes.local_checks().run_rounds().boxed(),
    |parts| parts.writes.local_checks().run_member_queries().boxed(),
    |parts| parts.monitor.run_handshakes().boxed(),
    |parts| file_checks::watch_live_segment(&parts.replica).boxed(),
    |parts| {
        let hand_over = || parts.transfer.hand_over();
        parts.monitor.file_checks.run(&parts.replica, &parts.compaction, hand_over).boxed()
    },
];

/// Spawns the task that tracks this node's Raft role, and then all of [`TASKS`].
pub(super) fn spawn(
    components: &Arc<NodeComponents>,
    join_handler: &Arc<JoinHandler>,
) -> Vec<JoinHandle<()>> {
    let name_task = components.member_names.is_certificate_required().then(|| {
        let names = Arc::clone(&components.member_names);
        let dir = Arc::clone(join_handler.dir());
        tokio::spawn(certificate_names::record_own_name(components.replica.id(), names, dir))
    });

    let replica = Arc::clone(&components.replica);
    let join_handler = Arc::clone(join_handler);
    let consensus_task = tokio::spawn(async move { replica.follow_consensus(&join_handler).await });

    let other_tasks = TASKS.iter().map(|task| {
        let components = Arc::clone(components);
        tokio::spawn(async move { task(&components).await })
    });
    std::iter::once(consensus_task).chain(other_tasks).chain(name_task).collect()
}
