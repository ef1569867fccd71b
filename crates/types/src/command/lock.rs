//! Commands about leases: locks that expire.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use crate::command::Operation;
use crate::ids::{DurationMs, Fence, HolderId, LockName, Position, RequestId};

/// See [`Operation::Acquire`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquire {
    /// The lock to acquire.
    pub lock: LockName,
    /// The caller. A lock is not reentrant: its current holder must wait like any other caller.
    pub holder: HolderId,
    /// How long the lease lasts unless it is renewed.
    pub ttl: DurationMs,
    /// How long to wait for the lock, from the first attempt on; 0: don't wait.
    pub wait: DurationMs,
}

/// Identifies a lease by its lock, holder and fence.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseName {
    /// The name of the lock.
    pub lock: LockName,
    /// The holder that got the lease.
    pub holder: HolderId,
    /// The lease's fencing token, which increases with each new holder.
    pub fence: Fence,
}

/// See [`Operation::Renew`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    /// The leases of one caller: at most [`crate::limits::RENEW_LEASES_MAX`].
    pub leases: Vec<LeaseName>,
}

/// See [`Operation::Release`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The lease to end.
    pub lease: LeaseName,
}

/// See [`Operation::Publish`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Publish {
    /// The winner's lease.
    pub lease: LeaseName,
    /// The result, sealed for the waiters.
    pub sealed: Bytes,
    /// How long the result is available, in lease time.
    pub ttl: DurationMs,
    /// Whether to release the lock in the same step.
    pub release: bool,
}

/// See [`Operation::Withdraw`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdraw {
    /// The lock that was requested.
    pub lock: LockName,
    /// Request id of the [`Operation::Acquire`].
    pub acquire: RequestId,
    /// Withdraw only if the request was not repeated since this position. A node whose caller
    /// disconnected can't know whether the caller now uses another node. `None`: the caller itself
    /// no longer wants the lock.
    pub asked: Option<Position>,
}
