//! What a client receives of what a server sends: everything goes through bytes.

use bytes::Bytes;
use jeton_types::ids::{Mac, Position, UnixMs};
use jeton_types::reply::{Done, Reply};
use jeton_wire::operation::{self, Kind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{Failure, codec};
use prost::Message;

pub fn through_bytes<M: Message + prost::Name + Default>(message: &M) -> M {
    codec::decode_message(Bytes::from(message.encode_to_vec())).expect("own bytes decode")
}

/// The response to a mutation that did this, at position 99.
pub fn done(kind: Kind, done: Done, mac: Option<&Mac>) -> Result<Response, Failure> {
    let reply = Reply { position: Position(99), at: UnixMs(1), outcome: Ok(done) };
    operation::reply(kind, reply, mac)
}

/// A response as it arrives in a pipeline.
pub fn sent(response: Response) -> Response {
    let result = v1::OperationResult { tag: 1, response: Some(response) };
    through_bytes(&result).response.expect("it was one")
}

/// The answer that the client's side of an operation decodes from this reply.
macro_rules! received {
    ($name:ident by $folder:ident::$label:ident: $done:expr) => {
        received!($name by $folder::$label: $done, None)
    };
    ($name:ident by $folder:ident::$label:ident: $done:expr, $mac:expr) => {{
        let kind = jeton_wire::operation::Kind::$name;
        let response = crate::arrival::done(kind, $done, $mac).expect("a response");
        match crate::arrival::sent(response) {
            jeton_wire::pb::v1::operation_result::Response::$name(response) => {
                jeton_wire::$folder::$label::answer(response).expect("well formed")
            }
            other => panic!("another answer: {other:?}"),
        }
    }};
}
pub(crate) use received;
