//! Sets up the sandboxed globals of a script. As in Redis, scripts can't create or replace globals.
//! Reading an undefined global is an error, since it usually means a forgotten `local`.
//!
//! The budget is checked every few instructions, and before each function call, including calls
//! from C code. So the work within a single call or instruction must be bounded:
//!
//! | work | is bounded by |
//! |---|---|
//! | `..`, `<`, string-to-number coercion, `...`, `#`, a GC step | one pass over the memory |
//! | `upper`, `lower`, `reverse`, `sub`, `byte`, `dump`, `tonumber`, `error` | one pass, too |
//! | `next`, `select`, `concat`, `maxn`, a lookup among colliding keys or strings | one pass, too |
//! | `foreach`, `foreachi`, `sort`, metamethods | a call for each element |
//! | `insert`, `remove`, `format`, `char`, `max`, `min` | steps that are charged first |
//! | `rep`, `unpack`, `pcall`, `xpcall` | their wrappers in `globals.lua` |
//! | `find`, `match`, `gmatch`, `gsub`, Redis' libraries | Rust code that charges the budget |
//!
//! Lua can't be interrupted while it compiles a script or grows a table. Both take quadratic time
//! if keys were chosen to collide. Such a script blocks only one of its own tenant's threads, and
//! its client gets a timeout error (see `scripts/threads.rs`).

use std::rc::Rc;
use std::sync::OnceLock;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use super::arguments::create_library;
use super::budget::ScriptBudget;
use super::errors::{LIBRARY, to_script_error};
use super::patterns::Patterns;
use super::{bit, cjson, cmsgpack, structs};

/// Globals that could escape the sandbox.
const REMOVED_GLOBALS: [&str; 10] = [
    "dofile",
    "loadfile",
    "loadstring",
    "load",
    "print",
    "collectgarbage",
    // These would let a script read or replace the global variables that other functions see.
    "getfenv",
    "setfenv",
    // These would let code run in coroutines or finalizers, where the hook that enforces the
    // script's limits is not called.
    "coroutine",
    "newproxy",
];
/// Parsing a string as a number costs a script one step of its budget for every `DIGITS_PER_STEP`
/// bytes.
const DIGITS_PER_STEP: usize = 4;

/// Sandboxes Lua's globals, and returns the read-only view that scripts use. Later additions to
/// `globals` appear in the view.
pub(super) fn create_environment(
    lua: &Lua,
    globals: &Table,
    budget: &Rc<ScriptBudget>,
) -> mlua::Result<Table> {
    for name in REMOVED_GLOBALS {
        globals.set(name, Value::Nil)?;
    }

    let pcall = globals.get("pcall")?;
    let (index, bind) = install_wrappers(lua, budget)?;
    let patterns = Patterns { budget: Rc::clone(budget), pcall, index, bind };
    patterns.install(lua, &globals.get("string")?)?;

    // Redis' libraries are created lazily, when a script first reads their global.
    let budget = Rc::clone(budget);
    let load_library = move |lua: &Lua, (globals, name): (Table, LuaString)| {
        let library = read_only(lua, &load_library(lua, &budget, &name.to_string_lossy())?)?;
        globals.raw_set(name, &library).map(|()| library)
    };
    let metatable = lua.create_table()?;
    metatable.set("__index", lua.create_function(load_library)?)?;
    globals.set_metatable(Some(metatable))?;

    let read_only_globals = read_only(lua, globals)?;
    globals.set("_G", &read_only_globals)?;

    // Leave the interpreter's own table of globals empty, since scripts use `read_only_globals`
    // instead. Lua searches all tables among the interpreter's globals for every traceback, and a
    // script could make that search slow by adding entries to the `string` table.
    lua.set_globals(lua.create_table()?)?;
    Ok(read_only_globals)
}

/// Creates the Redis library with this name, when a script first uses it. Fails for any other name,
/// which is an undefined global.
fn load_library(lua: &Lua, budget: &Rc<ScriptBudget>, name: &str) -> mlua::Result<Table> {
    match name {
        "bit" => bit::create_library(lua, budget),
        "cjson" => cjson::create_library(lua, budget),
        "cmsgpack" => create_library(lua, budget, cmsgpack::FUNCTIONS),
        "struct" => create_library(lua, budget, structs::FUNCTIONS),
        _ => Err(mlua::Error::runtime(format!(
            "Script attempted to access nonexistent global variable '{name}'"
        ))),
    }
}

/// Returns a read-only view of a table.
pub(super) fn read_only(lua: &Lua, table: &Table) -> mlua::Result<Table> {
    let refuse_write = |_: &Lua, (): ()| -> mlua::Result<()> {
        Err(mlua::Error::runtime("Attempt to modify a readonly table"))
    };

    let view = lua.create_table()?;
    let metatable = lua.create_table()?;
    metatable.set("__index", table)?;
    metatable.set("__newindex", lua.create_function(refuse_write)?)?;
    // Keep scripts from reading or replacing the metatable.
    metatable.set("__metatable", false)?;
    view.set_metatable(Some(metatable))?;
    Ok(view)
}

/// Runs `globals.lua`, which wraps built-in functions so that they charge the budget. Returns the
/// `index` and `bind` functions for [`Patterns`]. The file is compiled only once per process.
fn install_wrappers(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<(Function, Function)> {
    static COMPILED: OnceLock<Vec<u8>> = OnceLock::new();
    let bytecode = match COMPILED.get() {
        Some(compiled) => compiled,
        None => {
            // Keep the chunk name alive: Lua's parser doesn't protect it from garbage collection.
            let name = lua.create_string(format!("@{LIBRARY}"))?;
            let text = lua.load(include_str!("globals.lua")).set_name(name.to_string_lossy());
            let bytecode = text.into_function()?.dump(false);
            COMPILED.get_or_init(|| bytecode)
        }
    };

    let spend_budget = Rc::clone(budget);
    let values_budget = Rc::clone(budget);
    let error_budget = Rc::clone(budget);
    let spend_steps = move |_: &Lua, steps: f64| spend_budget.spend(steps as usize);
    let charge_for_values = move |_: &Lua, values: MultiValue| {
        let texts = values.iter().filter_map(Value::as_string);
        let bytes: usize = texts.map(|text| text.as_bytes().len()).sum();
        values_budget.spend(values.len() + bytes / DIGITS_PER_STEP)
    };
    let convert_error = move |lua: &Lua, raised| to_script_error(lua, &error_budget, raised);

    let spend_steps = lua.create_function(spend_steps)?;
    let charge_for_values = lua.create_function(charge_for_values)?;
    let arguments = (spend_steps, charge_for_values, lua.create_function(convert_error)?);
    lua.load(&bytecode[..]).set_mode(ChunkMode::Binary).call(arguments)
}
