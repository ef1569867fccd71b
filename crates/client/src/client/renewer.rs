//! Renews all leases of a client. For each tenant and interval it sends one command, for up to 256
//! leases.
//!
//! One task runs while there are leases to renew. It holds them weakly: a lease that is dropped is
//! not renewed any more.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jeton_types::command::{LeaseName, Renew};
use jeton_types::ids::TenantId;
use jeton_types::limits;
use jeton_wire::operation::Mutation as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::client::Deadline;
use crate::client::hold::Hold;
use crate::client::tenant::{Tenant, answer_to, unless_refused};
use crate::error::Error;
use crate::transport::retry::Repeat;

/// Leases that are due within this fraction (1/n) of their duration are renewed along with those
/// that are due now.
const ALONG_PART: u32 = 6;
/// The attempt timeout of a renewal is this fraction (1/n) of the shortest lease in the batch.
const PACE_PART: u32 = 6;
/// A failed renewal is retried after this fraction (1/n) of the lease's duration.
const AGAIN_PART: u32 = 30;

#[derive(Default)]
struct RenewalQueue {
    holds: Vec<Weak<Hold>>,
    running: bool,
}

/// The task that renews all leases of a client.
#[derive(Default)]
pub(crate) struct Renewer {
    kept: Mutex<RenewalQueue>,
    more: Notify,
}

impl Renewer {
    /// Adds a lease to renew. Needs a tokio runtime.
    pub(crate) fn take_in(self: &Arc<Self>, hold: &Arc<Hold>) {
        let mut kept = self.kept.lock();
        kept.holds.push(Arc::downgrade(hold));
        if !std::mem::replace(&mut kept.running, true) {
            tokio::spawn(Arc::clone(self).run());
        }
        drop(kept);
        self.more.notify_one();
    }

    async fn run(self: Arc<Self>) {
        while let Some(next) = self.renew_due() {
            tokio::select! {
                biased;
                () = self.more.notified() => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }

    /// Sends the renewals that are due. Returns when to check again; `None` when no leases are
    /// left.
    fn renew_due(self: &Arc<Self>) -> Option<Instant> {
        let now = Instant::now();
        let held: Vec<Arc<Hold>> = {
            let mut kept = self.kept.lock();
            kept.holds.retain(|hold| hold.upgrade().is_some_and(|hold| hold.until() > now));
            let held: Vec<_> = kept.holds.iter().filter_map(Weak::upgrade).collect();
            kept.running = !held.is_empty();
            held
        };
        let next = held.iter().map(|hold| hold.due()).min()?;
        if next > now {
            return Some(next);
        }
        let mut due: BTreeMap<TenantId, Vec<Arc<Hold>>> = BTreeMap::new();
        for hold in held.into_iter().filter(|hold| hold.due() <= now + hold.ttl / ALONG_PART) {
            // Don't renew the lease again until this renewal completes or the lease expires.
            hold.set_due(hold.until());
            due.entry(hold.tenant.id().clone()).or_default().push(hold);
        }
        for holds in due.into_values() {
            for batch in holds.chunks(limits::RENEW_LEASES_MAX) {
                let renewer = Arc::clone(self);
                let batch = batch.to_vec();
                tokio::spawn(async move {
                    renew(&batch).await;
                    renewer.more.notify_one();
                });
            }
        }
        Some(now)
    }
}

/// Renews leases of one tenant.
async fn renew(batch: &[Arc<Hold>]) {
    let Some(first) = batch.first() else { return };
    let sent_at = Instant::now();
    let shortest = batch.iter().map(|hold| hold.ttl).min().unwrap_or(Duration::ZERO);
    let until = batch.iter().map(|hold| hold.until()).min().unwrap_or(sent_at);
    let names: Vec<_> = batch.iter().map(|hold| hold.name.clone()).collect();
    let pace = shortest / PACE_PART;
    match first.tenant.renew_paced(&names, pace, Deadline::from(until)).await {
        Ok(lost) => {
            for (place, hold) in batch.iter().enumerate() {
                if lost.contains(&place) {
                    hold.lose();
                } else {
                    hold.renewed(sent_at);
                }
            }
        }
        Err(error) => {
            tracing::debug!(%error, "leases were not renewed");
            let now = Instant::now();
            for hold in batch {
                hold.set_due(now + hold.ttl / AGAIN_PART);
            }
        }
    }
}

impl Tenant {
    /// Renews leases, and tries another node after `attempt_timeout`. Returns the indexes of lost
    /// leases.
    pub(crate) async fn renew_paced(
        &self,
        leases: &[LeaseName],
        pace: Duration,
        deadline: Deadline,
    ) -> Result<Vec<usize>, Error> {
        let renew = Renew { leases: leases.to_vec() };
        let header = self.new_header()?;
        let make = Box::new(|| renew.request(header));
        let response = self.call_paced(Repeat::Named, pace, deadline, make).await?;
        let lost = unless_refused(answer_to::<Renew>(response)?)?;
        Ok(lost.into_iter().map(|place| place as usize).collect())
    }
}
