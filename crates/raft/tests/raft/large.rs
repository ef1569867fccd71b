//! Tests with many large commands and replies at once. Entries and peer messages must stay within
//! their size limits.

use bytes::Bytes;
use jeton_core::command::{Command, Consume, Operation, PutCondition, PutRecord, RecordRoots};
use jeton_core::ids::{DurationMs, KeyDigest, RecordKind};
use jeton_core::limits;
use jeton_core::reply::Success;

use crate::harness::{Cluster, command, create_tenant, propose_ok, test_deadline};

fn key(number: u16) -> KeyDigest {
    let mut key = [0; 16];
    key[..2].copy_from_slice(&number.to_be_bytes());
    KeyDigest(key)
}

fn kind() -> RecordKind {
    RecordKind::new("par").unwrap()
}

fn consume_record_command(number: u16) -> Command {
    command(Operation::Consume(Box::new(Consume {
        kind: kind(),
        key: key(number),
        preconditions: Vec::new(),
        guesser: None,
        family: None,
        revoke_on_replay: false,
        keep_value: false,
    })))
}

fn put_record_command(number: u16) -> Command {
    command(Operation::PutRecord(Box::new(PutRecord {
        kind: kind(),
        key: key(number),
        when: PutCondition::Absent,
        value: Bytes::from(vec![7; limits::RECORD_VALUE_BYTES_MAX]),
        lifetime: Some(DurationMs(60_000)),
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

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_maximum_size_records_are_accepted_and_survive_restart() {
    let mut cluster = Cluster::start(3).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;

    let puts = (0..300).map(|number| {
        let node = cluster.nodes[usize::from(number % 3)].clone();
        tokio::spawn(async move { node.propose(put_record_command(number), test_deadline()).await })
    });
    for put in puts.collect::<Vec<_>>() {
        let reply = put.await.unwrap().unwrap();
        assert!(reply.outcome.is_ok(), "{:?}", reply.outcome);
    }

    // Use a single follower, so that all replies leave the leader on one stream.
    let leader = cluster.leader().await;
    let follower = &cluster.nodes[(leader + 1) % 3];
    let consume_calls = (0..300).map(|number| propose_ok(follower, consume_record_command(number)));
    for reply in futures::future::join_all(consume_calls).await {
        let Ok(Success::Consumed(record)) = reply.outcome else { panic!("{:?}", reply.outcome) };
        assert_eq!(record.value.len(), limits::RECORD_VALUE_BYTES_MAX);
    }

    // Every node must be able to restart and catch up with the large entries in its log.
    let last_position = propose_ok(&cluster.nodes[0], put_record_command(300)).await.position;
    for index in 0..3 {
        cluster.nodes[index].shutdown().await;
        cluster.restart(index).await;
        let consistency = jeton_raft::Consistency::AtLeast(last_position);
        cluster.nodes[index].read_point(consistency, test_deadline()).await.unwrap();
    }
    cluster.stop().await;
}
