//! The health of each member, as this node knows it.
//!
//! The leader derives each member's health from that member's reports. It includes the health of
//! all members in its responses, so that any node can show it. A node that gets no responses from a
//! leader polls all members directly.

use std::time::Duration;

use futures::future::join_all;
use jeton_core::ids::millis;
use jeton_core::release;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::HealthMonitor;
use super::status::MemberStatus;
use crate::peer::handler::{CallError, Candidacy, ClusterHealth, MemberHealth, ReportResponse};
use crate::types::leadership::{Leadership, NotLeader};
use crate::types::trouble::Trouble;
use crate::types::{Member, NodeId};

/// How often a node without contact to a leader polls the other members.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl HealthMonitor {
    /// Returns the cluster health that the leader sends to the other members.
    pub(super) fn cluster_health(&self, leadership: &Leadership) -> ClusterHealth {
        let now = Instant::now();
        let members = leadership.members.iter();
        ClusterHealth {
            writes_refused: self.disk_space.full_disk_node(),
            members: members.map(|(node, _)| self.member_health(*node, now)).collect(),
            troubles: self.replica.liveness().troubles(),
        }
    }

    /// Returns a member's health. Only the leader may call this for a node other than itself.
    fn member_health(&self, node: NodeId, now: Instant) -> MemberHealth {
        let liveness = self.replica.liveness();
        if node == self.replica.id() {
            let is_ready = true;
            return MemberHealth {
                node_id: node,
                lag_entries: Some(0),
                silent_ms: None,
                clock_skew_ms: self.replica.timestamp_source().local_skew(),
                level: Some(self.replica.progress().levels.highest_supported.0),
                disk_full: Some(self.disk_space.is_out_of_space()),
                release: release::name().to_owned(),
                report: liveness.last_report(node, |last| last.report.clone()).unwrap_or_default(),
                candidacy: Some(self.candidacy(is_ready)),
            };
        }

        let release_and_report =
            liveness.last_report(node, |last| (last.release.clone(), last.report.clone()));
        let (release, report) = release_and_report.unwrap_or_default();
        let (_, silent_for) = liveness.reachability(node, now);
        MemberHealth {
            node_id: node,
            lag_entries: self.replica.lag(node),
            silent_ms: silent_for.map(millis),
            clock_skew_ms: self.replica.timestamp_source().skew(node),
            level: liveness.last_report(node, |report| report.level.0),
            disk_full: liveness.disk_full(node),
            release,
            report,
            candidacy: liveness.last_report(node, |last| last.candidacy.clone()).flatten(),
        }
    }

    /// Returns the data that determines how suitable this node is as leader.
    pub(super) fn candidacy(&self, ready: bool) -> Candidacy {
        let priority = self.replica.config().leader_priority;
        Candidacy { priority, ready, round_trips: self.replica.round_trip_times().round_trips() }
    }

    /// Returns the node whose full disk makes the leader refuse writes, if this node knows of one.
    pub(super) fn node_blocking_writes(&self, leadership: &Leadership) -> Option<NodeId> {
        let liveness = self.replica.liveness();
        if leadership.is_leader() {
            self.disk_space.full_disk_node()
        } else {
            liveness.leader_report().and_then(|(_, cluster)| cluster.writes_refused)
        }
    }

    /// Returns the status of all members. A follower uses the information from its leader.
    pub(super) fn member_statuses(&self, leadership: &Leadership) -> Vec<MemberStatus> {
        let now = Instant::now();
        let report = self.replica.liveness().leader_report();
        let member_health = |node: NodeId| {
            if leadership.is_leader() || node == self.replica.id() {
                return Some(self.member_health(node, now));
            }
            let (age, cluster) = report.as_ref()?;
            let health = cluster.members.iter().find(|health| health.node_id == node)?;
            // The leader's information is `age` old, so a silent member has been silent that much
            // longer.
            let silent_ms = health.silent_ms.map(|silent| silent.saturating_add(millis(*age)));
            Some(MemberHealth { silent_ms, ..health.clone() })
        };

        let members = leadership.members.iter().map(|(id, member)| {
            let (reachable, health) = match member_health(*id) {
                Some(health) => (Some(health.silent_ms.is_none()), health),
                // No leader has reported this member's health, so use the results of this node's
                // own requests to the member.
                None => {
                    let (reachable, silent) = self.replica.liveness().reachability(*id, now);
                    let silent_ms = silent.map(millis);
                    (reachable, MemberHealth { silent_ms, ..MemberHealth::default() })
                }
            };

            let member = member.clone();
            let name = self.member_names.get(*id);
            let is_voter = leadership.is_voter(*id);
            MemberStatus { id: *id, member, name, voter: is_voter, reachable, health }
        });
        members.collect()
    }

    /// Returns the problems that members have reported about themselves, starting with this node's.
    pub(super) fn troubles(&self, leadership: &Leadership) -> Vec<(NodeId, Trouble)> {
        let liveness = self.replica.liveness();
        let other_members_troubles = if leadership.is_leader() {
            liveness.troubles()
        } else {
            liveness.leader_report().map_or_else(Vec::new, |(_, cluster)| cluster.troubles)
        };

        let own_id = self.replica.id();
        let mut troubles: Vec<_> =
            self.own_troubles().into_iter().map(|trouble| (own_id, trouble)).collect();
        troubles.extend(other_members_troubles.into_iter().filter(|(node, _)| *node != own_id));
        troubles
    }

    /// Keeps the list of monitored members up to date. While no leader responds to this node, polls
    /// the members directly to find out which are reachable.
    pub(crate) async fn run_liveness(&self) {
        let liveness = self.replica.liveness();
        let mut ticks = interval(MEMBER_POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let leadership = self.replica.leadership();
            liveness.set_members(&leadership.members, Instant::now());

            let has_leader_contact =
                liveness.leader_response_age().is_some_and(|age| age < MEMBER_POLL_INTERVAL * 2);
            if !leadership.is_leader()
                && !has_leader_contact
                && liveness.uptime() > MEMBER_POLL_INTERVAL
            {
                self.poll_members(&leadership).await;
            }
        }
    }

    async fn poll_members(&self, leadership: &Leadership) {
        let other_members =
            leadership.members.iter().filter(|(node, _)| *node != self.replica.id());
        let leader_hints =
            join_all(other_members.map(|(node, member)| self.query_leader(*node, member))).await;

        // The members may have named a leader that this node doesn't know, because that leader was
        // added while this node had no contact. Query that leader, too.
        let mut leader_hints = leader_hints.into_iter().flatten();
        let unlisted_leader = leader_hints
            .find(|(node, _)| *node != self.replica.id() && !leadership.has_member(*node));
        if let Some((leader, member)) = unlisted_leader {
            self.query_leader(leader, &member).await;
        }
    }

    /// Sends a health report to `node`, and records whether it responded. If `node` is not the
    /// leader, returns the leader to which it redirects.
    async fn query_leader(&self, node: NodeId, member: &Member) -> Option<(NodeId, Member)> {
        let response = self.replica.peers().send_report(node, member, self.own_report()).await;
        let now = Instant::now();
        match response {
            Ok(ReportResponse { cluster, .. }) => {
                self.replica.liveness().record_leader_response(node, cluster, now);
                None
            }
            Err(CallError::NotLeader(NotLeader { leader })) => {
                self.replica.liveness().record_contact(node, now);
                leader
            }
            Err(_) => None,
        }
    }
}
