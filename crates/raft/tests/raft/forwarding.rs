//! Tests of command forwarding from followers to the leader.

use jeton_core::command::{Command, Operation};
use jeton_core::level::Level;
use jeton_raft::ProposeError;

use crate::harness::{Cluster, deadline};

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_returns_why_the_leader_did_not_take_a_command() {
    let cluster = Cluster::start(3).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    // A harmless command that a leader never accepts from another node.
    let raise = Operation::RaiseLevel(Level::default());
    let raise = Command { tenant: None, request: None, operation: raise };
    match follower.propose(raise, deadline()).await {
        Err(ProposeError::Rejected { why }) => assert!(why.contains("only the leader"), "{why}"),
        other => panic!("{other:?}"),
    }
    cluster.stop().await;
}
