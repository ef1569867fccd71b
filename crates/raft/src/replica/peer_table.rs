//! What this node knows about each member, in one table.
//!
//! Reports and probes fill the table, each in the module that it belongs to. The health status, the
//! hand-over of leadership and the pacing of requests read it. Nothing here is durable, and safety
//! never depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::packet_tests::FailedTests;
use super::symptoms::MemberHistory;
use crate::peer::handler::{ClusterHealth, HealthReport};
use crate::time::flapping::FlapDetector;
use crate::time::stall_timer::StallTimer;
use crate::types::{Member, NodeId};

/// After this silence, a member counts as unreachable, a link as cut, and a report as outdated.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The facts about all members, including this node.
pub(crate) struct PeerTable {
    /// When this node started.
    pub(super) started_at: Instant,
    pub(super) inner: Mutex<TableState>,
    pub(super) new_reports: watch::Sender<()>,
    /// See [`Self::call_latency`].
    pub(super) call_latency_micros: AtomicU32,
}

#[derive(Default)]
pub(super) struct TableState {
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// When the members' symptoms were last recorded.
    pub(super) observed_at: Option<Instant>,
    /// When a leader last responded to this node's health report. A response from an older release
    /// counts, too, although it contains no information about the other members.
    pub(super) leader_responded_at: Option<Instant>,
    /// The cluster health that a leader last sent to this node, and when it arrived.
    pub(super) leader_report: Option<(Instant, ClusterHealth)>,
    /// Whether the leader is reachable again after this node considered it down.
    pub(super) leader_is_back: bool,
}

/// The facts about one member.
#[derive(Default)]
pub(super) struct Peer {
    /// When this node first saw the member in the membership.
    pub(super) member_since: Option<Instant>,
    /// The last contact, seen by this node or reported by a leader.
    pub(super) last_seen: Option<Instant>,
    /// The last health report that the member sent to this node, and when it arrived.
    pub(super) report: Option<(Instant, HealthReport)>,
    /// When the member last responded to a probe of the link.
    pub(super) responded_at: Option<Instant>,
    /// The latest round-trip times, newest first.
    pub(super) round_trips: VecDeque<Duration>,
    pub(super) late_responses: FlapDetector,
    /// The failed tests with large packets since the last successful one.
    pub(super) failed_tests: Option<FailedTests>,
    pub(super) symptoms: Option<MemberHistory>,
    follower: FollowerProgress,
}

/// What a leader measures about a voter, to decide on a hand-over.
#[derive(Default, Clone, Copy)]
pub(crate) struct FollowerProgress {
    /// For how long the voter has lacked entries without receiving any.
    pub(crate) log: StallTimer,
    /// For how long the voter has sent no health report.
    pub(crate) reports: StallTimer,
    /// Since when the voter has been clearly better suited to lead.
    pub(crate) better_since: Option<Instant>,
}

impl Default for PeerTable {
    fn default() -> Self {
        Self {
            started_at: Instant::now(),
            inner: Mutex::default(),
            new_reports: watch::Sender::default(),
            call_latency_micros: AtomicU32::default(),
        }
    }
}

impl TableState {
    pub(super) fn peer_mut(&mut self, node: NodeId) -> &mut Peer {
        self.peers.entry(node).or_default()
    }
}

impl PeerTable {
    /// Applies `select` to the row of `node`, if there is one.
    pub(super) fn read<T>(
        &self,
        node: NodeId,
        select: impl FnOnce(&Peer) -> Option<T>,
    ) -> Option<T> {
        select(self.inner.lock().peers.get(&node)?)
    }

    /// Adds a row for each new member, and removes the rows of all other nodes.
    pub(crate) fn set_members(&self, members: &[(NodeId, Member)], now: Instant) {
        let mut inner = self.inner.lock();
        inner.peers.retain(|node, _| members.iter().any(|(id, _)| id == node));
        for (node, _) in members {
            inner.peer_mut(*node).member_since.get_or_insert(now);
        }
    }

    pub(crate) fn follower_progress(&self, node: NodeId) -> FollowerProgress {
        self.read(node, |peer| Some(peer.follower)).unwrap_or_default()
    }

    /// Changes the leader's measurements of a voter. `change` must not use the table.
    pub(crate) fn update_follower(&self, node: NodeId, change: impl FnOnce(&mut FollowerProgress)) {
        change(&mut self.inner.lock().peer_mut(node).follower);
    }

    /// Forgets the leader's measurements of all voters.
    pub(crate) fn forget_followers(&self) {
        for peer in self.inner.lock().peers.values_mut() {
            peer.follower = FollowerProgress::default();
        }
    }
}
