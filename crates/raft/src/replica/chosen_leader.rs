//! Remembers that an operator has chosen the leader, so that automatic leader placement doesn't
//! move the leadership away again.
//!
//! The former leader records the choice, and passes it to the new leader in its health reports.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;
use crate::types::leadership::Leadership;

/// How long an operator's choice overrides automatic leader placement. The choice also expires when
/// that leader's term ends.
const LEADER_CHOICE_TTL: Duration = Duration::from_secs(3_600);

/// The leader that an operator last chose, if any.
#[derive(Default)]
pub(crate) struct ChosenLeader(Mutex<Option<LeaderChoice>>);

#[derive(Clone, Copy)]
struct LeaderChoice {
    leader: NodeId,
    term: u64,
    /// When this node learned of the choice.
    chosen_at: Instant,
}

impl ChosenLeader {
    /// Records that an operator has chosen the node `leader` to lead in `term`.
    pub(crate) fn record(&self, leader: NodeId, term: u64) {
        *self.0.lock() = Some(LeaderChoice { leader, term, chosen_at: Instant::now() });
    }

    /// Returns the current term if an operator has chosen its leader.
    pub(crate) fn chosen_term(&self, local_id: NodeId, leadership: &Leadership) -> Option<u64> {
        let LeaderChoice { leader, term, chosen_at } = (*self.0.lock())?;
        let is_current =
            leadership.role.leader(local_id) == Some(leader) && leadership.term == term;
        (is_current && chosen_at.elapsed() < LEADER_CHOICE_TTL).then_some(term)
    }

    /// Records a member's report that an operator chose this node as the leader of `term`. A
    /// repeated report doesn't postpone the expiry of that choice.
    pub(crate) fn record_report(&self, local_id: NodeId, leadership: &Leadership, term: u64) {
        let is_known = self.0.lock().is_some_and(|choice| choice.term >= term);
        if term == leadership.term && !is_known {
            self.record(local_id, term);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::leadership::Role;

    #[tokio::test(start_paused = true)]
    async fn operators_choice_of_leader_expires_after_an_hour_or_when_the_term_ends() {
        let leadership_in_term =
            |term| Leadership { role: Role::Leader, term, ..Leadership::default() };
        let chosen_leader = ChosenLeader::default();

        // The leader of term 5 ignores a report that an operator chose it for term 4.
        chosen_leader.record_report(2, &leadership_in_term(5), 4);
        assert_eq!(chosen_leader.chosen_term(2, &leadership_in_term(5)), None);

        chosen_leader.record_report(2, &leadership_in_term(5), 5);
        assert_eq!(
            [5, 6].map(|term| chosen_leader.chosen_term(2, &leadership_in_term(term))),
            [Some(5), None]
        );

        // Once the operator's choice of leader has expired, reporting the same choice again doesn't
        // renew it.
        tokio::time::sleep(LEADER_CHOICE_TTL).await;
        chosen_leader.record_report(2, &leadership_in_term(5), 5);
        assert_eq!(chosen_leader.chosen_term(2, &leadership_in_term(5)), None);
    }
}
