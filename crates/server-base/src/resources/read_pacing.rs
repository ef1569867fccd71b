//! Meters reads, and paces costly ones by tenant. While a read scans rows, it occupies a thread
//! that serves all callers, and blocks the apply path.
//!
//! A costly step adds to its tenant's [`WorkDebt`] on this node. While the tenant is in debt, reads
//! of the same caller and kind are queued, and run one at a time. Other reads never wait. The only
//! active tenant is paced just enough to leave time for its other callers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::budget::{Budget, Work};
use jeton_core::error::Error;
use jeton_core::ids::TenantId;
use jeton_core::machine::Meta;
use jeton_core::reply::Refusal;
use jeton_core::tables::{Metered, TablesError};
use jeton_raft::{Node, RecentTenants, WorkDebt, timed_work};
use jeton_storage::state::View;
use jeton_wire::Failure;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::calls::failures;

/// A view of the rows that charges reads to a step's budget.
pub type MeteredRows<'a, 's> = Metered<'a, &'a View<'s>>;

/// The only active tenant is charged this multiple of its read time, so it gets half a thread.
const TIME_PARTS_ALONE: u32 = 2;

/// Tracks each tenant's recent read cost, and queues its costly readers.
#[derive(Default)]
pub struct ReadPacer(Mutex<Readers>);

#[derive(Default)]
struct Readers {
    recent: RecentTenants,
    /// The tenants whose reads were costly lately.
    costly: BTreeMap<TenantId, CostlyTenant>,
}

/// The cost of a read step that exceeded the ordinary budget.
struct CostlyRead {
    work: Work,
    took: Duration,
    /// Whether other tenants send commands to this node.
    others_write: bool,
}

#[derive(Default)]
struct CostlyTenant {
    debt: WorkDebt,
    /// The caller ids and operation kinds of the tenant's costly reads.
    readers: BTreeSet<(u64, &'static str)>,
    line: Arc<tokio::sync::Mutex<()>>,
}

impl CostlyTenant {
    fn is_busy(&self, now: Instant) -> bool {
        self.debt.paid_at(now).is_some() || Arc::strong_count(&self.line) > 1
    }
}

/// The reads of one caller and kind in a tenant.
#[derive(Clone, Copy)]
pub struct PacedReads<'a> {
    pub pacer: &'a ReadPacer,
    pub node: &'a Node,
    pub tenant: &'a TenantId,
    /// The caller's id for fair scheduling.
    pub caller: u64,
    pub kind: &'static str,
}

/// Permission to run one step. The next queued reader waits until it is dropped.
pub(crate) type ReadTurn = Option<OwnedMutexGuard<()>>;

impl ReadPacer {
    fn add(&self, tenant: &TenantId, reader: (u64, &'static str), look: &CostlyRead) {
        let Readers { recent, costly: tenants } = &mut *self.0.lock();
        let now = Instant::now();
        tenants.retain(|id, known| id == tenant || known.is_busy(now));
        let known = tenants.entry(tenant.clone()).or_default();
        if !known.is_busy(now) {
            known.readers.clear();
        }
        if look.others_write || recent.has_other_than(tenant, now) {
            known.debt.add(timed_work(look.work, look.took), now)
        } else {
            known.debt.add_time(look.took * TIME_PARTS_ALONE, now)
        }
        known.readers.insert(reader);
    }

    /// Waits until a reader may run a step. Returns `None` if the deadline passes first.
    async fn turn(
        &self,
        tenant: &TenantId,
        reader: (u64, &'static str),
        until: Instant,
    ) -> Option<ReadTurn> {
        let line = {
            let mut readers = self.0.lock();
            let now = Instant::now();
            readers.recent.note(tenant, now);
            let waits = |it: &&CostlyTenant| it.readers.contains(&reader) && it.is_busy(now);
            readers.costly.get(tenant).filter(waits).map(|known| Arc::clone(&known.line))
        };
        let Some(line) = line else { return Some(None) };
        let wait = async {
            let turn = line.lock_owned().await;
            let debt = self.0.lock().costly.get(tenant).map(|it| it.debt);
            let paid_at = debt.and_then(|debt| debt.paid_at(Instant::now()));
            if let Some(paid_at) = paid_at {
                sleep_until(paid_at).await;
            }
            Some(turn)
        };
        // Box the slow path, so that the future stays small for all other reads.
        Box::pin(timeout_at(until, wait)).await.ok()
    }
}

impl PacedReads<'_> {
    /// Waits until the next step may run. Hold the permit until the step has finished.
    pub async fn turn(&self, until: Instant) -> Result<ReadTurn, Failure> {
        let turn = self.pacer.turn(self.tenant, (self.caller, self.kind), until).await;
        turn.ok_or_else(failures::reads_too_costly)
    }

    /// Runs one step with a budget of `max`.
    pub fn read_rows<T>(
        &self,
        max: Work,
        question: impl FnOnce(&MeteredRows<'_, '_>, &Meta) -> Result<T, Error>,
    ) -> Result<Result<T, Refusal>, TablesError> {
        let budget = Budget::new(max);
        let began = Instant::now();
        let answer = self.node.ask(|rows, meta| question(&Metered::new(rows, &budget), meta));
        if budget.spent() > Work::ORDINARY {
            let took = began.elapsed();
            let others_write = self.node.has_other_tenant(self.tenant);
            let look = CostlyRead { work: budget.spent(), took, others_write };
            self.pacer.add(self.tenant, (self.caller, self.kind), &look);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tenant_pays_only_for_its_time_until_another_one_reads() {
        let pacer = ReadPacer::default();
        let begun = Instant::now();
        let [loud, quiet] = ["loud", "quiet"].map(|name| TenantId::new(name).unwrap());
        let look = CostlyRead { work: Work::COMMAND, took: Duration::ZERO, others_write: false };
        pacer.add(&loud, (1, "list"), &look);
        assert!(pacer.turn(&loud, (1, "list"), begun).await.is_some());
        assert!(pacer.turn(&quiet, (2, "get"), begun).await.is_some());
        pacer.add(&loud, (1, "list"), &look);
        assert!(pacer.turn(&loud, (1, "list"), begun).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_costly_reads_of_a_tenant_in_debt_wait() {
        let pacer = ReadPacer::default();
        let begun = Instant::now();
        let [loud, quiet] = ["loud", "quiet"].map(|name| TenantId::new(name).unwrap());
        let soon = begun + Duration::from_millis(1);
        let late = begun + Duration::from_secs(5);
        let look = CostlyRead { work: Work::COMMAND, took: Duration::ZERO, others_write: true };
        pacer.add(&loud, (1, "list"), &look);
        for (tenant, reader) in [(&quiet, (1, "list")), (&loud, (2, "list")), (&loud, (1, "get"))] {
            assert!(pacer.turn(tenant, reader, late).await.is_some());
        }
        assert_eq!(Instant::now(), begun);
        assert!(pacer.turn(&loud, (1, "list"), soon).await.is_none());

        let turn = pacer.turn(&loud, (1, "list"), late).await;
        assert!(turn.is_some() && Instant::now() >= begun + Duration::from_millis(100));
        assert!(pacer.turn(&loud, (1, "list"), late).await.is_none(), "one at a time");
    }
}
