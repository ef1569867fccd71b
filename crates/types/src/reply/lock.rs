//! Replies about leases, and notices for callers that wait for locks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{DurationMs, Fence, HolderId, LockName, Position, TenantId};
use crate::reply::Reply;

/// A lock was granted. Its fence is larger than that of any earlier grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// Position of the grant.
    pub fence: Fence,
    /// How long the lease lasts, in lease time, from the grant on.
    pub ttl: DurationMs,
    /// Whether the caller waited for the lock. Then it does not know how much of the lease is left.
    pub waited: bool,
}

/// The state of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockView {
    /// The current holder; `None` if the lock is free.
    pub held: Option<HeldView>,
    /// The number of waiters, including those whose wait has just ended.
    pub waiters: u32,
}

/// The state of a held lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldView {
    /// The holder of the lock.
    pub holder: HolderId,
    /// The fence of its lease.
    pub fence: Fence,
    /// How long the lease lasts after a renewal.
    pub ttl: DurationMs,
    /// Lease time until the lease ends without a renewal, as of the last entry.
    pub remaining: DurationMs,
}

/// The state of a single flight, for a caller that waits for its result.
#[derive(Clone, PartialEq, Eq)]
pub enum Flight {
    /// The result is available.
    Landed {
        /// The fence of the lease under which it was computed.
        fence: Fence,
        /// The result, as the winner sealed it.
        sealed: Bytes,
    },
    /// Another caller is still computing the result.
    Flying(HeldView),
    /// No caller is computing the result. To get one, acquire the lock and compute it.
    Grounded,
}

impl std::fmt::Debug for Flight {
    /// Omits the result.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Landed { fence, .. } => f.debug_tuple("Landed").field(fence).finish(),
            Self::Flying(held) => f.debug_tuple("Flying").field(held).finish(),
            Self::Grounded => f.write_str("Grounded"),
        }
    }
}

/// A change for callers that wait. Every node that applies an entry raises its notices, because the
/// caller may wait on any node.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaseNotice {
    /// A wait is over.
    Settled {
        /// Identifies the waiter by the position of its [`crate::reply::Done::Queued`] reply.
        place: Position,
        /// The reply to the waiting caller.
        reply: Reply,
    },
    /// A lock became free, has a new holder, or got a published result.
    Changed {
        /// The lock's tenant.
        tenant: TenantId,
        /// The lock's name.
        lock: LockName,
    },
}
