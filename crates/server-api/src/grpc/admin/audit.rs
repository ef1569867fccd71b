//! `AuditService`: streams this node's audit log, and verifies the MACs of audit lines that any
//! node has written.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use jeton_core::audit::{self, ChainId};
use jeton_core::command::KeyMaterial;
use jeton_core::ids::Mac;
use jeton_server_base::audit::{files, sealed};
use jeton_server_base::calls::failures::not_executed_failure;
use jeton_storage::background;
use jeton_storage::disk::{Disk as _, DiskFile, RealDisk};
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::{Failure, Violation};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::grpc::method_table::{Call, MethodResult, MethodTable, ResponseStream};

/// Maximum number of lines that one call may verify.
const VERIFIED_LINES_MAX: usize = 4_096;
/// Bytes of the audit log that are read for each response message.
const CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of response messages buffered for the transport.
const RESPONSE_CHANNEL_CAPACITY: usize = 2;

pub fn methods(table: MethodTable) -> MethodTable {
    let table = table.method(check_audit_lines);
    table.stream("/jeton.admin.v1.AuditService/ReadAuditLog", read_audit_log)
}

async fn check_audit_lines(
    call: Call<pb::CheckAuditLinesRequest>,
) -> MethodResult<pb::CheckAuditLinesResponse> {
    let lines = &call.request.lines;
    if lines.len() > VERIFIED_LINES_MAX {
        let problem = format!("has {} entries: the limit is {VERIFIED_LINES_MAX}", lines.len());
        return Err(Violation::new("lines", problem).into());
    }

    // A chain is a sequence of one node's audit lines, with the key for their MACs. The fields
    // named `code` hold MACs.
    let chains = call.read_rows(|rows, _| audit::chains(rows)).await?;
    let chain_keys: BTreeMap<_, _> = chains.iter().map(|(id, chain)| (*id, &chain.key)).collect();
    // Returns `None` if the line is malformed or its chain is unknown.
    let verify_line = |line: &pb::AuditLine| {
        let chain = <[u8; 8]>::try_from(&*line.chain).ok().map(ChainId)?;
        let key = chain_keys.get(&chain)?;
        let sha256 = <[u8; 32]>::try_from(&*line.sha256).ok()?;
        let mac = Mac(<[u8; 16]>::try_from(&*line.code).ok()?);
        Some(audit::line_mac(key, &sha256) == mac)
    };

    // `sequence` and `code` identify the chain's last line that the cluster has recorded, at the
    // time `at`.
    let chain_to_pb = |(id, chain): &(ChainId, audit::AuditChainRow)| pb::AuditChain {
        chain: Bytes::copy_from_slice(&id.0),
        node_id: chain.node,
        sequence: chain.sequence,
        told_at_unix_ms: chain.at.0,
        code: Bytes::copy_from_slice(&chain.code.0),
    };
    Ok(pb::CheckAuditLinesResponse {
        genuine: lines.iter().map(|line| verify_line(line).unwrap_or(false)).collect(),
        chains: chains.iter().map(chain_to_pb).collect(),
    })
}

/// Opens all files of the audit log. The handles stay valid if log rotation renames the files
/// later.
fn open_log_files(log: &Path) -> io::Result<Vec<Arc<dyn DiskFile>>> {
    loop {
        let names = files(&RealDisk, log)?;
        let open_files: io::Result<Vec<_>> = names.iter().map(|file| RealDisk.open(file)).collect();
        // Start over if the log was rotated while its files were being opened.
        if files(&RealDisk, log)? == names {
            return open_files;
        }
    }
}

/// Decrypts the encrypted lines, and copies all other lines unchanged.
fn decrypt_lines(lines: &[u8], key: &KeyMaterial) -> Bytes {
    let mut plaintext = Vec::with_capacity(lines.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        match sealed::open(line.strip_suffix(b"\n").unwrap_or(line), key) {
            Some(opened) => {
                plaintext.extend_from_slice(&opened);
                plaintext.push(b'\n');
            }
            None => plaintext.extend_from_slice(line),
        }
    }
    plaintext.into()
}

/// Streams all files of the audit log. Stops early if the caller disconnects.
fn send_log(
    log: &Path,
    key: &KeyMaterial,
    sender: &mpsc::Sender<Result<pb::ReadAuditLogResponse, Status>>,
) -> io::Result<()> {
    for file in open_log_files(log)? {
        let mut offset = 0;
        let mut is_at_end = false;
        let mut buffer = Vec::new();
        while !is_at_end {
            let mut data = vec![0; CHUNK_BYTES];
            let bytes_read = file.read_at(&mut data, offset)?;
            is_at_end = bytes_read == 0;
            offset += bytes_read as u64;
            buffer.extend_from_slice(&data[..bytes_read]);

            // Send only complete lines, except at the end of the file.
            let complete_len = if is_at_end {
                buffer.len()
            } else {
                buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1)
            };
            let plaintext = decrypt_lines(&buffer[..complete_len], key);
            buffer.drain(..complete_len);
            if plaintext.is_empty() {
                continue;
            }
            let send_result =
                sender.blocking_send(Ok(pb::ReadAuditLogResponse { data: plaintext }));
            if send_result.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn read_audit_log(
    call: Call<pb::ReadAuditLogRequest>,
) -> MethodResult<ResponseStream<pb::ReadAuditLogResponse>> {
    let audit = &call.services.access.audit;
    let (Some(file), Some(key)) = (audit.file().map(Path::to_owned), audit.key()) else {
        let message = "this node keeps no audit log: set audit_log";
        return Err(not_executed_failure(
            Code::FailedPrecondition,
            reason::NOT_POSSIBLE_NOW,
            message,
        ));
    };

    let (sender, receiver) = mpsc::channel(RESPONSE_CHANNEL_CAPACITY);
    let spawn_result = background::thread("jeton-audit-read", move || {
        if let Err(error) = send_log(&file, &key, &sender) {
            let message = format!("the audit log can't be read: {error}");
            let failure = Failure::new(Code::Unavailable, reason::STORAGE_FAILED, message);
            // Sending fails only if the caller has disconnected.
            let _ = sender.blocking_send(Err(failure.into()));
        }
    });
    spawn_result.map_err(|error| Failure::from(&Status::unavailable(error.to_string())))?;

    Ok(ReceiverStream::new(receiver).boxed())
}
