//! Metrics of the watchers of revocations, and of their cost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::list;
use super::page::Page;
use crate::resources::accounts::{Account, Holding, Resource};

/// Watchers of revocations, over gRPC and HTTP.
#[derive(Debug, Default)]
pub struct Watching {
    open: Arc<Account>,
    cut_off: AtomicU64,
    reads: AtomicU64,
}

impl Watching {
    /// Counts a watcher until the returned guard is dropped.
    pub fn open(&self) -> Holding {
        self.open.take(Resource::Watches, 1)
    }

    /// Counts a watcher that was disconnected because it was too slow.
    pub fn cut_off(&self) {
        self.cut_off.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a read of feed rows.
    pub(crate) fn read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn show(&self, page: &mut Page) {
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        page.one(&list::WATCHERS, self.open.taken(Resource::Watches));
        page.one(&list::WATCHERS_CUT_OFF, of(&self.cut_off));
        page.one(&list::FEED_READS, of(&self.reads));
    }
}
