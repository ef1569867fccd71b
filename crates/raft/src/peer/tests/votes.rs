//! Tests of the stream that queries a member's persisted vote.

use super::*;

#[tokio::test]
async fn each_query_returns_the_current_vote() {
    let mut fixture = TestServer::with_running_node(0).await;
    let peers = peers();
    let member = fixture.member();
    let vote = leader_vote();
    let query =
        async || timeout(TEST_TIMEOUT, peers.confirms_vote(SERVER, &member, &vote)).await.unwrap();
    let is_vote_confirmed = async || query().await.unwrap();
    assert_eq!(
        is_vote_confirmed().await,
        Some(true),
        "a member without a vote confirms any leader"
    );

    // The leader's vote has term 3, so only the vote of term 4 is newer.
    for (persisted, expected) in [
        (Vote::new(2, 9), true),
        (Vote::new_committed(3, CLIENT), true),
        (Vote::new(4, SERVER), false),
        (Vote::new_committed(3, CLIENT), true),
    ] {
        *fixture.handler.vote.lock() = Some(persisted);
        let confirmations =
            tokio::join!(is_vote_confirmed(), is_vote_confirmed(), is_vote_confirmed());
        assert_eq!(confirmations, (Some(expected), Some(expected), Some(expected)), "{persisted}");
    }

    fixture.stop().await;
    assert!(query().await.is_err(), "the server has stopped");
}

/// A cancelled query stays in the queue, so that no other caller receives its response.
#[tokio::test]
async fn response_to_cancelled_query_is_not_delivered_to_next_query() {
    let fixture = TestServer::with_starting_node(0).await;
    let peers = peers();
    let member = fixture.member();
    let vote = leader_vote();
    let query = |limit| timeout(limit, peers.confirms_vote(SERVER, &member, &vote));
    fixture.server.run(RunningNode::with_raft(fixture.handler.clone(), fixture.raft.clone()));

    for round in 0..50 {
        let has_newer_vote = round % 2 == 0;
        *fixture.handler.vote.lock() = Some(Vote::new(if has_newer_vote { 4 } else { 2 }, SERVER));

        // A timeout of zero cancels the query right after it was queued.
        drop(query(Duration::ZERO).await);
        let confirmed = query(TEST_TIMEOUT).await.unwrap().unwrap();
        assert_eq!(confirmed, Some(!has_newer_vote), "round {round}");
    }
}
