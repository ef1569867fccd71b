//! Reads a field path in msgpack, as written by Flask-Session.

use super::{Input, PlaceContent, integer};

/// The header of a value. A collection's elements follow its header.
enum Head<'a> {
    Nothing,
    Text(&'a [u8]),
    Number(i128),
    /// A map with this many fields.
    Map(usize),
    /// An array with this many elements.
    Array(usize),
    Other,
}

pub(super) fn begins(value: &[u8]) -> bool {
    matches!(value.first(), Some(0x80..=0x8f | 0xde | 0xdf))
}

pub(super) fn read(mut value: &[u8], path: &[&str]) -> Option<PlaceContent> {
    for name in path {
        let mut input = Input(value);
        let Head::Map(fields) = head(&mut input)? else { return Some(PlaceContent::Nothing) };
        let mut found = None;
        for _ in 0..fields {
            let key = skip(&mut input)?;
            let field = skip(&mut input)?;
            if matches!(head(&mut Input(key))?, Head::Text(key) if key == name.as_bytes()) {
                found = Some(field);
            }
        }
        if !input.0.is_empty() {
            return None;
        }
        let Some(found) = found else { return Some(PlaceContent::Nothing) };
        value = found;
    }
    Some(match head(&mut Input(value))? {
        Head::Nothing => PlaceContent::Nothing,
        Head::Text(text) => PlaceContent::of_text(text),
        Head::Number(number) => PlaceContent::of_number(number),
        Head::Map(_) | Head::Array(_) | Head::Other => PlaceContent::NoId,
    })
}

/// Consumes one value, and returns its bytes.
fn skip<'a>(input: &mut Input<'a>) -> Option<&'a [u8]> {
    let start = *input;
    let mut left = 1_usize;
    while left > 0 {
        let elements = match head(input)? {
            Head::Map(fields) => fields.checked_mul(2)?,
            Head::Array(elements) => elements,
            _ => 0,
        };
        left = (left - 1).checked_add(elements)?;
    }
    Some(input.since(start))
}

fn head<'a>(input: &mut Input<'a>) -> Option<Head<'a>> {
    let tag = input.byte()?;
    // Neighbouring tags differ in the size of their number, which doubles from one to the next.
    let mut number = |smallest: u8, bytes: usize, is_signed| {
        integer(input.take(bytes << (tag - smallest))?.iter(), is_signed)
    };
    let mut length = |smallest, bytes| usize::try_from(number(smallest, bytes, false)?).ok();
    let (is_text, bytes) = match tag {
        0x00..=0x7f | 0xe0..=0xff => return Some(Head::Number(tag.cast_signed().into())),
        0x80..=0x8f => return Some(Head::Map(usize::from(tag - 0x80))),
        0x90..=0x9f => return Some(Head::Array(usize::from(tag - 0x90))),
        0xdc | 0xdd => return length(0xdc, 2).map(Head::Array),
        0xde | 0xdf => return length(0xde, 2).map(Head::Map),
        0xc0 | 0xc2 => return Some(Head::Nothing),
        0xc1 => return None,
        0xcc..=0xcf => return number(0xcc, 1, false).map(Head::Number),
        0xd0..=0xd3 => return number(0xd0, 1, true).map(Head::Number),
        0xa0..=0xbf => (true, usize::from(tag - 0xa0)),
        0xc4..=0xc6 => (true, length(0xc4, 1)?),
        0xd9..=0xdb => (true, length(0xd9, 1)?),
        // True, floats, and extensions with their type.
        0xc3 => (false, 0),
        0xca | 0xcb => (false, 4 << (tag - 0xca)),
        0xc7..=0xc9 => (false, length(0xc7, 1)?.checked_add(1)?),
        0xd4..=0xd8 => (false, 1 + (1 << (tag - 0xd4))),
    };
    let content = input.take(bytes)?;
    Some(if is_text { Head::Text(content) } else { Head::Other })
}
