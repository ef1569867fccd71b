//! The Lua `bit` library: bitwise operations on 32-bit integers.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table};

use super::arguments::Arguments;
use super::budget::ScriptBudget;

/// A bitwise operation, by its signature.
enum BitFunction {
    OfOne(fn(i32) -> i32),
    OfAll(fn(i32, i32) -> i32),
    Shift(fn(i32, u32) -> i32),
}

const FUNCTIONS: [(&str, BitFunction); 11] = [
    ("tobit", BitFunction::OfOne(|bits| bits)),
    ("bnot", BitFunction::OfOne(|bits| !bits)),
    ("bswap", BitFunction::OfOne(i32::swap_bytes)),
    ("band", BitFunction::OfAll(|one, other| one & other)),
    ("bor", BitFunction::OfAll(|one, other| one | other)),
    ("bxor", BitFunction::OfAll(|one, other| one ^ other)),
    ("lshift", BitFunction::Shift(i32::wrapping_shl)),
    ("rshift", BitFunction::Shift(|bits, by| bits.cast_unsigned().wrapping_shr(by).cast_signed())),
    ("arshift", BitFunction::Shift(i32::wrapping_shr)),
    ("rol", BitFunction::Shift(i32::rotate_left)),
    ("ror", BitFunction::Shift(i32::rotate_right)),
];

fn bits(arguments: &mut Arguments<'_>) -> mlua::Result<i32> {
    Ok((arguments.number()?.round_ties_even() % 4_294_967_296.0) as i64 as i32)
}

pub(super) fn library(lua: &Lua, budget: &Rc<ScriptBudget>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for (name, function) in FUNCTIONS {
        let budget = Rc::clone(budget);
        let call = move |lua: &Lua, values: MultiValue| {
            let mut rest = Arguments::new(lua, &budget, values);
            let first = bits(&mut rest)?;
            match function {
                BitFunction::OfOne(of) => Ok(of(first)),
                BitFunction::Shift(shift) => Ok(shift(first, bits(&mut rest)?.cast_unsigned())),
                BitFunction::OfAll(of) => {
                    (0..rest.left()).try_fold(first, |all, _| Ok(of(all, bits(&mut rest)?)))
                }
            }
        };
        library.set(name, lua.create_function(call)?)?;
    }
    let budget = Rc::clone(budget);
    let hex = move |lua: &Lua, values: MultiValue| {
        let mut rest = Arguments::new(lua, &budget, values);
        let number = bits(&mut rest)?;
        let digits = if rest.left() > 0 { bits(&mut rest)? } else { 8 };
        let mut all = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
        Ok(all.split_off(8 - digits.unsigned_abs().min(8) as usize))
    };
    library.set("tohex", lua.create_function(hex)?)?;
    Ok(library)
}
