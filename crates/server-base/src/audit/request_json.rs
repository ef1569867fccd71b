//! Converts requests to JSON for the log. Fields of bytes are left out, since they contain secrets,
//! digests and payloads.

use jeton_core::text::hex;
use jeton_wire::pb::v1;
use jeton_wire::pipeline;
use prost_reflect::{DynamicMessage, FieldDescriptor, MapKey};
use serde_json::{Map, Value as Json};

use crate::calls::descriptors::API;
use crate::http_client::without_secrets;

/// The only bytes fields that are logged. They identify retries and logins, and are not secret.
const IDS: [&str; 2] = ["request_id", "family_id"];
/// The field with the text of a whole token, which some callers send.
const TOKEN_TEXT: &str = "jeton.v1.PresentedToken.text";

/// The addresses of receivers, which may contain secrets.
const URLS: [&str; 2] = ["push_url", "logout_url"];

/// Converts the request of the method at `path` to JSON. Returns `None` if the method is unknown or
/// the request is malformed.
pub(super) fn of_call(path: &str, bytes: &[u8]) -> Option<Json> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let service = API.get_service_by_name(service)?;
    let method = service.methods().find(|it| it.name() == method)?;
    let message = DynamicMessage::decode(method.input(), bytes).ok()?;
    Some(object(&message))
}

/// Converts an encoded message of the type `name` to JSON.
pub fn shown(name: &str, bytes: &[u8]) -> Option<Json> {
    let message = DynamicMessage::decode(API.get_message_by_name(name)?, bytes).ok()?;
    Some(object(&message))
}

/// Converts an operation's request to JSON.
pub fn operation(request: v1::operation::Request) -> Option<Json> {
    let bytes =
        pipeline::encode_operation(&v1::Operation { request: Some(request), ..Default::default() });
    // The message has no other field.
    shown("jeton.v1.Operation", &bytes)?.as_object_mut()?.values_mut().next().map(Json::take)
}

fn object(message: &DynamicMessage) -> Json {
    let fields = message.fields().filter_map(|(field, value)| {
        let name = field.json_name().to_owned();
        if field.full_name() == TOKEN_TEXT {
            return None;
        }
        if let Some(bytes) = value.as_bytes().filter(|_| IDS.contains(&field.name())) {
            return Some((name, hex::encode(bytes).into()));
        }
        Some((name, json(&field, value)?))
    });
    Json::Object(fields.collect::<Map<_, _>>())
}

fn json(field: &FieldDescriptor, value: &prost_reflect::Value) -> Option<Json> {
    use prost_reflect::Value;
    Some(match value {
        Value::Bytes(_) => return None,
        Value::Bool(it) => (*it).into(),
        Value::I32(it) => (*it).into(),
        Value::I64(it) => it.to_string().into(),
        Value::U32(it) => (*it).into(),
        Value::U64(it) => it.to_string().into(),
        Value::F32(it) => (*it).into(),
        Value::F64(it) => (*it).into(),
        Value::String(it) if URLS.contains(&field.name()) => without_secrets(it).into(),
        Value::String(it) => it.as_str().into(),
        Value::EnumNumber(it) => {
            let known = field.kind().as_enum().and_then(|names| names.get_value(*it));
            known.map_or_else(|| (*it).into(), |known| known.name().into())
        }
        Value::Message(it) => object(it),
        Value::List(all) => all.iter().filter_map(|it| json(field, it)).collect(),
        Value::Map(all) => {
            let entry = |(key, value): (&MapKey, &Value)| {
                let key = key.as_str().map_or_else(|| format!("{key:?}"), str::to_owned);
                Some((key, json(field, value)?))
            };
            Json::Object(all.iter().filter_map(entry).collect())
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
    fn of_a_receivers_address_only_the_host_is_shown() {
        let url = "https://me:pw@rp.example/hook?key=k".to_owned();
        let delivery = Some(admin::stream::Delivery::PushUrl(url));
        let stream = admin::Stream { delivery, ..Default::default() }.encode_to_vec();
        let expected = json!({ "pushUrl": "https://rp.example/…" });
        assert_eq!(shown("jeton.admin.v1.Stream", &stream), Some(expected));
    }

    #[test]
    fn a_request_is_shown_without_its_bytes() {
        let key = admin::ApiKey { sha256: vec![0xab; 32].into(), number: 2, ..Default::default() };
        let grant = admin::Grant { role: admin::Role::Auditor.into(), tenant: "acme".to_owned() };
        let identity = admin::Identity {
            name: "web".to_owned(),
            keys: vec![key],
            grants: vec![grant],
            ..Default::default()
        };
        let asked = admin::SetIdentityRequest { identity: Some(identity) }.encode_to_vec();
        let shown = of_call("/jeton.admin.v1.AccessService/SetIdentity", &asked).expect("shown");
        let expected = json!({ "identity": {
            "name": "web",
            "keys": [{ "number": 2 }],
            "grants": [{ "role": "ROLE_AUDITOR", "tenant": "acme" }],
        }});
        assert_eq!(shown, expected);
        assert_eq!(of_call("/jeton.admin.v1.AccessService/SetIdentity", &[0xff]), None);
        assert_eq!(of_call("/nothing", &[]), None);
    }
}
