//! Metrics of the watchers of revocations, and of their cost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::list;
use super::page::MetricsPage;
use crate::resources::accounts::{Account, Resource, UsageGuard};

/// Watchers of revocations, over gRPC and HTTP.
#[derive(Debug, Default)]
pub struct WatchMetrics {
    watcher_usage: Arc<Account>,
    disconnect_count: AtomicU64,
    read_count: AtomicU64,
}

impl WatchMetrics {
    /// Counts a watcher until the returned guard is dropped.
    pub fn open(&self) -> UsageGuard {
        self.watcher_usage.acquire(Resource::Watches, 1)
    }

    /// Counts a watcher that was disconnected because it was too slow.
    pub fn count_disconnect(&self) {
        self.disconnect_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts one read of the stored feed of revocations.
    pub(crate) fn count_read(&self) {
        self.read_count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn render(&self, page: &mut MetricsPage) {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        page.scalar(&list::WATCHERS, self.watcher_usage.usage(Resource::Watches));
        page.scalar(&list::WATCHERS_CUT_OFF, load(&self.disconnect_count));
        page.scalar(&list::FEED_READS, load(&self.read_count));
    }
}
