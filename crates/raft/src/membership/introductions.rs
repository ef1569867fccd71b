//! Introductions: the handshake by which members find each other after an address change.
//!
//! The log contains each member's address. But a node that restarts with a new address can't update
//! the log until there is a leader, and an election needs the nodes to reach each other. So a
//! member introduces itself at startup, and for as long as no leader accepts its reports or knows
//! its address. It calls every address that it knows, including those of `--join`, and both sides
//! exchange their identity and address. The next leader then writes the new address to the log
//! ([`crate::membership::resume_changes`]).
//!
//! A node's name and id can be copied, so they don't prove that it has the member's data. Each side
//! therefore also sends:
//!
//! - the *incarnation* of its data directory, an id that distinguishes it from other directories;
//! - the directory's *boot history*, the ids of its starts, which distinguishes it from an old
//!   copy.
//!
//! A node trusts the first directory that it sees for a member, and later accepts only that
//! directory. This doesn't detect a copy made since the latest start. Such a copy is refused if the
//! original still responds at its address ([`super::old_address`]). Otherwise a leader detects the
//! copy if it lacks an entry that the original has acknowledged to that leader: see
//! [`Introductions::stop_as_outdated`].
//!
//! An introduction is also how a removed member learns of its removal. Only a leader that a quorum
//! has just confirmed gives that response.
//!
//! These checks protect against operator mistakes. TLS protects against attackers: see
//! [`crate::peer::member_names`].

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jeton_core::planted::PlantedFault;
use jeton_storage::data_dir::boot_history::{self, PeerBoot};
use jeton_storage::data_dir::files::old_copy_message;
use jeton_storage::data_dir::{DataDir, Incarnation};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::old_address::{OldAddress, OldAddressProbes};
use crate::host::worker;
use crate::peer::boot_ids::BootIds;
use crate::peer::handler::{
    CallError, Introduction, IntroductionResponse, IntroductionResult, NodeIdentity, ReportResponse,
};
use crate::peer::join_handler::JoinHandler;
use crate::peer::resolver::{self, Resolver};
use crate::peer::{Connector, JoinClient};
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::replica::dependencies::NodeDependencies;
use crate::types::leadership::Role;
use crate::types::{Member, NodeId};

/// How often a node checks whether a leader accepts its reports.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for an introduction request. It includes the time that a leader may need to confirm its
/// quorum before it responds.
const INTRODUCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for confirming leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// A leader has lost its quorum if no majority has acknowledged it for this multiple of
/// `election_max`.
const QUORUM_TIMEOUT_ELECTIONS: u32 = 3;

/// Announces this node's identity and address to the other members, and verifies their
/// announcements.
pub(crate) struct Introductions {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    connector: Arc<dyn Connector>,
    resolver: Arc<dyn Resolver>,
    own_member: Member,
    /// The id that distinguishes this node's data directory from all other directories.
    incarnation: Incarnation,
    boot_ids: Arc<BootIds>,
    old_addresses: OldAddressProbes,
    /// One boot id of each copy that was refused while its original ran. A supervisor restarts such
    /// a copy again and again, and it must stay refused when the original is away for a moment.
    refused_copies: Mutex<BTreeSet<u64>>,
    /// The data directory. The reference is weak, so that it doesn't keep the directory locked
    /// after the node has stopped.
    dir: Weak<DataDir>,
    /// Whether the leader has accepted this node's last health report, and knows this node's
    /// current address.
    known_to_leader: AtomicBool,
}

/// Why a node that claims to be a member is not accepted.
enum PeerRefusal {
    /// The node is not that member.
    Impostor(String),
    /// Another process may be that member.
    Undecided(String),
}

impl Introductions {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<ReadCoordinator>,
        dependencies: &NodeDependencies,
        join_handler: &JoinHandler,
    ) -> Arc<Self> {
        let incarnation = join_handler.dir().current_stamp().and_then(|stamp| stamp.incarnation);
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            connector: Arc::clone(&dependencies.connector),
            resolver: Arc::clone(&dependencies.resolver),
            own_member: join_handler.member().clone(),
            incarnation: incarnation.unwrap_or(Incarnation([0; 16])),
            boot_ids: Arc::clone(replica.peers().boot_ids()),
            old_addresses: OldAddressProbes::default(),
            refused_copies: Mutex::default(),
            dir: Arc::downgrade(join_handler.dir()),
            known_to_leader: AtomicBool::new(false),
        })
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns a client for calling nodes that may not be members of this cluster. It shares no
    /// connections with Raft's traffic.
    pub(crate) fn new_client(&self) -> JoinClient {
        JoinClient::new(Arc::clone(&self.connector))
    }

    /// Resolves the peer addresses of all members.
    pub(crate) async fn member_addresses(&self) -> BTreeSet<String> {
        let members = self.replica.peers().addresses().all();
        resolver::resolve_all(&*self.resolver, &members).await.addresses
    }

    /// Resolves the entries of `--join`.
    pub(crate) async fn join_addresses(&self) -> BTreeSet<String> {
        resolver::resolve_all(&*self.resolver, &self.replica.config().join).await.addresses
    }

    /// Returns whether `incarnation`, the random id of a data directory, equals the id that is on
    /// record for `node`. Also returns `true` if no id is on record yet.
    pub(crate) fn accepts_incarnation(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let boot_history = self.boot_ids.lock();
        boot_history.peers.get(&node).is_none_or(|known| known.incarnation == incarnation)
    }

    /// Verifies that the peer runs on the member's current data directory, and records its boot id.
    /// Returns whether that boot id is new. Fails with a message if the directory is a different
    /// one, or an old copy.
    fn verify_and_record_boot(&self, peer: &Introduction) -> Result<bool, String> {
        let node = peer.identity.node;
        let boot_id = peer.boot_ids.last().copied();
        let boot_id = boot_id
            .ok_or_else(|| format!("node {node} doesn't report which copy of its data it runs"))?;

        let current_boot = PeerBoot { incarnation: peer.incarnation, boot_id };
        let mut boot_history = self.boot_ids.lock();
        if let Some(known) = boot_history.peers.get(&node) {
            if *known == current_boot {
                return Ok(false);
            }
            if known.incarnation != current_boot.incarnation {
                return Err(format!(
                    "node {node} uses another data directory than this one: its STAMP was copied, \
                     or two nodes were mixed up"
                ));
            }
            if !peer.boot_ids.contains(&known.boot_id) {
                return Err(old_copy_message(node));
            }
        }

        boot_history.peers.insert(node, current_boot);
        Ok(true)
    }

    /// Persists the latest known boot id (the random id of a process start) of each member. With
    /// these ids, this node can detect a member that runs on an outdated copy of its data
    /// directory, even after this node has restarted.
    async fn persist_boot_history(&self) {
        let Some(dir) = self.dir.upgrade() else { return };
        let boot_ids = Arc::clone(&self.boot_ids);
        let write_result = worker::run("jeton-lives", move || boot_ids.write(&dir)).await;
        if let Err(error) = write_result.and_then(|written| written) {
            tracing::debug!(%error, "the incarnations of the members were not written");
        }
    }

    /// Writes the boot history again if its file is missing or damaged. Without the file, the other
    /// members would refuse this node after its next start. Blocks.
    pub(crate) fn repair_boot_history(&self) -> std::io::Result<()> {
        let Some(dir) = self.dir.upgrade() else { return Ok(()) };
        if let Ok(Some(_)) = boot_history::read(&dir) {
            return Ok(());
        }
        self.boot_ids.write(&dir)?;
        tracing::warn!("the file LIVES was missing or damaged, and was written again");
        Ok(())
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            identity: self.replica.identity(),
            incarnation: self.incarnation,
            boot_ids: self.boot_ids.lock().boot_ids.clone(),
            member: self.own_member.clone(),
        }
    }

    /// Records whether the leader accepted this node's health report and has its current address.
    pub(crate) fn record_report_response(&self, response: &Result<ReportResponse, CallError>) {
        let own_address = &self.own_member.peer_addr;
        let is_known = response.as_ref().is_ok_and(|response| {
            // A leader of an older release doesn't send the address at which it reaches this node.
            response.known_address.as_ref().is_none_or(|known| known == own_address)
        });
        self.known_to_leader.store(is_known, Ordering::Release);
    }

    /// Returns whether this node is in contact with its cluster. A leader is in contact if it has a
    /// quorum. A follower is in contact if the leader accepts its health reports and knows its
    /// current address.
    fn has_contact(&self) -> bool {
        let leadership = self.replica.leadership();
        match leadership.role {
            Role::Leader => {
                let timeout = self.replica.config().timers.election_max * QUORUM_TIMEOUT_ELECTIONS;
                self.replica.has_quorum(&leadership.voter_sets, timeout)
            }
            Role::Follower { .. } => self.known_to_leader.load(Ordering::Acquire),
            Role::Nobody => false,
        }
    }

    /// Announces this node's id and address to the other members: at startup, and whenever the node
    /// has lost contact with the cluster.
    pub(crate) async fn run(&self) {
        let client = self.new_client();
        let mut learned_addresses = BTreeSet::new();
        let mut logged_reasons = BTreeSet::new();
        let mut leadership = self.replica.watch_leadership();

        // Wait until this node has been added to a cluster. Before that, no member would recognise
        // it.
        if leadership.wait_for(|current| !current.members.is_empty()).await.is_err() {
            return;
        }

        while self.replica.not_serving_reason().is_none() {
            learned_addresses =
                self.introduce(&client, learned_addresses, &mut logged_reasons).await;
            sleep(CONTACT_CHECK_INTERVAL).await;
            while self.has_contact() {
                logged_reasons.clear();
                sleep(CONTACT_CHECK_INTERVAL).await;
            }
        }
    }

    /// Sends this node's identity and address to all known addresses concurrently. Returns the
    /// member addresses that the responses list, so that the next attempt can contact those, too.
    async fn introduce(
        &self,
        client: &JoinClient,
        learned_addresses: BTreeSet<String>,
        logged_reasons: &mut BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut addresses = learned_addresses;
        addresses.extend(self.replica.peers().addresses().all());
        addresses.extend(self.join_addresses().await);
        addresses.remove(&self.own_member.peer_addr);

        let introduction = self.introduction();
        let requests = addresses
            .iter()
            .map(|address| client.introduce(address, &introduction, INTRODUCE_TIMEOUT));

        let mut reported_addresses = BTreeSet::new();
        for response in futures::future::join_all(requests).await {
            match response {
                Ok(IntroductionResponse { result, members }) => {
                    reported_addresses.extend(members);
                    self.handle_result(result, logged_reasons).await;
                }
                // The called node is down, has a new address, or runs a release that doesn't
                // support this RPC.
                Err(error) => tracing::debug!(%error, "an introduction request failed"),
            }
        }
        reported_addresses
    }

    /// Introduces this node to the other members, as its next start will. Returns the address of a
    /// member that refuses it. Unlike at a start, the refusal doesn't stop this node.
    pub(crate) async fn find_refusing_member(&self) -> Option<String> {
        let client = self.new_client();
        let introduction = self.introduction();
        let mut addresses = self.replica.peers().addresses().all();
        addresses.retain(|address| *address != self.own_member.peer_addr);

        let requests = addresses
            .iter()
            .map(|address| client.introduce(address, &introduction, INTRODUCE_TIMEOUT));
        let responses = futures::future::join_all(requests).await;
        for (address, response) in addresses.into_iter().zip(responses) {
            if let Ok(IntroductionResult::Impostor(_)) = response.map(|response| response.result) {
                return Some(address);
            }
        }
        None
    }

    async fn handle_result(
        &self,
        result: IntroductionResult,
        logged_reasons: &mut BTreeSet<String>,
    ) {
        let reason = match result {
            IntroductionResult::Accepted(peer) => match self.accept_peer(&peer).await {
                Ok(()) => return,
                Err(PeerRefusal::Undecided(reason)) => reason,
                Err(PeerRefusal::Impostor(reason)) => {
                    format!("{} is not a member: {reason}", peer.member.peer_addr)
                }
            },
            IntroductionResult::Removed => return self.mark_as_removed().await,
            IntroductionResult::Impostor(why) => {
                tracing::error!(why, "another member refuses this node");
                self.replica.fail(why);
                return;
            }
            IntroductionResult::RetryLater(reason) => reason,
        };

        if logged_reasons.insert(reason.clone()) {
            tracing::info!(why = reason, "a member has not answered yet");
        }
    }

    /// Verifies that `peer` is the member that it claims to be, and records its address. Fails with
    /// the reason otherwise.
    async fn accept_peer(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        let NodeIdentity { cluster, node } = peer.identity;
        let member = &peer.member;
        if cluster != self.replica.cluster() {
            return Err(PeerRefusal::Impostor(format!("it belongs to cluster {cluster}")));
        }
        if node == self.replica.id() {
            return Ok(());
        }

        let previous_addresses = self.replica.peers().addresses().get(node);
        let moved_from =
            previous_addresses.filter(|previous| previous.peer_addr != member.peer_addr);
        if let Some(previous) = &moved_from {
            self.check_move(peer, previous).await?;
        }

        if self.verify_and_record_boot(peer).map_err(PeerRefusal::Impostor)? {
            self.persist_boot_history().await;
        }

        if self.replica.peers().addresses().record_move(node, member)
            && let Some(previous) = moved_from
        {
            let from = previous.peer_addr;
            let new_address = &member.peer_addr;
            self.replica.peers().drop_connections(&from);
            tracing::info!(node, from, to = new_address, "a member has moved");
        }
        Ok(())
    }

    /// Fails unless the member has left its `previous` address. If it still runs there, `peer` uses
    /// a copy of its data directory.
    async fn check_move(&self, peer: &Introduction, previous: &Member) -> Result<(), PeerRefusal> {
        let node = peer.identity.node;
        let address = &previous.peer_addr;
        if peer.boot_ids.iter().any(|boot_id| self.refused_copies.lock().contains(boot_id)) {
            return Err(PeerRefusal::Impostor(refused_copy_message(node, address)));
        }

        let client = self.new_client();
        match self.old_addresses.probe(&client, self.replica.peers(), peer, previous).await {
            OldAddress::Vacated => Ok(()),
            OldAddress::Occupied { boot_id } if self.boot_ids.latest_of(node) == Some(boot_id) => {
                // A copy on a full disk can't record a boot id of its own.
                let own_boot_id = peer.boot_ids.last().filter(|last| **last != boot_id);
                self.refused_copies.lock().extend(own_boot_id);
                Err(PeerRefusal::Impostor(refused_copy_message(node, address)))
            }
            // This node knows neither process, perhaps because it is an old copy itself.
            OldAddress::Occupied { .. } => Err(PeerRefusal::Undecided(format!(
                "node {node} runs at {address}, too, with a copy of the same data directory: stop \
                 one of them"
            ))),
            OldAddress::Unknown => {
                Err(PeerRefusal::Undecided(format!("node {node} may still run at {address}")))
            }
        }
    }

    /// Handles the introduction of a node that claims to be a member.
    pub(crate) async fn handle_introduction(&self, caller: Introduction) -> IntroductionResponse {
        let result = self.check_caller(&caller).await;
        if let IntroductionResult::Impostor(why) = &result {
            tracing::warn!(at = caller.member.peer_addr, why, "a node was refused");
        }
        IntroductionResponse { result, members: self.replica.peers().addresses().all() }
    }

    async fn check_caller(&self, caller: &Introduction) -> IntroductionResult {
        let NodeIdentity { cluster, node } = caller.identity;
        let introduction = self.introduction();
        if cluster != introduction.identity.cluster {
            let address = introduction.member.peer_addr;
            let own_cluster = introduction.identity.cluster;
            let reason = format!("{address} belongs to cluster {own_cluster}, not to {cluster}");
            return IntroductionResult::RetryLater(reason);
        }

        // The caller has this node's id. If it also has this process's boot id, this node has
        // called itself through another address.
        if node == self.replica.id() {
            return if introduction.boot_ids.last() == caller.boot_ids.last() {
                IntroductionResult::Accepted(introduction)
            } else {
                // The caller is another process with this node's id, so one of the two runs on a
                // copy of the data directory. Only the other members can determine which one.
                IntroductionResult::RetryLater(format!(
                    "node {node} runs at {}, too, with a copy of the same data directory: stop one \
                     of them",
                    introduction.member.peer_addr
                ))
            };
        }

        if !self.has_member(node) {
            // The caller is not in this node's member list, but that list may be stale. So only the
            // leader responds that the caller was removed, and only after it has confirmed its
            // leadership with a quorum and checked the list again.
            let is_confirmed_leader = self.replica.is_leader()
                && self.reads.linearizable_point(Instant::now() + CONFIRM_TIMEOUT).await.is_ok();
            if !is_confirmed_leader {
                let reason = format!("node {} has no member {node}", self.replica.id());
                return IntroductionResult::RetryLater(reason);
            }
            if !self.has_member(node) {
                return IntroductionResult::Removed;
            }
        }

        match self.accept_peer(caller).await {
            Ok(()) => IntroductionResult::Accepted(introduction),
            Err(PeerRefusal::Impostor(reason)) => IntroductionResult::Impostor(reason),
            Err(PeerRefusal::Undecided(reason)) => IntroductionResult::RetryLater(reason),
        }
    }

    /// Returns whether `node` is a member. It remains a member until its removal is committed.
    fn has_member(&self, node: NodeId) -> bool {
        let metrics = self.replica.raft().metrics();
        let metrics = metrics.borrow_watched();
        [&metrics.membership_config, &metrics.committed_membership_config]
            .iter()
            .any(|config| config.membership().get_node(&node).is_some())
    }

    /// Stops this node for good, because it has lost entries that it had acknowledged. Its vote
    /// could elect a leader that lacks those entries, which would undo acknowledged writes.
    pub(crate) async fn stop_as_outdated(&self) {
        // Only tests inject this fault. `record_outdated` returns `false` on repeated calls.
        if PlantedFault::UnfencedRollback.is_planted() || !self.replica.record_outdated() {
            return;
        }
        let reason = old_copy_message(self.replica.id());
        self.replica.fence(reason.clone());

        // Stop voting at once: the marker's fsync may take longer than an election.
        let stop_consensus = async {
            if let Err(error) = self.replica.raft().shutdown().await {
                tracing::warn!(%error, "consensus did not stop cleanly");
            }
        };

        // Mark the directory before the node fails, because the failure ends the process.
        let mark_and_fail = async {
            if let Some(dir) = self.dir.upgrade() {
                let mark = move || dir.mark_outdated().map_err(std::io::Error::other);
                if let Err(error) = worker::run("jeton-outdated", mark).await.flatten() {
                    tracing::error!(%error, "the data directory could not be marked as outdated");
                }
            }

            self.replica.fail(reason);
        };
        futures::future::join(stop_consensus, mark_and_fail).await;
    }

    /// Marks this node as removed from its cluster, which stops its calls to the other members.
    async fn mark_as_removed(&self) {
        let NodeIdentity { cluster, node } = self.replica.identity();
        let reason = format!(
            "node {node} was removed from cluster {cluster}: stop it. To use this machine again, \
             move its data aside, start the node, and add it as a new member (jeton cluster \
             add {} --voter)",
            self.own_member.peer_addr
        );
        self.replica.stop_after_removal(reason).await;
    }
}

/// Returns the error message for a copy of the member `node`, which runs at `address`.
fn refused_copy_message(node: NodeId, address: &str) -> String {
    format!(
        "this is a copy of the data directory of node {node}, which ran at {address} when the copy \
         was started. Don't start the copy again, and don't replace node {node}. If this is the \
         original, keep its directory, which may have the only current data"
    )
}
