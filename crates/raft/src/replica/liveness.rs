//! Which members are reachable, as far as this node knows.
//!
//! The [`PeerTable`] stores what the members and the leader have reported, and when.
//! [`crate::health`] records the reports.
//!
//! A removed node doesn't learn of its removal here, but when it contacts the members
//! ([`crate::membership::introductions`]).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::peer_table::{PeerTable, SILENCE_TIMEOUT};
use crate::peer::handler::{ClusterHealth, HealthReport};
use crate::types::NodeId;
use crate::types::alarm::Alarm;

impl PeerTable {
    /// Returns the time since this node started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Records contact with a member.
    pub(crate) fn record_contact(&self, node: NodeId, now: Instant) {
        self.inner.lock().peer_mut(node).last_seen = Some(now);
    }

    /// Records a health report that this node received as leader.
    pub(crate) fn record_report(&self, report: HealthReport, now: Instant) {
        let mut inner = self.inner.lock();
        let peer = inner.peer_mut(report.node);
        peer.last_seen = Some(now);
        peer.report = Some((now, report));
        self.new_reports.send_replace(());
    }

    /// Returns a receiver that is notified of each report from a member or from the leader.
    pub(crate) fn watch_reports(&self) -> watch::Receiver<()> {
        self.new_reports.subscribe()
    }

    /// Applies `select` to the last report of a member.
    pub(crate) fn last_report<T>(
        &self,
        node: NodeId,
        select: impl Fn(&HealthReport) -> T,
    ) -> Option<T> {
        self.read(node, |peer| peer.report.as_ref().map(|(_, report)| select(report)))
    }

    /// Returns the result of `select` for each member whose last health report is younger than
    /// [`SILENCE_TIMEOUT`].
    pub(crate) fn recent_reports<T>(
        &self,
        now: Instant,
        select: impl Fn(&HealthReport) -> T,
    ) -> BTreeMap<NodeId, T> {
        let inner = self.inner.lock();
        let is_recent = |at: &Instant| now.saturating_duration_since(*at) < SILENCE_TIMEOUT;
        let reports =
            inner.peers.iter().filter_map(|(node, peer)| Some((node, peer.report.as_ref()?)));
        let reports = reports.filter(|(_, (at, _))| is_recent(at));
        reports.map(|(node, (_, report))| (*node, select(report))).collect()
    }

    /// Whether a member's disk is full, according to a recent report.
    pub(crate) fn disk_full(&self, node: NodeId) -> Option<bool> {
        self.recent_reports(Instant::now(), |report| report.disk_full).remove(&node)
    }

    /// Returns the problems in the members' recent health reports.
    pub(crate) fn alarms(&self) -> Vec<(NodeId, Alarm)> {
        let reports =
            self.recent_reports(Instant::now(), |report| report.alarms.clone()).into_iter();
        reports.flat_map(|(node, all)| all.into_iter().map(move |alarm| (node, alarm))).collect()
    }

    /// Records a leader's response. `cluster` is `None` if the leader runs an older release.
    pub(crate) fn record_leader_response(
        &self,
        leader: NodeId,
        cluster: Option<ClusterHealth>,
        now: Instant,
    ) {
        let mut inner = self.inner.lock();
        inner.peer_mut(leader).last_seen = Some(now);
        inner.leader_responded_at = Some(now);

        // Adopt the leader's view of when each member was last seen.
        let Some(cluster) = cluster else { return };
        for member in &cluster.members {
            // `silent_ms` is the time since the leader's last contact with an unreachable member. A
            // reachable member has none, and counts as seen now.
            let silent_for = Duration::from_millis(member.silent_ms.unwrap_or_default());
            let seen_at = now.checked_sub(silent_for);
            inner.peer_mut(member.node_id).last_seen = Some(seen_at.unwrap_or(self.started_at));
        }
        inner.leader_report = Some((now, cluster));
        self.new_reports.send_replace(());
    }

    /// Returns whether the leader is reachable again after this node considered it down.
    pub(crate) fn leader_is_back(&self) -> bool {
        self.inner.lock().leader_is_back
    }

    pub(crate) fn set_leader_is_back(&self, is_back: bool) {
        self.inner.lock().leader_is_back = is_back;
    }

    /// Returns the time since a leader last responded.
    pub(crate) fn leader_response_age(&self) -> Option<Duration> {
        self.inner.lock().leader_responded_at.map(|at| at.elapsed())
    }

    /// Returns the age and the content of the cluster health that the leader last sent, unless it
    /// is outdated.
    pub(crate) fn leader_report(&self) -> Option<(Duration, ClusterHealth)> {
        let inner = self.inner.lock();
        let (received_at, cluster) = inner.leader_report.as_ref()?;
        let age = received_at.elapsed();
        if age >= SILENCE_TIMEOUT {
            return None;
        }
        Some((age, cluster.clone()))
    }

    /// Returns two values: whether the member is reachable (`None` if unknown), and, if it is
    /// unreachable, the time since its last contact.
    pub(crate) fn reachability(
        &self,
        node: NodeId,
        now: Instant,
    ) -> (Option<bool>, Option<Duration>) {
        let inner = self.inner.lock();
        let Some(peer) = inner.peers.get(&node) else { return (None, None) };
        let last_seen = peer.last_seen;
        let silent_since = last_seen.or(peer.member_since);
        let silence_duration = silent_since.map(|since| now.saturating_duration_since(since));

        let is_recent = |at: Instant| now.saturating_duration_since(at) < SILENCE_TIMEOUT;
        // A leader of an older release responds, but sends no information about the other members.
        // Their silence then doesn't mean that they are unreachable.
        let leader_runs_older_release = inner.leader_responded_at.is_some_and(is_recent)
            && !inner.leader_report.as_ref().is_some_and(|(at, _)| is_recent(*at));

        let has_timed_out = silence_duration.is_some_and(|silent| silent >= SILENCE_TIMEOUT);
        if has_timed_out && !leader_runs_older_release {
            (Some(false), silence_duration)
        } else if !has_timed_out && last_seen.is_some() {
            (Some(true), None)
        } else {
            (None, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Member;

    #[test]
    fn reachability_of_other_followers_is_unknown_if_the_leader_runs_an_older_release() {
        let table = PeerTable::default();
        let started_at = Instant::now();
        table.set_members(&[(1, Member::default()), (2, Member::default())], started_at);

        let later = started_at + SILENCE_TIMEOUT * 9;
        table.record_leader_response(1, None, later);
        assert_eq!(table.reachability(1, later), (Some(true), None));
        assert_eq!(table.reachability(2, later), (None, None), "the leader is of an older release");

        // Once the leader stops responding, too, member 2 counts as unreachable.
        let end = later + SILENCE_TIMEOUT;
        assert_eq!(table.reachability(2, end), (Some(false), Some(SILENCE_TIMEOUT * 10)));
    }
}
