//! Compares parsing and printing with `prost-reflect` for every message type, and tests invalid
//! input.

use jeton_wire::parts::PARTS_MAX;
use jeton_wire::pb::v1;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind as ProtoKind, MapKey, SerializeOptions, Value as Any};
use serde_json::{Value, json};

use super::*;

/// A deterministic random number generator (xorshift64*).
struct TestRng(u64);

impl TestRng {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn random_below(&mut self, end: usize) -> usize {
        (self.next() >> 33) as usize % end
    }

    fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random_below(choices.len())].clone()
    }

    fn text(&mut self) -> String {
        self.choose(&[
            "",
            "a",
            "user_agent",
            "\"\\\n\u{1}\u{7f}",
            "é€\u{1f600}",
            &"long ".repeat(60),
        ])
        .into()
    }

    fn value(&mut self, kind: &ProtoKind, depth: usize) -> Any {
        match kind {
            ProtoKind::Bool => Any::Bool(self.random_below(2) == 1),
            ProtoKind::Int32 => Any::I32(self.choose(&[0, 1, -1, i32::MIN, i32::MAX])),
            ProtoKind::Uint32 => Any::U32(self.choose(&[0, 1, 200, u32::MAX])),
            ProtoKind::Uint64 => Any::U64(self.choose(&[0, 1, 1 << 53, u64::MAX])),
            ProtoKind::Sint64 => Any::I64(self.choose(&[0, 1, -1, i64::MIN, i64::MAX])),
            ProtoKind::String => Any::String(self.text()),
            ProtoKind::Bytes => {
                let len = self.choose(&[0, 1, 2, 3, 16, 200]);
                Any::Bytes((0..len).map(|_| self.next() as u8).collect())
            }
            ProtoKind::Enum(values) => {
                let enum_numbers: Vec<i32> = values.values().map(|value| value.number()).collect();
                Any::EnumNumber(self.choose(&enum_numbers))
            }
            ProtoKind::Message(message) => Any::Message(self.message(message, depth + 1)),
            other => panic!("{other:?} is not in the API"),
        }
    }

    fn message(&mut self, descriptor: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let is_oneof_set = field
                .containing_oneof()
                .is_some_and(|oneof| oneof.fields().any(|other| message.has_field(&other)));
            if is_oneof_set || depth > 4 || self.random_below(3) == 0 {
                continue;
            }

            let value = if field.is_map() {
                let entries = (0..self.random_below(4)).map(|index| {
                    (MapKey::String(format!("{index}{}", self.text())), Any::String(self.text()))
                });
                Any::Map(entries.collect())
            } else if field.is_list() {
                Any::List(
                    (0..self.random_below(4)).map(|_| self.value(&field.kind(), depth)).collect(),
                )
            } else {
                self.value(&field.kind(), depth)
            };
            message.set_field(&field, value);
        }

        message
    }
}

fn print_with_reflection(message: &DynamicMessage) -> Vec<u8> {
    let mut json = Vec::new();
    let options = SerializeOptions::new().skip_default_fields(false);
    let mut writer = serde_json::Serializer::new(&mut json);
    message.serialize_with_options(&mut writer, &options).expect("JSON");
    json
}

#[test]
fn json_conversion_in_both_directions_agrees_with_the_prost_reflect_crate() {
    let mut rng = TestRng(7);
    for descriptor in
        API.all_messages().filter(|message| message.full_name().starts_with(API_PREFIX))
    {
        let schema = schema(descriptor.full_name());
        // Map entries have no JSON form of their own.
        if descriptor.is_map_entry() {
            continue;
        }

        for _ in 0..40 {
            let message = rng.message(&descriptor, 0);
            let bytes = message.encode_to_vec();
            let expected = print_with_reflection(&message);

            let mut printed_json = Vec::new();
            print(schema, &bytes, &mut printed_json).expect("the message is valid");
            let to_value = |json: &[u8]| serde_json::from_slice::<Value>(json).expect("JSON");
            assert_eq!(to_value(&printed_json), to_value(&expected), "{}", schema.name());

            let parsed = parse(schema, &expected).expect("prost-reflect's JSON is valid");
            let parsed = DynamicMessage::decode(descriptor.clone(), parsed.bytes.as_slice());
            let parsed = print_with_reflection(&parsed.expect("a message"));
            assert_eq!(to_value(&parsed), to_value(&expected), "{}", schema.name());
        }
    }
}

#[test]
fn nested_message_is_encoded_correctly_when_its_length_needs_several_bytes() {
    // These lengths are near the sizes at which a varint needs another byte.
    for len in [0, 0x7b, 0x7c, 0x7d, 0x3ffa, 0x4000, 0x20_0000] {
        let json = json!({ "touch": { "tenant": "x".repeat(len) } }).to_string();
        let parsed =
            parse(schema("jeton.v1.Operation"), json.as_bytes()).expect("the input is valid");
        let operation = v1::Operation::decode(parsed.bytes.as_slice()).expect("a message");
        let Some(v1::operation::Request::Touch(touch)) = operation.request else { panic!("{len}") };
        assert_eq!(touch.tenant.len(), len);
    }
}

/// Parses `json` as the named message, and prints the result as JSON again.
fn round_trip(message: &str, json: &Value) -> Result<Value, String> {
    let schema = schema(message);
    let mut printed_json = Vec::new();
    print(schema, &parse(schema, json.to_string().as_bytes())?.bytes, &mut printed_json)
        .expect("the input is valid");
    Ok(serde_json::from_slice(&printed_json).expect("JSON"))
}

#[test]
fn all_proto3_json_value_forms_are_accepted() {
    for (field, input, expected) in [
        ("deadlineMs", json!(7), json!("7")),
        ("deadlineMs", json!("7"), json!("7")),
        ("deadlineMs", json!(7.0), json!("7")),
        ("deadline_ms", json!(1e3), json!("1000")),
        ("deadlineMs", json!(u64::MAX), json!(u64::MAX.to_string())),
        ("deadlineMs", Value::Null, json!("0")),
    ] {
        let parsed =
            round_trip("jeton.v1.Operation", &json!({ field: input })).expect("the input is valid");
        assert_eq!(parsed["deadlineMs"], expected, "{field}: {input}");
    }

    // Both base64 alphabets are accepted, with or without padding.
    for text in ["-_8=", "-_8", "+/8=", "+/8"] {
        let parsed =
            round_trip("jeton.v1.RequestName", &json!({ "id": text })).expect("the input is valid");
        assert_eq!(parsed["id"], "+/8=", "{text}");
    }
}

#[test]
fn invalid_field_values_are_refused() {
    for invalid in
        [json!(-1), json!(1.5), json!(1e300), json!("x"), json!(true), json!([1]), json!({})]
    {
        let parsed = round_trip("jeton.v1.Operation", &json!({ "deadlineMs": invalid }));
        assert!(
            parsed.expect_err("the value is not a uint64").contains("of the wrong type"),
            "{invalid}"
        );
    }

    let attributes =
        |value: Value| round_trip("jeton.v1.CreateFamilyRequest", &json!({ "attributes": value }));
    assert!(attributes(json!({ "a": "b" })).is_ok());
    assert!(attributes(json!({ "a": 1 })).is_err() && attributes(json!([])).is_err());

    let round_trip_family_ids = |value: Value| {
        round_trip("jeton.v1.RevokeWhereRequest", &json!({ "exceptFamilyIds": value }))
    };
    assert!(round_trip_family_ids(json!(["AA=="])).is_ok());
    assert!(
        round_trip_family_ids(json!([null])).is_err()
            && round_trip_family_ids(json!("AA==")).is_err()
            && round_trip_family_ids(json!({})).is_err()
    );

    // Two fields of the same oneof conflict, unless one of them is `null`.
    let json_with_two_requests = json!({ "touch": {}, "rotate": {} });
    assert!(
        round_trip("jeton.v1.Operation", &json_with_two_requests)
            .expect_err("the fields conflict")
            .contains("only one")
    );
    assert!(round_trip("jeton.v1.Operation", &json!({ "touch": {}, "rotate": null })).is_ok());
}

#[test]
fn duplicate_members_and_too_many_elements_are_refused() {
    let parse = |json: &str| parse(schema("jeton.v1.Operation"), json.as_bytes());
    let parse_error = |json: &str| parse(json).expect_err(json);

    assert!(parse_error(r#"{"deadlineMs":1,"deadline_ms":1}"#).contains("twice"));
    assert!(parse_error(r#"{"deadlineMs":null,"deadlineMs":1}"#).contains("twice"));
    assert!(parse_error(r#"{"createFamily":{"attributes":{"a":"1","a":"2"}}}"#).contains("twice"));

    let oversized_json = format!(r#"{{"transact":{{"then":[{}{{}}]}}}}"#, "{},".repeat(PARTS_MAX));
    assert!(parse_error(&oversized_json).contains("too many"));

    assert!(parse(r#"{"deadline_ms":1}"#).expect("the input is valid").has_proto_names);
    assert!(!parse(r#"{"deadlineMs":1,"tag":2}"#).expect("the input is valid").has_proto_names);

    assert!(
        parse_error("{\"x\\u001b\":1}").contains("'x\\u{1b}'"),
        "control characters are escaped"
    );
}
