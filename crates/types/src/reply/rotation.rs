//! Replies about new tokens: after a creation, after a rotation, and for siblings.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{FamilyId, Generation, Kid, SecretDigest, UnixMs};

/// A new family.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FamilyCreated {
    /// Its first token, with generation 0, in the same form as after a rotation.
    pub first: Rotated,
    /// Families that its cap evicted to make room, oldest first.
    pub evicted: Vec<FamilyId>,
    /// Whether the tenant has more family rows than its soft quota.
    pub over_soft_quota: bool,
}

/// A new token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rotated {
    /// The token's family.
    pub family: FamilyId,
    /// The token's generation, now the highest of its family.
    pub generation: Generation,
    /// The key for the token's MAC; `None` for an opaque token.
    pub kid: Option<Kid>,
    /// When the family's absolute lifetime ends.
    pub expires_at: UnixMs,
    /// When it expires if it isn't rotated before.
    pub idle_expires_at: UnixMs,
}

/// The repeated reply to an earlier rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Replayed {
    /// The original reply.
    pub rotated: Rotated,
    /// Digest of the successor's secret, which the mac covers.
    pub successor: SecretDigest,
    /// The successor, sealed for the holder of the presented token.
    pub seal: Bytes,
    /// The origin of this presentation, compared with the family's device and address.
    #[serde(rename = "whence")] // the name in dumps of rows
    pub origin_match: OriginMatch,
}

/// The caller's successor, accepted as an alias of an earlier rotation's successor.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Adopted {
    /// The reply to the earlier rotation. The caller's own token has the same generation.
    pub rotated: Rotated,
    /// The origin of this presentation, compared with the family's device and address.
    #[serde(rename = "whence")] // the name in dumps of rows
    pub origin_match: OriginMatch,
}

/// Whether a presentation came from the family's device and address. `None` if either side is
/// unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OriginMatch {
    /// Whether the request came from the family's device.
    pub same_device: Option<bool>,
    /// Whether the request came from the address that was last seen.
    pub same_ip: Option<bool>,
}

impl OriginMatch {
    /// Returns whether the request is known to come from another device or address.
    #[must_use]
    pub fn is_mismatch(self) -> bool {
        self.same_device == Some(false) || self.same_ip == Some(false)
    }
}
