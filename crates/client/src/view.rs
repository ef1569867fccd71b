//! A resource server's local view of revocations. `check` works in memory: it sends no request and
//! never waits.
//!
//! A background task updates the view through a [`crate::Watcher`], which delivers a snapshot and
//! then every event. The view's age is the time since the latest acknowledged heartbeat was sent.
//! It is measured on a clock that keeps running while the machine is suspended. A view that is
//! older than [`ViewOptions::max_staleness`] reports no token as active, unless [`OnStale::Allow`]
//! is set.

mod marks;
mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use jeton_types::access::{self, Access, Claims, Denied};
use jeton_types::ids::Position;
use jeton_types::limits::ID_BYTES_MAX;
use jeton_wire::decode::Consistency;
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::client::Deadline;
use crate::client::tenant::Tenant;
use crate::error::Error;
use crate::operations::watch::{Begin, Notice};
use marks::RevocationIndex;

/// The interval at which the view removes expired revocations from its index.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// The number of watcher errors buffered for callers of [`RevocationView::fresh`].
const ERROR_CHANNEL_CAPACITY: usize = 16;

/// The behaviour of a view that is older than [`ViewOptions::max_staleness`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnStale {
    /// Returns [`Verdict::Stale`] instead of [`Verdict::Active`]. [`RevocationView::check_or_ask`]
    /// then queries the cluster.
    #[default]
    Deny,
    /// Reports no token as active. This is an alias of [`OnStale::Deny`].
    Ask,
    /// Keeps using the last known state, so a disconnected server may accept revoked tokens. A view
    /// that has never loaded still reports no token as active.
    Allow,
}

/// Settings of a view.
#[derive(Debug, Clone, Copy)]
pub struct ViewOptions {
    /// The maximum age at which the view counts as fresh. Default 3 s.
    pub max_staleness: Duration,
    /// The behaviour when the view is older than `max_staleness`. Default [`OnStale::Deny`].
    pub on_stale: OnStale,
    /// The interval of the heartbeats that confirm that the view is up to date. Default 200 ms.
    pub probe_every: Duration,
    /// The read timeout, after which the view switches to another node. Default 1 s.
    pub silence_max: Duration,
}

impl Default for ViewOptions {
    fn default() -> Self {
        Self {
            max_staleness: Duration::from_secs(3),
            on_stale: OnStale::Deny,
            probe_every: Duration::from_millis(200),
            silence_max: Duration::from_secs(1),
        }
    }
}

/// Whether an access token may be used, as far as the view knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// No revocation in force applies to the token. The caller must check its signature and expiry.
    Active,
    /// The token must not be used.
    Denied(Denied),
    /// The view can't decide, so don't accept the token without querying the cluster. Either the
    /// view is out of date, or the token is older than the retained revocation history, or a claim
    /// is not a valid id. Contains the view's age, or `None` if the view has never been up to date.
    Stale(Option<Duration>),
}

impl Verdict {
    /// Returns whether the token may be used.
    #[must_use]
    pub fn allows(self) -> bool {
        self == Self::Active
    }
}

/// An in-memory copy of a tenant's revocations, for checking access tokens without a request. A
/// background task updates the view until it is dropped. See [`Tenant::view`].
pub struct RevocationView {
    shared: Arc<SharedViewState>,
    tenant: Tenant,
    options: ViewOptions,
    task: AbortHandle,
}

struct SharedViewState {
    revocation_index: ArcSwap<RevocationIndex>,
    clock: fn() -> Duration,
    /// The send time of the latest acknowledged heartbeat, in nanoseconds on `clock`. One is added
    /// to the time, so that 0 can mean that no heartbeat has been acknowledged.
    confirmed_at_ns: AtomicU64,
    received_position: watch::Sender<Position>,
    /// Passes the watcher's errors to [`RevocationView::fresh`], until the view has loaded for the
    /// first time.
    errors: broadcast::Sender<Error>,
}

impl SharedViewState {
    /// Installs a rebuilt index. `None` means that the current index stays in use.
    fn replace_index(&self, rebuilt_index: Option<RevocationIndex>) {
        if let Some(index) = rebuilt_index {
            self.revocation_index.store(Arc::new(index));
        }
    }

    /// Stores the send time of a heartbeat that the node has acknowledged.
    fn set_confirmed_at(&self, sent_at: Duration) {
        self.confirmed_at_ns.store(sent_at.as_nanos() as u64 + 1, Ordering::Release);
    }

    /// Returns the send time of the latest acknowledged heartbeat. The view contains every
    /// revocation that was committed before that time.
    fn confirmed_at(&self) -> Option<Duration> {
        self.confirmed_at_ns.load(Ordering::Acquire).checked_sub(1).map(Duration::from_nanos)
    }
}

impl Tenant {
    /// Starts a view of this tenant's revocations. It is stale until its first snapshot has
    /// arrived: see [`RevocationView::fresh`].
    ///
    /// # Errors
    /// [`Error::Entropy`] if no random key can be generated.
    pub fn view(&self, options: ViewOptions) -> Result<RevocationView, Error> {
        let hash_seed = u64::from_le_bytes(self.client.random_bytes()?);
        let shared = Arc::new(SharedViewState {
            revocation_index: ArcSwap::from_pointee(RevocationIndex::new(hash_seed)),
            clock: self.client.config().clock,
            confirmed_at_ns: AtomicU64::new(0),
            received_position: watch::Sender::new(Position(0)),
            errors: broadcast::Sender::new(ERROR_CHANNEL_CAPACITY),
        });

        let update_loop = run_updates(self.clone(), Arc::clone(&shared), options, hash_seed);
        let task = tokio::spawn(update_loop).abort_handle();
        Ok(RevocationView { shared, tenant: self.strict(), options, task })
    }
}

impl Drop for RevocationView {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Applies the watcher's notices to the view, until the task is aborted.
async fn run_updates(
    tenant: Tenant,
    shared: Arc<SharedViewState>,
    options: ViewOptions,
    hash_seed: u64,
) {
    let mut watcher = tenant.watch(Begin::Snapshot, options.probe_every, options.silence_max);
    let mut prune_at = Instant::now() + PRUNE_INTERVAL;
    loop {
        let position = match watcher.receive().await {
            Ok(Notice::Snapshot { entries, place: cursor }) => {
                shared
                    .revocation_index
                    .store(Arc::new(RevocationIndex::from_snapshot(hash_seed, &entries)));
                cursor.position
            }
            Ok(Notice::Changed(entry)) => {
                let enlarged_index = shared.revocation_index.load().apply(&entry);
                shared.replace_index(enlarged_index);
                entry.position
            }
            Ok(Notice::Fresh { place: cursor, .. }) => {
                shared
                    .revocation_index
                    .load()
                    .set_horizon(watcher.history_start, watcher.formed_at);
                // The cluster writes the events of a bulk revocation gradually, in a background
                // sweep. Until that ends, the view lacks revocations and is not fresh.
                if !watcher.is_incomplete {
                    shared.set_confirmed_at(watcher.confirmed_at);
                }

                if Instant::now() >= prune_at {
                    prune_at = Instant::now() + PRUNE_INTERVAL;
                    let pruned_index = shared.revocation_index.load().prune(cursor.at);
                    shared.replace_index(pruned_index);
                }
                cursor.position
            }
            // The tenant or the API key may be created later, so keep retrying.
            Err(error) => {
                if shared.confirmed_at().is_none() {
                    // Sending fails if no task is waiting, which is fine.
                    let _ = shared.errors.send(error);
                }
                continue;
            }
        };

        // Notify even if the log position is unchanged: tasks that wait for freshness must check
        // again.
        shared.received_position.send_replace(position);
    }
}

impl RevocationView {
    /// Checks in memory whether an access token may be used. The check does no I/O, and never
    /// blocks or allocates. A token that is known to be revoked is denied even if the view is
    /// stale.
    pub fn check(&self, claims: &Claims<'_>) -> Verdict {
        // Read the time of the last acknowledged heartbeat first, then the revocations, and the
        // clock last. If this task is paused in between, the revocations that it has read may be
        // out of date. With this order, the pause counts towards the view's age, so the check
        // returns `Stale` even if the view has caught up in the meantime.
        let confirmed_at = self.shared.confirmed_at();
        let revocation_index = self.shared.revocation_index.load();
        let Ok(access) = access::check_claims(&**revocation_index, claims);
        if let Access::Denied(denied) = access {
            return Verdict::Denied(denied);
        }

        // The view has found no revocation. That doesn't prove that the token is active if the
        // token is older than the retained revocation history, if one of its ids is invalid, or if
        // it has a `jti` but no client to look the `jti` up with.
        let ids = [claims.jti, claims.subject, claims.client, claims.device, claims.session];
        let lacks_client = claims.jti.is_some() && claims.client.is_none();
        let is_conclusive = !lacks_client
            && revocation_index.covers(claims)
            && ids.into_iter().flatten().all(is_valid_id);
        if !is_conclusive {
            return Verdict::Stale(self.staleness());
        }

        // A view that has never loaded doesn't get here: its index covers no token.
        if self.options.on_stale == OnStale::Allow {
            return Verdict::Active;
        }
        match confirmed_at.map(|at| (self.shared.clock)().saturating_sub(at)) {
            Some(age) if age <= self.options.max_staleness => Verdict::Active,
            age => Verdict::Stale(age),
        }
    }

    /// Checks in memory whether an access token may be used, and queries the cluster if the view is
    /// stale.
    ///
    /// # Errors
    /// Fails if the call to [`Tenant::check_access`] fails. Don't accept the token in that case.
    pub async fn check_or_ask(
        &self,
        claims: &Claims<'_>,
        deadline: impl Into<Deadline>,
    ) -> Result<Verdict, Error> {
        let verdict = self.check(claims);
        if !matches!(verdict, Verdict::Stale(_)) {
            return Ok(verdict);
        }

        let tokens = [*claims];
        let check_response =
            self.tenant.check_access(&tokens, Consistency::Linearizable, deadline).await?;
        Ok(match check_response.value.first() {
            Some(Access::Active) => Verdict::Active,
            Some(Access::Denied(denied)) => Verdict::Denied(*denied),
            None => verdict,
        })
    }

    /// Returns the view's age: the time since it was last known to contain all revocations. Returns
    /// `None` until a heartbeat has confirmed the first snapshot.
    #[must_use]
    pub fn staleness(&self) -> Option<Duration> {
        self.shared.confirmed_at().map(|at| (self.shared.clock)().saturating_sub(at))
    }

    /// Returns the log position up to which the view has received all events.
    #[must_use]
    pub fn position(&self) -> Position {
        *self.shared.received_position.borrow()
    }

    /// Returns the number of revocations in the view.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.shared.revocation_index.load().len()
    }

    /// Returns the memory that the view's revocations use, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shared.revocation_index.load().bytes()
    }

    /// Returns whether the view contains no revocation.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits until the view is fresh and contains every event up to the log position `position`.
    ///
    /// # Errors
    /// [`Error::DeadlineExceeded`] if the view doesn't become fresh in time. Until the view has
    /// loaded for the first time, also fails with the errors of [`crate::Watcher::try_next`].
    pub async fn fresh(
        &self,
        position: Position,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let mut position_receiver = self.shared.received_position.subscribe();
        let mut errors = self.shared.errors.subscribe();

        let is_fresh = |received: &Position| {
            // After a new snapshot, the view can't accept tokens until a heartbeat response has
            // reported the start of the retained history. With empty claims, `covers` tests only
            // that.
            let knows_history_start =
                self.shared.revocation_index.load().covers(&Claims::default());
            let age = self.staleness();
            knows_history_start
                && *received >= position
                && age.is_some_and(|age| age <= self.options.max_staleness)
        };

        tokio::select! {
            biased;
            // The sender lives in `self.shared`, so it can't be closed here.
            _ = position_receiver.wait_for(is_fresh) => Ok(()),
            Ok(error) = errors.recv() => Err(error),
            () = tokio::time::sleep_until(deadline.into().at()) => Err(Error::DeadlineExceeded {
                outcome_unknown: false,
                attempts: 1,
                last: Some("the view did not become fresh".to_owned()),
            }),
        }
    }
}

/// Returns whether `text` is a valid id. Printable ASCII takes a fast path.
fn is_valid_id(text: &str) -> bool {
    // Unlike `all`, this `fold` has no early exit, so the compiler can vectorize it.
    let is_printable_ascii =
        text.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    (1..=ID_BYTES_MAX).contains(&text.len())
        && (is_printable_ascii || !text.contains(char::is_control))
}

impl std::fmt::Debug for RevocationView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RevocationView").field("len", &self.len()).finish_non_exhaustive()
    }
}
