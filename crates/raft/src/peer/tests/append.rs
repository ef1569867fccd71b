//! Tests of the pipeline that sends append requests to a peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::*;
use crate::peer::client::connect::Lane;
use crate::peer::client::network::PeerNetwork;
use crate::peer::convert::{
    append_from_pb, append_result_from_pb, append_result_to_pb, append_to_pb, vote_request_to_pb,
};
use crate::peer::{MESSAGE_BYTES_MAX, pb};

async fn network(fixture: &TestServer) -> PeerNetwork {
    peers().new_client(SERVER, &fixture.member()).await
}

fn expect_unreachable(error: &RPCError<TypeConfig>) -> String {
    assert!(matches!(error, RPCError::Unreachable(_)), "openraft must back off: {error:?}");
    error.to_string()
}

/// The server responds only after eight requests, so all eight must be in flight.
#[tokio::test]
async fn pipelined_requests_get_responses_in_order() {
    let fixture = TestServer::with_running_node(8).await;
    let mut network = network(&fixture).await;

    let input = futures::stream::iter((0..8).map(|index| append_request(index, 100)));
    let responses = network.stream_append(input, rpc_option()).await.unwrap();
    let responses: Vec<_> = timeout(TEST_TIMEOUT, responses.collect()).await.unwrap();

    let matched_entries: Vec<_> =
        responses.into_iter().map(|result| result.unwrap().unwrap().unwrap().index).collect();
    assert_eq!(matched_entries, (0..8).collect::<Vec<_>>());
    assert_eq!(*fixture.raft.appended.borrow(), (0..8).collect::<Vec<_>>());
}

/// An older release sends no hint. That must not look like the hint of an empty log.
#[test]
fn log_conflict_response_keeps_its_hint_after_encoding_and_decoding() {
    for log_ids in [None, Some(vec![]), Some(vec![log_id(1, 2, 4), log_id(2, 1, 7)])] {
        let hint = log_ids.map(ConflictHint::new);
        let conflict = Err(AppendError::Conflict { log_id: log_id(3, 1, 9), hint });
        assert_eq!(append_result_from_pb(append_result_to_pb(&conflict)).unwrap(), conflict);
    }
}

#[test]
fn append_request_with_an_index_near_u64_max_is_rejected() {
    let mut high_commit = append_request(1, 1);
    high_commit.leader_commit = Some(log_id(3, CLIENT, u64::MAX));
    for request in [append_request(u64::MAX - 1, 1), append_request(u64::MAX, 1), high_commit] {
        let error = append_from_pb(append_to_pb(&request)).unwrap_err();
        assert!(error.to_string().contains("is too high"), "{error}");
    }
}

#[tokio::test]
async fn vote_request_with_only_the_old_transfer_flag_is_treated_as_a_leadership_transfer() {
    let fixture = TestServer::with_running_node(0).await;
    *fixture.handler.vote.lock() = Some(leader_vote());
    let peers = peers();
    let mut client = peers.raft_client(SERVER, &fixture.address, Lane::Liveness).unwrap();
    for is_transfer in [false, true] {
        let mut request = vote_request_to_pb(&VoteRequest::new(Vote::new(4, 3), None));
        request.leadership_transfer = is_transfer;
        let response = client.vote(peers.request_to(request, SERVER)).await.unwrap();
        assert_eq!(response.into_inner().granted, !is_transfer, "see FakeRaft::vote");
    }
}

#[tokio::test]
async fn entry_above_default_grpc_limit_is_replicated() {
    let fixture = TestServer::with_running_node(0).await;
    let mut network = network(&fixture).await;
    let input = futures::stream::iter([append_request(0, 5 * 1024 * 1024)]);
    let mut responses = network.stream_append(input, rpc_option()).await.unwrap();
    let response = timeout(TEST_TIMEOUT, responses.next()).await.unwrap().unwrap();
    assert_eq!(response.unwrap().unwrap().unwrap().index, 0);
    assert!(timeout(TEST_TIMEOUT, responses.next()).await.unwrap().is_none());
}

#[tokio::test]
async fn oversized_request_fails_before_it_is_sent() {
    let fixture = TestServer::with_running_node(0).await;
    let mut network = network(&fixture).await;
    let input = futures::stream::iter([
        append_request(0, 10),
        append_request(1, MESSAGE_BYTES_MAX),
        append_request(2, 10),
    ]);
    let responses = network.stream_append(input, rpc_option()).await.unwrap();
    let responses: Vec<_> = timeout(TEST_TIMEOUT, responses.collect()).await.unwrap();
    let error = responses.last().unwrap().as_ref().unwrap_err();
    assert!(expect_unreachable(error).contains("the limit is"), "{error}");
    assert!(!fixture.raft.appended.borrow().contains(&2), "later requests must not arrive");
}

/// A follower whose log is full must reject entries before they reach openraft. Otherwise openraft
/// would wait for disk space, and delay all later requests, including vote requests.
#[tokio::test]
async fn full_log_rejects_entries_but_accepts_heartbeats() {
    let fixture = TestServer::with_running_node(0).await;
    fixture.handler.log_space.store(100, Ordering::Relaxed);
    let mut network = network(&fixture).await;

    let input = futures::stream::iter([
        append_request(0, 10),
        append_request(1, 1_000),
        append_request(2, 10),
    ]);
    let responses = network.stream_append(input, rpc_option()).await.unwrap();
    let responses: Vec<_> = timeout(TEST_TIMEOUT, responses.collect()).await.unwrap();
    let [Ok(taken), Err(error)] = &responses[..] else { panic!("{responses:?}") };
    assert_eq!(taken.as_ref().unwrap().unwrap().index, 0);
    assert!(expect_unreachable(error).contains("the disk is full"), "{error}");

    fixture.handler.log_space.store(0, Ordering::Relaxed);
    let heartbeat = AppendEntriesRequest { entries: Vec::new(), ..append_request(1, 0) };
    let mut responses =
        network.stream_append(futures::stream::iter([heartbeat]), rpc_option()).await.unwrap();
    assert!(timeout(TEST_TIMEOUT, responses.next()).await.unwrap().unwrap().is_ok());
}

/// A replication session that was dropped must not consume requests that belong to the next
/// session.
#[tokio::test]
async fn dropped_replication_stream_takes_no_more_requests_from_openraft() {
    let fixture = TestServer::with_running_node(usize::MAX).await;
    let mut network = network(&fixture).await;
    let consumed_count = Arc::new(AtomicUsize::new(0));
    let (sender, receiver) = futures::channel::mpsc::unbounded();
    let counter = consumed_count.clone();
    let input = receiver.inspect(move |_: &AppendEntriesRequest<TypeConfig>| {
        counter.fetch_add(1, Ordering::SeqCst);
    });

    sender.unbounded_send(append_request(0, 10)).unwrap();
    let mut responses = network.stream_append(input, rpc_option()).await.unwrap();
    // Poll until the request has arrived. The server withholds the response.
    let mut appended = fixture.raft.appended.subscribe();
    tokio::select! {
        biased;
        response = responses.next() => panic!("answered: {response:?}"),
        arrived = timeout(TEST_TIMEOUT, appended.wait_for(|seen| seen.len() == 1)) => {
            arrived.unwrap().unwrap();
        }
    }

    drop(responses);
    assert!(sender.is_closed(), "dropping the session must drop its input");
    assert_eq!(consumed_count.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn malformed_request_ends_stream_and_later_requests_are_dropped() {
    let fixture = TestServer::with_running_node(0).await;
    let peers = peers();
    let mut client = peers.raft_client(SERVER, &fixture.address, Lane::Log).unwrap();

    // The second request has an index that would leave a gap in the log.
    let mut request_with_gap = append_to_pb(&append_request(1, 10));
    request_with_gap.entries[0].log_id.as_mut().unwrap().index = 5;
    let (sender, body) = mpsc::channel::<pb::AppendRequest>(3);
    for message in [
        append_to_pb(&append_request(0, 10)),
        request_with_gap,
        append_to_pb(&append_request(1, 10)),
    ] {
        sender.send(message).await.unwrap();
    }

    let request = peers.request_to(ReceiverStream::new(body), SERVER);
    let mut responses = client.append(request).await.unwrap().into_inner();
    let first_response = timeout(TEST_TIMEOUT, responses.message()).await.unwrap().unwrap();
    assert!(first_response.is_some(), "the request before the malformed one gets a response");
    let error = timeout(TEST_TIMEOUT, responses.message()).await.unwrap().unwrap_err();
    assert_eq!(error.code(), tonic::Code::InvalidArgument);
    assert!(error.message().contains("entry 5 is where 1 should be"), "{error}");
    assert_eq!(*fixture.raft.appended.borrow(), vec![0]);
}

#[tokio::test]
async fn server_shutdown_ends_an_open_append_stream_with_an_unreachable_error() {
    let mut fixture = TestServer::with_running_node(usize::MAX).await;
    let mut network = network(&fixture).await;
    let (sender, receiver) = futures::channel::mpsc::unbounded();
    sender.unbounded_send(append_request(0, 10)).unwrap();
    let mut responses = network.stream_append(receiver, rpc_option()).await.unwrap();

    let mut appended = fixture.raft.appended.subscribe();
    tokio::select! {
        biased;
        response = responses.next() => panic!("answered: {response:?}"),
        _ = appended.wait_for(|seen| seen.len() == 1) => {}
    }

    // An open pipeline must not delay the server's shutdown.
    let ((), response) = tokio::join!(fixture.stop(), timeout(TEST_TIMEOUT, responses.next()));
    expect_unreachable(&response.unwrap().unwrap().unwrap_err());
    drop(responses);

    let retry =
        network.stream_append(futures::stream::iter([append_request(0, 10)]), rpc_option()).await;
    expect_unreachable(&retry.err().expect("the server has stopped"));
}

/// After a network partition, a TCP connection may stay open but deliver nothing for a long time.
#[tokio::test]
async fn unresponsive_connection_is_replaced() {
    let fixture = TestServer::with_running_node(0).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer_addr = listener.local_addr().unwrap().to_string();
    let target = fixture.address.clone();

    // This proxy ignores its first connection, and relays the second one to the server.
    let relay = tokio::spawn(async move {
        let _silent = listener.accept().await.unwrap();
        let (mut client, _) = listener.accept().await.unwrap();
        let mut server = TcpStream::connect(target).await.unwrap();
        // The test aborts this task when it is done.
        let _ = copy_bidirectional(&mut client, &mut server).await;
    });

    let member = Member { peer_addr, client_addr: String::new() };
    let mut network = peers().new_client(SERVER, &member).await;
    let requests = || futures::stream::iter([append_request(0, 10)]);
    let error = network.stream_append(requests(), rpc_option()).await.err().unwrap();
    assert!(expect_unreachable(&error).contains("no answer within"), "{error}");

    let responses = network.stream_append(requests(), rpc_option()).await.unwrap();
    let responses: Vec<_> = timeout(TEST_TIMEOUT, responses.collect()).await.unwrap();
    assert!(responses[0].is_ok(), "{responses:?}");
    relay.abort();
}

#[tokio::test]
async fn replication_stream_without_requests_ends_without_error() {
    let fixture = TestServer::with_running_node(0).await;
    let mut network = network(&fixture).await;
    let responses = network.stream_append(futures::stream::empty(), rpc_option()).await.unwrap();
    assert_eq!(responses.count().await, 0);
}

#[tokio::test]
async fn vote_that_a_slow_disk_has_delayed_reaches_the_candidate() {
    let fixture = TestServer::with_running_node(0).await;
    let mut network = network(&fixture).await;
    let vote = VoteRequest::new(Vote::new(9, CLIENT), None);
    assert!(network.vote(vote, RPCOption::new(VOTE_SYNC_TIME / 4)).await.unwrap().vote_granted);
}

#[tokio::test]
async fn peer_responds_to_heartbeat_vote_and_leadership_transfer() {
    let fixture = TestServer::with_running_node(0).await;
    let mut network = peers().new_heartbeat_client(SERVER, &fixture.member()).await;
    let heartbeat = AppendEntriesRequest { entries: vec![], ..append_request(4, 0) };
    let mut responses =
        network.stream_append(futures::stream::iter([heartbeat]), rpc_option()).await.unwrap();
    let matched = responses.next().await.unwrap().unwrap().unwrap();
    assert_eq!(matched, previous_log_id(4));
    assert!(responses.next().await.is_none());
    drop(responses);

    let vote = VoteRequest::new(Vote::new(9, CLIENT), previous_log_id(4));
    let vote_response = network.vote(vote.clone(), rpc_option()).await.unwrap();
    assert!(
        vote_response.vote_granted
            && vote_response.vote == vote.vote
            && vote_response.last_log_id == previous_log_id(4)
    );
    let transfer = VoteRequest { leadership_transfer_from: Some(leader_vote()), ..vote.clone() };
    assert!(!network.vote(transfer, rpc_option()).await.unwrap().vote_granted);
    let pre_vote_response = network.pre_vote(vote, rpc_option()).await.unwrap();
    assert!(!pre_vote_response.vote_granted && pre_vote_response.last_log_id.is_none());

    let request = TransferLeaderRequest::new(leader_vote(), SERVER, previous_log_id(4));
    let transfer_error = network.transfer_leader(request, rpc_option()).await.unwrap().unwrap_err();
    assert!(matches!(
        transfer_error,
        openraft::raft::TransferLeaderError::LogNotFlushed { expected, actual: None }
            if expected == previous_log_id(4)
    ));
}
