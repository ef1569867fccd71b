//! Converts JSON into encoded protobuf messages.
//!
//! An object with a duplicate member is refused. JSON parsers disagree about which of the two
//! values applies (RFC 8259 §4), so a proxy could check one value while this node executes the
//! other.
//!
//! The number of object members and array elements is limited: `{},` is three bytes of JSON, but
//! can take hundreds of bytes once decoded. See [`jeton_wire::parts`].

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine as _};
use jeton_wire::parts::PARTS_MAX;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::{Field, FieldType, MessageSchema, TABLES};

/// Error messages that contain no request data, and are safe to return.
const DUPLICATE_MEMBER: &str = "a member appears twice";
const TOO_MANY_ELEMENTS: &str = "there are too many elements: send less at once";
const ONEOF_CONFLICT: &str = "only one of several members may be set";
const UNKNOWN_FIELD: &str = "unrecognized field name";
/// Maximum length of an unknown field name that an error message quotes.
const NAME_BYTES_MAX: usize = 100;
const TWO_POW_64: f64 = 18_446_744_073_709_551_616.0;

const LENIENT_BASE64: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const BASE64_STANDARD: GeneralPurpose = GeneralPurpose::new(&STANDARD, LENIENT_BASE64);
const BASE64_URL_SAFE: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, LENIENT_BASE64);

/// A protobuf message that was encoded from a JSON request body.
#[derive(Debug)]
pub(in super::super) struct EncodedMessage {
    pub(in super::super) bytes: Vec<u8>,
    /// Whether the JSON spelled any field as in the `.proto` files (`family_id`), and not with its
    /// JSON name (`familyId`).
    pub(in super::super) has_proto_names: bool,
    /// A bit set of the fields that the JSON contained. Bit n stands for the schema's nth field.
    present_fields: u128,
}

impl EncodedMessage {
    /// Returns whether the JSON contained a non-null value for the schema's field at `index`.
    pub(super) fn has_field(&self, index: usize) -> bool {
        self.present_fields & (1 << index) != 0
    }
}

/// Parses JSON into an encoded message of the given schema.
///
/// # Errors
/// Returns the line, column and cause if the JSON is invalid. The error may contain field names,
/// but never values, which may be secrets.
pub(in super::super) fn parse(
    schema: &MessageSchema,
    json: &[u8],
) -> Result<EncodedMessage, String> {
    let state =
        ParseState { remaining_elements: Cell::new(PARTS_MAX), has_proto_names: Cell::new(false) };
    let mut bytes = Vec::with_capacity(json.len());
    let mut reader = serde_json::Deserializer::from_slice(json);

    let parse_result =
        MessageVisitor { schema, out: &mut bytes, state: &state }.deserialize(&mut reader);
    let present_fields = parse_result
        .and_then(|present_fields| reader.end().map(|()| present_fields))
        .map_err(|error| {
            let name = &schema.name;
            let line = error.line();
            let column = error.column();
            let problem = describe_error(&error);
            format!("the body is not a valid {name} at line {line}, column {column}: {problem}")
        })?;

    Ok(EncodedMessage { bytes, has_proto_names: state.has_proto_names.get(), present_fields })
}

/// Describes a JSON parse error. Unlike serde's own messages, the description never quotes values
/// from the request.
fn describe_error(error: &serde_json::Error) -> String {
    if !error.is_data() {
        return "no JSON".to_owned();
    }

    // Remove the line and column that serde appends to the message. Return the message only if this
    // module wrote it, because serde's own messages may quote values.
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    if message.starts_with(UNKNOWN_FIELD)
        || [DUPLICATE_MEMBER, TOO_MANY_ELEMENTS, ONEOF_CONFLICT].contains(&message)
    {
        message.to_owned()
    } else {
        "a value is of the wrong type or out of range".to_owned()
    }
}

/// Parser state shared by all values of a request body.
struct ParseState {
    /// How many more object members and array elements the body may contain.
    remaining_elements: Cell<usize>,
    has_proto_names: Cell<bool>,
}

impl ParseState {
    fn count_element<E: Error>(&self) -> Result<(), E> {
        let Some(remaining_elements) = self.remaining_elements.get().checked_sub(1) else {
            return Err(E::custom(TOO_MANY_ELEMENTS));
        };
        self.remaining_elements.set(remaining_elements);
        Ok(())
    }
}

/// Runs `write`, and prefixes its output with the length as a varint.
fn write_length_prefixed<T, E>(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
) -> Result<T, E> {
    // Reserve one byte for the length, which is enough for outputs below 128 bytes.
    out.push(0);
    let start = out.len();
    let write_output = write(out)?;
    let len = (out.len() - start) as u64;

    if len < 0x80 {
        out[start - 1] = len as u8;
        return Ok(write_output);
    }

    // The length needs more than one byte, so shift the output to the right.
    let extra_bytes = encoded_len_varint(len) - 1;
    out.resize(out.len() + extra_bytes, 0);
    out.copy_within(start..start + len as usize, start + extra_bytes);
    let mut length_prefix = &mut out[start - 1..start + extra_bytes];
    encode_varint(len, &mut length_prefix);
    Ok(write_output)
}

/// Visitor that encodes a JSON object as a message, and returns the set of present fields.
struct MessageVisitor<'a> {
    schema: &'a MessageSchema,
    out: &'a mut Vec<u8>,
    state: &'a ParseState,
}

impl<'de> DeserializeSeed<'de> for MessageVisitor<'_> {
    type Value = u128;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<u128, D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for MessageVisitor<'_> {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<u128, A::Error> {
        let Self { schema, out, state } = self;
        // The next three variables are bit sets. A field whose value is `null` is added to
        // `seen_fields`, but not to `present_fields`.
        let mut seen_fields = 0_u128;
        let mut present_fields = 0_u128;
        let mut present_oneofs = 0_u128;

        while let Some(Name(name)) = members.next_key()? {
            let index = field_index(&name, schema, state)?;
            state.count_element()?;

            if seen_fields & (1 << index) != 0 {
                return Err(A::Error::custom(DUPLICATE_MEMBER));
            }
            seen_fields |= 1 << index;

            let field = &schema.fields[index];
            let has_value =
                members.next_value_seed(ValueVisitor { field, is_element: false, out, state })?;
            if !has_value {
                continue;
            }
            present_fields |= 1 << index;

            if let Some(oneof) = field.oneof {
                if present_oneofs & (1 << oneof) != 0 {
                    return Err(A::Error::custom(ONEOF_CONFLICT));
                }
                present_oneofs |= 1 << oneof;
            }
        }

        Ok(present_fields)
    }
}

/// A member's name. It is copied only if it contains escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// Returns the index of the field with this name. Sets `state.has_proto_names` if the name is not
/// the JSON spelling.
fn field_index<E: Error>(
    name: &str,
    schema: &MessageSchema,
    state: &ParseState,
) -> Result<usize, E> {
    let Some(index) = schema.by_name.get(name) else {
        let name = if name.len() <= NAME_BYTES_MAX { name } else { "(a long one)" };
        return Err(E::custom(format!("{UNKNOWN_FIELD} '{}'", name.escape_debug())));
    };

    // Compare the name with the field's JSON key, without the key's quotes and colon.
    let json_key = &schema.fields[*index].json_key;
    if &json_key[1..json_key.len() - 2] != name {
        state.has_proto_names.set(true);
    }
    Ok(*index)
}

/// A serde visitor that encodes one JSON value as a protobuf field or list element. The `bool` that
/// it and its `write_` methods return means that the field is present: it is `false` only for
/// `null`.
struct ValueVisitor<'a> {
    field: &'a Field,
    /// Whether the value is an element of a list. An element can't be `null` or another list.
    is_element: bool,
    out: &'a mut Vec<u8>,
    state: &'a ParseState,
}

impl ValueVisitor<'_> {
    fn expects_array(&self) -> bool {
        self.field.repeated && !self.is_element
    }

    fn type_error<E: Error>() -> E {
        E::custom("a value is of the wrong type or out of range")
    }

    fn write_varint<E: Error>(self, value: u64) -> Result<bool, E> {
        encode_key(self.field.number, WireType::Varint, self.out);
        encode_varint(value, self.out);
        Ok(true)
    }

    fn write_bytes(self, bytes: &[u8]) -> bool {
        encode_key(self.field.number, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
        true
    }

    fn write_integer<E: Error>(self, value: i128) -> Result<bool, E> {
        if self.expects_array() {
            return Err(Self::type_error());
        }

        let is_in_range = match self.field.kind {
            FieldType::Uint32 => u32::try_from(value).is_ok(),
            FieldType::Uint64 => u64::try_from(value).is_ok(),
            FieldType::Int32 | FieldType::Enum(_) => i32::try_from(value).is_ok(),
            FieldType::Sint64 => match i64::try_from(value) {
                // `sint64` uses zigzag encoding, which maps 0, -1, 1, -2, … to 0, 1, 2, 3, …
                Ok(value) => return self.write_varint(((value << 1) ^ (value >> 63)) as u64),
                Err(_) => false,
            },
            _ => false,
        };

        // Protobuf encodes a negative number as its 64-bit two's complement, which takes ten bytes.
        if is_in_range { self.write_varint(value as u64) } else { Err(Self::type_error()) }
    }
}

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of the field's type")
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        if self.is_element { Err(Self::type_error()) } else { Ok(false) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<bool, E> {
        match self.field.kind {
            FieldType::Bool if !self.expects_array() => self.write_varint(value.into()),
            _ => Err(Self::type_error()),
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<bool, E> {
        self.write_integer(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<bool, E> {
        self.write_integer(value.into())
    }

    // JavaScript and Lua write large integers with an exponent, such as `1e3`. Serde parses those
    // as floats.
    fn visit_f64<E: Error>(self, value: f64) -> Result<bool, E> {
        // Refuse values of 2^64 and above, so that the `as` cast below can't saturate.
        let is_integer = value.fract() == 0.0 && value.abs() < TWO_POW_64;
        if !is_integer || matches!(self.field.kind, FieldType::Enum(_)) {
            return Err(Self::type_error());
        }
        self.write_integer(value as i128)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<bool, E> {
        if self.expects_array() {
            return Err(Self::type_error());
        }

        match &self.field.kind {
            FieldType::Text => Ok(self.write_bytes(text.as_bytes())),
            FieldType::Bytes => match decode_base64(text) {
                Some(bytes) => Ok(self.write_bytes(&bytes)),
                None => Err(Self::type_error()),
            },
            FieldType::Uint32 | FieldType::Uint64 | FieldType::Sint64 | FieldType::Int32 => {
                match text.parse::<i128>() {
                    Ok(number) => self.write_integer(number),
                    Err(_) => Err(Self::type_error()),
                }
            }
            FieldType::Enum(variants) => match variants.numbers.get(text) {
                Some(number) => self.write_integer((*number).into()),
                None => Err(Self::type_error()),
            },
            FieldType::Bool | FieldType::Message(_) | FieldType::StringMap => {
                Err(Self::type_error())
            }
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        if !self.expects_array() {
            return Err(Self::type_error());
        }

        let Self { field, out, state, .. } = self;
        while elements
            .next_element_seed(ValueVisitor { field, is_element: true, out, state })?
            .is_some()
        {
            state.count_element()?;
        }
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<bool, A::Error> {
        if self.expects_array() {
            return Err(Self::type_error());
        }

        let Self { field, out, state, .. } = self;
        match field.kind {
            FieldType::StringMap => parse_string_map(members, field.number, out, state),
            FieldType::Message(index) => {
                encode_key(field.number, WireType::LengthDelimited, out);
                let schema = &TABLES.schemas[index];
                write_length_prefixed(out, |out| {
                    MessageVisitor { schema, out, state }.visit_map(members)
                })?;
                Ok(true)
            }
            _ => Err(Self::type_error()),
        }
    }
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    match BASE64_STANDARD.decode(text) {
        Err(DecodeError::InvalidByte(_, b'-' | b'_')) => BASE64_URL_SAFE.decode(text).ok(),
        decoded => decoded.ok(),
    }
}

fn parse_string_map<'de, A: MapAccess<'de>>(
    mut members: A,
    number: u32,
    out: &mut Vec<u8>,
    state: &ParseState,
) -> Result<bool, A::Error> {
    let mut seen_keys = std::collections::BTreeSet::new();
    while let Some(name) = members.next_key::<String>()? {
        state.count_element()?;
        if seen_keys.contains(&name) {
            return Err(A::Error::custom(DUPLICATE_MEMBER));
        }

        let value: String = members.next_value()?;
        // Protobuf encodes a map entry as a message, with the key in field 1 and the value in field
        // 2.
        encode_key(number, WireType::LengthDelimited, out);
        write_length_prefixed(out, |out| {
            prost::encoding::string::encode(1, &name, out);
            prost::encoding::string::encode(2, &value, out);
            Ok::<_, A::Error>(())
        })?;
        seen_keys.insert(name);
    }

    Ok(true)
}
