//! Maintains this node's counts of active logins in the background.
//!
//! A background thread evaluates the rows that were written since its last scan
//! ([`jeton_core::read::login_counter`]), and then updates the counts. Applying a command only
//! records the keys of the written rows. After the node has started or received a snapshot, the
//! thread first evaluates all rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::{Budget, Work};
use jeton_core::ids::{Position, RecordKind, TenantId, UnixMs};
use jeton_core::read::login_counter::{LoginCounter, OwnerlessLogins};
use jeton_core::reply::ActiveLogins;
use jeton_core::tables::{MeteredTables, TablesError};
use jeton_raft::{Consistency, Node};
use jeton_storage::background;
use parking_lot::RwLock;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The minimum interval between two updates of the numbers of active logins.
const COUNT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The number of rows that login counting reads from the state at a time.
const PAGE_ROWS: usize = 16;
/// The delay after each `count_step`, as a multiple of that step's duration.
const STEP_DELAY_FACTOR: u32 = 4;
/// The maximum interval between two updates of the numbers of active logins.
const COUNT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// The interval between two counts of active logins, as a multiple of the time that the last
/// counting step took. The interval is clamped between `COUNT_INTERVAL_MIN` and
/// `COUNT_INTERVAL_MAX`.
const COUNT_INTERVAL_FACTOR: u32 = 50;
/// The age at which the login counts are stale, and counting speeds up. The delay after each
/// counting step is then only as long as the step took.
const STALENESS_THRESHOLD: Duration = Duration::from_secs(3);
/// The number of changed, uncounted rows above which login counting runs at normal thread priority
/// and without delays. The backlog must stay small, because the key of each such row is held in
/// memory.
const BACKLOG_MAX: usize = 50_000;

/// The active logins of each tenant.
pub(crate) type ActiveLoginsByTenant = BTreeMap<TenantId, ActiveLogins>;

/// This node's latest counts, or `None` until the first full scan has finished.
#[derive(Default)]
pub struct LoginCounts(RwLock<Option<CountResult>>);

/// The result of one count.
struct CountResult {
    active: Arc<ActiveLoginsByTenant>,
    ownerless: OwnerlessLogins,
}

impl LoginCounts {
    pub fn newest(&self) -> Option<Arc<ActiveLoginsByTenant>> {
        self.0.read().as_ref().map(|counts| Arc::clone(&counts.active))
    }

    /// Returns the numbers of a tenant's logins without an owner by kind, the largest first.
    pub fn ownerless(&self, tenant: &TenantId) -> Vec<(RecordKind, u64)> {
        let counts = self.0.read();
        counts.as_ref().and_then(|counts| counts.ownerless.get(tenant).cloned()).unwrap_or_default()
    }

    /// Returns the counts of one tenant.
    pub fn for_tenant(&self, tenant: &TenantId) -> Option<ActiveLogins> {
        self.newest()?.get(tenant).cloned()
    }

    /// Updates the counts periodically until the future is dropped.
    pub async fn run(node: Node, login_counts: Arc<Self>) {
        let mut counter: Option<LoginCounter> = None;
        let mut counted_at = None::<Instant>;
        let mut interval = COUNT_INTERVAL_MIN;
        loop {
            sleep(interval).await;

            // Get a read point, only to learn the current time. Every node has already reached
            // log position 0, so this contacts no other node.
            let deadline = Instant::now() + COUNT_INTERVAL_MIN;
            let read_point = node.read_point(Consistency::AtLeast(Position(0)), deadline).await;
            let Ok(read_point) = read_point else { continue };

            match count_until_done(&mut counter, &node, read_point.now, counted_at).await {
                Ok((counts, last_step_duration)) => {
                    *login_counts.0.write() = Some(counts);
                    counted_at = Some(Instant::now());
                    interval = (last_step_duration * COUNT_INTERVAL_FACTOR)
                        .clamp(COUNT_INTERVAL_MIN, COUNT_INTERVAL_MAX);
                }
                Err(error) => {
                    tracing::debug!(%error, "active logins can't be counted");
                    counter = None;
                }
            }
        }
    }
}

/// Runs counting steps until all written rows are evaluated. Returns the counts, and the duration
/// of the last step. `counted_at` is when the previous count finished.
async fn count_until_done(
    counter: &mut Option<LoginCounter>,
    node: &Node,
    now: UnixMs,
    counted_at: Option<Instant>,
) -> Result<(CountResult, Duration), TablesError> {
    loop {
        let step_start = Instant::now();
        let is_backlogged = counter.as_ref().is_some_and(|counter| counter.backlog() > BACKLOG_MAX);
        if let Some(counts) = count_step_in_background(counter, node, now, is_backlogged).await? {
            return Ok((counts, step_start.elapsed()));
        }

        // Pause between steps, to leave time for applying commands.
        if !is_backlogged {
            let is_stale = counted_at.is_none_or(|at| at.elapsed() > STALENESS_THRESHOLD);
            let delay_factor = if is_stale { 1 } else { STEP_DELAY_FACTOR };
            sleep(step_start.elapsed() * delay_factor).await;
        }
    }
}

/// Runs [`count_step`] on a background thread. If the thread fails, `counter` is left empty, so the
/// next step starts a scan of all rows.
async fn count_step_in_background(
    counter: &mut Option<LoginCounter>,
    node: &Node,
    now: UnixMs,
    is_backlogged: bool,
) -> Result<Option<CountResult>, TablesError> {
    let (sender, receiver) = oneshot::channel();
    let node = node.clone();
    let mut thread_counter = counter.take();
    let start_result = background::start("jeton-logins", move || {
        if !is_backlogged {
            background::lower_priority();
        }
        let counts = count_step(&mut thread_counter, &node, now);
        // The receiver is gone if the server is stopping.
        let _ = sender.send((thread_counter, counts));
    });
    if start_result.is_err() {
        return Ok(None);
    }

    let Ok((returned_counter, counts)) = receiver.await else { return Ok(None) };
    *counter = returned_counter;
    counts
}

/// Counts logins in as many rows as one step's work budget allows. Returns the totals if all rows
/// are counted, and `None` if more steps are needed.
fn count_step(
    counter: &mut Option<LoginCounter>,
    node: &Node,
    now: UnixMs,
) -> Result<Option<CountResult>, TablesError> {
    let budget = Budget::new(Work::STEP);
    while !budget.is_spent() {
        budget.spend(Work::ORDINARY);
        // `caught_up_position` is the state's log position if the counter has evaluated every
        // write.
        let caught_up_position = node.view(|rows, meta| {
            let keys = rows.touched(LoginCounter::write_hint);
            // Commands must not wait for this thread: it has a low priority, and may have to grow
            // or drop a table of all logins.
            rows.unlock();

            // If the list of changed rows is incomplete, discard the counter, and count all rows
            // again.
            if !keys.complete {
                *counter = None;
            }

            let current_counter = match counter {
                Some(current) => current,
                None => {
                    let mut new_counter = LoginCounter::default();
                    new_counter.restart(rows)?;
                    counter.insert(new_counter)
                }
            };

            keys.iter().for_each(|(key, hint)| current_counter.record_write(key, hint));
            let has_caught_up =
                current_counter.catch_up(&MeteredTables::new(rows, &budget), now, PAGE_ROWS)?;
            Ok(has_caught_up.then_some(meta.position))
        })?;

        let Some(current_counter) = counter else { continue };
        if let Some(position) = caught_up_position {
            let active = Arc::new(current_counter.count(now, position));
            let ownerless = current_counter.count_ownerless(now);
            return Ok(Some(CountResult { active, ownerless }));
        }
    }
    Ok(None)
}
