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

use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use jeton_seal::{Sealer, encode_names};
use jeton_types::ids::{Fence, LockName, TenantId};
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use crate::builder::setters;
use crate::client::Deadline;
use crate::client::tenant::Tenant;
use crate::error::Error;
use crate::id::IntoId;
use crate::operations::lease::Lease;
use crate::operations::lock::{Acquisition, Awaited, NewLease};

const VERSION: u8 = 1;
const INFO: &[u8] = b"jeton/flight/1";
/// The minimum length of the secret. The cluster could guess a shorter secret.
const SECRET_BYTES_MIN: usize = 16;

/// The settings of a single flight.
#[derive(Clone)]
pub struct SingleFlight {
    lease: NewLease,
    secret: Zeroizing<Vec<u8>>,
    result_ttl: Duration,
    after: Fence,
}

crate::debug::redacted_debug!(SingleFlight: lease, result_ttl, after);

impl SingleFlight {
    /// Configures a single flight that uses `lock`. `secret` must be at least 16 unguessable bytes,
    /// known only to the callers that may read the result. A [strict](Tenant::strict) tenant
    /// rejects a shorter secret.
    pub fn new(lock: impl IntoId<LockName>, secret: &[u8]) -> Self {
        Self {
            lease: NewLease::new(lock),
            secret: Zeroizing::new(secret.to_vec()),
            result_ttl: Duration::from_secs(30),
            after: Fence(0),
        }
    }

    fn sealer(&self, tenant: &TenantId, fence: Fence) -> Sealer {
        let context = encode_names(&[tenant.as_str(), self.lease.lock.as_str()]);
        Sealer::new(&self.secret, INFO, context, &fence.0.to_be_bytes())
    }
}

setters!(self: SingleFlight {
    /// Sets the lease: how long the others wait if the caller that does the work crashes. Default
    /// 15 s.
    pub fn ttl(ttl: Duration) => self.lease = self.lease.ttl(ttl);

    /// Sets how long the result is cached for later callers, 1 ms to 1 h. Default 30 s.
    pub fn result_ttl(ttl: Duration) => self.result_ttl = ttl;

    /// Accepts only the result of a later flight than this one. Use it if a flight's result is
    /// stale. Default: any available result.
    pub fn after(fence: Fence) => self.after = fence;
});

/// The result of a single flight.
#[derive(Clone, PartialEq, Eq)]
pub struct Landed {
    /// The bytes that the work returned.
    pub result: Zeroizing<Vec<u8>>,
    /// Identifies the flight. Pass it to [`SingleFlight::after`] when the result has become stale.
    pub fence: Fence,
    /// Whether another caller did the work.
    pub shared: bool,
}

crate::debug::redacted_debug!(Landed: fence, shared);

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

/// A caller waits at least this long for its result to be published.
const PUBLISH_WAIT_MIN: Duration = Duration::from_secs(5);
/// Publishing continues in the background for this long.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10 * 60);

impl Tenant {
    /// Runs `work` once for all concurrent callers that use the same lock, in any process, and
    /// returns its result to each of them. If the lease is lost, the client drops the work's
    /// future.
    ///
    /// # Errors
    /// [`FlightError`]. A result of more than 65,495 bytes is [`Error::InvalidArgument`].
    pub async fn single_flight<E>(
        &self,
        flight: &SingleFlight,
        deadline: impl Into<Deadline>,
        work: impl AsyncFnOnce(&Lease) -> Result<Vec<u8>, E>,
    ) -> Result<Landed, FlightError<E>> {
        static LOGGED: Once = Once::new();
        if flight.secret.len() < SECRET_BYTES_MIN {
            let problem = format!("is too short: give at least {SECRET_BYTES_MIN} random bytes");
            self.fail_if_strict(Error::violation("secret", problem), &LOGGED)?;
        }
        let lock = &flight.lease.lock;
        let deadline = deadline.into();
        loop {
            match self.acquire(flight.lease.clone(), deadline).await? {
                Acquisition::Granted(lease) => {
                    // Another flight may have published its result between the request and the
                    // grant.
                    let existing = self.await_result(lock, flight.after, Duration::ZERO, deadline);
                    if let Awaited::Landed { fence, sealed } = existing.await? {
                        // Release the lock in the background, so that the result is not delayed.
                        drop(lease);
                        return Ok(self.open_result(flight, fence, &sealed)?);
                    }
                    return self.run_and_publish(flight, lease, deadline, work).await;
                }
                Acquisition::Held { .. } => {
                    let remaining = deadline.at().saturating_duration_since(Instant::now());
                    // Reserve a tenth of the remaining time for the round trip.
                    let wait = remaining - remaining / 10;
                    let margin = Deadline::after(remaining - wait);
                    match self.await_result(lock, flight.after, wait, margin).await? {
                        Awaited::Landed { fence, sealed } => {
                            return Ok(self.open_result(flight, fence, &sealed)?);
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
    async fn run_and_publish<E>(
        &self,
        flight: &SingleFlight,
        lease: Lease,
        deadline: Deadline,
        work: impl AsyncFnOnce(&Lease) -> Result<Vec<u8>, E>,
    ) -> Result<Landed, FlightError<E>> {
        let output = match lease.while_held(work(&lease)).await {
            Ok(Ok(result)) => Zeroizing::new(result),
            Ok(Err(error)) => return Err(FlightError::Work(error)),
            Err(_) => return Err(FlightError::Lost),
        };
        let fence = lease.fence();
        let nonce = self.client.random()?;
        let sealed = flight.sealer(self.id(), fence).seal_versioned(VERSION, &nonce, &output);
        let publishing = tokio::spawn(self.clone().publish(lease, sealed, flight.result_ttl));
        let publish_deadline = deadline.at().max(Instant::now() + PUBLISH_WAIT_MIN);
        if let Ok(Ok(Err(error))) = timeout_at(publish_deadline, publishing).await {
            return Err(error.into());
        }
        Ok(Landed { result: output, fence, shared: false })
    }

    /// Publishes the result. Holds the lock until then, or other callers would repeat the work.
    async fn publish(self, lease: Lease, sealed: Bytes, ttl: Duration) -> Result<(), Error> {
        match self.publish_result(lease.name().clone(), sealed, ttl, true, PUBLISH_TIMEOUT).await {
            Ok(true) => drop(lease.into_name()),
            // No other caller could ever get such a result.
            Err(error @ Error::InvalidArgument { .. }) => return Err(error),
            // The work is done and its result is good. Only the other callers did not get it.
            Ok(false) => tracing::debug!("the lease had ended before the result was published"),
            Err(error) => tracing::warn!(?error, "the result was not published"),
        }
        Ok(())
    }

    fn open_result(
        &self,
        flight: &SingleFlight,
        fence: Fence,
        sealed: &[u8],
    ) -> Result<Landed, Error> {
        let result = flight.sealer(self.id(), fence).open_versioned(VERSION, .., sealed)?;
        Ok(Landed { result, fence, shared: true })
    }
}

#[cfg(test)]
mod tests {
    use jeton_seal::{NONCE_BYTES, OVERHEAD_BYTES, SealError};

    use super::*;

    #[test]
    fn result_opens_only_with_the_same_secret_tenant_lock_and_fence() {
        let sealer = |secret: &str, tenant: &str, lock: &str, fence: u64| {
            let flight = SingleFlight::new(lock, secret.as_bytes());
            flight.sealer(&TenantId::new(tenant).unwrap(), Fence(fence))
        };
        let matching = sealer("secret", "acme", "refresh", 7);
        let sealed = matching.seal_versioned(VERSION, &[9; NONCE_BYTES], b"result");
        assert_eq!(sealed.len(), b"result".len() + OVERHEAD_BYTES);
        assert_eq!(&matching.open_versioned(VERSION, .., &sealed).unwrap()[..], b"result");
        let others = [
            sealer("secreT", "acme", "refresh", 7).open_versioned(VERSION, .., &sealed),
            sealer("secret", "acm", "erefresh", 7).open_versioned(VERSION, .., &sealed),
            sealer("secret", "acme", "refres", 7).open_versioned(VERSION, .., &sealed),
            sealer("secret", "acme", "refresh", 8).open_versioned(VERSION, .., &sealed),
            matching.open_versioned(VERSION, .., &[&sealed[..], &[0]].concat()),
        ];
        assert!(others.iter().all(|other| *other == Err(SealError::Authentication)), "{others:?}");
        let newer = [&[2][..], &sealed[1..]].concat();
        assert_eq!(
            matching.open_versioned(VERSION, .., &newer),
            Err(SealError::Version { version: 2 })
        );
        for short in [&sealed[..0], &sealed[..40]] {
            assert!(matches!(
                matching.open_versioned(VERSION, .., short),
                Err(SealError::Length { .. })
            ));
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
