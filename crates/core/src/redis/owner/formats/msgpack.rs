//! Reads a field path in msgpack, as written by Flask-Session.

use super::{PathContent, RemainingInput, decode_integer};

/// The header of a value. A collection's elements follow its header.
enum ValueHeader<'a> {
    Nothing,
    Text(&'a [u8]),
    Number(i128),
    /// A map with this many fields.
    Map(usize),
    /// An array with this many elements.
    Array(usize),
    Other,
}

/// Returns whether the value starts with the tag of a map: fixmap, map 16 or map 32.
pub(super) fn matches_format(value: &[u8]) -> bool {
    matches!(value.first(), Some(0x80..=0x8f | 0xde | 0xdf))
}

/// Returns the content of a msgpack map at `path`, or `None` if the value is malformed.
pub(super) fn read(mut value: &[u8], path: &[&str]) -> Option<PathContent> {
    for name in path {
        let mut input = RemainingInput(value);
        let ValueHeader::Map(fields) = read_header(&mut input)? else {
            return Some(PathContent::Nothing);
        };

        let mut matching_value = None;
        for _ in 0..fields {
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
        ValueHeader::Nothing => PathContent::Nothing,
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
            ValueHeader::Map(fields) => fields.checked_mul(2)?,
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

    let (is_text, bytes) = match tag {
        // Integers, maps and arrays whose value or length is part of the tag.
        0x00..=0x7f | 0xe0..=0xff => return Some(ValueHeader::Number(tag.cast_signed().into())),
        0x80..=0x8f => return Some(ValueHeader::Map(usize::from(tag - 0x80))),
        0x90..=0x9f => return Some(ValueHeader::Array(usize::from(tag - 0x90))),
        // Arrays and maps with a separate length.
        0xdc | 0xdd => return read_length(0xdc, 2).map(ValueHeader::Array),
        0xde | 0xdf => return read_length(0xde, 2).map(ValueHeader::Map),
        // Nil and false, and a tag that the format never uses.
        0xc0 | 0xc2 => return Some(ValueHeader::Nothing),
        0xc1 => return None,
        // Unsigned and signed integers.
        0xcc..=0xcf => return read_number(0xcc, 1, false).map(ValueHeader::Number),
        0xd0..=0xd3 => return read_number(0xd0, 1, true).map(ValueHeader::Number),
        // Strings and binary data.
        0xa0..=0xbf => (true, usize::from(tag - 0xa0)),
        0xc4..=0xc6 => (true, read_length(0xc4, 1)?),
        0xd9..=0xdb => (true, read_length(0xd9, 1)?),
        // Values that can't be a user id: true, floats, and extensions (which add one type byte).
        0xc3 => (false, 0),
        0xca | 0xcb => (false, 4 << (tag - 0xca)),
        0xc7..=0xc9 => (false, read_length(0xc7, 1)?.checked_add(1)?),
        0xd4..=0xd8 => (false, 1 + (1 << (tag - 0xd4))),
    };

    let content = input.take(bytes)?;
    Some(if is_text { ValueHeader::Text(content) } else { ValueHeader::Other })
}
