//! Tests of command forwarding from followers to the leader.

use jeton_core::command::{Command, Operation};
use jeton_core::level::Level;
use jeton_raft::ProposeError;

use crate::harness::{Cluster, test_deadline};

#[tokio::test(flavor = "multi_thread")]
async fn follower_relays_leaders_rejection_reason() {
    let cluster = Cluster::start(3).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];

    // A harmless command that a leader never accepts from another node.
    let raise_level = Operation::RaiseLevel(Level::default());
    let raise_level_command =
        Command { tenant: None, request: None, operation: raise_level, caller: None };

    match follower.propose(raise_level_command, test_deadline()).await {
        Err(ProposeError::Rejected { why }) => assert!(why.contains("only the leader"), "{why}"),
        other => panic!("{other:?}"),
    }
    cluster.stop().await;
}
