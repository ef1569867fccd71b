//! Measures and limits the cost of a command or a read. The cost is computed from rows and bytes,
//! and never from elapsed time, so all replicas get the same result.
//!
//! The state machine accesses rows through the wrapper `MeteredTables`, which charges every row
//! that is read or written to a budget. The budget is exhausted once the charged work exceeds its
//! limit.
//!
//! An exhausted budget does not interrupt anything by itself. Each loop over rows must check
//! `ReadTables::is_spent` and react: a sweep leaves the remaining rows to its next step, a listing
//! returns a shorter page, a creation is refused, and a revocation takes a cheaper path.
//! [`Operation::budget`] lists the limit of each operation.
//!
//! From feature level [`Level::OF_BUDGETS`] on, these costs affect the result of a command, so they
//! must be identical on all replicas. A cost may therefore change only with a new feature level.
//! Reads that depend on a cache or on the build profile must not be charged: see `unmetered`.
//!
//! [`Operation::budget`]: crate::command::Operation::budget
//! [`Level::OF_BUDGETS`]: crate::level::Level::OF_BUDGETS

use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub};

use crate::limits;

/// An amount of work. Its unit is the work of reading one byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Work(pub u64);

impl Work {
    /// No work.
    pub const NONE: Self = Self(0);
    /// The budget of one command, or of one read.
    pub const COMMAND: Self = Self(limits::WORK_MAX as u64);
    /// The work budget for one step of a job that runs in several steps, such as a sweep, a listing
    /// or a pipeline of commands. Work beyond the budget is left to the next step.
    pub const STEP: Self = Self(limits::STEP_WORK_MAX as u64);
    /// The budget of one log entry. Once it runs out, the entry's remaining commands are deferred
    /// to a later entry.
    pub const ENTRY: Self = Self(limits::ENTRY_WORK_MAX as u64);
    /// The most work that a command or read can need without being rate-limited. Anything above
    /// this amount is called *costly*, and nodes rate-limit it per tenant.
    pub const ORDINARY: Self = Self(limits::ORDINARY_WORK_MAX as u64);
    /// A command or read that needs more work than this amount is called *heavy*. Nodes rate-limit
    /// it more strictly than one that merely exceeds [`Work::ORDINARY`]. A step with the budget
    /// [`Work::STEP`] is never heavy.
    pub const HEAVY: Self = Self(2 * Self::STEP.0);
    /// A budget that no command can exhaust.
    pub const UNLIMITED: Self = Self(u64::MAX);

    /// Returns the cost of finding, writing or removing `count` rows, excluding their bytes.
    #[inline]
    #[must_use]
    pub const fn rows(count: usize) -> Self {
        Self(count as u64 * 1_024)
    }

    /// Returns the cost of reading, comparing or copying `bytes`.
    #[inline]
    #[must_use]
    pub const fn read(bytes: usize) -> Self {
        Self(bytes as u64)
    }

    /// Returns the cost of writing `bytes`. It includes the later cost of hashing these bytes, and
    /// of copying them into checkpoints and base files.
    #[inline]
    #[must_use]
    pub const fn written(bytes: usize) -> Self {
        Self(bytes as u64 * 16)
    }

    /// Returns the cost of visiting elements of a collection.
    #[inline]
    #[must_use]
    pub const fn visited(elements: usize) -> Self {
        Self(elements as u64 * 16)
    }

    /// Returns the cost of decoding, copying or sorting elements of a collection.
    #[inline]
    #[must_use]
    pub const fn built(elements: usize) -> Self {
        Self(elements as u64 * 256)
    }

    /// Returns the cost of `steps` steps of pattern matching.
    #[inline]
    #[must_use]
    pub const fn pattern(steps: usize) -> Self {
        Self(steps as u64 * 32)
    }
}

impl Add for Work {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl AddAssign for Work {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Sub for Work {
    type Output = Self;

    /// Subtracts, saturating at zero.
    #[inline]
    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

/// A limit on work, and the work spent so far.
#[derive(Debug, Clone)]
pub struct Budget {
    max: Work,
    spent: Cell<Work>,
}

impl Budget {
    /// Creates an unspent budget of `max`.
    #[inline]
    #[must_use]
    pub fn new(max: Work) -> Self {
        Self { max, spent: Cell::default() }
    }

    /// Charges `work` to the budget.
    #[inline]
    pub fn spend(&self, work: Work) {
        self.spent.set(self.spent.get() + work);
    }

    /// Resets the spent work to `spent`, an earlier result of [`Budget::spent`]. This refunds all
    /// work that was charged since then.
    #[inline]
    pub fn reset_to(&self, spent: Work) {
        self.spent.set(spent);
    }

    /// Returns the work spent so far.
    #[inline]
    #[must_use]
    pub fn spent(&self) -> Work {
        self.spent.get()
    }

    /// Returns the remaining budget.
    #[inline]
    #[must_use]
    pub fn remaining(&self) -> Work {
        self.max - self.spent()
    }

    /// Returns whether the budget is exhausted: the work charged so far exceeds the limit.
    #[inline]
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.spent() > self.max
    }
}
