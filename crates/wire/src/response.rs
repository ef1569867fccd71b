//! Macros that generate an operation's `encode_response` for servers and `decode_response` for
//! clients. If the result is a single value, [`response!`] generates both functions.

/// Generates `decode_response` for a response with an `outcome` field. The caller supplies a match
/// arm for each successful outcome, and the macro adds the arm for a refusal.
macro_rules! response_decoder {
    ($(#[$doc:meta])* ($r:ident: $pb:ident, $mark:ident) -> $answer:ty {
        $($outcome:pat => $value:expr),* $(,)?
    }) => {
        /// The decoded response.
        pub type Answer = $answer;

        $(#[$doc])*
        ///
        /// # Errors
        /// [`Violation`](crate::Violation) if the response breaks the protocol.
        pub fn decode_response($r: $crate::pb::v1::$pb) -> Result<Answer, $crate::Violation> {
            let outcome = match $crate::check::required("outcome", $r.outcome)? {
                $($outcome => Ok($value),)*
                Outcome::Refusal(pb) => Err($crate::refusal::decode(pb)?),
            };
            Answer::new($r.$mark, outcome)
        }
    };
}
pub(crate) use response_decoder;

/// Generates `encode_response` and `decode_response` for a write whose result is a single value.
/// Use `Response { field }` if the value is a plain field, and `Response::Variant(value)` if it is
/// a variant of the `outcome`.
macro_rules! response {
    ($(#[$doc:meta])* $done:pat => $pb:ident { $($field:ident)? } -> $value_type:ty) => {
        /// The decoded response.
        pub type Answer = $crate::answer::WriteOutcome<$value_type>;

        pub(crate) fn encode_response(
            done: jeton_types::reply::Done,
            _: Option<&jeton_types::ids::Mac>,
        ) -> Result<$crate::pb::v1::$pb, $crate::Failure> {
            let $done = done else { return Err($crate::reply::reply_mismatch()) };
            Ok($crate::pb::v1::$pb { $($field,)? ..Default::default() })
        }

        $(#[$doc])*
        ///
        /// # Errors
        /// [`Violation`](crate::Violation) if the response breaks the protocol.
        pub fn decode_response(r: $crate::pb::v1::$pb) -> Result<Answer, $crate::Violation> {
            $crate::answer::decode_write_outcome(r.position, r.refusal, { $(r.$field)? })
        }
    };
    ($(#[$doc:meta])* $done:pat => $pb:ident::$outcome:ident($value:expr) -> $value_type:ty
        $(, in $field:literal)?) => {
        #[allow(unreachable_patterns, reason = "some patterns match every reply")]
        pub(crate) fn encode_response(
            done: jeton_types::reply::Done,
            _: Option<&jeton_types::ids::Mac>,
        ) -> Result<$crate::pb::v1::$pb, $crate::Failure> {
            let value: $value_type = match done {
                $done => $value,
                _ => return Err($crate::reply::reply_mismatch()),
            };
            let outcome = Some(Outcome::$outcome($crate::field::Wire::to_wire(&value)));
            Ok($crate::pb::v1::$pb { outcome, ..Default::default() })
        }

        $crate::response::response_decoder!(
            $(#[$doc])*
            (r: $pb, position) -> $crate::answer::WriteOutcome<$value_type> {
                Outcome::$outcome(pb) => $crate::field::decode_field(concat!($($field)?), pb)?
            }
        );
    };
}
pub(crate) use response;

/// Generates `encode_response` and `decode_response` for a read whose result is a single value.
macro_rules! read_response {
    ($(#[$doc:meta])* $pb:ident::$outcome:ident($view:ty) $(, in $field:literal)?) => {
        /// Encodes the response.
        #[must_use]
        pub fn encode_response(
            read: $crate::pb::v1::ReadMark,
            view: impl std::borrow::Borrow<$view>,
        ) -> $crate::pb::v1::$pb {
            let outcome = $crate::field::Wire::to_wire(view.borrow());
            let outcome = Some(Outcome::$outcome(outcome));
            $crate::pb::v1::$pb { read: Some(read), outcome }
        }

        $crate::response::response_decoder!(
            $(#[$doc])*
            (r: $pb, read) -> $crate::answer::ReadOutcome<$view> {
                Outcome::$outcome(pb) => $crate::field::decode_field(concat!($($field)?), pb)?
            }
        );
    };
}
pub(crate) use read_response;
