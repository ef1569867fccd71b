//! Serves the tenants' revocation feeds to the watchers on this node. New entries are read and
//! decoded once for all watchers of a tenant, which sleep until there are new entries.
//!
//! While the node applies commands, it records which tenants get new entries. Once readers can see
//! those entries, it wakes the tenants' watchers. The first watcher that runs reads the entries
//! into a cache, where the other watchers find them.
//!
//! The cache holds only a feed's newest entries. A watcher that needs older entries reads them
//! directly from the state.
//!
//! A *feed* is a tenant's replicated list of revocations, ordered by the log position of their
//! commands. A watcher must keep its `Arc<Feed>` while it waits, because `Feeds` holds only weak
//! references.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use jeton_core::feed::{self, Change, FeedClock, WatchedEntry};
use jeton_core::ids::{Position, TenantId, UnixMs};
use jeton_core::reply::Event;
use jeton_core::tables::TablesError;
use jeton_raft::Node;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::metrics::WatchMetrics;

/// The maximum number of entries in a feed's shared cache. Older entries are read from the state.
const CACHE_ENTRIES_MAX: usize = 4_096;
/// The maximum number of feed entries that one read of the state returns. The node can't apply
/// commands during such a read.
const ROWS_PER_STEP: usize = 64;

/// All feeds that are watched on this node.
#[derive(Default)]
pub struct Feeds {
    feeds: Mutex<HashMap<TenantId, Weak<Feed>>>,
    /// The tenants whose revocation feeds get new entries from the commands being applied. Their
    /// watchers are woken once readers can see those entries.
    tenants_to_notify: Mutex<Vec<TenantId>>,
}

/// The feed of one tenant, shared by its watchers.
pub struct Feed {
    tenant: TenantId,
    /// Counts the notifications of new entries.
    wakes: watch::Sender<u64>,
    /// Counts the snapshots that the node has installed.
    snapshot_count: AtomicU64,
    recent_entries: Mutex<RecentEntriesCache>,
    metrics: Arc<WatchMetrics>,
}

/// A cache of a feed's newest entries, shared by all its watchers.
struct RecentEntriesCache {
    entries: VecDeque<Arc<WatchedEntry>>,
    /// The start of the cached range: `entries` holds every feed entry after this position, up to
    /// `read_to`.
    from: Position,
    read_to: Position,
    /// The cluster's clock at the last read.
    clock: FeedClock,
    /// The value of `Feed::wakes` when the cache was last refreshed.
    last_wake: u64,
    /// The value of `Feed::snapshot_count` before the cache was last refreshed.
    snapshot_count: u64,
}

impl RecentEntriesCache {
    /// Restarts the cache at the position of `read` if the node has installed a snapshot, which
    /// may lack entries that the cache never received. Watchers then read from the state, which
    /// checks their cursors against the retention. Returns whether the cache was restarted.
    fn restart_after_snapshot(&mut self, snapshot_count: u64, read: &FeedRead) -> bool {
        if snapshot_count == self.snapshot_count {
            return false;
        }
        self.entries.clear();
        self.read_to = self.read_to.max(read.position);
        self.from = self.read_to;
        self.clock = read.clock;
        true
    }

    /// Returns the next cached entries after the position `after`, which must not precede `from`.
    fn read_after(&self, after: Position) -> FeedReadOutcome {
        let start = self.entries.partition_point(|watched| watched.entry.position <= after);
        let entries: Vec<_> = self.entries.range(start..).take(ROWS_PER_STEP).cloned().collect();
        if entries.is_empty() {
            return FeedReadOutcome::CaughtUp(self.read_to.max(after), self.clock);
        }
        FeedReadOutcome::Entries(entries)
    }
}

/// The result of one read of a feed from the state.
struct FeedRead {
    entries: Vec<WatchedEntry>,
    /// This node's applied position at the read.
    position: Position,
    clock: FeedClock,
}

/// The result of reading a feed from a watcher's cursor.
pub enum FeedReadOutcome {
    /// The next entries, in order.
    Entries(Vec<Arc<WatchedEntry>>),
    /// There are no more entries up to this applied position. Includes the clock at that position.
    CaughtUp(Position, FeedClock),
    /// The entries after the watcher's position are no longer available.
    Compacted,
}

impl Feeds {
    /// Returns the tenant's feed, creating it for the first watcher.
    pub(crate) fn get_or_create(
        &self,
        node: &Node,
        tenant: &TenantId,
        metrics: &Arc<WatchMetrics>,
    ) -> Result<Arc<Feed>, TablesError> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(tenant).and_then(Weak::upgrade) {
            return Ok(feed);
        }

        feeds.retain(|_, feed| feed.strong_count() > 0);
        let (from, clock) =
            node.view(|tables, meta| Ok((meta.position, FeedClock::load(tables, meta)?)))?;
        let recent_entries = RecentEntriesCache {
            entries: VecDeque::new(),
            from,
            read_to: from,
            clock,
            last_wake: 0,
            snapshot_count: 0,
        };

        let tenant = tenant.clone();
        let wakes = watch::Sender::new(0);
        let metrics = Arc::clone(metrics);
        let feed = Arc::new(Feed {
            tenant,
            wakes,
            snapshot_count: AtomicU64::new(0),
            recent_entries: Mutex::new(recent_entries),
            metrics,
        });
        feeds.insert(feed.tenant.clone(), Arc::downgrade(&feed));
        Ok(feed)
    }

    /// If `event` adds an entry to its tenant's revocation feed, remembers the tenant so that
    /// `wake_touched` later wakes its watchers. Waking them now would be too early, because readers
    /// can't see the entry yet.
    pub(crate) fn mark_tenant_changed(&self, event: &Event) {
        if Change::is_in(event.family, &event.kind) {
            let mut tenants_to_notify = self.tenants_to_notify.lock();
            if !tenants_to_notify.contains(&event.tenant) {
                tenants_to_notify.push(event.tenant.clone());
            }
        }
    }

    /// Wakes the watchers of the tenants that [`Self::mark_tenant_changed`] has recorded. Call this
    /// once readers can see the new feed entries.
    pub(crate) fn wake_touched(&self) {
        let tenants_to_notify = std::mem::take(&mut *self.tenants_to_notify.lock());
        tenants_to_notify.iter().for_each(|tenant| self.wake(tenant));
    }

    /// Wakes all watchers after a snapshot was installed, which may have added entries to any feed.
    pub(crate) fn wake_all(&self) {
        let feeds: Vec<Arc<Feed>> = self.feeds.lock().values().filter_map(Weak::upgrade).collect();
        for feed in feeds {
            feed.snapshot_count.fetch_add(1, Ordering::SeqCst);
            feed.wakes.send_modify(|wakes| *wakes += 1);
        }
    }

    fn wake(&self, tenant: &TenantId) {
        if let Some(feed) = self.feeds.lock().get(tenant).and_then(Weak::upgrade) {
            feed.wakes.send_modify(|wakes| *wakes += 1);
        }
    }
}

impl Feed {
    /// Returns a receiver of notifications about new entries.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.wakes.subscribe()
    }

    /// Returns the feed entries after the position `after`, or the reason why there are none.
    /// `cursor_time` is the cluster's time at `after`. First refreshes the shared cache if the feed
    /// has new entries, or if the cache doesn't reach `min_position` yet.
    pub fn next(
        &self,
        node: &Node,
        after: Position,
        cursor_time: UnixMs,
        min_position: Position,
    ) -> Result<FeedReadOutcome, TablesError> {
        let mut recent_entries = self.recent_entries.lock();
        let wake_count = *self.wakes.borrow();
        if recent_entries.last_wake < wake_count || recent_entries.read_to < min_position {
            self.refresh(node, &mut recent_entries)?;
            recent_entries.last_wake = wake_count;
        }

        if recent_entries.clock.was_set_back_after(after, cursor_time) {
            return Ok(FeedReadOutcome::Compacted);
        }

        if after >= recent_entries.from {
            return Ok(recent_entries.read_after(after));
        }

        drop(recent_entries);
        self.read_uncached(node, after, cursor_time)
    }

    /// Reads the next entries after the position `after` from the state. Also returns this node's
    /// applied position, and the feed's clock.
    fn read_rows(&self, node: &Node, after: Position) -> Result<FeedRead, TablesError> {
        self.metrics.count_read();
        node.view(|tables, meta| {
            let entries = feed::watched_entries(tables, &self.tenant, after, ROWS_PER_STEP)?;
            Ok(FeedRead { entries, position: meta.position, clock: FeedClock::load(tables, meta)? })
        })
    }

    /// Reads feed entries directly from the state, for a watcher that needs older entries than the
    /// shared cache holds.
    fn read_uncached(
        &self,
        node: &Node,
        after: Position,
        cursor_time: UnixMs,
    ) -> Result<FeedReadOutcome, TablesError> {
        let FeedRead { entries, position, clock } = self.read_rows(node, after)?;

        // Check whether entries that the watcher needs have already been removed from the feed.
        // This check must follow the read, or entries could be removed unnoticed between the two.
        if !clock.reaches_back_to(after, cursor_time) {
            return Ok(FeedReadOutcome::Compacted);
        }

        if entries.is_empty() {
            return Ok(FeedReadOutcome::CaughtUp(position.max(after), clock));
        }
        Ok(FeedReadOutcome::Entries(entries.into_iter().map(Arc::new).collect()))
    }

    /// Appends all new entries to the cache, and evicts the oldest ones beyond `CACHE_ENTRIES_MAX`.
    fn refresh(&self, node: &Node, cache: &mut RecentEntriesCache) -> Result<(), TablesError> {
        loop {
            let last_read_position = cache.read_to;
            let count_before_read = self.snapshot_count.load(Ordering::SeqCst);
            let read = self.read_rows(node, last_read_position)?;
            if cache.restart_after_snapshot(self.snapshot_count.load(Ordering::SeqCst), &read) {
                // A snapshot that arrived during the read must restart the cache once more.
                cache.snapshot_count = count_before_read;
                return Ok(());
            }

            let FeedRead { entries, position, clock } = read;
            let has_more = entries.len() == ROWS_PER_STEP;

            cache.read_to = match entries.last() {
                Some(last) if has_more => last.entry.position,
                _ => position.max(last_read_position),
            };
            cache.clock = clock;
            cache.entries.extend(entries.into_iter().map(Arc::new));

            while cache.entries.len() > CACHE_ENTRIES_MAX {
                if let Some(oldest) = cache.entries.pop_front() {
                    cache.from = oldest.entry.position;
                }
            }

            if !has_more {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feed_cache_is_reset_only_after_the_node_installs_a_snapshot() {
        let tables = jeton_core::tables::MemTables::new();
        let clock_at = |clock: UnixMs| {
            let meta = jeton_core::machine::StateMeta { clock, ..Default::default() };
            FeedClock::load(&tables, &meta).expect("readable tables")
        };
        let cursor = Position(1);
        let mut cache = RecentEntriesCache {
            entries: VecDeque::new(),
            from: cursor,
            read_to: cursor,
            clock: clock_at(UnixMs(0)),
            last_wake: 0,
            snapshot_count: 0,
        };
        let clock = clock_at(UnixMs(48 * 3_600_000));
        let read = FeedRead { entries: Vec::new(), position: Position(9), clock };

        assert!(!cache.restart_after_snapshot(0, &read));
        assert_eq!(cache.from, cursor);

        assert!(cache.restart_after_snapshot(1, &read));
        assert_eq!(cache.from, read.position);
        assert!(!cache.clock.reaches_back_to(cursor, UnixMs(0)));
    }
}
