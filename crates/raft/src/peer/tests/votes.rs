//! Tests of the stream that queries a member's persisted vote.

use super::*;

#[tokio::test]
async fn each_question_is_answered_with_the_vote_of_that_moment() {
    let mut served = Served::running(0).await;
    let peers = peers();
    let member = served.member();
    let own = leader_vote();
    let ask = async || timeout(PATIENCE, peers.upholds(SERVER, &member, &own)).await.unwrap();
    let upholds = async || ask().await.unwrap();
    assert_eq!(upholds().await, Some(true), "it has no vote");
    for (held, expected) in [
        (Vote::new(2, 9), true),
        (Vote::new_committed(3, CLIENT), true),
        (Vote::new(4, SERVER), false),
        (Vote::new_committed(3, CLIENT), true),
    ] {
        *served.handler.vote.lock() = Some(held);
        let said = tokio::join!(upholds(), upholds(), upholds());
        assert_eq!(said, (Some(expected), Some(expected), Some(expected)), "{held}");
    }
    served.stop().await;
    assert!(ask().await.is_err(), "nobody is there");
}

/// A cancelled query stays in the queue, so that no other caller receives its response.
#[tokio::test]
async fn a_question_that_was_given_up_takes_nobody_elses_answer() {
    let served = Served::starting(0).await;
    let peers = peers();
    let member = served.member();
    let own = leader_vote();
    let ask = |limit| timeout(limit, peers.upholds(SERVER, &member, &own));
    served.server.run(RunningNode::with_raft(served.handler.clone(), served.raft.clone()));
    for turn in 0..50 {
        let newer = turn % 2 == 0;
        *served.handler.vote.lock() = Some(Vote::new(if newer { 4 } else { 2 }, SERVER));
        drop(ask(Duration::ZERO).await);
        let said = ask(PATIENCE).await.unwrap().unwrap();
        assert_eq!(said, Some(!newer), "turn {turn}");
    }
}
