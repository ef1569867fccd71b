//! Measures the cost of reads, and throttles expensive reads per tenant. While a read scans rows,
//! it occupies a thread that serves all callers, and no command can be applied.
//!
//! Reads run in short steps. The cost of an expensive step is added to its tenant's [`WorkDebt`] on
//! this node, which drains over time. Until the debt has drained, further reads of the same kind by
//! the same caller are queued, and run one at a time. Other reads never wait. If only one tenant is
//! active, its expensive reads are slowed just enough to leave time for its other callers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::{Budget, Work};
use jeton_core::error::Error;
use jeton_core::ids::TenantId;
use jeton_core::machine::StateMeta;
use jeton_core::reply::Refusal;
use jeton_core::tables::{MeteredTables, TablesError};
use jeton_raft::{Node, RecentTenants, WorkDebt, timed_work};
use jeton_storage::state::StateView;
use jeton_wire::Failure;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::calls::failures;

/// Read access to the rows that counts each access against the work budget of the current read
/// step.
pub type MeteredRows<'a, 's> = MeteredTables<'a, &'a StateView<'s>>;

/// Throttles expensive reads while only one tenant is active. Each such read adds its duration
/// times this factor to the tenant's [`WorkDebt`]. With a factor of 2, these reads can occupy a
/// thread for half of the time.
const SOLE_TENANT_TIME_FACTOR: u32 = 2;

/// Tracks the cost of each tenant's recent reads, and throttles the callers that run expensive
/// reads.
#[derive(Default)]
pub struct ReadPacer(Mutex<PacerState>);

#[derive(Default)]
struct PacerState {
    recent_tenants: RecentTenants,
    /// The tenants that have recently run expensive reads.
    throttled_tenants: BTreeMap<TenantId, ThrottledTenant>,
}

/// Identifies reads that are throttled together: a caller's id, and the kind of operation.
type ReaderKey = (u64, &'static str);

/// The cost of a read step that was expensive enough to cause throttling.
struct CostlyRead {
    work: Work,
    duration: Duration,
    /// Whether tenants other than the reading tenant are sending commands to this node.
    has_other_writers: bool,
}

#[derive(Default)]
struct ThrottledTenant {
    debt: WorkDebt,
    /// The pairs of caller id and operation kind that have run expensive reads in this tenant. Only
    /// reads that match a pair are throttled.
    readers: BTreeSet<ReaderKey>,
    /// Makes the tenant's throttled reads run one at a time.
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl ThrottledTenant {
    /// Returns whether the tenant is still in debt, or has a throttled read that waits or runs.
    fn is_busy(&self, now: Instant) -> bool {
        // `paid_at` is the future time at which the debt will have drained, or `None` without debt.
        // Each read that waits or runs holds a reference to `queue`.
        self.debt.paid_at(now).is_some() || Arc::strong_count(&self.queue) > 1
    }
}

/// Runs one caller's reads of one kind in one tenant, and throttles them if they are expensive.
#[derive(Clone, Copy)]
pub struct PacedReads<'a> {
    pub pacer: &'a ReadPacer,
    pub node: &'a Node,
    pub tenant: &'a TenantId,
    /// The caller's id for fair scheduling.
    pub caller_id: u64,
    pub kind: &'static str,
}

/// Permission to run one step of a read. If the read is throttled, the tenant's next throttled read
/// waits until this permit is dropped.
pub(crate) type ReadPermit = Option<OwnedMutexGuard<()>>;

impl ReadPacer {
    /// Adds the cost of an expensive read step to the tenant's [`WorkDebt`]. Further reads with the
    /// same `reader` (caller id and operation kind) wait until that debt has drained.
    fn charge(&self, tenant: &TenantId, reader: ReaderKey, step: &CostlyRead) {
        let PacerState { recent_tenants, throttled_tenants: tenants } = &mut *self.0.lock();
        let now = Instant::now();
        tenants.retain(|id, state| id == tenant || state.is_busy(now));

        let state = tenants.entry(tenant.clone()).or_default();
        if !state.is_busy(now) {
            state.readers.clear();
        }

        if step.has_other_writers || recent_tenants.has_other_than(tenant, now) {
            state.debt.add(timed_work(step.work, step.duration), now)
        } else {
            state.debt.add_time(step.duration * SOLE_TENANT_TIME_FACTOR, now)
        }
        state.readers.insert(reader);
    }

    /// Records that the tenant is active, and returns its queue if `reader` must wait in it.
    fn queue_if_throttled(
        &self,
        tenant: &TenantId,
        reader: ReaderKey,
    ) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let mut state = self.0.lock();
        let now = Instant::now();
        state.recent_tenants.record(tenant, now);

        let throttled = state.throttled_tenants.get(tenant)?;
        let must_wait = throttled.readers.contains(&reader) && throttled.is_busy(now);
        if must_wait { Some(Arc::clone(&throttled.queue)) } else { None }
    }

    /// Waits until throttling allows the next step of a read. `reader` is the caller's id and the
    /// operation's kind. Returns `None` if the deadline passes first.
    async fn acquire(
        &self,
        tenant: &TenantId,
        reader: ReaderKey,
        deadline: Instant,
    ) -> Option<ReadPermit> {
        let Some(queue) = self.queue_if_throttled(tenant, reader) else {
            // A read that is not throttled may run at once, so its permit holds no lock.
            let permit: ReadPermit = None;
            return Some(permit);
        };

        let wait = async {
            let permit = queue.lock_owned().await;
            let debt = self.0.lock().throttled_tenants.get(tenant).map(|state| state.debt);
            let paid_at = debt.and_then(|debt| debt.paid_at(Instant::now()));
            if let Some(paid_at) = paid_at {
                sleep_until(paid_at).await;
            }
            Some(permit)
        };

        // Box the future that waits, so that it doesn't enlarge the futures of reads that aren't
        // throttled.
        Box::pin(timeout_at(deadline, wait)).await.ok()
    }
}

impl PacedReads<'_> {
    /// Waits until throttling allows the next step of the read. Hold the returned permit until that
    /// step has finished.
    pub async fn acquire(&self, deadline: Instant) -> Result<ReadPermit, Failure> {
        let permit = self.pacer.acquire(self.tenant, (self.caller_id, self.kind), deadline).await;
        permit.ok_or_else(failures::reads_too_costly)
    }

    /// Runs `query` on the rows as one step of a read, with `work_max` as its work budget.
    pub fn read_rows<T>(
        &self,
        work_max: Work,
        query: impl FnOnce(&MeteredRows<'_, '_>, &StateMeta) -> Result<T, Error>,
    ) -> Result<Result<T, Refusal>, TablesError> {
        let budget = Budget::new(work_max);
        let start = Instant::now();
        let result = self.node.query(|rows, meta| query(&MeteredTables::new(rows, &budget), meta));

        if budget.spent() > Work::ORDINARY {
            let duration = start.elapsed();
            let has_other_writers = self.node.has_other_tenant(self.tenant);
            let costly_read = CostlyRead { work: budget.spent(), duration, has_other_writers };
            self.pacer.charge(self.tenant, (self.caller_id, self.kind), &costly_read);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_reads_are_throttled_while_another_tenant_is_active() {
        let pacer = ReadPacer::default();
        let start = Instant::now();
        let [noisy, quiet] = ["loud", "quiet"].map(|name| TenantId::new(name).unwrap());
        let costly_read =
            CostlyRead { work: Work::COMMAND, duration: Duration::ZERO, has_other_writers: false };

        pacer.charge(&noisy, (1, "list"), &costly_read);
        assert!(pacer.acquire(&noisy, (1, "list"), start).await.is_some());

        // Now another tenant is active. The same read is therefore charged for its work instead of
        // only its duration, and the next read has to wait.
        assert!(pacer.acquire(&quiet, (2, "get"), start).await.is_some());
        pacer.charge(&noisy, (1, "list"), &costly_read);
        assert!(pacer.acquire(&noisy, (1, "list"), start).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn expensive_read_delays_only_reads_of_the_same_tenant_caller_and_kind() {
        let pacer = ReadPacer::default();
        let start = Instant::now();
        let [noisy, quiet] = ["loud", "quiet"].map(|name| TenantId::new(name).unwrap());
        let short_deadline = start + Duration::from_millis(1);
        let long_deadline = start + Duration::from_secs(5);
        let step =
            CostlyRead { work: Work::COMMAND, duration: Duration::ZERO, has_other_writers: true };
        pacer.charge(&noisy, (1, "list"), &step);

        // A different tenant, caller or kind of read doesn't wait.
        for (tenant, reader) in [(&quiet, (1, "list")), (&noisy, (2, "list")), (&noisy, (1, "get"))]
        {
            assert!(pacer.acquire(tenant, reader, long_deadline).await.is_some());
        }
        assert_eq!(Instant::now(), start);

        assert!(pacer.acquire(&noisy, (1, "list"), short_deadline).await.is_none());

        let permit = pacer.acquire(&noisy, (1, "list"), long_deadline).await;
        assert!(permit.is_some() && Instant::now() >= start + Duration::from_millis(100));
        assert!(
            pacer.acquire(&noisy, (1, "list"), long_deadline).await.is_none(),
            "throttled reads run one at a time"
        );
    }
}
