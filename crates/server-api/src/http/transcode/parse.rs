//! Converts JSON into encoded protobuf messages.
//!
//! No object may contain a member twice. Readers disagree about which of the two counts (RFC 8259
//! §4), and this node must execute what a proxy has checked.
//!
//! The number of members and elements is limited: an empty one has three bytes in JSON, but takes
//! hundreds when decoded, see [`jeton_wire::parts`].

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

use super::{Field, Kind, Shape, TABLES};

/// Error messages that contain no request data, and are safe to return.
const TWICE: &str = "a member appears twice";
const TOO_MANY: &str = "there are too many elements: send less at once";
const ONE_OF: &str = "only one of several members may be set";
const UNKNOWN: &str = "unrecognized field name";
/// Longest name of a field that is returned in an error.
const NAME_BYTES_MAX: usize = 100;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const PLAIN_64: GeneralPurpose = GeneralPurpose::new(&STANDARD, LENIENT);
const URL_64: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, LENIENT);

/// An encoded message.
#[derive(Debug)]
pub(in super::super) struct Parsed {
    pub(in super::super) bytes: Vec<u8>,
    /// Whether the caller uses a name from the `.proto` files that differs in JSON.
    pub(in super::super) has_proto_names: bool,
    /// The set of present fields, by their indexes.
    there: u128,
}

impl Parsed {
    /// Whether a field is present.
    pub(super) fn has(&self, at: usize) -> bool {
        self.there & (1 << at) != 0
    }
}

/// Parses JSON into an encoded message of the given schema.
///
/// # Errors
/// Returns the position and the cause if the JSON is invalid. The error may contain field names,
/// but never values, which may be secrets.
pub(in super::super) fn parse(shape: &Shape, json: &[u8]) -> Result<Parsed, String> {
    let all = All { left: Cell::new(PARTS_MAX), has_proto_names: Cell::new(false) };
    let mut bytes = Vec::with_capacity(json.len());
    let mut reader = serde_json::Deserializer::from_slice(json);
    let read = Message { shape, out: &mut bytes, all: &all }.deserialize(&mut reader);
    let there = read.and_then(|there| reader.end().map(|()| there)).map_err(|error| {
        let name = &shape.name;
        let line = error.line();
        let column = error.column();
        let problem = problem(&error);
        format!("the body is not a valid {name} at line {line}, column {column}: {problem}")
    })?;
    Ok(Parsed { bytes, has_proto_names: all.has_proto_names.get(), there })
}

fn problem(error: &serde_json::Error) -> String {
    if !error.is_data() {
        return "no JSON".to_owned();
    }
    let words = error.to_string();
    let words = words.split(" at line ").next().unwrap_or_default();
    if words.starts_with(UNKNOWN) || [TWICE, TOO_MANY, ONE_OF].contains(&words) {
        words.to_owned()
    } else {
        "a value is of the wrong type or out of range".to_owned()
    }
}

/// Parser state shared by all values of a request body.
struct All {
    /// Members and elements that may still follow.
    left: Cell<usize>,
    has_proto_names: Cell<bool>,
}

impl All {
    fn one_more<E: Error>(&self) -> Result<(), E> {
        let left = self.left.get().checked_sub(1).ok_or_else(|| E::custom(TOO_MANY))?;
        self.left.set(left);
        Ok(())
    }
}

/// Runs `write`, and prefixes its output with the length as a varint.
fn with_length<T, E>(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<T, E>,
) -> Result<T, E> {
    // Most lengths take one byte.
    out.push(0);
    let start = out.len();
    let written = write(out)?;
    let len = (out.len() - start) as u64;
    if len < 0x80 {
        out[start - 1] = len as u8;
        return Ok(written);
    }
    let more = encoded_len_varint(len) - 1;
    out.resize(out.len() + more, 0);
    out.copy_within(start..start + len as usize, start + more);
    let mut head = &mut out[start - 1..start + more];
    encode_varint(len, &mut head);
    Ok(written)
}

/// Visitor that encodes a JSON object as a message, and returns the set of present fields.
struct Message<'a> {
    shape: &'a Shape,
    out: &'a mut Vec<u8>,
    all: &'a All,
}

impl<'de> DeserializeSeed<'de> for Message<'_> {
    type Value = u128;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<u128, D::Error> {
        json.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Message<'_> {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<u128, A::Error> {
        let Self { shape, out, all } = self;
        let mut seen = 0_u128;
        let mut there = 0_u128;
        let mut oneofs = 0_u128;
        while let Some(Name(name)) = members.next_key()? {
            let at = place_of(&name, shape, all)?;
            all.one_more()?;
            if seen & (1 << at) != 0 {
                return Err(A::Error::custom(TWICE));
            }
            seen |= 1 << at;
            let field = &shape.fields[at];
            if !members.next_value_seed(Value { field, element: false, out, all })? {
                continue;
            }
            there |= 1 << at;
            if let Some(oneof) = field.oneof {
                if oneofs & (1 << oneof) != 0 {
                    return Err(A::Error::custom(ONE_OF));
                }
                oneofs |= 1 << oneof;
            }
        }
        Ok(there)
    }
}

/// A member's name. It is copied only if it contains escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// Returns the index of the field with this name.
fn place_of<E: Error>(name: &str, shape: &Shape, all: &All) -> Result<usize, E> {
    let Some(at) = shape.by_name.get(name) else {
        let name = if name.len() <= NAME_BYTES_MAX { name } else { "(a long one)" };
        return Err(E::custom(format!("{UNKNOWN} '{}'", name.escape_debug())));
    };
    let label = &shape.fields[*at].label;
    if &label[1..label.len() - 2] != name {
        all.has_proto_names.set(true);
    }
    Ok(*at)
}

/// Visitor that encodes a member's value or a list element. Returns `false` for `null`.
struct Value<'a> {
    field: &'a Field,
    /// An element can't be `null` or a list.
    element: bool,
    out: &'a mut Vec<u8>,
    all: &'a All,
}

impl Value<'_> {
    fn is_list(&self) -> bool {
        self.field.repeated && !self.element
    }

    fn wrong<E: Error>() -> E {
        E::custom("a value is of the wrong type or out of range")
    }

    fn varint<E: Error>(self, value: u64) -> Result<bool, E> {
        encode_key(self.field.number, WireType::Varint, self.out);
        encode_varint(value, self.out);
        Ok(true)
    }

    fn held(self, bytes: &[u8]) -> bool {
        encode_key(self.field.number, WireType::LengthDelimited, self.out);
        encode_varint(bytes.len() as u64, self.out);
        self.out.extend_from_slice(bytes);
        true
    }

    fn integer<E: Error>(self, value: i128) -> Result<bool, E> {
        let fits = match self.field.kind {
            _ if self.is_list() => false,
            Kind::Uint32 => u32::try_from(value).is_ok(),
            Kind::Uint64 => u64::try_from(value).is_ok(),
            Kind::Int32 | Kind::Enum(_) => i32::try_from(value).is_ok(),
            Kind::Sint64 => match i64::try_from(value) {
                // Zigzag: 0, -1, 1, -2, …
                Ok(value) => return self.varint(((value << 1) ^ (value >> 63)) as u64),
                Err(_) => false,
            },
            _ => false,
        };
        // Negative numbers take ten bytes: the two's complement of 64 bits.
        if fits { self.varint(value as u64) } else { Err(Self::wrong()) }
    }
}

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of the field's type")
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        if self.element { Err(Self::wrong()) } else { Ok(false) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<bool, E> {
        match self.field.kind {
            Kind::Bool if !self.is_list() => self.varint(value.into()),
            _ => Err(Self::wrong()),
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<bool, E> {
        self.integer(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<bool, E> {
        self.integer(value.into())
    }

    // JavaScript and Lua write large integers as 1e3.
    fn visit_f64<E: Error>(self, value: f64) -> Result<bool, E> {
        // Beyond 2^64, `as` would return the largest integer.
        let whole = value.fract() == 0.0 && value.abs() < 18_446_744_073_709_551_616.0;
        match self.field.kind {
            Kind::Enum(_) => Err(Self::wrong()),
            _ if whole => self.integer(value as i128),
            _ => Err(Self::wrong()),
        }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<bool, E> {
        if self.is_list() {
            return Err(Self::wrong());
        }
        match &self.field.kind {
            Kind::Text => Ok(self.held(text.as_bytes())),
            Kind::Bytes => bytes(text).map(|it| self.held(&it)).ok_or_else(Self::wrong),
            Kind::Uint32 | Kind::Uint64 | Kind::Sint64 | Kind::Int32 => {
                text.parse().map_err(|_| Self::wrong()).and_then(|number| self.integer(number))
            }
            Kind::Enum(known) => match known.numbers.get(text) {
                Some(number) => self.integer((*number).into()),
                None => Err(Self::wrong()),
            },
            Kind::Bool | Kind::Message(_) | Kind::Texts => Err(Self::wrong()),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        if !self.is_list() {
            return Err(Self::wrong());
        }
        let Self { field, out, all, .. } = self;
        while elements.next_element_seed(Value { field, element: true, out, all })?.is_some() {
            all.one_more()?;
        }
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<bool, A::Error> {
        let is_list = self.is_list();
        let Self { field, out, all, .. } = self;
        match field.kind {
            _ if is_list => Err(Self::wrong()),
            Kind::Texts => texts(members, field.number, out, all),
            Kind::Message(at) => {
                encode_key(field.number, WireType::LengthDelimited, out);
                let shape = &TABLES.shapes[at];
                with_length(out, |out| Message { shape, out, all }.visit_map(members))?;
                Ok(true)
            }
            _ => Err(Self::wrong()),
        }
    }
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    match PLAIN_64.decode(text) {
        Err(DecodeError::InvalidByte(_, b'-' | b'_')) => URL_64.decode(text).ok(),
        decoded => decoded.ok(),
    }
}

fn texts<'de, A: MapAccess<'de>>(
    mut members: A,
    number: u32,
    out: &mut Vec<u8>,
    all: &All,
) -> Result<bool, A::Error> {
    let mut seen = std::collections::BTreeSet::new();
    while let Some(name) = members.next_key::<String>()? {
        all.one_more()?;
        if seen.contains(&name) {
            return Err(A::Error::custom(TWICE));
        }
        let value: String = members.next_value()?;
        encode_key(number, WireType::LengthDelimited, out);
        with_length(out, |out| {
            prost::encoding::string::encode(1, &name, out);
            prost::encoding::string::encode(2, &value, out);
            Ok::<_, A::Error>(())
        })?;
        seen.insert(name);
    }
    Ok(true)
}
