//! Shares the threads that run scripts among tenants.
//!
//! A tenant holds at most half of the threads, however many connections and keys it uses. Free
//! threads go to tenants in FIFO order. A tenant whose scripts are repeatedly slow is throttled.
//!
//! A thread belongs to its tenant until it has really ended. So even a script that nothing can
//! interrupt takes no thread from others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::TenantId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// Threads that run scripts.
const THREADS: usize = 4;
/// Maximum threads per tenant.
const TENANT_THREADS: usize = 2;
/// A tenant's slow scripts get one core divided by this number.
const CPU_SHARE_DIVISOR: u32 = 3;
/// The burst allowance: a tenant's first second of slow scripts is not throttled.
const BURST_ALLOWANCE: Duration = Duration::from_secs(3);

/// The threads that run scripts, and each tenant's share of them.
pub(super) struct ScriptThreads {
    free: Arc<Semaphore>,
    shares: Mutex<HashMap<TenantId, Arc<TenantShare>>>,
}

/// One tenant's thread permits and CPU debt.
struct TenantShare {
    free: Arc<Semaphore>,
    /// The time at which the tenant's CPU debt is repaid.
    repaid_at: Mutex<Instant>,
}

/// The right to run one thread, until this is dropped.
pub(super) struct ThreadPermit {
    share: Arc<TenantShare>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Default for ScriptThreads {
    fn default() -> Self {
        Self { free: Arc::new(Semaphore::new(THREADS)), shares: Mutex::default() }
    }
}

impl ScriptThreads {
    /// Waits until the tenant may start a thread.
    pub(super) async fn acquire(&self, tenant: &TenantId) -> ThreadPermit {
        let share = self.share(tenant);
        let tenant_permit =
            Arc::clone(&share.free).acquire_owned().await.expect("it is never closed");
        loop {
            let repaid_at = *share.repaid_at.lock();
            if repaid_at <= Instant::now() + BURST_ALLOWANCE {
                break;
            }
            sleep_until(repaid_at - BURST_ALLOWANCE).await;
        }
        let thread = Arc::clone(&self.free).acquire_owned().await.expect("it is never closed");
        ThreadPermit { share, _permits: [tenant_permit, thread] }
    }

    fn share(&self, tenant: &TenantId) -> Arc<TenantShare> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(tenant) {
            return Arc::clone(share);
        }
        let now = Instant::now();
        shares.retain(|_, share| Arc::strong_count(share) > 1 || *share.repaid_at.lock() > now);
        let free = Arc::new(Semaphore::new(TENANT_THREADS));
        let share = Arc::new(TenantShare { free, repaid_at: Mutex::new(now) });
        shares.insert(tenant.clone(), Arc::clone(&share));
        share
    }
}

impl ThreadPermit {
    /// Gives the thread back, and charges its tenant for processor time.
    pub(super) fn release(self, time: Duration) {
        let mut repaid_at = self.share.repaid_at.lock();
        *repaid_at = Instant::now().max(*repaid_at) + time * CPU_SHARE_DIVISOR;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn threads_are_shared_fairly_among_tenants() {
        let threads = ScriptThreads::default();
        let [one, two, three] = ["one", "two", "three"].map(|name| TenantId::new(name).unwrap());
        let first = [threads.acquire(&one).await, threads.acquire(&one).await];
        let mut more: Vec<_> = (0..10).map(|_| Box::pin(threads.acquire(&one))).collect();
        assert!(more.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        let _second = [threads.acquire(&two).await, threads.acquire(&two).await];
        let mut third = Box::pin(threads.acquire(&three));
        assert!((&mut third).now_or_never().is_none());
        let [ended, _running] = first;
        ended.release(Duration::ZERO);
        assert!(more.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        assert!(third.now_or_never().is_some(), "it goes before the ten that came earlier");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_tenant_is_throttled_without_delaying_others() {
        let threads = ScriptThreads::default();
        let budget = Duration::from_millis(500);
        let [slow, quick] = ["slow", "quick"].map(|name| TenantId::new(name).unwrap());
        let started = Instant::now();
        let mut used = Duration::ZERO;
        while started.elapsed() < Duration::from_secs(60) {
            let permit = threads.acquire(&slow).await;
            tokio::time::sleep(budget).await;
            permit.release(budget);
            used += budget;
            assert!(threads.acquire(&quick).now_or_never().is_some());
        }
        assert!((20..=22).contains(&used.as_secs()), "{used:?}");
    }
}
