//! Every call reaches only the node that it is meant for.

use jeton_core::reply::Reply;
use jeton_storage::data_dir::Incarnation;
use openraft::{RaftNetworkFactory, RaftNetworkV2};

use super::*;
use crate::peer::client::connect::PeerCallError;
use crate::peer::client::forward::LinkBroken;
use crate::peer::handler::{CallError, ForwardAnswers};
use crate::types::errors::ProposeError;

/// Makes every call, and returns the error of each.
async fn call_everything(peers: &Peers, target: NodeId, member: &Member) -> Vec<(String, String)> {
    let mut errors = Vec::new();
    let mut note = |call: &str, error: String| errors.push((call.to_owned(), error));
    let mut network = peers.clone().new_client(target, member).await;
    let vote = VoteRequest::new(Vote::new(9, CLIENT), None);
    note("vote", network.vote(vote.clone(), option()).await.unwrap_err().to_string());
    note("pre-vote", network.pre_vote(vote, option()).await.unwrap_err().to_string());
    let beat = network.append_entries(append(0, 1), option()).await;
    note("heartbeat", beat.unwrap_err().to_string());
    let pipeline = network.stream_append(futures::stream::iter([append(0, 1)]), option()).await;
    note("append", pipeline.err().unwrap().to_string());
    let transfer = TransferLeaderRequest::new(leader_vote(), target, None);
    note("transfer", network.transfer_leader(transfer, option()).await.unwrap_err().to_string());
    let deadline = Instant::now() + PATIENCE;
    let index = peers.read_index(target, member, None, deadline).await;
    note("read index", index.unwrap_err().to_string());
    let report = peers.report(target, member, report(5)).await;
    note("report", report.unwrap_err().to_string());
    errors
}

fn report(wall: u64) -> HealthReport {
    let digests = vec![(Position(8), StateDigest(9))];
    HealthReport {
        node: CLIENT,
        wall: UnixMs(wall),
        clock: Some(UnixMs(9)),
        applied: 6,
        digests,
        level: Level(3),
        disk_full: true,
        wants_vote: true,
        wants_base_turn: true,
        incarnation: Some(Incarnation([4; 16])),
        certificate: None,
        release: "0.2.0".to_owned(),
        troubles: Vec::new(),
        report: "up".into(),
        candidacy: None,
        chosen_term: 0,
    }
}

struct Silent(mpsc::UnboundedSender<bool>);

impl ForwardAnswers for Silent {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        panic!("command {tag} was answered: {result:?}");
    }

    fn broken(&self, sent_anything: bool) {
        self.0.send(sent_anything).unwrap();
    }
}

#[tokio::test]
async fn another_cluster_is_refused_by_every_call_in_words() {
    let mut served = Served::running(0).await;
    let stranger = peers_of(ClusterId([8; 16]), &MemDisk::new());
    for (call, error) in call_everything(&stranger, SERVER, &served.member()).await {
        assert!(error.contains("this node belongs to cluster 0707"), "{call}: {error}");
        assert!(error.contains("two clusters are mixed up"), "{call}: {error}");
    }
    let (sender, mut broken) = mpsc::unbounded_channel();
    let link = stranger.forward(SERVER, &served.member(), Arc::new(Silent(sender)));
    timeout(PATIENCE, broken.recv()).await.unwrap().unwrap();
    assert_eq!(link.send(vec![]).await, Err(LinkBroken));
    assert!(served.batches.try_recv().is_err(), "nothing of it reached the node");
    assert!(served.raft.appended.borrow().is_empty());
}

#[tokio::test]
async fn a_call_that_was_meant_for_another_node_is_refused() {
    let served = Served::running(0).await;
    for (call, error) in call_everything(&peers(), 3, &served.member()).await {
        assert!(error.contains("this is node 2, but the call was for node 3"), "{call}: {error}");
    }
}

#[tokio::test]
async fn a_node_that_does_not_run_yet_says_so_and_answers_later() {
    let served = Served::starting(0).await;
    for (call, error) in call_everything(&peers(), SERVER, &served.member()).await {
        assert!(error.contains("the node is starting"), "{call}: {error}");
    }
    served.server.run(RunningNode::with_raft(served.handler.clone(), served.raft.clone()));
    let deadline = Instant::now() + PATIENCE;
    peers().read_index(SERVER, &served.member(), None, deadline).await.unwrap();
}

#[tokio::test]
async fn read_index_and_reports_come_back_as_they_were_answered() {
    let served = Served::running(0).await;
    let peers = peers();
    let member = served.member();
    let deadline = Instant::now() + PATIENCE;
    let confirmed = peers.read_index(SERVER, &member, None, deadline).await.unwrap();
    assert_eq!((confirmed.index, confirmed.term, confirmed.stamp), (77, 5, UnixMs(1234)));

    for (read, answer) in [("a question", "a question"), ("nobody knows", "")] {
        let answered = peers.read(SERVER, &member, read.into(), deadline).await.unwrap();
        assert_eq!(answered, answer);
    }

    let answer = peers.report(SERVER, &member, report(5)).await.unwrap();
    assert_eq!((answer.median, answer.clock), (Some(UnixMs(5)), Some(UnixMs(9))));
    assert_eq!(answer.known_address.as_deref(), Some("first:1"));
    // The node's id comes from the connection, not from the report.
    let agreed =
        vec![(Position(8), StateDigest(9)), (Position(6), StateDigest(u128::from(CLIENT)))];
    assert_eq!(answer.agreed, agreed);
    assert_eq!(answer.cluster, Some(everything(CLIENT)));

    let error = peers.report(SERVER, &member, report(0)).await.unwrap_err();
    let CallError::NotLeader(not) = error else { panic!("{error:?}") };
    let (id, leader) = not.leader.unwrap();
    assert_eq!(
        (id, leader.peer_addr.as_str(), leader.client_addr.as_str()),
        (3, "third:1", "third:2")
    );
}

#[tokio::test]
async fn an_address_that_can_not_exist_is_named() {
    let door = crate::peer::JoinClient::new(Arc::new(TcpConnector));
    let error = door.probe("no address", PATIENCE).await.unwrap_err();
    assert!(matches!(&error, PeerCallError::Address { address } if address == "no address"));
}
