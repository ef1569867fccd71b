//! Work: what a command or a read costs. It is counted, never timed, so all replicas agree on it.
//!
//! ```text
//!  rule ──► Metered ──► rows        every row that is read or written is paid from the budget
//!    └── is_spent? ──► stop, or refuse before anything has changed
//! ```
//!
//! A budget interrupts nothing by itself. Each loop over rows asks `ReadTables::is_spent`, and
//! knows what is right then: a sweep leaves the rest to its next step, a listing ends its page, a
//! creation is refused, and a revocation takes a cheaper way. [`Operation::budget`] lists what
//! bounds each operation.
//!
//! From [`Level::OF_BUDGETS`] on, the prices decide what apply does. So a price can only change
//! with a level, and what apply reads must never depend on a cache or on the kind of build: see
//! `unmetered`.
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
    /// The budget of one step of a sweep, a listing or a pipeline, which continues afterwards.
    pub const STEP: Self = Self(limits::STEP_WORK_MAX as u64);
    /// After this much work, a log entry leaves its remaining commands to a later one.
    pub const ENTRY: Self = Self(limits::ENTRY_WORK_MAX as u64);
    /// A command or read with more work is *costly*: nodes pace such work by tenant.
    pub const ORDINARY: Self = Self(limits::ORDINARY_WORK_MAX as u64);
    /// More work than this at once is *heavy*: its pace is slower. Steps stay below it.
    pub const HEAVY: Self = Self(2 * Self::STEP.0);
    /// More than any command can do.
    pub const UNLIMITED: Self = Self(u64::MAX);

    /// Finding, writing or removing rows, without their bytes.
    #[inline]
    #[must_use]
    pub const fn rows(count: usize) -> Self {
        Self(count as u64 * 1_024)
    }

    /// Reading, comparing or copying bytes.
    #[inline]
    #[must_use]
    pub const fn read(bytes: usize) -> Self {
        Self(bytes as u64)
    }

    /// Writing bytes. They also pass through digests, checkpoints and base files.
    #[inline]
    #[must_use]
    pub const fn written(bytes: usize) -> Self {
        Self(bytes as u64 * 16)
    }

    /// Looking at elements of a collection.
    #[inline]
    #[must_use]
    pub const fn visited(elements: usize) -> Self {
        Self(elements as u64 * 16)
    }

    /// Decoding, copying or sorting elements of a collection.
    #[inline]
    #[must_use]
    pub const fn built(elements: usize) -> Self {
        Self(elements as u64 * 256)
    }

    /// Steps of matching a pattern.
    #[inline]
    #[must_use]
    pub const fn pattern(steps: usize) -> Self {
        Self(steps as u64 * 32)
    }
}

impl Add for Work {
    type Output = Self;

    #[inline]
    fn add(self, more: Self) -> Self {
        Self(self.0.saturating_add(more.0))
    }
}

impl AddAssign for Work {
    #[inline]
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

impl Sub for Work {
    type Output = Self;

    /// Never less than no work.
    #[inline]
    fn sub(self, less: Self) -> Self {
        Self(self.0.saturating_sub(less.0))
    }
}

/// How much work may be done, and how much was done.
#[derive(Debug, Clone)]
pub struct Budget {
    max: Work,
    spent: Cell<Work>,
}

impl Budget {
    /// A budget of which nothing is spent.
    #[inline]
    #[must_use]
    pub fn new(max: Work) -> Self {
        Self { max, spent: Cell::default() }
    }

    /// Counts work.
    #[inline]
    pub fn spend(&self, work: Work) {
        self.spent.set(self.spent.get() + work);
    }

    /// Forgets the work that was counted since [`Budget::spent`] returned `spent`.
    #[inline]
    pub fn reset_to(&self, spent: Work) {
        self.spent.set(spent);
    }

    /// The work so far.
    #[inline]
    #[must_use]
    pub fn spent(&self) -> Work {
        self.spent.get()
    }

    /// The work that may still be done.
    #[inline]
    #[must_use]
    pub fn left(&self) -> Work {
        self.max - self.spent()
    }

    /// Whether there was more work than the budget allows.
    #[inline]
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.spent() > self.max
    }
}
