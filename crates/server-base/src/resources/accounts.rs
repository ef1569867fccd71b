//! Counts what callers use of this node. Each caller has an account, and everything also counts in
//! the account of the node.
//!
//! | account of | counts | until |
//! |---|---|---|
//! | a connection ([`crate::resources::unread_responses`]) | response bytes | they were read |
//! | an identity or a tenant ([`crate::limits`]) | connections, operations | they end |
//! | the node | all of that, for metrics and to find overloading callers | |
//!
//! The owners of the accounts decide how much a caller may use, and how it is refused. Accounts
//! never block: where callers wait for capacity (`connections_max`, pages of listings), semaphores
//! are used. An operation that may return a large response weighs more in its
//! [queue](crate::operations::response_queue), but not here, because accounts count actual usage
//! rather than estimates.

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
    AnswerBytes,
    /// Streams of revocations.
    Watches,
}

/// The current resource usage of a caller, or of the whole node.
#[derive(Debug, Default)]
pub struct Account {
    taken: [AtomicUsize; 4],
    /// The node's account, which also receives every change.
    node: Option<Arc<Account>>,
}

impl Account {
    /// Creates a caller's account under the node's account.
    pub(crate) fn of_caller(node: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self { node: Some(Arc::clone(node)), ..Self::default() })
    }

    /// Returns the amount in use.
    pub(crate) fn taken(&self, what: Resource) -> usize {
        self.taken[what as usize].load(Ordering::Relaxed)
    }

    /// Returns the amount that all callers of the node use together.
    pub(crate) fn taken_by_all(&self, what: Resource) -> usize {
        self.node.as_deref().unwrap_or(self).taken(what)
    }

    /// Counts `amount` as used until the guard is dropped.
    pub(crate) fn take(self: &Arc<Self>, what: Resource, amount: usize) -> Holding {
        let mut holding = Holding { account: Arc::clone(self), what, amount: 0 };
        holding.add(amount);
        holding
    }

    /// Counts one as used, unless `max` are in use.
    pub(crate) fn take_one(self: &Arc<Self>, what: Resource, max: usize) -> Option<Holding> {
        let before = self.add(what, 1);
        let one = Holding { account: Arc::clone(self), what, amount: 1 };
        // Beyond the limit, dropping the guard undoes the increment.
        (before < max).then_some(one)
    }

    fn add(&self, what: Resource, amount: usize) -> usize {
        if let Some(node) = &self.node {
            node.add(what, amount);
        }
        self.taken[what as usize].fetch_add(amount, Ordering::Relaxed)
    }

    fn give_back(&self, what: Resource, amount: usize) {
        if let Some(node) = &self.node {
            node.give_back(what, amount);
        }
        self.taken[what as usize].fetch_sub(amount, Ordering::Relaxed);
    }
}

/// An amount that counts as used until this is dropped.
#[derive(Debug)]
pub struct Holding {
    account: Arc<Account>,
    what: Resource,
    amount: usize,
}

impl Holding {
    /// Creates a guard with an amount of zero.
    pub(crate) fn none(account: Arc<Account>, what: Resource) -> Self {
        Self { account, what, amount: 0 }
    }

    /// Adds to the amount.
    pub(crate) fn add(&mut self, more: usize) {
        self.account.add(self.what, more);
        self.amount += more;
    }

    /// Releases a part of the amount.
    pub(crate) fn give_back(&mut self, part: usize) {
        self.account.give_back(self.what, part);
        self.amount -= part;
    }

    /// Moves `amount` into a new guard, acquiring the difference if this guard holds less.
    pub fn part(&mut self, amount: usize) -> Self {
        let moved = amount.min(self.amount);
        self.amount -= moved;
        let mut part = Self { account: Arc::clone(&self.account), what: self.what, amount: moved };
        part.add(amount - moved);
        part
    }

    /// Whether the guard counts against this account.
    pub(crate) fn is_of(&self, account: &Arc<Account>) -> bool {
        Arc::ptr_eq(&self.account, account)
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        if self.amount > 0 {
            self.account.give_back(self.what, self.amount);
        }
    }
}

/// Maximum number of entries in a per-caller map.
pub(crate) const CALLERS_MAX: usize = 10_000;
/// The longest delay of a refusal.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Evicts unneeded entries from a full map. If at least half remain, clears the map, so that a
/// caller that keeps inventing names can't force a scan on every insertion.
pub(crate) fn make_room<K, V>(callers: &mut HashMap<K, V>, is_needed: impl Fn(&V) -> bool) {
    if callers.len() < CALLERS_MAX {
        return;
    }
    callers.retain(|_, caller| is_needed(caller));
    if callers.len() >= CALLERS_MAX / 2 {
        callers.clear();
    }
}

/// Returns when to send the next refusal: `interval` after the last one, but between `delay_min`
/// and [`REFUSAL_DELAY_MAX`] from now.
pub(crate) fn refuse_at(last: Instant, behind: Duration, pause: Duration, now: Instant) -> Instant {
    (last + behind).clamp(now + pause, now + PAUSE_MAX)
}
