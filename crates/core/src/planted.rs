//! Fault injection: bugs that tests plant on purpose, to verify that their checks detect them.
//!
//! Only the simulation plants faults, in a debug build or with the feature `planted-faults`. In a
//! release build the compiler removes the faulty code.

use std::sync::atomic::{AtomicU8, Ordering};

/// Declares the enum `PlantedFault`, and the list of its variants, `PlantedFault::ALL`.
macro_rules! faults {
    ($( $(#[doc = $doc:literal])+ $name:ident, )*) => {
        /// A deliberate bug that a test can enable. Each variant describes the faulty behaviour.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum PlantedFault { $( $(#[doc = $doc])+ $name, )* }

        impl PlantedFault {
            /// All faults.
            pub const ALL: &[Self] = &[$( Self::$name, )*];
        }
    };
}

faults! {
    /// Injected bug: the write-ahead log reports entries as durable without an fsync.
    LostSync,
    /// Injected bug: the log reports entries as durable before they are written.
    EarlyConfirmation,
    /// Injected bug: a node keeps its Raft vote only in memory.
    ForgottenVote,
    /// Injected bug: a node serves reads from its own state, without confirmation by a majority.
    UnconfirmedRead,
    /// Injected bug: leases expire by the leader's wall clock instead of its monotonic clock.
    WallTimeLease,
    /// Injected bug: the leader applies entries with a different timestamp than its followers.
    DivergentReplica,
    /// Injected bug: failover is slow, unless connections to the old leader are refused.
    LateElection,
    /// Injected bug: each rotation extends the grace period of all earlier tokens.
    SlidingGrace,
    /// Injected bug: a token that is presented again gets a second, different successor.
    SecondSuccessor,
    /// Injected bug: a bulk revocation (cutoff) fails to revoke logins that were created shortly
    /// before it.
    LenientCutoff,
    /// Injected bug: replies are not cached, so a retried request is executed again.
    ForgottenReply,
    /// Injected bug: a write replaces a record without checking the expected version.
    BlindPut,
    /// Injected bug: a consumed record can be consumed again.
    ReusableCode,
    /// Injected bug: a record's index entries remain after the record is removed.
    LeftIndexEntry,
    /// Injected bug: locks that are granted soon after each other have the same fencing token.
    RepeatedFence,
    /// Injected bug: watchers miss some revocations.
    MissedNotice,
    /// Injected bug: a family recognizes retries of only its last four rotations.
    ForgottenRotation,
    /// Injected bug: after a stall, a node ignores how long requests have waited in its socket
    /// buffers.
    UnnoticedStandstill,
    /// Injected bug: the time for which a node was stalled doesn't count against the deadlines of
    /// writes.
    LateWrite,
    /// Injected bug: a follower treats its own vote and the leader's as a majority, whatever the
    /// number of voters.
    UncountedVotes,
    /// Injected bug: when the leader allows a follower to apply an entry early, the follower
    /// doesn't wait for its own fsync of that entry.
    UnsyncedPromise,
    /// Injected bug: reads wait only for the leader's commit index, although the leader may have
    /// allowed followers to apply later entries early.
    IgnoredPromise,
    /// Injected bug: a node that loses its leadership just after being elected waits for the whole
    /// election timeout.
    IdleWinner,
    /// Injected bug: a revocation waits for an unresponsive member without allowing for clock
    /// drift.
    ShortWait,
    /// Injected bug: when a new login evicts another login, the reply doesn't wait until all nodes
    /// have seen the eviction.
    UnlistedEnd,
    /// Injected bug: replies to revocations don't wait for a member that was just removed, although
    /// that member still checks tokens against its local state.
    ForgottenMember,
    /// Injected bug: as soon as local token checks are turned off, replies to revocations stop
    /// waiting for the other nodes.
    ForgottenSetting,
    /// Injected bug: an outage uses up the grace period of spent tokens instead of restarting it.
    UnnoticedOutage,
    /// Injected bug: an idle leader writes no log entries, so that idle time counts as an outage.
    MissingPulse,
    /// Injected bug: a leader that can't commit or fsync its entries keeps the leadership.
    StuckLeader,
    /// Injected bug: a connection counts as broken while a large message is slowly arriving.
    ImpatientLink,
    /// Injected bug: round-trip times never expire, so the leadership may move to a node whose
    /// network link has since failed.
    StaleLinks,
    /// Injected bug: the leadership returns without backoff to a node that was unable to commit.
    HastyReturn,
    /// Injected bug: a follower that has lost acknowledged entries keeps running and voting.
    UnfencedRollback,
    /// Injected bug: a member that responds counts as healthy, although its log no longer advances.
    UnnoticedStall,
    /// Injected bug: a node takes part in elections although a member knows it as an old copy.
    OutdatedVote,
    /// Injected bug: a disk that is too slow for a timely election counts as healthy.
    UnnoticedSlowDisk,
    /// Injected bug: a distant follower sometimes waits for the leader's reply to a command that it
    /// has already applied.
    MissedShortcut,
    /// Injected bug: a node campaigns without a pause, however many elections have failed.
    EagerCandidate,
    /// Injected bug: a node remembers only its last thousand starts.
    ForgottenStarts,
    /// Injected bug: a node supports a candidate whose log lacks entries that the node has applied.
    ShortenedLog,
    /// Injected bug: a node doesn't report the rotations that it has failed to answer.
    UnreportedFailure,
    /// Injected bug: callers' times are compared only with the cluster's clock.
    IgnoredClockStep,
}

/// The number of the enabled fault, or `u8::MAX` if there is none.
static PLANTED_FAULT: AtomicU8 = AtomicU8::new(u8::MAX);

impl PlantedFault {
    /// Whether this build supports fault injection.
    pub const CAN_BE_PLANTED: bool = cfg!(any(debug_assertions, feature = "planted-faults"));

    /// Whether this fault is currently injected.
    #[inline]
    #[must_use]
    pub fn is_planted(self) -> bool {
        Self::CAN_BE_PLANTED && PLANTED_FAULT.load(Ordering::Relaxed) == self as u8
    }

    /// Enables this fault for the whole process, and disables any other fault. Has no effect unless
    /// [`Self::CAN_BE_PLANTED`] is true.
    pub fn plant(self) {
        PLANTED_FAULT.store(self as u8, Ordering::Relaxed);
    }
}
