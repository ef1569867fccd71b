//! The operations that can be part of a transaction.

use jeton_types::command::Part;
use jeton_types::ids::Mac;
use jeton_types::reply::Reply;

use crate::check::Violation;
use crate::decode::Write;
use crate::encode::Header;
use crate::failure::Failure;
use crate::operation::{self, Kind, refusal_in};
use crate::pb::v1;
use crate::pb::v1::operation_result::Response;
use crate::pb::v1::transact_answer::Answer as Pb;
use crate::pb::v1::transact_operation::Operation;
use crate::reply::misfit;

macro_rules! table {
    (
        parts { $($name:ident $folder:ident::$label:ident $place:ident;)* }
        $($others:tt)*
    ) => {
        /// The answer to an operation of a transaction.
        #[derive(Debug, Clone, PartialEq)]
        pub enum PartAnswer {
            $(
                #[doc = concat!("To `", stringify!($name), "`.")]
                $name(crate::$folder::$label::Answer),
            )*
        }

        /// Which operation it is.
        #[must_use]
        pub fn kind(part: &Part) -> Kind {
            match part {
                $(Part::$name(_) => Kind::$name,)*
            }
        }

        /// Its request, with the mac of the native token that it presents.
        pub(super) fn encode(part: &Part, mac: Option<&Mac>) -> v1::TransactOperation {
            let header = Header::default().mac(mac);
            let operation = match part {
                $(Part::$name(it) => {
                    Operation::$name(crate::$folder::$label::encode(header, it))
                })*
            };
            v1::TransactOperation { operation: Some(operation) }
        }

        /// Its request as a mutation of its own, and the field that it stands in.
        pub(super) fn decode(operation: Operation) -> (&'static str, Result<Write, Violation>) {
            match operation {
                $(Operation::$name(r) => {
                    let unnamed = unnamed(&r.tenant, r.request.as_ref());
                    let write = unnamed.and_then(|()| crate::$folder::$label::decode(r));
                    (stringify!($label), write)
                })*
            }
        }

        /// What it came to, in words.
        pub(super) fn reply(
            kind: Kind,
            reply: Reply,
            mac: Option<&Mac>,
        ) -> Result<v1::TransactAnswer, Failure> {
            let answer = match operation::reply(kind, reply, mac)? {
                $(Response::$name(r) => Pb::$name(r),)*
                _ => return Err(misfit()),
            };
            Ok(v1::TransactAnswer { answer: Some(answer) })
        }

        /// What became of it.
        pub(super) fn answer(answer: Pb) -> Result<PartAnswer, Violation> {
            match answer {
                $(Pb::$name(r) => crate::$folder::$label::answer(r).map(PartAnswer::$name),)*
            }
        }

        /// Why it stopped its transaction.
        pub(super) fn refusal(answer: &Pb) -> Option<&v1::Refusal> {
            match answer {
                $(Pb::$name(r) => refusal_in!($place r),)*
            }
        }
    };
}
crate::operations!(table);

fn unnamed(tenant: &str, request: Option<&v1::RequestName>) -> Result<(), Violation> {
    let field = match (tenant, request) {
        ("", None) => return Ok(()),
        ("", Some(_)) => "request",
        _ => "tenant",
    };
    Err(Violation::new(field, "is set: leave it out, since the transaction's applies"))
}
