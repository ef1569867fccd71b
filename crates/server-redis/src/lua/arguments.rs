//! Reads the arguments of Lua library functions that are written in Rust, and charges them to the
//! script's budget.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::budget::ScriptBudget;
use super::errors::{bad_argument, caller_error};
use super::values::VALUE_STEPS;

/// Maximum return values of a function. This stays below the 8,000 values that Lua's stack can
/// hold.
const RESULTS_MAX: usize = 7_000;

/// A cursor over the arguments of one call from Lua.
pub(super) struct Arguments<'a> {
    pub(super) lua: &'a Lua,
    pub(super) budget: &'a ScriptBudget,
    remaining_values: MultiValue,
    consumed_count: usize,
}

impl<'a> Arguments<'a> {
    pub(super) fn new(
        lua: &'a Lua,
        budget: &'a ScriptBudget,
        remaining_values: MultiValue,
    ) -> Self {
        Self { lua, budget, remaining_values, consumed_count: 0 }
    }

    pub(super) fn remaining_count(&self) -> usize {
        self.remaining_values.len()
    }

    /// Takes the next argument. As in Lua, a missing argument is `nil`.
    pub(super) fn next_value(&mut self) -> mlua::Result<Value> {
        self.consumed_count += 1;
        self.budget.spend(VALUE_STEPS)?;
        Ok(self.remaining_values.pop_front().unwrap_or_default())
    }

    /// Returns an error about the argument that was read last.
    pub(super) fn argument_error(&self, reason: &str) -> mlua::Error {
        bad_argument(self.lua, self.consumed_count.max(1), reason)
    }

    pub(super) fn next_number(&mut self) -> mlua::Result<f64> {
        let value = self.next_value()?;
        // Lua accepts a string as a number. Charge one step per byte for parsing it.
        self.budget.spend(value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        self.lua.coerce_number(value)?.ok_or_else(|| self.argument_error("number expected"))
    }

    /// Reads an optional count of at least `min`, which is also the default.
    pub(super) fn next_count(&mut self, min: usize) -> mlua::Result<usize> {
        if self.remaining_values.front().is_none_or(Value::is_nil) {
            return self.next_value().map(|_| min);
        }
        let number = self.next_number()?;
        if number >= min as f64 {
            Ok(number as usize)
        } else {
            Err(self.argument_error("out of range"))
        }
    }

    pub(super) fn next_string(&mut self) -> mlua::Result<LuaString> {
        self.lua
            .coerce_string(self.next_value()?)?
            .ok_or_else(|| self.argument_error("string expected"))
    }

    /// Appends a return value. Fails at [`RESULTS_MAX`].
    pub(super) fn add_result(&self, results: &mut MultiValue, value: Value) -> mlua::Result<()> {
        if results.len() + self.remaining_values.len() >= RESULTS_MAX {
            return Err(caller_error(self.lua, "too many results"));
        }
        results.push_back(value);
        Ok(())
    }

    /// Creates a Lua string, and charges for the copy.
    pub(super) fn new_text(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.budget.charge_copy(bytes.len())?;
        self.lua.create_string(bytes).map(Value::String)
    }
}

/// A Lua library function that is implemented in Rust.
pub(super) type LibraryFunction = fn(&mut Arguments<'_>) -> mlua::Result<MultiValue>;

/// Builds a library table from `functions`.
pub(super) fn create_library(
    lua: &Lua,
    budget: &Rc<ScriptBudget>,
    functions: &[(&str, LibraryFunction)],
) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for &(name, function) in functions {
        let budget = Rc::clone(budget);
        let call = move |lua: &Lua, values| function(&mut Arguments::new(lua, &budget, values));
        library.set(name, lua.create_function(call)?)?;
    }
    Ok(library)
}
