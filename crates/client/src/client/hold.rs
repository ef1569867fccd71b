//! The deadline of a lease and the time of its next renewal. `lease.rs` explains why the
//! holder's deadline always comes before the cluster's.

use std::time::Duration;

use jeton_types::command::LeaseName;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::tenant::Tenant;

/// Largest error of a monotonic clock's rate, in percent.
const RATE_ERROR_PERCENT: u32 = 2;
/// A lease is renewed after this fraction (1/n) of its duration.
const RENEW_PART: u32 = 3;

/// The state of a lease, shared with the [`Renewer`](crate::client::renewer::Renewer).
pub(crate) struct Hold {
    pub(crate) tenant: Tenant,
    pub(crate) name: LeaseName,
    pub(crate) ttl: Duration,
    /// The holder's local deadline, which is earlier than the lease's expiry in the cluster.
    pub(crate) until: watch::Sender<Instant>,
    /// The time of the next renewal.
    due: Mutex<Instant>,
}

impl Hold {
    /// Creates the state of a lease whose acquire request was sent at `sent_at`.
    pub(crate) fn new(tenant: Tenant, name: LeaseName, ttl: Duration, sent: Instant) -> Self {
        let until = watch::Sender::new(own_deadline(sent, ttl));
        Self { tenant, name, ttl, until, due: Mutex::new(sent + ttl / RENEW_PART) }
    }

    /// Restarts the lease from a renewal sent at `sent_at`, even if its deadline has passed.
    pub(crate) fn restart(&self, sent: Instant) {
        self.until.send_replace(own_deadline(sent, self.ttl));
        self.set_due(sent + self.ttl / RENEW_PART);
    }

    /// Returns the time of the next renewal.
    pub(crate) fn due(&self) -> Instant {
        *self.due.lock()
    }

    pub(crate) fn set_due(&self, due: Instant) {
        *self.due.lock() = due;
    }

    /// Returns the time at which the holder must stop relying on the lease.
    pub(crate) fn until(&self) -> Instant {
        *self.until.borrow()
    }

    /// Extends the lease after a successful request that was sent at `sent_at`. A lease that was
    /// lost in the meantime stays lost.
    pub(crate) fn renewed(&self, sent: Instant) {
        let now = Instant::now();
        self.until.send_if_modified(|until| {
            let later = own_deadline(sent, self.ttl);
            let extends = now < *until && later > *until;
            if extends {
                *until = later;
            }
            extends
        });
        self.set_due(sent + self.ttl / RENEW_PART);
    }

    /// Ends the lease now, whatever its deadline was.
    pub(crate) fn lose(&self) {
        let now = Instant::now();
        self.until.send_if_modified(|until| {
            let earlier = *until > now;
            if earlier {
                *until = now;
            }
            earlier
        });
    }
}

/// Returns the holder's deadline for a request sent at `sent_at`, with a margin for clock drift.
fn own_deadline(sent: Instant, ttl: Duration) -> Instant {
    sent + ttl * (100 - 2 * RATE_ERROR_PERCENT) / 100
}
