//! Handles the RPCs that form and extend a cluster, both before and after the node has started. A
//! *probe* asks a node for its identity and its view of the cluster. An *offer* assigns it a
//! cluster id and a node id. The node accepts by *stamping* its data directory: it writes both ids
//! to the `STAMP` file.
//!
//! Offers are processed one at a time. An accepted offer is durable before the response is sent.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jeton_core::ids::ClusterId;
use jeton_core::level::Level;
use jeton_storage::data_dir::init_plan::InitPlan;
use jeton_storage::data_dir::{DataDir, DataDirError};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::handler::{ClusterView, NodeIdentity};
use crate::host::worker;
use crate::types::{Member, NodeId};

/// A node's description of itself and its cluster, which it returns to the `Probe` RPC.
#[derive(Debug, Clone)]
pub struct ProbeResponse {
    /// The node's identity, or `None` if it belongs to no cluster yet.
    pub identity: Option<NodeIdentity>,
    /// Whether the node has a log or a vote, which shows that its cluster has been formed.
    pub formed: bool,
    /// The addresses that the node advertises.
    pub member: Member,
    /// The node's view of its cluster.
    pub view: ClusterView,
    /// A random id that changes at each process start.
    pub boot_id: u64,
    /// The highest feature level that the node's release knows.
    pub level: Level,
    /// Whether the node's client port has access control.
    pub has_access_control: bool,
}

/// An offer of membership in a cluster.
#[derive(Debug, Clone)]
pub struct Offer {
    /// Whether the offer bootstraps a cluster or extends one.
    pub purpose: OfferPurpose,
    /// The cluster id and node id that the receiver is assigned.
    pub identity: NodeIdentity,
    /// Peer address of the node that makes the offer.
    pub caller: String,
    /// The receiver's peer address.
    pub address: String,
    /// The random id of the receiving node's current process, as that node has reported it. If the
    /// node has restarted since, its id differs, and it refuses the offer.
    pub boot_id: u64,
}

/// The purpose of a membership offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OfferPurpose {
    /// Forms a new cluster. `expected` holds the sorted peer addresses of all its initial members.
    Bootstrap { expected: Vec<String> },
    /// Adds a node to an existing cluster. If `voter` is set, it is promoted once it has caught up.
    Join { voter: bool },
}

/// The response to an offer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OfferResponse {
    /// The node has durably stored the offered identity in its data directory.
    Accepted,
    /// The node can't accept yet. Contains the reason. The sender should query the node again, and
    /// then repeat the offer.
    RetryLater(String),
    /// Refused permanently. Contains the reason.
    Refused(String),
}

/// The reason why an offer was refused. The message is shown to the operator of the offering node.
#[derive(Debug, thiserror::Error)]
pub enum OfferRefused {
    /// The offer was addressed to a different peer address.
    #[error("the offer was meant for {meant}, this node is {own}: check the advertised addresses")]
    OtherAddress { meant: String, own: String },
    /// The offer was made for an earlier process of this node: the node has restarted since the
    /// sender last queried it.
    #[error("this node was restarted meanwhile: repeat the offer")]
    Restarted,
    /// The node has only just started, and doesn't know its bootstrap flags yet.
    #[error("this node is still starting: repeat the offer")]
    Starting,
    /// The node is already a member of the offering cluster.
    #[error("this node is node {} of that cluster already", .0.node)]
    Member(NodeIdentity),
    /// The node already has a different identity.
    #[error(
        "its data directory belongs to node {} of cluster {}: if that cluster was never formed, \
         empty the directory; nothing was stored in it yet", .0.node, .0.cluster
    )]
    Taken(NodeIdentity),
    /// The node's bootstrap flags list different initial members than the offer.
    #[error("it was started to form a cluster of {own:?}, not of {offered:?}: use the same flags")]
    OtherFlags { own: Vec<String>, offered: Vec<String> },
    /// The sender may not form the cluster, because its address doesn't sort first among the
    /// initial members.
    #[error("{0} can't form this cluster: only the first address of the list may")]
    NotInitiator(String),
    /// The offer's list of initial members is not sorted, or doesn't contain the sender.
    #[error("{0} is missing from its own list of first members, or the list is not sorted")]
    NotListed(String),
    /// The node id doesn't match this node's index in the address list.
    #[error("node id {0} doesn't match this node's position in the list of addresses")]
    WrongNodeId(NodeId),
    /// The node has found an existing cluster, at this peer address.
    #[error("it has found cluster {cluster} at {address}: forming a second one is not allowed")]
    ClusterExists { cluster: ClusterId, address: String },
    /// The node's identity can't be written to the `STAMP` file of its data directory.
    #[error("the STAMP of its data directory can't be written: {0}")]
    Stamp(DataDirError),
    /// No thread could be started.
    #[error("the STAMP of its data directory can't be written: {0}")]
    Worker(io::Error),
}

impl OfferRefused {
    /// Whether the same offer may be accepted a moment later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Restarted | Self::Starting)
    }
}

type ClusterViewCallback = Arc<dyn Fn() -> ClusterView + Send + Sync>;

/// Accepts or refuses offers of cluster membership, and responds to queries for this node's
/// identity.
pub struct JoinHandler {
    member: Member,
    /// A random id that changes at each process start.
    boot_id: u64,
    level: Level,
    has_access_control: bool,
    dir: Arc<DataDir>,
    is_cluster_formed: AtomicBool,
    wants_vote: Arc<AtomicBool>,
    /// Ensures that only one offer is processed at a time.
    offer_lock: Mutex<()>,
    /// The number and the addresses of the initial members, or `None` until the bootstrap flags are
    /// known.
    ///
    /// A number of 0 means that this node waits for `cluster add` or `cluster init`. It then also
    /// accepts an offer to form a cluster from any node that has received a `cluster init` request.
    expected_members: Mutex<Option<(usize, Vec<String>)>>,
    /// An existing cluster that this node has discovered, and the peer address that reported it.
    foreign_cluster: Mutex<Option<(ClusterId, String)>>,
    view_source: Mutex<Option<ClusterViewCallback>>,
    stored_identity: watch::Sender<Option<NodeIdentity>>,
}

impl JoinHandler {
    /// Creates a handler. `formed` means that the node has a log or a vote. `boot_id` must be
    /// random.
    pub fn new(dir: Arc<DataDir>, member: Member, formed: bool, boot_id: u64) -> Self {
        // Ignore a read error here, because opening the data directory already reports an
        // unreadable directory.
        let wants_vote = dir.wants_vote().unwrap_or(false);
        let identity_on_disk =
            dir.current_stamp().map(|s| NodeIdentity { cluster: s.cluster, node: s.node });
        Self {
            member,
            boot_id,
            level: Level::KNOWN,
            has_access_control: false,
            dir,
            is_cluster_formed: AtomicBool::new(formed),
            wants_vote: Arc::new(AtomicBool::new(wants_vote)),
            offer_lock: Mutex::new(()),
            expected_members: Mutex::default(),
            foreign_cluster: Mutex::default(),
            view_source: Mutex::default(),
            stored_identity: watch::Sender::new(identity_on_disk),
        }
    }

    /// Sets the highest feature level that this release knows.
    pub fn with_level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    /// Sets whether this node reports that it has access control.
    pub fn with_access_control(self, has_access_control: bool) -> Self {
        Self { has_access_control, ..self }
    }

    /// The addresses that this node advertises.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// The node's data directory.
    pub(crate) fn dir(&self) -> &Arc<DataDir> {
        &self.dir
    }

    /// Returns this node's cluster id and node id, or `None` if it has not been assigned any yet.
    pub fn identity(&self) -> Option<NodeIdentity> {
        *self.stored_identity.borrow()
    }

    /// Waits until an identity is stored in the data directory, and returns it.
    pub async fn wait_for_identity(&self) -> NodeIdentity {
        let mut receiver = self.stored_identity.subscribe();
        let identity = receiver.wait_for(Option::is_some).await.ok().and_then(|identity| *identity);
        // The wait can't fail, because `self` owns the sender of the watch channel.
        identity.unwrap_or_else(|| unreachable!("the wait ends only once the identity is set"))
    }

    /// Returns whether this node has a log, which shows that its cluster has been formed.
    pub fn is_formed(&self) -> bool {
        self.is_cluster_formed.load(Ordering::Acquire)
    }

    /// Records that the cluster was formed. Called as soon as consensus is initialised or the first
    /// leader is known.
    pub fn set_formed(&self) {
        self.is_cluster_formed.store(true, Ordering::Release);
    }

    /// Sets the callback that returns the cluster's members and leader for responses to the `Probe`
    /// RPC. Called once the node is running.
    pub(crate) fn set_view_source(&self, view_source: ClusterViewCallback) {
        *self.view_source.lock() = Some(view_source);
    }

    /// Sets the number and the addresses of the initial members, as given by the bootstrap flags.
    pub(crate) fn set_expected_members(&self, count: usize, initial_members: Vec<String>) {
        *self.expected_members.lock() = Some((count, initial_members));
    }

    /// Reads the cluster id and the member list that a `cluster init` on this node has saved.
    /// Returns `None` if nothing was saved, or if the saved cluster id is not this node's cluster
    /// id.
    pub(crate) async fn read_plan(self: Arc<Self>) -> io::Result<Option<InitPlan>> {
        worker::run("plan", move || InitPlan::read(&self.dir)).await?
    }

    /// Durably stores the id and the member list of the cluster that this node is about to form.
    pub(crate) async fn save_plan(self: Arc<Self>, plan: InitPlan) -> io::Result<()> {
        worker::run("plan", move || plan.write(&self.dir)).await?
    }

    #[cfg(test)]
    pub(crate) fn expected_members(&self) -> Option<Vec<String>> {
        self.expected_members.lock().as_ref().map(|(_, initial_members)| initial_members.clone())
    }

    /// Records that the node at `address` belongs to an existing cluster. Returns whether that
    /// cluster differs from the one recorded before.
    pub(crate) fn record_foreign_cluster(&self, cluster: ClusterId, address: &str) -> bool {
        let mut foreign_cluster = self.foreign_cluster.lock();
        let is_new = foreign_cluster.as_ref().is_none_or(|(seen, _)| *seen != cluster);
        *foreign_cluster = Some((cluster, address.to_owned()));
        is_new
    }

    /// Returns the existing cluster that was last discovered at another node, if any.
    pub(crate) fn foreign_cluster(&self) -> Option<ClusterId> {
        self.foreign_cluster.lock().as_ref().map(|(cluster, _)| *cluster)
    }

    /// Builds the response to the `Probe` RPC, which asks this node for its ids and its cluster.
    /// The response reports the cluster as formed as soon as a leader has sent this node a member
    /// list, even if this node has only just joined.
    pub(crate) fn probe_response(&self) -> ProbeResponse {
        let view_source = self.view_source.lock().clone();
        let view = view_source.map(|view_source| view_source()).unwrap_or_default();
        ProbeResponse {
            identity: self.identity(),
            formed: self.is_formed() || !view.members.is_empty(),
            member: self.member.clone(),
            boot_id: self.boot_id,
            level: self.level,
            has_access_control: self.has_access_control,
            view,
        }
    }

    /// Accepts or refuses an offer of membership. On success, the offered identity is durably
    /// stored.
    pub(crate) async fn handle_offer(self: Arc<Self>, offer: Offer) -> Result<(), OfferRefused> {
        let result = worker::run("offer", move || self.evaluate_offer(&offer)).await;
        result.map_err(OfferRefused::Worker)?
    }

    fn evaluate_offer(&self, offer: &Offer) -> Result<(), OfferRefused> {
        let _guard = self.offer_lock.lock();
        self.check_receiver(offer)?;

        // A node that already has a cluster id and a node id accepts only a repeated offer of those
        // same ids, and only until its cluster is formed.
        if let Some(existing) = self.identity() {
            if existing != offer.identity {
                return Err(OfferRefused::Taken(existing));
            }
            if self.probe_response().formed {
                return Err(OfferRefused::Member(existing));
            }
            return self.record_voter_intent(offer).map_err(OfferRefused::Stamp);
        }

        if let OfferPurpose::Bootstrap { expected } = &offer.purpose {
            self.check_bootstrap(offer, expected)?;
        }

        // Store whether this node should become a voter before storing its cluster id and node id,
        // because the node starts running as soon as those ids are stored.
        self.record_voter_intent(offer).map_err(OfferRefused::Stamp)?;
        self.store_identity(offer.identity).map_err(OfferRefused::Stamp)
    }

    fn record_voter_intent(&self, offer: &Offer) -> Result<(), DataDirError> {
        let wants_vote = offer.purpose == OfferPurpose::Join { voter: true };
        self.dir.set_wants_vote(wants_vote)?;
        self.wants_vote.store(wants_vote, Ordering::Release);
        Ok(())
    }

    /// Returns the flag that marks this node as a learner awaiting promotion.
    pub(crate) fn wants_vote(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.wants_vote)
    }

    /// Checks that the offer was made for this node's address and for its current process.
    fn check_receiver(&self, offer: &Offer) -> Result<(), OfferRefused> {
        let own_address = &self.member.peer_addr;
        if offer.address != *own_address {
            let offered_address = offer.address.clone();
            let own_address = own_address.clone();
            return Err(OfferRefused::OtherAddress { meant: offered_address, own: own_address });
        }
        if offer.boot_id != self.boot_id {
            return Err(OfferRefused::Restarted);
        }
        Ok(())
    }

    /// Checks that an offer to form a new cluster is consistent, and matches this node's flags.
    fn check_bootstrap(&self, offer: &Offer, expected: &[String]) -> Result<(), OfferRefused> {
        let (count, own) = self.expected_members.lock().clone().ok_or(OfferRefused::Starting)?;
        let has_bootstrap_flags = count > 0;
        if has_bootstrap_flags {
            if own != expected {
                return Err(OfferRefused::OtherFlags { own, offered: expected.to_vec() });
            }
            if expected.first() != Some(&offer.caller) {
                return Err(OfferRefused::NotInitiator(offer.caller.clone()));
            }
        }

        // The sender must be among the initial members. Without bootstrap flags it need not be the
        // first, because the operator chooses which member forms the cluster.
        if !expected.is_sorted_by(|a, b| a < b) || !expected.contains(&offer.caller) {
            return Err(OfferRefused::NotListed(offer.caller.clone()));
        }

        // The initial members are numbered from 1, in the order of their addresses.
        let index = expected.iter().position(|address| *address == self.member.peer_addr);
        if index.map(|index| index as NodeId + 1) != Some(offer.identity.node) {
            return Err(OfferRefused::WrongNodeId(offer.identity.node));
        }

        if let Some((cluster, address)) = self.foreign_cluster.lock().clone() {
            return Err(OfferRefused::ClusterExists { cluster, address });
        }
        Ok(())
    }

    /// Stores `identity` in this node's data directory, when this node forms a new cluster. Stores
    /// nothing if this node has meanwhile accepted a cluster id and a node id from another node.
    /// Returns the identity that the directory now contains.
    pub(crate) async fn stamp_initiator(
        self: Arc<Self>,
        identity: NodeIdentity,
    ) -> io::Result<Result<NodeIdentity, DataDirError>> {
        let job = worker::run("stamp", move || {
            let _guard = self.offer_lock.lock();
            match self.identity() {
                Some(existing) => Ok(existing),
                None => self.store_identity(identity).map(|()| identity),
            }
        });
        job.await
    }

    fn store_identity(&self, identity: NodeIdentity) -> Result<(), DataDirError> {
        self.dir.stamp(identity.cluster, identity.node)?;
        self.stored_identity.send_replace(Some(identity));
        Ok(())
    }
}
