//! `cjson`, the library with which scripts read and write JSON.

use std::fmt;
use std::rc::Rc;

use mlua::{Lua, LuaString, Table, Value};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::budget::ScriptBudget;
use super::errors::is_lack_of_memory;
use super::values::VALUE_STEPS;

/// Nested arrays and objects.
const DEPTH_MAX: usize = 64;
/// An array with more elements must not be mostly empty.
const SPARSE_FROM: usize = 10;

pub(super) fn library(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    let [writing, reading] = [(); 2].map(|()| Rc::clone(budget));
    let encode = move |lua: &Lua, value: Value| {
        let mut writer = Writer { json: Vec::new(), budget: &writing };
        writer.value(&value, 0)?;
        lua.create_string(writer.json)
    };
    cjson.set("encode", lua.create_function(encode)?)?;
    let decode = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        reading.copy(text.len())?;
        let mut json = serde_json::Deserializer::from_slice(&text);
        let value = Reader { lua, budget: &reading }.deserialize(&mut json);
        let value = value.and_then(|value| json.end().map(|()| value));
        value.map_err(|error| mlua::Error::runtime(format!("invalid JSON: {error}")))
    };
    cjson.set("decode", lua.create_function(decode)?)?;
    cjson.set("null", Value::NULL)?;
    Ok(cjson)
}

/// Makes values of Lua while JSON is parsed, so that they count as its memory from the start.
#[derive(Clone, Copy)]
struct Reader<'a> {
    lua: &'a Lua,
    budget: &'a ScriptBudget,
}

impl Reader<'_> {
    fn pass<T, E: de::Error>(self, result: mlua::Result<T>) -> Result<T, E> {
        result.map_err(|error| match is_lack_of_memory(&error) {
            true => E::custom(self.budget.exceed_memory()),
            false => E::custom(error),
        })
    }
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, json: D) -> Result<Value, D::Error> {
        self.pass::<_, D::Error>(self.budget.spend(VALUE_STEPS))?;
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, yes: bool) -> Result<Value, E> {
        Ok(Value::Boolean(yes))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        self.pass(self.lua.create_string(text).map(Value::String))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Value, A::Error> {
        let (table, mut count) = (self.pass::<_, A::Error>(self.lua.create_table())?, 0_usize);
        while let Some(value) = values.next_element_seed(self)? {
            count += 1;
            self.pass::<_, A::Error>(table.raw_set(count, value))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let table = self.pass::<_, A::Error>(self.lua.create_table())?;
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            self.pass::<_, A::Error>(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}

/// Charges as it writes: a table can contain another one many times.
struct Writer<'a> {
    json: Vec<u8>,
    budget: &'a ScriptBudget,
}

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        self.budget.append(&mut self.json, bytes)
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.budget.spend(VALUE_STEPS)?;
        match value {
            Value::Nil => self.put(b"null"),
            value if value.is_null() => self.put(b"null"),
            Value::Boolean(yes) => self.put(yes.to_string().as_bytes()),
            Value::Integer(number) => self.put(number.to_string().as_bytes()),
            Value::Number(number) => self.number(*number),
            Value::String(text) => self.text(&text.as_bytes()),
            Value::Table(table) if depth < DEPTH_MAX => match self.length(table)? {
                Some(length) => self.array(table, length, depth),
                None => self.object(table, depth),
            },
            Value::Table(_) => Err(mlua::Error::runtime("Cannot serialise: too many levels")),
            other => {
                let words = format!("Cannot serialise {}: type not supported", other.type_name());
                Err(mlua::Error::runtime(words))
            }
        }
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        if !number.is_finite() {
            return Err(mlua::Error::runtime("Cannot serialise number: must not be NaN or Inf"));
        }
        // At most 14 digits, like the original, so that 0.1 + 0.2 is 0.3.
        let rounded = format!("{number:.13e}").parse().unwrap_or(number);
        self.put(jeton_core::reply::float_text(rounded).as_bytes())
    }

    fn text(&mut self, mut rest: &[u8]) -> mlua::Result<()> {
        self.put(b"\"")?;
        let is_escaped = |byte: &u8| matches!(byte, b'"' | b'\\' | b'/' | 0..0x20 | 0x7f);
        while let Some(at) = rest.iter().position(is_escaped) {
            self.budget.spend(1)?;
            self.put(&rest[..at])?;
            match rest[at] {
                byte @ (b'"' | b'\\' | b'/') => self.put(&[b'\\', byte]),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                byte => self.put(format!("\\u{byte:04x}").as_bytes()),
            }?;
            rest = &rest[at + 1..];
        }
        self.put(rest)?;
        self.put(b"\"")
    }

    /// A table with only positive numbers as keys is an array; an empty one is an object.
    fn length(&self, table: &Table) -> mlua::Result<Option<usize>> {
        let (mut length, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(VALUE_STEPS)?;
            let index = match pair?.0 {
                Value::Integer(at) if at > 0 => at as usize,
                Value::Number(at) if at.fract() == 0.0 && at >= 1.0 => at as usize,
                _ => return Ok(None),
            };
            (length, count) = (length.max(index), count + 1);
        }
        if length > SPARSE_FROM && length > count * 2 {
            return Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array"));
        }
        Ok((count > 0).then_some(length))
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> mlua::Result<()> {
        for at in 1..=length {
            self.put(if at == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(at)?, depth + 1)?;
        }
        self.put(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.put(b"{")?;
        for (at, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if at > 0 {
                self.put(b",")?;
            }
            match key {
                Value::String(text) => self.text(&text.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.put(b"\"")?;
                    self.value(&key, depth + 1)?;
                    self.put(b"\"")?;
                }
                _ => {
                    let words = "Cannot serialise table: table key must be a number or string";
                    return Err(mlua::Error::runtime(words));
                }
            }
            self.put(b":")?;
            self.value(&value, depth + 1)?;
        }
        self.put(b"}")
    }
}
