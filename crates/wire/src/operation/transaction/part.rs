//! The operations that can be part of a transaction.
//!
//! `define_parts!` generates one match arm for each row in the `parts` section of
//! [`crate::operations!`]. For the row `Rotate token::rotate rotate_response`, `$name` is `Rotate`,
//! `$service::$module` is the module with its conversions, and `$location` selects where its
//! response stores a refusal.

use jeton_types::command::Part;
use jeton_types::ids::Mac;
use jeton_types::reply::Reply;

use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::failure::Failure;
use crate::operation::{self, OperationKind, refusal_in};
use crate::pb::v1;
use crate::pb::v1::operation_result::Response;
use crate::pb::v1::transact_answer::Answer as PartResponse;
use crate::pb::v1::transact_operation::Operation;
use crate::reply::reply_mismatch;

macro_rules! define_parts {
    (
        parts { $($name:ident $service:ident::$module:ident $location:ident;)* }
        $($others:tt)*
    ) => {
        /// The decoded response to one operation of a transaction.
        #[derive(Debug, Clone, PartialEq)]
        pub enum DecodedPartResponse {
            $(
                #[doc = concat!("The response to `", stringify!($name), "`.")]
                $name(crate::$service::$module::DecodedResponse),
            )*
        }

        /// Returns the operation's kind.
        #[must_use]
        pub fn kind(part: &Part) -> OperationKind {
            match part {
                $(Part::$name(_) => OperationKind::$name,)*
            }
        }

        /// Encodes an operation, with the MAC of the native token that it presents.
        pub(super) fn encode_request(part: &Part, mac: Option<&Mac>) -> v1::TransactOperation {
            let header = WriteHeader::default().mac(mac);
            let operation = match part {
                $(Part::$name(command) => {
                    Operation::$name(crate::$service::$module::encode_request(header, command))
                })*
            };
            v1::TransactOperation { operation: Some(operation) }
        }

        /// Decodes one operation of a transaction in the same way as a standalone write. Also
        /// returns the operation's protobuf field name, for use in error messages.
        pub(super) fn decode_request(
            operation: Operation,
        ) -> (&'static str, Result<WriteRequest, Violation>) {
            match operation {
                $(Operation::$name(r) => {
                    let write = check_no_header(&r.tenant, r.request.as_ref())
                        .and_then(|()| crate::$service::$module::decode_request(r));
                    (stringify!($module), write)
                })*
            }
        }

        /// Encodes the state machine's reply to one operation.
        pub(super) fn encode_response(
            kind: OperationKind,
            reply: Reply,
            mac: Option<&Mac>,
        ) -> Result<v1::TransactAnswer, Failure> {
            let answer = match operation::reply(kind, reply, mac)? {
                $(Response::$name(r) => PartResponse::$name(r),)*
                _ => return Err(reply_mismatch()),
            };
            Ok(v1::TransactAnswer { answer: Some(answer) })
        }

        /// Decodes the response to one operation.
        pub(super) fn decode_response(
            answer: PartResponse,
        ) -> Result<DecodedPartResponse, Violation> {
            match answer {
                $(PartResponse::$name(r) => {
                    crate::$service::$module::decode_response(r).map(DecodedPartResponse::$name)
                })*
            }
        }

        /// Returns the refusal with which the operation aborted its transaction, if any.
        pub(super) fn refusal(answer: &PartResponse) -> Option<&v1::Refusal> {
            match answer {
                $(PartResponse::$name(r) => refusal_in!($location r),)*
            }
        }
    };
}
crate::operations!(define_parts);

/// Checks that an operation sets neither tenant nor request id. It inherits the transaction's.
fn check_no_header(tenant: &str, request: Option<&v1::RequestName>) -> Result<(), Violation> {
    let field = match (tenant, request) {
        ("", None) => return Ok(()),
        ("", Some(_)) => "request",
        _ => "tenant",
    };
    Err(Violation::new(field, "is set: leave it out, since the transaction provides it"))
}
