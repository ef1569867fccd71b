//! The append pipeline to one peer. Requests are sent as fast as the window allows, and responses
//! arrive in order.
//!
//! Sending and receiving both happen in one stream, which only openraft's replication task polls.
//! So once that stream is dropped, no further request is taken from openraft. A separate sending
//! task could outlive the stream, and consume entries of the next replication session.
//!
//! The stream ends after the first response that is not a success, and at the first error. openraft
//! then starts another session from the last acknowledged entry.
//!
//! openraft announces each new commit index with a *commit notice*: an append without entries. The
//! next append with entries carries that index, too, so the notice is delayed in case one follows.
//! A broken stream loses its notice, which is harmless because heartbeats also carry the index.
//! Appends with entries may be delayed as well: see [`super::throttle`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::channel::mpsc;
use openraft::errors::RPCError;
use openraft::raft::AppendEntriesRequest;
use prost::Message;
use tokio::time::Instant;
use tonic::Streaming;

use super::append_timer::AppendTimer;
use super::connect::PeerCallError;
use super::throttle::{AppendIndexes, AppendThrottle};
use crate::peer::convert::{append_result_from_pb, append_to_pb};
use crate::peer::{MESSAGE_BYTES_MAX, pb};
use crate::store::follower_waiters::FollowerWaiters;
use crate::types::{AppendResult, TypeConfig};

type AppendOutcome = Result<AppendResult, RPCError<TypeConfig>>;

/// Number of append requests that may be queued while the HTTP/2 flow-control window is full.
pub(crate) const PIPELINE_QUEUE_CAPACITY: usize = 2;

/// The append pipeline to one peer. It sends requests without waiting for earlier responses.
pub(crate) struct AppendPipeline<S> {
    address: String,
    /// The requests from openraft. `None` once openraft has no more requests.
    input: Option<S>,
    /// The queue to the transport. `None` after the last request, or after a failure.
    requests: Option<mpsc::Sender<pb::AppendRequest>>,
    responses: Streaming<pb::AppendResponse>,
    /// Whether the stream has ended with an error or a rejection.
    is_finished: bool,
    /// The number of requests that await a response.
    in_flight: usize,
    /// The newest unsent commit notice, and the time since which one is being delayed.
    commit_notice: Option<(pb::AppendRequest, Instant)>,
    throttle: AppendThrottle,
    timer: AppendTimer,
}

impl<S> AppendPipeline<S> {
    /// Creates the pipeline for an open gRPC stream, on which the first request has already been
    /// sent.
    pub(super) fn new(
        address: String,
        input: S,
        requests: mpsc::Sender<pb::AppendRequest>,
        responses: Streaming<pb::AppendResponse>,
        waiters: Arc<FollowerWaiters>,
        throttle: AppendThrottle,
    ) -> Self {
        Self {
            address,
            input: Some(input),
            requests: Some(requests),
            responses,
            is_finished: false,
            in_flight: 1,
            commit_notice: None,
            throttle,
            timer: AppendTimer::new(waiters),
        }
    }
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> AppendPipeline<S> {
    /// Passes requests to the transport until the transport is full or openraft has none ready.
    fn send_requests(&mut self, cx: &mut Context<'_>) -> Result<(), PeerCallError> {
        while let (Some(input), Some(requests)) = (&mut self.input, &mut self.requests) {
            let is_nearby = self.throttle.is_follower_nearby();
            if self.throttle.is_delayed(|since| self.timer.is_due(since, is_nearby, cx)) {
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
                // An append without entries only announces the commit index, so it can be delayed.
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    self.throttle.record_append(append_indexes(&request), 0);
                    let since =
                        self.commit_notice.take().map_or_else(Instant::now, |(_, since)| since);
                    self.commit_notice = Some((append_to_pb(&request), since));
                    continue;
                }
                Poll::Ready(Some(request)) => {
                    // This append carries the commit index, so drop any delayed empty append that
                    // would only announce that index.
                    self.commit_notice = None;
                    let message = append_to_pb(&request);
                    self.throttle.record_append(append_indexes(&request), message.encoded_len());
                    message
                }
                // openraft has no more requests. If an announcement of the commit index is being
                // delayed, send it now.
                Poll::Ready(None) => {
                    self.input = None;
                    let Some((notice, _)) = self.commit_notice.take() else { break };
                    notice
                }
                Poll::Pending => {
                    let due_notice = self
                        .commit_notice
                        .take_if(|(_, since)| self.timer.is_due(*since, is_nearby, cx));
                    let Some((notice, _)) = due_notice else {
                        return Ok(());
                    };
                    notice
                }
            };

            check_size(&self.address, &request)?;
            self.in_flight += 1;
            self.timer.record_append();
            if requests.start_send(request).is_err() {
                self.requests = None;
            }
        }

        // Dropping the sender closes the request stream.
        if self.input.is_none() {
            self.requests = None;
        }
        Ok(())
    }

    /// Closes the append stream. Returns `last`, which is the peer's rejection or an error, as the
    /// stream's final item.
    fn finish_with(&mut self, last: AppendOutcome) -> Poll<Option<AppendOutcome>> {
        self.is_finished = true;
        self.input = None;
        self.requests = None;
        Poll::Ready(Some(last))
    }
}

fn append_indexes(request: &AppendEntriesRequest<TypeConfig>) -> AppendIndexes {
    let previous_index = request.prev_log_id.map_or(0, |id| id.index());
    let commit_index = request.leader_commit.map_or(0, |id| id.index());
    AppendIndexes {
        previous_index,
        last_index: previous_index + request.entries.len() as u64,
        commit_index,
    }
}

/// Rejects an oversized request locally, because sending it would break the connection.
pub(crate) fn check_size(address: &str, request: &pb::AppendRequest) -> Result<(), PeerCallError> {
    let bytes = request.encoded_len();
    if bytes <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("an append request of {bytes} bytes: the limit is {MESSAGE_BYTES_MAX}");
    Err(PeerCallError::malformed(address, reason))
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Stream for AppendPipeline<S> {
    type Item = AppendOutcome;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<AppendOutcome>> {
        let this = &mut *self;
        if this.is_finished {
            return Poll::Ready(None);
        }

        if let Err(error) = this.send_requests(cx) {
            return this.finish_with(Err(error.into()));
        }

        // All requests are acknowledged. End now, because waiting for the peer to close the stream
        // would cost another round trip.
        if this.input.is_none() && this.in_flight == 0 {
            return Poll::Ready(None);
        }

        let address = &this.address;
        let outcome = match ready!(Pin::new(&mut this.responses).poll_next(cx)) {
            // The peer ends the stream after the last request, or when it goes down.
            None if this.input.is_none() => return Poll::Ready(None),
            None => Err(PeerCallError::unreachable(address, "it ended the stream")),
            Some(Err(status)) => Err(PeerCallError::from_status(address, &status)),
            // A receipt only shows that the peer is still receiving bytes. It answers no request,
            // so poll again for the next message.
            Some(Ok(response)) if response.receipt => {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Some(Ok(response)) => {
                this.in_flight = this.in_flight.saturating_sub(1);
                append_result_from_pb(response)
                    .map_err(|reason| PeerCallError::malformed(address, reason))
            }
        };

        match outcome {
            Ok(Ok(matched)) => {
                this.throttle.record_ack(matched.map_or(0, |id| id.index()));
                Poll::Ready(Some(Ok(Ok(matched))))
            }
            last => this.finish_with(last.map_err(RPCError::from)),
        }
    }
}
