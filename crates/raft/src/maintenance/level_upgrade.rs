//! Raises the active [`Level`] when all members can read and apply a higher level.
//!
//! Every member reports the highest level that it knows to the leader. A member that reports none
//! runs a release without levels. The leader proposes the highest level that all members know,
//! voters and learners, if each has reported within the last three seconds.
//!
//! No member with a lower level may be added between this check and the entry. So invitations and
//! level upgrades exclude each other ([`Membership::try_lock_changes`]). If a member is downgraded
//! to an older release in that moment, it stops, since it can't apply the entry. That protects the
//! other members.
//!
//! Nothing here is durable: the level in force is a row of the state, and members report their
//! levels every second.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_core::command::Operation;
use jeton_core::level::Level;
use tokio::time::Instant;

use crate::membership::Membership;
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::{Member, NodeId};
use crate::write::Writes;

/// How often the node checks for an entry whose outcome is unknown.
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Raises the active level whenever this node leads and all members support a higher level.
pub(crate) async fn run(replica: &Replica, writes: &Writes, membership: &Membership) {
    loop {
        // Members report every second, this one too.
        replica.progress().levels.reported.notified().await;
        raise_level(replica, writes, membership).await;
    }
}

async fn raise_level(replica: &Replica, writes: &Writes, membership: &Membership) {
    let levels = &replica.progress().levels;
    // A member is being invited. Raising the level can wait.
    let Some(_guard) = membership.try_lock_changes() else { return };
    let leadership = replica.leadership();
    if !leadership.is_leader() || replica.not_serving_reason().is_some() {
        return;
    }
    let known = replica.liveness().recent_reports(Instant::now(), |report| report.level);
    let Some(level) = common_level(&known, &leadership.members) else { return };
    if level <= levels.in_force() {
        return;
    }
    match writes.propose_internal(Operation::RaiseLevel(level)).await {
        Ok(_) => tracing::info!(%level, "all members support this level: it is in force"),
        // The entry may be in the log. No member may be invited before that is settled.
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
fn common_level(known: &BTreeMap<NodeId, Level>, members: &[(NodeId, Member)]) -> Option<Level> {
    let known = members.iter().map(|(node, _)| known.get(node).copied());
    known.collect::<Option<Vec<Level>>>()?.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handler::HealthReport;
    use crate::replica::liveness::Liveness;

    #[test]
    fn common_level_needs_a_recent_report_from_every_member() {
        let liveness = Liveness::default();
        let now = Instant::now();
        let report = |node, level, reported_at| {
            liveness.record_report(
                HealthReport { node, level, ..HealthReport::default() },
                reported_at,
            );
        };
        let common = |members: &[NodeId], now| {
            let members: Vec<_> = members.iter().map(|node| (*node, Member::default())).collect();
            common_level(&liveness.recent_reports(now, |report| report.level), &members)
        };
        report(1, Level(3), now);
        report(2, Level(2), now);
        assert_eq!(common(&[1, 2], now), Some(Level(2)));
        assert_eq!(common(&[1, 2, 3], now), None, "the third may know less");
        report(3, Level(0), now);
        assert_eq!(common(&[1, 2, 3], now), Some(Level(0)));
        let later = now + Duration::from_secs(2);
        let much_later = now + Duration::from_secs(6);
        assert_eq!(common(&[1, 2], much_later), None, "they may have changed since");
        report(2, Level(3), later);
        assert_eq!(common(&[1, 2], later), Some(Level(3)));
    }
}
