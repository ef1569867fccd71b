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
const PARTS_OF_CORE: u32 = 3;
/// The burst allowance: a tenant's first second of slow scripts is not throttled.
const CREDIT: Duration = Duration::from_secs(3);

/// The threads that run scripts, and each tenant's share of them.
pub(super) struct ScriptThreads {
    free: Arc<Semaphore>,
    shares: Mutex<HashMap<TenantId, Arc<Share>>>,
}

/// One tenant's thread permits and CPU debt.
struct Share {
    free: Arc<Semaphore>,
    /// The time at which the tenant's CPU debt is repaid.
    earned: Mutex<Instant>,
}

/// The right to run one thread, until this is dropped.
pub(super) struct ThreadPermit {
    share: Arc<Share>,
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
        let own = Arc::clone(&share.free).acquire_owned().await.expect("it is never closed");
        loop {
            let earned = *share.earned.lock();
            if earned <= Instant::now() + CREDIT {
                break;
            }
            sleep_until(earned - CREDIT).await;
        }
        let thread = Arc::clone(&self.free).acquire_owned().await.expect("it is never closed");
        ThreadPermit { share, _permits: [own, thread] }
    }

    fn share(&self, tenant: &TenantId) -> Arc<Share> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(tenant) {
            return Arc::clone(share);
        }
        let now = Instant::now();
        shares.retain(|_, share| Arc::strong_count(share) > 1 || *share.earned.lock() > now);
        let free = Arc::new(Semaphore::new(TENANT_THREADS));
        let share = Arc::new(Share { free, earned: Mutex::new(now) });
        shares.insert(tenant.clone(), Arc::clone(&share));
        share
    }
}

impl ThreadPermit {
    /// Gives the thread back, and charges its tenant for processor time.
    pub(super) fn release(self, time: Duration) {
        let mut earned = self.share.earned.lock();
        *earned = Instant::now().max(*earned) + time * PARTS_OF_CORE;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tenant_never_has_all_threads_and_tenants_take_turns() {
        let threads = ScriptThreads::default();
        let [one, two, three] = ["one", "two", "three"].map(|it| TenantId::new(it).unwrap());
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
    async fn slow_scripts_in_a_loop_get_a_third_of_a_core_and_delay_no_other_tenant() {
        let threads = ScriptThreads::default();
        let budget = Duration::from_millis(500);
        let [slow, quick] = ["slow", "quick"].map(|it| TenantId::new(it).unwrap());
        let begun = Instant::now();
        let mut used = Duration::ZERO;
        while begun.elapsed() < Duration::from_secs(60) {
            let permit = threads.acquire(&slow).await;
            tokio::time::sleep(budget).await;
            permit.release(budget);
            used += budget;
            assert!(threads.acquire(&quick).now_or_never().is_some());
        }
        assert!((20..=22).contains(&used.as_secs()), "{used:?}");
    }
}
