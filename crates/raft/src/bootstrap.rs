//! Forms a new cluster, and gives each node its place in one.
//!
//! All nodes start with identical flags: the number of nodes in the first cluster (`expect`), and
//! their peer addresses (`join`, including the node's own). The node whose address sorts first is
//! the **initiator**. No other node ever forms a cluster.
//!
//! ```text
//!  initiator                                            every other node (empty directory)
//!  1 probe all, until all answer and none is in a       answers probes, probes the others
//!    cluster
//!  2 stamp own directory: new cluster id, node 1
//!  3 offer (cluster id, node i) ───────────────────────► same flags? no cluster seen? own stamp
//!    i = place in the sorted list                        empty, or this very one?
//!                               ◄──────── accepted ───── stamp own directory, durably
//!  4 all accepted: raft.initialize(all)                  start consensus, wait for the leader
//! ```
//!
//! Each directory is stamped once, and a cluster starts only after all its first members are
//! stamped. So two clusters never share a member, whatever the flags, the network and the order of
//! starts: **two attempts can block each other, but they can't fork**. No node removes a stamp. If
//! an attempt is stuck, the operator empties the directories, in which nothing was stored yet.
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
//! | 3, flags changed | (C, 1), C holds a digest of the old list | refuses to go on, says why |
//! | 4, before `initialize` is durable | all stamped, all logs empty | as after 3 |
//! | 4, after it | the initiator has a log | it is a member like any other |
//! | later, and the log is lost | a stamp with an incarnation, no log | refuses, says why |
//!
//! Between 3 and 4 each node marks its log and its stamp as having taken part in consensus. This
//! mark distinguishes the last row from those before it: see [`jeton_storage::ownership`]. So a log
//! that is empty here is new.
//!
//! **By an operator's order.** Nodes started with `expect` 0 form no cluster on their own. The
//! operator sends one of them the list of members (`cluster init`). That node becomes the
//! initiator, whatever its place in the list. The others accept an offer from any node in the
//! offered list, if they are in it themselves. The steps and the argument are the same. Before step
//! 2 the initiator writes its plan ([`jeton_storage::init_plan`]), so that it continues after a
//! crash:
//!
//! | crash after | on disk | at the next start |
//! |---|---|---|
//! | 1 | nothing | waits for an order |
//! | the plan | a plan without a stamp, or an older one | waits for an order, which overwrites it |
//! | 2, 3 | plan and stamp of C | continues with C at 3, refuses other orders |
//! | 4 | the same, and a log | ignores the plan |
//!
//! If two nodes get such an order at once, both need the stamps of both, and each stamps its own
//! directory first: at most one gets them all. A node whose offer is refused keeps running and
//! tries again, so that its operator can read the reason. A node that accepts an offer before it
//! stamped itself takes the place that it was offered.
//!
//! **One name for all.** If `join` is one name that resolves to all nodes, or a service, no node
//! has a list. Each node resolves the name, probes the addresses and counts the answers. When all
//! expected nodes answer, the one whose address sorts first begins, as if an operator had ordered
//! it. No node begins while the name may stand for more nodes: the silent ones may have a cluster.
//!
//! An offer repeats the boot id that its receiver returned to a probe. So an offer that was delayed
//! until the receiver had lost its disk does not stamp the new disk.
//!
//! **An empty directory at a remembered address.** An empty node may find a formed cluster that has
//! its address among the members. Then it has lost its disk, and with it the votes that it gave, so
//! it stops with an error. The operator removes that member and adds the node as a new one. A node
//! that finds a cluster which doesn't know it waits to be added. It also waits if the cluster has
//! no leader, since the list of members there may be out of date. Waiting is always safe: an empty
//! node votes for nobody.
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
//! | offer: the node stamps (C, id) | a stamped node that is no member | its id is used again |
//! | `add_learner(id)` | a learner | the leader returns its id |
//!
//! If the leader crashes in the last step, the addition may be lost. The node has received nothing
//! by then, so it is still what the third step left: see `peer/client/log_recipients.rs`.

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
use jeton_storage::init_plan::InitPlan;
use tokio::time::{sleep, timeout};

use crate::host::random::random;
use crate::peer::handler::Identity;
use crate::peer::join_handler::{JoinHandler, Offer, OfferAnswer, ProbeAnswer, Purpose};
use crate::peer::resolver::{self, Resolver};
use crate::peer::{Connector, JoinClient};
use crate::time::clock::Clock;
use crate::types::cluster_age::dated;
use crate::types::{Member, NodeId};
pub use join::{Invitation, JoinError, offer_place};
pub use start_progress::{InitError, Phase, StartProgress, StartState};

/// Largest number of first members. The ids up to this number are reserved for them.
pub const FIRST_MEMBERS_MAX: u64 = 100;

/// How often waiting nodes probe the others.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of an offer: the receiver stamps its directory before it answers.
const OFFER_TIMEOUT: Duration = Duration::from_secs(10);

/// The id of a node for which the entry at `index` was committed. No index is committed twice.
pub fn node_id_at(index: u64) -> NodeId {
    FIRST_MEMBERS_MAX + index
}

/// The flags, identical on every node.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    /// How many nodes form the cluster. 0: wait to be added, or for an operator's order.
    pub expect: usize,
    /// Their peer addresses, including this node's, or one name that resolves to all of them.
    pub join: Vec<String>,
}

impl Flags {
    /// Whether `join` is a name for all first members, however many addresses it resolves to now.
    fn by_name(&self) -> bool {
        self.expect > 0 && resolver::stand_for_all(self.expect, &self.join)
    }
}

/// The place of this node in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Formed {
    /// The node's id and its cluster.
    pub identity: Identity,
    /// `Some` on the initiator: it initialises consensus with these members, itself included.
    /// `None`: the node starts consensus and waits for the others.
    pub first_members: Option<BTreeMap<NodeId, Member>>,
}

/// Finds this node's place, and waits until it has one. A start after a crash may repeat it.
/// The handler must already be answering on the peer port.
///
/// # Errors
/// [`BootstrapError`]: the operator has to fix it.
pub async fn form(
    join_handler: &Arc<JoinHandler>,
    connector: Arc<dyn Connector>,
    resolver: Arc<dyn Resolver>,
    clock: Arc<dyn Clock>,
    progress: &Arc<StartProgress>,
) -> Result<Formed, BootstrapError> {
    // A member ignores the flags, which may contain old addresses of the others. It must not wait
    // here, not for a moment: nodes that wait are reported as ones whose directory can be emptied.
    if let Some(identity) = join_handler.identity().filter(|_| join_handler.formed()) {
        progress.change(|state| {
            (state.phase, state.identity) = (Phase::Recovering, Some(identity));
        });
        return Ok(Formed { identity, first_members: None });
    }
    let first_members = first_members(&progress.flags, &join_handler.own().peer_addr)?;
    let by_name = progress.flags.by_name();
    let expect = if by_name { 0 } else { progress.flags.expect };
    join_handler.expect(expect, first_members.clone());
    let calls = JoinClient::new(connector);
    let join_handler = Arc::clone(join_handler);
    let plan = Arc::clone(&join_handler).plan().await.map_err(BootstrapError::Plan)?;
    let identity = join_handler.identity();
    let forming = plan.as_ref().map(|plan| plan.members.clone());
    progress.change(|state| {
        (state.phase, state.identity, state.forming) = (Phase::Waiting, identity, forming);
    });
    let progress = Arc::clone(progress);
    Bootstrap { expect, first_members, plan, join_handler, calls, resolver, clock, progress }
        .run()
        .await
}

/// Checks the flags for contradictions, before any file is opened.
///
/// # Errors
/// [`BootstrapError::Config`].
pub fn check_flags(flags: &Flags, own: &str) -> Result<(), BootstrapError> {
    first_members(flags, own).map(drop)
}

/// Why a node can't get its place. Every variant needs the operator.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The flags contradict each other.
    #[error("{0}")]
    Config(String),
    /// This node lost its disk.
    #[error(
        "the data directory is empty, but {address} is node {node} of cluster {cluster}: its data \
         and votes are lost. Remove that member (jeton cluster remove {node}), then add this node \
         as a new one (jeton cluster add {address} --voter)"
    )]
    Remembered { cluster: ClusterId, node: NodeId, address: String },
    /// The initiator's log is gone. Its stamp is there, but without the mark of having taken part.
    #[error(
        "cluster {cluster} runs at {address}, and this node formed it, but its log is empty: its \
         data was lost. Empty the data directory, remove node 1 from the cluster and add this \
         node as a new one"
    )]
    LostLog { cluster: ClusterId, address: String },
    /// A node refused the place that it was offered.
    #[error("{address} refused to be node {node} of the new cluster {cluster}: {why}")]
    Refused { address: String, node: NodeId, cluster: ClusterId, why: String },
    /// The flags changed while the cluster was being formed.
    #[error(
        "cluster {cluster} was started with other addresses in --join: start all nodes with those \
         flags, or empty all their data directories and start again"
    )]
    FlagsChanged { cluster: ClusterId },
    /// The plan of `cluster init` can't be read or written.
    #[error("the file with the plan of the new cluster can't be read or written")]
    Plan(#[source] io::Error),
    /// The directory can't be stamped.
    #[error("the STAMP of the data directory can't be written")]
    Stamp(#[source] DataDirError),
    /// The system refused a thread or a random number.
    #[error("the operating system refused a thread or a random number")]
    Worker(#[source] io::Error),
}

struct Bootstrap {
    /// 0: the flags don't name the first members.
    expect: usize,
    /// Sorted, without duplicates.
    first_members: Vec<String>,
    /// The plan of an operator's order that has begun.
    plan: Option<InitPlan>,
    join_handler: Arc<JoinHandler>,
    calls: JoinClient,
    resolver: Arc<dyn Resolver>,
    clock: Arc<dyn Clock>,
    progress: Arc<StartProgress>,
}

impl Bootstrap {
    async fn run(&self) -> Result<Formed, BootstrapError> {
        if let Some(identity) = self.join_handler.identity() {
            let members = match &self.plan {
                // `cluster init` began this before a crash.
                Some(plan) => &plan.members,
                None if self.initiates() && identity.node == 1 => &self.first_members,
                None => return Ok(Formed { identity, first_members: None }),
            };
            let cluster = identity.cluster;
            let has_other_flags = self.expect > 0 && self.first_members != *members;
            if has_other_flags || marked(cluster, members) != cluster {
                return Err(BootstrapError::FlagsChanged { cluster });
            }
            return self.win_all(identity, members).await;
        }
        if !self.initiates() {
            return self.wait_for_place().await;
        }
        if let Some(identity) = self.survey().await? {
            return Ok(Formed { identity, first_members: None });
        }
        let cluster = self.new_cluster(&self.first_members)?;
        let identity = self.stamp_own(Identity { cluster, node: 1 }).await?;
        // An existing cluster may have stamped this node first.
        if identity.cluster != cluster {
            return Ok(Formed { identity, first_members: None });
        }
        self.win_all(identity, &self.first_members).await
    }

    fn new_cluster(&self, first_members: &[String]) -> Result<ClusterId, BootstrapError> {
        let drawn = random().map(ClusterId).map_err(BootstrapError::Worker)?;
        Ok(marked(dated(drawn, self.clock.wall()), first_members))
    }

    fn initiates(&self) -> bool {
        self.expect > 0 && self.first_members.first() == Some(&self.join_handler.own().peer_addr)
    }

    fn others<'a>(&self, list: &'a [String]) -> impl Iterator<Item = &'a String> {
        let own = self.join_handler.own().peer_addr.clone();
        list.iter().filter(move |address| **address != own)
    }

    /// Tries once to carry out the operator's order. `None` if that is not possible now.
    async fn carry_out(&self, members: &[String]) -> Result<Option<Formed>, BootstrapError> {
        if !self.survey_of(members).await? || !self.progress.settle(members) {
            return Ok(None);
        }
        let cluster = self.new_cluster(members)?;
        let plan = InitPlan { cluster, members: members.to_vec() };
        Arc::clone(&self.join_handler).save_plan(plan).await.map_err(BootstrapError::Plan)?;
        let node = place_of(members, &self.join_handler.own().peer_addr);
        let identity = self.stamp_own(Identity { cluster, node }).await?;
        self.progress.change(|state| state.identity = Some(identity));
        if identity.cluster != cluster {
            self.progress.overtaken(identity);
            return Ok(Some(Formed { identity, first_members: None }));
        }
        self.progress.change(|state| state.forming = Some(members.to_vec()));
        self.win_all(identity, members).await.map(Some)
    }

    /// Whether all members answer and none has a place yet. If one has a place, the order is
    /// dropped with everything learned from it: another list may be right.
    async fn survey_of(&self, members: &[String]) -> Result<bool, BootstrapError> {
        let visits = self.probe_all(members).await;
        self.progress.asked(members, self.progress.state().missing);
        for visit in visits.iter().filter_map(|(_, visit)| visit.as_ref()) {
            self.formed_elsewhere(visit)?;
        }
        let refusal = match self.join_handler.foreign() {
            Some(cluster) => Some(format!("cluster {cluster} exists already")),
            None => visits.iter().find_map(|(address, visit)| occupied(address, visit.as_ref()?)),
        };
        if let Some(words) = refusal {
            self.progress.refuse(words);
            return Ok(false);
        }
        Ok(visits.iter().all(|(_, visit)| visit.is_some()))
    }

    /// Step 1: waits until all others answer and none is in a cluster. Returns this node's identity
    /// if a cluster adds it meanwhile.
    async fn survey(&self) -> Result<Option<Identity>, BootstrapError> {
        loop {
            let visits = self.probe_others(&self.first_members).await?;
            if visits == self.others(&self.first_members).count()
                && self.join_handler.foreign().is_none()
            {
                return Ok(None);
            }
            if let Some(identity) = self.stamped_soon().await {
                return Ok(Some(identity));
            }
        }
    }

    /// The loop of every node that is not an initiator by its flags.
    async fn wait_for_place(&self) -> Result<Formed, BootstrapError> {
        loop {
            let stamped = tokio::select! {
                biased;
                stamped = self.stamped_soon() => stamped,
                () = self.progress.next_order() => None,
            };
            if let Some(identity) = stamped {
                self.progress.overtaken(identity);
                return Ok(Formed { identity, first_members: None });
            }
            match self.progress.ordered() {
                Some(members) => {
                    if let Some(formed) = self.carry_out(&members).await? {
                        return Ok(formed);
                    }
                    // The nodes may have moved: resolve the names again.
                    self.progress.drop_own_order();
                }
                None if self.expect > 0 => drop(self.probe_others(&self.first_members).await?),
                None => self.probe_named_nodes().await?,
            }
        }
    }

    async fn stamp_own(&self, identity: Identity) -> Result<Identity, BootstrapError> {
        let stamped = Arc::clone(&self.join_handler).stamp_own(identity).await;
        stamped.map_err(BootstrapError::Worker)?.map_err(BootstrapError::Stamp)
    }

    /// Resolves the names in the flags and probes the nodes behind them. When all are there, the
    /// one whose address sorts first begins.
    async fn probe_named_nodes(&self) -> Result<(), BootstrapError> {
        let flags = &self.progress.flags;
        let found = resolver::all_behind(self.resolver.as_ref(), &flags.join).await;
        let named = found.nodes;
        let is_resolved = found.failures.is_empty();
        self.progress.change(|state| state.unresolved = found.failures.into_iter().collect());
        let found: Vec<_> = found.addresses.into_iter().collect();
        let visits = self.probe_all(&found).await;
        let own = &self.join_handler.own().peer_addr;
        let mut there = BTreeSet::from([own.clone()]);
        for visit in visits.iter().filter_map(|(_, visit)| visit.as_ref()) {
            self.consider(visit)?;
            there.insert(visit.own.peer_addr.clone());
        }
        if !flags.by_name() || self.join_handler.foreign().is_some() {
            return Ok(());
        }
        let all_answer = is_resolved && visits.iter().all(|(_, visit)| visit.is_some());
        if there.len() > flags.expect {
            let there = there.into_iter().collect::<Vec<_>>().join(", ");
            self.progress.refuse(format!(
                "--bootstrap-expect is {}, but --join names more nodes: {there}",
                flags.expect
            ));
        } else if named > flags.expect && !all_answer {
            self.progress.refuse(format!(
                "--bootstrap-expect is {}, but --join names {named} nodes, and those that don't \
                 answer may have a cluster already: start them, or correct --bootstrap-expect",
                flags.expect
            ));
        } else if there.len() == flags.expect
            && there.first() == Some(own)
            // A node that has found nobody, not even itself, doesn't know that it is alone.
            && (visits.iter().any(|(_, visit)| visit.is_some()) || found.contains(own))
        {
            self.progress.order_itself(there.into_iter().collect());
        }
        Ok(())
    }

    async fn stamped_soon(&self) -> Option<Identity> {
        timeout(PROBE_EVERY, self.join_handler.stamped()).await.ok()
    }

    /// Probes all others once and returns how many answered. The join handler remembers any
    /// cluster found.
    async fn probe_others(&self, list: &[String]) -> Result<usize, BootstrapError> {
        let mut answered = 0;
        for visit in self.probe_all(list).await.iter().filter_map(|(_, visit)| visit.as_ref()) {
            answered += 1;
            self.consider(visit)?;
        }
        Ok(answered)
    }

    /// Probes all others at once, and records which don't answer.
    async fn probe_all<'a>(&self, list: &'a [String]) -> Vec<(&'a String, Option<ProbeAnswer>)> {
        let probes = self.others(list).map(|address| async move {
            let visit = self.calls.probe(address, PROBE_TIMEOUT).await;
            let visit = visit.inspect_err(
                |error| tracing::debug!(%error, "a node can't be asked for its cluster yet"),
            );
            (address, visit.ok())
        });
        let visits = futures::future::join_all(probes).await;
        let missing = visits.iter().filter(|(_, visit)| visit.is_none());
        let missing = missing.map(|(address, _)| (*address).clone()).collect();
        self.progress.change(|state| state.missing = missing);
        visits
    }

    /// The formed cluster of the probed node, if this node has no place yet. If that cluster has
    /// this node's address among its members, this node has lost its directory.
    fn formed_elsewhere(&self, visit: &ProbeAnswer) -> Result<Option<ClusterId>, BootstrapError> {
        // An offer may have arrived meanwhile. Then the cluster knows this node for a good reason.
        let found =
            visit.identity.filter(|_| visit.formed && self.join_handler.identity().is_none());
        let Some(Identity { cluster, .. }) = found else { return Ok(None) };
        let own = &self.join_handler.own().peer_addr;
        // A node without a leader may have been removed, and its list of members may be out of
        // date.
        let remembered = visit.known.members.iter().find(|(_, member)| member.peer_addr == *own);
        match remembered.filter(|_| visit.known.leader.is_some()) {
            Some((node, _)) => {
                let node = *node;
                let address = own.clone();
                Err(BootstrapError::Remembered { cluster, node, address })
            }
            None => Ok(Some(cluster)),
        }
    }

    /// Handles a formed cluster: an error if it remembers this node, else this node waits to be
    /// added.
    fn consider(&self, visit: &ProbeAnswer) -> Result<(), BootstrapError> {
        let Some(cluster) = self.formed_elsewhere(visit)? else { return Ok(()) };
        let own = &self.join_handler.own().peer_addr;
        let at = &visit.own.peer_addr;
        self.progress.change(|state| state.foreign = Some((cluster, at.clone())));
        if self.join_handler.see(cluster, at) {
            tracing::info!(
                %cluster,
                at,
                "a cluster exists and does not know this node: waiting for jeton cluster add {own} \
                 --voter"
            );
        }
        Ok(())
    }

    /// Steps 3 and 4: offers each first member its place until all have accepted.
    async fn win_all(&self, identity: Identity, list: &[String]) -> Result<Formed, BootstrapError> {
        let mut members = BTreeMap::from([(identity.node, self.join_handler.own().clone())]);
        for address in self.others(list) {
            let node = place_of(list, address);
            let place = Identity { cluster: identity.cluster, node };
            let member = loop {
                match self.offer(place, address, list).await {
                    Ok(Some(member)) => break member,
                    Ok(None) => {}
                    // A node that an operator ordered to form a cluster keeps running, so that the
                    // operator can read the reason.
                    Err(error @ BootstrapError::Refused { .. }) if self.ordered() => {
                        self.progress.refuse(error.to_string());
                    }
                    Err(error) => return Err(error),
                }
                sleep(PROBE_EVERY).await;
            };
            self.progress.change(|state| state.missing.retain(|missing| missing != address));
            members.insert(node, member);
        }
        Ok(Formed { identity, first_members: Some(members) })
    }

    /// Whether this node is carrying out an operator's order.
    fn ordered(&self) -> bool {
        self.progress.state().forming.is_some()
    }

    /// Offers one node its place, once. `None` if the node can't be reached or must be asked again.
    async fn offer(
        &self,
        place: Identity,
        address: &str,
        list: &[String],
    ) -> Result<Option<Member>, BootstrapError> {
        let visit = match self.calls.probe(address, PROBE_TIMEOUT).await {
            Ok(visit) => visit,
            Err(error) => {
                // The progress reports which nodes are missing.
                tracing::debug!(%error, "one of the first members does not answer yet");
                self.progress.change(|state| state.missing = vec![address.to_owned()]);
                return Ok(None);
            }
        };
        if visit.formed && visit.identity.is_some_and(|found| found.cluster == place.cluster) {
            let cluster = place.cluster;
            let address = address.to_owned();
            return Err(BootstrapError::LostLog { cluster, address });
        }
        let offer = Offer {
            purpose: Purpose::Bootstrap { expected: list.to_vec() },
            identity: place,
            caller: self.join_handler.own().peer_addr.clone(),
            address: address.to_owned(),
            boot_id: visit.boot_id,
        };
        match self.calls.offer(&offer, OFFER_TIMEOUT).await {
            Ok(OfferAnswer::Accepted) => Ok(Some(visit.own)),
            Ok(OfferAnswer::Refused(why)) => Err(BootstrapError::Refused {
                address: address.to_owned(),
                node: place.node,
                cluster: place.cluster,
                why,
            }),
            Ok(OfferAnswer::Later(why)) => {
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

/// The id of the node at this address: its place in the list.
fn place_of(list: &[String], address: &str) -> NodeId {
    list.iter().take_while(|listed| *listed != address).count() as NodeId + 1
}

/// The addresses, sorted, without duplicates.
fn list_of(flags: &Flags, own: &str) -> Vec<String> {
    let mut addresses = flags.join.clone();
    // A single node needs no list.
    if addresses.is_empty() && flags.expect == 1 {
        addresses.push(own.to_owned());
    }
    addresses.sort();
    addresses.dedup();
    addresses
}

fn first_members(flags: &Flags, own: &str) -> Result<Vec<String>, BootstrapError> {
    if flags.by_name() {
        return Ok(Vec::new());
    }
    let addresses = list_of(flags, own);
    let named = addresses.len();
    let expect = flags.expect;
    if expect as u64 > FIRST_MEMBERS_MAX {
        let words = format!("a cluster starts with at most {FIRST_MEMBERS_MAX} nodes");
        return Err(BootstrapError::Config(words));
    }
    if expect > 0 && named != expect {
        return Err(BootstrapError::Config(format!(
            "--bootstrap-expect is {expect}, but --join names {named} different addresses: name \
             the peer addresses of all {expect} first nodes, this one's too, the same everywhere"
        )));
    }
    if expect > 0 && !addresses.iter().any(|address| address == own) {
        return Err(BootstrapError::Config(format!(
            "--join does not name this node's own peer address, {own}: the list must name every \
             node, and be the same on all"
        )));
    }
    Ok(addresses)
}

/// Why the node at `address` can't be a first member: it has a place, or uses another address.
fn occupied(address: &str, visit: &ProbeAnswer) -> Option<String> {
    let own = &visit.own.peer_addr;
    if own != address {
        return Some(format!("the node at {address} advertises {own}: use that address"));
    }
    let Identity { cluster, node } = visit.identity?;
    Some(format!(
        "{address} is node {node} of cluster {cluster}: if that cluster was never formed, empty \
         that node's data directory and start it again"
    ))
}

/// Puts a digest of the first members' addresses into the last four bytes of a cluster id. So the
/// initiator's stamp also shows which flags it began with.
fn marked(cluster: ClusterId, first_members: &[String]) -> ClusterId {
    // FNV-1a, 32 bits: detects changed flags, protects against no attacker.
    let mut hash = 0x811c_9dc5_u32;
    for byte in first_members.iter().flat_map(|a| a.bytes().chain(std::iter::once(0))) {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }
    let mut bytes = cluster.0;
    bytes[12..].copy_from_slice(&hash.to_be_bytes());
    ClusterId(bytes)
}
