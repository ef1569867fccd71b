//! Converts requests to JSON for the audit log. Fields of the type `bytes` are omitted, because
//! they contain secrets, digests and payloads.

use jeton_core::text::hex;
use jeton_wire::pb::v1;
use jeton_wire::pipeline;
use prost_reflect::{DynamicMessage, FieldDescriptor, MapKey};
use serde_json::{Map, Value as Json};

use crate::calls::descriptors::API;
use crate::http_client::redact_url;

/// The only bytes fields that are logged. They identify retries and logins, and are not secret.
const LOGGED_ID_FIELDS: [&str; 2] = ["request_id", "family_id"];
/// The string field in which some callers send a complete refresh token. It is never logged.
const TOKEN_TEXT_FIELD: &str = "jeton.v1.PresentedToken.text";
/// The command `jeton why` sends its argument in this field on the guess that it is a family id.
/// The argument may really be an opaque token, so only its first [`GUESSED_ID_BYTES`] bytes are
/// logged.
const GUESSED_ID_FIELD: &str = "jeton.v1.GetLoginHistoryRequest.family_id";
const GUESSED_ID_BYTES: usize = 4;

/// The fields with receivers' URLs. Only a URL's origin is logged, as the rest may contain secrets.
const URL_FIELDS: [&str; 2] = ["push_url", "logout_url"];

/// Converts the request of the method at `path` to JSON. Returns `None` if the method is unknown or
/// the request is malformed.
pub(super) fn call_to_json(path: &str, bytes: &[u8]) -> Option<Json> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let service = API.get_service_by_name(service)?;
    let method = service.methods().find(|candidate| candidate.name() == method)?;
    let message = DynamicMessage::decode(method.input(), bytes).ok()?;
    Some(fields_to_json(&message))
}

/// Converts an encoded message of the type `name` to JSON.
pub fn message_to_json(name: &str, bytes: &[u8]) -> Option<Json> {
    let message = DynamicMessage::decode(API.get_message_by_name(name)?, bytes).ok()?;
    Some(fields_to_json(&message))
}

/// Converts an operation's request to JSON.
pub fn operation_to_json(request: v1::operation::Request) -> Option<Json> {
    let bytes =
        pipeline::encode_operation(&v1::Operation { request: Some(request), ..Default::default() });

    // The JSON of an `Operation` has the request as its only member, so return that member's value.
    let mut operation = message_to_json("jeton.v1.Operation", &bytes)?;
    let request = operation.as_object_mut()?.values_mut().next()?;
    Some(request.take())
}

fn fields_to_json(message: &DynamicMessage) -> Json {
    let mut members = Map::new();
    for (field, value) in message.fields() {
        if let Some(json) = field_to_json(&field, value) {
            members.insert(field.json_name().to_owned(), json);
        }
    }
    Json::Object(members)
}

/// Returns the part of a field that may be logged, or `None` if the field must be omitted.
fn field_to_json(field: &FieldDescriptor, value: &prost_reflect::Value) -> Option<Json> {
    if field.full_name() == TOKEN_TEXT_FIELD {
        return None;
    }
    if field.full_name() == GUESSED_ID_FIELD {
        let prefix = value.as_bytes()?.get(..GUESSED_ID_BYTES)?;
        return Some(format!("{}…", hex::encode(prefix)).into());
    }
    if let Some(bytes) = value.as_bytes()
        && LOGGED_ID_FIELDS.contains(&field.name())
    {
        return Some(hex::encode(bytes).into());
    }
    value_to_json(field, value)
}

fn value_to_json(field: &FieldDescriptor, value: &prost_reflect::Value) -> Option<Json> {
    use prost_reflect::Value;
    Some(match value {
        Value::Bytes(_) => return None,
        Value::Bool(flag) => (*flag).into(),
        Value::I32(number) => (*number).into(),
        Value::I64(number) => number.to_string().into(),
        Value::U32(number) => (*number).into(),
        Value::U64(number) => number.to_string().into(),
        Value::F32(number) => (*number).into(),
        Value::F64(number) => (*number).into(),
        Value::String(text) if URL_FIELDS.contains(&field.name()) => redact_url(text).into(),
        Value::String(text) => text.as_str().into(),
        Value::EnumNumber(number) => {
            let variant = field.kind().as_enum().and_then(|names| names.get_value(*number));
            variant.map_or_else(|| (*number).into(), |variant| variant.name().into())
        }
        Value::Message(message) => fields_to_json(message),
        Value::List(elements) => {
            elements.iter().filter_map(|element| value_to_json(field, element)).collect()
        }
        Value::Map(entries) => {
            let entry = |(key, value): (&MapKey, &Value)| {
                let key = key.as_str().map_or_else(|| format!("{key:?}"), str::to_owned);
                Some((key, value_to_json(field, value)?))
            };
            Json::Object(entries.iter().filter_map(entry).collect())
        }
    })
}

#[cfg(test)]
mod tests {
    use jeton_wire::pb::admin_v1 as admin;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn family_id_that_may_be_a_token_is_shortened() {
        let whose = v1::get_login_history_request::Whose::FamilyId(vec![0xab; 16].into());
        let request = v1::GetLoginHistoryRequest { whose: Some(whose), ..Default::default() };
        let logged = message_to_json("jeton.v1.GetLoginHistoryRequest", &request.encode_to_vec());
        assert_eq!(logged, Some(json!({ "familyId": "abababab…" })));
    }

    #[test]
    fn receiver_url_is_reduced_to_its_origin() {
        let url = "https://me:pw@rp.example/hook?key=k".to_owned();
        let delivery = Some(admin::stream::Delivery::PushUrl(url));
        let stream = admin::Stream { delivery, ..Default::default() }.encode_to_vec();
        let expected = json!({ "pushUrl": "https://rp.example/…" });
        assert_eq!(message_to_json("jeton.admin.v1.Stream", &stream), Some(expected));
    }

    #[test]
    fn audit_json_of_a_request_omits_fields_of_type_bytes() {
        let key = admin::ApiKey { sha256: vec![0xab; 32].into(), number: 2, ..Default::default() };
        let grant = admin::Grant { role: admin::Role::Auditor.into(), tenant: "acme".to_owned() };
        let identity = admin::Identity {
            name: "web".to_owned(),
            keys: vec![key],
            grants: vec![grant],
            ..Default::default()
        };
        let request = admin::SetIdentityRequest { identity: Some(identity) }.encode_to_vec();

        let request_json = call_to_json("/jeton.admin.v1.AccessService/SetIdentity", &request)
            .expect("a valid request");
        let expected = json!({ "identity": {
            "name": "web",
            "keys": [{ "number": 2 }],
            "grants": [{ "role": "ROLE_AUDITOR", "tenant": "acme" }],
        }});
        assert_eq!(request_json, expected);

        assert_eq!(call_to_json("/jeton.admin.v1.AccessService/SetIdentity", &[0xff]), None);
        assert_eq!(call_to_json("/nothing", &[]), None);
    }
}
