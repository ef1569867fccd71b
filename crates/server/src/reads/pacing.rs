//! Meters reads, and paces costly ones by tenant. While a read looks at rows, it occupies a thread
//! that serves all callers, and the node applies nothing.
//!
//! A costly look adds to its tenant's [`WorkDebt`] on this node. While the tenant is in debt, reads
//! of the same caller and kind wait in line, and run one at a time. All other reads never wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jeton_core::budget::{Budget, Metered, Work};
use jeton_core::error::Error;
use jeton_core::ids::TenantId;
use jeton_core::machine::Meta;
use jeton_core::reply::Refusal;
use jeton_core::tables::TablesError;
use jeton_raft::{Node, WorkDebt};
use jeton_storage::state::View;
use jeton_wire::Failure;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::failures;

/// The rows of one look.
pub(crate) type MeteredRows<'a, 's> = Metered<'a, &'a View<'s>>;

/// The tenants whose reads were costly lately.
#[derive(Default)]
pub(crate) struct ReadPacer(Mutex<BTreeMap<TenantId, CostlyTenant>>);

#[derive(Default)]
struct CostlyTenant {
    debt: WorkDebt,
    /// The callers and kinds of its costly reads.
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
pub(crate) struct PacedReads<'a> {
    pub(crate) pacer: &'a ReadPacer,
    pub(crate) node: &'a Node,
    pub(crate) tenant: &'a TenantId,
    /// See [`crate::limits::Asker::number`].
    pub(crate) caller: u64,
    pub(crate) kind: &'static str,
}

/// The next reader in line waits until this is dropped.
pub(crate) type ReadTurn = Option<OwnedMutexGuard<()>>;

impl ReadPacer {
    fn add(&self, tenant: &TenantId, reader: (u64, &'static str), work: Work) {
        let (mut tenants, now) = (self.0.lock(), Instant::now());
        tenants.retain(|id, known| id == tenant || known.is_busy(now));
        let known = tenants.entry(tenant.clone()).or_default();
        if !known.is_busy(now) {
            known.readers.clear();
        }
        known.debt.add(work, now);
        known.readers.insert(reader);
    }

    /// Waits until a reader may look at rows. `None`: the deadline came first.
    async fn turn(
        &self,
        tenant: &TenantId,
        reader: (u64, &'static str),
        until: Instant,
    ) -> Option<ReadTurn> {
        let line = self.0.lock().get(tenant).and_then(|known| {
            let waits = known.readers.contains(&reader) && known.is_busy(Instant::now());
            waits.then(|| Arc::clone(&known.line))
        });
        let Some(line) = line else { return Some(None) };
        let wait = async {
            let turn = line.lock_owned().await;
            let paid_at = self.0.lock().get(tenant).and_then(|it| it.debt.paid_at(Instant::now()));
            if let Some(paid_at) = paid_at {
                sleep_until(paid_at).await;
            }
            Some(turn)
        };
        // Few reads get here: the others need no room for this.
        Box::pin(timeout_at(until, wait)).await.ok()
    }
}

impl PacedReads<'_> {
    /// Waits until the next look may run. Keep the result until it has.
    pub(crate) async fn turn(&self, until: Instant) -> Result<ReadTurn, Failure> {
        let turn = self.pacer.turn(self.tenant, (self.caller, self.kind), until).await;
        turn.ok_or_else(failures::reads_too_costly)
    }

    /// Runs one look with a budget of `max`.
    pub(crate) fn look<T>(
        &self,
        max: Work,
        question: impl FnOnce(&MeteredRows<'_, '_>, &Meta) -> Result<T, Error>,
    ) -> Result<Result<T, Refusal>, TablesError> {
        let budget = Budget::new(max);
        let answer = self.node.ask(|rows, meta| question(&Metered::new(rows, &budget), meta));
        self.pay(budget.spent());
        answer
    }

    /// Pays for work, unless it was ordinary.
    pub(crate) fn pay(&self, work: Work) {
        if work > Work::ORDINARY {
            self.pacer.add(self.tenant, (self.caller, self.kind), work);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_costly_reads_of_a_tenant_in_debt_wait() {
        let (pacer, begun) = (ReadPacer::default(), Instant::now());
        let [loud, quiet] = ["loud", "quiet"].map(|name| TenantId::new(name).unwrap());
        let (soon, late) = (begun + Duration::from_millis(1), begun + Duration::from_secs(5));
        pacer.add(&loud, (1, "list"), Work::COMMAND);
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
