//! The rows of locks, waiters and results.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{DurationMs, Fence, HolderId, LeaseMs, Position, RequestId};
use crate::reply::{HeldView, Refusal};

/// A lock. If it has neither a holder nor waiters, there is no row.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LockRow {
    pub(crate) held: Option<Held>,
    /// The number of waiters that have a row.
    pub(crate) waiters: u32,
}

/// The current lease of a lock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) holder: HolderId,
    pub(crate) fence: Fence,
    pub(crate) ttl: DurationMs,
    pub(crate) expires: LeaseMs,
    /// When the index by lease time leads to this lock: never after `expires`. Renewals don't
    /// change it; the visit does.
    pub(crate) visit: LeaseMs,
    /// Id of the request that got the lock.
    pub(crate) request: RequestId,
    /// Position of the latest attempt of that request.
    pub(crate) asked: Position,
}

/// A caller that waits for a lock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Waiter {
    pub(crate) holder: HolderId,
    pub(crate) ttl: DurationMs,
    pub(crate) request: RequestId,
    /// Position of the latest attempt of its request.
    pub(crate) asked: Position,
    /// When its wait ends. Its entry in the index by lease time has the same instant.
    pub(crate) deadline: LeaseMs,
}

/// The published result of a single flight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Landed {
    pub(crate) fence: Fence,
    pub(crate) sealed: Bytes,
    /// Until when the result is available. Its entry in the index by lease time has the same
    /// instant.
    pub(crate) expires: LeaseMs,
}

impl Held {
    /// The state of the lease at `now`; `None` once it has ended.
    pub(crate) fn view(&self, now: LeaseMs) -> Option<HeldView> {
        (self.expires > now).then(|| HeldView {
            holder: self.holder.clone(),
            fence: self.fence,
            ttl: self.ttl,
            remaining: self.expires.since(now),
        })
    }

    /// The refusal for other callers.
    pub(crate) fn refusal(&self, now: LeaseMs) -> Refusal {
        Refusal::Held { holder: self.holder.clone(), remaining: self.expires.since(now) }
    }
}
