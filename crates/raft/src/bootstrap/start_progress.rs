//! Reports the progress of a starting node to its operator, and receives `cluster init` requests.

use std::sync::Arc;

use futures::future::BoxFuture;
use jeton_core::ids::ClusterId;
use jeton_core::ip::with_brackets;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::{Flags, list_of};
use crate::peer::handler::Identity;

/// The startup phase of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// The node opens the files in its directory.
    #[default]
    Opening,
    /// The node has no cluster, or its cluster is not formed yet.
    Waiting,
    /// The node has its identity, and applies committed entries.
    Recovering,
    /// The node takes part in this cluster.
    Started(ClusterId),
}

/// The state of a node that does not serve yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartState {
    /// The current startup phase.
    pub phase: Phase,
    /// The node's id and cluster, once they are assigned.
    pub identity: Option<Identity>,
    /// Peer addresses of the cluster that the node is forming for an init request.
    pub forming: Option<Vec<String>>,
    /// Peer addresses that did not respond to the node's probes.
    pub missing: Vec<String>,
    /// Names in `--join` that can't be resolved, each with the reason.
    pub unresolved: Vec<String>,
    /// A formed cluster that does not know this node, and the address at which it was found.
    pub foreign: Option<(ClusterId, String)>,
    /// The latest reason why the cluster can't be formed, as a message for the operator.
    pub refusal: Option<String>,
    /// Number of refusals so far.
    pub refusals: u64,
}

/// Why a cluster was not formed when an operator asked for it. Repeating the call is safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitError {
    /// The list of members is invalid.
    #[error("{0}")]
    Members(String),
    /// The cluster can't be formed, for the given reason.
    #[error("{0}")]
    Refused(String),
    /// The node has started as a member of a cluster that this call did not form.
    #[error(
        "the node has meanwhile started in a cluster that it was not asked to form: repeat the call"
    )]
    Started,
    /// The deadline passed.
    #[error("the deadline passed, and the cluster is not formed: {0}")]
    DeadlineExceeded(String),
}

/// The progress of a starting node, and its pending init request.
#[derive(Debug)]
pub struct StartProgress {
    own: String,
    pub(super) flags: Flags,
    order: Mutex<Order>,
    ordered: Notify,
    state: watch::Sender<StartState>,
}

/// A pending `cluster init` request.
#[derive(Debug, Default)]
struct Order {
    members: Option<Vec<String>>,
    /// Number of calls that wait for the result. If the last call gives up before the node is
    /// stamped, the request is dropped.
    waiting: usize,
    /// The members that were probed last, and those of them that didn't respond. This outlives the
    /// request, because a retried call may time out before the next probe.
    absent: (Vec<String>, Vec<String>),
    /// Whether stamping has begun, after which the request can't be cancelled.
    settled: bool,
}

impl Order {
    /// Drops the request if no call waits for it and it can still be cancelled.
    fn drop_unwanted(&mut self) {
        if self.waiting == 0 && !self.settled {
            self.members = None;
        }
    }
}

impl StartProgress {
    /// Creates the progress tracker for the node whose peer address is `own_address`.
    #[must_use]
    pub fn new(own: String, flags: Flags) -> Arc<Self> {
        let state = watch::Sender::new(StartState::default());
        Arc::new(Self { own, flags, order: Mutex::default(), ordered: Notify::new(), state })
    }

    /// Returns a snapshot of the startup state.
    #[must_use]
    pub fn state(&self) -> StartState {
        self.state.borrow().clone()
    }

    /// Returns a message that explains why the node doesn't serve yet, and what to do.
    #[must_use]
    pub fn why(&self) -> String {
        let state = self.state();
        let own = &self.own;
        match (state.phase, &state.identity) {
            (Phase::Opening, _) => "it opens its data directory".to_owned(),
            (Phase::Recovering | Phase::Started(_), _) => {
                "it applies what was committed before it stopped".to_owned()
            }
            (Phase::Waiting, place) => {
                let waits = match place {
                    Some(Identity { cluster, node }) => {
                        format!("it waits, as node {node}, for cluster {cluster} to be formed")
                    }
                    None if self.flags.expect > 0 => {
                        format!("it waits for the {} first members", self.flags.expect)
                    }
                    None if state.foreign.is_some() => {
                        "it waits to be added to a cluster".to_owned()
                    }
                    None => "it waits for a cluster: add it (jeton cluster add --voter), or \
                             form one (jeton cluster init)"
                        .to_owned(),
                };
                let missing = (!state.missing.is_empty())
                    .then(|| format!("no answer from {}", state.missing.join(", ")));
                let foreign = state.foreign.map(|(cluster, at)| {
                    format!(
                        "cluster {cluster} at {at} does not know it: jeton cluster add {own} \
                         --voter"
                    )
                });
                let unresolved = (!state.unresolved.is_empty()).then(|| {
                    let names = state.unresolved.join(", ");
                    format!("it can't resolve {names}: check --join and the name servers")
                });
                let all = [Some(waits), unresolved, missing, foreign, state.refusal];
                all.into_iter().flatten().collect::<Vec<_>>().join("; ")
            }
        }
    }

    /// Forms a cluster of `members`, which must include this node's address. An empty list means
    /// the list in the flags, or else this node alone. Returns the cluster id once the node runs.
    ///
    /// Nothing is written before all members have responded. If they don't respond before the
    /// deadline, the request is dropped. Once they have, the node completes the request on its own,
    /// even across restarts, and a retried call waits for the result.
    ///
    /// # Errors
    /// Returns an [`InitError`] if this call didn't form the cluster. The call is safe to retry.
    pub fn init<'a>(
        &'a self,
        members: &'a [String],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ClusterId, InitError>> {
        Box::pin(async move {
            let members = self.named(members)?;
            let mut states = self.state.subscribe();
            let known = states.wait_for(|state| state.phase != Phase::Opening);
            if timeout_at(deadline, known).await.is_err() {
                return Err(InitError::DeadlineExceeded(self.why()));
            }
            // Read the counter first, because any later refusal may belong to this request.
            let before = states.borrow_and_update().refusals;
            let _waiting = self.order(&members)?;
            loop {
                let now = states.borrow_and_update().clone();
                if let (Phase::Started(cluster), Some(forming)) = (now.phase, &now.forming)
                    && *forming == members
                {
                    return Ok(cluster);
                }
                if let Phase::Started(_) = now.phase {
                    return Err(InitError::Started);
                }
                if let Some(words) = now.refusal.filter(|_| now.refusals > before) {
                    return Err(InitError::Refused(words));
                }
                if timeout_at(deadline, states.changed()).await.is_err() {
                    return Err(InitError::DeadlineExceeded(self.why_not_formed(&members)));
                }
            }
        })
    }

    fn why_not_formed(&self, members: &[String]) -> String {
        let words = self.why();
        let order = self.order.lock();
        let (asked, absent) = &order.absent;
        if asked != members || absent.is_empty() || !self.state.borrow().missing.is_empty() {
            return words;
        }
        format!("{words}; no answer from {}", absent.join(", "))
    }

    /// Records which of the probed members didn't respond.
    pub(super) fn asked(&self, members: &[String], absent: Vec<String>) {
        self.order.lock().absent = (members.to_vec(), absent);
    }

    /// Validates and sorts the member list; see [`StartProgress::init`].
    fn named(&self, members: &[String]) -> Result<Vec<String>, InitError> {
        let named = if members.is_empty() { &self.flags.join } else { members };
        let named = if named.is_empty() { std::slice::from_ref(&self.own) } else { named };
        let flags = Flags { expect: 0, join: named.to_vec() };
        let list = list_of(&flags, &self.own);
        let wrong = |words: String| Err(InitError::Members(words));
        if list.len() as u64 > super::FIRST_MEMBERS_MAX {
            return wrong(format!(
                "a cluster starts with at most {} nodes",
                super::FIRST_MEMBERS_MAX
            ));
        }
        if list.iter().any(|address| !address.contains(':') || address.contains(char::is_control)) {
            return wrong("a member is not host:port: name the peer addresses".to_owned());
        }
        if let Some(meant) = list.iter().find_map(|address| with_brackets(address)) {
            return wrong(format!("an IPv6 address needs brackets: write {meant}"));
        }
        if !list.contains(&self.own) {
            let own = &self.own;
            let list = list.join(", ");
            return wrong(format!(
                "this node, {own}, is not among the members {list}: name it too"
            ));
        }
        Ok(list)
    }

    fn order(&self, members: &[String]) -> Result<OrderGuard<'_>, InitError> {
        let refused = |words: String| Err(InitError::Refused(words));
        let mut order = self.order.lock();
        let state = self.state();
        let forming = state.forming.as_deref().or(order.members.as_deref());
        match (forming, state.identity) {
            _ if matches!(state.phase, Phase::Started(_) | Phase::Recovering) => {}
            (Some(forming), _) if forming != members => {
                return refused(format!(
                    "this node already forms a cluster of {}: repeat the call with the same \
                     members, or empty the data directories of all of them and begin again",
                    forming.join(", ")
                ));
            }
            (None, _) if self.flags.expect > 0 => {
                return refused(format!(
                    "this node was started with --bootstrap-expect {}, and forms its cluster by \
                     itself: jeton cluster status shows what it waits for",
                    self.flags.expect
                ));
            }
            (None, Some(Identity { cluster, node })) => return refused(taken(cluster, node)),
            _ => {}
        }
        if order.members.is_none() {
            order.members = Some(members.to_vec());
            // An earlier request's refusal doesn't apply to this request.
            self.change(|state| state.refusal = None);
        }
        order.waiting += 1;
        drop(order);
        self.ordered.notify_one();
        Ok(OrderGuard(self))
    }

    /// Returns the members of the pending init request, if any.
    pub(super) fn ordered(&self) -> Option<Vec<String>> {
        self.order.lock().members.clone()
    }

    /// Waits for an init request.
    pub(super) async fn next_order(&self) {
        self.ordered.notified().await;
    }

    /// Makes the request for `members` irrevocable. Returns false if it is no longer pending.
    pub(super) fn settle(&self, members: &[String]) -> bool {
        let mut order = self.order.lock();
        let stands = order.members.as_deref() == Some(members);
        order.settled = stands;
        stands
    }

    /// Records why the cluster can't be formed, and drops the request unless it is irrevocable.
    pub(super) fn refuse(&self, words: String) {
        let mut order = self.order.lock();
        if !order.settled {
            order.members = None;
        }
        drop(order);
        if self.state.borrow().refusal.as_ref() != Some(&words) {
            tracing::warn!(why = words, "the cluster can't be formed yet");
        }
        self.change(|state| {
            state.refusal = Some(words);
            state.refusals += 1;
        });
    }

    /// Refuses any pending request, because the node has accepted another node's offer.
    pub(super) fn overtaken(&self, place: Identity) {
        if self.order.lock().members.is_some() {
            self.refuse(taken(place.cluster, place.node));
        }
    }

    /// Updates the state, and notifies watchers if it changed.
    pub(crate) fn change(&self, change: impl FnOnce(&mut StartState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    /// Submits an init request on the node's own behalf. Called when DNS discovery finds exactly
    /// `members`, and this node sorts first.
    pub(super) fn order_itself(&self, members: Vec<String>) {
        self.order.lock().members = Some(members);
        self.change(|state| state.refusal = None);
        self.ordered.notify_one();
    }

    /// Drops the pending request after a failed attempt, unless a call still waits for it.
    pub(super) fn drop_own_order(&self) {
        self.order.lock().drop_unwanted();
    }
}

fn taken(cluster: ClusterId, node: u64) -> String {
    format!(
        "another node has made this one node {node} of the new cluster {cluster}: continue at that \
         node. If that cluster was never formed, empty this node's data directory and start it \
         again"
    )
}

/// Counts a call as a waiter of the init request until it is dropped.
struct OrderGuard<'a>(&'a StartProgress);

impl Drop for OrderGuard<'_> {
    fn drop(&mut self) {
        let mut order = self.0.order.lock();
        order.waiting -= 1;
        order.drop_unwanted();
    }
}
