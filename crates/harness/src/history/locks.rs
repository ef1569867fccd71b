//! The recorded history of locks: when callers held them, by the clock of this process, and the
//! writes to the record that each lock protects.

use jeton_core::ids::{Fence, LockName, Position};

use super::Call;

/// One period in which a caller held a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The lock that was held.
    pub lock: LockName,
    /// The fencing token that the cluster returned when it granted the lock.
    pub fence: Fence,
    /// The period in which the caller is known to have held the lock, or `None` if the caller lost
    /// its lease before it began its work.
    ///
    /// [`Call`] serves only as a time interval here.
    pub held: Option<Call>,
}

/// A write to the record that a lock guards. The store must accept it only while the lock is held
/// with this fence. Writes with an unknown outcome are not recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardedWrite {
    /// The lock that guards the record.
    pub lock: LockName,
    /// The fence that the caller sent with the write.
    pub fence: Fence,
    /// The start and end of the call.
    pub call: Call,
    /// The version that the write created, or `None` if it was refused.
    pub written: Option<GuardedVersion>,
}

/// The result of a successful write to a record that a lock protects: the record's new version, and
/// the write's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardedVersion {
    /// The record's version.
    pub version: u64,
    /// The log position of the write.
    pub position: Position,
}
