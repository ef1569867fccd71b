//! Bootstraps a new cluster, and assigns each node its identity: a cluster id and a node id.
//!
//! All nodes start with identical flags: the number of nodes in the first cluster (`expect`), and
//! their peer addresses (`join`, including the node's own). The node whose address sorts first is
//! the **initiator**. No other node ever forms a cluster.
//!
//! A *probe* asks a node for its identity and its cluster. To *stamp* a data directory is to write
//! the identity durably to its `STAMP` file. The initiator takes four steps:
//!
//! 1. It probes the other nodes until all respond, and none of them is in a cluster.
//! 2. It stamps its own directory with a new cluster id C and the node id 1.
//! 3. It offers each other node the identity (C, i), where i is its number in the sorted list.
//! 4. When all nodes have accepted, it initialises Raft with them as the members.
//!
//! Meanwhile, the other nodes probe each other, too. A node accepts an offer if it has the same
//! flags, has seen no existing cluster, and has no stamp or exactly the offered one. It stamps its
//! directory before it responds. Then it starts Raft, and waits for the leader.
//!
//! Each directory is stamped only once, and a cluster starts only after all its initial members are
//! stamped. So two clusters never share a member, whatever the flags, the network and the start
//! order: **two attempts can block each other, but they can't cause a split brain**. A node never
//! removes its stamp. If an attempt is stuck, the operator empties the directories, which hold no
//! data yet.
//!
//! What a crash leaves behind:
//!
//! | crash after step | on disk | at the next start |
//! |---|---|---|
//! | 1 | nothing | from the beginning |
//! | 2 | initiator stamped (C, 1), log empty | continues with C at 3, draws no new id |
//! | 3, some accepted | those stamped (C, i) | gets the same offer, accepts it again |
//! | 3, an acceptor lost its disk | it is empty | gets an offer with its new boot id |
//! | 3, the initiator lost its disk | others stamped (C, i) | draws C′, the others refuse |
//! | 3, flags changed | (C, 1), C holds a digest of the old list | stops with an error |
//! | 4, before `initialize` is durable | all stamped, all logs empty | as after 3 |
//! | 4, after it | the initiator has a log | it is a member like any other |
//! | later, and the log is lost | a stamp with an incarnation, no log | stops with an error |
//!
//! Between steps 3 and 4, each node records in both its log and its stamp that it has taken part in
//! consensus. That record distinguishes a lost log (the table's last row) from a log that was never
//! written: see [`jeton_storage::ownership`]. So this module can treat an empty log as new.
//!
//! **Manual bootstrap.** Nodes started with `expect` 0 form no cluster on their own. The operator
//! sends one of them an init request with the list of members (`cluster init`). That node becomes
//! the initiator, whatever its index in the list. The others accept an offer from any node in the
//! offered list, if they are in it themselves. The steps and the safety argument are unchanged.
//! Before step 2 the initiator writes its plan ([`jeton_storage::data_dir::init_plan`]), so that
//! it can resume after a crash:
//!
//! | crash after | on disk | at the next start |
//! |---|---|---|
//! | 1 | nothing | waits for a request |
//! | the plan | a plan without a stamp, or an older one | waits for a request to overwrite it |
//! | 2, 3 | plan and stamp of C | continues with C at 3, refuses other requests |
//! | 4 | the same, and a log | ignores the plan |
//!
//! If two nodes receive an init request at once, each needs both directories stamped with its own
//! cluster id, and stamps its own directory first. So at most one of them succeeds. A node whose
//! offer is refused keeps running and retries, so that its operator can read the reason. A node
//! that accepts an offer before it has stamped its own directory takes the offered identity.
//!
//! **DNS discovery.** If `join` is one name that resolves to all nodes, or an SRV name, no node has
//! a list. Each node resolves the name, probes the addresses and counts the responses. When all
//! expected nodes respond, the node whose address sorts first proceeds as if it had received an
//! init request. No node proceeds while the name may resolve to more nodes, because unreachable
//! nodes may already have a cluster.
//!
//! An offer contains the boot id from the receiver's probe response, and the boot id changes with
//! each start. So if the receiver restarts with an empty disk while an offer is in flight, the old
//! offer can't stamp the new disk.
//!
//! **An empty directory at a member's address.** An empty node may find an existing cluster that
//! lists its address as a member. The node has then lost its disk, including its Raft votes, so it
//! stops with an error. The operator removes that member and adds the node as a new one. If the
//! cluster doesn't list the node, the node waits to be added. It also waits if the cluster has no
//! leader, because the member list may then be out of date. Waiting is always safe, because an
//! empty node never votes.
//!
//! **Node ids.** First members have the ids 1 to [`FIRST_MEMBERS_MAX`]. A node that is added later
//! gets [`FIRST_MEMBERS_MAX`] + the index of an entry that the leader commits only for this purpose
//! ([`node_id_at`]). No two committed entries of a cluster ever share an index. So no id is given
//! twice, and no list of used ids is needed. Steps when a node is added:
//!
//! | step | a crash after it leaves | when `cluster add` is repeated |
//! |---|---|---|
//! | probe: empty, or stamped by this cluster but never joined | nothing | from the beginning |
//! | commit an entry, its index is the id | an unused id | another id is drawn |
//! | offer: the node stamps (C, id) | a stamped node that is not a member | its id is used again |
//! | `add_learner(id)` | a learner | the leader returns its id |
//!
//! If the leader crashes in the last step, the addition may be lost. The node has received no
//! entries by then, so it is still in the state after the third step: see
//! `peer/client/log_recipients.rs`.

mod join;
mod start_progress;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::DataDirError;
use jeton_storage::data_dir::init_plan::InitPlan;
use tokio::time::{sleep, timeout};

use crate::host::random::random;
use crate::peer::handler::NodeIdentity;
use crate::peer::join_handler::{JoinHandler, Offer, OfferPurpose, OfferResponse, ProbeResponse};
use crate::peer::resolver::{self, Resolver};
use crate::peer::{Connector, JoinClient};
use crate::time::clock::Clock;
use crate::types::cluster_age::with_creation_time;
use crate::types::{Member, NodeId};
pub use join::{Invitation, JoinError, offer_membership};
pub use start_progress::{InitError, StartProgress, StartState, StartupPhase};

/// The maximum number of initial members of a cluster. Node ids up to this number are reserved for
/// them.
pub const FIRST_MEMBERS_MAX: u64 = 100;

/// The interval at which a node without a cluster asks its peers for their identity and cluster.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for asking one peer for its identity and cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for offering an identity to a node. It includes the time that the receiver needs to
/// write the identity to disk.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the id of an added node, given the log index of the entry that was committed to reserve
/// it. The id is unique, because no index is committed twice.
pub fn node_id_at(index: u64) -> NodeId {
    FIRST_MEMBERS_MAX + index
}

/// The bootstrap flags, which are identical on every node.
#[derive(Debug, Clone, Default)]
pub struct BootstrapFlags {
    /// The number of initial members. With 0, the node waits for `cluster add` or `cluster init`.
    pub expect: usize,
    /// The first members' peer addresses, including this node's, or one name that resolves to all
    /// of them.
    pub join: Vec<String>,
}

impl BootstrapFlags {
    /// Returns whether `join` is a single DNS name that stands for all initial members. This
    /// depends only on the flags, not on what the name resolves to.
    fn uses_discovery(&self) -> bool {
        self.expect > 0 && resolver::uses_dns_discovery(self.expect, &self.join)
    }
}

/// The result of a bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapOutcome {
    /// The node's id and its cluster.
    pub identity: NodeIdentity,
    /// The members with which this node must initialise Raft, including itself. Only the node that
    /// forms the cluster gets `Some`. Every other node starts Raft and waits to be contacted.
    pub first_members: Option<BTreeMap<NodeId, Member>>,
}

/// Waits until this node has an identity in a cluster, and forms the cluster if necessary. Safe to
/// repeat after a crash. `join_handler` must already be serving the peer port.
///
/// # Errors
/// Returns a [`BootstrapError`] if the operator has to intervene.
pub async fn bootstrap_node(
    join_handler: &Arc<JoinHandler>,
    connector: Arc<dyn Connector>,
    resolver: Arc<dyn Resolver>,
    clock: Arc<dyn Clock>,
    progress: &Arc<StartProgress>,
) -> Result<BootstrapOutcome, BootstrapError> {
    // A node that is already a member ignores the bootstrap flags, which may contain outdated
    // addresses. Such a node must never report the phase `Waiting`: operators are advised that they
    // may empty the data directory of a waiting node, which would destroy this member's data.
    if let Some(identity) = join_handler.identity()
        && join_handler.is_formed()
    {
        progress.update(|state| {
            state.phase = StartupPhase::Recovering;
            state.identity = Some(identity);
        });
        return Ok(BootstrapOutcome { identity, first_members: None });
    }

    let first_members = first_members(&progress.flags, &join_handler.member().peer_addr)?;
    let uses_discovery = progress.flags.uses_discovery();
    // With DNS discovery, the initial members are not known yet. So set `expected_member_count` to
    // 0, which makes the node wait in the same way as it waits for `cluster init`.
    let expected_member_count = if uses_discovery { 0 } else { progress.flags.expect };
    join_handler.set_expected_members(expected_member_count, first_members.clone());

    let client = JoinClient::new(connector);
    let join_handler = Arc::clone(join_handler);

    // Load the plan of a `cluster init` that a crash may have interrupted.
    let plan = Arc::clone(&join_handler).read_plan().await.map_err(BootstrapError::Plan)?;
    let identity = join_handler.identity();
    let planned_members = plan.as_ref().map(|plan| plan.members.clone());
    progress.update(|state| {
        state.phase = StartupPhase::Waiting;
        state.identity = identity;
        state.forming = planned_members;
    });

    let progress = Arc::clone(progress);
    Bootstrap {
        expected_member_count,
        first_members,
        plan,
        join_handler,
        client,
        resolver,
        clock,
        progress,
    }
    .run()
    .await
}

/// Checks the flags for contradictions, before any file is opened.
///
/// # Errors
/// Returns [`BootstrapError::Config`] if the flags are inconsistent.
pub fn check_flags(flags: &BootstrapFlags, own_address: &str) -> Result<(), BootstrapError> {
    first_members(flags, own_address).map(drop)
}

/// Why a bootstrap failed. Every variant needs the operator to intervene.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The flags contradict each other.
    #[error("{0}")]
    Config(String),
    /// This node's directory is empty, but a cluster lists its address as a member.
    #[error(
        "the data directory is empty, but {address} is node {node} of cluster {cluster}. Check \
         that data_dir is right and that its volume is mounted. If so, its data and votes are \
         lost. Remove that member (jeton cluster remove {node}), then add this node as a new one \
         (jeton cluster add {address} --voter)"
    )]
    LostDisk { cluster: ClusterId, node: NodeId, address: String },
    /// This node has lost its log since it formed a cluster, and that cluster is still running. The
    /// loss was not detected locally, because the node's `STAMP` file doesn't record that the node
    /// ever took part in consensus.
    #[error(
        "cluster {cluster} runs at {address}, and this node formed it, but its log is empty: its \
         data was lost. Remove node 1 from the cluster, move this node's data aside, and add \
         it as a new node"
    )]
    LostLog { cluster: ClusterId, address: String },
    /// Another node refused the cluster id and node id that this node offered to it.
    #[error("{address} refused to be node {node} of the new cluster {cluster}: {reason}")]
    Refused { address: String, node: NodeId, cluster: ClusterId, reason: String },
    /// The flags changed while the cluster was being formed.
    #[error(
        "cluster {cluster} was started with other addresses in --join: start all nodes with those \
         flags, or empty all their data directories and start again"
    )]
    FlagsChanged { cluster: ClusterId },
    /// The file in which `cluster init` stores the new cluster's id and members can't be read or
    /// written.
    #[error("the file with the plan of the new cluster can't be read or written")]
    Plan(#[source] io::Error),
    /// The node's identity can't be written to the `STAMP` file of its data directory.
    #[error("the STAMP of the data directory can't be written")]
    Stamp(#[source] DataDirError),
    /// The operating system failed to start a thread or to provide random bytes.
    #[error("the operating system refused a thread or a random number")]
    Worker(#[source] io::Error),
}

struct Bootstrap {
    /// The number of initial members of the new cluster, or 0 if the bootstrap flags don't list
    /// those members.
    expected_member_count: usize,
    /// Peer addresses of the first members, sorted and deduplicated.
    first_members: Vec<String>,
    /// The cluster id and the members that an unfinished `cluster init` has saved on disk, if any.
    plan: Option<InitPlan>,
    join_handler: Arc<JoinHandler>,
    client: JoinClient,
    resolver: Arc<dyn Resolver>,
    clock: Arc<dyn Clock>,
    progress: Arc<StartProgress>,
}

impl Bootstrap {
    async fn run(&self) -> Result<BootstrapOutcome, BootstrapError> {
        // This node stored its cluster id and node id before it restarted. If it was forming a
        // cluster, it continues to offer membership to the other initial members.
        if let Some(identity) = self.join_handler.identity() {
            let members = match &self.plan {
                // Resume a `cluster init` that a crash interrupted.
                Some(plan) => &plan.members,
                None if self.is_initiator() && identity.node == 1 => &self.first_members,
                None => return Ok(BootstrapOutcome { identity, first_members: None }),
            };

            let cluster = identity.cluster;
            let has_other_flags = self.expected_member_count > 0 && self.first_members != *members;
            if has_other_flags || with_members_digest(cluster, members) != cluster {
                return Err(BootstrapError::FlagsChanged { cluster });
            }
            return self.offer_to_all(identity, members).await;
        }

        if !self.is_initiator() {
            return self.wait_for_identity().await;
        }

        if let Some(identity) = self.wait_for_first_members().await? {
            return Ok(BootstrapOutcome { identity, first_members: None });
        }

        // Step 2: create the cluster id, and store this node's identity.
        let cluster = self.new_cluster_id(&self.first_members)?;
        let identity = self.store_own_identity(NodeIdentity { cluster, node: 1 }).await?;
        // An existing cluster may have added this node in the meantime. The node then keeps that
        // identity, and doesn't form a new cluster.
        if identity.cluster != cluster {
            return Ok(BootstrapOutcome { identity, first_members: None });
        }
        self.offer_to_all(identity, &self.first_members).await
    }

    fn new_cluster_id(&self, first_members: &[String]) -> Result<ClusterId, BootstrapError> {
        let random_id = random().map(ClusterId).map_err(BootstrapError::Worker)?;
        Ok(with_members_digest(with_creation_time(random_id, self.clock.wall()), first_members))
    }

    fn is_initiator(&self) -> bool {
        self.expected_member_count > 0
            && self.first_members.first() == Some(&self.join_handler.member().peer_addr)
    }

    fn other_addresses<'a>(
        &self,
        member_addresses: &'a [String],
    ) -> impl Iterator<Item = &'a String> {
        let own_address = self.join_handler.member().peer_addr.clone();
        member_addresses.iter().filter(move |address| **address != own_address)
    }

    /// Makes one attempt to form a cluster of `members` for an init request. Returns `None` if a
    /// member is unavailable, or if the request is no longer pending.
    async fn try_init(
        &self,
        members: &[String],
    ) -> Result<Option<BootstrapOutcome>, BootstrapError> {
        if !self.are_members_available(members).await? || !self.progress.commit_request(members) {
            return Ok(None);
        }

        // Save the plan (the cluster id and the member list) before this node stores its own ids.
        // After a crash, the node needs the plan to resume forming the cluster.
        let cluster = self.new_cluster_id(members)?;
        let plan = InitPlan { cluster, members: members.to_vec() };
        Arc::clone(&self.join_handler).save_plan(plan).await.map_err(BootstrapError::Plan)?;
        let node = node_id_in_list(members, &self.join_handler.member().peer_addr);
        let identity = self.store_own_identity(NodeIdentity { cluster, node }).await?;
        self.progress.update(|state| state.identity = Some(identity));

        // Another node's offer of membership arrived before this node could store its own cluster
        // id. So this node joins the other node's cluster instead of forming one.
        if identity.cluster != cluster {
            self.progress.refuse_as_superseded(identity);
            return Ok(Some(BootstrapOutcome { identity, first_members: None }));
        }

        self.progress.update(|state| state.forming = Some(members.to_vec()));
        self.offer_to_all(identity, members).await.map(Some)
    }

    /// Returns whether all `members` respond, and none of them belongs to a cluster yet. If a
    /// member can't join, refuses the init request. If a member belongs to an existing cluster,
    /// this node doesn't remember that cluster, so that a later request with a corrected member
    /// list can still succeed.
    async fn are_members_available(&self, members: &[String]) -> Result<bool, BootstrapError> {
        let responses = self.probe_all(members).await;
        self.progress.record_absent(members, self.progress.state().missing);

        // Fail if an existing cluster lists this node, which means that its disk was lost.
        for response in responses.iter().filter_map(|(_, response)| response.as_ref()) {
            // Called only for its error, which reports that this node has lost its disk.
            self.existing_cluster(response)?;
        }

        let refusal = match self.join_handler.foreign_cluster() {
            Some(cluster) => Some(format!("cluster {cluster} exists already")),
            None => responses
                .iter()
                .find_map(|(address, response)| ineligibility_reason(address, response.as_ref()?)),
        };
        if let Some(message) = refusal {
            self.progress.refuse(message);
            return Ok(false);
        }

        Ok(responses.iter().all(|(_, response)| response.is_some()))
    }

    /// Waits until all other initial members respond and none of them belongs to a cluster, and
    /// then returns `None`. This is step 1 in the module's documentation. If an existing cluster
    /// adds this node meanwhile, returns the assigned cluster id and node id instead.
    async fn wait_for_first_members(&self) -> Result<Option<NodeIdentity>, BootstrapError> {
        loop {
            let response_count = self.probe_others(&self.first_members).await?;
            if response_count == self.other_addresses(&self.first_members).count()
                && self.join_handler.foreign_cluster().is_none()
            {
                return Ok(None);
            }
            if let Some(identity) = self.poll_for_identity().await {
                return Ok(Some(identity));
            }
        }
    }

    /// Waits until this node has a cluster id and a node id, either because another node offers
    /// them or because this node forms a cluster for an init request. Every node waits here, except
    /// the node that the bootstrap flags select to form the cluster.
    async fn wait_for_identity(&self) -> Result<BootstrapOutcome, BootstrapError> {
        loop {
            let assigned_identity = tokio::select! {
                biased;
                stamped = self.poll_for_identity() => stamped,
                () = self.progress.wait_for_request() => None,
            };

            if let Some(identity) = assigned_identity {
                self.progress.refuse_as_superseded(identity);
                return Ok(BootstrapOutcome { identity, first_members: None });
            }

            match self.progress.requested_members() {
                Some(members) => {
                    if let Some(outcome) = self.try_init(&members).await? {
                        return Ok(outcome);
                    }
                    // Drop the init request if no call waits for it, as is the case when DNS
                    // discovery created it. The next iteration then resolves the DNS names again,
                    // since the nodes' addresses may have changed.
                    self.progress.drop_unwanted_request();
                }
                // The flags list the members, so the initiator will send an offer. Probe the others
                // only to detect an existing cluster, and to report unreachable nodes.
                None if self.expected_member_count > 0 => {
                    self.probe_others(&self.first_members).await?;
                }
                None => self.probe_named_nodes().await?,
            }
        }
    }

    /// Stores `identity` in the data directory, unless it already has one. Returns the stored
    /// identity.
    async fn store_own_identity(
        &self,
        identity: NodeIdentity,
    ) -> Result<NodeIdentity, BootstrapError> {
        let result = Arc::clone(&self.join_handler).stamp_initiator(identity).await;
        result.map_err(BootstrapError::Worker)?.map_err(BootstrapError::Stamp)
    }

    /// Resolves the names in the flags, and probes the resulting addresses. Once all nodes respond,
    /// the node whose address sorts first starts the bootstrap.
    async fn probe_named_nodes(&self) -> Result<(), BootstrapError> {
        let flags = &self.progress.flags;
        let resolution = resolver::resolve_all(self.resolver.as_ref(), &flags.join).await;
        let listed_count = resolution.node_count;
        let is_resolved = resolution.failures.is_empty();
        self.progress.update(|state| state.unresolved = resolution.failures.into_iter().collect());

        let addresses: Vec<_> = resolution.addresses.into_iter().collect();
        let responses = self.probe_all(&addresses).await;
        let own_address = &self.join_handler.member().peer_addr;
        let mut reachable = BTreeSet::from([own_address.clone()]);
        for response in responses.iter().filter_map(|(_, response)| response.as_ref()) {
            self.record_existing_cluster(response)?;
            reachable.insert(response.member.peer_addr.clone());
        }

        if !flags.uses_discovery() || self.join_handler.foreign_cluster().is_some() {
            return Ok(());
        }

        // Form a cluster only if exactly the expected number of nodes is reachable.
        let all_responded = is_resolved && responses.iter().all(|(_, response)| response.is_some());
        if reachable.len() > flags.expect {
            let reachable = reachable.into_iter().collect::<Vec<_>>().join(", ");
            self.progress.refuse(format!(
                "--bootstrap-expect is {}, but --join names more nodes: {reachable}",
                flags.expect
            ));
        } else if listed_count > flags.expect && !all_responded {
            self.progress.refuse(format!(
                "--bootstrap-expect is {}, but --join names {listed_count} nodes, and those that \
                 don't answer may have a cluster already: start them, or correct \
                 --bootstrap-expect",
                flags.expect
            ));
        } else if reachable.len() == flags.expect
            && reachable.first() == Some(own_address)
            // The DNS name must have resolved to a responding node or to this node itself.
            // Otherwise the DNS records are incomplete, and may also omit nodes that already exist.
            && (responses.iter().any(|(_, response)| response.is_some())
                || addresses.contains(own_address))
        {
            self.progress.request_discovered(reachable.into_iter().collect());
        }
        Ok(())
    }

    /// Waits up to [`PROBE_INTERVAL`] for this node to accept an offer, and returns its new
    /// identity.
    async fn poll_for_identity(&self) -> Option<NodeIdentity> {
        timeout(PROBE_INTERVAL, self.join_handler.wait_for_identity()).await.ok()
    }

    /// Asks each other node once which cluster it belongs to, and returns how many nodes responded.
    /// If a node reports an existing cluster, records that cluster in the join handler.
    async fn probe_others(&self, member_addresses: &[String]) -> Result<usize, BootstrapError> {
        let mut response_count = 0;
        let responses = self.probe_all(member_addresses).await;
        for response in responses.iter().filter_map(|(_, response)| response.as_ref()) {
            response_count += 1;
            self.record_existing_cluster(response)?;
        }
        Ok(response_count)
    }

    /// Probes all other nodes concurrently, and records which of them don't respond.
    async fn probe_all<'a>(
        &self,
        member_addresses: &'a [String],
    ) -> Vec<(&'a String, Option<ProbeResponse>)> {
        let probes = self.other_addresses(member_addresses).map(|address| async move {
            let response = self.client.probe(address, PROBE_TIMEOUT).await;
            let response = response.inspect_err(
                |error| tracing::debug!(%error, "a node can't be asked for its cluster yet"),
            );
            (address, response.ok())
        });
        let responses = futures::future::join_all(probes).await;

        let unanswered_probes = responses.iter().filter(|(_, response)| response.is_none());
        let unresponsive_addresses =
            unanswered_probes.map(|(address, _)| (*address).clone()).collect();
        self.progress.update(|state| state.missing = unresponsive_addresses);
        responses
    }

    /// Returns the id of the cluster that another node reports in `response`. Returns `None` if
    /// that cluster is not formed yet, or if this node already has a cluster id and a node id.
    ///
    /// Fails if the cluster has a leader and lists this node's address as a member, because this
    /// node must then have lost its data.
    fn existing_cluster(
        &self,
        response: &ProbeResponse,
    ) -> Result<Option<ClusterId>, BootstrapError> {
        // Ignore the response if this node has accepted an offer of membership since it sent the
        // request. Its address is then rightly in the member list, and doesn't indicate a lost
        // disk.
        if !response.formed || self.join_handler.identity().is_some() {
            return Ok(None);
        }
        let Some(NodeIdentity { cluster, .. }) = response.identity else { return Ok(None) };

        let own_address = &self.join_handler.member().peer_addr;
        // Trust the member list only if the probed node knows a leader. Otherwise that node may
        // have been removed, and its list may be out of date.
        let own_entry =
            response.view.members.iter().find(|(_, member)| member.peer_addr == *own_address);
        if response.view.leader.is_some()
            && let Some((node, _)) = own_entry
        {
            let address = own_address.clone();
            return Err(BootstrapError::LostDisk { cluster, node: *node, address });
        }
        Ok(Some(cluster))
    }

    /// If another node's `response` shows that a cluster already exists, records that cluster, so
    /// that this node waits to be added instead of forming a new one. Fails if the cluster already
    /// lists this node as a member, because this node must then have lost its data.
    fn record_existing_cluster(&self, response: &ProbeResponse) -> Result<(), BootstrapError> {
        let Some(cluster) = self.existing_cluster(response)? else { return Ok(()) };

        let own_address = &self.join_handler.member().peer_addr;
        let advertised_address = &response.member.peer_addr;
        self.progress.update(|state| state.foreign = Some((cluster, advertised_address.clone())));
        if self.join_handler.record_foreign_cluster(cluster, advertised_address) {
            tracing::info!(
                %cluster,
                at = advertised_address,
                "a cluster exists and does not know this node: waiting for jeton cluster add \
                 {own_address} --voter"
            );
        }
        Ok(())
    }

    /// Offers each initial member the cluster id and its node id, and retries until all have
    /// accepted. This is step 3 in the module's documentation. Returns the members with which step
    /// 4 initialises Raft.
    async fn offer_to_all(
        &self,
        identity: NodeIdentity,
        member_addresses: &[String],
    ) -> Result<BootstrapOutcome, BootstrapError> {
        let mut members = BTreeMap::from([(identity.node, self.join_handler.member().clone())]);
        for address in self.other_addresses(member_addresses) {
            let node = node_id_in_list(member_addresses, address);
            let offered_identity = NodeIdentity { cluster: identity.cluster, node };
            let member = loop {
                match self.send_offer(offered_identity, address, member_addresses).await {
                    Ok(Some(member)) => break member,
                    Ok(None) => {}
                    // If another node refuses membership during `cluster init`, this node keeps
                    // running instead of exiting, so that the operator can read the reason.
                    Err(error @ BootstrapError::Refused { .. })
                        if self.is_running_cluster_init() =>
                    {
                        self.progress.refuse(error.to_string());
                    }
                    Err(error) => return Err(error),
                }
                sleep(PROBE_INTERVAL).await;
            };

            self.progress.update(|state| state.missing.retain(|missing| missing != address));
            members.insert(node, member);
        }
        Ok(BootstrapOutcome { identity, first_members: Some(members) })
    }

    /// Returns whether this node is executing an init request.
    fn is_running_cluster_init(&self) -> bool {
        self.progress.state().forming.is_some()
    }

    /// Asks the node at `address` to adopt the cluster id and node id in `offered`. Returns that
    /// node's addresses if it accepts, or `None` if it is unreachable or asks for a retry.
    async fn send_offer(
        &self,
        offered: NodeIdentity,
        address: &str,
        member_addresses: &[String],
    ) -> Result<Option<Member>, BootstrapError> {
        let response = match self.client.probe(address, PROBE_TIMEOUT).await {
            Ok(response) => response,
            Err(error) => {
                // Debug level is enough, because the startup status lists the unreachable nodes.
                tracing::debug!(%error, "one of the first members does not answer yet");
                self.progress.update(|state| state.missing = vec![address.to_owned()]);
                return Ok(None);
            }
        };

        // If the cluster that this node is trying to form is already running, this node must have
        // formed it earlier and then lost its log.
        if response.formed
            && response.identity.is_some_and(|found| found.cluster == offered.cluster)
        {
            let cluster = offered.cluster;
            let address = address.to_owned();
            return Err(BootstrapError::LostLog { cluster, address });
        }

        let offer = Offer {
            purpose: OfferPurpose::Bootstrap { expected: member_addresses.to_vec() },
            identity: offered,
            caller: self.join_handler.member().peer_addr.clone(),
            address: address.to_owned(),
            boot_id: response.boot_id,
        };

        match self.client.offer(&offer, OFFER_TIMEOUT).await {
            Ok(OfferResponse::Accepted) => Ok(Some(response.member)),
            Ok(OfferResponse::Refused(reason)) => Err(BootstrapError::Refused {
                address: address.to_owned(),
                node: offered.node,
                cluster: offered.cluster,
                reason,
            }),
            Ok(OfferResponse::RetryLater(why)) => {
                tracing::info!(address, why, "an offer to a first member will be repeated");
                Ok(None)
            }
            Err(error) => {
                tracing::info!(%error, "a first member did not answer an offer, which will be \
                                        repeated");
                Ok(None)
            }
        }
    }
}

/// Returns the node id for `address`: its one-based index in the list.
fn node_id_in_list(member_addresses: &[String], address: &str) -> NodeId {
    member_addresses.iter().take_while(|listed| *listed != address).count() as NodeId + 1
}

/// Returns the join addresses, sorted and deduplicated.
fn sorted_addresses(flags: &BootstrapFlags, own_address: &str) -> Vec<String> {
    let mut addresses = flags.join.clone();
    // A node that forms a cluster alone needs no `--join` list, so use its own address.
    if addresses.is_empty() && flags.expect == 1 {
        addresses.push(own_address.to_owned());
    }
    addresses.sort();
    addresses.dedup();
    addresses
}

/// Validates the flags, and returns the sorted addresses of the initial members. With DNS discovery
/// the list is empty.
fn first_members(flags: &BootstrapFlags, own_address: &str) -> Result<Vec<String>, BootstrapError> {
    if flags.uses_discovery() {
        return Ok(Vec::new());
    }

    let addresses = sorted_addresses(flags, own_address);
    let listed_count = addresses.len();
    let expected_count = flags.expect;

    if expected_count as u64 > FIRST_MEMBERS_MAX {
        let message = format!("a cluster starts with at most {FIRST_MEMBERS_MAX} nodes");
        return Err(BootstrapError::Config(message));
    }
    if expected_count > 0 && listed_count != expected_count {
        return Err(BootstrapError::Config(format!(
            "--bootstrap-expect is {expected_count}, but --join names {listed_count} different \
             addresses: name the peer addresses of all {expected_count} first nodes, this one's \
             too, the same everywhere"
        )));
    }
    if expected_count > 0 && !addresses.iter().any(|address| address == own_address) {
        return Err(BootstrapError::Config(format!(
            "--join does not name this node's own peer address, {own_address}: the list must name \
             every node, and be the same on all"
        )));
    }
    Ok(addresses)
}

/// Returns why the node at `address` can't be an initial member: it already has an identity, or
/// advertises a different address. Returns `None` if the node is eligible.
fn ineligibility_reason(address: &str, response: &ProbeResponse) -> Option<String> {
    let advertised_address = &response.member.peer_addr;
    if advertised_address != address {
        return Some(format!(
            "the node at {address} advertises {advertised_address}: use that address"
        ));
    }
    let NodeIdentity { cluster, node } = response.identity?;
    Some(format!(
        "{address} is node {node} of cluster {cluster}: if that cluster was never formed, empty \
         that node's data directory and start it again"
    ))
}

/// Replaces the last four bytes of a cluster id by a hash of the initial members' addresses. After
/// a restart, the node that forms the cluster can then detect from its stored id whether `--join`
/// changed.
fn with_members_digest(cluster: ClusterId, first_members: &[String]) -> ClusterId {
    // 32-bit FNV-1a is enough to detect changed flags. It need not be cryptographic.
    const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
    const FNV_PRIME: u32 = 0x0100_0193;

    let mut hash = FNV_OFFSET_BASIS;
    for byte in first_members.iter().flat_map(|address| address.bytes().chain(std::iter::once(0))) {
        hash = (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME);
    }

    let mut bytes = cluster.0;
    bytes[12..].copy_from_slice(&hash.to_be_bytes());
    ClusterId(bytes)
}
