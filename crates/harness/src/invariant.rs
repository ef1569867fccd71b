//! Names the invariants that the workloads and the simulation check.
//!
//! A check fails with a [`Violation`] only if it has evidence against its invariant. Any other
//! error, such as a call that timed out, fails the test too, but proves nothing about an invariant.

use std::fmt;

/// A promise of the cluster that a test can refute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    /// Calls on a token family are linearizable, so a token has one successor.
    Families,
    /// A lock has one holder until its release or expiry, and each holder gets a higher fence.
    Locks,
    /// Calls on a record are linearizable, and a retried call takes effect once.
    Records,
    /// Calls on a session are linearizable.
    Sessions,
    /// A user's logout ends exactly the logins that precede it.
    Logouts,
    /// Every watcher receives each revocation once, in one order.
    Watches,
    /// Commands on a Redis key are linearizable.
    RedisKeys,
    /// A Redis subscriber receives each message once, in order.
    RedisMessages,
    /// A listing returns exactly the records that have its index key.
    Listings,
    /// Records and keys expire on time.
    Expiry,
    /// A spent token that is presented after its grace revokes its family.
    ReuseDetection,
    /// A request that arrives late neither gets a token nor ends a login.
    LateRequests,
    /// The cluster's own failure never makes an honest retry count as reuse.
    HonestRetries,
    /// After a step of the hosts' clocks, revoked tokens stay revoked, and fresh ones are accepted.
    ClockSteps,
    /// An acknowledged write survives power cuts.
    Durability,
    /// A read sees every write that was acknowledged before it began.
    FreshReads,
    /// Once a revocation has returned, no node reports the login as active.
    LocalChecks,
    /// At equal positions, all replicas have equal states.
    Replicas,
    /// A node's vote survives a restart.
    Votes,
    /// A node that has lost acknowledged entries neither serves nor votes.
    OldCopies,
    /// A node whose log has lost its end elects no leader that lacks what the node has applied.
    LostTails,
    /// A node with an intact disk keeps running, however often it has crashed.
    IntactNodes,
    /// If a majority has working disks and links, writes succeed in time.
    Availability,
    /// Across regions, a call takes one round trip.
    Latency,
    /// A leader that a rival has deposed is replaced without an election timeout.
    Reelection,
    /// A working leader keeps the leadership, and no critical problem is reported without a cause.
    Stability,
    /// No automatic hand-over leaves fewer nodes serving, or returns soon to a broken node.
    HandOvers,
    /// If `jeton cluster check` says OK, any one node can be stopped.
    HonestCheck,
    /// A node that is new, behind or damaged catches up.
    CatchUp,
}

/// Evidence against an invariant. Only the evidence is displayed.
#[derive(Debug)]
pub struct Violation {
    pub invariant: Invariant,
    pub evidence: String,
}

impl Invariant {
    /// Returns a violation of this invariant, for use as an error or as an error's context.
    pub fn violation(self, evidence: impl fmt::Display) -> Violation {
        Violation { invariant: self, evidence: evidence.to_string() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.evidence)
    }
}

impl std::error::Error for Violation {}

/// Like `anyhow::bail!`, but fails with a [`Violation`] of the named [`Invariant`].
#[macro_export]
macro_rules! violate {
    ($invariant:ident, $($evidence:tt)+) => {{
        let invariant = $crate::invariant::Invariant::$invariant;
        return Err(invariant.violation(format!($($evidence)+)).into());
    }};
}

/// Like `anyhow::ensure!`, but fails with a [`Violation`] of the named [`Invariant`].
#[macro_export]
macro_rules! uphold {
    ($invariant:ident, $condition:expr, $($evidence:tt)+) => {{
        let holds: bool = $condition;
        if !holds {
            $crate::violate!($invariant, $($evidence)+);
        }
    }};
}
