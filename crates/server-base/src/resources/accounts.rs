//! Tracks how much of this node's resources callers use. Each caller has an account, and the node's
//! own account holds the total.
//!
//! | account of | counts | until |
//! |---|---|---|
//! | a connection ([`crate::resources::unread_responses`]) | response bytes | they were read |
//! | an identity or a tenant ([`crate::limits`]) | connections, operations | they end |
//! | the node | all of that, for metrics and to find overloading callers | |
//!
//! Accounts only count. The module that owns an account sets the limits, and refuses callers. Where
//! callers must wait for capacity (`connections_max`, pages of listings), semaphores are used
//! instead.
//!
//! Accounts count actual usage, not estimates. An operation that may return a large response counts
//! once here, although it has a higher weight in its [queue](crate::operations::response_queue).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// A kind of resource that accounts track.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Resource {
    /// Open connections.
    Connections,
    /// Operations that wait for their response.
    Operations,
    /// Bytes of responses that are ready, but not read by their caller.
    ResponseBytes,
    /// Open streams on which callers watch revocations.
    Watches,
}

/// The current resource usage of a caller, or of the whole node.
#[derive(Debug, Default)]
pub struct Account {
    /// One counter for each variant of `Resource`.
    usage: [AtomicUsize; 4],
    /// The node's account, to which this account's usage is added. `None` if there is no parent
    /// account.
    node: Option<Arc<Account>>,
}

impl Account {
    /// Creates the resource account of one caller. Its usage is also added to `node`, the account
    /// of the whole node.
    pub(crate) fn for_caller(node: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self { node: Some(Arc::clone(node)), ..Self::default() })
    }

    /// Returns the amount in use.
    pub(crate) fn usage(&self, resource: Resource) -> usize {
        self.usage[resource as usize].load(Ordering::Relaxed)
    }

    /// Returns the amount that all callers of the node use together.
    pub(crate) fn node_usage(&self, resource: Resource) -> usize {
        self.node.as_deref().unwrap_or(self).usage(resource)
    }

    /// Counts `amount` as used until the guard is dropped.
    pub(crate) fn acquire(self: &Arc<Self>, resource: Resource, amount: usize) -> UsageGuard {
        let mut guard = UsageGuard { account: Arc::clone(self), resource, amount: 0 };
        guard.add(amount);
        guard
    }

    /// Acquires one unit of `resource`, or returns `None` if `max` units are already in use.
    pub(crate) fn try_acquire_one(
        self: &Arc<Self>,
        resource: Resource,
        max: usize,
    ) -> Option<UsageGuard> {
        let previous_usage = self.add(resource, 1);
        let guard = UsageGuard { account: Arc::clone(self), resource, amount: 1 };
        // If the limit was already reached, the guard is dropped here, which releases the unit
        // again.
        (previous_usage < max).then_some(guard)
    }

    /// Adds `amount` to this account and to the node's. Returns this account's previous usage.
    fn add(&self, resource: Resource, amount: usize) -> usize {
        if let Some(node) = &self.node {
            node.add(resource, amount);
        }
        self.usage[resource as usize].fetch_add(amount, Ordering::Relaxed)
    }

    fn release(&self, resource: Resource, amount: usize) {
        if let Some(node) = &self.node {
            node.release(resource, amount);
        }
        self.usage[resource as usize].fetch_sub(amount, Ordering::Relaxed);
    }
}

/// Counts an amount of a resource as used in an account, until the guard is dropped.
#[derive(Debug)]
pub struct UsageGuard {
    account: Arc<Account>,
    resource: Resource,
    amount: usize,
}

impl UsageGuard {
    /// Creates a guard with an amount of zero.
    pub(crate) fn empty(account: Arc<Account>, resource: Resource) -> Self {
        Self { account, resource, amount: 0 }
    }

    /// Counts `amount` more of the resource as used by this guard.
    pub(crate) fn add(&mut self, amount: usize) {
        self.account.add(self.resource, amount);
        self.amount += amount;
    }

    /// Releases `amount` of the resource that this guard holds.
    pub(crate) fn release(&mut self, amount: usize) {
        self.account.release(self.resource, amount);
        self.amount -= amount;
    }

    /// Moves `amount` of the resource from this guard into a new guard. If this guard holds less
    /// than `amount`, the missing part is added to the account's usage.
    pub fn split_off(&mut self, amount: usize) -> Self {
        let moved_amount = amount.min(self.amount);
        self.amount -= moved_amount;
        let mut new_guard = Self {
            account: Arc::clone(&self.account),
            resource: self.resource,
            amount: moved_amount,
        };
        new_guard.add(amount - moved_amount);
        new_guard
    }

    /// Whether the guard counts against this account.
    pub(crate) fn belongs_to(&self, account: &Arc<Account>) -> bool {
        Arc::ptr_eq(&self.account, account)
    }
}

impl Drop for UsageGuard {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.account.release(self.resource, self.amount);
        }
    }
}

/// Maximum number of entries in a per-caller map.
pub(crate) const TRACKED_CALLERS_MAX: usize = 10_000;
/// The longest delay of a refusal.
pub(crate) const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(5);

/// Evicts unneeded entries if the map has [`TRACKED_CALLERS_MAX`] entries. If the map is still half
/// full afterwards, clears it completely. Without the clearing, a caller that keeps inventing names
/// could keep the map full, and force a scan on every insertion.
pub(crate) fn evict_if_full<K, V>(callers: &mut HashMap<K, V>, is_needed: impl Fn(&V) -> bool) {
    if callers.len() < TRACKED_CALLERS_MAX {
        return;
    }

    callers.retain(|_, caller| is_needed(caller));
    if callers.len() >= TRACKED_CALLERS_MAX / 2 {
        callers.clear();
    }
}

/// Returns when to send the next delayed refusal. That is `last_refusal_at + interval`, but no
/// sooner than `delay_min` and no later than [`REFUSAL_DELAY_MAX`] from now.
pub(crate) fn next_refusal_time(
    last_refusal_at: Instant,
    interval: Duration,
    delay_min: Duration,
    now: Instant,
) -> Instant {
    (last_refusal_at + interval).clamp(now + delay_min, now + REFUSAL_DELAY_MAX)
}
