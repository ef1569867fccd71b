//! Compares parsing and printing with `prost-reflect` for every message type, and tests invalid
//! input.

use jeton_wire::parts::PARTS_MAX;
use jeton_wire::pb::v1;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind as ProtoKind, MapKey, SerializeOptions, Value as Any};
use serde_json::{Value, json};

use super::*;

/// A deterministic random number generator (xorshift64*).
struct Draw(u64);

impl Draw {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, end: usize) -> usize {
        (self.next() >> 33) as usize % end
    }

    fn of<T: Clone>(&mut self, these: &[T]) -> T {
        these[self.below(these.len())].clone()
    }

    fn text(&mut self) -> String {
        self.of(&["", "a", "user_agent", "\"\\\n\u{1}\u{7f}", "é€\u{1f600}", &"long ".repeat(60)])
            .into()
    }

    fn value(&mut self, kind: &ProtoKind, depth: usize) -> Any {
        match kind {
            ProtoKind::Bool => Any::Bool(self.below(2) == 1),
            ProtoKind::Int32 => Any::I32(self.of(&[0, 1, -1, i32::MIN, i32::MAX])),
            ProtoKind::Uint32 => Any::U32(self.of(&[0, 1, 200, u32::MAX])),
            ProtoKind::Uint64 => Any::U64(self.of(&[0, 1, 1 << 53, u64::MAX])),
            ProtoKind::Sint64 => Any::I64(self.of(&[0, 1, -1, i64::MIN, i64::MAX])),
            ProtoKind::String => Any::String(self.text()),
            ProtoKind::Bytes => {
                let len = self.of(&[0, 1, 2, 3, 16, 200]);
                Any::Bytes((0..len).map(|_| self.next() as u8).collect())
            }
            ProtoKind::Enum(values) => {
                let known: Vec<i32> = values.values().map(|it| it.number()).collect();
                Any::EnumNumber(self.of(&known))
            }
            ProtoKind::Message(message) => Any::Message(self.message(message, depth + 1)),
            other => panic!("{other:?} is not in the API"),
        }
    }

    fn message(&mut self, descriptor: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let taken = field
                .containing_oneof()
                .is_some_and(|oneof| oneof.fields().any(|other| message.has_field(&other)));
            if taken || depth > 4 || self.below(3) == 0 {
                continue;
            }
            let value = if field.is_map() {
                let entries = (0..self.below(4)).map(|at| {
                    (MapKey::String(format!("{at}{}", self.text())), Any::String(self.text()))
                });
                Any::Map(entries.collect())
            } else if field.is_list() {
                Any::List((0..self.below(4)).map(|_| self.value(&field.kind(), depth)).collect())
            } else {
                self.value(&field.kind(), depth)
            };
            message.set_field(&field, value);
        }
        message
    }
}

fn by_reflection(message: &DynamicMessage) -> Vec<u8> {
    let mut json = Vec::new();
    let options = SerializeOptions::new().skip_default_fields(false);
    let mut writer = serde_json::Serializer::new(&mut json);
    message.serialize_with_options(&mut writer, &options).expect("JSON");
    json
}

#[test]
fn both_ways_are_as_reflection_has_them() {
    let mut draw = Draw(7);
    for descriptor in API.all_messages().filter(|it| it.full_name().starts_with(OWN)) {
        let shape = shape(descriptor.full_name());
        // Map entries have no JSON form of their own.
        if descriptor.is_map_entry() {
            continue;
        }
        for _ in 0..40 {
            let message = draw.message(&descriptor, 0);
            let bytes = message.encode_to_vec();
            let wanted = by_reflection(&message);
            let mut printed = Vec::new();
            print(shape, &bytes, &mut printed).expect("a good message");
            let of = |json: &[u8]| serde_json::from_slice::<Value>(json).expect("JSON");
            assert_eq!(of(&printed), of(&wanted), "{}", shape.name());
            let parsed = parse(shape, &wanted).expect("what reflection has written");
            let parsed = DynamicMessage::decode(descriptor.clone(), parsed.bytes.as_slice());
            let parsed = by_reflection(&parsed.expect("a message"));
            assert_eq!(of(&parsed), of(&wanted), "{}", shape.name());
        }
    }
}

#[test]
fn lengths_take_as_many_bytes_as_they_need() {
    for len in [0, 0x7b, 0x7c, 0x7d, 0x3ffa, 0x4000, 0x20_0000] {
        let json = json!({ "touch": { "tenant": "x".repeat(len) } }).to_string();
        let parsed = parse(shape("jeton.v1.Operation"), json.as_bytes()).expect("good");
        let operation = v1::Operation::decode(parsed.bytes.as_slice()).expect("a message");
        let Some(v1::operation::Request::Touch(touch)) = operation.request else { panic!("{len}") };
        assert_eq!(touch.tenant.len(), len);
    }
}

/// Parses `json` as the named message, and prints the result as JSON again.
fn sent(message: &str, json: &Value) -> Result<Value, String> {
    let shape = shape(message);
    let mut printed = Vec::new();
    print(shape, &parse(shape, json.to_string().as_bytes())?.bytes, &mut printed).expect("good");
    Ok(serde_json::from_slice(&printed).expect("JSON"))
}

#[test]
fn values_may_be_written_in_all_ways_that_proto3_knows() {
    for (field, sent_as, is) in [
        ("deadlineMs", json!(7), json!("7")),
        ("deadlineMs", json!("7"), json!("7")),
        ("deadlineMs", json!(7.0), json!("7")),
        ("deadline_ms", json!(1e3), json!("1000")),
        ("deadlineMs", json!(u64::MAX), json!(u64::MAX.to_string())),
        ("deadlineMs", Value::Null, json!("0")),
    ] {
        let parsed = sent("jeton.v1.Operation", &json!({ field: sent_as })).expect("good");
        assert_eq!(parsed["deadlineMs"], is, "{field}: {sent_as}");
    }
    for text in ["-_8=", "-_8", "+/8=", "+/8"] {
        let parsed = sent("jeton.v1.RequestName", &json!({ "id": text })).expect("good");
        assert_eq!(parsed["id"], "+/8=", "{text}");
    }
}

#[test]
fn what_is_no_value_of_a_field_is_refused() {
    for wrong in
        [json!(-1), json!(1.5), json!(1e300), json!("x"), json!(true), json!([1]), json!({})]
    {
        let parsed = sent("jeton.v1.Operation", &json!({ "deadlineMs": wrong }));
        assert!(parsed.expect_err("no number").contains("of the wrong type"), "{wrong}");
    }
    let attributes =
        |value: Value| sent("jeton.v1.CreateFamilyRequest", &json!({ "attributes": value }));
    assert!(attributes(json!({ "a": "b" })).is_ok());
    assert!(attributes(json!({ "a": 1 })).is_err() && attributes(json!([])).is_err());
    let ids =
        |value: Value| sent("jeton.v1.RevokeWhereRequest", &json!({ "exceptFamilyIds": value }));
    assert!(ids(json!(["AA=="])).is_ok());
    assert!(ids(json!([null])).is_err() && ids(json!("AA==")).is_err() && ids(json!({})).is_err());
    let both = json!({ "touch": {}, "rotate": {} });
    assert!(sent("jeton.v1.Operation", &both).expect_err("two").contains("only one"));
    assert!(sent("jeton.v1.Operation", &json!({ "touch": {}, "rotate": null })).is_ok());
}

#[test]
fn a_member_is_there_once_by_whatever_name_and_there_are_not_too_many() {
    let parse = |json: &str| parse(shape("jeton.v1.Operation"), json.as_bytes());
    let fails = |json: &str| parse(json).expect_err(json);
    assert!(fails(r#"{"deadlineMs":1,"deadline_ms":1}"#).contains("twice"));
    assert!(fails(r#"{"deadlineMs":null,"deadlineMs":1}"#).contains("twice"));
    assert!(fails(r#"{"createFamily":{"attributes":{"a":"1","a":"2"}}}"#).contains("twice"));
    let many = format!(r#"{{"transact":{{"then":[{}{{}}]}}}}"#, "{},".repeat(PARTS_MAX));
    assert!(fails(&many).contains("too many"));
    assert!(parse(r#"{"deadline_ms":1}"#).expect("good").has_proto_names);
    assert!(!parse(r#"{"deadlineMs":1,"tag":2}"#).expect("good").has_proto_names);
    assert!(fails("{\"x\\u001b\":1}").contains("'x\\u{1b}'"), "nothing moves a terminal's cursor");
}
