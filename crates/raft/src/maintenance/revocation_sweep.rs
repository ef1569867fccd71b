//! Revocations that take longer than their log entry: sweeps that mark what predicates match, and
//! waits until every member has applied a revocation.
//!
//! The leader proposes small steps, one after the other, as long as there is something to mark.
//! Unlike other sweeps, these never wait for a quiet moment, since watchers learn of a revoked
//! family by its mark. While clients write, a step is followed by a pause several times as long, so
//! that the clients keep their speed. With many predicates at once the pause is only as long as the
//! step, so that they don't accumulate. A new leader continues at the place that the rows contain.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::command::{Operation, SweepRevocation};
use jeton_core::ids::{Position, TenantId};
use jeton_core::read::{self, DueSweep};
use tokio::time::Instant;

use crate::health::reports::has_spent_budget;
use crate::peer::handler::PeerLinks;
use crate::read::Consistency;
use crate::types::{Member, NodeId};
use crate::write::Engine;

/// While clients write, and among large rows, the pause after a step is this many times as long as
/// the step.
const BUSY_REST_FACTOR: u32 = 4;
/// How often a leader checks for a new predicate.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Pause after a failed step.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Pause before an unreachable member is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

impl Engine {
    /// As leader, sweeps what predicates match, the oldest predicate of each tenant in turn.
    pub(crate) async fn run_revocations(self: Arc<Self>) {
        let (mut last, mut looked_at) = (None, None);
        loop {
            let applied = *self.progress.applied.borrow();
            let leads = self.leadership.borrow().leads() && self.not_serving().is_none();
            if !leads || looked_at == Some(applied) {
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            }
            let pause = self.sweep_step(&mut last).await;
            if pause.is_none() {
                looked_at = Some(applied);
            }
            tokio::time::sleep(pause.unwrap_or(LOOK_EVERY)).await;
        }
    }

    /// Runs one step, and returns how long to pause after it. `None`: there is nothing to sweep.
    async fn sweep_step(&self, last: &mut Option<TenantId>) -> Option<Duration> {
        let next = self.with_view(|rows, _| read::next_revocation_sweep(rows, last.as_ref()));
        let DueSweep { tenant, revocation, crowded } = match next.and_then(|next| next) {
            Ok(next) => next?,
            Err(error) => {
                tracing::error!(%error, "the state could not be read");
                return Some(RETRY_AFTER);
            }
        };
        *last = Some(tenant.clone());
        let began = Instant::now();
        let rows_max = self.config.revocation_step_rows;
        let sweep = SweepRevocation { tenant, revocation, rows_max };
        match self.propose_own(Operation::SweepRevocation(sweep)).await {
            Ok(reply) if has_spent_budget(&reply, rows_max) => {
                Some(began.elapsed() * BUSY_REST_FACTOR)
            }
            Ok(_) if self.clients_write() && !crowded => Some(began.elapsed() * BUSY_REST_FACTOR),
            Ok(_) => Some(began.elapsed()),
            Err(error) => {
                tracing::debug!(%error, "a step of a sweep failed");
                Some(RETRY_AFTER)
            }
        }
    }

    /// Whether clients' commands wait or are under way.
    pub(crate) fn clients_write(&self) -> bool {
        self.queue.waiting().0 > 0 || !self.open_batches.is_empty()
    }

    /// Waits until every member has applied a position. Returns those that have not reported so in
    /// time.
    pub(crate) async fn wait_for_all(
        &self,
        position: Position,
        deadline: Instant,
    ) -> Vec<(NodeId, Member)> {
        let members = Arc::clone(&self.leadership.borrow().members);
        let asked = members.iter().map(|(node, member)| async move {
            let applied = self.applied_at(*node, member, position, deadline).await;
            (!applied).then(|| (*node, member.clone()))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn applied_at(
        &self,
        node: NodeId,
        member: &Member,
        position: Position,
        deadline: Instant,
    ) -> bool {
        if node == self.id {
            return self.has_applied(position, deadline).await;
        }
        while Instant::now() < deadline {
            match self.peers.applied(node, member, position, deadline).await {
                Ok(applied) => return applied,
                Err(error) => {
                    tracing::debug!(node, %error, "a member did not report what it has applied");
                    tokio::time::sleep(ASK_AGAIN).await;
                }
            }
        }
        false
    }

    /// Waits until this node has applied a position. `false`: not before the deadline.
    pub(crate) async fn has_applied(&self, position: Position, deadline: Instant) -> bool {
        self.read_point(Consistency::AtLeast(position), deadline).await.is_ok()
    }
}
