//! Defines responses for both directions: a server builds them from the result of the state
//! machine, and a client decodes them. If a response has a single value, one line of [`response!`]
//! defines both.

/// Defines how a client decodes a response with an `outcome`: as a refusal, or as the value of the
/// matching pattern.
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

/// Defines the response to a mutation with a single value as its result. The value is a field
/// beside the refusal, or one of the outcomes.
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
        #[allow(unreachable_patterns, reason = "some take whatever was done")]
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
                Outcome::$outcome(pb) => $crate::field::read(concat!($($field)?), pb)?
            }
        );
    };
}
pub(crate) use response;

/// Defines the response to a read with a single value.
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
                Outcome::$outcome(pb) => $crate::field::read(concat!($($field)?), pb)?
            }
        );
    };
}
pub(crate) use read_response;
