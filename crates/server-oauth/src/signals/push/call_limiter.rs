//! Limits the concurrent HTTP requests (calls) with which the leader pushes events to receivers.
//!
//! A call holds one permit of its host and one global permit. If it is slow, it exchanges both for
//! a permit to continue in the background.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use axum::http::Uri;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum concurrent calls to healthy receivers.
const HEALTHY_CALLS_MAX: usize = 64;
/// The maximum number of concurrent calls to receivers that did not accept their last event. They
/// have a separate limit, because calls to them may hang.
const FAILING_CALLS_MAX: usize = 16;
/// Maximum concurrent calls per host to healthy receivers.
const HEALTHY_CALLS_PER_HOST_MAX: usize = 8;
/// Maximum concurrent calls per host to failing receivers. Healthy receivers never wait for these
/// calls.
const FAILING_CALLS_PER_HOST_MAX: usize = 4;
/// Maximum slow calls in the background, for all receivers together. At the limit, a slow call
/// blocks its receiver's next event.
const SLOW_CALLS_MAX: usize = 64;

/// Limits concurrent calls, in total and per host.
pub(super) struct CallLimiter {
    pub(super) global_permits: CallPermits,
    pub(super) slow_call_permits: Arc<Semaphore>,
    permits_by_host: Mutex<HashMap<String, Weak<CallPermits>>>,
}

/// Separate permit pools, so that failing receivers can't starve healthy ones.
pub(super) struct CallPermits {
    healthy_receiver_permits: Semaphore,
    failing_receiver_permits: Semaphore,
}

impl CallPermits {
    fn new(healthy: usize, failing: usize) -> Self {
        Self {
            healthy_receiver_permits: Semaphore::new(healthy),
            failing_receiver_permits: Semaphore::new(failing),
        }
    }

    /// Waits for a permit. The semaphores are never closed, so the result is always `Some`.
    pub(super) async fn acquire(&self, is_failing: bool) -> Option<SemaphorePermit<'_>> {
        let pool = if is_failing {
            &self.failing_receiver_permits
        } else {
            &self.healthy_receiver_permits
        };
        pool.acquire().await.ok()
    }
}

impl CallLimiter {
    pub(super) fn new() -> Self {
        let global_permits = CallPermits::new(HEALTHY_CALLS_MAX, FAILING_CALLS_MAX);
        Self {
            global_permits,
            slow_call_permits: Arc::new(Semaphore::new(SLOW_CALLS_MAX)),
            permits_by_host: Mutex::default(),
        }
    }

    /// Returns the permits of the URL's host. A host is remembered only while it has calls.
    pub(super) fn host_permits(&self, url: &str) -> Arc<CallPermits> {
        let url: Option<Uri> = url.parse().ok();
        let host = url.as_ref().and_then(Uri::host).unwrap_or_default();
        let mut hosts = self.permits_by_host.lock();
        if let Some(permits) = hosts.get(host).and_then(Weak::upgrade) {
            return permits;
        }

        hosts.retain(|_, permits| permits.strong_count() > 0);
        let permits =
            Arc::new(CallPermits::new(HEALTHY_CALLS_PER_HOST_MAX, FAILING_CALLS_PER_HOST_MAX));
        hosts.insert(host.to_owned(), Arc::downgrade(&permits));
        permits
    }
}
