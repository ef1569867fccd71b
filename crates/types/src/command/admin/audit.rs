//! The command with which a node anchors its audit log in the replicated state. The log's lines
//! form a chain of MACs, and the cluster stores the latest line's number and MAC.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::command::KeyMaterial;
use crate::ids::{Mac, first_bytes};
use crate::text::hex;

/// Identifies an audit log's MAC chain: the first bytes of the SHA-256 of its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChainId(pub [u8; 8]);

impl ChainId {
    /// Derives the id of the MAC chain that uses `key`.
    #[must_use]
    pub fn from_key(key: &KeyMaterial) -> Self {
        Self(first_bytes(&Sha256::digest(key.0)))
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChainId({self})")
    }
}

/// See [`crate::command::Operation::NoteAudit`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteAudit {
    /// The id of the node that writes the audit log.
    pub node: u64,
    /// The key with which the MACs of the audit log's lines are computed.
    pub key: KeyMaterial,
    /// The sequence number of the audit log's latest line.
    pub sequence: u64,
    /// The MAC of the audit log's latest line.
    pub code: Mac,
}
