//! Relays reads to the leader while this node lags behind the log. On the leader, `RelayedCalls` in
//! `jeton-server` receives them.

use std::sync::Arc;

use bytes::Bytes;
use jeton_raft::Consistency;
use jeton_wire::decode::CheckedRequest;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{operation, pipeline};
use tokio::time::Instant;

use super::{PendingRead, ReadExecutor};
use crate::calls::failures;
use crate::operations::response_queue::ResponseQueue;
use crate::resources::unread_responses;

/// Encodes an operation for the leader, with its remaining time.
pub(crate) fn encode_request(request: v1::operation::Request, deadline: Instant) -> Bytes {
    let remaining_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
    let deadline_ms = u64::try_from(remaining_ms).unwrap_or(u64::MAX).max(1);
    let request = Some(request);
    pipeline::encode_operation(&v1::Operation { deadline_ms, request, ..v1::Operation::default() })
}

/// Decodes a relayed operation on the leader. Returns `None` unless it is a read.
pub fn decode_request(read: Bytes) -> Option<v1::Operation> {
    let operation = pipeline::decode_operation(read).ok()?;
    let decoded = operation::decode(operation.request.clone());
    matches!(decoded, Ok(CheckedRequest::Read(_))).then_some(operation)
}

impl ReadExecutor {
    /// Relays a read to the leader, and falls back to serving it locally.
    pub(super) async fn relay(&self, mut pending: PendingRead, queue: &Arc<ResponseQueue>) {
        let mut page_permit = None;
        if unread_responses::is_page(pending.kind.path()) {
            page_permit = queue.acquire_page(pending.deadline).await;
            if page_permit.is_none() {
                return queue
                    .complete(pending.slot, Err(failures::slow_consumer("pages of listings")));
            }
        }

        let encoded_request = pending.request_to_relay.take().unwrap_or_default();
        let leader_response =
            self.mac_keys.node.query_leader(encoded_request, pending.deadline).await;
        let result = leader_response.and_then(|result| pipeline::decode_result(result).ok());
        match result.and_then(|result| result.response) {
            Some(Response::Failure(failure)) => {
                queue.complete(pending.slot, Err(failure.into()));
            }
            Some(response) => queue.complete_page(pending.slot, Ok(response), page_permit),
            None => {
                // The leader sent no usable response, so serve the read on this node. Release the
                // permit for buffering a page first, because the local read acquires its own.
                drop(page_permit);
                self.serve_group(Consistency::Linearizable, &[pending], queue).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::relay;

    #[test]
    fn only_reads_can_be_relayed() {
        let deadline = Instant::now() + std::time::Duration::from_secs(1);
        let tenant = || "acme".to_owned();
        let family_id = Bytes::from_static(&[7; 16]);
        let read = v1::GetFamilyRequest { tenant: tenant(), family_id, ..Default::default() };
        let read = encode_request(v1::operation::Request::GetFamily(read), deadline);

        let request_id = v1::RequestName { id: Bytes::from_static(&[7; 16]), age_ms: 0 };
        let write = v1::RequireReauthenticationRequest {
            tenant: tenant(),
            request: Some(request_id),
            subject: "alice".to_owned(),
            ..Default::default()
        };
        let write = v1::operation::Request::RequireReauthentication(write);

        assert!(relay::decode_request(&read).is_none(), "an operation has no relay header");
        assert!(decode_request(read).is_some());
        assert!(
            decode_request(encode_request(write, deadline)).is_none(),
            "writes are not relayed"
        );
    }
}
