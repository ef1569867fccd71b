//! `cjson`, the library with which scripts read and write JSON.

use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};

use super::budget::ScriptBudget;
use super::values::VALUE_STEPS;

/// Maximum nesting of arrays and objects.
const DEPTH_MAX: usize = 128;
/// An array longer than this is refused if more than half of its elements are missing.
const SPARSE_ARRAY_THRESHOLD: usize = 10;

pub(super) fn create_library(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    let encode_budget = Rc::clone(budget);
    let decode_budget = Rc::clone(budget);

    let encode = move |lua: &Lua, value: Value| {
        let mut writer = JsonEncoder { json: Vec::new(), budget: &encode_budget };
        writer.write_value(&value, 0)?;
        lua.create_string(writer.json)
    };
    cjson.set("encode", lua.create_function(encode)?)?;

    let decode = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        decode_budget.charge_copy(text.len())?;
        let mut reader = JsonDecoder { lua, budget: &decode_budget, text: &text, offset: 0 };
        let value = reader.parse_value(0)?;
        if reader.rest().is_empty() { Ok(value) } else { Err(reader.syntax_error("the end")) }
    };
    cjson.set("decode", lua.create_function(decode)?)?;

    cjson.set("null", Value::NULL)?;
    Ok(cjson)
}

/// Parses JSON directly into Lua values, so that they count towards Lua's memory limit. Strings may
/// contain any bytes, as in Redis, which rules out `serde_json`.
struct JsonDecoder<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
    text: &'a [u8],
    offset: usize,
}

impl<'a> JsonDecoder<'a> {
    fn syntax_error(&self, description: &str) -> mlua::Error {
        mlua::Error::runtime(format!(
            "invalid JSON: expected {description} at character {}",
            self.offset + 1
        ))
    }

    /// Skips whitespace, and returns the remaining input.
    fn rest(&mut self) -> &'a [u8] {
        let rest = self.text[self.offset..].trim_ascii_start();
        self.offset = self.text.len() - rest.len();
        rest
    }

    /// Consumes `token` if it comes next, and returns whether it did.
    fn try_consume(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        self.offset += if is_next { token.len() } else { 0 };
        is_next
    }

    fn expect(&mut self, token: &str) -> mlua::Result<()> {
        if self.try_consume(token) { Ok(()) } else { Err(self.syntax_error(token)) }
    }

    fn parse_value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.budget.spend(VALUE_STEPS)?;
        let rest = self.rest();
        match rest.first() {
            Some(b'"') => return self.parse_string(),
            Some(b'[' | b'{') if depth >= DEPTH_MAX => {
                return Err(self.syntax_error("fewer levels"));
            }
            Some(b'[') => return self.parse_table(["[", "]"], depth + 1),
            Some(b'{') => return self.parse_table(["{", "}"], depth + 1),
            _ => {}
        }

        let is_in_word = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let token = &rest[..rest.iter().take_while(is_in_word).count()];
        let value = match str::from_utf8(token).unwrap_or_default() {
            "null" => Value::NULL,
            token @ ("true" | "false") => Value::Boolean(token == "true"),
            number => Value::Number(number.parse().map_err(|_| self.syntax_error("a value"))?),
        };
        self.offset += token.len();
        Ok(value)
    }

    fn parse_table(&mut self, [open, close]: [&str; 2], depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut count = 0;
        self.expect(open)?;

        while !self.try_consume(close) {
            if count > 0 {
                self.expect(",")?;
            }
            count += 1;
            let key = if open == "{" {
                let name = self.parse_string()?;
                self.expect(":")?;
                name
            } else {
                Value::Integer(count)
            };
            table.raw_set(key, self.parse_value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn parse_string(&mut self) -> mlua::Result<Value> {
        self.expect("\"")?;
        let mut text = Vec::new();
        while let Some(plain_len) = memchr::memchr2(b'"', b'\\', &self.text[self.offset..]) {
            self.budget.spend(1)?;
            text.extend_from_slice(&self.text[self.offset..][..plain_len]);
            self.offset += plain_len + 1;
            if self.text[self.offset - 1] == b'"' {
                return self.lua.create_string(text).map(Value::String);
            }

            let (character, escape_len) = unescape(&self.text[self.offset - 1..])
                .ok_or_else(|| self.syntax_error("an escape"))?;
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.offset += escape_len - 1;
        }
        Err(self.syntax_error("the end of a text"))
    }
}

/// Decodes an escape sequence. Returns the character and the sequence's length.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    let character = match *text.get(1)? {
        literal @ (b'"' | b'\\' | b'/') => char::from(literal),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => return unescape_unicode(text),
    };
    Some((character, 2))
}

/// Decodes a Unicode escape. Returns the character and the sequence's length.
fn unescape_unicode(text: &[u8]) -> Option<(char, usize)> {
    // A `\uXXXX` escape has six bytes and holds one UTF-16 unit. A surrogate pair needs two.
    let utf16_units = text.chunks_exact(6).map_while(|escape| {
        let mut digits =
            escape.strip_prefix(b"\\u")?.iter().map(|byte| char::from(*byte).to_digit(16));
        digits.try_fold(0, |unit, digit| Some(unit << 4 | digit? as u16))
    });
    char::decode_utf16(utf16_units).next()?.ok().map(|letter| (letter, 6 * letter.len_utf16()))
}

/// Encodes Lua values as JSON. It charges the budget while writing, because a small table that
/// references another table many times can produce a huge output.
struct JsonEncoder<'a> {
    json: Vec<u8>,
    budget: &'a ScriptBudget,
}

impl JsonEncoder<'_> {
    fn put(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.budget.append(&mut self.json, bytes)
    }

    fn write_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.budget.spend(VALUE_STEPS)?;
        match value {
            Value::Nil => self.put(b"null"),
            value if value.is_null() => self.put(b"null"),
            Value::Boolean(flag) => self.put(flag.to_string().as_bytes()),
            Value::Integer(number) => self.put(number.to_string().as_bytes()),
            Value::Number(number) => self.write_number(*number),
            Value::String(text) => self.write_string(&text.as_bytes()),
            Value::Table(table) if depth < DEPTH_MAX => match self.array_length(table)? {
                Some(length) => self.write_array(table, length, depth),
                None => self.write_object(table, depth),
            },
            Value::Table(_) => Err(mlua::Error::runtime("Cannot serialise: too many levels")),
            other => {
                let message = format!("Cannot serialise {}: type not supported", other.type_name());
                Err(mlua::Error::runtime(message))
            }
        }
    }

    fn write_number(&mut self, number: f64) -> mlua::Result<()> {
        if !number.is_finite() {
            return Err(mlua::Error::runtime("Cannot serialise number: must not be NaN or Inf"));
        }
        // Round to 14 significant digits, as Redis' cjson does, so that 0.1 + 0.2 is written as
        // 0.3.
        let rounded = format!("{number:.13e}").parse().unwrap_or(number);
        self.put(jeton_core::reply::format_float(rounded).as_bytes())
    }

    fn write_string(&mut self, mut rest: &[u8]) -> mlua::Result<()> {
        self.put(b"\"")?;
        let is_escaped = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..0x20 | 0x7f);

        while let Some(offset) = rest.iter().position(is_escaped) {
            self.budget.spend(1)?;
            self.put(&rest[..offset])?;
            match rest[offset] {
                byte @ (b'"' | b'\\' | b'/') => self.put(&[b'\\', byte]),
                0x08 => self.put(b"\\b"),
                0x0c => self.put(b"\\f"),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                byte => self.put(format!("\\u{byte:04x}").as_bytes()),
            }?;
            rest = &rest[offset + 1..];
        }

        self.put(rest)?;
        self.put(b"\"")
    }

    /// Returns the array length if all keys are positive integers. An empty table counts as an
    /// object.
    fn array_length(&self, table: &Table) -> mlua::Result<Option<usize>> {
        let mut length = 0;
        let mut count = 0;
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(VALUE_STEPS)?;
            let index = match pair?.0 {
                Value::Integer(key) if key > 0 => key as usize,
                Value::Number(key) if key.fract() == 0.0 && key >= 1.0 => key as usize,
                _ => return Ok(None),
            };
            length = length.max(index);
            count += 1;
        }

        if length > SPARSE_ARRAY_THRESHOLD && length > count * 2 {
            return Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array"));
        }
        Ok((count > 0).then_some(length))
    }

    /// `length` must be at least 1, because the opening bracket is written with the first element.
    fn write_array(&mut self, table: &Table, length: usize, depth: usize) -> mlua::Result<()> {
        for index in 1..=length {
            self.put(if index == 1 { b"[" } else { b"," })?;
            self.write_value(&table.raw_get(index)?, depth + 1)?;
        }
        self.put(b"]")
    }

    fn write_object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.put(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.put(b",")?;
            }
            match key {
                Value::String(text) => self.write_string(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.put(b"\"")?;
                    self.write_value(&key, depth + 1)?;
                    self.put(b"\"")?;
                }
                _ => {
                    let message = "Cannot serialise table: table key must be a number or string";
                    return Err(mlua::Error::runtime(message));
                }
            }
            self.put(b":")?;
            self.write_value(&value, depth + 1)?;
        }
        self.put(b"}")
    }
}
