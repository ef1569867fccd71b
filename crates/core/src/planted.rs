//! Fault injection: bugs that tests plant on purpose, to verify that their checks detect them.
//!
//! Only the simulation plants faults, in a debug build or with the feature `planted-faults`. In a
//! release build the compiler removes the faulty code.

use std::sync::atomic::{AtomicU8, Ordering};

/// Declares the faults, and their list.
macro_rules! faults {
    ($( $(#[doc = $doc:literal])+ $name:ident, )*) => {
        /// A deliberate bug that a test can enable. Each variant describes the faulty behaviour.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Fault { $( $(#[doc = $doc])+ $name, )* }

        impl Fault {
            /// All faults.
            pub const ALL: &[Self] = &[$( Self::$name, )*];
        }
    };
}

faults! {
    /// The write-ahead log reports entries as durable without an fsync.
    LostSync,
    /// The log reports entries as durable before they are written.
    EarlyConfirmation,
    /// A vote is kept in memory only.
    ForgottenVote,
    /// Reads trust the node's own state, without a quorum.
    UnconfirmedRead,
    /// Leases expire by the leader's wall clock instead of its monotonic clock.
    WallTimeLease,
    /// The leader applies entries with a different timestamp than its followers.
    DivergentReplica,
    /// Fast failover happens only if the leader's port is closed.
    LateElection,
    /// Each rotation extends the grace of all earlier tokens.
    SlidingGrace,
    /// A token that is presented again gets another successor.
    SecondSuccessor,
    /// A cutoff fails to revoke logins that were created shortly before it.
    LenientCutoff,
    /// Replies are not cached, so a retried request is executed again.
    ForgottenReply,
    /// A record is replaced whatever its version is.
    BlindPut,
    /// A consumed record can be consumed again.
    ReusableCode,
    /// Entries of an index stay when their record is gone.
    LeftIndexEntry,
    /// Locks that are granted soon after each other have the same fence.
    RepeatedFence,
    /// Watchers miss some revocations.
    MissedNotice,
    /// A family remembers the requests of its last four rotations only.
    ForgottenRotation,
    /// After a stall, a node ignores how long requests have waited in its socket buffers.
    UnnoticedStandstill,
    /// A stall doesn't count against the deadlines of writes.
    LateWrite,
    /// A follower treats its own vote and the leader's as a quorum, whatever the number of voters.
    UncountedVotes,
    /// A follower applies an entry early, based on the leader's commit promise, without waiting for
    /// its own fsync.
    UnsyncedPromise,
    /// Reads wait only for the leader's commit index, although followers may have applied later
    /// entries based on the leader's commit promises.
    IgnoredPromise,
    /// A leader that is deposed just after its election waits for the election timeout.
    IdleWinner,
    /// An invalidation waits for an unresponsive member without allowing for clock drift.
    ShortWait,
    /// A login that evicts another login doesn't count as an invalidation.
    UnlistedEnd,
    /// Invalidations don't wait for a member that was just removed but still serves local checks.
    ForgottenMember,
    /// Invalidations stop waiting as soon as local checks are turned off.
    ForgottenSetting,
    /// An outage uses up the grace of spent tokens instead of restarting it.
    UnnoticedOutage,
    /// An idle leader writes nothing, so that idle time counts as an outage.
    MissingPulse,
}

/// The number of the enabled fault, or `u8::MAX` if there is none.
static PLANTED_FAULT: AtomicU8 = AtomicU8::new(u8::MAX);

impl Fault {
    /// Whether this build supports fault injection.
    pub const CAN_BE_PLANTED: bool = cfg!(any(debug_assertions, feature = "planted-faults"));

    /// Whether this fault is currently injected.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        Self::CAN_BE_PLANTED && PLANTED_FAULT.load(Ordering::Relaxed) == self as u8
    }

    /// Plants this fault in the whole process, instead of any other. Has no effect unless
    /// [`Self::CAN_BE_PLANTED`].
    pub fn plant(self) {
        PLANTED_FAULT.store(self as u8, Ordering::Relaxed);
    }
}
