//! Helpers that encode a response as a server does, and decode it as a client does.

use bytes::Bytes;
use jeton_types::ids::{Mac, Position, UnixMs};
use jeton_types::reply::{Reply, Success};
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{Failure, codec};
use prost::Message;

pub fn round_trip<M: Message + prost::Name + Default>(message: &M) -> M {
    codec::decode_message(Bytes::from(message.encode_to_vec())).expect("the message should decode")
}

/// Builds the response to a successful mutation at position 99.
pub fn encode_success(
    kind: OperationKind,
    encode_success: Success,
    mac: Option<&Mac>,
) -> Result<Response, Failure> {
    let reply = Reply { position: Position(99), at: UnixMs(1), outcome: Ok(encode_success) };
    operation::reply(kind, reply, mac)
}

/// Encodes and decodes a response as a pipeline result.
pub fn pipeline_round_trip(response: Response) -> Response {
    let result = v1::OperationResult { tag: 1, response: Some(response) };
    round_trip(&result).response.expect("the result should contain a response")
}

/// Encodes a reply as a server does, and decodes it as a client does.
macro_rules! received {
    ($name:ident by $folder:ident::$label:ident: $success:expr) => {
        received!($name by $folder::$label: $success, None)
    };
    ($name:ident by $folder:ident::$label:ident: $success:expr, $mac:expr) => {{
        let kind = jeton_wire::operation::OperationKind::$name;
        let response = crate::arrival::encode_success(kind, $success, $mac).expect("should encode");
        match crate::arrival::pipeline_round_trip(response) {
            jeton_wire::pb::v1::operation_result::Response::$name(response) => {
                jeton_wire::$folder::$label::decode_response(response).expect("well formed")
            }
            other => panic!("unexpected response: {other:?}"),
        }
    }};
}
pub(crate) use received;
