//! The background tasks of a node, and the components that each of them needs.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jeton_storage::background::OnPanic::{self, FailNode, Restart};
use tokio::task::JoinHandle;

use super::NodeComponents;
use crate::leader::{failover, hand_over};
use crate::maintenance::{
    clock_jumps, file_checks, level_upgrade, lock_expiry, revocation_sweep, sweeps,
};
use crate::membership::certificate_names;
use crate::peer::join_handler::JoinHandler;

/// A task's name, what follows its panic, and its work. Boxing gives all futures the same type.
type Task = (&'static str, OnPanic, fn(&NodeComponents) -> BoxFuture<'_, ()>);

/// The background tasks in start order. A task that sees commands, rows, members' reports or other
/// hosts must restart, or else one input could stop each node in turn.
const TASKS: &[Task] = &[
    ("failover", FailNode, |parts| failover::run(&parts.replica, &parts.monitor).boxed()),
    ("batcher", Restart, |parts| parts.writes.run_batcher().boxed()),
    ("read rounds", FailNode, |parts| parts.reads.run_rounds().boxed()),
    ("bounded reads", Restart, |parts| parts.reads.run_refresh_loop().boxed()),
    ("rotation reads", Restart, |parts| parts.writes.run_rotation_reads().boxed()),
    ("undelivered rotations", Restart, |parts| parts.writes.run_undelivered_reports().boxed()),
    ("health reports", Restart, |parts| parts.monitor.run_reports().boxed()),
    ("digests", Restart, |parts| sweeps::run_digests(&parts.replica, &parts.writes).boxed()),
    ("expiry sweep", Restart, |parts| sweeps::run(&parts.replica, &parts.writes).boxed()),
    ("revocation sweep", Restart, |parts| {
        revocation_sweep::run(&parts.replica, &parts.writes).boxed()
    }),
    ("lock expiry", Restart, |parts| lock_expiry::run(&parts.replica, &parts.writes).boxed()),
    ("level upgrade", Restart, |parts| {
        level_upgrade::run(&parts.replica, &parts.writes, &parts.membership).boxed()
    }),
    ("certificate names", Restart, |parts| {
        certificate_names::run(&parts.replica, &parts.writes, &parts.member_names).boxed()
    }),
    ("introductions", Restart, |parts| parts.introductions.run().boxed()),
    ("changes of members", Restart, |parts| parts.membership.run_resuming().boxed()),
    ("clock jumps", Restart, |parts| clock_jumps::run(&parts.replica, &parts.writes).boxed()),
    ("compaction", Restart, |parts| parts.compaction.run(|| parts.reads.is_lagging()).boxed()),
    ("host stalls", FailNode, |parts| parts.monitor.run_stalls().boxed()),
    ("cluster search", Restart, |parts| parts.monitor.run_cluster_search().boxed()),
    ("readiness", FailNode, |parts| parts.reads.run_readiness_checks().boxed()),
    ("liveness", Restart, |parts| parts.monitor.run_liveness().boxed()),
    ("sweep backlog", Restart, |parts| parts.monitor.run_backlog().boxed()),
    ("round trips", Restart, |parts| parts.replica.run_latency_probes().boxed()),
    ("packet tests", Restart, |parts| parts.replica.run_packet_tests().boxed()),
    ("promises", FailNode, |parts| parts.replica.run_promise_subscriber().boxed()),
    ("hand-over", Restart, |parts| hand_over::run(&parts.replica, &parts.transfer).boxed()),
    ("local check rounds", Restart, |parts| parts.writes.local_checks().run_rounds().boxed()),
    ("local check queries", Restart, |parts| {
        parts.writes.local_checks().run_member_queries().boxed()
    }),
    ("handshakes", Restart, |parts| parts.monitor.run_handshakes().boxed()),
    ("live segment", Restart, |parts| file_checks::watch_live_segment(&parts.replica).boxed()),
    ("file checks", Restart, |parts| {
        let hand_over = || parts.transfer.hand_over();
        parts.monitor.file_checks.run(&parts.replica, &parts.compaction, hand_over).boxed()
    }),
];

/// Spawns the task that tracks this node's Raft role, and then all of [`TASKS`].
pub(super) fn spawn(
    components: &Arc<NodeComponents>,
    join_handler: &Arc<JoinHandler>,
) -> Vec<JoinHandle<()>> {
    let supervisor = components.replica.supervisor();
    let weak_replica = Arc::downgrade(&components.replica);
    supervisor.set_fail_node(move |reason| {
        if let Some(replica) = weak_replica.upgrade() {
            replica.fail(reason);
        }
    });

    let state = (Arc::clone(&components.replica), Arc::clone(join_handler));
    let mut tasks = vec![supervisor.supervise("role", FailNode, state, |(replica, handler)| {
        replica.follow_consensus(handler).boxed()
    })];
    for &(name, on_panic, run) in TASKS {
        tasks.push(
            supervisor.supervise(name, on_panic, Arc::clone(components), move |parts| run(parts)),
        );
    }
    if components.member_names.is_certificate_required() {
        let node = components.replica.id();
        let state = (Arc::clone(&components.member_names), Arc::clone(join_handler.dir()));
        tasks.push(supervisor.supervise("own name", Restart, state, move |(names, dir)| {
            certificate_names::record_own_name(node, Arc::clone(names), Arc::clone(dir)).boxed()
        }));
    }
    tasks.into_iter().map(tokio::spawn).collect()
}
