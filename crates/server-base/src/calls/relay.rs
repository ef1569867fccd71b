//! Relays calls from a lagging node to the leader, and broadcasts queries to all members.
//! `RelayedCalls` in `jeton-server` is the receiving side.
//!
//! A request consists of a header and the protobuf message. The header has a zero byte, one byte
//! for the length of the method's path, and the path. A response is either the byte 0 and the
//! response message, or the byte 1 and a `Failure`.
//!
//! The dispatcher's operations, such as `Validate`, are relayed too, but without the header. The
//! two forms of request can't be confused, because no protobuf message begins with a zero byte. If
//! the leader runs an older release that doesn't support relaying, this node serves the call
//! itself.

use bytes::Bytes;
use jeton_raft::Node;
use jeton_wire::Failure;
use jeton_wire::codec::decode_message;
use jeton_wire::pb::{admin_v1, v1};
use jeton_wire::rpc::client::UnaryRequest;
use prost::Message as _;
use tokio::time::Instant;

/// The first byte of a request that has a header.
const REQUEST_MARKER: u8 = 0;
/// The first byte of a response that contains the method's response message.
const SUCCESS_MARKER: u8 = 0;
/// The first byte of a response that contains a `Failure`.
const FAILURE_MARKER: u8 = 1;

/// Read-only methods that a lagging node relays to the leader.
const RELAYED_READS: [&str; 7] = [
    admin_v1::GetTenantRequest::PATH,
    admin_v1::ListTenantsRequest::PATH,
    admin_v1::ListRecordKindsRequest::PATH,
    admin_v1::ListIdentitiesRequest::PATH,
    admin_v1::ListOauthClientsRequest::PATH,
    admin_v1::ListIssuersRequest::PATH,
    admin_v1::ListStreamsRequest::PATH,
];
/// Read-only methods that a node calls on other members to assemble its own response.
const SUBQUERIES: [&str; 3] = [
    admin_v1::GetOverviewRequest::PATH,
    admin_v1::WhoAmIRequest::PATH,
    v1::GetLoginHistoryRequest::PATH,
];

/// Relays a call to the leader. Returns `None` if this node isn't lagging, the method is not in
/// [`RELAYED_READS`], or the leader didn't respond.
pub async fn relay_if_lagging(
    node: &Node,
    path: &str,
    message: &[u8],
    deadline: Instant,
) -> Option<Result<Bytes, Failure>> {
    if !RELAYED_READS.contains(&path) || !node.is_lagging() {
        return None;
    }
    call_leader(node, path, message, deadline).await
}

/// Sends a call to the leader, whether or not this node is lagging.
pub(crate) async fn call_leader(
    node: &Node,
    path: &str,
    message: &[u8],
    deadline: Instant,
) -> Option<Result<Bytes, Failure>> {
    let response = node.query_leader(encode_request(path, message)?, deadline).await?;
    Some(decode_response(response))
}

/// Sends one of [`SUBQUERIES`] to all other members. Returns each member's id and its response,
/// which is `None` if the member failed or didn't respond.
pub async fn call_other_members<Q: UnaryRequest>(
    node: &Node,
    message: &Q,
    deadline: Instant,
) -> Vec<(u64, Option<Q::Response>)> {
    let Some(call) = encode_request(Q::PATH, &message.encode_to_vec()) else { return Vec::new() };
    let responses = node.query_peers(call, deadline).await.into_iter();
    let decode = |response| decode_response(response).and_then(decode_message).ok();
    responses.map(|(member_id, response)| (member_id, response.and_then(decode))).collect()
}

fn encode_request(path: &str, message: &[u8]) -> Option<Bytes> {
    let header = [REQUEST_MARKER, u8::try_from(path.len()).ok()?];
    Some([&header[..], path.as_bytes(), message].concat().into())
}

/// Decodes a response. It is never empty, because the node reports an empty response as `None`.
fn decode_response(mut response: Bytes) -> Result<Bytes, Failure> {
    let message = response.split_off(1);
    if response[0] == SUCCESS_MARKER {
        return Ok(message);
    }
    let failure: v1::Failure = decode_message(message)?;
    Err(failure.into())
}

/// Decodes the path and message of a call in [`RELAYED_READS`] or [`SUBQUERIES`].
pub fn decode_request(request: &Bytes) -> Option<(&'static str, Bytes)> {
    let [REQUEST_MARKER, len, rest @ ..] = &request[..] else { return None };
    let path = rest.get(..usize::from(*len))?;
    let path =
        RELAYED_READS.into_iter().chain(SUBQUERIES).find(|method| method.as_bytes() == path)?;
    // The header is the marker byte, the length byte and the path.
    let header_len = 2 + path.len();
    Some((path, request.slice(header_len..)))
}

/// Encodes the response to a relayed call.
pub fn encode_response(result: Result<Bytes, Failure>) -> Bytes {
    let (marker, message) = match result {
        Ok(message) => (SUCCESS_MARKER, message),
        Err(failure) => (FAILURE_MARKER, v1::Failure::from(failure).encode_to_vec().into()),
    };
    [&[marker][..], &message].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::failures;

    #[test]
    fn only_listed_methods_can_be_relayed() {
        let call = |path: &str| {
            let header = [0, u8::try_from(path.len()).expect("the length fits in a byte")];
            Bytes::from([&header[..], path.as_bytes(), b"message"].concat())
        };

        for method in RELAYED_READS.into_iter().chain(SUBQUERIES) {
            assert_eq!(
                decode_request(&call(method)),
                Some((method, Bytes::from_static(b"message")))
            );
        }

        for other in ["/jeton.admin.v1.AccessService/SetIdentity", "/", ""] {
            assert_eq!(decode_request(&call(other)), None, "{other}");
        }

        assert!(
            decode_request(&Bytes::new()).is_none()
                && decode_request(&Bytes::from_static(&[0, 9])).is_none()
        );
    }

    #[test]
    fn first_byte_of_a_relayed_response_marks_success_or_failure() {
        assert_eq!(&encode_response(Ok(Bytes::from_static(b"done")))[..], b"\0done");

        let response = encode_response(Err(failures::timed_out()));
        let failure = decode_message::<v1::Failure>(response.slice(1..)).expect("a failure");
        assert_eq!((response[0], failure.reason.is_empty()), (1, false));
    }
}
