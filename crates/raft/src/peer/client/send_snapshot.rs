//! Sends a snapshot (a base file) to a peer. A transfer consists of a `Begin` message, the chunks
//! that the peer still lacks, and an `End` message.
//!
//! A transfer has no overall timeout, only a stall timeout. Installing ten million rows takes
//! minutes, during which the peer reports progress once a second. After a disconnect, the sender
//! reconnects, and the peer returns the offset at which to resume.
//!
//! The sender keeps the file open meanwhile. A retry by openraft would start over with the newest
//! base file, so a transfer over a slow and unreliable link might never end.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_storage::disk::DiskFile;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::connect::{Lane, PeerCallError};
use super::network::PIPELINE_OPEN_TIMEOUT;
use super::{Peers, call_with_timeout};
use crate::host::worker;
use crate::peer::convert::{snapshot_begin_to_pb, vote_from_pb};
use crate::peer::pb;
use crate::peer::pb::snapshot_request::Step;
use crate::peer::pb::snapshot_response::Progress;
use crate::store::Snapshot;
use crate::types::{NodeId, Vote};

/// A transfer without progress for this long is abandoned.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after its last progress, an interrupted transfer is resumed with the same file.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before an interrupted transfer is resumed.
const RESUME_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of the file's bytes in one message. Each must arrive within [`STALL_TIMEOUT`].
const CHUNK_BYTES: usize = 64 * 1024;
/// Bytes read from the disk at once.
const DISK_READ_BYTES: usize = 64 * CHUNK_BYTES;
/// Capacity of the send queue, in messages.
const SEND_QUEUE_CAPACITY: usize = 8;

/// Why a base file was not installed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    /// The peer was unreachable, or aborted the transfer.
    #[error(transparent)]
    Call(#[from] PeerCallError),
    /// The peer made no progress.
    #[error("{address} made no progress for {} s", STALL_TIMEOUT.as_secs())]
    Stalled { address: String },
    /// The peer refused the file.
    #[error("{address} refused the base file: {reason}")]
    Refused { address: String, reason: String },
    /// The local base file can't be read.
    #[error("the base file can't be read")]
    Read(#[source] std::io::Error),
    /// There is a newer base file, which openraft sends when it retries.
    #[error("a newer base file is sent instead")]
    Superseded,
}

impl TransferError {
    /// Returns whether a damaged base file on this node may be the cause.
    pub(super) fn may_be_damage(&self) -> bool {
        matches!(self, Self::Refused { .. } | Self::Read(_))
    }
}

/// Returns a unique name for a snapshot file, from its log id, its length, and the node that wrote
/// it.
pub(crate) fn snapshot_name(snapshot: &Snapshot, node: NodeId) -> String {
    let bytes = snapshot.snapshot.bytes;
    match &snapshot.meta.last_log_id {
        Some(id) => {
            let leader = id.committed_leader_id();
            format!("base-{}-{}-{}-{bytes}-from-{node}", leader.term, leader.node_id, id.index)
        }
        None => format!("base-empty-{bytes}-from-{node}"),
    }
}

/// Parses the log index from a file name that begins with a [`snapshot_name`].
pub(crate) fn parse_snapshot_index(name: &str) -> Option<u64> {
    // The name has the form `base-TERM-LEADER-INDEX-…`.
    name.split('-').nth(3)?.parse().ok()
}

/// Lets this node build a new base file for a learner, if much has changed since `snapshot`. Fails
/// if there is a newer file afterwards. A voter never waits, because commits may depend on it.
pub(super) async fn check_recent(
    peers: &Peers,
    target: NodeId,
    snapshot: &Snapshot,
) -> Result<(), TransferError> {
    if !peers.acknowledgements().is_learner(target) {
        return Ok(());
    }

    let newest_index = peers.base_requests().request().await;
    if newest_index > snapshot.meta.last_log_id.map(|id| id.index()) {
        return Err(TransferError::Superseded);
    }
    Ok(())
}

/// Sends a base file, and waits until the peer has installed it. Returns the peer's vote.
pub(crate) async fn send(
    peers: &Peers,
    target: NodeId,
    address_in_log: &str,
    vote: &Vote,
    snapshot: &Snapshot,
) -> Result<Vote, TransferError> {
    let disk = peers.disk.clone();
    let path = snapshot.snapshot.path.clone();
    let open_result = worker::run("base-open", move || disk.open(&path)).await;
    let file = open_result.and_then(|file| file).map_err(TransferError::Read)?;

    let mut progressed_at: Option<Instant> = None;
    loop {
        let address = peers.address(target, address_in_log);
        let on_progress = || {
            progressed_at = Some(Instant::now());
            peers.acknowledgements().record_snapshot_step(target);
        };
        let result = match begin(peers, target, &address, vote, snapshot, Arc::clone(&file)).await {
            Ok(sender) => sender.run(on_progress).await,
            Err(error) => Err(error),
        };

        let was_interrupted = result.as_ref().is_err_and(|error| !error.may_be_damage());
        let has_recent_progress = progressed_at.is_some_and(|at| at.elapsed() < RESUME_TIMEOUT);
        if !was_interrupted || !has_recent_progress {
            return result;
        }
        sleep(RESUME_DELAY).await;
    }
}

/// Opens the stream for one attempt to send `file`, and sends the `Begin` message.
async fn begin(
    peers: &Peers,
    target: NodeId,
    address: &str,
    vote: &Vote,
    snapshot: &Snapshot,
    file: Arc<dyn DiskFile>,
) -> Result<SnapshotSender, TransferError> {
    peers.recipients().wait_until_allowed(target, address, PIPELINE_OPEN_TIMEOUT).await?;

    let bytes_total = snapshot.snapshot.bytes;
    let (requests, body) = mpsc::channel(SEND_QUEUE_CAPACITY);
    let file_id = snapshot_name(snapshot, peers.identity.node);
    let begin_message = snapshot_begin_to_pb(vote, &snapshot.meta, file_id, bytes_total);
    // The queue is empty and open, so this can't fail.
    let _ = requests.try_send(step_request(Step::Begin(begin_message)));

    let mut client = peers.raft_client(target, address, Lane::Bulk)?;
    let call = client.snapshot(peers.request_to(ReceiverStream::new(body), target));
    let responses = call_with_timeout(STALL_TIMEOUT, address, call).await?;

    let address = address.to_owned();
    Ok(SnapshotSender { address, file, bytes_total, requests: Some(requests), responses })
}

fn step_request(step: Step) -> pb::SnapshotRequest {
    pb::SnapshotRequest { step: Some(step) }
}

struct SnapshotSender {
    address: String,
    file: Arc<dyn DiskFile>,
    bytes_total: u64,
    /// The send queue. `None` once the `End` message was sent.
    requests: Option<mpsc::Sender<pb::SnapshotRequest>>,
    responses: Streaming<pb::SnapshotResponse>,
}

/// Waits until the send queue has capacity. Never returns if the `End` message was sent or the
/// queue is closed, because the caller must then wait for the outcome on the response stream.
async fn wait_for_capacity(requests: Option<&mpsc::Sender<pb::SnapshotRequest>>) {
    let Some(requests) = requests else { return std::future::pending().await };
    if requests.reserve().await.is_err() {
        std::future::pending().await
    }
}

impl SnapshotSender {
    /// Sends chunks and processes the peer's progress reports, until the transfer succeeds or
    /// fails. Calls `on_progress` for each report that proves that chunks have arrived.
    async fn run(mut self, mut on_progress: impl FnMut()) -> Result<Vote, TransferError> {
        // The offset of the next chunk. `None` until the peer has reported how many bytes it
        // already has.
        let mut offset = None;
        let mut previous_acked_bytes = 0;
        let mut buffer = Bytes::new();
        let mut stall_deadline = Instant::now() + STALL_TIMEOUT;

        loop {
            let response = tokio::select! {
                biased;
                response = self.responses.message() => response,
                () = wait_for_capacity(self.requests.as_ref()), if offset.is_some() => {
                    let start = offset.unwrap_or_default();
                    if buffer.is_empty() && start < self.bytes_total {
                        buffer = self.read(start).await?;
                    }
                    offset = Some(start + self.send_chunk(start, &mut buffer));
                    continue;
                }
                () = sleep_until(stall_deadline) => {
                    return Err(TransferError::Stalled { address: self.address });
                }
            };

            let response =
                response.map_err(|status| PeerCallError::from_status(&self.address, &status))?;
            let Some(response) = response else {
                let error = PeerCallError::unreachable(&self.address, "it ended the transfer");
                return Err(error.into());
            };

            match response.progress {
                Some(Progress::Done(vote)) => {
                    return vote_from_pb(Some(vote))
                        .map_err(|error| self.malformed_message_error(&error.to_string()));
                }
                Some(Progress::Refused(reason)) => {
                    return Err(TransferError::Refused { address: self.address, reason });
                }
                Some(Progress::Installing(_)) => {
                    stall_deadline = Instant::now() + STALL_TIMEOUT;
                    if self.requests.is_none() {
                        on_progress();
                    }
                }
                Some(Progress::ReceivedBytes(acked_bytes)) => {
                    if acked_bytes > previous_acked_bytes || offset.is_none() {
                        stall_deadline = Instant::now() + STALL_TIMEOUT;
                    }
                    if acked_bytes > previous_acked_bytes && offset.is_some() {
                        on_progress();
                    }
                    previous_acked_bytes = acked_bytes;
                    // The peer's first progress report states how many bytes it already has. Resume
                    // the transfer at that offset.
                    offset.get_or_insert(acked_bytes.min(self.bytes_total));
                }
                None => return Err(self.malformed_message_error("it does not report its progress")),
            }
        }
    }

    /// Sends the next chunk from `buffer`, or the `End` message if the whole file was sent. Returns
    /// the number of the file's bytes that it sent.
    fn send_chunk(&mut self, offset: u64, buffer: &mut Bytes) -> u64 {
        let Some(requests) = &self.requests else { return 0 };
        if offset >= self.bytes_total {
            // The queue can't be full: the caller has waited for capacity, and there is no other
            // sender.
            let _ = requests.try_send(step_request(Step::End(pb::SnapshotEnd {})));
            self.requests = None;
            return 0;
        }

        let data = buffer.split_to(buffer.len().min(CHUNK_BYTES));
        let bytes = data.len() as u64;
        let _ = requests.try_send(step_request(Step::Chunk(pb::SnapshotChunk { offset, data })));
        bytes
    }

    async fn read(&self, offset: u64) -> Result<Bytes, TransferError> {
        let file = self.file.clone();
        let remaining = usize::try_from(self.bytes_total - offset).unwrap_or(usize::MAX);
        let mut bytes = vec![0; remaining.min(DISK_READ_BYTES)];

        let read = worker::run("base-read", move || {
            file.read_exact_at(&mut bytes, offset).map(|()| Bytes::from(bytes))
        });
        read.await.and_then(|bytes| bytes).map_err(TransferError::Read)
    }

    fn malformed_message_error(&self, reason: &str) -> TransferError {
        PeerCallError::malformed(&self.address, reason).into()
    }
}
