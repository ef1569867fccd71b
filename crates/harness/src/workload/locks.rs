//! The workload for locks. Contenders queue for a few locks, hold them briefly or beyond one lease
//! period, and then release or drop them. A holder writes to the record that its lock protects.
//! Sometimes it also writes with the stale fence (fencing token) of its previous acquisition, which
//! must be refused.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_client::{
    Acquisition, NewLease, NewRecord, Performed, Step, Tenant, Transacted, When, digest,
};
use jeton_core::ids::{Fence, LockName};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use super::Workload;
use super::plan::CALL_TIMEOUT;
use crate::history::{Call, GuardedVersion, GuardedWrite, Hold, Tick};

const CONTENDERS: usize = 6;
const LOCKS: usize = 2;
/// The duration of a lock's lease. The lease lasts longer than a leader election takes, so that
/// most locks are still held after a failover.
const LEASE_TTL: Duration = Duration::from_secs(2);
/// How long a caller waits in a lock's queue before it gives up.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time, in milliseconds, for which a caller normally holds a lock.
const HOLD_MS_MAX: u64 = 40;
/// With a probability of 1 in this number, a caller holds a lock for longer than one lease period,
/// so that the lease has to be renewed.
const LONG_HOLD_ONE_IN: u32 = 50;
/// After acquiring a lock, a caller first tries a write with the outdated fence from its previous
/// acquisition, with a probability of 1 in this number.
const STALE_WRITE_ONE_IN: u32 = 4;
/// The kind of the records that locks guard.
const RECORD_KIND: &str = "guarded";
/// Interval between checks that the lock is still held. Also the pause before each acquisition.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs `CONTENDERS` concurrent callers that compete for the locks, until the workload stops.
pub(crate) async fn run(workload: Arc<Workload>) {
    let contenders = (0..CONTENDERS).map(|number| contend_for_lock(&workload, number));
    join_all(contenders).await;
}

async fn contend_for_lock(workload: &Workload, number: usize) {
    // Give each contender its own random sequence. The constant is "lock" in ASCII.
    let mut rng = StdRng::seed_from_u64(workload.plan.seed ^ 0x6c6f_636b ^ (number as u64) << 32);
    let client = &workload.clients[number % workload.clients.len()];
    let Ok(tenant) = client.tenant(&workload.tenants[0]) else { return };
    let Ok(lock) = LockName::new(&format!("upstream-{}", number % LOCKS)) else { return };
    let mut previous_fence = None;

    while !workload.is_stopped() {
        sleep(LEASE_POLL_INTERVAL).await;
        let lease_request = NewLease::new(&lock).ttl(LEASE_TTL).wait(QUEUE_TIMEOUT);
        // Acquiring may fail while nodes are being killed. The next iteration tries again.
        let Ok(Acquisition::Granted(lease)) = tenant.acquire(lease_request, CALL_TIMEOUT).await
        else {
            continue;
        };

        // Sometimes write with a stale fence first, which the cluster must refuse.
        if let Some(previous_fence) = previous_fence.replace(lease.fence())
            && rng.random_ratio(1, STALE_WRITE_ONE_IN)
        {
            write_guarded_record(workload, &tenant, &lock, previous_fence).await;
        }
        write_guarded_record(workload, &tenant, &lock, lease.fence()).await;

        let work_duration = if rng.random_ratio(1, LONG_HOLD_ONE_IN) {
            LEASE_TTL * 3 / 2
        } else {
            Duration::from_millis(rng.random_range(1..HOLD_MS_MAX))
        };
        let held_period = work_while_lock_is_held(|| lease.is_held(), work_duration).await;
        workload.recorder.record_hold(Hold {
            lock: lock.clone(),
            fence: lease.fence(),
            held: held_period,
        });

        // In two cases out of three, release the lock explicitly. Otherwise just drop the lease.
        if !rng.random_ratio(1, 3) {
            // A failure is harmless, because the lease expires by itself.
            drop(lease.release(CALL_TIMEOUT).await);
        }
    }
}

/// Writes the guarded record, on condition that the lock is held with this fence.
async fn write_guarded_record(workload: &Workload, tenant: &Tenant, lock: &LockName, fence: Fence) {
    let record = NewRecord::new(RECORD_KIND, digest(lock.as_str())).value(fence.0.to_string());
    let transaction = tenant.transact().when(When::lock_held(lock, fence));
    let invoked = Tick::now();
    // An error leaves the outcome unknown, and such writes are not recorded.
    let Ok(result) = transaction.then(Step::put_record(record)).send(CALL_TIMEOUT).await else {
        return;
    };

    let call = Call::since(invoked);
    let written = written_version(&result);
    workload.recorder.record_guarded_write(GuardedWrite {
        lock: lock.clone(),
        fence,
        call,
        written,
    });
}

/// Returns the version and log position of the written record, or `None` if the write was refused.
fn written_version(result: &Transacted) -> Option<GuardedVersion> {
    match result.outcome.as_deref() {
        Ok([Performed::RecordPut { version }]) => {
            Some(GuardedVersion { version: *version, position: result.position })
        }
        _ => None,
    }
}

/// Simulates work for `work_duration`, or until the lock is lost. Returns the interval in which the
/// lock was known to be held, or `None` if it was lost before the work began.
async fn work_while_lock_is_held(
    is_held: impl Fn() -> bool,
    work_duration: Duration,
) -> Option<Call> {
    let end = Instant::now() + work_duration;
    // `Call` serves as a plain interval here, from the first successful check to the last.
    let mut held_period = None::<Call>;
    loop {
        // Read the clock before checking the lease. If the check succeeds, the lock was also held
        // at `now`.
        let now = Tick::now();
        if !is_held() {
            return held_period;
        }

        held_period =
            Some(Call { invoked: held_period.map_or(now, |held| held.invoked), returned: now });
        if Instant::now() >= end {
            return held_period;
        }
        sleep(LEASE_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{Rule, check_history};
    use crate::history::History;

    /// The first holder of a lock loses its lease while it still waits for its write to the
    /// protected record. A second holder then acquires and releases the lock. The first holder
    /// never began its work, so the checker must not report two holders at once.
    #[tokio::test(start_paused = true)]
    async fn lock_lost_before_use_is_not_reported_as_held_twice() {
        let second_holder_period = work_while_lock_is_held(|| true, LEASE_POLL_INTERVAL * 3).await;
        assert!(second_holder_period.is_some_and(|held| held.invoked < held.returned));

        let count_overlaps = |first| {
            let lock = LockName::new("upstream-0").unwrap();
            let new_hold = |fence, held| Hold { lock: lock.clone(), fence: Fence(fence), held };
            let holds = vec![new_hold(2, second_holder_period), new_hold(1, first)];
            check_history(&History { holds, ..History::default() }, &[]).count(Rule::LockOverlap)
        };

        assert_eq!(count_overlaps(work_while_lock_is_held(|| false, LEASE_POLL_INTERVAL).await), 0);

        let now = Tick::now();
        let without_length = Some(Call { invoked: now, returned: now });
        assert_eq!(
            count_overlaps(without_length),
            1,
            "a hold of zero duration must count as a hold"
        );
    }
}
