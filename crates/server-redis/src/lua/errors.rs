//! Passes errors between Rust functions and scripts.
//!
//! Every error that a script catches goes through [`to_script_error`]. This ensures that a script
//! can't continue after its budget or memory is exhausted, and can't hold on to a Rust error with
//! its traceback.

use jeton_core::command::RedisError;
use mlua::{Function, IntoLuaMulti, Lua, LuaString, Table, Value};

use super::budget::ScriptBudget;

/// The chunk name of `globals.lua` in error messages.
pub(super) const LIBRARY: &str = "library";
/// Lua's out-of-memory message.
const OUT_OF_MEMORY_MESSAGE: &str = "not enough memory";
/// The number of steps that raising and catching one error costs a script's budget.
const ERROR_STEPS: usize = 200;
/// The key in Lua's registry under which a script's error value waits while a
/// [`RethrownScriptError`] passes through Rust code.
const RETHROWN_REGISTRY_KEY: &str = "rethrown";

/// A placeholder error that carries a script's error through a Rust function. The actual error may
/// be any Lua value, and waits in Lua's registry.
#[derive(Debug, thiserror::Error)]
#[error("an error of the script")]
struct RethrownScriptError;

/// Converts a caught error to the value that the script sees: a Rust error becomes a Lua string or
/// table. Fails if the script's budget or memory is exhausted.
pub(super) fn to_script_error(
    lua: &Lua,
    budget: &ScriptBudget,
    raised_error: Value,
) -> mlua::Result<Value> {
    budget.spend(ERROR_STEPS)?;
    let error = match &raised_error {
        Value::Error(error) => error,
        Value::String(text) if *text == OUT_OF_MEMORY_MESSAGE => return Err(budget.exceed_memory()),
        _ => return Ok(raised_error),
    };
    if is_out_of_memory(error) {
        return Err(budget.exceed_memory());
    }

    // Charge the error's text to the script's budget. The text is held in Rust memory, which Lua's
    // memory limit doesn't cover, until Lua collects the error. Its traceback may contain very long
    // names from the script.
    let text = error.to_string();
    budget.charge_copy(text.len())?;

    if error.downcast_ref::<RethrownScriptError>().is_some() {
        return lua.named_registry_value(RETHROWN_REGISTRY_KEY);
    }
    if let Some(error) = error.downcast_ref::<RedisError>() {
        return Ok(Value::Table(error_table(lua, &error.to_string())?));
    }

    let text = text.trim_start_matches("runtime error: ").lines().next().unwrap_or_default();
    Ok(Value::String(lua.create_string(text)?))
}

pub(super) fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::MemoryError(_) => true,
        mlua::Error::CallbackError { cause, .. } | mlua::Error::BadArgument { cause, .. } => {
            is_out_of_memory(cause)
        }
        _ => false,
    }
}

/// Calls a script's function through Lua's built-in `pcall`. The inner `Err` is the value that the
/// function raised. The outer `Err` must stop the script.
pub(super) fn catch(
    lua: &Lua,
    budget: &ScriptBudget,
    pcall: &Function,
    call: impl IntoLuaMulti,
) -> mlua::Result<Result<Value, Value>> {
    let (succeeded, value): (bool, Value) = pcall.call(call)?;
    Ok(if succeeded { Ok(value) } else { Err(to_script_error(lua, budget, value)?) })
}

/// Rethrows a value that [`catch`] has caught.
pub(super) fn rethrow(lua: &Lua, raised: Value) -> mlua::Error {
    match lua.set_named_registry_value(RETHROWN_REGISTRY_KEY, raised) {
        Ok(()) => mlua::Error::external(RethrownScriptError),
        Err(error) => error,
    }
}

/// Creates an error that names the calling line of the script, as Lua's own errors do.
pub(super) fn caller_error(lua: &Lua, message: &str) -> mlua::Error {
    let locate = |caller: &mlua::debug::Debug<'_>| {
        let source = caller.source().short_src.filter(|source| source != LIBRARY)?;
        Some(caller.current_line().map(|line| format!("{source}:{line}: ")).unwrap_or_default())
    };
    // Use the direct caller (level 1), or its caller if the former is a wrapper in `globals.lua`.
    let location = (1..=2).find_map(|level| lua.inspect_stack(level, locate)?);
    mlua::Error::runtime(location.unwrap_or_default() + message)
}

/// Creates Lua's "bad argument" error for the running function. `number` is the argument's
/// position, counted from 1.
pub(super) fn bad_argument(lua: &Lua, number: usize, reason: &str) -> mlua::Error {
    let called_function = lua.inspect_stack(0, |function| {
        let names = function.names();
        (names.name.map(String::from), names.name_what == Some("method"))
    });
    let (name, is_method) = called_function.unwrap_or_default();
    let name = name.as_deref().unwrap_or("?");

    // In a method call, `self` doesn't count as an argument.
    let message = match number - usize::from(is_method) {
        0 => format!("calling '{name}' on bad self ({reason})"),
        number => format!("bad argument #{number} to '{name}' ({reason})"),
    };
    caller_error(lua, &message)
}

/// Builds the table that represents a Redis error in scripts.
pub(super) fn error_table(lua: &Lua, text: &str) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let metatable = lua.create_table()?;
    table.set("err", text)?;
    let to_string = |_: &Lua, table: Table| table.raw_get::<LuaString>("err");
    metatable.set("__tostring", lua.create_function(to_string)?)?;
    table.set_metatable(Some(metatable))?;
    Ok(table)
}
