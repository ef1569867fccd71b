//! The Lua `struct` library, which packs numbers and strings into bytes. On every platform, it uses
//! the type sizes and default byte order of Redis on x86-64.

use mlua::{IntoLuaMulti as _, MultiValue, Value};

use super::arguments::{Arguments, LibraryFunction};
use super::errors::{bad_argument, caller_error};
use super::values::VALUE_STEPS;

pub(super) const FUNCTIONS: &[(&str, LibraryFunction)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];
const INTEGER_BYTES_MAX: usize = 32;

/// A format string parser, with the current byte order and alignment.
///
/// In a format, `b`, `h`, `l` and `i<n>` are signed integers. Their capitals and `T` are unsigned.
/// `f` and `d` are floats, `s` is a zero-terminated string, `c<n>` is a string of `n` bytes, and
/// `x` is a padding byte. `<` and `>` set the byte order, and `!<n>` the maximum alignment.
struct FormatParser<'a> {
    remaining_format: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

/// One item of a format string, such as `i4`.
struct FormatItem {
    letter: u8,
    /// The item's size, or 0 if it depends on the value.
    bytes: usize,
    /// Alignment bytes before the item.
    padding: usize,
}

impl<'a> FormatParser<'a> {
    fn new(format: &'a [u8], call: &Arguments<'_>) -> mlua::Result<Self> {
        call.budget.spend(format.len() * VALUE_STEPS)?;
        Ok(Self { remaining_format: format, is_big_endian: false, alignment: 1 })
    }

    /// Parses the optional number after a format letter. Returns `None` if it is too large.
    fn number_or(&mut self, default: usize) -> Option<usize> {
        let count = self.remaining_format.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = str::from_utf8(self.remaining_format.split_off(..count)?).ok()?;
        if count == 0 {
            Some(default)
        } else {
            digits.parse::<i32>().ok().map(|value| value as usize)
        }
    }

    /// Parses the next item, aligned for the data offset `offset`.
    fn next(&mut self, offset: usize, call: &Arguments<'_>) -> mlua::Result<Option<FormatItem>> {
        while let Some(&letter) = self.remaining_format.split_off_first() {
            let message = || format!("invalid format option '{}'", letter.escape_ascii());
            let invalid_option = || bad_argument(call.lua, 1, &message());
            let bytes = match letter {
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big_endian = letter == b'>';
                    continue;
                }
                b'!' => {
                    let alignment = self.number_or(8).filter(|value| value.is_power_of_two());
                    self.alignment = alignment.ok_or_else(invalid_option)?;
                    continue;
                }
                b's' => Some(0),
                b'b' | b'B' | b'x' => Some(1),
                b'h' | b'H' => Some(2),
                b'f' => Some(4),
                b'l' | b'L' | b'T' | b'd' => Some(8),
                b'i' | b'I' => {
                    self.number_or(4).filter(|value| (1..=INTEGER_BYTES_MAX).contains(value))
                }
                b'c' => self.number_or(1),
                _ => None,
            };

            let bytes = bytes.ok_or_else(invalid_option)?;
            let item_alignment = if letter == b'c' { 1 } else { bytes.clamp(1, self.alignment) };
            // For an alignment that is a power of two, this is the distance to its next multiple.
            let padding = (item_alignment - (offset & (item_alignment - 1))) & (item_alignment - 1);
            return Ok(Some(FormatItem { letter, bytes, padding }));
        }
        Ok(None)
    }

    /// Converts between the format's current byte order and little-endian.
    fn convert_byte_order(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(call: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let format = call.next_string()?.as_bytes().to_vec();
    let mut packed_bytes = Vec::new();
    let mut parser = FormatParser::new(&format, call)?;

    while let Some(FormatItem { letter, bytes, padding }) = parser.next(packed_bytes.len(), call)? {
        call.budget.append(&mut packed_bytes, &[0; INTEGER_BYTES_MAX][..padding])?;
        let item_bytes = match letter {
            b'x' => vec![0],
            b's' => [&call.next_string()?.as_bytes()[..], &[0]].concat(),
            b'c' if bytes == 0 => call.next_string()?.as_bytes().to_vec(),
            b'c' => {
                let truncated_string =
                    call.next_string()?.as_bytes().get(..bytes).map(<[u8]>::to_vec);
                truncated_string.ok_or_else(|| call.argument_error("string too short"))?
            }
            _ => {
                let bits = match (letter, call.next_number()?) {
                    (b'f', number) => (number as f32).to_bits().into(),
                    (b'd', number) => number.to_bits(),
                    (_, number) => number as i128 as u64,
                };
                let little_endian = bits.to_le_bytes().into_iter().chain(std::iter::repeat(0));
                parser.convert_byte_order(little_endian.take(bytes).collect())
            }
        };
        call.budget.append(&mut packed_bytes, &item_bytes)?;
    }

    call.new_text(&packed_bytes)?.into_lua_multi(call.lua)
}

fn unpack(call: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let format = call.next_string()?;
    let data = call.next_string()?;
    let mut offset = call.next_count(1)? - 1;
    let format = format.as_bytes();
    let data = data.as_bytes();

    let mut results = MultiValue::new();
    let mut parser = FormatParser::new(&format, call)?;
    let too_short = || bad_argument(call.lua, 2, "data string too short");

    while let Some(FormatItem { letter, bytes, padding }) = parser.next(offset, call)? {
        let remaining_data = data.get(offset.saturating_add(padding)..).ok_or_else(too_short)?;
        let bytes = match (letter, bytes) {
            // Without a terminating zero, `usize::MAX` causes the "too short" error below.
            (b's', _) => memchr::memchr(0, remaining_data).map_or(usize::MAX, |end| end + 1),
            // `c0` takes its length from the previously unpacked value.
            (b'c', 0) => match call.lua.coerce_number(results.pop_back().unwrap_or_default())? {
                Some(size @ 0.0..) => size as usize,
                _ => return Err(caller_error(call.lua, "format 'c0' needs a previous size")),
            },
            _ => bytes,
        };
        let item_bytes = remaining_data.get(..bytes).ok_or_else(too_short)?;
        offset += padding + bytes;

        let value = match letter {
            b'x' => continue,
            b's' => call.new_text(&item_bytes[..bytes - 1])?,
            b'c' => call.new_text(item_bytes)?,
            _ => Value::Number(decode_number(
                letter,
                &parser.convert_byte_order(item_bytes.to_vec()),
            )),
        };
        call.add_result(&mut results, value)?;
    }

    // The last result is the position of the first unread byte, counted from 1.
    results.push_back(Value::Number(offset as f64 + 1.0));
    Ok(results)
}

fn decode_number(letter: u8, little_endian: &[u8]) -> f64 {
    let bits = little_endian.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    let unused_bits = 64 - 8 * little_endian.len().min(8);
    match letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        // Lowercase letters are signed integers: shift left and back to extend the sign.
        b'a'..=b'z' => (bits.cast_signed() << unused_bits >> unused_bits) as f64,
        _ => bits as f64,
    }
}

fn size(call: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let format = call.next_string()?.as_bytes().to_vec();
    let mut size = 0;
    let mut parser = FormatParser::new(&format, call)?;
    while let Some(item) = parser.next(size, call)? {
        if item.bytes == 0 {
            return Err(call.argument_error("the options 's' and 'c0' have no fixed size"));
        }
        size += item.padding + item.bytes;
    }
    size.into_lua_multi(call.lua)
}
