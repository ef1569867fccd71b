//! Generates missing request ids for mutations. The cluster recognizes retries by this id. In JSON,
//! the field that holds it (`request`) is optional, so that a plain `curl` call works.
//!
//! By default the node generates a random id, so a retry is a new request. With the header
//! `Idempotency-Key`, retries are the same request: the id is derived from the header, the method,
//! and the operation's index in its batch. An id in the request takes precedence.

use axum::http::HeaderMap;
use bytes::Bytes;
use jeton_server_base::resources::random::random;
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::{Failure, Violation};
use sha2::{Digest as _, Sha256};

use super::transcode::{EncodedMessage, MessageSchema};

/// The header that identifies retries of one request.
pub(super) const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// Maximum length of an idempotency key.
const KEY_BYTES_MAX: usize = 255;
/// The name of the request id field in requests that are not operations, such as admin requests.
const REQUEST_ID_FIELD: &str = "request_id";

/// Adds a request id to an operation that needs one and has none. `index` is the operation's index
/// in its batch.
///
/// # Errors
/// Fails if the `Idempotency-Key` header is needed but invalid.
pub(super) fn fill_operation(
    request: &mut Request,
    headers: &HeaderMap,
    index: u64,
) -> Result<(), Failure> {
    let method = OperationKind::from_request(request).path().rsplit('/').next().unwrap_or_default();
    // `operation::name` returns the field for the request id, which only mutations have.
    if let Some(id_field) = operation::name(request)
        && id_field.is_none()
    {
        *id_field = Some(generate_id(&format!("jeton.v1.{method}Request"), headers, index)?);
    }
    Ok(())
}

/// Adds a request id to an encoded request that has none. This is for methods that the operation
/// dispatcher doesn't serve, such as the admin methods.
///
/// # Errors
/// Fails if the `Idempotency-Key` header is needed but invalid.
pub(super) fn fill_message(
    schema: &MessageSchema,
    parsed: &mut EncodedMessage,
    headers: &HeaderMap,
) -> Result<(), Failure> {
    let Some(number) = schema.missing_field_number(parsed, REQUEST_ID_FIELD) else { return Ok(()) };
    let generated_id = generate_id(schema.name(), headers, 0)?;
    // Protobuf allows fields in any order, so the id can simply be appended.
    prost::encoding::bytes::encode(number, &generated_id.id, &mut parsed.bytes);
    Ok(())
}

/// Generates a request id. `request_type` is the full name of the request's message.
fn generate_id(
    request_type: &str,
    headers: &HeaderMap,
    index: u64,
) -> Result<v1::RequestName, Failure> {
    let id = match parse_idempotency_key(headers)? {
        None => Bytes::copy_from_slice(&random::<16>()?),
        Some(key) => {
            let digest = Sha256::new().chain_update(request_type).chain_update([0]);
            let digest = digest.chain_update(index.to_be_bytes()).chain_update(key).finalize();
            Bytes::copy_from_slice(&digest[..16])
        }
    };
    Ok(v1::RequestName { id, age_ms: 0 })
}

/// Returns the value of the `Idempotency-Key` header, if any. Strips the quotes that some clients
/// add because they send the key as a structured field (RFC 8941).
fn parse_idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Violation> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY_HEADER).iter();
    let Some(first) = values.next() else { return Ok(None) };
    let is_repeated = values.next().is_some();

    // A value that is not visible ASCII is refused like an empty one.
    let key = first.to_str().unwrap_or_default().trim().trim_matches('"');
    if is_repeated || key.is_empty() || key.len() > KEY_BYTES_MAX {
        let problem = "must be sent once, with 1 to 255 visible characters";
        return Err(Violation::new("Idempotency-Key", problem));
    }
    Ok(Some(key))
}

#[cfg(test)]
mod tests {
    use super::super::{paths, transcode};
    use super::*;

    fn headers(key: Option<&'static str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(key) = key {
            headers.insert(IDEMPOTENCY_KEY_HEADER, key.parse().expect("a header value"));
        }
        headers
    }

    /// Returns the id that is assigned to a request.
    fn assign_id(mut request: Request, key: Option<&'static str>) -> Result<Bytes, Failure> {
        fill_operation(&mut request, &headers(key), 0)?;
        let request_id = operation::name(&mut request).expect("a mutation").take();
        Ok(request_id.expect("an id is assigned").id)
    }

    #[test]
    fn request_id_is_derived_from_idempotency_key_and_method() {
        let revoke_request = || Request::RevokeWhere(v1::RevokeWhereRequest::default());
        let end_session_request = || Request::EndSession(v1::EndSessionRequest::default());
        let assigned_id = |request, key| assign_id(request, key).expect("an id is assigned");

        assert_eq!(
            assigned_id(revoke_request(), Some("a")),
            assigned_id(revoke_request(), Some("\"a\""))
        );
        assert_ne!(
            assigned_id(revoke_request(), Some("a")),
            assigned_id(revoke_request(), Some("b"))
        );
        assert_ne!(
            assigned_id(revoke_request(), Some("a")),
            assigned_id(end_session_request(), Some("a"))
        );
        assert_ne!(assigned_id(revoke_request(), None), assigned_id(revoke_request(), None));

        let explicit_id = v1::RequestName { id: Bytes::from_static(&[7; 16]), age_ms: 1 };
        let request = Some(explicit_id.clone());
        let with_id = v1::RevokeWhereRequest { request, ..v1::RevokeWhereRequest::default() };
        let preserved_id = assigned_id(Request::RevokeWhere(with_id), Some("a"));
        assert_eq!(preserved_id, explicit_id.id, "an explicit id must not be replaced");

        for bad in ["", "\"\"", "  "] {
            assert_eq!(
                assign_id(revoke_request(), Some(bad)).expect_err(bad).reason,
                "INVALID_REQUEST"
            );
        }
    }

    #[test]
    fn admin_request_id_is_derived_from_the_idempotency_key() {
        // `fill_operation` derives each request's type name from its method's name.
        for kind in OperationKind::ALL {
            let path = kind.path().trim_start_matches("/jeton.").replacen('.', "/", 1);
            let input = paths::methods()[&format!("/{path}")].input();
            let method = path.rsplit('/').next().expect("a method");
            assert_eq!(input.full_name(), format!("jeton.v1.{method}Request"));
        }

        let schema = transcode::schema("jeton.admin.v1.CreateTenantRequest");
        let with_id = |json: &[u8], key| {
            let mut parsed = transcode::parse(schema, json).expect("a request");
            fill_message(schema, &mut parsed, &headers(key)).map(|()| parsed.bytes)
        };

        let by_key = with_id(b"{}", Some("a")).expect("an id is assigned");
        assert_eq!(with_id(b"{}", Some("a")).expect("an id is assigned"), by_key);
        assert!(by_key.len() > 16);

        // An explicit id is kept, whether or not there is an idempotency key.
        let json_with_id = br#"{"requestId":"AAECAwQFBgcICQoLDA0ODw=="}"#;
        assert_eq!(
            with_id(json_with_id, None).expect("the request is valid"),
            with_id(json_with_id, Some("a")).expect("the request is valid")
        );
    }
}
