//! Which members are reachable, as far as this node knows.
//!
//! Members report to their leader once a second. So the leader knows which of them lag, have a full
//! disk or are silent. It sends this with each answer, so that any node can report it. If a node
//! receives nothing, because there is no leader or it doesn't answer, it asks all members itself.
//! A removed node finds out by introducing itself ([`crate::membership::introductions`]).
//!
//! Nothing here is durable, and no decision depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::release;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::config::millis;
use crate::health::status::MemberStatus;
use crate::peer::handler::{CallError, ClockReport, ClockVerdict, NotLeader, PeerLinks};
use crate::types::leadership::Leadership;
use crate::types::trouble::Trouble;
use crate::types::{Member, NodeId};
use crate::write::Engine;

/// A member counts as reachable for this long after its last sign of life. The leader's information
/// is valid for as long.
const FRESH: Duration = Duration::from_secs(3);
/// How often a node without information from a leader asks the other members.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The leader's information about one member. `peer.proto` describes the fields.
pub use crate::peer::pb::MemberHealth;

/// The leader's information about the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The node whose full disk makes the leader refuse all writes but revocations.
    pub writes_refused: Option<NodeId>,
    /// All members.
    pub members: Vec<MemberHealth>,
    /// Troubles that members report of themselves.
    pub troubles: Vec<(NodeId, Trouble)>,
}

/// See the module's documentation.
pub(crate) struct Liveness {
    /// When this node started.
    began: Instant,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Last sign of life of each member, seen by this node or reported by a leader.
    last_seen: BTreeMap<NodeId, Instant>,
    /// Last report of each member to this node, and its time.
    said: BTreeMap<NodeId, (Instant, ClockReport)>,
    /// Since when each node has been a member, as far as this node knows.
    known: BTreeMap<NodeId, Instant>,
    /// When a leader answered last. A leader of an older release sends no information.
    answered: Option<Instant>,
    /// The last information from a leader, and its time.
    leader_report: Option<(Instant, ClusterHealth)>,
}

impl Default for Liveness {
    fn default() -> Self {
        Self { began: Instant::now(), inner: Mutex::default() }
    }
}

impl Liveness {
    /// How long this node has been running.
    pub(crate) fn up(&self) -> Duration {
        self.began.elapsed()
    }

    /// Notes a sign of life of a member.
    pub(crate) fn note_contact(&self, node: NodeId, now: Instant) {
        self.inner.lock().last_seen.insert(node, now);
    }

    /// Notes a member's report to this node as leader.
    pub(crate) fn note(&self, report: ClockReport, now: Instant) {
        let mut inner = self.inner.lock();
        inner.last_seen.insert(report.node, now);
        inner.said.insert(report.node, (now, report));
    }

    /// Applies `look` to the last report of a member.
    pub(crate) fn last_report<T>(
        &self,
        node: NodeId,
        look: impl Fn(&ClockReport) -> T,
    ) -> Option<T> {
        self.inner.lock().said.get(&node).map(|(_, report)| look(report))
    }

    /// Applies `look` to all recent reports: older ones may be out of date.
    pub(crate) fn recent_reports<T>(
        &self,
        now: Instant,
        look: impl Fn(&ClockReport) -> T,
    ) -> BTreeMap<NodeId, T> {
        let inner = self.inner.lock();
        let lately = |at: &Instant| now.saturating_duration_since(*at) < FRESH;
        let reports = inner.said.iter().filter(|(_, (at, _))| lately(at));
        reports.map(|(node, (_, report))| (*node, look(report))).collect()
    }

    /// Whether a member's disk is full, according to a recent report.
    pub(crate) fn disk_full(&self, node: NodeId) -> Option<bool> {
        self.recent_reports(Instant::now(), |report| report.disk_full).remove(&node)
    }

    /// Troubles that members have recently reported of themselves to this node.
    fn troubles(&self) -> Vec<(NodeId, Trouble)> {
        let said =
            self.recent_reports(Instant::now(), |report| report.troubles.clone()).into_iter();
        said.flat_map(|(node, all)| all.into_iter().map(move |it| (node, it))).collect()
    }

    /// Notes a leader's answer. `cluster` is `None` if the leader runs an older release.
    pub(crate) fn note_leader(&self, leader: NodeId, cluster: Option<ClusterHealth>, now: Instant) {
        let mut inner = self.inner.lock();
        inner.last_seen.insert(leader, now);
        inner.answered = Some(now);
        let Some(cluster) = cluster else { return };
        for seen in &cluster.members {
            let silent = Duration::from_millis(seen.silent_ms.unwrap_or_default());
            let seen_at = now.checked_sub(silent);
            inner.last_seen.insert(seen.node_id, seen_at.unwrap_or(self.began));
        }
        inner.leader_report = Some((now, cluster));
    }

    /// Time since a leader answered.
    pub(crate) fn answered_ago(&self) -> Option<Duration> {
        self.inner.lock().answered.map(|at| at.elapsed())
    }

    /// The leader's recent information, and its age.
    fn leader_report(&self) -> Option<(Duration, ClusterHealth)> {
        let inner = self.inner.lock();
        let report = inner.leader_report.as_ref().map(|(at, cluster)| (at.elapsed(), cluster));
        report.filter(|(ago, _)| *ago < FRESH).map(|(ago, cluster)| (ago, cluster.clone()))
    }

    /// Replaces the list of members.
    fn enrol(&self, members: &[(NodeId, Member)], now: Instant) {
        let mut inner = self.inner.lock();
        let Inner { last_seen, known, said, .. } = &mut *inner;
        let is_member = |node: &NodeId| members.iter().any(|(id, _)| id == node);
        last_seen.retain(|node, _| is_member(node));
        known.retain(|node, _| is_member(node));
        said.retain(|node, _| is_member(node));
        for (node, _) in members {
            known.entry(*node).or_insert(now);
        }
    }

    /// Whether a member is reachable, if this node can know it. Second, for how long it has been
    /// silent.
    fn look(&self, node: NodeId, now: Instant) -> (Option<bool>, Option<Duration>) {
        let inner = self.inner.lock();
        let last_seen = inner.last_seen.get(&node);
        let since = last_seen.or_else(|| inner.known.get(&node));
        let silent = since.map(|since| now.saturating_duration_since(*since));
        let lately = |at: Instant| now.saturating_duration_since(at) < FRESH;
        // A leader of an older release answers, but sends no information about the others.
        let leader_is_old = inner.answered.is_some_and(lately)
            && !inner.leader_report.as_ref().is_some_and(|(at, _)| lately(*at));
        match silent.filter(|silent| *silent >= FRESH) {
            Some(_) if leader_is_old => (None, None),
            Some(silent) => (Some(false), Some(silent)),
            None => (last_seen.map(|_| true), None),
        }
    }
}

impl Engine {
    /// The information that this node, as leader, sends to the others.
    pub(crate) fn cluster_health(&self, leadership: &Leadership) -> ClusterHealth {
        let now = Instant::now();
        let members = leadership.members.iter();
        ClusterHealth {
            writes_refused: self.short_of_space(),
            members: members.map(|(node, _)| self.see(*node, now)).collect(),
            troubles: self.liveness.troubles(),
        }
    }

    /// What this node, as leader, knows of a member, or any node of itself.
    fn see(&self, node: NodeId, now: Instant) -> MemberHealth {
        if node == self.id {
            return MemberHealth {
                node_id: node,
                lag_entries: Some(0),
                silent_ms: None,
                clock_skew_ms: self.stamps.own_skew(),
                level: Some(self.progress.levels.known.0),
                disk_full: Some(self.short_of_own_space()),
                release: release::name().to_owned(),
                report: self.liveness.last_report(node, |it| it.report.clone()).unwrap_or_default(),
            };
        }
        let said = self.liveness.last_report(node, |it| (it.release.clone(), it.report.clone()));
        let (release, report) = said.unwrap_or_default();
        MemberHealth {
            node_id: node,
            lag_entries: self.lag(node),
            silent_ms: self.liveness.look(node, now).1.map(millis),
            clock_skew_ms: self.stamps.skew(node),
            level: self.liveness.last_report(node, |report| report.level.0),
            disk_full: self.liveness.disk_full(node),
            release,
            report,
        }
    }

    /// The node whose full disk makes the leader refuse writes, if this node knows of one.
    pub(crate) fn writes_refused(&self, leadership: &Leadership) -> Option<NodeId> {
        match leadership.leads() {
            true => self.short_of_space(),
            false => self.liveness.leader_report().and_then(|(_, cluster)| cluster.writes_refused),
        }
    }

    /// The members: a leader uses its own information, a follower that of its leader.
    pub(crate) fn members(&self, leadership: &Leadership) -> Vec<MemberStatus> {
        let now = Instant::now();
        let report = self.liveness.leader_report();
        let see = |node: NodeId| {
            if leadership.leads() || node == self.id {
                return Some(self.see(node, now));
            }
            let (ago, cluster) = report.as_ref()?;
            let seen = cluster.members.iter().find(|seen| seen.node_id == node)?;
            let silent_ms = seen.silent_ms.map(|silent| silent.saturating_add(millis(*ago)));
            Some(MemberHealth { silent_ms, ..seen.clone() })
        };
        let members = leadership.members.iter().map(|(id, member)| {
            let (reachable, health) = match see(*id) {
                Some(seen) => (Some(seen.silent_ms.is_none()), seen),
                None => {
                    let (reachable, silent) = self.liveness.look(*id, now);
                    let silent_ms = silent.map(millis);
                    (reachable, MemberHealth { silent_ms, ..MemberHealth::default() })
                }
            };
            let (member, name, voter) =
                (member.clone(), self.names.of(*id), leadership.is_voter(*id));
            MemberStatus { id: *id, member, name, voter, reachable, health }
        });
        members.collect()
    }

    /// Troubles that members report of themselves, as far as this node knows. Its own come first.
    pub(crate) fn troubles(&self, leadership: &Leadership) -> Vec<(NodeId, Trouble)> {
        let others = match leadership.leads() {
            true => self.liveness.troubles(),
            false => {
                self.liveness.leader_report().map_or_else(Vec::new, |(_, cluster)| cluster.troubles)
            }
        };
        let own = self.own_troubles().into_iter().map(|trouble| (self.id, trouble));
        own.chain(others.into_iter().filter(|(node, _)| *node != self.id)).collect()
    }

    /// Maintains the list of members, and asks them directly while no leader sends information.
    pub(crate) async fn run_liveness(self: Arc<Self>) {
        let mut ticks = interval(ASK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let leadership = self.leadership();
            self.liveness.enrol(&leadership.members, Instant::now());
            let answered = self.liveness.answered_ago().is_some_and(|ago| ago < ASK_EVERY * 2);
            if !leadership.leads() && !answered && self.liveness.up() > ASK_EVERY {
                self.ask_members(&leadership).await;
            }
        }
    }

    async fn ask_members(&self, leadership: &Leadership) {
        let others = leadership.members.iter().filter(|(node, _)| *node != self.id);
        let named = join_all(others.map(|(node, member)| self.ask_who_leads(*node, member))).await;
        // The leader may be a member that was added while this node had no contact.
        let mut named = named.into_iter().flatten();
        let stranger = named.find(|(node, _)| *node != self.id && !leadership.has_member(*node));
        if let Some((leader, member)) = stranger {
            self.ask_who_leads(leader, &member).await;
        }
    }

    /// Asks one node. If that node doesn't lead, it names the leader.
    async fn ask_who_leads(&self, node: NodeId, member: &Member) -> Option<(NodeId, Member)> {
        let answer = self.peers.report(node, member, self.own_report()).await;
        let now = Instant::now();
        match answer {
            Ok(ClockVerdict { cluster, .. }) => {
                self.liveness.note_leader(node, cluster, now);
                None
            }
            Err(CallError::NotLeader(NotLeader { leader })) => {
                self.liveness.note_contact(node, now);
                leader
            }
            Err(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_on_which_an_old_leader_reports_nothing_is_not_unreachable() {
        let (liveness, began) = (Liveness::default(), Instant::now());
        liveness.enrol(&[(1, Member::default()), (2, Member::default())], began);
        let later = began + FRESH * 9;
        liveness.note_leader(1, None, later);
        assert_eq!(liveness.look(1, later), (Some(true), None));
        assert_eq!(liveness.look(2, later), (None, None), "the leader is of an older release");
        // Once that leader is silent, too, the member counts as unreachable.
        let end = later + FRESH;
        assert_eq!(liveness.look(2, end), (Some(false), Some(FRESH * 10)));
    }
}
