//! Follow-up work for revocations by criteria: counts what was revoked, and retries a revocation
//! that was refused because too many sweeps are pending.
//!
//! A revocation is in force before anything is counted. If counting times out, the response omits
//! the count, and the revocation still succeeds.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, Position};
use jeton_core::read::MatchScope;
use jeton_core::reply::{Done, MatchCount, Refusal, Reply};
use jeton_raft::{Consistency, Node};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::revocation::revoke_where;
use tokio::time::Instant;

use crate::admission::Submission;
use crate::operations::pending::{Followup, MatchingRevocation, Pending};
use crate::operations::reads::queries::count_matching;
use crate::operations::reads::rows::RowReader;
use crate::operations::response_queue::ResponseQueue;
use crate::resources::read_pacing::PacedReads;
use crate::services::Services;

/// Timeout for counting the logins that a revocation has ended.
const COUNT_WITHIN: Duration = Duration::from_secs(2);
/// Part of a deadline that is reserved for sending the response.
const WAY_BACK: Duration = Duration::from_millis(100);

/// Returns the reply if it can be sent now. Otherwise starts a count or a retry, and returns
/// `None`. A draining node doesn't retry.
pub(crate) fn settle(
    services: &Services,
    pending: &Pending,
    reply: Reply,
    caller: &Arc<ResponseQueue>,
) -> Option<Reply> {
    let Services { node, read_pacer: pacer, admission, .. } = services;
    let Followup::Count(revocation) = &pending.needs else { return Some(reply) };
    let Reply { position, at, outcome } = reply;
    let outcome = match outcome {
        Ok(Done::RevokedWhere(revoked)) => {
            let node = node.clone();
            let deadline = pending.deadline;
            let revocation = Arc::clone(revocation);
            let pacer = Arc::clone(pacer);
            let number = caller.who.number();
            let kind = pending.kind;
            caller.complete_later(pending.clone(), async move {
                let node = &node;
                let tenant = &revocation.tenant;
                let kind = kind.label();
                let reads = PacedReads { pacer: &pacer, node, tenant, caller: number, kind };
                let matched = hits(reads, &revocation, position, deadline).await;
                let response = revoke_where::reply_counted(position.0, &revoked, matched);
                Ok(Response::RevokeWhere(response))
            });
            return None;
        }
        Err(Refusal::SweepsPending { retry_after })
            if !admission.is_draining()
                && try_again(node, pending, revocation, retry_after, caller) =>
        {
            return None;
        }
        outcome => outcome,
    };
    Some(Reply { position, at, outcome })
}

/// Schedules a retry after `retry_after`. Returns `false` if that would miss the deadline.
fn try_again(
    node: &Node,
    pending: &Pending,
    revocation: &Arc<MatchingRevocation>,
    retry_after: DurationMs,
    caller: &Arc<ResponseQueue>,
) -> bool {
    let at = Instant::now() + Duration::from_millis(retry_after.0);
    let deadline = pending.deadline;
    if at + WAY_BACK >= deadline {
        return false;
    }
    let slot = caller.open(pending.clone());
    let node = node.clone();
    let caller = Arc::clone(caller);
    let revocation = Arc::clone(revocation);
    let permit = pending.permit.clone();
    tokio::spawn(async move {
        tokio::time::sleep_until(at).await;
        let MatchingRevocation { command, received, .. } = &*revocation;
        let command = command.clone();
        let received = *received;
        let tag = slot.0;
        permit.submit(&node, Submission { command, received, deadline, tag, sink: caller });
    });
    true
}

async fn hits(
    reads: PacedReads<'_>,
    revocation: &MatchingRevocation,
    position: Position,
    deadline: Instant,
) -> Option<MatchCount> {
    let deadline = (Instant::now() + COUNT_WITHIN).min(deadline.checked_sub(WAY_BACK)?);
    let point = reads.node.read_point(Consistency::AtLeast(position), deadline).await.ok()?;
    let rows = RowReader::new(reads, &point, deadline);
    let matching = revocation.matching.clone();
    count_matching(&rows, matching, MatchScope::Has(position)).await.ok()
}
