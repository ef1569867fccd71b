//! The append pipeline to one peer. Requests are sent as fast as the window allows, and responses
//! arrive in order.
//!
//! Both directions belong to one stream that only the replication task polls. As soon as that
//! stream is dropped, it takes no further request from openraft. (If the transport polled a request
//! stream, it would continue until the connection noticed the end. It could then swallow entries
//! that belong to the next session.)
//!
//! The stream ends after the first response that is not a success, and at the first error. openraft
//! then starts another session from the last acknowledged entry.
//!
//! Requests may be delayed: see [`super::commit_notice`] and [`super::throttle`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::channel::mpsc;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use prost::Message;
use tonic::Streaming;

use super::commit_notice::HeldNotice;
use super::connect::PeerCallError;
use super::rests::{Append, Rests};
use crate::peer::convert::{append_result_from_pb, append_to_pb};
use crate::peer::{MESSAGE_BYTES_MAX, pb};
use crate::store::follower_waiters::FollowerWaiters;
use crate::types::TypeConfig;

type AppendAnswer = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Capacity of the request queue in front of the transport's flow-control window.
pub(crate) const PIPELINE_REQUESTS: usize = 2;

/// The append pipeline to one peer. It sends requests without waiting for earlier responses.
pub(crate) struct Pipeline<S> {
    address: String,
    /// `None` once openraft has no more requests.
    input: Option<S>,
    /// `None` once the last request was passed to the transport.
    requests: Option<mpsc::Sender<pb::AppendRequest>>,
    answers: Streaming<pb::AppendResponse>,
    /// Whether the stream has ended with an error or a rejection.
    over: bool,
    /// The number of requests that await a response.
    unanswered: usize,
    notice: HeldNotice,
    rests: Rests,
    waited: Arc<FollowerWaiters>,
}

impl<S> Pipeline<S> {
    /// Continues a stream whose first request was sent.
    pub(super) fn new(
        address: String,
        input: S,
        requests: mpsc::Sender<pb::AppendRequest>,
        answers: Streaming<pb::AppendResponse>,
        waited: Arc<FollowerWaiters>,
        rests: Rests,
    ) -> Self {
        let input = Some(input);
        let requests = Some(requests);
        let over = false;
        let notice = HeldNotice::default();
        Self { address, input, requests, answers, over, unanswered: 1, notice, rests, waited }
    }
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Pipeline<S> {
    /// Passes requests to the transport until the transport is full or openraft has none ready.
    fn feed(&mut self, cx: &mut Context<'_>) -> Result<(), PeerCallError> {
        while let (Some(input), Some(requests)) = (&mut self.input, &mut self.requests) {
            if self.rests.now(&self.waited, cx) {
                return Ok(());
            }
            match requests.poll_ready(cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(())) => {}
                // The transport has failed. The response stream reports the reason.
                Poll::Ready(Err(_)) => {
                    self.requests = None;
                    return Ok(());
                }
            }
            let request = match Pin::new(input).poll_next(cx) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    self.rests.note_append(indexes(&request), 0);
                    self.notice.hold(append_to_pb(&request));
                    continue;
                }
                Poll::Ready(Some(request)) => {
                    self.notice.take();
                    let message = append_to_pb(&request);
                    self.rests.note_append(indexes(&request), message.encoded_len());
                    message
                }
                Poll::Ready(None) => {
                    self.input = None;
                    let Some(notice) = self.notice.take() else { break };
                    notice
                }
                Poll::Pending => {
                    let Some(notice) = self.notice.due(&self.waited, cx) else { return Ok(()) };
                    notice
                }
            };
            check_size(&self.address, &request)?;
            self.unanswered += 1;
            if requests.start_send(request).is_err() {
                self.requests = None;
            }
        }
        if self.input.is_none() {
            self.requests = None;
        }
        Ok(())
    }

    /// Ends the stream with `last`, a rejection or a failure.
    fn end(&mut self, last: AppendAnswer) -> Poll<Option<AppendAnswer>> {
        self.over = true;
        self.input = None;
        self.requests = None;
        Poll::Ready(Some(last))
    }
}

fn indexes(request: &AppendEntriesRequest<TypeConfig>) -> Append {
    let [before, committed] =
        [request.prev_log_id, request.leader_commit].map(|id| id.map_or(0, |id| id.index()));
    Append { before, last: before + request.entries.len() as u64, committed }
}

/// Rejects an oversized request locally, because sending it would break the connection.
pub(crate) fn check_size(address: &str, request: &pb::AppendRequest) -> Result<(), PeerCallError> {
    let bytes = request.encoded_len();
    if bytes <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let why = format!("an append request of {bytes} bytes: the limit is {MESSAGE_BYTES_MAX}");
    Err(PeerCallError::broken(address, why))
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Stream for Pipeline<S> {
    type Item = AppendAnswer;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<AppendAnswer>> {
        let this = &mut *self;
        if this.over {
            return Poll::Ready(None);
        }
        if let Err(error) = this.feed(cx) {
            return this.end(Err(error.into()));
        }
        // Waiting for the peer to close the stream would cost another round trip.
        if this.input.is_none() && this.unanswered == 0 {
            return Poll::Ready(None);
        }
        let address = &this.address;
        let answer = match ready!(Pin::new(&mut this.answers).poll_next(cx)) {
            // The peer ends the stream after the last request, or when it goes down.
            None if this.input.is_none() => return Poll::Ready(None),
            None => Err(PeerCallError::unreachable(address, "it ended the stream")),
            Some(Err(status)) => Err(PeerCallError::from_status(address, &status)),
            Some(Ok(response)) => {
                this.unanswered = this.unanswered.saturating_sub(1);
                append_result_from_pb(response).map_err(|why| PeerCallError::broken(address, why))
            }
        };
        match answer {
            Ok(Ok(matched)) => {
                this.rests.note_answer(matched.map_or(0, |id| id.index()));
                Poll::Ready(Some(Ok(Ok(matched))))
            }
            last => this.end(last.map_err(RPCError::from)),
        }
    }
}
