//! Defines requests for both directions: a client encodes them, and a server decodes them.

/// Defines the request of a mutation whose command has these fields. `checked` runs before the
/// fields are decoded. Without fields: another file defines them with
/// [`message!`](crate::field::message).
macro_rules! request {
    ($ours:ident = $pb:ident { $($fields:tt)* }
        $(beside { $($beside:ident),* })? $(without { $($without:ident),* })?
        $(, checked by $check:path)?) => {
        $crate::field::message!(
            $ours = $pb { $($fields)* }
                beside { tenant, request $(, $($beside),*)? } $(without { $($without),* })?
        );
        $crate::request::request!($ours = $pb $(, checked by $check)?);
    };
    ($ours:ident = $pb:ident $(, checked by $check:path)?) => {
        /// The request.
        #[must_use]
        pub fn encode(
            header: $crate::encode::Header<'_>,
            command: &$ours,
        ) -> $crate::pb::v1::$pb {
            $crate::pb::v1::$pb {
                tenant: header.tenant(),
                request: header.request(),
                ..$crate::field::Wire::to_wire(command)
            }
        }

        pub(crate) fn decode(
            r: $crate::pb::v1::$pb,
        ) -> Result<$crate::decode::Write, $crate::check::Violation> {
            $($check(&r)?;)?
            let command: $ours = $crate::field::Wire::from_wire(r)?;
            Ok($crate::decode::Write::of(command, None))
        }
    };
}
pub(crate) use request;

/// Defines the request of a read with a single field for its question.
macro_rules! question {
    ($pb:ident { $field:ident: $about:ty } => $query:path) => {
        /// The request.
        #[must_use]
        pub fn encode(
            tenant: &jeton_types::ids::TenantId,
            $field: $about,
            consistency: $crate::decode::Consistency,
        ) -> $crate::pb::v1::$pb {
            $crate::pb::v1::$pb {
                tenant: $crate::field::Wire::to_wire(tenant),
                $field: $field.to_wire(),
                consistency: $crate::encode::consistency(consistency),
            }
        }

        pub(crate) fn decode(
            r: $crate::pb::v1::$pb,
        ) -> Result<$crate::query::Query, $crate::check::Violation> {
            $crate::field::read(stringify!($field), r.$field).map($query)
        }
    };
}
pub(crate) use question;
