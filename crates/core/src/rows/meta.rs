//! The counters of the state, which are stored next to its rows.

use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::ids::{LeaseMs, Position, UnixMs};
use crate::reply::StateDigest;
use crate::tables::digest::bytes_digest;

/// All parts of the state that are not rows. Small; the store saves them together with the rows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// Added to log indexes in positions. 0 until a restore sets it above everything ever issued.
    pub base: u64,
    /// The largest timestamp so far, unless the clock was set back since.
    pub clock: UnixMs,
    /// Lease time: milliseconds on the leaders' monotonic clocks since the cluster was created.
    pub lease_clock: LeaseMs,
    /// Wrapping sum of [`crate::tables::digest::row_digest`] over all rows.
    pub rows: u128,
    /// Position of the last command applied.
    pub position: Position,
}

impl Meta {
    /// Returns the digest of the whole state: all rows and these counters.
    #[must_use]
    pub fn digest(&self) -> StateDigest {
        StateDigest(bytes_digest(&encode(self)))
    }
}
