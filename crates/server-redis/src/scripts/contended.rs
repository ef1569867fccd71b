//! The keys that other regions have lately changed while a script ran here.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Turn;

/// How long a key counts as contended. Afterwards its scripts run locally again, which is faster
/// without a conflict.
const CONTENDED_FOR: Duration = Duration::from_secs(30);
/// Keys that are remembered. Forgetting one costs a round trip.
const KEYS_MAX: usize = 1_024;

/// When each key was found contended.
#[derive(Default)]
pub(super) struct ContendedKeys(Mutex<HashMap<Turn, Instant>>);

impl ContendedKeys {
    pub(super) fn note(&self, key: &Turn) {
        let mut keys = self.0.lock();
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        keys.insert(key.clone(), Instant::now());
    }

    pub(super) fn has(&self, key: &Turn) -> bool {
        self.0.lock().get(key).is_some_and(|at| at.elapsed() < CONTENDED_FOR)
    }
}
