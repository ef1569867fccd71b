//! The keys that other regions have lately changed while a script ran here.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::QueueKey;

/// How long a key counts as contended. Afterwards its scripts run locally again, which is faster
/// without a conflict.
const CONTENTION_TTL: Duration = Duration::from_secs(30);
/// Keys that are remembered. Forgetting one costs a round trip.
const KEYS_MAX: usize = 1_024;

/// When each key was found contended.
#[derive(Default)]
pub(super) struct ContendedKeys(Mutex<HashMap<QueueKey, Instant>>);

impl ContendedKeys {
    pub(super) fn record(&self, key: &QueueKey) {
        let mut keys = self.0.lock();
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        keys.insert(key.clone(), Instant::now());
    }

    pub(super) fn has(&self, key: &QueueKey) -> bool {
        self.0.lock().get(key).is_some_and(|recorded_at| recorded_at.elapsed() < CONTENTION_TTL)
    }
}
