//! Tests of full disks, simulated by size-limited `MemDisk`s.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::command::{
    Command, LeaseName, Operation, PutCondition, PutRecord, RecordRoots, Renew, RevokeFamily,
};
use jeton_core::ids::{DurationMs, Fence, HolderId, KeyDigest, LockName, Position, RecordKind};
use jeton_raft::{
    Consistency, MembershipError, Node, NodeConfig, NodeDependencies, NodeHealth, NodeId,
    NodeStatus, ProposeError, RelayHandler,
};
use jeton_storage::disk::MemDisk;
use tokio::time::Instant;

use crate::harness::{
    Family, NodeSlot, command, create_tenant, create_tenant_and_family, keep_leader, new_family,
    poll_delay, propose_ok, propose_with_retry, read, test_deadline,
};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// A test cluster whose nodes use in-memory disks.
struct MemDiskCluster {
    slots: Vec<NodeSlot>,
    disks: Vec<MemDisk>,
    nodes: Vec<Node>,
}

impl MemDiskCluster {
    async fn start(count: usize, bytes_max: Option<u64>) -> Self {
        let mut slots = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let (slot, listener) = NodeSlot::new().await;
            slots.push(slot);
            listeners.push(listener);
        }

        let disks: Vec<_> = slots.iter().map(|_| MemDisk::new()).collect();
        disks.iter().for_each(|disk| disk.limit(bytes_max));
        let mut cluster = Self { slots, disks, nodes: Vec::new() };

        let node_startups = listeners.into_iter().enumerate().map(|(index, listener)| {
            let dependencies = cluster.slots[index].dependencies(Some(listener));
            Node::start(cluster.config(index), cluster.with_mem_disk(index, dependencies))
        });
        cluster.nodes = futures::future::try_join_all(node_startups).await.unwrap();

        for node in &cluster.nodes {
            node.wait_ready(test_deadline()).await.unwrap();
        }
        cluster
    }

    /// Returns a node's configuration with small size limits, so that a few writes are enough to
    /// trigger new log segments, checkpoints and base files.
    fn config(&self, index: usize) -> NodeConfig {
        let mut config = self.slots[index].config();
        config.bootstrap_expect = self.slots.len();
        config.join = self.slots.iter().map(|slot| slot.addr.clone()).collect();
        config.segment_bytes = 256 * KIB;
        config.base_bytes_min = 256 * KIB;
        config.checkpoint_bytes = 128 << 10;
        config.overlay_bytes_max = 1 << 20;
        keep_leader(&mut config);
        config
    }

    fn with_mem_disk(&self, index: usize, dependencies: NodeDependencies) -> NodeDependencies {
        NodeDependencies { disk: Arc::new(self.disks[index].clone()), ..dependencies }
    }

    async fn restart(&mut self, index: usize) {
        self.nodes[index].shutdown().await;
        let dependencies = self.with_mem_disk(index, self.slots[index].dependencies(None));
        self.nodes[index] = Node::start(self.config(index), dependencies).await.unwrap();
    }

    /// Makes a node's disk full, no matter how much space the node frees.
    fn fill_disk(&self, index: usize) {
        self.disks[index].limit(Some(0));
    }

    async fn leader(&self) -> usize {
        let deadline = test_deadline();
        loop {
            let is_leader = |node: &Node| node.status().leader == Some(node.id());
            if let Some(index) = self.nodes.iter().position(is_leader) {
                return index;
            }
            poll_delay(deadline).await;
        }
    }
}

/// Returns a command that writes a 16 KiB record under one of eight keys. Each write grows the log,
/// but the state stays small.
pub fn put_record(sequence: usize) -> Command {
    command(Operation::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("note").unwrap(),
        key: KeyDigest([(sequence % 8) as u8; 16]),
        when: PutCondition::Always,
        value: Bytes::from(vec![sequence as u8; 16 << 10]),
        lifetime: Some(DurationMs::from_secs(3_600)),
        index: Vec::new(),
        roots: RecordRoots::default(),
        family: None,
        preconditions: Vec::new(),
        authenticated_at: None,
        ends_at: None,
        idle: None,
        made_from: None,
        created: None,
        login: None,
    })))
}

fn revoke_family_command(family: &Family) -> Command {
    command(Operation::RevokeFamily(RevokeFamily {
        family: family.id,
        reason: None,
        reused_from: None,
    }))
}

/// Writes until a write fails with `DiskFull`, and returns the node whose disk is full.
async fn write_until_full(node: &Node) -> NodeId {
    for sequence in 0..1_000 {
        match node.propose(put_record(sequence), test_deadline()).await {
            Ok(reply) => assert!(reply.outcome.is_ok(), "{reply:?}"),
            Err(ProposeError::DiskFull { node }) => return node,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("the disk was still not full after 1,000 writes");
}

/// Writes a record, retrying until it is accepted.
async fn write_with_retry(node: &Node, sequence: usize) -> Position {
    let deadline = test_deadline();
    loop {
        match node.propose(put_record(sequence), test_deadline()).await {
            Ok(reply) => {
                assert!(reply.outcome.is_ok(), "{reply:?}");
                return reply.position;
            }
            Err(ProposeError::DiskFull { .. } | ProposeError::NotProposed { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        poll_delay(deadline).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_a_full_disk_serves_reads_and_revocations_also_after_a_restart() {
    let mut cluster = MemDiskCluster::start(1, None).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let other_families = [new_family(&cluster.nodes[0]).await, new_family(&cluster.nodes[0]).await];
    for sequence in 0..100 {
        propose_ok(&cluster.nodes[0], put_record(sequence)).await;
    }

    cluster.fill_disk(0);
    assert_eq!(write_until_full(&cluster.nodes[0]).await, cluster.nodes[0].id());

    // The loop runs twice and restarts the node in between, so the checks cover a node that starts
    // on a full disk, too.
    for other in &other_families {
        let node = &cluster.nodes[0];
        assert!(read(node, &family, Consistency::Linearizable).await.is_ok());
        propose_ok(node, revoke_family_command(other)).await;

        // After a start, a background thread finds out that the disk is full.
        let deadline = test_deadline();
        while node.status().disk_full.is_none() {
            poll_delay(deadline).await;
        }
        let propose_error = node.propose(put_record(0), test_deadline()).await.unwrap_err();
        assert!(propose_error.to_string().contains("disk of node"), "{propose_error}");
        assert!(node.status().ready(), "{:?}", node.status());
        assert_eq!(node.status().disk_full, Some(node.id()));
        cluster.restart(0).await;
        cluster.nodes[0].wait_ready(test_deadline()).await.unwrap();
    }

    let node = &cluster.nodes[0];
    assert!(read(node, &family, Consistency::Linearizable).await.is_ok());
    // Writes resume as soon as the disk has space.
    cluster.disks[0].limit(None);
    write_with_retry(node, 0).await;
    assert_eq!(node.status().health, NodeHealth::Serving);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_renew_on_a_full_disk_but_leave_room_for_revocations() {
    let cluster = MemDiskCluster::start(1, None).await;
    let node = &cluster.nodes[0];
    let family = create_tenant_and_family(node).await;
    cluster.fill_disk(0);
    write_until_full(node).await;

    let lock = LockName::new("l").unwrap();
    let lease = LeaseName { lock, holder: HolderId::new("a").unwrap(), fence: Fence(1) };
    let renew = || command(Renew { leases: vec![lease.clone()] }.into());
    let mut renewals = 0;
    while node.propose(renew(), test_deadline()).await.is_ok() {
        renewals += 1;
        assert!(renewals < 1_000, "renewals are not limited");
    }
    assert!(renewals > 0);
    propose_ok(node, revoke_family_command(&family)).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_transfers_leadership_to_voter_with_space() {
    let cluster = MemDiskCluster::start(3, None).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;

    let full_disk_index = cluster.leader().await;
    cluster.fill_disk(full_disk_index);
    write_until_full(&cluster.nodes[full_disk_index]).await;
    write_with_retry(&cluster.nodes[full_disk_index], 0).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, full_disk_index);

    // Once the new leader knows of the full disk, it refuses to transfer leadership back.
    let leader = &cluster.nodes[leader];
    let id = cluster.nodes[full_disk_index].id();
    let deadline = test_deadline();
    while !leader
        .status()
        .members
        .iter()
        .any(|member| member.id == id && member.health.disk_full == Some(true))
    {
        poll_delay(deadline).await;
    }
    let transfer_result = leader.transfer_leader(id, test_deadline()).await;
    assert_eq!(transfer_result, Err(MembershipError::DiskFull(id)), "the target's disk is full");

    // With a second full disk, there is no quorum for ordinary writes.
    let second_full_disk_index = (full_disk_index + 1) % 3;
    cluster.fill_disk(second_full_disk_index);
    let family = loop {
        let family = Family::new();
        match cluster.nodes[full_disk_index].propose(family.create(), test_deadline()).await {
            Ok(_) => {}
            Err(ProposeError::DiskFull { .. }) => break family,
            Err(error) => panic!("{error}"),
        }
        cluster.nodes[full_disk_index].propose(put_record(0), test_deadline()).await.ok();
    };

    // Revocations may use the remaining log space.
    propose_with_retry(&cluster.nodes[second_full_disk_index], revoke_family_command(&family))
        .await;

    cluster.disks[full_disk_index].limit(None);
    write_with_retry(&cluster.nodes[full_disk_index], 0).await;
    cluster.disks[second_full_disk_index].limit(None);
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_member_does_not_make_other_disks_fill_up() {
    let mut cluster = MemDiskCluster::start(3, Some(6 * MIB)).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let leader = cluster.leader().await;
    let stopped_index = (leader + 1) % 3;
    cluster.nodes[stopped_index].shutdown().await;

    // Write three times the disk's capacity.
    let term = cluster.nodes[leader].status().term;
    for sequence in 0..1_200 {
        write_with_retry(&cluster.nodes[leader], sequence).await;
    }
    let status = cluster.nodes[leader].status();
    assert_eq!(status.term, term, "leadership changed, so the leader's disk must have stayed full");

    // The follower needs a base file, which it can only receive once its disk has space.
    cluster.fill_disk(stopped_index);
    cluster.restart(stopped_index).await;
    let last_position = write_with_retry(&cluster.nodes[leader], 0).await;
    let short_deadline = Instant::now() + Duration::from_secs(2);
    let read_result = cluster.nodes[stopped_index]
        .read_point(Consistency::AtLeast(last_position), short_deadline)
        .await;
    assert!(read_result.is_err(), "the follower can't catch up while its disk is full");
    assert_eq!(cluster.nodes[stopped_index].status().health, NodeHealth::Serving);

    // The lagging follower can't serve reads itself, so it relays them to the leader.
    let deadline = test_deadline();
    while !cluster.nodes[stopped_index].is_lagging() {
        poll_delay(deadline).await;
    }
    cluster.nodes.iter().for_each(|node| node.set_relay_handler(Box::new(EchoRelayHandler)));
    let response = cluster.nodes[stopped_index]
        .query_leader(Bytes::from_static(b"a read"), test_deadline())
        .await;
    assert_eq!(response.as_deref(), Some(b"a read".as_slice()));

    cluster.disks[stopped_index].limit(Some(6 * MIB));
    cluster.nodes[stopped_index]
        .read_point(Consistency::AtLeast(last_position), test_deadline())
        .await
        .unwrap();
    stop(cluster).await;
}

/// A lagging member receives a base file during a leadership transfer. All nodes keep serving.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_survive_leader_change_during_base_file_transfer() {
    let mut cluster = MemDiskCluster::start(3, Some(6 * MIB)).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let mut leader_changes = 0;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let stopped_index = (leader + 1) % 3;
        let transfer_target = (leader + 2) % 3;

        // Stop a follower, and write until the leader has purged entries that the follower needs.
        cluster.nodes[stopped_index].shutdown().await;
        let last_index = cluster.nodes[stopped_index].status().last_log;
        let deadline = test_deadline();
        while cluster.nodes[leader].status().first_log <= last_index + 1 {
            write_with_retry(&cluster.nodes[leader], 0).await;
            poll_delay(deadline).await;
        }

        cluster.restart(stopped_index).await;
        let target_id = cluster.nodes[transfer_target].id();
        // The transfer may fail if the target is busy or lags. This round then keeps its leader.
        let transfer = cluster.nodes[leader].transfer_leader(target_id, test_deadline()).await;
        leader_changes += u32::from(transfer.is_ok());

        let mut last_position = write_with_retry(&cluster.nodes[transfer_target], round).await;
        for sequence in 0..20 {
            last_position = write_with_retry(&cluster.nodes[transfer_target], sequence).await;
        }
        for node in &cluster.nodes {
            node.read_point(Consistency::AtLeast(last_position), test_deadline()).await.unwrap();
            assert_eq!(node.status().health, NodeHealth::Serving, "round {round}, {transfer:?}");
        }
    }

    assert!(leader_changes > 0, "no leadership transfer succeeded");
    stop(cluster).await;
}

/// A relay handler that echoes each read request.
struct EchoRelayHandler;

impl RelayHandler for EchoRelayHandler {
    fn report(&self, status: &NodeStatus) -> Bytes {
        Bytes::from(format!("node {}", status.node))
    }

    fn handle_read(&self, read: Bytes, _: Instant) -> BoxFuture<'static, Option<Bytes>> {
        Box::pin(async move { Some(read) })
    }
}

async fn stop(cluster: MemDiskCluster) {
    for node in &cluster.nodes {
        node.shutdown().await;
    }
}
