//! Remembers that an operator has chosen the leader, so that the cluster doesn't undo that.
//!
//! The former leader records the choice, and passes it to the new leader in its health reports.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;
use crate::types::leadership::Leadership;

/// How long an operator's choice is respected, unless the leader's term ends first.
const HOLDS_FOR: Duration = Duration::from_secs(3_600);

/// The leader and the term of the latest choice, and when this node learned of it.
#[derive(Default)]
pub(crate) struct ChosenLeader(Mutex<Option<(NodeId, u64, Instant)>>);

impl ChosenLeader {
    /// Records an operator's choice.
    pub(crate) fn note(&self, leader: NodeId, term: u64) {
        *self.0.lock() = Some((leader, term, Instant::now()));
    }

    /// Returns the current term if an operator has chosen its leader.
    pub(crate) fn term(&self, own: NodeId, now: &Leadership) -> Option<u64> {
        let (leader, term, at) = (*self.0.lock())?;
        let is_present = now.role.leader(own) == Some(leader) && now.term == term;
        (is_present && at.elapsed() < HOLDS_FOR).then_some(term)
    }

    /// Records a member's report that an operator chose this node for `term`. Repeated reports
    /// don't extend the TTL.
    pub(crate) fn note_report(&self, own: NodeId, now: &Leadership, term: u64) {
        let is_known = self.0.lock().is_some_and(|(_, known, _)| known >= term);
        if term == now.term && !is_known {
            self.note(own, term);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::leadership::Role;

    #[tokio::test(start_paused = true)]
    async fn a_reported_choice_holds_for_an_hour_of_its_term() {
        let leads = |term| Leadership { role: Role::Leader, term, ..Leadership::default() };
        let chosen = ChosenLeader::default();
        chosen.note_report(2, &leads(5), 4);
        assert_eq!(chosen.term(2, &leads(5)), None);
        chosen.note_report(2, &leads(5), 5);
        assert_eq!([5, 6].map(|term| chosen.term(2, &leads(term))), [Some(5), None]);
        tokio::time::sleep(HOLDS_FOR).await;
        chosen.note_report(2, &leads(5), 5);
        assert_eq!(chosen.term(2, &leads(5)), None);
    }
}
