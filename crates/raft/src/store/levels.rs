//! The [`Level`] that this release knows, and the level in force as far as this node has applied.

use std::sync::atomic::{AtomicU32, Ordering};

use jeton_core::level::{Level, UnsupportedLevel};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The supported and the active feature level of this node.
pub(crate) struct Levels {
    /// The highest level that this release can read and apply.
    pub(crate) known: Level,
    in_force: AtomicU32,
    /// Notified when a member has reported which level it knows.
    pub(crate) reported: Notify,
    /// Set if this node had to stop because it doesn't know the level in force.
    unsupported: Mutex<Option<UnsupportedLevel>>,
}

impl Default for Levels {
    fn default() -> Self {
        Self::new(Level::KNOWN)
    }
}

impl Levels {
    /// Creates the state for a release that supports levels up to `known`.
    pub(crate) fn new(known: Level) -> Self {
        Self {
            known,
            in_force: AtomicU32::new(0),
            reported: Notify::new(),
            unsupported: Mutex::default(),
        }
    }

    /// The level in force, as far as this node has applied.
    pub(crate) fn in_force(&self) -> Level {
        Level(self.in_force.load(Ordering::Acquire))
    }

    /// Sets the level in force after an entry or a state was applied.
    pub(crate) fn set_in_force(&self, level: Level) {
        self.in_force.store(level.0, Ordering::Release);
    }

    /// Records why this node can't continue: consensus only reports that it stopped.
    pub(crate) fn record_unsupported(&self, unsupported: UnsupportedLevel) {
        *self.unsupported.lock() = Some(unsupported);
    }

    /// Returns the error if this node stopped because it doesn't support the level in force.
    pub(crate) fn unsupported(&self) -> Option<UnsupportedLevel> {
        *self.unsupported.lock()
    }
}
