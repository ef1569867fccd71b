//! Queries members for their persisted vote, over one long-lived stream per member. A separate RPC
//! per query would cost both ends several times as much.
//!
//! Responses arrive in request order, so queries need no ids. A cancelled query stays in the queue.
//! If the stream breaks, all its pending queries fail, and the next query opens a new stream.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use super::Peers;
use super::connect::{Lane, PeerCallError};
use crate::peer::convert::vote_from_pb;
use crate::peer::pb;
use crate::types::{NodeId, Vote};

/// Timeout for opening the stream to a member.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pending queries per member. At the limit, new queries fail until the member
/// responds or its connection is found broken.
const PENDING_QUERIES_MAX: usize = 1_024;
/// Delay before retrying a member whose release lacks this RPC, since it may be upgraded.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Delivers the response to a query.
type VoteSender = oneshot::Sender<Option<Vote>>;

/// The connection to a member.
enum VoteStream {
    Open {
        queries: mpsc::UnboundedSender<VoteSender>,
        pending: Arc<Mutex<VecDeque<VoteSender>>>,
    },
    /// The member's release lacks this RPC. Contains the time of the failed attempt.
    Unsupported(Instant),
}

/// The streams to all members.
#[derive(Default)]
pub(crate) struct VoteStreams(Mutex<BTreeMap<NodeId, VoteStream>>);

/// A member's response to a vote query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PersistedVote {
    /// The vote that the member has on disk, if any.
    Vote(Option<Vote>),
    /// The member's release lacks this RPC.
    Unknown,
}

impl VoteStreams {
    /// Queries a member's persisted vote, without a timeout. `logged` is its address in the log.
    pub(crate) async fn query(
        &self,
        peers: &Peers,
        node: NodeId,
        logged: &str,
    ) -> Result<PersistedVote, PeerCallError> {
        let Some(queries) = self.get_or_open(peers, node, logged)? else {
            return Ok(PersistedVote::Unknown);
        };
        let (sender, response) = oneshot::channel();
        // If the stream has just broken, waiting for the response fails.
        let _ = queries.send(sender);
        match response.await {
            Ok(vote) => Ok(PersistedVote::Vote(vote)),
            Err(_) if self.is_unsupported(node) => Ok(PersistedVote::Unknown),
            Err(_) => Err(PeerCallError::unreachable(
                &peers.address(node, logged),
                "the stream to it broke",
            )),
        }
    }

    /// Returns the query queue of a member, or `None` if its release lacks this RPC. Fails if too
    /// many queries are pending.
    fn get_or_open(
        &self,
        peers: &Peers,
        node: NodeId,
        logged: &str,
    ) -> Result<Option<mpsc::UnboundedSender<VoteSender>>, PeerCallError> {
        let address = || peers.address(node, logged);
        let mut streams = self.0.lock();
        match streams.get(&node) {
            Some(VoteStream::Open { queries, pending }) if !queries.is_closed() => {
                return if pending.lock().len() < PENDING_QUERIES_MAX {
                    Ok(Some(queries.clone()))
                } else {
                    Err(PeerCallError::unreachable(&address(), "it does not answer"))
                };
            }
            Some(VoteStream::Unsupported(detected_at))
                if detected_at.elapsed() < UNSUPPORTED_RETRY_DELAY =>
            {
                return Ok(None);
            }
            _ => {}
        }
        let (queries, queue) = mpsc::unbounded_channel();
        let pending = Arc::new(Mutex::new(VecDeque::new()));
        let stream = VoteStream::Open { queries: queries.clone(), pending: Arc::clone(&pending) };
        streams.insert(node, stream);
        let peers = peers.clone();
        let address = address();
        tokio::spawn(async move {
            let ended = run_stream(&peers, node, &address, queue, &pending).await;
            let unsupported =
                ended.as_ref().is_err_and(|status| status.code() == Code::Unimplemented);
            if let Err(status) = ended {
                tracing::debug!(node, %status, "the stream of questions broke");
            }
            peers.votes.end(node, &pending, unsupported);
            // Fail the pending queries only after the stream's state is updated.
            pending.lock().clear();
        });
        Ok(Some(queries))
    }

    /// Removes a stream that has ended, unless another one has replaced it.
    fn end(&self, node: NodeId, ended: &Arc<Mutex<VecDeque<VoteSender>>>, unsupported: bool) {
        let mut streams = self.0.lock();
        if unsupported {
            streams.insert(node, VoteStream::Unsupported(Instant::now()));
        } else if let Some(VoteStream::Open { pending, .. }) = streams.get(&node)
            && Arc::ptr_eq(pending, ended)
        {
            streams.remove(&node);
        }
    }

    fn is_unsupported(&self, node: NodeId) -> bool {
        matches!(self.0.lock().get(&node), Some(VoteStream::Unsupported(_)))
    }
}

/// Runs a stream to its end.
async fn run_stream(
    peers: &Peers,
    node: NodeId,
    address: &str,
    queries: mpsc::UnboundedReceiver<VoteSender>,
    pending: &Arc<Mutex<VecDeque<VoteSender>>>,
) -> Result<(), Status> {
    // The transport may hold the request stream after this function returns, so end it explicitly.
    let (_end_guard, ended) = oneshot::channel::<()>();
    let senders = Arc::clone(pending);
    let outgoing = UnboundedReceiverStream::new(queries).take_until(ended).map(move |sender| {
        senders.lock().push_back(sender);
        pb::HeldVoteRequest {}
    });
    let client = peers.raft_client(node, address, Lane::Liveness);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    let call = client.held_vote(peers.request_to(outgoing, node));
    let opened = timeout(STREAM_OPEN_TIMEOUT, call).await;
    let opened = opened.map_err(|_| Status::deadline_exceeded("it did not accept the stream"))?;
    let mut responses = opened?.into_inner();
    while let Some(response) = responses.message().await? {
        let vote = response.vote.map(|vote| vote_from_pb(Some(vote))).transpose()?;
        if let Some(sender) = pending.lock().pop_front() {
            // The caller may already have enough responses from other members.
            let _ = sender.send(vote);
        }
    }
    Ok(())
}
