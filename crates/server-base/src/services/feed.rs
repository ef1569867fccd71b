//! The feeds that are watched on this node. Entries are read and decoded once for all watchers of a
//! tenant, and watchers sleep until there are new ones.
//!
//! ```text
//!  apply ─ event ─▶ touched ─ visible ─▶ wake ─▶ any watcher: refresh ─▶ tail (shared) ─▶ all
//! ```
//!
//! The shared tail is only a copy of rows: a watcher that is behind it reads the rows themselves.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

use jeton_core::feed::{self, Change, FeedClock, FeedEntry};
use jeton_core::ids::{Position, TenantId, UnixMs};
use jeton_core::reply::Event;
use jeton_core::tables::TablesError;
use jeton_raft::Node;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::metrics::WatchMetrics;

/// Entries that the watchers of a tenant share. Older ones are read from the rows.
const TAIL_ENTRIES_MAX: usize = 4_096;
/// Rows that one step reads. Applying commands waits meanwhile.
const ROWS_PER_STEP: usize = 64;

/// All feeds that are watched on this node.
#[derive(Default)]
pub struct Feeds {
    feeds: Mutex<HashMap<TenantId, Weak<Feed>>>,
    /// Tenants whose feed has new entries that readers can't see yet.
    touched: Mutex<Vec<TenantId>>,
}

/// The feed of one tenant, shared by its watchers.
pub struct Feed {
    tenant: TenantId,
    /// Counts the notifications of new entries.
    wakes: watch::Sender<u64>,
    tail: Mutex<Tail>,
    metrics: Arc<WatchMetrics>,
}

struct Tail {
    entries: VecDeque<Arc<FeedEntry>>,
    /// `entries` contains everything after this position, up to `read_to`.
    from: Position,
    read_to: Position,
    /// The cluster's clock at the last read.
    clock: FeedClock,
    /// The last notification after which the tail was refreshed.
    last_wake: u64,
}

type FeedRead = (Vec<FeedEntry>, Position, FeedClock);

/// The next step of a watcher.
pub enum FeedStep {
    /// The next entries, in order.
    Entries(Vec<Arc<FeedEntry>>),
    /// There are no more entries up to this applied position. Includes the clock at that position.
    CaughtUp(Position, FeedClock),
    /// The feed no longer reaches back to the watcher's position.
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
        let tail = Tail { entries: VecDeque::new(), from, read_to: from, clock, last_wake: 0 };
        let tenant = tenant.clone();
        let wakes = watch::Sender::new(0);
        let metrics = Arc::clone(metrics);
        let feed = Arc::new(Feed { tenant, wakes, tail: Mutex::new(tail), metrics });
        feeds.insert(feed.tenant.clone(), Arc::downgrade(&feed));
        Ok(feed)
    }

    /// Records an event that may add an entry to a feed. The entry is not visible yet.
    pub(crate) fn touch(&self, event: &Event) {
        if Change::is_in(event.family, &event.kind) {
            let mut touched = self.touched.lock();
            if !touched.contains(&event.tenant) {
                touched.push(event.tenant.clone());
            }
        }
    }

    /// Wakes the watchers of all touched feeds, whose new entries are now visible.
    pub(crate) fn wake_touched(&self) {
        let touched = std::mem::take(&mut *self.touched.lock());
        touched.iter().for_each(|tenant| self.wake(tenant));
    }

    /// Notifies all watchers: the state was replaced, so anything may have changed.
    pub(crate) fn wake_all(&self) {
        let tenants: Vec<TenantId> = self.feeds.lock().keys().cloned().collect();
        tenants.iter().for_each(|tenant| self.wake(tenant));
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

    /// Returns the next step for a watcher whose cursor is the position `after` at the time `at`.
    /// The result reflects at least `min_position`.
    pub fn next(
        &self,
        node: &Node,
        after: Position,
        at: UnixMs,
        min_position: Position,
    ) -> Result<FeedStep, TablesError> {
        let mut tail = self.tail.lock();
        let wake = *self.wakes.borrow();
        if tail.last_wake < wake || tail.read_to < min_position {
            self.refresh(node, &mut tail)?;
            tail.last_wake = wake;
        }
        if tail.clock.was_set_back_after(after, at) {
            return Ok(FeedStep::Compacted);
        }
        if after >= tail.from {
            let start = tail.entries.partition_point(|entry| entry.position <= after);
            let entries: Vec<_> =
                tail.entries.range(start..).take(ROWS_PER_STEP).cloned().collect();
            if !entries.is_empty() {
                return Ok(FeedStep::Entries(entries));
            }
            return Ok(FeedStep::CaughtUp(tail.read_to.max(after), tail.clock));
        }
        drop(tail);
        self.read_behind_tail(node, after, at)
    }

    /// Reads entries after a position, and how far this node has applied.
    fn read_rows(&self, node: &Node, after: Position) -> Result<FeedRead, TablesError> {
        self.metrics.count_read();
        node.view(|tables, meta| {
            let entries = feed::entries(tables, &self.tenant, after, ROWS_PER_STEP)?;
            Ok((entries, meta.position, FeedClock::load(tables, meta)?))
        })
    }

    /// Reads rows for a watcher that is behind the shared tail.
    fn read_behind_tail(
        &self,
        node: &Node,
        after: Position,
        at: UnixMs,
    ) -> Result<FeedStep, TablesError> {
        let (entries, position, clock) = self.read_rows(node, after)?;
        // Checked after the read, since entries may have been removed meanwhile.
        if !clock.reaches_back_to(after, at) {
            return Ok(FeedStep::Compacted);
        }
        if entries.is_empty() {
            return Ok(FeedStep::CaughtUp(position.max(after), clock));
        }
        Ok(FeedStep::Entries(entries.into_iter().map(Arc::new).collect()))
    }

    fn refresh(&self, node: &Node, tail: &mut Tail) -> Result<(), TablesError> {
        loop {
            let after = tail.read_to;
            let (entries, position, clock) = self.read_rows(node, after)?;
            let has_more = entries.len() == ROWS_PER_STEP;
            tail.read_to = match entries.last() {
                Some(last) if has_more => last.position,
                _ => position.max(after),
            };
            tail.clock = clock;
            tail.entries.extend(entries.into_iter().map(Arc::new));
            while tail.entries.len() > TAIL_ENTRIES_MAX {
                if let Some(oldest) = tail.entries.pop_front() {
                    tail.from = oldest.position;
                }
            }
            if !has_more {
                return Ok(());
            }
        }
    }
}
