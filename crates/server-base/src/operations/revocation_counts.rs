//! Follow-up work for revocations by criteria: counts what was revoked, and retries a revocation
//! that was refused because too many sweeps are pending. A *sweep* is the background scan that
//! marks the logins that match such a revocation.
//!
//! A revocation is in force before anything is counted. If counting times out, the response omits
//! the count, and the revocation still succeeds.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, Position};
use jeton_core::read::MatchScope;
use jeton_core::reply::{MatchCount, Refusal, Reply, Success};
use jeton_raft::{Consistency, Node};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::revocation::revoke_where;
use tokio::time::Instant;

use crate::admission::Submission;
use crate::operations::pending::{Followup, PendingOperation, PendingRevokeWhere};
use crate::operations::reads::queries::count_matching;
use crate::operations::reads::rows::RowReader;
use crate::operations::response_queue::ResponseQueue;
use crate::resources::read_pacing::PacedReads;
use crate::services::Services;

/// Timeout for counting the logins that a revocation has revoked.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Part of a deadline that is reserved for sending the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Finishes a revocation by criteria. Depending on `reply`, it starts counting the revoked logins
/// or schedules a retry, and returns `None`. If neither is needed, it returns `reply` unchanged. A
/// node that is shutting down doesn't retry.
pub(crate) fn count_or_retry(
    services: &Services,
    pending: &PendingOperation,
    reply: Reply,
    queue: &Arc<ResponseQueue>,
) -> Option<Reply> {
    let Services { node, read_pacer: pacer, admission, .. } = services;
    let Followup::Count(revocation) = &pending.followup else { return Some(reply) };

    let Reply { position, at, outcome } = reply;
    let outcome = match outcome {
        Ok(Success::RevokedWhere(revoked)) => {
            let node = node.clone();
            let deadline = pending.deadline;
            let revocation = Arc::clone(revocation);
            let pacer = Arc::clone(pacer);
            let caller_id = queue.requester.caller_id();
            let kind = pending.kind;

            queue.complete_later(pending.clone(), async move {
                let node = &node;
                let tenant = &revocation.tenant;
                let kind = kind.label();
                let reads = PacedReads { pacer: &pacer, node, tenant, caller_id, kind };
                let revoked_count = count_revoked(reads, &revocation, position, deadline).await;
                let response =
                    revoke_where::encode_counted_response(position.0, &revoked, revoked_count);
                Ok(Response::RevokeWhere(response))
            });
            return None;
        }
        Err(Refusal::SweepsPending { retry_after }) if !admission.is_draining() => {
            let is_scheduled = schedule_retry(node, pending, revocation, retry_after, queue);
            if is_scheduled {
                return None;
            }
            Err(Refusal::SweepsPending { retry_after })
        }
        outcome => outcome,
    };

    Some(Reply { position, at, outcome })
}

/// Schedules a retry after `retry_after`. Returns `false` if that would miss the deadline.
fn schedule_retry(
    node: &Node,
    pending: &PendingOperation,
    revocation: &Arc<PendingRevokeWhere>,
    retry_after: DurationMs,
    queue: &Arc<ResponseQueue>,
) -> bool {
    let retry_at = Instant::now() + Duration::from_millis(retry_after.0);
    let deadline = pending.deadline;
    if retry_at + RESPONSE_MARGIN >= deadline {
        return false;
    }

    let slot = queue.register_operation(pending.clone());
    let node = node.clone();
    let queue = Arc::clone(queue);
    let revocation = Arc::clone(revocation);
    let permit = pending.permit.clone();

    tokio::spawn(async move {
        tokio::time::sleep_until(retry_at).await;
        let command = revocation.command.clone();
        let received_at = revocation.received_at;
        let tag = slot.0;
        permit.submit(&node, Submission { command, received_at, deadline, tag, sink: queue });
    });
    true
}

/// Counts what the revocation at the log position `position` has revoked. Returns `None` if
/// counting fails or runs out of time.
async fn count_revoked(
    reads: PacedReads<'_>,
    revocation: &PendingRevokeWhere,
    position: Position,
    deadline: Instant,
) -> Option<MatchCount> {
    let deadline = (Instant::now() + COUNT_TIMEOUT).min(deadline.checked_sub(RESPONSE_MARGIN)?);
    let read_point = reads.node.read_point(Consistency::AtLeast(position), deadline).await.ok()?;
    let rows = RowReader::new(reads, &read_point, deadline);
    let criteria = revocation.criteria.clone();
    count_matching(&rows, criteria, MatchScope::Applied(position)).await.ok()
}
