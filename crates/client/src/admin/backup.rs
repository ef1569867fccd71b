//! Receives a backup from a node.

use std::time::Duration;

use bytes::Bytes;
use jeton_wire::pb::admin_v1 as pb;
use pb::backup_service_client::BackupServiceClient;
use tonic::Streaming;

use crate::admin::{Admin, next_part};
use crate::client::CallFuture;
use crate::error::Error;

/// The bytes of a backup file, in order. Dropping the stream ends the transfer.
#[derive(Debug)]
pub struct BackupStream {
    response_stream: Streaming<pb::CreateBackupResponse>,
    chunk_timeout: Duration,
    total_bytes: u64,
    received_bytes: u64,
}

impl Admin {
    /// Requests a backup of all writes acknowledged so far, and returns it as a stream. The first
    /// node that responds creates and sends the whole backup, so a failed transfer can't be
    /// resumed.
    ///
    /// `start_timeout` is the timeout for creating the backup, and `chunk_timeout` is the timeout
    /// for each chunk after that.
    ///
    /// # Errors
    /// [`Error::Denied`] if the caller lacks the permission. [`Error::Unavailable`] if no node
    /// creates a backup. That error reports why the last node failed.
    pub fn backup(
        &self,
        start_timeout: Duration,
        chunk_timeout: Duration,
    ) -> CallFuture<'_, BackupStream> {
        let encrypt = false;
        self.begin_backup(start_timeout, chunk_timeout, encrypt)
    }

    /// Streams a backup like [`Admin::backup`]. If the node's files are encrypted, the node
    /// encrypts the backup with the same key.
    ///
    /// # Errors
    /// [`Error::Denied`] if the caller lacks the permission. [`Error::Unavailable`] if no node
    /// creates a backup. That error reports why the last node failed.
    pub fn encrypted_backup(
        &self,
        start_timeout: Duration,
        chunk_timeout: Duration,
    ) -> CallFuture<'_, BackupStream> {
        let encrypt = true;
        self.begin_backup(start_timeout, chunk_timeout, encrypt)
    }

    fn begin_backup(
        &self,
        start_timeout: Duration,
        chunk_timeout: Duration,
        encrypt: bool,
    ) -> CallFuture<'_, BackupStream> {
        Box::pin(async move {
            let start_call = |channel| {
                BackupServiceClient::new(channel).create_backup(pb::CreateBackupRequest { encrypt })
            };
            let response_stream = self.open_stream(start_timeout, start_call).await?;
            Ok(BackupStream { response_stream, chunk_timeout, total_bytes: 0, received_bytes: 0 })
        })
    }
}

impl BackupStream {
    /// Returns the next chunk of the backup, or `None` when the transfer is complete.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the transfer failed or ended too early.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match next_part(&mut self.response_stream, self.chunk_timeout).await? {
            Some(chunk) => {
                self.total_bytes = chunk.total_bytes;
                self.received_bytes += chunk.data.len() as u64;
                Ok(Some(chunk.data))
            }
            // The stream ended early. The total is still 0 if no chunk has arrived at all.
            None if self.received_bytes < self.total_bytes || self.total_bytes == 0 => {
                let why = format!(
                    "the transfer ended at {} of {} bytes",
                    self.received_bytes, self.total_bytes
                );
                Err(Error::Unavailable { why })
            }
            None => Ok(None),
        }
    }

    /// Returns the size of the whole backup in bytes, or 0 until the first chunk has arrived.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total_bytes
    }
}
