//! A snapshot of everything that a leader knows when it decides on a hand-over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::millis;
use openraft::async_runtime::instant::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use crate::replica::Replica;
use crate::replica::candidates::LeaderCandidates;
use crate::types::NodeId;

/// The leader's own state, and its view of the other voters.
pub(super) struct Situation {
    pub(super) id: NodeId,
    pub(super) own: OwnState,
    /// All voters except the leader.
    pub(super) voters: BTreeMap<NodeId, VoterState>,
    pub(super) voter_sets: Arc<Vec<BTreeSet<NodeId>>>,
    pub(super) ranking: LeaderCandidates,
    /// How long the log may stand still.
    pub(super) stall_timeout: Duration,
}

#[derive(Default)]
pub(super) struct OwnState {
    /// For how long the leader's fsyncs have made no progress.
    pub(super) syncs_stalled_for: Duration,
    /// For how long its commit index has stood still while entries waited.
    pub(super) commits_stalled_for: Duration,
    /// Whether its clock is skewed, its state differs from the majority's, its disk is full, or it
    /// can't apply committed entries in time.
    pub(super) is_unfit: bool,
    /// Whether it serves all calls. A leader with a skewed clock does.
    pub(super) serves: bool,
    pub(super) is_disk_full: bool,
    pub(super) is_stopping: bool,
    /// Whether it has lately tried to step down, because it was stalled or unfit.
    pub(super) is_backing_off: bool,
}

#[derive(Default, Clone)]
pub(super) struct VoterState {
    /// Whether the voter has responded to a query made for this decision.
    pub(super) has_just_responded: bool,
    /// Whether it has acknowledged one of the latest heartbeats.
    pub(super) follows: bool,
    /// Whether it responds to the probes of its link.
    pub(super) responds_to_probes: bool,
    pub(super) loses_large_packets: bool,
    pub(super) has_correct_clock: bool,
    /// Whether a recent report says that its disk has room.
    pub(super) has_space: bool,
    /// Whether its last report shows neither a full nor a hanging disk. An old report counts, too,
    /// because a network that loses large packets may lose the new ones.
    pub(super) has_working_disk: bool,
    /// The members that it reaches by its last report. Without one, all links are assumed to work.
    pub(super) links: Option<Vec<NodeId>>,
    /// The number of entries that it lacks, if the leader knows that.
    pub(super) lag: Option<u64>,
    /// The last entry that it has acknowledged or reported. A new leader may have no
    /// acknowledgement yet.
    pub(super) last_log_index: u64,
    /// For how long it has lacked entries without receiving any.
    pub(super) log_stalled_for: Duration,
    /// For how long it has sent no health report.
    pub(super) silent_for: Duration,
    /// For how long it has been clearly better suited to lead, and free to take over.
    pub(super) better_for: Option<Duration>,
}

impl Situation {
    /// Reads the table of peers. `responders` have just confirmed this leader.
    pub(super) fn new(replica: &Replica, own: OwnState, responders: &BTreeSet<NodeId>) -> Self {
        let leadership = replica.leadership();
        let (vote, heartbeats) = {
            let metrics = replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.heartbeat.clone().unwrap_or_default())
        };
        let config = replica.config();
        let table = replica.peer_table();
        let now = Instant::now();

        let voter_state = |node: NodeId| {
            let heartbeat_age = heartbeats.get(&node).copied().flatten().map(|at| at.elapsed());
            let skew_ms = replica.timestamp_source().skew(node).map(i64::unsigned_abs);
            let report =
                table.last_report(node, |report| (report.disk_full, report.candidacy.clone()));
            let (is_disk_full, candidacy) = report.unwrap_or_default();
            let links = candidacy.as_ref().map(|candidacy| &candidacy.round_trips);
            let links = links.map(|trips| trips.iter().map(|trip| trip.node_id).collect());
            let candidacy = candidacy.unwrap_or_default();
            let acknowledged = replica.peers().acknowledgements().newest(node, vote);
            let progress = table.follower_progress(node);
            VoterState {
                has_just_responded: responders.contains(&node),
                follows: heartbeat_age.is_some_and(|age| age < config.timers.election_max * 2),
                responds_to_probes: table.responds(node),
                loses_large_packets: replica.loses_large_packets(node),
                has_correct_clock: skew_ms.is_some_and(|ms| ms <= millis(config.clock_skew_max)),
                has_space: table.disk_full(node) == Some(false),
                has_working_disk: !is_disk_full && !candidacy.sync_stalled,
                links,
                lag: replica.lag(node),
                last_log_index: candidacy
                    .last_log_index
                    .max(acknowledged.map_or(0, |id| id.index())),
                log_stalled_for: progress.log.stalled_for,
                silent_for: progress.reports.stalled_for,
                better_for: progress.better_since.map(|since| now - since),
            }
        };

        let others = leadership.voters().into_iter().filter(|node| *node != replica.id());
        Self {
            id: replica.id(),
            own,
            voters: others.map(|node| (node, voter_state(node))).collect(),
            voter_sets: leadership.voter_sets,
            ranking: replica.candidates(),
            stall_timeout: config.timers.readiness_timeout(),
        }
    }
}
