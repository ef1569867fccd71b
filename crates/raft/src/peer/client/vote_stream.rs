//! Asks members for the vote that they have on disk, over one open stream to each. A separate call
//! for each question would cost both ends several times as much.
//!
//! Questions are sent and answered in order, so they need no names. A caller that gives up leaves
//! its place in the queue. If the stream breaks, no question on it is answered, and the next one
//! opens a new stream.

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

/// How long a member may take to accept the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Largest number of waiting questions to one member. If a member stops answering, it is asked no
/// more until its connection is found broken.
const WAITING_MAX: usize = 1_024;
/// A member of an older release may be upgraded: it is asked again after this long.
const OLDER_FOR: Duration = Duration::from_secs(5);

/// Receives the answer to a question.
type Asker = oneshot::Sender<Option<Vote>>;

/// The connection to a member.
enum VoteStream {
    Open {
        questions: mpsc::UnboundedSender<Asker>,
        waiting: Arc<Mutex<VecDeque<Asker>>>,
    },
    /// The member's release doesn't know the question. Contains the time when that was found.
    Older(Instant),
}

/// The streams to all members.
#[derive(Default)]
pub(crate) struct VoteStreams(Mutex<BTreeMap<NodeId, VoteStream>>);

/// A member's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeldVote {
    /// The vote that the member has on disk, if any.
    Vote(Option<Vote>),
    /// The member's release doesn't know the question.
    Unknown,
}

impl VoteStreams {
    /// Asks a member for its vote, without a time limit. `logged` is its address in the log.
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
        // If the stream has just broken, waiting for the answer fails.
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

    /// The queue of questions to a member. `None` if its release doesn't know the question. An
    /// error if too many questions wait already.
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
                return match waiting.lock().len() < WAITING_MAX {
                    true => Ok(Some(questions.clone())),
                    false => Err(PeerCallError::unreachable(&address(), "it does not answer")),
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
            // Only now do the waiting callers learn that there is no answer.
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
    // The transport may keep the stream of questions longer than this function runs, so that stream
    // has to end with it.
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
            // The caller may already have enough answers from other members.
            let _ = asker.send(vote);
        }
    }
    Ok(())
}
