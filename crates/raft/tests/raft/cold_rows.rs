//! Tests that callers don't wait while the rows of other callers are read from a slow disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use jeton_core::command::{Command, DeleteTenant, Operation, RevokeFamily};
use jeton_core::reply::Success;
use jeton_raft::{Consistency, NodeConfig, NodeDependencies};
use tokio::sync::{Notify, RwLock};

use crate::hanging_disk::HangingDisk;
use crate::harness::{
    Cluster, Family, command, create_tenant, new_family, propose_ok, read, tenant, test_deadline,
};

/// Starts a node whose families are only in its base file. They are in the order of their keys.
async fn start_with_cold_families(count: usize) -> (Cluster, HangingDisk, Vec<Family>) {
    let disk = HangingDisk::new();
    let adjust = |config: &mut NodeConfig, dependencies: &mut NodeDependencies| {
        config.sweep_interval = Duration::ZERO;
        dependencies.disk = Arc::new(disk.clone());
    };
    let mut cluster =
        Cluster::start_with_config(1, |_, config, dependencies| adjust(config, dependencies)).await;
    let node = &cluster.nodes[0];
    propose_ok(node, create_tenant(0)).await;
    let mut families = join_all((0..count).map(|_| new_family(node))).await;
    families.sort_by_key(|family| family.id.0);
    node.compact_log().await.unwrap();

    cluster.try_restart_with_config(0, adjust).await.unwrap();
    cluster.nodes[0].wait_ready(test_deadline()).await.unwrap();
    (cluster, disk, families)
}

tokio::task_local! {
    /// Marks the task whose reads hang.
    static COLD_READER: ();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn hanging_read_stops_neither_writes_nor_other_tasks_and_stays_consistent() {
    let (cluster, disk, families) = start_with_cold_families(600).await;
    let family = families[300];
    let gate = Arc::new(RwLock::new(()));
    let hang = Arc::clone(&gate).write_owned().await;
    let read_began = Arc::new(Notify::new());
    let notifier = Arc::clone(&read_began);
    disk.before_each_read(move || {
        if COLD_READER.try_with(|()| notifier.notify_one()).is_ok() {
            drop(gate.blocking_read());
        }
    });

    let node = cluster.nodes[0].clone();
    let cold_read = async move { read(&node, &family, Consistency::Linearizable).await };
    let cold_read = tokio::spawn(COLD_READER.scope((), cold_read));
    read_began.notified().await;

    // This task needs the runtime's only worker. It would hang if it read the family itself.
    let node = cluster.nodes[0].clone();
    let rotation = async move { propose_ok(&node, family.rotate().0).await };
    let rotation = tokio::spawn(COLD_READER.scope((), rotation));
    tokio::time::timeout_at(test_deadline(), rotation).await.unwrap().unwrap();

    drop(hang);
    assert_eq!(cold_read.await.unwrap().unwrap().generation, family.head.generation);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_an_entry_are_prefetched_from_a_slow_disk() {
    let (cluster, disk, families) = start_with_cold_families(3_000).await;
    let node = &cluster.nodes[0];
    let prefetch_count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&prefetch_count);
    disk.before_each_read(move || {
        let is_prefetch = std::thread::current().name() == Some("jeton-prefetch");
        counter.fetch_add(is_prefetch.into(), Ordering::Relaxed);
        std::thread::sleep(Duration::from_millis(1));
    });

    // While the log hangs, the revocations gather in at most three entries.
    let hang = disk.hang().await;
    let revocations = families.iter().step_by(100).map(|family| {
        let revoke = RevokeFamily { family: family.id, reason: None, reused_from: None };
        propose_ok(node, command(revoke.into()))
    });
    tokio::join!(biased; join_all(revocations), async { drop(hang) });

    assert!(prefetch_count.load(Ordering::Relaxed) > 0);
    // Writing a base file verifies the digest of all rows.
    node.compact_log().await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn step_that_has_waited_for_the_disk_is_followed_by_a_smaller_one() {
    let (cluster, disk, _) = start_with_cold_families(600).await;
    // One read takes twice the time that a step may take.
    disk.before_each_read(|| std::thread::sleep(Duration::from_millis(40)));

    let run_step = async || {
        let operation = Operation::DeleteTenant(DeleteTenant { tenant: tenant(), rows_max: 300 });
        let step = Command { tenant: None, request: None, operation, caller: None };
        match propose_ok(&cluster.nodes[0], step).await.outcome {
            Ok(Success::Swept { visited, more: true, .. }) => visited,
            outcome => panic!("{outcome:?}"),
        }
    };
    assert_eq!(run_step().await, 300);
    assert!(run_step().await <= 150);
    cluster.stop().await;
}
