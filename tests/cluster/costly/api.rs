//! API calls, written once in JSON and encoded for each protocol.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use jeton_wire::pb::v1;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use serde_json::{Value, json};

use super::COSTLY;
use super::connection::Outcome;
use super::input_rng::InputRng;
use super::request::{Protocol, Request, RequestTemplate, UNIQUE_ID};

/// The default of `message_bytes_max`.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of operations in one pipeline message.
pub const PIPELINE_OPERATIONS_MAX: usize = 1_024;
/// The maximum number of operations in one JSON batch.
const BATCH_OPERATIONS_MAX: usize = 32;
/// The deadline of each call. Nodes must respond by then, at least with a timeout error.
pub const DEADLINE_MS: u64 = 10_000;

static API: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(jeton_wire::DESCRIPTORS).expect("the built-in descriptors are valid")
});

/// Finds a method by name in any service.
pub fn method(name: &str) -> Result<MethodDescriptor> {
    let descriptor =
        API.services().find_map(|service| service.methods().find(|method| method.name() == name));
    descriptor.with_context(|| format!("the API has no method {name}"))
}

/// Builds a JSON request with an arbitrary body.
pub fn json_request(method: &MethodDescriptor, body: &RequestTemplate) -> Request {
    let path = method.full_name().trim_start_matches("jeton.").replace('.', "/");
    let headers = format!("Content-Type: application/json\r\nJeton-Deadline-Ms: {DEADLINE_MS}\r\n");
    let request = Request::http(&format!("POST /{path}"), &headers, body);
    Request { protocol: Protocol::Http(Some(method.clone())), ..request }
}

/// An API method and its request, encoded both as JSON and as protobuf.
pub struct Call {
    method: MethodDescriptor,
    json: RequestTemplate,
    protobuf: RequestTemplate,
}

impl Call {
    /// Encodes a call of the method `name`. Adds the tenant and a request id to `fields`, if the
    /// method's request has such fields.
    pub fn new(name: &str, mut fields: Value) -> Result<Self> {
        let method = method(name)?;

        let id = json!(UNIQUE_ID);
        let common_fields =
            [("tenant", json!(COSTLY)), ("request", json!({"id": id})), ("requestId", id)];
        for (name, value) in common_fields {
            if method.input().get_field_by_json_name(name).is_some() {
                fields[name] = value;
            }
        }

        let message = DynamicMessage::deserialize(method.input(), &fields);
        let message = message.with_context(|| format!("invalid request for {name}"))?;
        let protobuf = RequestTemplate::new(message.encode_to_vec());
        Ok(Self { method, json: RequestTemplate::new(fields.to_string()), protobuf })
    }

    pub fn grpc(&self) -> Request {
        let protocol = Protocol::Grpc(self.method.clone());
        Request { protocol, template: self.protobuf.clone(), operations: 1 }
    }

    pub fn json(&self) -> Request {
        json_request(&self.method, &self.json)
    }

    /// Returns the field of `Operation` that carries this call, if the call can be pipelined.
    fn operation_field(&self) -> Option<FieldDescriptor> {
        let input = self.method.input();
        let operation = API.get_message_by_name("jeton.v1.Operation")?;
        operation.fields().find(|field| field.kind().as_message() == Some(&input))
    }

    /// Builds a pipeline message that repeats this call `count` times, or as often as fits.
    pub fn pipeline(&self, count: usize) -> Result<Request> {
        let field = self.operation_field().context("this method can't be in a pipeline")?;
        let length = self.protobuf.bytes.len();
        // Reserve 20 bytes per operation for its tag, its deadline and the field headers.
        let count = count.min(MESSAGE_BYTES_MAX / (length + 20));

        // All operations contain the same encoded request. They differ only in the bytes before
        // that request, which contain the operation's tag.
        let prefixes = (0..count as u64).map(|tag| {
            let operation = v1::Operation { tag, deadline_ms: DEADLINE_MS, ..Default::default() };
            let head = [operation.encode_to_vec(), field_header(field.number(), length)].concat();
            RequestTemplate::fixed([field_header(1, head.len() + length), head].concat())
        });
        let prefixes: Vec<_> = prefixes.collect();

        let template =
            RequestTemplate::join(prefixes.iter().flat_map(|head| [head, &self.protobuf]));
        Ok(Request { protocol: Protocol::Grpc(method("Pipeline")?), template, operations: count })
    }

    /// Builds a JSON batch that repeats this call `count` times, or as often as fits.
    fn batch(&self, field: &FieldDescriptor, count: usize) -> Result<Request> {
        // Reserve 64 bytes per operation for its field name and punctuation.
        let count = count.min(MESSAGE_BYTES_MAX / (self.json.bytes.len() + 64));

        let name = field.json_name();
        let opening = RequestTemplate::fixed(format!(r#"{{"operations":[{{"{name}":"#));
        let separator = RequestTemplate::fixed(format!(r#"}},{{"{name}":"#));
        let closing = RequestTemplate::fixed("}]}");

        let repetitions = (1..count).flat_map(|_| [&separator, &self.json]);
        let body = RequestTemplate::join(
            [&opening, &self.json].into_iter().chain(repetitions).chain([&closing]),
        );
        Ok(Request { operations: count, ..json_request(&method("Pipeline")?, &body) })
    }

    /// Builds requests that make this call over each protocol that supports it. A batch or pipeline
    /// request repeats the call at most `batch_size` times. The short version of the test gets only
    /// one of the requests, chosen at random.
    pub fn for_all_protocols(&self, rng: &InputRng, batch_size: usize) -> Result<Vec<Request>> {
        let mut requests = vec![self.grpc(), self.json()];
        if let Some(field) = self.operation_field() {
            let batch_size = rng.scaled(batch_size);
            requests.push(self.pipeline(rng.near(batch_size.min(PIPELINE_OPERATIONS_MAX)))?);
            // Listings are left out of JSON batches.
            if !["List", "Find"].iter().any(|listing| self.method.name().starts_with(listing)) {
                requests.push(self.batch(&field, batch_size.min(BATCH_OPERATIONS_MAX))?);
            }
        }

        if rng.is_short_run {
            requests = vec![requests.swap_remove(rng.below(requests.len()))];
        }
        Ok(requests)
    }
}

/// Encodes the key and length prefix of a length-delimited field.
pub fn field_header(number: u32, length: usize) -> Vec<u8> {
    let mut head = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut head);
    encode_varint(length as u64, &mut head);
    head
}

/// Returns the number and content of each length-delimited field of an encoded message.
pub fn fields(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            // The API has no fixed-width fields, so a varint follows every key: either the value or
            // its length.
            let (number, wire_type) = decode_key(&mut bytes).ok()?;
            let value = decode_varint(&mut bytes);
            if wire_type == WireType::LengthDelimited {
                return Some((number, bytes.split_off(..value.ok()? as usize)?));
            }
        }
    })
}

/// Returns the most severe refusal or failure in an encoded protobuf response. Doesn't decode the
/// other fields, because the responses are large.
pub fn protobuf_outcome(message: &MessageDescriptor, bytes: &[u8]) -> Outcome {
    let outcomes = fields(bytes).filter_map(|(number, bytes)| {
        let field = message.get_field(number)?;
        let kind = field.kind();
        let inner = kind.as_message()?;

        match (field.name(), inner.name()) {
            ("failure", _) => Some(Outcome::from_failure(&v1::Failure::decode(bytes).ok()?.into())),
            ("refusal", _) => {
                let refusal = v1::Refusal::decode(bytes).ok()?;
                Some(Outcome::from_refusal(refusal.code().as_str_name(), &refusal.limit))
            }
            ("results" | "stopped" | "answer", _) => Some(protobuf_outcome(inner, bytes)),
            (_, name) if name.ends_with("Response") => Some(protobuf_outcome(inner, bytes)),
            _ => None,
        }
    });

    outcomes.max().unwrap_or(Outcome::Answered)
}

/// Returns the most severe outcome in a JSON response, which may contain the results of several
/// operations.
pub fn json_outcome(response: &Value) -> Outcome {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let outcomes = response.as_object().into_iter().flatten().map(|(name, value)| match &**name {
        "failure" => Outcome::from_reason(&text(&value["reason"]), &text(&value["message"])),
        "refusal" => Outcome::from_refusal(&text(&value["code"]), &text(&value["limit"])),
        "results" => {
            let results = value.as_array().into_iter().flatten();
            results.map(json_outcome).max().unwrap_or(Outcome::Answered)
        }
        _ => json_outcome(value),
    });
    outcomes.max().unwrap_or(Outcome::Answered)
}
