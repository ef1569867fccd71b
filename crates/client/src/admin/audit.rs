//! Downloads and verifies the audit logs of nodes.

use std::time::Duration;

use bytes::Bytes;
use jeton_types::audit::ChainId;
use jeton_types::ids::{Mac, UnixMs};
use jeton_wire::pb::admin_v1 as pb;
use pb::audit_service_client::AuditServiceClient;
use tonic::Streaming;

use super::{Admin, next_part};
use crate::client::{CallFuture, Deadline};
use crate::error::Error;
use crate::transport::retry::RetryPolicy;

/// The data that [`Admin::check_audit_lines`] needs to verify one line of an audit log. The cluster
/// does the verification, because it holds the MAC key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditLine {
    /// The id of the audit log that contains the line. A log is a chain of lines that are linked by
    /// their MACs.
    pub chain: ChainId,
    /// The SHA-256 hash of the part of the line that precedes its MAC.
    pub sha256: [u8; 32],
    /// The line's MAC.
    pub code: Mac,
}

/// The cluster's record of one node's audit log. It identifies the last line that the node has
/// reported writing, so that a truncated log can be detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditChain {
    /// The id of the audit log.
    pub chain: ChainId,
    /// The node that wrote the log.
    pub node: u64,
    /// Number of the log's last line.
    pub sequence: u64,
    /// The time at which the node reported its last line, the one numbered `sequence`, to the
    /// cluster.
    pub told_at: UnixMs,
    /// The MAC of the log's last line.
    pub code: Mac,
}

/// The bytes of an audit log, in order. Dropping the stream ends the transfer.
#[derive(Debug)]
pub struct AuditLogStream {
    response_stream: Streaming<pb::ReadAuditLogResponse>,
    chunk_timeout: Duration,
}

impl Admin {
    /// The maximum number of lines in one call of [`Admin::check_audit_lines`].
    pub const AUDIT_LINES_MAX: usize = 4_096;

    /// Streams the audit log of the first endpoint that responds. `chunk_timeout` is the timeout
    /// for each chunk.
    ///
    /// # Errors
    /// [`Error::Denied`] if the caller lacks the permission. [`Error::Unavailable`] if no node
    /// sends a log. That error reports why the last node failed.
    pub fn audit_log(&self, chunk_timeout: Duration) -> CallFuture<'_, AuditLogStream> {
        Box::pin(async move {
            let start_call = |channel| {
                AuditServiceClient::new(channel).read_audit_log(pb::ReadAuditLogRequest {})
            };
            let response_stream = self.open_stream(chunk_timeout, start_call).await?;
            Ok(AuditLogStream { response_stream, chunk_timeout })
        })
    }

    /// Verifies the MACs of lines from audit logs. Returns whether each line is authentic, and for
    /// every audit log the last line that its node has reported to the cluster.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn check_audit_lines(
        &self,
        lines: &[AuditLine],
        deadline: impl Into<Deadline>,
    ) -> Result<(Vec<bool>, Vec<AuditChain>), Error> {
        let encode_line = |line: &AuditLine| pb::AuditLine {
            chain: Bytes::copy_from_slice(&line.chain.0),
            sha256: Bytes::copy_from_slice(&line.sha256),
            code: Bytes::copy_from_slice(&line.code.0),
        };
        let request = pb::CheckAuditLinesRequest { lines: lines.iter().map(encode_line).collect() };
        let response = self.call(RetryPolicy::Read, deadline, request).await?;

        let chains: Result<Vec<_>, Error> = response.chains.into_iter().map(decode_chain).collect();

        if response.genuine.len() != lines.len() {
            return Err(Error::protocol("some lines were not checked"));
        }
        Ok((response.genuine, chains?))
    }
}

fn decode_chain(chain: pb::AuditChain) -> Result<AuditChain, Error> {
    let chain_id = <[u8; 8]>::try_from(&*chain.chain);
    let chain_id = chain_id.map_err(|_| Error::protocol("invalid audit chain id"))?;
    let mac = <[u8; 16]>::try_from(&*chain.code);
    let mac = mac.map_err(|_| Error::protocol("invalid audit chain MAC"))?;
    Ok(AuditChain {
        chain: ChainId(chain_id),
        node: chain.node_id,
        sequence: chain.sequence,
        told_at: UnixMs(chain.told_at_unix_ms),
        code: Mac(mac),
    })
}

impl AuditLogStream {
    /// Returns the next chunk of the audit log, or `None` when the transfer is complete.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the transfer failed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        Ok(next_part(&mut self.response_stream, self.chunk_timeout).await?.map(|part| part.data))
    }
}
