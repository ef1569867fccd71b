//! Downloads another member's snapshot (base) file, for a node that must repair its own state.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_storage::disk::check_free_space;
use tokio::time::timeout;

use super::Peers;
use super::connect::{Lane, PeerCallError};
use crate::host::worker;
use crate::peer::pb;
use crate::types::NodeId;

/// Timeout for the start of the response. The member may have to build a base file first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// The file is fsynced in steps of this size, because one large fsync would stall the log.
const SYNC_INTERVAL_BYTES: u64 = 4 << 20;

impl Peers {
    /// Stores a base file of member `from` at `path`, and fsyncs it. The file's log index is at
    /// least `index_min`. Fails rather than leave less than `reserved_bytes` of the disk free.
    ///
    /// The caller must verify the file, and remove it after a failure.
    pub(crate) async fn fetch_base(
        &self,
        from: NodeId,
        address: &str,
        index_min: u64,
        path: &Path,
        reserved_bytes: u64,
    ) -> io::Result<()> {
        let address = &self.address(from, address);
        let mut client = self.raft_client(from, address, Lane::Bulk).map_err(io::Error::other)?;
        let call = client.fetch_base(self.request_to(pb::FetchBaseRequest { index_min }, from));
        let mut chunks = match timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(fetch_error(address, &status)),
            Err(_) => {
                return Err(io::Error::other(PeerCallError::timeout(address, RESPONSE_TIMEOUT)));
            }
        };

        let dir = path.parent().unwrap_or(path).to_owned();
        let disk = Arc::clone(&self.disk);
        let path = path.to_owned();
        let file = worker::run("base-open", move || disk.create_new(&path)).await??;

        let mut offset = 0;
        loop {
            let message = timeout(CHUNK_TIMEOUT, chunks.message()).await?;
            let Some(chunk) = message.map_err(io::Error::other)? else { break };
            let end = offset + chunk.data.len() as u64;
            let needs_sync = end / SYNC_INTERVAL_BYTES > offset / SYNC_INTERVAL_BYTES;

            let disk = Arc::clone(&self.disk);
            let dir = dir.clone();
            let file = Arc::clone(&file);
            let write = move || {
                check_free_space(disk.as_ref(), &dir, reserved_bytes + (end - offset))?;
                file.write_at(&chunk.data, offset)?;
                if needs_sync { file.sync() } else { Ok(()) }
            };
            worker::run("base-write", write).await??;
            offset = end;
        }
        worker::run("base-sync", move || file.sync()).await?
    }
}

/// Converts a member's refusal. The kind `Unsupported` means that its release is too old.
fn fetch_error(address: &str, status: &tonic::Status) -> io::Error {
    if status.code() == tonic::Code::Unimplemented {
        let message = format!("{address} runs a release before 0.4.0, which can't send its state");
        return io::Error::new(io::ErrorKind::Unsupported, message);
    }
    io::Error::other(PeerCallError::from_status(address, status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fetching_a_base_file_from_an_older_release_fails_as_unsupported() {
        let kind = |status: tonic::Status| fetch_error("one:7402", &status).kind();
        assert_eq!(kind(tonic::Status::unimplemented("")), io::ErrorKind::Unsupported);
        assert_eq!(kind(tonic::Status::unavailable("")), io::ErrorKind::Other);
    }
}
