//! Converts encoded protobuf messages into JSON.

use std::str;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::DecodeError;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::{Field, FieldType, MessageSchema, TABLES};

/// The bytes are not a message of the expected schema.
#[derive(Debug)]
pub(in super::super) struct MalformedMessage;

impl From<DecodeError> for MalformedMessage {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

/// Appends the JSON form of an encoded message to `json`. Fields that are 0 or empty are printed
/// too, so that callers don't need to know proto3's default values.
///
/// # Errors
/// Returns [`MalformedMessage`] if the bytes don't match the schema.
pub(in super::super) fn print(
    schema: &MessageSchema,
    message: &[u8],
    json: &mut Vec<u8>,
) -> Result<(), MalformedMessage> {
    // Collect all values and sort them by field, because encoders may write fields in any order.
    let mut values = Vec::with_capacity(schema.fields.len());
    let mut rest = message;
    while !rest.is_empty() {
        let (number, raw) = decode_field(&mut rest)?;
        if let Some(index) = schema.field_index(number) {
            values.push((index, raw));
        }
    }
    values.sort_by_key(|(index, _)| *index);

    let mut values = values.as_slice();
    json.push(b'{');
    for (field, index) in schema.fields.iter().zip(0..) {
        let count = values.iter().take_while(|(field_index, _)| *field_index == index).count();
        let (field_values, remaining_values) = values.split_at(count);
        values = remaining_values;
        if field_values.is_empty() && field.has_presence {
            continue;
        }

        write_separator(json, b'{');
        json.extend_from_slice(field.json_key.as_bytes());
        print_field(field, field_values, json)?;
    }
    json.push(b'}');
    Ok(())
}

/// A field's value in protobuf's wire format, before the field's type is applied to it.
#[derive(Clone, Copy)]
enum RawValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Consumes one field from the front of `rest`, and returns its field number and value.
fn decode_field<'a>(rest: &mut &'a [u8]) -> Result<(u32, RawValue<'a>), MalformedMessage> {
    let (number, wire) = decode_key(rest)?;
    match wire {
        WireType::Varint => Ok((number, RawValue::Number(decode_varint(rest)?))),
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(rest)?).unwrap_or(usize::MAX);
            let Some((bytes, after)) = rest.split_at_checked(len) else {
                return Err(MalformedMessage);
            };
            *rest = after;
            Ok((number, RawValue::Bytes(bytes)))
        }
        _ => Err(MalformedMessage),
    }
}

fn decode_text(bytes: &[u8]) -> Result<&str, MalformedMessage> {
    str::from_utf8(bytes).map_err(|_| MalformedMessage)
}

/// Writes a comma, unless `json` ends with the opening bracket `open`.
fn write_separator(json: &mut Vec<u8>, open: u8) {
    if json.last() != Some(&open) {
        json.push(b',');
    }
}

/// Prints a field's value, given all its occurrences in the message. The schema index that
/// accompanies each occurrence is ignored.
fn print_field(
    field: &Field,
    values: &[(usize, RawValue<'_>)],
    json: &mut Vec<u8>,
) -> Result<(), MalformedMessage> {
    if matches!(field.kind, FieldType::StringMap) {
        return print_string_map(values, json);
    }
    if !field.repeated {
        // If a singular field occurs several times, the last value wins.
        return print_value(&field.kind, values.last().map(|(_, raw)| *raw), json);
    }

    let is_numeric =
        !matches!(field.kind, FieldType::Text | FieldType::Bytes | FieldType::Message(_));
    json.push(b'[');
    for (_, raw) in values {
        match *raw {
            // Protobuf packs repeated numbers into one length-delimited value.
            RawValue::Bytes(mut packed) if is_numeric => {
                while !packed.is_empty() {
                    write_separator(json, b'[');
                    let number = RawValue::Number(decode_varint(&mut packed)?);
                    print_value(&field.kind, Some(number), json)?;
                }
            }
            value => {
                write_separator(json, b'[');
                print_value(&field.kind, Some(value), json)?;
            }
        }
    }
    json.push(b']');
    Ok(())
}

fn print_value(
    kind: &FieldType,
    raw: Option<RawValue<'_>>,
    json: &mut Vec<u8>,
) -> Result<(), MalformedMessage> {
    // Each type below uses either `number` or `bytes`. An absent field is 0 or empty.
    let (number, bytes): (u64, &[u8]) = match raw {
        Some(RawValue::Number(number)) => (number, &[]),
        Some(RawValue::Bytes(bytes)) => (0, bytes),
        None => (0, &[]),
    };

    match kind {
        FieldType::Bool => json.extend_from_slice(if number == 0 { b"false" } else { b"true" }),
        FieldType::Uint32 => write(json, &(number as u32)),
        FieldType::Int32 => write(json, &(number as i32)),
        // 64-bit integers are printed as strings, because not all JSON parsers support such
        // numbers.
        FieldType::Uint64 => write_quoted(json, &number),
        // Reverse the zigzag encoding.
        FieldType::Sint64 => write_quoted(json, &((number >> 1) as i64 ^ -((number & 1) as i64))),
        FieldType::Enum(variants) => match variants.names.get(&(number as i32)) {
            Some(name) => json.extend_from_slice(name.as_bytes()),
            None => write(json, &(number as i32)),
        },
        FieldType::Text => write(json, decode_text(bytes)?),
        FieldType::Bytes => {
            json.push(b'"');
            let start = json.len();
            // Base64 needs four characters for every three bytes.
            json.resize(start + bytes.len().div_ceil(3) * 4, 0);
            let written = STANDARD.encode_slice(bytes, &mut json[start..]);
            json.truncate(start + written.map_err(|_| MalformedMessage)?);
            json.push(b'"');
        }
        FieldType::Message(index) => print(&TABLES.schemas[*index], bytes, json)?,
        FieldType::StringMap => return Err(MalformedMessage),
    }
    Ok(())
}

fn print_string_map(
    values: &[(usize, RawValue<'_>)],
    json: &mut Vec<u8>,
) -> Result<(), MalformedMessage> {
    json.push(b'{');
    for (_, entry) in values {
        let RawValue::Bytes(mut entry) = *entry else { return Err(MalformedMessage) };
        // A map entry is a message, with the key in field 1 and the value in field 2.
        let mut key = "";
        let mut value = "";
        while !entry.is_empty() {
            match decode_field(&mut entry)? {
                (1, RawValue::Bytes(bytes)) => key = decode_text(bytes)?,
                (2, RawValue::Bytes(bytes)) => value = decode_text(bytes)?,
                _ => {}
            }
        }

        write_separator(json, b'{');
        write(json, key);
        json.push(b':');
        write(json, value);
    }
    json.push(b'}');
    Ok(())
}

fn write_quoted<T: serde::Serialize>(json: &mut Vec<u8>, value: &T) {
    json.push(b'"');
    write(json, value);
    json.push(b'"');
}

fn write<T: serde::Serialize + ?Sized>(json: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(json, value).expect("serializing a scalar into a Vec can't fail");
}
