//! `cmsgpack`, the library with which scripts read and write MessagePack.

use mlua::{IntoLuaMulti as _, LuaString, MultiValue, Table, Value};

use super::arguments::{Arguments, LibraryFunction};
use super::budget::ScriptBudget;
use super::errors::caller_error;
use super::values::VALUE_STEPS;

pub(super) const FUNCTIONS: &[(&str, LibraryFunction)] = &[
    ("pack", pack),
    ("unpack", unpack),
    ("unpack_one", unpack_one),
    ("unpack_limit", unpack_limit),
];
/// Maximum nesting of tables when packing. As in Redis, deeper tables are written as nil.
const WRITTEN_DEPTH_MAX: usize = 16;
const READ_DEPTH_MAX: usize = 64;

// The type markers of the MessagePack specification. Each value begins with one. A `FIX` marker
// holds a length in its low bits.
const FIXMAP: u8 = 0x80;
const FIXMAP_LAST: u8 = 0x8f;
const FIXARRAY: u8 = 0x90;
const FIXARRAY_LAST: u8 = 0x9f;
const FIXSTR: u8 = 0xa0;
const FIXSTR_LAST: u8 = 0xbf;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const UINT_64: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_64: u8 = 0xd3;
const STR_8: u8 = 0xd9;
const STR_16: u8 = 0xda;
const STR_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;

fn pack(arguments: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    if arguments.remaining_count() == 0 {
        return Err(arguments.argument_error("MessagePack pack needs input."));
    }

    let mut packer = MessagePackEncoder { bytes: Vec::new(), budget: arguments.budget };
    while arguments.remaining_count() > 0 {
        packer.write_value(&arguments.next_value()?, 0)?;
    }
    arguments.new_text(&packer.bytes)?.into_lua_multi(arguments.lua)
}

/// Encodes Lua values as MessagePack. It charges the budget while writing, because a small table
/// that references another table many times can produce a huge output.
struct MessagePackEncoder<'a> {
    bytes: Vec<u8>,
    budget: &'a ScriptBudget,
}

impl MessagePackEncoder<'_> {
    /// Writes a type marker, followed by the lowest `bytes` bytes of `number` in big-endian order.
    fn put(&mut self, marker: u8, number: u64, bytes: usize) -> mlua::Result<()> {
        self.budget.append(&mut self.bytes, &[marker])?;
        self.budget.append(&mut self.bytes, &number.to_be_bytes()[8 - bytes..])
    }

    /// Writes a type marker that no number follows.
    fn put_marker(&mut self, marker: u8) -> mlua::Result<()> {
        self.put(marker, 0, 0)
    }

    /// Writes the header of a string, array or map. A length below `fix_limit` is stored in the low
    /// bits of the marker `fix_marker`. A larger length follows the marker `marker_16` as 16 bits,
    /// or `marker_16 + 1` as 32 bits.
    fn write_length(
        &mut self,
        len: usize,
        (fix_marker, fix_limit): (u8, usize),
        marker_16: u8,
    ) -> mlua::Result<()> {
        match len {
            _ if len < fix_limit => self.put_marker(fix_marker | len as u8),
            ..=0xffff => self.put(marker_16, len as u64, 2),
            _ => self.put(marker_16 + 1, len as u64, 4),
        }
    }

    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.budget.spend(VALUE_STEPS)?;
        match value {
            Value::Boolean(flag) => self.put_marker(if *flag { TRUE } else { FALSE }),
            Value::Integer(number) => self.write_number(*number as f64),
            Value::Number(number) => self.write_number(*number),
            Value::String(text) => {
                match text.as_bytes().len() {
                    len @ 32..=0xff => self.put(STR_8, len as u64, 1)?,
                    len => self.write_length(len, (FIXSTR, 32), STR_16)?,
                }
                self.budget.append(&mut self.bytes, &text.as_bytes())
            }
            Value::Table(table) if depth < WRITTEN_DEPTH_MAX => self.write_table(table, depth + 1),
            _ => self.put_marker(NIL),
        }
    }

    fn write_number(&mut self, number: f64) -> mlua::Result<()> {
        let integer = if number.fract() == 0.0 { i64::try_from(number as i128).ok() } else { None };
        // Choose the shortest encoding. A small integer is its own marker.
        let (marker, integer, bits) = match integer {
            Some(integer @ -32..=127) => return self.put_marker(integer as u8),
            Some(integer @ 0..) => (UINT_8, integer, 64 - integer.leading_zeros()),
            // A negative number needs one of its leading ones as the sign bit.
            Some(integer) => (INT_8, integer, 65 - integer.leading_ones()),
            None if f64::from(number as f32) == number => {
                return self.put(FLOAT_32, (number as f32).to_bits().into(), 4);
            }
            None => return self.put(FLOAT_64, number.to_bits(), 8),
        };

        // The markers for integers of 1, 2, 4 and 8 bytes are consecutive.
        let bytes = bits.div_ceil(8).next_power_of_two();
        self.put(marker + bytes.ilog2() as u8, integer.cast_unsigned(), bytes as usize)
    }

    /// Writes a table: as an array if its keys are `1..=n`, or else as a map.
    fn write_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let mut count = 0;
        let mut highest_index = 0;
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(VALUE_STEPS)?;
            let index = pair?.0.as_usize().filter(|index| *index > 0);
            count += 1;
            // A key that is not a positive integer counts as `usize::MAX`, which rules out an
            // array.
            highest_index = highest_index.max(index.unwrap_or(usize::MAX));
        }

        if count == highest_index {
            self.write_length(count, (FIXARRAY, 16), ARRAY_16)?;
            for index in 1..=count {
                self.write_value(&table.raw_get(index)?, depth)?;
            }
        } else {
            self.write_length(count, (FIXMAP, 16), MAP_16)?;
            for pair in table.pairs::<Value, Value>() {
                let (key, value) = pair?;
                self.write_value(&key, depth)?;
                self.write_value(&value, depth)?;
            }
        }
        Ok(())
    }
}

/// `cmsgpack.unpack(data)`: decodes all values.
fn unpack(arguments: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let data = arguments.next_string()?;
    unpack_values(arguments, &data, 0, 0)
}

/// `cmsgpack.unpack_one(data, offset)`: decodes one value.
fn unpack_one(arguments: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let data = arguments.next_string()?;
    let offset = arguments.next_count(0)?;
    unpack_values(arguments, &data, 1, offset)
}

/// `cmsgpack.unpack_limit(data, count, offset)`: decodes up to `count` values.
fn unpack_limit(arguments: &mut Arguments<'_>) -> mlua::Result<MultiValue> {
    let data = arguments.next_string()?;
    let count = arguments.next_count(0)?;
    let offset = arguments.next_count(0)?;
    unpack_values(arguments, &data, count, offset)
}

/// Decodes up to `count` values from the byte `offset` on. If both are 0, decodes all values.
fn unpack_values(
    arguments: &Arguments<'_>,
    data: &LuaString,
    count: usize,
    offset: usize,
) -> mlua::Result<MultiValue> {
    let data = data.as_bytes();
    let unpacks_all_values = (count, offset) == (0, 0);
    let unread_bytes = data
        .get(offset..)
        .ok_or_else(|| arguments.argument_error("the offset is beyond the input"))?;

    let mut unpacker = MessagePackDecoder { unread_bytes, arguments };
    let mut results = MultiValue::new();
    while !unpacker.unread_bytes.is_empty() && (unpacks_all_values || results.len() < count) {
        arguments.add_result(&mut results, unpacker.read_value(0)?)?;
    }

    // A partial unpack first returns the offset of the next value, or -1 at the end.
    match unpacker.unread_bytes.len() {
        _ if unpacks_all_values => {}
        0 => results.push_front(Value::Integer(-1)),
        left => results.push_front(Value::Number((data.len() - left) as f64)),
    }
    Ok(results)
}

struct MessagePackDecoder<'a> {
    unread_bytes: &'a [u8],
    arguments: &'a Arguments<'a>,
}

impl<'a> MessagePackDecoder<'a> {
    fn take(&mut self, bytes: u64) -> mlua::Result<&'a [u8]> {
        let taken_bytes = self.unread_bytes.split_off(..bytes as usize);
        taken_bytes.ok_or_else(|| caller_error(self.arguments.lua, "Missing bytes in input."))
    }

    fn read_uint(&mut self, bytes: u64) -> mlua::Result<u64> {
        Ok(self.take(bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn read_value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.arguments.budget.spend(VALUE_STEPS)?;
        let marker = self.take(1)?[0];

        // Read the number that belongs to the marker: a length, or the bits of a numeric value.
        // Within one type, each marker's number is twice as wide as that of the previous marker.
        let number = match marker {
            FIXMAP..=FIXMAP_LAST => u64::from(marker - FIXMAP),
            FIXARRAY..=FIXARRAY_LAST => u64::from(marker - FIXARRAY),
            FIXSTR..=FIXSTR_LAST => u64::from(marker - FIXSTR),
            UINT_8..=UINT_64 => self.read_uint(1 << (marker - UINT_8))?,
            INT_8..=INT_64 => self.read_uint(1 << (marker - INT_8))?,
            STR_8 => self.read_uint(1)?,
            STR_16 | ARRAY_16 | MAP_16 => self.read_uint(2)?,
            STR_32 | ARRAY_32 | MAP_32 | FLOAT_32 => self.read_uint(4)?,
            FLOAT_64 => self.read_uint(8)?,
            _ => 0,
        };

        Ok(match marker {
            // An integer from -32 to 127 is its own marker.
            ..=0x7f | 0xe0.. => Value::Number((marker as i8).into()),
            NIL => Value::Nil,
            FALSE | TRUE => Value::Boolean(marker == TRUE),
            FLOAT_32 => Value::Number(f32::from_bits(number as u32).into()),
            FLOAT_64 => Value::Number(f64::from_bits(number)),
            UINT_8..=UINT_64 => Value::Number(number as f64),
            INT_8..=INT_64 => {
                // Shift left and back to extend the sign.
                let unused_bits = 64 - (8 << (marker - INT_8));
                Value::Number((number.cast_signed() << unused_bits >> unused_bits) as f64)
            }
            FIXSTR..=FIXSTR_LAST | STR_8..=STR_32 => self.arguments.new_text(self.take(number)?)?,
            // A map or an array with `number` elements.
            FIXMAP..=FIXARRAY_LAST | ARRAY_16..=MAP_32 if depth < READ_DEPTH_MAX => {
                let table = self.arguments.lua.create_table()?;
                let is_map = matches!(marker, FIXMAP..=FIXMAP_LAST | MAP_16 | MAP_32);
                for index in 1..=number {
                    let key = if is_map {
                        self.read_value(depth + 1)?
                    } else {
                        Value::Number(index as f64)
                    };
                    table.raw_set(key, self.read_value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            _ => return Err(caller_error(self.arguments.lua, "Bad data format in input.")),
        })
    }
}
