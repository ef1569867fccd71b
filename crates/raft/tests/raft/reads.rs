//! Tests of read consistency.

use std::sync::Mutex;
use std::time::Duration;

use jeton_core::ids::Generation;
use jeton_raft::{Consistency, ProposeError, ReadError};
use tokio::time::Instant;

use crate::harness::{Cluster, Family, deadline, done, family, insist, pause, read};
use crate::network::Network;

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_sees_what_was_acknowledged_before_it_began_on_any_node() {
    let cluster = Cluster::start(3).await;
    let mut family = family(&cluster.nodes[0]).await;
    for turn in 1..=30_u64 {
        let (rotate, next) = family.rotate();
        let writer = &cluster.nodes[turn as usize % 3];
        let position = done(writer, rotate).await.position;
        family.head = next;
        for node in &cluster.nodes {
            let fresh = read(node, &family, Consistency::Linearizable).await.unwrap();
            assert_eq!(fresh.generation, Generation(turn));
            let own = read(node, &family, Consistency::AtLeast(position)).await.unwrap();
            assert!(own.generation >= Generation(turn));
        }
    }
    cluster.stop().await;
}

/// Responses to requests sent before a new election must not confirm the old leader. That holds
/// even if the leader has since sent a request that those responses would also satisfy.
#[tokio::test(flavor = "multi_thread")]
async fn answers_from_before_a_read_confirm_no_leader() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_adjusted(3, |_, config, seams| {
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    let places = cluster.join();
    let family = family(&cluster.nodes[0]).await;
    let old = cluster.leader().await;
    let one = (old + 1) % 3;
    let other = (old + 2) % 3;
    let [leader, one_at, other_at] = [old, one, other].map(|at| places[at].as_str());

    // Both followers append an entry, but their responses are delayed.
    network.cut([(one_at, leader), (other_at, leader)]);
    let last = cluster.nodes[old].status().last_log;
    let node = &cluster.nodes[old];
    let pending = node.propose(Family::new().create(), deadline());
    let taken = async {
        let until = deadline();
        while [one, other].iter().any(|at| cluster.nodes[*at].status().last_log <= last) {
            pause(until).await;
        }
        network.cut([(leader, one_at), (leader, other_at)]);
        // The followers elect a new leader, which applies a rotation.
        let (rotate, _) = family.rotate();
        insist(&cluster.nodes[one], rotate).await;
        let committed = node.status().committed;
        let reading = read(node, &family, Consistency::Linearizable);
        let answering = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            network.let_answer(one_at, leader);
            // The entry is committed. The leader reports that to the other node without a new
            // entry.
            while node.status().committed <= committed {
                pause(until).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            network.let_answer(other_at, leader);
            tokio::time::sleep(Duration::from_millis(100)).await;
            network.heal();
        };
        let (read, ()) = tokio::join!(reading, answering);
        assert_eq!(read.unwrap().generation, Generation(1), "a rotation was acknowledged before");
    };
    let (_, ()) = tokio::join!(pending, taken);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_serves_no_linearizable_read_and_keeps_its_bound() {
    let cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    read(&cluster.nodes[0], &family, Consistency::Linearizable).await.unwrap();
    for node in &cluster.nodes[1..] {
        node.shutdown().await;
    }
    let alone = &cluster.nodes[0];
    let soon = || Instant::now() + Duration::from_millis(500);
    let refused = alone.read_point(Consistency::Linearizable, soon()).await;
    assert!(matches!(refused, Err(ReadError::DeadlineExceeded { .. })), "{refused:?}");
    let old = alone.read_point(Consistency::Bounded(Duration::from_secs(3600)), deadline()).await;
    let age = old.unwrap().age.unwrap();
    let refused = alone.read_point(Consistency::Bounded(age / 2), soon()).await;
    assert!(matches!(refused, Err(ReadError::DeadlineExceeded { .. })), "{refused:?}");
    alone.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_node_holds_is_kept_fresh_while_someone_reads_with_a_bound() {
    let cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let hour = Consistency::Bounded(Duration::from_secs(3_600));
    let reader = &cluster.nodes[2];
    // Only the first read needs a confirmation. Later reads are within the bound, so any refresh
    // must come from the background.
    reader.read_point(hour, deadline()).await.unwrap();
    let written = done(&cluster.nodes[1], family.rotate().0).await;
    let refreshed = async {
        loop {
            let point = reader.read_point(hour, deadline()).await.unwrap();
            let first = point.age.unwrap();
            if point.position >= written.position && first < Duration::from_millis(100) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout_at(deadline(), refreshed).await.expect("it is asked again by itself");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_ends_at_its_deadline_while_others_wait_longer() {
    let cluster = Cluster::start(3).await;
    for node in &cluster.nodes[1..] {
        node.shutdown().await;
    }
    let alone = &cluster.nodes[0];
    // Rotating an unknown family needs a confirmed read, but no log entry.
    let answered = Mutex::new(Vec::new());
    let rotate = async |who, within| {
        let answer = alone.propose(Family::new().rotate().0, Instant::now() + within).await;
        assert_eq!(answer, Err(ProposeError::DeadlineExceeded { sent: false }), "{who}");
        answered.lock().unwrap().push(who);
    };
    let hasty = async {
        let soon = Duration::from_millis(200);
        rotate("beside it", soon).await;
        // The first short request has timed out, so a read is being confirmed. The next request
        // queues behind that read.
        rotate("behind it", soon).await;
    };
    tokio::join!(rotate("patient", Duration::from_secs(4)), hasty);
    assert_eq!(answered.into_inner().unwrap(), ["beside it", "behind it", "patient"]);
    alone.shutdown().await;
}
