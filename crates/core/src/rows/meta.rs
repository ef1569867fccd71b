//! The state machine's metadata: its clocks, its log position and the digest of its rows.

use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::ids::{LeaseMs, Position, UnixMs};
use crate::reply::StateDigest;
use crate::tables::digest::bytes_digest;

/// The counters and clocks of the state, which are not rows. The store saves them together with the
/// rows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "Meta")]
pub struct StateMeta {
    /// The offset that is added to a log index to compute a position. It is 0 until a restore
    /// raises it, so that new positions are higher than any that the original cluster issued.
    pub base: u64,
    /// The cluster's wall clock: the largest timestamp of any applied log entry, unless a clock
    /// correction has set it back since.
    pub clock: UnixMs,
    /// Lease time: milliseconds on the leaders' monotonic clocks since the cluster was created.
    pub lease_clock: LeaseMs,
    /// Wrapping sum of [`crate::tables::digest::row_digest`] over all rows.
    pub rows: u128,
    /// The log position of the last command applied.
    pub position: Position,
}

impl StateMeta {
    /// Returns the digest of the whole state: all rows and these counters.
    #[must_use]
    pub fn digest(&self) -> StateDigest {
        StateDigest(bytes_digest(&encode(self)))
    }
}
