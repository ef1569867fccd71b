//! Tracks contended keys: keys that were recently changed from another region while a script ran on
//! this node. Scripts on these keys are relayed to the leader.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::QueueKey;

/// How long after a conflict on a Redis key its scripts are forwarded to the leader. Afterwards
/// they run on this node again, which is faster as long as there is no conflict.
const CONTENTION_TTL: Duration = Duration::from_secs(30);
/// Maximum number of tracked keys. Forgetting a key is harmless: it costs one more round trip to
/// detect the conflict again.
const KEYS_MAX: usize = 1_024;

/// The contended keys, each with the time of its last conflict.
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

    pub(super) fn contains(&self, key: &QueueKey) -> bool {
        self.0.lock().get(key).is_some_and(|recorded_at| recorded_at.elapsed() < CONTENTION_TTL)
    }
}
