//! Limits the memory of large gRPC and JSON requests, from their first bytes until they complete.
//!
//! Each request has a size limit, but a caller can send thousands at once. So a large request must
//! reserve memory before it is read, and each caller gets only a share of that memory. Small
//! requests never wait: the limits on connections and calls bound them.
//!
//! A request waits only briefly before it is refused. Unread requests fill the window of their
//! HTTP/2 connection, and could block requests that already hold a reservation.

use std::sync::Arc;
use std::time::Duration;

use jeton_server_base::calls::failures::unexecuted;
use jeton_server_base::resources::shares::Shares;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Code;

/// A request of up to this many bytes needs no reservation.
pub const SMALL_BYTES: usize = 64 * 1024;
/// How many callers can have their whole share at once.
const SHARES: u32 = 3;
/// A share holds at least this many of the largest requests.
const SHARE_REQUESTS_MIN: usize = 8;
/// How long a request waits for free memory.
const PATIENCE: Duration = Duration::from_secs(1);

/// The memory for large requests, and each caller's share of it.
pub struct RequestRoom {
    free_kib: Arc<Semaphore>,
    callers: Shares<u64>,
}

/// The memory reserved for one request. It is released on drop.
pub(crate) type TakenRoom = [OwnedSemaphorePermit; 2];

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

impl RequestRoom {
    /// Creates a pool of about `bytes`, or more if requests of `request_bytes_max` require it.
    pub fn new(bytes: usize, request_bytes_max: usize) -> Self {
        let share = (kib(bytes) / SHARES).max(kib(request_bytes_max * SHARE_REQUESTS_MIN));
        let free_kib = Arc::new(Semaphore::new(share as usize * SHARES as usize));
        Self { free_kib, callers: Shares::new(share) }
    }

    /// Reserves memory for a request of the caller with this id. Fails after a timeout.
    pub(crate) async fn take(&self, caller: u64, bytes: usize) -> Result<TakenRoom, Failure> {
        let taking = async {
            let of_share = self.callers.take(&caller, kib(bytes)).await;
            let units = u32::try_from(of_share.num_permits()).ok()?;
            Some([of_share, Arc::clone(&self.free_kib).acquire_many_owned(units).await.ok()?])
        };
        timeout(PATIENCE, taking).await.ok().flatten().ok_or_else(no_room)
    }
}

fn no_room() -> Failure {
    let words = format!(
        "too many requests of over {} KiB are under way at this node; this one was not executed: \
         send fewer of them at once",
        SMALL_BYTES / 1024
    );
    unexecuted(Code::ResourceExhausted, reason::OVERLOADED, words).retry_after(PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGEST: usize = 1 << 20;

    async fn fill(room: &RequestRoom, caller: u64) -> (Vec<TakenRoom>, Failure) {
        let mut taken = Vec::new();
        loop {
            match room.take(caller, LARGEST).await {
                Ok(more) => taken.push(more),
                Err(refusal) => return (taken, refusal),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gets_its_share_and_all_of_them_the_room() {
        let room = RequestRoom::new(30 * LARGEST, LARGEST);
        let (first, refusal) = fill(&room, 1).await;
        assert!(refusal.not_executed && refusal.reason == reason::OVERLOADED);
        let others = [fill(&room, 2).await.0, fill(&room, 3).await.0];
        assert_eq!([first.len(), others[0].len(), others[1].len()], [10; 3]);
        assert!(fill(&room, 4).await.0.is_empty());
        drop(first);
        assert_eq!(fill(&room, 4).await.0.len(), 10);
    }
}
