//! Converts encoded protobuf messages into JSON.

use std::str;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::DecodeError;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::{Field, Kind, Shape, TABLES};

/// The bytes are not a message of the expected schema.
#[derive(Debug)]
pub(in super::super) struct Garbled;

impl From<DecodeError> for Garbled {
    fn from(_: DecodeError) -> Self {
        Self
    }
}

/// Prints a message, including fields that are 0 or empty: callers need not know proto3's defaults.
///
/// # Errors
/// Returns [`MalformedMessage`] if the bytes don't match the schema.
pub(in super::super) fn print(
    shape: &Shape,
    message: &[u8],
    json: &mut Vec<u8>,
) -> Result<(), Garbled> {
    // The values, to be sorted by field: encoders may write fields in any order.
    let mut found = Vec::with_capacity(shape.fields.len());
    let mut rest = message;
    while !rest.is_empty() {
        let (number, raw) = next(&mut rest)?;
        found.extend(shape.field(number).map(|at| (at, raw)));
    }
    found.sort_by_key(|(at, _)| *at);
    let mut found = found.as_slice();
    json.push(b'{');
    for (field, at) in shape.fields.iter().zip(0..) {
        let here = found.iter().take_while(|(it, _)| *it == at).count();
        let (these, others) = found.split_at(here);
        found = others;
        if these.is_empty() && field.presence {
            continue;
        }
        separate(json, b'{');
        json.extend_from_slice(field.label.as_bytes());
        print_field(field, these, json)?;
    }
    json.push(b'}');
    Ok(())
}

/// An encoded value.
#[derive(Clone, Copy)]
enum Raw<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn next<'a>(rest: &mut &'a [u8]) -> Result<(u32, Raw<'a>), Garbled> {
    let (number, wire) = decode_key(rest)?;
    match wire {
        WireType::Varint => Ok((number, Raw::Number(decode_varint(rest)?))),
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(rest)?).unwrap_or(usize::MAX);
            let Some((bytes, after)) = rest.split_at_checked(len) else { return Err(Garbled) };
            *rest = after;
            Ok((number, Raw::Bytes(bytes)))
        }
        _ => Err(Garbled),
    }
}

/// Writes a comma, unless this is the first element.
fn separate(json: &mut Vec<u8>, open: u8) {
    if json.last() != Some(&open) {
        json.push(b',');
    }
}

fn print_field(
    field: &Field,
    found: &[(usize, Raw<'_>)],
    json: &mut Vec<u8>,
) -> Result<(), Garbled> {
    if matches!(field.kind, Kind::Texts) {
        return print_texts(found, json);
    }
    if !field.repeated {
        // If a singular field occurs several times, the last value wins.
        return print_value(&field.kind, found.last().map(|(_, raw)| *raw), json);
    }
    json.push(b'[');
    for (_, raw) in found {
        match (&field.kind, *raw) {
            (Kind::Text | Kind::Bytes | Kind::Message(_), _) | (_, Raw::Number(_)) => {
                separate(json, b'[');
                print_value(&field.kind, Some(*raw), json)?;
            }
            // Numbers are packed.
            (_, Raw::Bytes(mut packed)) => {
                while !packed.is_empty() {
                    separate(json, b'[');
                    let number = Raw::Number(decode_varint(&mut packed)?);
                    print_value(&field.kind, Some(number), json)?;
                }
            }
        }
    }
    json.push(b']');
    Ok(())
}

fn print_value(kind: &Kind, raw: Option<Raw<'_>>, json: &mut Vec<u8>) -> Result<(), Garbled> {
    let (number, bytes): (u64, &[u8]) = match raw {
        Some(Raw::Number(number)) => (number, &[]),
        Some(Raw::Bytes(bytes)) => (0, bytes),
        None => (0, &[]),
    };
    match kind {
        Kind::Bool => json.extend_from_slice(if number == 0 { b"false" } else { b"true" }),
        Kind::Uint32 => write(json, &(number as u32)),
        Kind::Int32 => write(json, &(number as i32)),
        // A string, since not all readers support numbers of 64 bits.
        Kind::Uint64 => write_quoted(json, &number),
        Kind::Sint64 => write_quoted(json, &((number >> 1) as i64 ^ -((number & 1) as i64))),
        Kind::Enum(known) => match known.names.get(&(number as i32)) {
            Some(name) => json.extend_from_slice(name.as_bytes()),
            None => write(json, &(number as i32)),
        },
        Kind::Text => write(json, str::from_utf8(bytes).map_err(|_| Garbled)?),
        Kind::Bytes => {
            json.push(b'"');
            let start = json.len();
            json.resize(start + bytes.len().div_ceil(3) * 4, 0);
            let written = STANDARD.encode_slice(bytes, &mut json[start..]);
            json.truncate(start + written.map_err(|_| Garbled)?);
            json.push(b'"');
        }
        Kind::Message(at) => print(&TABLES.shapes[*at], bytes, json)?,
        Kind::Texts => return Err(Garbled),
    }
    Ok(())
}

fn print_texts(found: &[(usize, Raw<'_>)], json: &mut Vec<u8>) -> Result<(), Garbled> {
    json.push(b'{');
    for (_, entry) in found {
        let Raw::Bytes(mut entry) = *entry else { return Err(Garbled) };
        let mut texts = [""; 2];
        while !entry.is_empty() {
            if let (number @ 1..=2, Raw::Bytes(text)) = next(&mut entry)? {
                texts[number as usize - 1] = str::from_utf8(text).map_err(|_| Garbled)?;
            }
        }
        separate(json, b'{');
        write(json, texts[0]);
        json.push(b':');
        write(json, texts[1]);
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
