//! The Lua `bit` library: bitwise operations on 32-bit integers.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table};

use super::arguments::Arguments;
use super::budget::ScriptBudget;

/// A bitwise operation, by its signature.
enum BitFunction {
    Unary(fn(i32) -> i32),
    Variadic(fn(i32, i32) -> i32),
    Shift(fn(i32, u32) -> i32),
}

const FUNCTIONS: [(&str, BitFunction); 11] = [
    ("tobit", BitFunction::Unary(|bits| bits)),
    ("bnot", BitFunction::Unary(|bits| !bits)),
    ("bswap", BitFunction::Unary(i32::swap_bytes)),
    ("band", BitFunction::Variadic(|left, right| left & right)),
    ("bor", BitFunction::Variadic(|left, right| left | right)),
    ("bxor", BitFunction::Variadic(|left, right| left ^ right)),
    ("lshift", BitFunction::Shift(i32::wrapping_shl)),
    ("rshift", BitFunction::Shift(|bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed())),
    ("arshift", BitFunction::Shift(i32::wrapping_shr)),
    ("rol", BitFunction::Shift(i32::rotate_left)),
    ("ror", BitFunction::Shift(i32::rotate_right)),
];

/// Reads the next argument as a 32-bit integer: rounds it, and wraps it modulo 2^32.
fn next_i32(arguments: &mut Arguments<'_>) -> mlua::Result<i32> {
    Ok((arguments.next_number()?.round_ties_even() % 4_294_967_296.0) as i64 as i32)
}

pub(super) fn create_library(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for (name, function) in FUNCTIONS {
        let budget = Rc::clone(budget);
        let call = move |lua: &Lua, values: MultiValue| {
            let mut arguments = Arguments::new(lua, &budget, values);
            let first_operand = next_i32(&mut arguments)?;
            match function {
                BitFunction::Unary(operation) => Ok(operation(first_operand)),
                BitFunction::Shift(shift) => {
                    Ok(shift(first_operand, next_i32(&mut arguments)?.cast_unsigned()))
                }
                BitFunction::Variadic(operation) => {
                    let mut result = first_operand;
                    while arguments.remaining_count() > 0 {
                        result = operation(result, next_i32(&mut arguments)?);
                    }
                    Ok(result)
                }
            }
        };
        library.set(name, lua.create_function(call)?)?;
    }

    let budget = Rc::clone(budget);
    let to_hex = move |lua: &Lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, &budget, values);
        let number = next_i32(&mut arguments)?;
        let digits = if arguments.remaining_count() > 0 { next_i32(&mut arguments)? } else { 8 };
        // A negative digit count selects uppercase digits.
        let mut text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
        Ok(text.split_off(8 - digits.unsigned_abs().min(8) as usize))
    };

    library.set("tohex", lua.create_function(to_hex)?)?;
    Ok(library)
}
