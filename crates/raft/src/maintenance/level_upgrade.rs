//! Raises the cluster's feature [`Level`], the version of its stored data and commands, once all
//! members support a higher one.
//!
//! Every member reports the highest level that it supports to the leader. A member that reports no
//! level runs a release from before levels existed. The leader proposes the highest level that all
//! voters and learners support, provided that each has reported within the last three seconds.
//! A member with the setting `level_max` reports a lower level, and so holds the whole cluster.
//!
//! No member with a lower level may be added between that check and the commit of the new level. So
//! adding a member and raising the level take the same lock ([`Membership::try_lock_changes`]). A
//! member that is downgraded to an older release in that window can't apply the entry, and stops,
//! which protects the other members.
//!
//! This module stores nothing itself: the active level is a row of the state, and members report
//! their supported levels every second.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_core::command::Operation;
use jeton_core::level::Level;
use tokio::time::Instant;

use crate::membership::Membership;
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::{Member, NodeId};
use crate::write::WriteCoordinator;

/// The interval at which the leader checks whether a level upgrade with an unknown outcome has been
/// applied.
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Raises the active level whenever this node leads and all members support a higher level.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator, membership: &Membership) {
    loop {
        replica.wait_until_leader().await;
        // Every health report wakes this loop, including the leader's own report once a second.
        replica.progress().levels.level_reported.notified().await;
        raise_level(replica, writes, membership).await;
    }
}

async fn raise_level(replica: &Replica, writes: &WriteCoordinator, membership: &Membership) {
    let levels = &replica.progress().levels;
    // If a membership change is in progress, don't raise the level now. The next health report
    // triggers another attempt.
    let Some(_guard) = membership.try_lock_changes() else { return };
    let leadership = replica.leadership();
    if !leadership.is_leader() || replica.not_serving_reason().is_some() {
        return;
    }

    let reported_levels =
        replica.peer_table().recent_reports(Instant::now(), |report| report.level);
    let Some(level) = common_level(&reported_levels, &leadership.members) else { return };
    if level <= levels.in_force() {
        return;
    }

    match writes.propose_internal(Operation::RaiseLevel(level)).await {
        Ok(_) => tracing::info!(%level, "all members support this level: it is in force"),
        // The entry that raises the level may still be committed. Keep holding the membership lock
        // until the level has risen or this node's term as leader has ended, so that no member with
        // an older release is added meanwhile.
        Err(ProposeError::Unknown { .. } | ProposeError::DeadlineExceeded { sent: true }) => {
            let term = leadership.term;
            while levels.in_force() < level {
                let current = replica.leadership();
                if !current.is_leader() || current.term != term {
                    return;
                }
                tokio::time::sleep(OUTCOME_POLL_INTERVAL).await;
            }
        }
        Err(error) => tracing::debug!(%error, %level, "the level was not raised"),
    }
}

/// Returns the highest level that all `members` support, or `None` if any of them has not reported
/// recently.
fn common_level(
    reported_levels: &BTreeMap<NodeId, Level>,
    members: &[(NodeId, Member)],
) -> Option<Level> {
    let member_levels = members.iter().map(|(node, _)| reported_levels.get(node).copied());
    member_levels.collect::<Option<Vec<Level>>>()?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handler::HealthReport;
    use crate::replica::peer_table::PeerTable;

    #[test]
    fn common_feature_level_is_unknown_until_all_members_report() {
        let table = PeerTable::default();
        let now = Instant::now();
        let report_level = |node, level, reported_at| {
            table.record_report(
                HealthReport { node, level, ..HealthReport::default() },
                reported_at,
            );
        };
        let common_level_at = |members: &[NodeId], now| {
            let members: Vec<_> = members.iter().map(|node| (*node, Member::default())).collect();
            common_level(&table.recent_reports(now, |report| report.level), &members)
        };

        report_level(1, Level(3), now);
        report_level(2, Level(2), now);
        assert_eq!(common_level_at(&[1, 2], now), Some(Level(2)));
        assert_eq!(common_level_at(&[1, 2, 3], now), None, "node 3 has not reported its level");

        report_level(3, Level(0), now);
        assert_eq!(common_level_at(&[1, 2, 3], now), Some(Level(0)));

        let later = now + Duration::from_secs(2);
        let much_later = now + Duration::from_secs(6);
        assert_eq!(common_level_at(&[1, 2], much_later), None, "the reports are too old");
        report_level(2, Level(3), later);
        assert_eq!(common_level_at(&[1, 2], later), Some(Level(3)));
    }
}
