//! Reports the progress of a starting node to its operator, and receives `cluster init` requests.

use std::sync::Arc;

use futures::future::BoxFuture;
use jeton_core::ids::ClusterId;
use jeton_core::ip::with_brackets;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use super::{BootstrapFlags, sorted_addresses};
use crate::peer::handler::NodeIdentity;

/// The startup phase of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StartupPhase {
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
    pub phase: StartupPhase,
    /// The node's id and cluster, once they are assigned.
    pub identity: Option<NodeIdentity>,
    /// The peer addresses of the initial members, once this node has begun to form a cluster for an
    /// init request.
    pub forming: Option<Vec<String>>,
    /// Peer addresses that did not respond to the node's probes.
    pub missing: Vec<String>,
    /// Names in `--join` that can't be resolved, each with the reason.
    pub unresolved: Vec<String>,
    /// An existing cluster that doesn't list this node as a member, and the peer address that
    /// reported it.
    pub foreign: Option<(ClusterId, String)>,
    /// The latest reason why the cluster can't be formed, as a message for the operator.
    pub refusal: Option<String>,
    /// The number of times that `refusal` has been set. A waiting call uses it to recognise a new
    /// refusal.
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
    own_address: String,
    pub(super) flags: BootstrapFlags,
    request: Mutex<InitRequest>,
    request_submitted: Notify,
    state: watch::Sender<StartState>,
}

/// A pending `cluster init` request.
#[derive(Debug, Default)]
struct InitRequest {
    members: Option<Vec<String>>,
    /// The number of calls that are waiting for the result of the init request. When the last call
    /// gives up, the request is dropped, unless this node has already begun to store the new
    /// cluster's id.
    waiters: usize,
    /// The peer addresses that the last attempt to form a cluster contacted, and those of them that
    /// didn't respond. Both lists are kept after the init request is dropped. So a repeated init
    /// call can name the unreachable nodes even if it times out before it has contacted them again.
    absent: (Vec<String>, Vec<String>),
    /// Whether this node has begun to store the new cluster's id. From then on, the init request
    /// can't be cancelled.
    is_irrevocable: bool,
}

impl InitRequest {
    /// Drops the init request, unless a call is waiting for its result or the request can no longer
    /// be cancelled.
    fn drop_if_unwanted(&mut self) {
        if self.waiters == 0 && !self.is_irrevocable {
            self.members = None;
        }
    }
}

impl StartProgress {
    /// Creates the progress tracker for the node whose peer address is `own_address`.
    #[must_use]
    pub fn new(own_address: String, flags: BootstrapFlags) -> Arc<Self> {
        let state = watch::Sender::new(StartState::default());
        Arc::new(Self {
            own_address,
            flags,
            request: Mutex::default(),
            request_submitted: Notify::new(),
            state,
        })
    }

    /// Returns a snapshot of the startup state.
    #[must_use]
    pub fn state(&self) -> StartState {
        self.state.borrow().clone()
    }

    /// Returns a message that explains why the node doesn't serve yet, and what to do.
    #[must_use]
    pub fn not_ready_reason(&self) -> String {
        let state = self.state();
        match state.phase {
            StartupPhase::Opening => "it opens its data directory".to_owned(),
            StartupPhase::Recovering | StartupPhase::Started(_) => {
                "it applies what was committed before it stopped".to_owned()
            }
            StartupPhase::Waiting => self.waiting_reason(state),
        }
    }

    /// Describes what a node without a formed cluster waits for, and all known obstacles.
    fn waiting_reason(&self, state: StartState) -> String {
        let summary = match state.identity {
            Some(NodeIdentity { cluster, node }) => {
                format!("it waits, as node {node}, for cluster {cluster} to be formed")
            }
            None if self.flags.expect > 0 => {
                format!("it waits for the {} first members", self.flags.expect)
            }
            None if state.foreign.is_some() => "it waits to be added to a cluster".to_owned(),
            None => "it waits for a cluster: add it (jeton cluster add --voter), or form one \
                     (jeton cluster init)"
                .to_owned(),
        };

        let mut parts = vec![summary];
        if !state.unresolved.is_empty() {
            let names = state.unresolved.join(", ");
            parts.push(format!("it can't resolve {names}: check --join and the name servers"));
        }
        if !state.missing.is_empty() {
            parts.push(format!("no answer from {}", state.missing.join(", ")));
        }
        if let Some((cluster, address)) = state.foreign {
            let own_address = &self.own_address;
            parts.push(format!(
                "cluster {cluster} at {address} does not know it: jeton cluster add \
                 {own_address} --voter"
            ));
        }
        parts.extend(state.refusal);
        parts.join("; ")
    }

    /// Forms a cluster of `members`, which must include this node's address. If `members` is empty,
    /// uses the addresses in `--join`, or only this node if that is empty too. Returns the cluster
    /// id once the node has started.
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
            let members = self.validate_members(members)?;

            let mut states = self.state.subscribe();
            let wait_until_open = states.wait_for(|state| state.phase != StartupPhase::Opening);
            if timeout_at(deadline, wait_until_open).await.is_err() {
                return Err(InitError::DeadlineExceeded(self.not_ready_reason()));
            }

            // Read the number of refusals before submitting the init request, so that any refusal
            // of this request shows as an increase.
            let earlier_refusals = states.borrow_and_update().refusals;
            let _waiter_guard = self.submit_request(&members)?;

            loop {
                let current_state = states.borrow_and_update().clone();
                if let StartupPhase::Started(cluster) = current_state.phase {
                    let has_requested_members = current_state.forming.as_ref() == Some(&members);
                    return if has_requested_members {
                        Ok(cluster)
                    } else {
                        Err(InitError::Started)
                    };
                }
                if current_state.refusals > earlier_refusals
                    && let Some(message) = current_state.refusal
                {
                    return Err(InitError::Refused(message));
                }

                if timeout_at(deadline, states.changed()).await.is_err() {
                    return Err(InitError::DeadlineExceeded(self.not_formed_reason(&members)));
                }
            }
        })
    }

    /// Returns a message that explains why an init request timed out. If the startup state lists no
    /// unreachable nodes, the message names those of `members` that didn't respond to an earlier
    /// attempt.
    fn not_formed_reason(&self, members: &[String]) -> String {
        let message = self.not_ready_reason();
        let request = self.request.lock();
        let (probed, absent) = &request.absent;
        if probed != members || absent.is_empty() || !self.state.borrow().missing.is_empty() {
            return message;
        }
        format!("{message}; no answer from {}", absent.join(", "))
    }

    /// Records which of the probed members didn't respond.
    pub(super) fn record_absent(&self, members: &[String], absent: Vec<String>) {
        self.request.lock().absent = (members.to_vec(), absent);
    }

    /// Validates and sorts the member list; see [`StartProgress::init`].
    fn validate_members(&self, members: &[String]) -> Result<Vec<String>, InitError> {
        let requested = if members.is_empty() { &self.flags.join } else { members };
        let requested =
            if requested.is_empty() { std::slice::from_ref(&self.own_address) } else { requested };
        let flags = BootstrapFlags { expect: 0, join: requested.to_vec() };
        let list = sorted_addresses(&flags, &self.own_address);

        let invalid_members_error = |message: String| Err(InitError::Members(message));
        if list.len() as u64 > super::FIRST_MEMBERS_MAX {
            return invalid_members_error(format!(
                "a cluster starts with at most {} nodes",
                super::FIRST_MEMBERS_MAX
            ));
        }
        if list.iter().any(|address| !address.contains(':') || address.contains(char::is_control)) {
            return invalid_members_error(
                "a member is not host:port: name the peer addresses".to_owned(),
            );
        }
        if let Some(corrected) = list.iter().find_map(|address| with_brackets(address)) {
            return invalid_members_error(format!(
                "an IPv6 address needs brackets: write {corrected}"
            ));
        }
        if !list.contains(&self.own_address) {
            let own_address = &self.own_address;
            let list = list.join(", ");
            return invalid_members_error(format!(
                "this node, {own_address}, is not among the members {list}: name it too"
            ));
        }

        Ok(list)
    }

    /// Registers a request to form a cluster of `members`, unless an identical request is already
    /// pending. The caller counts as waiting for the request's result until it drops the returned
    /// guard.
    fn submit_request(&self, members: &[String]) -> Result<InitWaiterGuard<'_>, InitError> {
        let mut request = self.request.lock();
        let state = self.state();
        // If the node already has a cluster, `init` reports the result once the node has started.
        let has_cluster =
            matches!(state.phase, StartupPhase::Started(_) | StartupPhase::Recovering);
        if !has_cluster {
            let in_progress = state.forming.as_deref().or(request.members.as_deref());
            self.check_request(members, in_progress, state.identity).map_err(InitError::Refused)?;
        }

        if request.members.is_none() {
            request.members = Some(members.to_vec());
            // An earlier request's refusal doesn't apply to this request.
            self.update(|state| state.refusal = None);
        }
        request.waiters += 1;
        drop(request);

        self.request_submitted.notify_one();
        Ok(InitWaiterGuard(self))
    }

    /// Checks that this node may form a cluster of `members`, and fails with the reason otherwise.
    /// `in_progress` holds the members of an earlier request that is not finished.
    fn check_request(
        &self,
        members: &[String],
        in_progress: Option<&[String]>,
        identity: Option<NodeIdentity>,
    ) -> Result<(), String> {
        if let Some(forming) = in_progress {
            if forming == members {
                return Ok(());
            }
            return Err(format!(
                "this node already forms a cluster of {}: repeat the call with the same \
                 members, or empty the data directories of all of them and begin again",
                forming.join(", ")
            ));
        }
        if self.flags.expect > 0 {
            return Err(format!(
                "this node was started with --bootstrap-expect {}, and forms its cluster by \
                 itself: jeton cluster status shows what it waits for",
                self.flags.expect
            ));
        }
        if let Some(NodeIdentity { cluster, node }) = identity {
            return Err(already_has_identity_message(cluster, node));
        }
        Ok(())
    }

    /// Returns the members of the pending init request, if any.
    pub(super) fn requested_members(&self) -> Option<Vec<String>> {
        self.request.lock().members.clone()
    }

    /// Waits for an init request.
    pub(super) async fn wait_for_request(&self) {
        self.request_submitted.notified().await;
    }

    /// Marks the init request for `members` as no longer cancellable. Returns `false` if that
    /// request has already been dropped or replaced.
    pub(super) fn commit_request(&self, members: &[String]) -> bool {
        let mut request = self.request.lock();
        let is_pending = request.members.as_deref() == Some(members);
        request.is_irrevocable = is_pending;
        is_pending
    }

    /// Records why the cluster can't be formed. Also drops the pending init request, unless this
    /// node has already begun to store the new cluster's id.
    pub(super) fn refuse(&self, message: String) {
        let mut request = self.request.lock();
        if !request.is_irrevocable {
            request.members = None;
        }
        drop(request);

        if self.state.borrow().refusal.as_ref() != Some(&message) {
            tracing::warn!(why = message, "the cluster can't be formed yet");
        }
        self.update(|state| {
            state.refusal = Some(message);
            state.refusals += 1;
        });
    }

    /// Refuses the pending init request, if any, because this node has meanwhile accepted
    /// membership in a cluster that another node is forming.
    pub(super) fn refuse_as_superseded(&self, identity: NodeIdentity) {
        if self.request.lock().members.is_some() {
            self.refuse(already_has_identity_message(identity.cluster, identity.node));
        }
    }

    /// Updates the state, and notifies watchers if it changed.
    pub(crate) fn update(&self, update: impl FnOnce(&mut StartState)) {
        self.state.send_if_modified(|state| {
            let previous_state = state.clone();
            update(state);
            *state != previous_state
        });
    }

    /// Submits an init request without an operator. Called when DNS discovery has found exactly the
    /// expected `members`, and this node's address sorts first among them.
    pub(super) fn request_discovered(&self, members: Vec<String>) {
        self.request.lock().members = Some(members);
        self.update(|state| state.refusal = None);
        self.request_submitted.notify_one();
    }

    /// Drops the pending init request after a failed attempt to form the cluster, unless a call
    /// still waits for its result or it can no longer be cancelled.
    pub(super) fn drop_unwanted_request(&self) {
        self.request.lock().drop_if_unwanted();
    }
}

fn already_has_identity_message(cluster: ClusterId, node: u64) -> String {
    format!(
        "another node has made this one node {node} of the new cluster {cluster}: continue at that \
         node. If that cluster was never formed, empty this node's data directory and start it \
         again"
    )
}

/// A guard that counts one call as waiting for the init request, until the guard is dropped.
struct InitWaiterGuard<'a>(&'a StartProgress);

impl Drop for InitWaiterGuard<'_> {
    fn drop(&mut self) {
        let mut request = self.0.request.lock();
        request.waiters -= 1;
        request.drop_if_unwanted();
    }
}
