//! The progress of each node's audit log, and the key of the log's MAC chain. Because the cluster
//! stores both, it can detect the loss of a log's newest lines, or of a whole log together with its
//! node.
//!
//! Each audit line ends with a MAC: the first 16 bytes of an HMAC-SHA256 over the line's SHA-256
//! hash. The cluster has one row per log, keyed by a chain id that is derived from the log's HMAC
//! key. The row holds the node's id, the HMAC key, and the number and MAC of the last line that the
//! node has reported.
//!
//! Each line contains the MAC of the previous line. Without the key, it is impossible to change or
//! insert a line.

use serde::{Deserialize, Serialize};

use crate::codec::{read_row, read_rows};
use crate::command::KeyMaterial;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{Mac, UnixMs, first_bytes};
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};
use crate::token::mac::hmac;

pub use crate::command::admin::audit::{ChainId, NoteAudit};

/// The domain separator, which distinguishes audit MACs from any other use of the same key.
const MAC_DOMAIN: &[u8] = b"jeton/audit/1";

/// Returns the MAC of an audit line, given the line's SHA-256.
#[must_use]
pub fn line_mac(key: &KeyMaterial, line_sha256: &[u8; 32]) -> Mac {
    Mac(first_bytes(&hmac(key, &[MAC_DOMAIN, line_sha256])))
}

/// The stored state of an audit log's MAC chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Chain")]
pub struct AuditChainRow {
    /// The node that writes this audit log.
    pub node: u64,
    /// The HMAC key that authenticates the lines of this audit log.
    pub key: KeyMaterial,
    /// The sequence number of the last audit line that the node has reported to the cluster. Lines
    /// are numbered from 1.
    pub sequence: u64,
    /// The MAC of the last audit line that the node has reported to the cluster.
    pub code: Mac,
    /// When the node last reported the progress of this audit log to the cluster.
    pub at: UnixMs,
}

/// Returns the stored state of every audit log's MAC chain, sorted by chain id.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn chains(tables: &dyn ReadTables) -> Result<Vec<(ChainId, AuditChainRow)>, TablesError> {
    read_rows(tables, keys::all(kind::AUDIT), limits::AUDIT_CHAINS_MAX, keys::parse_audit_chain)
}

/// Returns the audit chain with this id, if it exists.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn chain(tables: &dyn ReadTables, id: ChainId) -> Result<Option<AuditChainRow>, TablesError> {
    read_row(tables, &keys::audit_chain(id))
}

/// Stores the last line that a node has reported for its audit log. The node's first report creates
/// the log's row.
pub(crate) fn record_progress(ctx: &mut Context<'_>, command: &NoteAudit) -> ApplyResult {
    // The cluster's feature level rises only once every member's release supports it.
    if ctx.level < Level::OF_AUDIT {
        let problem = "not every member keeps audit logs yet: upgrade all of them first";
        return Err(Refusal::invalid("audit", problem).into());
    }

    let NoteAudit { node, key, sequence, code: last_mac } = command;
    let id = ChainId::from_key(key);
    match chain(ctx.tables, id)? {
        // Ignore a duplicate or late report: the sequence number never decreases.
        Some(stored) if stored.sequence >= *sequence => return Ok(Success::AuditNoted),
        None if chains(ctx.tables)?.len() >= limits::AUDIT_CHAINS_MAX => {
            return Err(Refusal::limit("AUDIT_CHAINS_MAX", limits::AUDIT_CHAINS_MAX).into());
        }
        _ => {}
    }

    let node = *node;
    let key = key.clone();
    let sequence = *sequence;
    let chain = AuditChainRow { node, key, sequence, code: *last_mac, at: ctx.now };
    ctx.write(keys::audit_chain(id), &chain)?;
    Ok(Success::AuditNoted)
}
