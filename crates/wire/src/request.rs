//! Macros that generate an operation's `encode_request` for clients and `decode_request` for
//! servers.

/// Defines `encode_request` and `decode_request` for a mutation. The `checked by` function runs
/// before the fields are decoded. Omit the field list if another file defines it with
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
        /// Encodes the request.
        #[must_use]
        pub fn encode_request(
            header: $crate::encode::Header<'_>,
            command: &$ours,
        ) -> $crate::pb::v1::$pb {
            $crate::pb::v1::$pb {
                tenant: header.tenant(),
                request: header.request(),
                ..$crate::field::Wire::to_wire(command)
            }
        }

        pub(crate) fn decode_request(
            r: $crate::pb::v1::$pb,
        ) -> Result<$crate::decode::Write, $crate::check::Violation> {
            $($check(&r)?;)?
            let command: $ours = $crate::field::Wire::from_wire(r)?;
            Ok($crate::decode::Write::new(command, None))
        }
    };
}
pub(crate) use request;

/// Defines `encode_request` and `decode_request` for a read whose query is a single field.
macro_rules! read_request {
    ($pb:ident { $field:ident: $about:ty } => $query:path) => {
        /// Encodes the request.
        #[must_use]
        pub fn encode_request(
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

        pub(crate) fn decode_request(
            r: $crate::pb::v1::$pb,
        ) -> Result<$crate::query::Query, $crate::check::Violation> {
            $crate::field::decode_field(stringify!($field), r.$field).map($query)
        }
    };
}
pub(crate) use read_request;
