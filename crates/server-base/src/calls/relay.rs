//! Relays calls from a lagging node to the leader, and broadcasts queries to all members.
//! `RelayedCalls` in `jeton-server` is the receiving side.
//!
//! ```text
//!   0, length of the path, path, message   ──►   0, message; or 1, `Failure`
//! ```
//!
//! Operations are sent without this header: no message begins with a zero. If the leader runs an
//! earlier release without relaying, this node serves the call itself.

use bytes::Bytes;
use jeton_raft::Node;
use jeton_wire::Failure;
use jeton_wire::codec::decode_message;
use jeton_wire::pb::{admin_v1, v1};
use jeton_wire::rpc::client::Asks;
use prost::Message as _;
use tokio::time::Instant;

/// Read-only methods that a lagging node relays to the leader.
const READS: [&str; 7] = [
    admin_v1::GetTenantRequest::PATH,
    admin_v1::ListTenantsRequest::PATH,
    admin_v1::ListRecordKindsRequest::PATH,
    admin_v1::ListIdentitiesRequest::PATH,
    admin_v1::ListOauthClientsRequest::PATH,
    admin_v1::ListIssuersRequest::PATH,
    admin_v1::ListStreamsRequest::PATH,
];
/// Read-only methods that a node calls on other members to assemble its own response.
const PARTS: [&str; 3] = [
    admin_v1::GetOverviewRequest::PATH,
    admin_v1::WhoAmIRequest::PATH,
    v1::GetLoginHistoryRequest::PATH,
];

/// Relays a call to the leader. Returns `None` if this node isn't lagging, the method is not in
/// [`RELAYED_READS`], or the leader didn't respond.
pub async fn call(
    node: &Node,
    path: &str,
    message: &[u8],
    deadline: Instant,
) -> Option<Result<Bytes, Failure>> {
    if !READS.contains(&path) || !node.lags() {
        return None;
    }
    ask(node, path, message, deadline).await
}

/// Sends a call to the leader, whether or not this node is lagging.
pub(crate) async fn ask(
    node: &Node,
    path: &str,
    message: &[u8],
    deadline: Instant,
) -> Option<Result<Bytes, Failure>> {
    let answered = node.ask_leader(asked(path, message)?, deadline).await?;
    Some(answer_in(answered))
}

/// Sends one of [`SUBQUERIES`] to all other members. A member without a response yields `None`.
pub async fn ask_others<Q: Asks>(
    node: &Node,
    message: &Q,
    deadline: Instant,
) -> Vec<(u64, Option<Q::Response>)> {
    let Some(call) = asked(Q::PATH, &message.encode_to_vec()) else { return Vec::new() };
    let answers = node.ask_others(call, deadline).await.into_iter();
    let answer = |answered| answer_in(answered).and_then(decode_message).ok();
    answers.map(|(node, answered)| (node, answered.and_then(answer))).collect()
}

fn asked(path: &str, message: &[u8]) -> Option<Bytes> {
    let head = [0, u8::try_from(path.len()).ok()?];
    Some([&head[..], path.as_bytes(), message].concat().into())
}

fn answer_in(mut answered: Bytes) -> Result<Bytes, Failure> {
    let message = answered.split_off(1);
    match answered[0] {
        0 => Ok(message),
        _ => Err(decode_message::<v1::Failure>(message).map_or_else(|broken| broken, Into::into)),
    }
}

/// Decodes the path and message of a call in [`RELAYED_READS`] or [`SUBQUERIES`].
pub fn called(read: &Bytes) -> Option<(&'static str, Bytes)> {
    let [0, len, rest @ ..] = &read[..] else { return None };
    let path = rest.get(..usize::from(*len))?;
    let path = READS.into_iter().chain(PARTS).find(|method| method.as_bytes() == path)?;
    Some((path, read.slice(2 + path.len()..)))
}

/// Encodes the response to a relayed call.
pub fn answered(answer: Result<Bytes, Failure>) -> Bytes {
    let (kind, message) = match answer {
        Ok(message) => (0, message),
        Err(failure) => (1, v1::Failure::from(failure).encode_to_vec().into()),
    };
    [&[kind][..], &message].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::failures;

    #[test]
    fn only_the_listed_methods_are_answered_for_others() {
        let call = |path: &str| {
            let head = [0, u8::try_from(path.len()).expect("short")];
            Bytes::from([&head[..], path.as_bytes(), b"message"].concat())
        };
        for method in READS.into_iter().chain(PARTS) {
            assert_eq!(called(&call(method)), Some((method, Bytes::from_static(b"message"))));
        }
        for other in ["/jeton.admin.v1.AccessService/SetIdentity", "/", ""] {
            assert_eq!(called(&call(other)), None, "{other}");
        }
        assert!(called(&Bytes::new()).is_none() && called(&Bytes::from_static(&[0, 9])).is_none());
    }

    #[test]
    fn an_answer_says_whether_it_is_one() {
        assert_eq!(&answered(Ok(Bytes::from_static(b"done")))[..], b"\0done");
        let refused = answered(Err(failures::overdue()));
        let failure = decode_message::<v1::Failure>(refused.slice(1..)).expect("a failure");
        assert_eq!((refused[0], failure.reason.is_empty()), (1, false));
    }
}
