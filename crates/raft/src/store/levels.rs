//! What the members can read and apply ([`Level`]), and when the leader raises the level in force.
//!
//! Every member reports the highest level that it knows to the leader. A member that reports none
//! runs a release without levels. The leader proposes the highest level that all members know,
//! voters and learners, if each has reported within the last three seconds.
//!
//! No member that knows less may be invited between this check and the entry. So invitations and
//! raising exclude each other ([`Levels::members`]). If a member is set back to an older release in
//! that moment, it stops, since it can't apply the entry. That protects the others from it.
//!
//! Nothing here is durable: the level in force is a row of the state, and members report their
//! levels every second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use jeton_core::command::Operation;
use jeton_core::level::{BeyondLevel, Level};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::types::errors::ProposeError;
use crate::types::{Member, NodeId};
use crate::write::Engine;

/// How often the node checks for an entry whose outcome is unknown.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// This node's information about levels.
pub(crate) struct Levels {
    /// The highest level that this release can read and apply.
    pub(crate) known: Level,
    in_force: AtomicU32,
    /// Notified when a member has reported which level it knows.
    pub(crate) reported: Notify,
    /// Locked while a member is invited, and while the level is raised.
    pub(crate) members: tokio::sync::Mutex<()>,
    /// Set if this node had to stop because it doesn't know the level in force.
    beyond: Mutex<Option<BeyondLevel>>,
}

impl Default for Levels {
    fn default() -> Self {
        Self::new(Level::KNOWN)
    }
}

impl Levels {
    /// For a release that knows levels up to `known`.
    pub(crate) fn new(known: Level) -> Self {
        Self {
            known,
            in_force: AtomicU32::new(0),
            reported: Notify::new(),
            members: tokio::sync::Mutex::default(),
            beyond: Mutex::default(),
        }
    }

    /// The level in force, as far as this node has applied.
    pub(crate) fn in_force(&self) -> Level {
        Level(self.in_force.load(Ordering::Acquire))
    }

    /// Sets the level in force after an entry or a state was applied.
    pub(crate) fn applied(&self, level: Level) {
        self.in_force.store(level.0, Ordering::Release);
    }

    /// Records why this node can't continue: consensus only reports that it stopped.
    pub(crate) fn stop(&self, beyond: BeyondLevel) {
        *self.beyond.lock() = Some(beyond);
    }

    /// Set if this node had to stop because it doesn't know the level in force.
    pub(crate) fn beyond(&self) -> Option<BeyondLevel> {
        *self.beyond.lock()
    }
}

/// The highest level that all of these members know; `None` if one of them has not reported
/// recently.
fn common(known: &BTreeMap<NodeId, Level>, members: &[(NodeId, Member)]) -> Option<Level> {
    let known = members.iter().map(|(node, _)| known.get(node).copied());
    known.collect::<Option<Vec<Level>>>()?.into_iter().min()
}

impl Engine {
    /// As leader, raises the level in force when the members allow it.
    pub(crate) async fn run_levels(self: Arc<Self>) {
        loop {
            // Members report every second, this one too.
            self.progress.levels.reported.notified().await;
            self.raise_level().await;
        }
    }

    async fn raise_level(&self) {
        let levels = &self.progress.levels;
        // A member is being invited. Raising the level can wait.
        let Ok(_turn) = levels.members.try_lock() else { return };
        let leadership = self.leadership();
        if !leadership.leads() || self.not_serving().is_some() {
            return;
        }
        let known = self.liveness.recent_reports(Instant::now(), |report| report.level);
        let Some(level) = common(&known, &leadership.members) else { return };
        if level <= levels.in_force() {
            return;
        }
        match self.propose_own(Operation::RaiseLevel(level)).await {
            Ok(_) => tracing::info!(%level, "all members support this level: it is in force"),
            // The entry may be in the log. No member may be invited before that is settled.
            Err(ProposeError::Unknown { .. } | ProposeError::DeadlineExceeded { sent: true }) => {
                let term = leadership.term;
                while levels.in_force() < level {
                    let now = self.leadership();
                    if !now.leads() || now.term != term {
                        return;
                    }
                    tokio::time::sleep(LOOK_EVERY).await;
                }
            }
            Err(error) => tracing::debug!(%error, %level, "the level was not raised"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handler::ClockReport;
    use crate::replica::liveness::Liveness;

    #[test]
    fn a_level_is_common_when_all_have_said_lately_that_they_know_it() {
        let (liveness, now) = (Liveness::default(), Instant::now());
        let report = |node, level, at| {
            liveness.note(ClockReport { node, level, ..ClockReport::default() }, at);
        };
        let common = |members: &[NodeId], now| {
            let members: Vec<_> = members.iter().map(|node| (*node, Member::default())).collect();
            common(&liveness.recent_reports(now, |report| report.level), &members)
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
