//! Reads a field path in msgpack, as written by Flask-Session.

use super::{PathContent, RemainingInput, decode_integer};

// The tags (first bytes) of values, named as in the msgpack specification.
const POSITIVE_FIXINT: u8 = 0x00;
const POSITIVE_FIXINT_MAX: u8 = 0x7f;
const FIXMAP: u8 = 0x80;
const FIXMAP_MAX: u8 = 0x8f;
const FIXARRAY: u8 = 0x90;
const FIXARRAY_MAX: u8 = 0x9f;
const FIXSTR: u8 = 0xa0;
const FIXSTR_MAX: u8 = 0xbf;
const NIL: u8 = 0xc0;
const NEVER_USED: u8 = 0xc1;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const BIN_8: u8 = 0xc4;
const BIN_32: u8 = 0xc6;
const EXT_8: u8 = 0xc7;
const EXT_32: u8 = 0xc9;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const UINT_64: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_64: u8 = 0xd3;
const FIXEXT_1: u8 = 0xd4;
const FIXEXT_16: u8 = 0xd8;
const STR_8: u8 = 0xd9;
const STR_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;
const NEGATIVE_FIXINT: u8 = 0xe0;
const NEGATIVE_FIXINT_MAX: u8 = 0xff;

/// The header of a value. A collection's elements follow its header.
enum ValueHeader<'a> {
    /// Either value means that no user is logged in.
    NilOrFalse,
    Text(&'a [u8]),
    Number(i128),
    /// A map with this many fields.
    Map(usize),
    /// An array with this many elements.
    Array(usize),
    /// A value that can't be a user id: `true`, a float or an extension.
    Other,
}

/// Returns whether the value starts with the tag of a map: fixmap, map 16 or map 32.
pub(super) fn matches_format(value: &[u8]) -> bool {
    matches!(value.first().copied(), Some(FIXMAP..=FIXMAP_MAX | MAP_16 | MAP_32))
}

/// Returns the content of a msgpack map at `path`, or `None` if the value is malformed.
pub(super) fn read(mut value: &[u8], path: &[&str]) -> Option<PathContent> {
    for name in path {
        let mut input = RemainingInput(value);
        let ValueHeader::Map(field_count) = read_header(&mut input)? else {
            return Some(PathContent::Nothing);
        };

        let mut matching_value = None;
        for _ in 0..field_count {
            let key = skip_value(&mut input)?;
            let field = skip_value(&mut input)?;
            let key_header = read_header(&mut RemainingInput(key))?;
            if matches!(key_header, ValueHeader::Text(key) if key == name.as_bytes()) {
                matching_value = Some(field);
            }
        }

        // Bytes after the end of the map make the value malformed.
        if !input.0.is_empty() {
            return None;
        }
        let Some(matching_value) = matching_value else { return Some(PathContent::Nothing) };
        value = matching_value;
    }

    Some(match read_header(&mut RemainingInput(value))? {
        ValueHeader::NilOrFalse => PathContent::Nothing,
        ValueHeader::Text(text) => PathContent::from_text(text),
        ValueHeader::Number(number) => PathContent::from_number(number),
        ValueHeader::Map(_) | ValueHeader::Array(_) | ValueHeader::Other => PathContent::NoId,
    })
}

/// Consumes one value, and returns its bytes.
fn skip_value<'a>(input: &mut RemainingInput<'a>) -> Option<&'a [u8]> {
    let start = *input;
    let mut values_to_skip = 1_usize;
    while values_to_skip > 0 {
        let elements = match read_header(input)? {
            ValueHeader::Map(field_count) => field_count.checked_mul(2)?,
            ValueHeader::Array(elements) => elements,
            _ => 0,
        };
        values_to_skip = (values_to_skip - 1).checked_add(elements)?;
    }
    Some(input.consumed_since(start))
}

fn read_header<'a>(input: &mut RemainingInput<'a>) -> Option<ValueHeader<'a>> {
    let tag = input.read_byte()?;
    // The size variants of a msgpack type, such as uint 8 to uint 64, have consecutive tags.
    // `smallest` is the tag of the narrowest variant, whose integer is `bytes` bytes wide. Each
    // following tag doubles the width.
    let mut read_number = |smallest: u8, bytes: usize, is_signed| {
        decode_integer(input.take(bytes << (tag - smallest))?.iter(), is_signed)
    };
    let mut read_length =
        |smallest, bytes| usize::try_from(read_number(smallest, bytes, false)?).ok();

    let (is_text, content_len) = match tag {
        // Integers, maps and arrays whose value or length is part of the tag.
        POSITIVE_FIXINT..=POSITIVE_FIXINT_MAX | NEGATIVE_FIXINT..=NEGATIVE_FIXINT_MAX => {
            return Some(ValueHeader::Number(tag.cast_signed().into()));
        }
        FIXMAP..=FIXMAP_MAX => return Some(ValueHeader::Map(usize::from(tag - FIXMAP))),
        FIXARRAY..=FIXARRAY_MAX => return Some(ValueHeader::Array(usize::from(tag - FIXARRAY))),
        // Arrays and maps with a separate length.
        ARRAY_16 | ARRAY_32 => return read_length(ARRAY_16, 2).map(ValueHeader::Array),
        MAP_16 | MAP_32 => return read_length(MAP_16, 2).map(ValueHeader::Map),
        NIL | FALSE => return Some(ValueHeader::NilOrFalse),
        NEVER_USED => return None,
        // Unsigned and signed integers.
        UINT_8..=UINT_64 => return read_number(UINT_8, 1, false).map(ValueHeader::Number),
        INT_8..=INT_64 => return read_number(INT_8, 1, true).map(ValueHeader::Number),
        // Strings and binary data.
        FIXSTR..=FIXSTR_MAX => (true, usize::from(tag - FIXSTR)),
        BIN_8..=BIN_32 => (true, read_length(BIN_8, 1)?),
        STR_8..=STR_32 => (true, read_length(STR_8, 1)?),
        // Values that can't be a user id: true, floats, and extensions (which add one type byte).
        TRUE => (false, 0),
        FLOAT_32 | FLOAT_64 => (false, 4 << (tag - FLOAT_32)),
        EXT_8..=EXT_32 => (false, read_length(EXT_8, 1)?.checked_add(1)?),
        FIXEXT_1..=FIXEXT_16 => (false, 1 + (1 << (tag - FIXEXT_1))),
    };

    let content = input.take(content_len)?;
    Some(if is_text { ValueHeader::Text(content) } else { ValueHeader::Other })
}
