//! Converts between Lua values and the arguments and replies of Redis commands. Each string is
//! charged to the script's budget before it is copied, because a table or an argument list can
//! refer to the same large string many times.

use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::reply::{RedisReply, format_float};
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::budget::ScriptBudget;
use super::errors::error_table;

/// The steps charged for each value that is passed into or out of Lua.
pub(super) const VALUE_STEPS: usize = 16;
/// Maximum argument bytes of one command that a script calls.
const SCRIPT_COMMAND_BYTES_MAX: usize = 2 << 20;
/// Maximum nesting of tables in a reply.
const DEPTH_MAX: usize = 16;

/// Converts Lua values to command arguments. Returns `None` if a value is not a string or number.
pub(super) fn to_arguments(
    budget: &ScriptBudget,
    values: &MultiValue,
) -> mlua::Result<Option<Vec<Bytes>>> {
    let texts = values.iter().filter_map(Value::as_string);
    let bytes = texts.map(|text| text.as_bytes().len()).sum();
    if bytes > SCRIPT_COMMAND_BYTES_MAX {
        let detail = format!("calls a command with more than {SCRIPT_COMMAND_BYTES_MAX} bytes");
        return Err(budget.fail_with_exceeded_limit("SCRIPT_COMMAND_BYTES_MAX", &detail));
    }

    budget.charge_copy(bytes)?;
    budget.spend(values.len() * VALUE_STEPS)?;

    let to_argument = |value: &Value| match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(format_float(*number).into()),
        _ => None,
    };
    Ok(values.iter().map(to_argument).collect())
}

/// Builds the `KEYS` or `ARGV` table.
pub(super) fn to_table(lua: &Lua, budget: &ScriptBudget, texts: &[Bytes]) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(texts.len(), 0)?;
    for text in texts {
        budget.spend(VALUE_STEPS)?;
        budget.charge_copy(text.len())?;
        table.raw_push(lua.create_string(text)?)?;
    }
    Ok(table)
}

/// Converts a command's reply to a Lua value.
pub(super) fn to_lua(lua: &Lua, budget: &ScriptBudget, reply: &RedisReply) -> mlua::Result<Value> {
    budget.spend(VALUE_STEPS)?;

    let text = |text: &[u8]| {
        budget.charge_copy(text.len())?;
        lua.create_string(text).map(Value::String)
    };
    let status = |word: &str| lua.create_table_from([("ok", word)]).map(Value::Table);
    let to_lua_list = |replies: &mut dyn Iterator<Item = &RedisReply>| {
        let table = lua.create_table()?;
        for reply in replies {
            table.raw_push(to_lua(lua, budget, reply)?)?;
        }
        Ok(Value::Table(table))
    };

    match reply {
        RedisReply::Ok => status("OK"),
        RedisReply::Word(word) => status(word),
        RedisReply::Error(error) => error_table(lua, &error.to_string()).map(Value::Table),
        // As in Redis, a nil reply becomes `false`, because a Lua table can't hold `nil`.
        RedisReply::Nil | RedisReply::NilList => Ok(Value::Boolean(false)),
        RedisReply::Int(number) => Ok(Value::Number(*number as f64)),
        RedisReply::Text(bytes) => text(bytes),
        RedisReply::Float(number) => text(format_float(*number).as_bytes()),
        RedisReply::List(replies) | RedisReply::Set(replies) => to_lua_list(&mut replies.iter()),
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
            to_lua_list(&mut pairs.iter().flat_map(|(key, value)| [key, value]))
        }
    }
}

/// Converts a script's status or error text for its reply.
pub(super) fn to_reply_line(budget: &ScriptBudget, text: &LuaString) -> mlua::Result<String> {
    // Each invalid UTF-8 byte becomes a three-byte replacement character.
    budget.charge_reply(3 * text.as_bytes().len())?;
    Ok(text.to_string_lossy())
}

/// Converts a script's return value to a reply.
pub(super) fn to_reply(
    budget: &ScriptBudget,
    value: &Value,
    depth: usize,
) -> mlua::Result<RedisReply> {
    budget.spend(VALUE_STEPS)?;
    budget.charge_reply(size_of::<RedisReply>())?;

    Ok(match value {
        Value::Integer(number) => RedisReply::Int(*number),
        // As in Redis, a number is truncated to an integer.
        Value::Number(number) => RedisReply::Int(*number as i64),
        Value::String(text) => {
            budget.charge_reply(text.as_bytes().len())?;
            RedisReply::Text(Bytes::copy_from_slice(&text.as_bytes()))
        }
        Value::Boolean(true) => RedisReply::Int(1),
        Value::Table(table) if depth < DEPTH_MAX => table_to_reply(budget, table, depth)?,
        Value::Table(_) => RedisError::new("ERR reached lua stack limit").into(),
        _ => RedisReply::Nil,
    })
}

/// Converts a table to an error (`{err = …}`), a status (`{ok = …}`), a RESP 3 type, or a list.
fn table_to_reply(budget: &ScriptBudget, table: &Table, depth: usize) -> mlua::Result<RedisReply> {
    if let Some(text) = table.raw_get::<Option<LuaString>>("err")? {
        return Ok(RedisError::new(&to_reply_line(budget, &text)?).into());
    }
    if let Some(text) = table.raw_get::<Option<LuaString>>("ok")? {
        return Ok(RedisReply::Word(to_reply_line(budget, &text)?.into()));
    }
    if let Some(typed) = typed_reply(budget, table, depth + 1)? {
        return Ok(typed);
    }

    let mut replies = Vec::new();
    // As in Redis, the array ends at the first nil.
    for index in 1.. {
        match table.raw_get::<Value>(index)? {
            Value::Nil => break,
            value => replies.push(to_reply(budget, &value, depth + 1)?),
        }
    }
    Ok(RedisReply::List(replies))
}

/// Converts a table that names a RESP 3 type: `{double = …}`, `{map = …}` or `{set = …}`.
fn typed_reply(
    budget: &ScriptBudget,
    table: &Table,
    depth: usize,
) -> mlua::Result<Option<RedisReply>> {
    let convert = |value: Value| to_reply(budget, &value, depth);
    Ok(Some(match (table.raw_get("double")?, table.raw_get("map")?, table.raw_get("set")?) {
        (Value::Number(number), ..) => RedisReply::Float(number),
        (Value::Integer(number), ..) => RedisReply::Float(number as f64),
        (_, Value::Table(map), _) => {
            let mut pairs = Vec::new();
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                pairs.push((convert(key)?, convert(value)?));
            }
            RedisReply::Map(pairs)
        }
        (.., Value::Table(set)) => {
            let members = set.pairs::<Value, Value>().map(|pair| convert(pair?.0));
            RedisReply::Set(members.collect::<mlua::Result<_>>()?)
        }
        _ => return Ok(None),
    }))
}
