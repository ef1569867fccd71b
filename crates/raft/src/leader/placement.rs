//! Moves the leadership to the [best voter](crate::replica::candidates).
//!
//! Each transfer delays calls for a moment. So leadership moves only to a voter that is clearly
//! better and has been healthy for a while. It doesn't move away from a leader that an operator has
//! chosen, or while the voters run different releases. After a transfer that failed or didn't last,
//! the leader backs off.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::transfer::{LeaderTransfer, SUCCESSOR_LAG_MAX};
use crate::health::reports::REPORT_INTERVAL;
use crate::replica::Replica;
use crate::time::backoff::Backoff;
use crate::types::NodeId;

/// How long another voter must be better suited to lead than the current leader, before the
/// leadership is transferred to that voter.
const PLACEMENT_DELAY: Duration = Duration::from_secs(30);
/// The longest pause after transfers that failed or didn't last.
const PLACEMENT_BACKOFF_MAX: Duration = Duration::from_secs(16 * 60);

/// While this node is the leader, transfers the leadership to a voter that has been better suited
/// to lead for [`PLACEMENT_DELAY`].
pub(crate) async fn run(replica: &Replica, transfer: &LeaderTransfer) {
    let mut better_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let backoff = Backoff::new(PLACEMENT_DELAY, PLACEMENT_BACKOFF_MAX);
    loop {
        sleep(REPORT_INTERVAL).await;
        if backoff.is_active() || !may_transfer(replica) {
            better_since.clear();
            continue;
        }

        // For each eligible voter that is better suited to lead than this node, track since when
        // that has been true without interruption.
        let candidates = replica.candidates();
        let better_candidates =
            candidates.better_than(replica.id()).filter(|node| is_eligible(replica, *node));
        let better_since_or_now =
            |node| better_since.get(&node).copied().unwrap_or_else(Instant::now);
        better_since = better_candidates.map(|node| (node, better_since_or_now(node))).collect();

        let best_candidate =
            better_since.iter().min_by_key(|(node, since)| (candidates.rank(**node), **since));
        if let Some((&successor, since)) = best_candidate
            && since.elapsed() >= PLACEMENT_DELAY
        {
            tracing::info!(
                heir = successor,
                "the leader hands over to a voter with more links, lower latency or higher priority"
            );
            transfer.hand_over_to(successor).await;
            better_since.clear();
            sleep(PLACEMENT_DELAY).await;
            if !replica.leadership().follows(successor) {
                backoff.start();
            }
        }
    }
}

fn may_transfer(replica: &Replica) -> bool {
    let leadership = replica.leadership();
    if !leadership.is_leader()
        || leadership.is_membership_changing()
        || replica.chosen_leader().chosen_term(replica.id(), &leadership).is_some()
    {
        return false;
    }

    // All voters that have reported must run the same release.
    let reported_release =
        |node| replica.liveness().last_report(node, |report| report.release.clone());
    leadership.voters().into_iter().filter_map(reported_release).collect::<BTreeSet<_>>().len() == 1
}

fn is_eligible(replica: &Replica, node: NodeId) -> bool {
    replica.liveness().disk_full(node) == Some(false)
        && replica.lag(node).is_some_and(|lag| lag <= SUCCESSOR_LAG_MAX)
}
