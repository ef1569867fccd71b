//! Receives a Raft snapshot, called a base file, from a peer.
//!
//! The sender's `Begin` message opens the file `<incoming>/<file id>.part`. Its length is the
//! offset at which the transfer resumes. Each chunk is appended to the file. After the `End`
//! message, the file is fsynced and verified, and then passed to openraft to be installed.
//!
//! After a crash before the installation, the file remains: the transfer resumes, and the file is
//! verified again. After a crash during the installation, the storage layer finishes or undoes the
//! installation when it is next opened.
//!
//! A `.part` file that fails verification is removed, and the next transfer starts over. So if a
//! power failure corrupts the file, that only costs time. The file is also removed if the disk has
//! no space for the remainder, or if its fsync fails, because a second fsync could falsely report
//! success. Each transfer first removes the `.part` files of other transfers.
//!
//! Only one transfer runs at a time. Another one is refused meanwhile.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use jeton_storage::disk::{DiskFile, check_free_space, remove_if_exists};
use tokio::sync::mpsc;
use tokio::time::{Instant, interval, timeout};
use tonic::{Status, Streaming};

use super::openraft_calls::RaftRpc;
use crate::host::worker;
use crate::peer::client::send_snapshot::STALL_TIMEOUT;
use crate::peer::convert::{snapshot_begin_from_pb, vote_to_pb};
use crate::peer::handler::PeerHandler;
use crate::peer::pb;
use crate::peer::pb::snapshot_request::Step;
use crate::peer::pb::snapshot_response::Progress;
use crate::store::Snapshot;
use crate::store::snapshot::SnapshotFile;
use crate::types::Vote;

/// The suffix of incomplete files.
const PARTIAL_FILE_SUFFIX: &str = ".part";
/// Maximum length of the id by which the sender names its file.
const FILE_ID_BYTES_MAX: usize = 200;
/// Size of the write buffer.
const WRITE_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Maximum interval between progress reports to the sender while chunks arrive.
const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of keepalives to the sender while the snapshot is being installed.
const INSTALL_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The request and response streams of one snapshot transfer.
struct TransferStream {
    requests: Streaming<pb::SnapshotRequest>,
    responses: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
}

impl TransferStream {
    /// Waits for the sender's next message.
    async fn next(&mut self) -> Result<Step, ReceiveError> {
        let request = timeout(STALL_TIMEOUT, self.requests.next()).await;
        let request =
            request.map_err(|_| protocol_error("the sender sent nothing for too long"))?;
        let request = request.ok_or_else(|| protocol_error("the transfer was interrupted"))?;
        let request = request.map_err(ReceiveError::Interrupted)?;
        request.step.ok_or_else(|| protocol_error("a transfer message without a step"))
    }

    /// Reports this node's progress to the sender.
    async fn report(&self, progress: Progress) -> Result<(), ReceiveError> {
        let send_result = self.responses.send(Ok(progress_response(progress))).await;
        send_result.map_err(|_| {
            ReceiveError::Interrupted(Status::cancelled("the sender has disconnected"))
        })
    }

    /// Runs `work`, and sends the sender a keepalive once a second meanwhile.
    async fn with_keepalive<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut tick = interval(INSTALL_KEEPALIVE_INTERVAL);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                // Ignore send errors: the installation must complete even if the sender has
                // disconnected.
                _ = tick.tick() => {
                    let response = progress_response(Progress::Installing(true));
                    drop(self.responses.try_send(Ok(response)));
                }
            }
        }
    }
}

/// Receives and installs one base file, and sends the progress and the result to `responses`.
/// `was_refused` records whether the previous file was refused, so that repeated refusals are
/// logged only once.
pub(crate) async fn receive<H: PeerHandler>(
    handler: Arc<H>,
    raft: Arc<dyn RaftRpc>,
    requests: Streaming<pb::SnapshotRequest>,
    responses: mpsc::Sender<Result<pb::SnapshotResponse, Status>>,
    was_refused: &mut bool,
) {
    let mut stream = TransferStream { requests, responses };
    let final_response =
        match receive_and_install(handler.as_ref(), raft.as_ref(), &mut stream).await {
            Ok(vote) => {
                tracing::info!("a base file was received");
                *was_refused = false;
                Ok(progress_response(Progress::Done(vote_to_pb(&vote))))
            }
            Err(ReceiveError::Refused(reason)) => {
                // The sender tries again twice a second: log only the first refusal.
                if !*was_refused {
                    *was_refused = true;
                    tracing::warn!(why = reason, "a base file was refused");
                }
                Ok(progress_response(Progress::Refused(reason)))
            }
            Err(ReceiveError::Interrupted(status)) => Err(status),
        };

    // Sending the response fails only if the node that sent the snapshot has disconnected.
    let _ = stream.responses.send(final_response).await;
}

enum ReceiveError {
    /// The peer sent an invalid message, or the connection failed. The transfer can be resumed.
    Interrupted(Status),
    /// This node rejects the file, or can't store it.
    Refused(String),
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> Self {
        Self::Refused(format!("the received file can't be written: {error}"))
    }
}

fn progress_response(progress: Progress) -> pb::SnapshotResponse {
    pb::SnapshotResponse { progress: Some(progress) }
}

async fn receive_and_install<H: PeerHandler>(
    handler: &H,
    raft: &dyn RaftRpc,
    stream: &mut TransferStream,
) -> Result<Vote, ReceiveError> {
    let Step::Begin(begin) = stream.next().await? else {
        return Err(protocol_error("the transfer has no Begin message"));
    };
    let (vote, meta, file_id, bytes_total) =
        snapshot_begin_from_pb(begin).map_err(|error| ReceiveError::Interrupted(error.into()))?;
    handler
        .check_leader_log(vote, meta.last_log_id.as_slice())
        .map_err(|reason| ReceiveError::Interrupted(Status::unavailable(reason)))?;

    let mut partial_file = PartialFile::open(handler, &file_id, bytes_total).await?;
    let disk = handler.disk();
    let path = partial_file.path.clone();

    let reception = async {
        let receive_result = partial_file.receive_chunks(stream).await;
        // Also write the data that arrived before a disconnect, so that each attempt makes
        // progress.
        partial_file.flush_buffer().await?;
        receive_result?;

        // The fsync of a large file is slow. Send keepalives during the fsync as well as during the
        // installation, so that the sending node doesn't time out.
        let install = async {
            let snapshot = Snapshot { meta, snapshot: partial_file.complete().await? };
            handler.verify_snapshot(&snapshot).await.map_err(ReceiveError::Refused)?;

            let install_result = raft.install(vote, snapshot).await;
            install_result.map_err(|stopped| ReceiveError::Refused(stopped.to_string()))
        };
        stream.with_keepalive(install).await
    };
    let result = reception.await;

    // Keep the partial file only after an interruption, so that the transfer can resume. A refused
    // or outdated file is useless, and an installed file has already been renamed.
    if !matches!(result, Err(ReceiveError::Interrupted(_))) {
        let removal =
            worker::run("base-remove", move || remove_if_exists(disk.as_ref(), &path)).await;
        if let Err(error) = removal.and_then(|result| result) {
            tracing::warn!(%error, "a received base file can't be removed");
        }
    }
    result
}

fn protocol_error(reason: &str) -> ReceiveError {
    ReceiveError::Interrupted(Status::invalid_argument(reason.to_owned()))
}

/// An incomplete base file.
struct PartialFile {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    bytes_written: u64,
    buffer: BytesMut,
    bytes_total: u64,
}

impl PartialFile {
    /// Opens or creates the partial file for `file_id`, and removes those of other transfers.
    async fn open<H: PeerHandler>(
        handler: &H,
        file_id: &str,
        bytes_total: u64,
    ) -> Result<Self, ReceiveError> {
        // The id comes from the peer and becomes a file name, so it must not contain a path.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
        if file_id.is_empty()
            || file_id.len() > FILE_ID_BYTES_MAX
            || !file_id.chars().all(is_allowed)
        {
            return Err(protocol_error("the base file has an invalid name"));
        }

        let disk = handler.disk();
        let dir = handler.incoming_dir();
        let name = format!("{file_id}{PARTIAL_FILE_SUFFIX}");
        let path = dir.join(&name);
        let opened_path = path.clone();
        let open_job = worker::run("base-open", move || -> io::Result<_> {
            let partial_files =
                disk.list(&dir)?.into_iter().filter(|other| other.ends_with(PARTIAL_FILE_SUFFIX));
            for other in partial_files.filter(|other| *other != name) {
                remove_if_exists(disk.as_ref(), &dir.join(other))?;
            }

            let file = disk.open_or_create(&opened_path)?;
            // If the existing `.part` file is longer than the snapshot being sent, it can't be the
            // beginning of that snapshot.
            if file.len()? > bytes_total {
                file.set_len(0)?;
            }

            let bytes_written = file.len()?;
            if let Err(full) = check_free_space(disk.as_ref(), &dir, bytes_total - bytes_written) {
                remove_if_exists(disk.as_ref(), &opened_path)?;
                return Err(full);
            }
            Ok((file, bytes_written))
        });

        let (file, bytes_written) = open_job.await??;
        Ok(Self { file, path, bytes_written, buffer: BytesMut::new(), bytes_total })
    }

    fn received_bytes(&self) -> u64 {
        self.bytes_written + self.buffer.len() as u64
    }

    /// Receives chunks until the `End` message. Reports progress regularly even if the chunks
    /// arrive slowly, so that the sender doesn't time out.
    async fn receive_chunks(&mut self, stream: &mut TransferStream) -> Result<(), ReceiveError> {
        stream.report(Progress::ReceivedBytes(self.bytes_written)).await?;
        let mut reported_at = Instant::now();

        loop {
            match stream.next().await? {
                Step::Begin(_) => return Err(protocol_error("a second Begin message")),
                Step::Chunk(chunk) => self.append_chunk(chunk)?,
                Step::End(_) => return Ok(()),
            }

            let is_buffer_full = self.buffer.len() >= WRITE_BUFFER_BYTES;
            if is_buffer_full {
                self.flush_buffer().await?;
            }
            if is_buffer_full || reported_at.elapsed() >= PROGRESS_REPORT_INTERVAL {
                stream.report(Progress::ReceivedBytes(self.received_bytes())).await?;
                reported_at = Instant::now();
            }
        }
    }

    fn append_chunk(&mut self, chunk: pb::SnapshotChunk) -> Result<(), ReceiveError> {
        let expected_offset = self.received_bytes();
        if chunk.offset != expected_offset {
            return Err(protocol_error("a chunk that does not follow the one before"));
        }
        if expected_offset + chunk.data.len() as u64 > self.bytes_total {
            return Err(protocol_error("more bytes than were announced"));
        }
        self.buffer.extend_from_slice(&chunk.data);
        Ok(())
    }

    async fn flush_buffer(&mut self) -> Result<(), ReceiveError> {
        let bytes: Bytes = self.buffer.split().freeze();
        let file = self.file.clone();
        let offset = self.bytes_written;
        let len = bytes.len() as u64;

        let write = move || {
            file.write_at(&bytes, offset)?;
            // Fsync after each full buffer: a single fsync of gigabytes at the end would stall all
            // other I/O on this disk.
            if bytes.len() >= WRITE_BUFFER_BYTES { file.sync() } else { Ok(()) }
        };
        worker::run("base-write", write).await??;
        self.bytes_written += len;
        Ok(())
    }

    /// Checks that all bytes have arrived, and fsyncs the file.
    async fn complete(self) -> Result<SnapshotFile, ReceiveError> {
        if self.bytes_written != self.bytes_total {
            return Err(protocol_error("the transfer ended before all bytes had arrived"));
        }
        let file = self.file.clone();
        worker::run("base-sync", move || file.sync()).await??;
        Ok(SnapshotFile::new(self.path, self.bytes_total))
    }
}
