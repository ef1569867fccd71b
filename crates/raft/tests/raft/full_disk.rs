//! Tests of full disks, simulated by size-limited `MemDisk`s.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::command::{Command, Operation, PutRecord, PutWhen, RecordRoots, RevokeFamily};
use jeton_core::ids::{DurationMs, KeyDigest, Position, RecordKind};
use jeton_raft::{
    Consistency, Health, MembersError, Node, NodeConfig, NodeId, ProposeError, RelayHandler, Seams,
    Status,
};
use jeton_storage::disk::MemDisk;
use tokio::time::Instant;

use crate::harness::{
    Family, Place, command, create_tenant, deadline, done, family, insist, new_family, pause, read,
};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Nodes with disks in memory.
struct Small {
    places: Vec<Place>,
    disks: Vec<MemDisk>,
    nodes: Vec<Node>,
}

impl Small {
    async fn start(count: usize, bytes_max: Option<u64>) -> Self {
        let mut places = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let (place, listener) = Place::new().await;
            places.push(place);
            listeners.push(listener);
        }
        let disks: Vec<_> = places.iter().map(|_| MemDisk::new()).collect();
        disks.iter().for_each(|disk| disk.limit(bytes_max));
        let mut small = Self { places, disks, nodes: Vec::new() };
        let starting = listeners.into_iter().enumerate().map(|(at, listener)| {
            let seams = small.places[at].seams(Some(listener));
            Node::start(small.config(at), small.on_its_disk(at, seams))
        });
        small.nodes = futures::future::try_join_all(starting).await.unwrap();
        for node in &small.nodes {
            node.wait_ready(deadline()).await.unwrap();
        }
        small
    }

    /// Small limits, so that segments, checkpoints and bases are due early.
    fn config(&self, at: usize) -> NodeConfig {
        let mut config = self.places[at].config();
        config.bootstrap_expect = self.places.len();
        config.join = self.places.iter().map(|place| place.addr.clone()).collect();
        config.segment_bytes = 256 * KIB;
        config.base_bytes_min = 256 * KIB;
        config.checkpoint_bytes = 128 << 10;
        config.overlay_bytes_max = 1 << 20;
        config
    }

    fn on_its_disk(&self, at: usize, seams: Seams) -> Seams {
        Seams { disk: Arc::new(self.disks[at].clone()), ..seams }
    }

    async fn restart(&mut self, at: usize) {
        self.nodes[at].shutdown().await;
        let seams = self.on_its_disk(at, self.places[at].seams(None));
        self.nodes[at] = Node::start(self.config(at), seams).await.unwrap();
    }

    /// Makes a node's disk full, no matter how much space the node frees.
    fn fill(&self, at: usize) {
        self.disks[at].limit(Some(0));
    }

    async fn leader(&self) -> usize {
        let until = deadline();
        loop {
            let leads = |node: &Node| node.status().leader == Some(node.id());
            if let Some(at) = self.nodes.iter().position(leads) {
                return at;
            }
            pause(until).await;
        }
    }
}

/// Writes a record of 16 KiB under one of eight keys; each write takes that much of the log.
fn put(nth: usize) -> Command {
    command(Operation::PutRecord(Box::new(PutRecord {
        kind: RecordKind::new("note").unwrap(),
        key: KeyDigest([(nth % 8) as u8; 16]),
        when: PutWhen::Always,
        value: Bytes::from(vec![nth as u8; 16 << 10]),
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
    })))
}

fn revoke(family: &Family) -> Command {
    command(Operation::RevokeFamily(RevokeFamily { family: family.id, reason: None }))
}

/// Writes until a write fails with `DiskFull`, and returns the node whose disk is full.
async fn write_until_full(node: &Node) -> NodeId {
    for nth in 0..1_000 {
        match node.propose(put(nth), deadline()).await {
            Ok(reply) => assert!(reply.outcome.is_ok(), "{reply:?}"),
            Err(ProposeError::DiskFull { node }) => return node,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("there is no end of the disk");
}

/// Writes a record, retrying until it is accepted.
async fn write(node: &Node, nth: usize) -> Position {
    let until = deadline();
    loop {
        match node.propose(put(nth), deadline()).await {
            Ok(reply) => {
                assert!(reply.outcome.is_ok(), "{reply:?}");
                return reply.position;
            }
            Err(ProposeError::DiskFull { .. } | ProposeError::NotProposed { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        pause(until).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_a_full_disk_serves_reads_and_revocations_also_after_a_restart() {
    let mut small = Small::start(1, None).await;
    let family = family(&small.nodes[0]).await;
    let others = [new_family(&small.nodes[0]).await, new_family(&small.nodes[0]).await];
    for nth in 0..100 {
        done(&small.nodes[0], put(nth)).await;
    }
    small.fill(0);
    assert_eq!(write_until_full(&small.nodes[0]).await, small.nodes[0].id());
    for other in &others {
        let node = &small.nodes[0];
        assert!(read(node, &family, Consistency::Linearizable).await.is_ok());
        done(node, revoke(other)).await;
        let refused = node.propose(put(0), deadline()).await.unwrap_err();
        assert!(refused.to_string().contains("disk of node"), "{refused}");
        assert!(node.status().ready(), "{:?}", node.status());
        assert_eq!(node.status().disk_full, Some(node.id()));
        small.restart(0).await;
        small.nodes[0].wait_ready(deadline()).await.unwrap();
    }
    let node = &small.nodes[0];
    assert!(read(node, &family, Consistency::Linearizable).await.is_ok());
    small.disks[0].limit(None);
    write(node, 0).await;
    assert_eq!(node.status().health, Health::Serving);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_is_full_hands_over_to_a_voter_with_room() {
    let small = Small::start(3, None).await;
    done(&small.nodes[0], create_tenant(0)).await;
    let full = small.leader().await;
    small.fill(full);
    write_until_full(&small.nodes[full]).await;
    write(&small.nodes[full], 0).await;
    let leader = small.leader().await;
    assert_ne!(leader, full);
    let leader = &small.nodes[leader];
    let id = small.nodes[full].id();
    let until = deadline();
    while !leader.status().members.iter().any(|it| it.id == id && it.health.disk_full == Some(true))
    {
        pause(until).await;
    }
    let refused = leader.transfer_leader(id, deadline()).await;
    assert_eq!(refused, Err(MembersError::DiskFull(id)), "it would come back at once");
    // With a second full disk, there is no quorum for ordinary writes.
    let second = (full + 1) % 3;
    small.fill(second);
    let family = loop {
        let family = Family::new();
        match small.nodes[full].propose(family.create(), deadline()).await {
            Ok(_) => {}
            Err(ProposeError::DiskFull { .. }) => break family,
            Err(error) => panic!("{error}"),
        }
        small.nodes[full].propose(put(0), deadline()).await.ok();
    };
    // Revocations may use the remaining log space.
    insist(&small.nodes[second], revoke(&family)).await;
    small.disks[full].limit(None);
    write(&small.nodes[full], 0).await;
    small.disks[second].limit(None);
    stop(small).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_gone_does_not_fill_the_disks_of_the_others() {
    let mut small = Small::start(3, Some(6 * MIB)).await;
    done(&small.nodes[0], create_tenant(0)).await;
    let leader = small.leader().await;
    let gone = (leader + 1) % 3;
    small.nodes[gone].shutdown().await;
    // Write three times the disk's capacity.
    let term = small.nodes[leader].status().term;
    for nth in 0..1_200 {
        write(&small.nodes[leader], nth).await;
    }
    let now = small.nodes[leader].status();
    assert_eq!(now.term, term, "the leader's disk was full for good, and another one had to lead");
    // The follower needs a base file, which it can only receive once its disk has space.
    small.fill(gone);
    small.restart(gone).await;
    let last = write(&small.nodes[leader], 0).await;
    let soon = Instant::now() + Duration::from_secs(2);
    let lagging = small.nodes[gone].read_point(Consistency::AtLeast(last), soon).await;
    assert!(lagging.is_err(), "there is no room for what it lacks");
    assert_eq!(small.nodes[gone].status().health, Health::Serving);
    // The leader serves the reads that the lagging follower can't.
    let until = deadline();
    while !small.nodes[gone].lags() {
        pause(until).await;
    }
    small.nodes.iter().for_each(|node| node.answer_others(Box::new(Echo)));
    let answered = small.nodes[gone].ask_leader(Bytes::from_static(b"a read"), deadline()).await;
    assert_eq!(answered.as_deref(), Some(b"a read".as_slice()));
    small.disks[gone].limit(Some(6 * MIB));
    small.nodes[gone].read_point(Consistency::AtLeast(last), deadline()).await.unwrap();
    stop(small).await;
}

/// A lagging member receives a base file during a leadership transfer. All nodes keep serving.
#[tokio::test(flavor = "multi_thread")]
async fn a_base_that_comes_while_leaders_change_stops_nobody() {
    let mut small = Small::start(3, Some(6 * MIB)).await;
    done(&small.nodes[0], create_tenant(0)).await;
    let mut changes = 0;
    for turn in 0..3 {
        let leader = small.leader().await;
        let away = (leader + 1) % 3;
        let transfer_target = (leader + 2) % 3;
        small.nodes[away].shutdown().await;
        let lacks = small.nodes[away].status().last_log;
        let until = deadline();
        while small.nodes[leader].status().first_log <= lacks + 1 {
            write(&small.nodes[leader], 0).await;
            pause(until).await;
        }
        small.restart(away).await;
        let to = small.nodes[transfer_target].id();
        // The transfer may fail if the target is busy or lags. This round then keeps its leader.
        let moved = small.nodes[leader].transfer_leader(to, deadline()).await;
        changes += u32::from(moved.is_ok());
        let mut last = write(&small.nodes[transfer_target], turn).await;
        for nth in 0..20 {
            last = write(&small.nodes[transfer_target], nth).await;
        }
        for node in &small.nodes {
            node.read_point(Consistency::AtLeast(last), deadline()).await.unwrap();
            assert_eq!(node.status().health, Health::Serving, "turn {turn}, {moved:?}");
        }
    }
    assert!(changes > 0, "no leader changed");
    stop(small).await;
}

/// A relay handler that echoes each read request.
struct Echo;

impl RelayHandler for Echo {
    fn report(&self, status: &Status) -> Bytes {
        Bytes::from(format!("node {}", status.node))
    }

    fn answer(&self, read: Bytes, _: Instant) -> BoxFuture<'static, Option<Bytes>> {
        Box::pin(async move { Some(read) })
    }
}

async fn stop(small: Small) {
    for node in &small.nodes {
        node.shutdown().await;
    }
}
