//! Queries members for their persisted vote, over one long-lived stream per member. A separate RPC
//! per query would cost both ends several times as much.
//!
//! Responses arrive in request order, so queries need no ids. To preserve that order, a cancelled
//! query stays in the queue until its response arrives. If the stream breaks, all its pending
//! queries fail, and the next query opens a new stream.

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
/// Delay before querying a member again that doesn't support vote queries. It may have been
/// upgraded meanwhile.
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Delivers a member's persisted Raft vote to the task that asked for it.
type VoteSender = oneshot::Sender<Option<Vote>>;

/// The state of the stream of vote queries to one member.
enum VoteStream {
    Open {
        /// The queries that have yet to be sent.
        queries: mpsc::UnboundedSender<VoteSender>,
        /// The queries that were sent and await their responses, oldest first.
        pending: Arc<Mutex<VecDeque<VoteSender>>>,
    },
    /// The member runs an older release without vote queries. Contains the time at which this was
    /// detected.
    Unsupported(Instant),
}

/// The streams of vote queries to the other members, by node id.
#[derive(Default)]
pub(crate) struct VoteStreams(Mutex<BTreeMap<NodeId, VoteStream>>);

/// A member's response when it is asked which Raft vote it has on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PersistedVote {
    /// The vote that the member has on disk, if any.
    Vote(Option<Vote>),
    /// The vote is unknown, because the member runs an older release without vote queries.
    Unknown,
}

impl VoteStreams {
    /// Queries a member's persisted vote, without a timeout. `address_in_log` is used if no newer
    /// address of the member is known.
    pub(crate) async fn query(
        &self,
        peers: &Peers,
        node: NodeId,
        address_in_log: &str,
    ) -> Result<PersistedVote, PeerCallError> {
        let Some(queries) = self.get_or_open(peers, node, address_in_log)? else {
            return Ok(PersistedVote::Unknown);
        };

        let (sender, response) = oneshot::channel();
        // If sending fails, `sender` is dropped, and the `match` below reports the error.
        let _ = queries.send(sender);
        match response.await {
            Ok(vote) => Ok(PersistedVote::Vote(vote)),
            Err(_) if self.is_unsupported(node) => Ok(PersistedVote::Unknown),
            Err(_) => Err(PeerCallError::unreachable(
                &peers.address(node, address_in_log),
                "the stream to it broke",
            )),
        }
    }

    /// Returns the queue through which a member is asked for its persisted Raft vote, and opens a
    /// stream to the member if necessary. Returns `None` if the member's release doesn't support
    /// these queries. Fails if too many queries are pending.
    fn get_or_open(
        &self,
        peers: &Peers,
        node: NodeId,
        address_in_log: &str,
    ) -> Result<Option<mpsc::UnboundedSender<VoteSender>>, PeerCallError> {
        let address = || peers.address(node, address_in_log);
        let mut streams = self.0.lock();
        match streams.get(&node) {
            Some(VoteStream::Open { queries, pending }) if !queries.is_closed() => {
                return if pending.lock().len() < PENDING_QUERIES_MAX {
                    Ok(Some(queries.clone()))
                } else {
                    Err(PeerCallError::unreachable(&address(), "it does not respond"))
                };
            }
            Some(VoteStream::Unsupported(detected_at))
                if detected_at.elapsed() < UNSUPPORTED_RETRY_DELAY =>
            {
                return Ok(None);
            }
            _ => {}
        }

        // There is no usable stream, so open a new one.
        let (queries, queue) = mpsc::unbounded_channel();
        let pending = Arc::new(Mutex::new(VecDeque::new()));
        let stream = VoteStream::Open { queries: queries.clone(), pending: Arc::clone(&pending) };
        streams.insert(node, stream);

        let peers = peers.clone();
        let address = address();
        tokio::spawn(async move {
            let result = run_stream(&peers, node, &address, queue, &pending).await;
            let is_unimplemented =
                result.as_ref().is_err_and(|status| status.code() == Code::Unimplemented);
            if let Err(status) = result {
                tracing::debug!(node, %status, "the stream of vote queries broke");
            }

            peers.vote_streams.remove_stream(node, &pending, is_unimplemented);
            // Dropping the senders fails the pending queries. Do so only after `remove_stream`, so
            // that their callers see the stream's updated state.
            pending.lock().clear();
        });

        Ok(Some(queries))
    }

    /// Removes the entry for the closed stream to `node`, unless a newer stream has replaced it.
    /// `closed_queue`, the stream's queue of pending queries, identifies the closed stream. If
    /// `unsupported` is set, records instead that the member's release doesn't support vote
    /// queries.
    fn remove_stream(
        &self,
        node: NodeId,
        closed_queue: &Arc<Mutex<VecDeque<VoteSender>>>,
        unsupported: bool,
    ) {
        let mut streams = self.0.lock();
        if unsupported {
            streams.insert(node, VoteStream::Unsupported(Instant::now()));
        } else if let Some(VoteStream::Open { pending, .. }) = streams.get(&node)
            && Arc::ptr_eq(pending, closed_queue)
        {
            streams.remove(&node);
        }
    }

    fn is_unsupported(&self, node: NodeId) -> bool {
        matches!(self.0.lock().get(&node), Some(VoteStream::Unsupported(_)))
    }
}

/// Sends vote queries to a member and delivers its responses, until the stream closes or fails.
async fn run_stream(
    peers: &Peers,
    node: NodeId,
    address: &str,
    queries: mpsc::UnboundedReceiver<VoteSender>,
    pending: &Arc<Mutex<VecDeque<VoteSender>>>,
) -> Result<(), Status> {
    // The transport may keep the request stream after this function returns. Dropping this guard
    // ends that stream.
    let (_close_on_drop, end_signal) = oneshot::channel::<()>();
    let senders = Arc::clone(pending);
    let outgoing =
        UnboundedReceiverStream::new(queries).take_until(end_signal).map(move |sender| {
            senders.lock().push_back(sender);
            pb::HeldVoteRequest::default()
        });

    let client = peers.raft_client(node, address, Lane::Liveness);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    let call = client.held_vote(peers.request_to(outgoing, node));
    let open_result = timeout(STREAM_OPEN_TIMEOUT, call).await;
    let open_result =
        open_result.map_err(|_| Status::deadline_exceeded("it did not accept the stream"))?;
    let mut responses = open_result?.into_inner();

    while let Some(response) = responses.message().await? {
        let vote = response.vote.map(|vote| vote_from_pb(Some(vote))).transpose()?;
        if let Some(sender) = pending.lock().pop_front() {
            // Sending fails if the caller has stopped waiting, for example because it already has
            // enough responses from other members.
            let _ = sender.send(vote);
        }
    }
    Ok(())
}
