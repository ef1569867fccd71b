//! Introductions: the handshake by which members find each other after an address change.
//!
//! The log contains each member's address. But a node that returns with a new address can't change
//! the log before there is a leader, and a node that can't be reached is not elected. So a member
//! introduces itself: at its start, and while no leader accepts its reports or knows its address.
//! It calls every address that it knows, including those of `--join`. It sends its identity and
//! address, and receives those of the other node. The next leader then writes the new address to
//! the log ([`crate::membership::resume_changes`]).
//!
//! A name and an id can be copied. So each side also sends the incarnation of its directory, which
//! distinguishes it from other directories. It also sends the directory's boot history, which
//! distinguishes it from an old copy. A node trusts the first directory that it sees for a member,
//! and later accepts only that directory. One case remains: a copy made since the latest boot. If
//! the original still responds at its address, the copy is refused. Otherwise no node can
//! distinguish them.
//!
//! A removed member learns of its removal here, from a leader that a quorum has just confirmed.
//!
//! This protects from mistakes. TLS protects from attackers: see [`crate::peer::member_names`].

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jeton_storage::data_dir::{DataDir, Incarnation};
use jeton_storage::directory_lives::{Lives, Met};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::host::worker;
use crate::peer::handler::{
    CallError, Identity, Introduction, IntroductionAnswer, IntroductionResult, ReportAnswer,
};
use crate::peer::join_handler::JoinHandler;
use crate::peer::resolver::{self, Resolver};
use crate::peer::{Connector, JoinClient};
use crate::read::Reads;
use crate::replica::Replica;
use crate::replica::seams::Seams;
use crate::types::leadership::Role;
use crate::types::{Member, NodeId};

/// How often a node checks whether a leader accepts its reports.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Timeout of an introduction, during which a leader may have to confirm its quorum.
const INTRODUCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for confirming leadership with a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for probing the old address of a member that reports a new address.
const STILL_THERE_TIMEOUT: Duration = Duration::from_millis(300);

/// A leader has lost its quorum if no majority has acknowledged it for this multiple of
/// `election_max`.
const QUORUM_ELECTIONS: u32 = 3;

/// Introduces this node to the other members, and checks their introductions.
pub(crate) struct Introductions {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    connector: Arc<dyn Connector>,
    resolver: Arc<dyn Resolver>,
    own: Member,
    /// The incarnation of this node's directory.
    incarnation: Incarnation,
    lives: Mutex<Lives>,
    /// The node's directory. Weak, since a stopping node releases it.
    dir: Weak<DataDir>,
    /// Whether the leader has accepted this node's last report, and knows its address.
    known_to_leader: AtomicBool,
}

impl Introductions {
    /// Creates the component. `boot_history` must already include the current boot.
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        seams: &Seams,
        join_handler: &JoinHandler,
        lives: Lives,
    ) -> Arc<Self> {
        let incarnation = join_handler.dir().stamped().and_then(|stamp| stamp.incarnation);
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            connector: Arc::clone(&seams.connector),
            resolver: Arc::clone(&seams.resolver),
            own: join_handler.own().clone(),
            incarnation: incarnation.unwrap_or(Incarnation([0; 16])),
            lives: Mutex::new(lives),
            dir: Arc::downgrade(join_handler.dir()),
            known_to_leader: AtomicBool::new(false),
        })
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns a client with separate connections, for nodes that may not be members.
    pub(crate) fn new_client(&self) -> JoinClient {
        JoinClient::new(Arc::clone(&self.connector))
    }

    /// Resolves the entries of `--join`.
    pub(crate) async fn join_addresses(&self) -> BTreeSet<String> {
        resolver::all_behind(&*self.resolver, &self.replica.config().join).await.addresses
    }

    /// Returns whether `incarnation` matches the first incarnation seen for this member, if any.
    pub(crate) fn believes(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let lives = self.lives.lock();
        lives.met.get(&node).is_none_or(|met| met.incarnation == incarnation)
    }

    /// Returns the member's last known boot id, if the member has restarted since.
    fn earlier_life(&self, who: &Introduction) -> Option<u64> {
        let lives = self.lives.lock();
        let met = lives.met.get(&who.identity.node)?;
        (who.lives.last() != Some(&met.life)).then_some(met.life)
    }

    /// Verifies the peer's data directory, and records its current boot id. Returns whether the
    /// boot id is new, or why the peer can't be that member.
    fn recognise(&self, who: &Introduction) -> Result<bool, String> {
        let node = who.identity.node;
        let life = who.lives.last().copied();
        let life = life
            .ok_or_else(|| format!("node {node} doesn't report which copy of its data it runs"))?;
        let new = Met { incarnation: who.incarnation, life };
        let mut lives = self.lives.lock();
        match lives.met.get(&node) {
            Some(met) if *met == new => return Ok(false),
            Some(met) if met.incarnation != new.incarnation => Err(format!(
                "node {node} uses another data directory than this one: its STAMP was copied, or \
                 two nodes were mixed up"
            )),
            Some(met) if !who.lives.contains(&met.life) => Err(format!(
                "this is an old copy of the data directory of node {node}, which has run since: \
                 votes and acknowledged entries are missing here. Use the latest directory, or \
                 replace the node: remove it (jeton cluster remove {node}), and add one with an \
                 empty directory"
            )),
            _ => Ok(()),
        }?;
        lives.met.insert(node, new);
        Ok(true)
    }

    /// Persists the members' boot ids, so that this node still refuses old copies after a restart.
    async fn remember(&self) {
        let Some(dir) = self.dir.upgrade() else { return };
        let lives = self.lives.lock().clone();
        let written = worker::run("jeton-lives", move || lives.write(&dir)).await;
        if let Err(error) = written.and_then(|written| written) {
            tracing::debug!(%error, "the incarnations of the members were not written");
        }
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            identity: self.replica.identity(),
            incarnation: self.incarnation,
            lives: self.lives.lock().own.clone(),
            place: self.own.clone(),
        }
    }

    /// Records the leader's response to this node's report.
    pub(crate) fn note_report(&self, answer: &Result<ReportAnswer, CallError>) {
        let own = &self.own.peer_addr;
        let is_known = answer.as_ref().is_ok_and(|answer| {
            // A leader of an older release doesn't send the address at which it reaches this node.
            answer.known_address.as_ref().is_none_or(|known| known == own)
        });
        self.known_to_leader.store(is_known, Ordering::Release);
    }

    /// Whether this node leads with a quorum, or the leader knows its address.
    fn is_in_touch(&self) -> bool {
        let leadership = self.replica.leadership();
        match leadership.role {
            Role::Leader => {
                let lasting = self.replica.config().timers.election_max * QUORUM_ELECTIONS;
                self.replica.has_quorum(&leadership.configs, lasting)
            }
            Role::Follower { .. } => self.known_to_leader.load(Ordering::Acquire),
            Role::Nobody => false,
        }
    }

    /// Introduces this node at startup, and whenever it has lost contact with the cluster.
    pub(crate) async fn run(&self) {
        let calls = self.new_client();
        let mut hints = BTreeSet::new();
        let mut logged = BTreeSet::new();
        let mut leadership = self.replica.watch_leadership();
        // A node that was not added yet knows no members, and no member knows it.
        if leadership.wait_for(|now| !now.members.is_empty()).await.is_err() {
            return;
        }
        while self.replica.not_serving().is_none() {
            hints = self.introduce(&calls, hints, &mut logged).await;
            sleep(CHECK_EVERY).await;
            while self.is_in_touch() {
                logged.clear();
                sleep(CHECK_EVERY).await;
            }
        }
    }

    /// Introduces this node at all known addresses at once. Returns the addresses that others have
    /// named.
    async fn introduce(
        &self,
        calls: &JoinClient,
        hints: BTreeSet<String>,
        logged: &mut BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut addresses = hints;
        addresses.extend(self.replica.peers().addresses().all());
        addresses.extend(self.join_addresses().await);
        addresses.remove(&self.own.peer_addr);
        let own = self.introduction();
        let visits = addresses.iter().map(|at| calls.introduce(at, &own, INTRODUCE_TIMEOUT));
        let mut named = BTreeSet::new();
        for answer in futures::future::join_all(visits).await {
            match answer {
                Ok(IntroductionAnswer { answer, members }) => {
                    named.extend(members);
                    self.handle_result(answer, logged).await;
                }
                // The node is down, has moved, or runs a release that doesn't know introductions.
                Err(error) => tracing::debug!(%error, "no member was found there"),
            }
        }
        named
    }

    async fn handle_result(&self, welcome: IntroductionResult, logged: &mut BTreeSet<String>) {
        let why = match welcome {
            IntroductionResult::Met(who) => match self.meet(&who).await {
                Ok(()) => return,
                Err(why) => format!("{} is not a member: {why}", who.place.peer_addr),
            },
            IntroductionResult::Removed => return self.retire().await,
            IntroductionResult::Impostor(why) => {
                tracing::error!(why, "another member refuses this node");
                self.replica.fail(why);
                return;
            }
            IntroductionResult::Later(why) => why,
        };
        if logged.insert(why.clone()) {
            tracing::info!(why, "a member has not answered yet");
        }
    }

    /// Accepts a member's new address, if the caller is that member.
    async fn meet(&self, who: &Introduction) -> Result<(), String> {
        let Identity { cluster, node } = who.identity;
        let place = &who.place;
        if cluster != self.replica.cluster() {
            return Err(format!("it belongs to cluster {cluster}"));
        }
        if node == self.replica.id() {
            return Ok(());
        }
        let before = self.replica.peers().addresses().of(node);
        let moved = before.filter(|before| before.peer_addr != place.peer_addr);
        if let (Some(life), Some(before)) = (self.earlier_life(who), &moved)
            && self.still_there(before, life).await
        {
            return Err(format!(
                "node {node} still runs at {}: this is a copy of its data directory",
                before.peer_addr
            ));
        }
        if self.recognise(who)? {
            self.remember().await;
        }
        if self.replica.peers().addresses().moved(node, place)
            && let Some(before) = moved
        {
            let from = before.peer_addr;
            let to = &place.peer_addr;
            self.replica.peers().forget(&from);
            tracing::info!(node, from, to, "a member has moved");
        }
        Ok(())
    }

    /// Returns whether the member still responds at its old address with this boot id.
    async fn still_there(&self, before: &Member, life: u64) -> bool {
        let visit = self.new_client().probe(&before.peer_addr, STILL_THERE_TIMEOUT).await;
        visit.is_ok_and(|visit| visit.boot_id == life)
    }

    /// Handles the introduction of a node that claims to be a member.
    pub(crate) async fn welcome(&self, caller: Introduction) -> IntroductionAnswer {
        let answer = self.check_caller(&caller).await;
        if let IntroductionResult::Impostor(why) = &answer {
            tracing::warn!(at = caller.place.peer_addr, why, "a node was refused");
        }
        IntroductionAnswer { answer, members: self.replica.peers().addresses().all() }
    }

    async fn check_caller(&self, caller: &Introduction) -> IntroductionResult {
        let Identity { cluster, node } = caller.identity;
        let own = self.introduction();
        if cluster != own.identity.cluster {
            let at = own.place.peer_addr;
            let ours = own.identity.cluster;
            let why = format!("{at} belongs to cluster {ours}, not to {cluster}");
            return IntroductionResult::Later(why);
        }
        if node == self.replica.id() {
            return if own.lives.last() == caller.lives.last() {
                IntroductionResult::Met(own)
            } else {
                // The other members can find out which of the two is the copy.
                IntroductionResult::Later(format!(
                    "node {node} runs at {}, too, with a copy of the same data directory: stop one \
                     of them",
                    own.place.peer_addr
                ))
            };
        }
        if !self.has_member(node) {
            // Only a leader can know this, and only one that a quorum has just confirmed.
            let leads = self.replica.leads();
            if leads && self.reads.confirmed(Instant::now() + CONFIRM_TIMEOUT).await.is_ok() {
                if !self.has_member(node) {
                    return IntroductionResult::Removed;
                }
            } else {
                let why = format!("node {} has no member {node}", self.replica.id());
                return IntroductionResult::Later(why);
            }
        }
        match self.meet(caller).await {
            Ok(()) => IntroductionResult::Met(own),
            Err(why) => IntroductionResult::Impostor(why),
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

    /// Marks this node as removed from its cluster, which stops its calls to the other members.
    async fn retire(&self) {
        let Identity { cluster, node } = self.replica.identity();
        let why = format!(
            "node {node} was removed from cluster {cluster}: stop it. To use this machine again, \
             empty the data directory, start the node, and add it as a new member (jeton cluster \
             add {} --voter)",
            self.own.peer_addr
        );
        self.replica.retire(why).await;
    }
}
