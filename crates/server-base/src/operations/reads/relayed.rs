//! Sends reads to the leader if this node can't keep up. `RelayedCalls` in `jeton-server` is the
//! other end.

use std::sync::Arc;

use bytes::Bytes;
use jeton_raft::Consistency;
use jeton_wire::decode::CheckedRequest;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{operation, pipeline};
use tokio::time::Instant;

use super::{PendingRead, Reader};
use crate::calls::failures;
use crate::operations::response_queue::ResponseQueue;
use crate::resources::unread_responses;

/// Encodes an operation for the leader, with its remaining time.
pub(crate) fn handed_on(request: v1::operation::Request, deadline: Instant) -> Bytes {
    let left = deadline.saturating_duration_since(Instant::now()).as_millis();
    let deadline_ms = u64::try_from(left).unwrap_or(u64::MAX).max(1);
    let request = Some(request);
    pipeline::encode_operation(&v1::Operation { deadline_ms, request, ..v1::Operation::default() })
}

/// Decodes a relayed operation on the leader. Returns `None` unless it is a read.
pub fn asked(read: Bytes) -> Option<v1::Operation> {
    let operation = pipeline::decode_operation(read).ok()?;
    let asked = operation::decode(operation.request.clone());
    matches!(asked, Ok(CheckedRequest::Read(_))).then_some(operation)
}

impl Reader {
    /// Relays a read to the leader, and falls back to serving it locally.
    pub(super) async fn relay(&self, mut asking: PendingRead, caller: &Arc<ResponseQueue>) {
        let mut room = None;
        if unread_responses::is_page(asking.kind.path()) {
            room = caller.page(asking.deadline).await;
            if room.is_none() {
                return caller.complete(asking.slot, Err(failures::not_taken("pages of listings")));
            }
        }
        let read = asking.relayed.take().unwrap_or_default();
        let answered = self.keys.node.ask_leader(read, asking.deadline).await;
        let result = answered.and_then(|result| pipeline::decode_result(result).ok());
        match result.and_then(|result| result.response) {
            Some(Response::Failure(failure)) => {
                caller.complete(asking.slot, Err(failure.into()));
            }
            Some(response) => caller.complete_page(asking.slot, Ok(response), room),
            None => {
                drop(room);
                self.answer_group(Consistency::Linearizable, &[asking], caller).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::relay;

    #[test]
    fn only_what_reads_is_answered_for_others() {
        let soon = Instant::now() + std::time::Duration::from_secs(1);
        let tenant = || "acme".to_owned();
        let family_id = Bytes::from_static(&[7; 16]);
        let read = v1::GetFamilyRequest { tenant: tenant(), family_id, ..Default::default() };
        let read = handed_on(v1::operation::Request::GetFamily(read), soon);
        let name = v1::RequestName { id: Bytes::from_static(&[7; 16]), age_ms: 0 };
        let write = v1::RequireReauthenticationRequest {
            tenant: tenant(),
            request: Some(name),
            subject: "alice".to_owned(),
            ..Default::default()
        };
        let write = v1::operation::Request::RequireReauthentication(write);
        assert!(relay::called(&read).is_none(), "an operation has no relay header");
        assert!(asked(read).is_some());
        assert!(asked(handed_on(write, soon)).is_none(), "it changes something");
    }
}
