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
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pending queries per member. At the limit, new queries fail until the member
/// responds or its connection is found broken.
const WAITING_MAX: usize = 1_024;
/// Delay before retrying a member whose release lacks this RPC, since it may be upgraded.
const OLDER_FOR: Duration = Duration::from_secs(5);

/// Delivers the response to a query.
type Asker = oneshot::Sender<Option<Vote>>;

/// The connection to a member.
enum VoteStream {
    Open {
        questions: mpsc::UnboundedSender<Asker>,
        waiting: Arc<Mutex<VecDeque<Asker>>>,
    },
    /// The member's release lacks this RPC. Contains the time of the failed attempt.
    Older(Instant),
}

/// The streams to all members.
#[derive(Default)]
pub(crate) struct VoteStreams(Mutex<BTreeMap<NodeId, VoteStream>>);

/// A member's response to a vote query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeldVote {
    /// The vote that the member has on disk, if any.
    Vote(Option<Vote>),
    /// The member's release lacks this RPC.
    Unknown,
}

impl VoteStreams {
    /// Queries a member's persisted vote, without a timeout. `logged` is its address in the log.
    pub(crate) async fn ask(
        &self,
        peers: &Peers,
        node: NodeId,
        logged: &str,
    ) -> Result<HeldVote, PeerCallError> {
        let Some(questions) = self.line(peers, node, logged)? else {
            return Ok(HeldVote::Unknown);
        };
        let (asker, answer) = oneshot::channel();
        // If the stream has just broken, waiting for the response fails.
        let _ = questions.send(asker);
        match answer.await {
            Ok(vote) => Ok(HeldVote::Vote(vote)),
            Err(_) if self.is_older(node) => Ok(HeldVote::Unknown),
            Err(_) => Err(PeerCallError::unreachable(
                &peers.address(node, logged),
                "the stream to it broke",
            )),
        }
    }

    /// Returns the query queue of a member, or `None` if its release lacks this RPC. Fails if too
    /// many queries are pending.
    fn line(
        &self,
        peers: &Peers,
        node: NodeId,
        logged: &str,
    ) -> Result<Option<mpsc::UnboundedSender<Asker>>, PeerCallError> {
        let address = || peers.address(node, logged);
        let mut lines = self.0.lock();
        match lines.get(&node) {
            Some(VoteStream::Open { questions, waiting }) if !questions.is_closed() => {
                return if waiting.lock().len() < WAITING_MAX {
                    Ok(Some(questions.clone()))
                } else {
                    Err(PeerCallError::unreachable(&address(), "it does not answer"))
                };
            }
            Some(VoteStream::Older(found)) if found.elapsed() < OLDER_FOR => return Ok(None),
            _ => {}
        }
        let (questions, queue) = mpsc::unbounded_channel();
        let waiting = Arc::new(Mutex::new(VecDeque::new()));
        let line = VoteStream::Open { questions: questions.clone(), waiting: Arc::clone(&waiting) };
        lines.insert(node, line);
        let peers = peers.clone();
        let address = address();
        tokio::spawn(async move {
            let ended = converse(&peers, node, &address, queue, &waiting).await;
            let older = ended.as_ref().is_err_and(|status| status.code() == Code::Unimplemented);
            if let Err(status) = ended {
                tracing::debug!(node, %status, "the stream of questions broke");
            }
            peers.votes.end(node, &waiting, older);
            // Fail the pending queries only after the stream's state is updated.
            waiting.lock().clear();
        });
        Ok(Some(questions))
    }

    /// Removes a stream that has ended, unless another one has replaced it.
    fn end(&self, node: NodeId, ended: &Arc<Mutex<VecDeque<Asker>>>, older: bool) {
        let mut lines = self.0.lock();
        if older {
            lines.insert(node, VoteStream::Older(Instant::now()));
        } else if let Some(VoteStream::Open { waiting, .. }) = lines.get(&node)
            && Arc::ptr_eq(waiting, ended)
        {
            lines.remove(&node);
        }
    }

    fn is_older(&self, node: NodeId) -> bool {
        matches!(self.0.lock().get(&node), Some(VoteStream::Older(_)))
    }
}

/// Runs a stream to its end.
async fn converse(
    peers: &Peers,
    node: NodeId,
    address: &str,
    questions: mpsc::UnboundedReceiver<Asker>,
    waiting: &Arc<Mutex<VecDeque<Asker>>>,
) -> Result<(), Status> {
    // The transport may hold the request stream after this function returns, so end it explicitly.
    let (_over, ended) = oneshot::channel::<()>();
    let line = Arc::clone(waiting);
    let outgoing = UnboundedReceiverStream::new(questions).take_until(ended).map(move |asker| {
        line.lock().push_back(asker);
        pb::HeldVoteRequest {}
    });
    let client = peers.raft_client(node, address, Lane::Liveness);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    let call = client.held_vote(peers.addressed(outgoing, node));
    let opened = timeout(OPEN_TIMEOUT, call).await;
    let opened = opened.map_err(|_| Status::deadline_exceeded("it did not accept the stream"))?;
    let mut answers = opened?.into_inner();
    while let Some(answer) = answers.message().await? {
        let vote = answer.vote.map(|vote| vote_from_pb(Some(vote))).transpose()?;
        if let Some(asker) = waiting.lock().pop_front() {
            // The caller may already have enough responses from other members.
            let _ = asker.send(vote);
        }
    }
    Ok(())
}
