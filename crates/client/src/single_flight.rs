//! Single flight across processes: if several callers want the same result at once, one does the
//! work, and all get its result.
//!
//! ```text
//! key  = HKDF-SHA256(ikm = secret, salt = context, info = "jeton/flight/1") (32)
//! aad  = context ‖ u64 fence          context = u16 len(tenant) ‖ tenant ‖ u16 len(lock) ‖ lock
//! seal = 0x01 ‖ nonce (24) ‖ XChaCha20-Poly1305(key, nonce, aad, result)
//! ```
//!
//! The cluster distributes the result but can't read it. The key comes from a secret that only the
//! permitted callers know, for example the expired token that all of them hold.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::ids::{Fence, LockName, TenantId};
use jeton_seal::{NONCE_BYTES, SealError, Sealer, named};
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::builder::setters;
use crate::client::Deadline;
use crate::client::tenant::Tenant;
use crate::error::Error;
use crate::id::IntoId;
use crate::lease::Lease;
use crate::lock::{Acquisition, Awaited, NewLease};

const VERSION: u8 = 1;
const INFO: &[u8] = b"jeton/flight/1";

/// The settings of a single flight.
#[derive(Clone)]
pub struct SingleFlight {
    lease: NewLease,
    lock: Result<LockName, jeton_core::ids::IdError>,
    secret: Zeroizing<Vec<u8>>,
    result_ttl: Duration,
    after: Fence,
}

impl std::fmt::Debug for SingleFlight {
    /// Leaves out the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SingleFlight")
            .field("lease", &self.lease)
            .field("result_ttl", &self.result_ttl)
            .field("after", &self.after)
            .finish_non_exhaustive()
    }
}

impl SingleFlight {
    /// A flight under this lock. `secret` must be known to exactly those callers that may have the
    /// result: at least 128 bits that nobody can guess.
    pub fn new(lock: impl IntoId<LockName>, secret: &[u8]) -> Self {
        let lock = lock.into_id();
        let lease = match &lock {
            Ok(lock) => NewLease::new(lock),
            Err(_) => NewLease::new(""),
        };
        Self {
            lease,
            lock,
            secret: Zeroizing::new(secret.to_vec()),
            result_ttl: Duration::from_secs(30),
            after: Fence(0),
        }
    }
}

setters!(self: SingleFlight {
    /// Sets the lease: how long the others wait if the caller that does the work crashes. Default
    /// 15 s.
    pub fn ttl(ttl: Duration) => self.lease = self.lease.ttl(ttl);

    /// Sets how long the result is available, 1 ms to 1 h. Callers during that time do no work.
    /// Default 30 s.
    pub fn result_ttl(ttl: Duration) => self.result_ttl = ttl;

    /// Accepts only the result of a later flight than this one. Use it if a flight's result is
    /// stale. Default: any available result.
    pub fn after(fence: Fence) => self.after = fence;
});

/// The result of a single flight.
#[derive(Clone, PartialEq, Eq)]
pub struct Landed {
    /// What the work returned.
    pub result: Zeroizing<Vec<u8>>,
    /// Identifies the flight. Pass it to [`SingleFlight::after`] when the result has become stale.
    pub fence: Fence,
    /// Whether another caller did the work.
    pub shared: bool,
}

impl std::fmt::Debug for Landed {
    /// Leaves out the result.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Landed")
            .field("fence", &self.fence)
            .field("shared", &self.shared)
            .finish_non_exhaustive()
    }
}

/// Why a single flight has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FlightError<E> {
    /// The work failed. The other callers try in turn.
    #[error("the work failed")]
    Work(#[source] E),
    /// The lease was lost before the work was done: another caller may be working now.
    #[error("the lease was lost before the work was done")]
    Lost,
    /// No caller finished by the deadline.
    #[error("no caller finished the work before the deadline")]
    DeadlineExceeded,
    /// A call failed, or the result of another caller can't be opened.
    #[error(transparent)]
    Call(#[from] Error),
}

/// The least time for publishing a result.
const PUBLISH_TIME: Duration = Duration::from_secs(5);

impl Tenant {
    /// Does some work only once for all callers that request it at the same time under the same
    /// lock, on any node and in any process. All get the result. The work should stop when the
    /// lease that it is given is lost; the client drops it then.
    ///
    /// # Errors
    /// [`FlightError`].
    pub async fn single_flight<E>(
        &self,
        flight: &SingleFlight,
        deadline: impl Into<Deadline>,
        work: impl AsyncFnOnce(&Lease) -> Result<Vec<u8>, E>,
    ) -> Result<Landed, FlightError<E>> {
        let deadline = deadline.into();
        let lock = flight.lock.as_ref();
        let lock = lock.map_err(|error| Error::violation("lock", error.to_string()))?;
        loop {
            match self.acquire(flight.lease.clone(), deadline).await? {
                Acquisition::Granted(lease) => {
                    // Another flight may have published its result between the request and the
                    // grant.
                    let seen = self.await_result(lock, flight.after, Duration::ZERO, deadline);
                    if let Awaited::Landed { fence, sealed } = seen.await? {
                        // The lock is released in the background: the result is what matters.
                        drop(lease);
                        return Ok(self.open(lock, flight, fence, &sealed)?);
                    }
                    return self.fly(lock, flight, lease, deadline, work).await;
                }
                Acquisition::Held { .. } => {
                    let left = deadline.at().saturating_duration_since(Instant::now());
                    // The rest is for the way there and back.
                    let wait = left - left / 10;
                    let now = Deadline::after(left - wait);
                    match self.await_result(lock, flight.after, wait, now).await? {
                        Awaited::Landed { fence, sealed } => {
                            return Ok(self.open(lock, flight, fence, &sealed)?);
                        }
                        Awaited::Grounded if Instant::now() < deadline.at() => {}
                        Awaited::Grounded | Awaited::Flying { .. } => {
                            return Err(FlightError::DeadlineExceeded);
                        }
                    }
                }
            }
        }
    }

    /// Does the work, and publishes its result.
    async fn fly<E>(
        &self,
        lock: &LockName,
        flight: &SingleFlight,
        lease: Lease,
        deadline: Deadline,
        work: impl AsyncFnOnce(&Lease) -> Result<Vec<u8>, E>,
    ) -> Result<Landed, FlightError<E>> {
        let done = match lease.while_held(work(&lease)).await {
            Ok(Ok(result)) => Zeroizing::new(result),
            Ok(Err(error)) => return Err(FlightError::Work(error)),
            Err(_) => return Err(FlightError::Lost),
        };
        let fence = lease.fence();
        let nonce = self.client.random()?;
        let sealed = seal(&flight.secret, self.id(), lock, fence, &done, &nonce);
        let name = lease.name().clone();
        // The others need the result, even if the work took longer than this caller's deadline.
        let deadline = deadline.max(Deadline::after(PUBLISH_TIME));
        let published = self.publish_result(name, sealed, flight.result_ttl, true, deadline).await;
        match published {
            Ok(true) => drop(lease.into_name()),
            // The work is done and its result is good. Only the other callers did not get it.
            Ok(false) => tracing::debug!("the lease had ended before the result was published"),
            Err(error) => tracing::debug!(%error, "the result was not published"),
        }
        Ok(Landed { result: done, fence, shared: false })
    }

    fn open(
        &self,
        lock: &LockName,
        flight: &SingleFlight,
        fence: Fence,
        sealed: &[u8],
    ) -> Result<Landed, Error> {
        let result = open(&flight.secret, self.id(), lock, fence, sealed)?;
        Ok(Landed { result, fence, shared: true })
    }
}

fn seal(
    secret: &[u8],
    tenant: &TenantId,
    lock: &LockName,
    fence: Fence,
    result: &[u8],
    nonce: &[u8; NONCE_BYTES],
) -> Bytes {
    sealer(secret, tenant, lock, fence).seal_as(VERSION, nonce, result)
}

fn open(
    secret: &[u8],
    tenant: &TenantId,
    lock: &LockName,
    fence: Fence,
    seal: &[u8],
) -> Result<Zeroizing<Vec<u8>>, SealError> {
    sealer(secret, tenant, lock, fence).open_as(VERSION, .., seal)
}

fn sealer(secret: &[u8], tenant: &TenantId, lock: &LockName, fence: Fence) -> Sealer {
    let place = named(&[tenant.as_str(), lock.as_str()]);
    Sealer::new(secret, INFO, place, &fence.0.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use jeton_seal::OVERHEAD_BYTES;

    use super::*;

    #[test]
    fn a_result_opens_only_for_those_who_know_the_secret_and_in_its_place() {
        let tenant = |name| TenantId::new(name).unwrap();
        let lock = |name| LockName::new(name).unwrap();
        let (acme, refresh, fence) = (tenant("acme"), lock("refresh"), Fence(7));
        let sealed = seal(b"secret", &acme, &refresh, fence, b"result", &[9; NONCE_BYTES]);
        assert_eq!(sealed.len(), b"result".len() + OVERHEAD_BYTES);
        let opened = open(b"secret", &acme, &refresh, fence, &sealed).unwrap();
        assert_eq!(&opened[..], b"result");
        let others = [
            open(b"secreT", &acme, &refresh, fence, &sealed),
            open(b"secret", &tenant("acm"), &lock("erefresh"), fence, &sealed),
            open(b"secret", &acme, &lock("refres"), fence, &sealed),
            open(b"secret", &acme, &refresh, Fence(8), &sealed),
            open(b"secret", &acme, &refresh, fence, &[&sealed[..], &[0]].concat()),
        ];
        assert!(others.iter().all(|other| *other == Err(SealError::Authentication)), "{others:?}");
        let newer = [&[2][..], &sealed[1..]].concat();
        let newer = open(b"secret", &acme, &refresh, fence, &newer);
        assert_eq!(newer, Err(SealError::Version { version: 2 }));
        for short in [&sealed[..0], &sealed[..40]] {
            let short = open(b"secret", &acme, &refresh, fence, short);
            assert!(matches!(short, Err(SealError::Length { .. })));
        }
    }

    #[test]
    fn secrets_and_results_are_never_printed() {
        let flight = SingleFlight::new("refresh", b"the secret");
        let result = Zeroizing::new(b"the result".to_vec());
        let landed = Landed { result, fence: Fence(7), shared: true };
        let printed = format!("{flight:?} {landed:?}");
        assert!(!printed.contains("the") && !printed.contains("116, 104"), "{printed}");
    }
}
