//! `RevocationService.WaitForAll`: waits until all members have applied the log position of a
//! revocation. If the wait times out, the response lists the members that have not.

use std::time::Duration;

use jeton_core::ids::Position;
use jeton_core::limits;
use jeton_wire::Violation;
use jeton_wire::pb::v1;
use tokio::time::Instant;

use super::method_table::{Call, MethodResult, MethodTable};

/// The largest `wait_ms` that a request may specify.
const WAIT_MAX_MS: u64 = 60_000;
/// Time reserved before the deadline for sending the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

pub fn methods(table: MethodTable) -> MethodTable {
    table.method(wait_for_all)
}

async fn wait_for_all(call: Call<v1::WaitForAllRequest>) -> MethodResult<v1::WaitForAllResponse> {
    let v1::WaitForAllRequest { position, wait_ms } = call.request;
    if wait_ms == 0 || wait_ms > WAIT_MAX_MS {
        let problem = format!("is {wait_ms}: give 1 to {WAIT_MAX_MS}");
        return Err(Violation::new("wait_ms", problem).into());
    }

    let mut deadline = Instant::now() + Duration::from_millis(wait_ms);
    if let Some(respond_by) = call.deadline.checked_sub(RESPONSE_MARGIN) {
        deadline = deadline.min(respond_by);
    }
    let pending_members = call.services.node.wait_for_all(Position(position), deadline).await;

    // A member that hasn't applied the revocation may still serve bounded-staleness reads that miss
    // it. Such reads stop once the largest allowed staleness has elapsed.
    let bounded_reads_safe_after_ms =
        if pending_members.is_empty() { 0 } else { limits::BOUNDED_AGE_MAX.0 };
    let pending_members = pending_members.into_iter();
    let pending_members = pending_members
        .map(|(node, member)| v1::PendingNode { node, client_addr: member.client_addr })
        .collect();
    Ok(v1::WaitForAllResponse { pending: pending_members, bounded_reads_safe_after_ms })
}
