//! Limits the memory of large gRPC and JSON requests, from their first bytes until they complete.
//!
//! Each request has a size limit, but a caller can send thousands at once. So a large request must
//! reserve memory before it is read, and each caller gets only a share of that memory. Small
//! requests never wait: the limits on connections and calls bound them.
//!
//! A request waits only briefly for memory before it is refused. While it waits, its unread bytes
//! fill the flow-control window of its HTTP/2 connection, which could block other requests that
//! already hold a reservation.

use std::sync::Arc;
use std::time::Duration;

use jeton_server_base::calls::failures::not_executed_failure;
use jeton_server_base::resources::shares::PerOwnerSemaphores;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Code;

/// A request of up to this many bytes needs no reservation.
pub const SMALL_REQUEST_BYTES: usize = 64 * 1024;
/// One caller may use at most `1 / SHARE_COUNT` of the pool.
const SHARE_COUNT: u32 = 3;
/// The minimum number of maximum-size requests that must fit into the memory that one caller may
/// use.
const SHARE_REQUESTS_MIN: usize = 8;
/// How long a request waits for free memory.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The memory for large requests, and each caller's share of it.
pub struct RequestMemory {
    /// The whole pool, with one permit per KiB.
    free_kib: Arc<Semaphore>,
    /// Each caller's share in KiB, keyed by `Requester::caller_id`.
    callers: PerOwnerSemaphores<u64>,
}

/// The memory reserved for one request: a permit from its caller's share, and a permit from the
/// whole pool. Both are released on drop.
pub(crate) type MemoryReservation = [OwnedSemaphorePermit; 2];

fn to_kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

impl RequestMemory {
    /// Creates a memory pool of about `bytes`, of which each caller may use a fixed fraction. If
    /// necessary, the pool is enlarged until that fraction holds `SHARE_REQUESTS_MIN` requests of
    /// the size `request_bytes_max`.
    pub fn new(bytes: usize, request_bytes_max: usize) -> Self {
        let kib_per_caller =
            (to_kib(bytes) / SHARE_COUNT).max(to_kib(request_bytes_max * SHARE_REQUESTS_MIN));
        let free_kib = Arc::new(Semaphore::new(kib_per_caller as usize * SHARE_COUNT as usize));
        Self { free_kib, callers: PerOwnerSemaphores::new(kib_per_caller) }
    }

    /// Reserves `bytes` of memory, first from the caller's share and then from the whole pool.
    /// Fails with `OVERLOADED` if the memory doesn't become free within `RESERVATION_TIMEOUT`.
    pub(crate) async fn reserve(
        &self,
        caller: u64,
        bytes: usize,
    ) -> Result<MemoryReservation, Failure> {
        let acquire = async {
            let share_permit = self.callers.acquire(&caller, to_kib(bytes)).await;
            let granted_kib = u32::try_from(share_permit.num_permits()).ok()?;
            let pool_permit =
                Arc::clone(&self.free_kib).acquire_many_owned(granted_kib).await.ok()?;
            Some([share_permit, pool_permit])
        };

        match timeout(RESERVATION_TIMEOUT, acquire).await {
            Ok(Some(reservation)) => Ok(reservation),
            Ok(None) | Err(_) => Err(overloaded_failure()),
        }
    }
}

fn overloaded_failure() -> Failure {
    let message = format!(
        "too many requests of over {} KiB are under way at this node; this one was not executed: \
         send fewer of them at once",
        SMALL_REQUEST_BYTES / 1024
    );
    not_executed_failure(Code::ResourceExhausted, reason::OVERLOADED, message)
        .retry_after(RESERVATION_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_BYTES_MAX: usize = 1 << 20;

    async fn reserve_until_refused(
        memory: &RequestMemory,
        caller: u64,
    ) -> (Vec<MemoryReservation>, Failure) {
        let mut reservations = Vec::new();
        loop {
            match memory.reserve(caller, REQUEST_BYTES_MAX).await {
                Ok(reservation) => reservations.push(reservation),
                Err(refusal) => return (reservations, refusal),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_memory_is_limited_per_caller_and_in_total() {
        let memory = RequestMemory::new(30 * REQUEST_BYTES_MAX, REQUEST_BYTES_MAX);
        let (first, refusal) = reserve_until_refused(&memory, 1).await;
        assert!(refusal.not_executed && refusal.reason == reason::OVERLOADED);

        // Three callers use up the whole pool, so a fourth caller gets nothing.
        let other_reservations =
            [reserve_until_refused(&memory, 2).await.0, reserve_until_refused(&memory, 3).await.0];
        assert_eq!(
            [first.len(), other_reservations[0].len(), other_reservations[1].len()],
            [10; 3]
        );
        assert!(reserve_until_refused(&memory, 4).await.0.is_empty());

        // The fourth caller gets the memory that the first one releases.
        drop(first);
        assert_eq!(reserve_until_refused(&memory, 4).await.0.len(), 10);
    }
}
