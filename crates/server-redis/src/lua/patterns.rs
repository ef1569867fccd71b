//! Implements Lua 5.1's `string.find`, `match`, `gmatch` and `gsub` with a [`Matcher`]. The
//! built-in versions can't be interrupted, and a long pattern would overflow their stack.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Function, IntoLuaMulti as _, Lua, LuaString, MultiValue, Table, Value};

use super::budget::ScriptBudget;
use super::errors::{bad_argument, caller_error, catch, rethrow};
use super::matcher::{BYTES_PER_STEP, Capture, MatchError, Matcher};

/// `find` does a plain search if the pattern has none of these characters.
const SPECIAL_CHARACTERS: &[u8] = b"^$*+?.([%-";

/// State shared by the pattern functions.
pub(super) struct Patterns {
    pub(super) budget: Rc<ScriptBudget>,
    /// Lua's built-in `pcall`, without the sandbox's wrapper.
    pub(super) pcall: Function,
    /// A Lua function that looks up a key in a table: `function(table, key) return table[key] end`.
    pub(super) index: Function,
    /// A Lua function that takes a function and two arguments, and returns a closure that calls the
    /// function with those arguments.
    pub(super) bind: Function,
}

impl Patterns {
    /// Replaces the built-in pattern functions in Lua's `string` table.
    pub(super) fn install(self, lua: &Lua, strings: &Table) -> mlua::Result<()> {
        type Search = fn(&Patterns, &Lua, &PatternArguments<'_>) -> mlua::Result<MultiValue>;
        let functions: [(&str, Search); 4] = [
            ("find", |this, lua, arguments| this.search(lua, arguments, true)),
            ("match", |this, lua, arguments| this.search(lua, arguments, false)),
            ("gmatch", Self::gmatch),
            ("gsub", Self::gsub),
        ];

        let patterns = Rc::new(self);
        for (name, search) in functions {
            let patterns = Rc::clone(&patterns);
            let call =
                move |lua: &Lua, values| search(&patterns, lua, &PatternArguments { lua, values });
            strings.set(name, lua.create_function(call)?)?;
        }

        // Remove `gfind`, an old alias that would still call the built-in `gmatch`.
        strings.set("gfind", Value::Nil)
    }

    /// Implements `string.find` if `is_find` is set, and `string.match` otherwise.
    fn search(
        &self,
        lua: &Lua,
        args: &PatternArguments<'_>,
        is_find: bool,
    ) -> mlua::Result<MultiValue> {
        let text = args.text(1)?;
        let pattern = args.text(2)?;
        let text = &*text.as_bytes();
        let pattern = &*pattern.as_bytes();

        // Lua's positions start at 1, and negative positions count from the end.
        let lua_start_index = args.integer(3)?.unwrap_or(1);
        let len = text.len() as i64;
        let from = if lua_start_index < 0 { lua_start_index + len } else { lua_start_index - 1 };
        let from = from.clamp(0, len) as usize;

        // The fourth argument, `plain`, forces a literal search.
        let is_plain = args.values.get(3).is_some_and(is_truthy);
        if is_find && (is_plain || !has_special_characters(pattern)) {
            let match_offset = memchr::memmem::find(&text[from..], pattern);
            let searched_bytes = match_offset.unwrap_or(text.len() - from);
            self.budget.spend(pattern.len() + searched_bytes / BYTES_PER_STEP)?;
            return match match_offset {
                Some(offset) => {
                    (from + offset + 1, from + offset + pattern.len()).into_lua_multi(lua)
                }
                None => Value::Nil.into_lua_multi(lua),
            };
        }

        let (pattern, is_anchored) = without_anchor(pattern);
        let mut matcher = Matcher::new(text, pattern, &self.budget);
        let Some(pattern_match) = Match::next(lua, &mut matcher, text, from, is_anchored)? else {
            return Value::Nil.into_lua_multi(lua);
        };

        if !is_find {
            return pattern_match.captures_or_whole(&self.budget);
        }
        let captures = pattern_match.values(&self.budget, pattern_match.captures.len())?;
        (pattern_match.range.start + 1, pattern_match.range.end, captures).into_lua_multi(lua)
    }

    fn gmatch(&self, lua: &Lua, args: &PatternArguments<'_>) -> mlua::Result<MultiValue> {
        // Store the text and the pattern in a Lua closure around the iterator, not in the Rust
        // closure. Rust can hold only a few thousand references to Lua values, and those in a Rust
        // closure are released only when Lua collects garbage.
        let text = args.text(1)?;
        let pattern = args.text(2)?;
        let budget = Rc::clone(&self.budget);
        let from = Cell::new(0);

        let find_next_match = move |lua: &Lua, (text, pattern): (LuaString, LuaString)| {
            let text = &*text.as_bytes();
            let pattern = &*pattern.as_bytes();
            let mut matcher = Matcher::new(text, pattern, &budget);
            // In `gmatch`, a leading `^` is not an anchor.
            let is_anchored = false;
            let Some(pattern_match) =
                Match::next(lua, &mut matcher, text, from.get(), is_anchored)?
            else {
                return Ok(MultiValue::new());
            };
            from.set(pattern_match.next_search_start());
            pattern_match.captures_or_whole(&budget)
        };

        self.bind.call((lua.create_function(find_next_match)?, text, pattern))
    }

    fn gsub(&self, lua: &Lua, args: &PatternArguments<'_>) -> mlua::Result<MultiValue> {
        let text = args.text(1)?;
        let pattern = args.text(2)?;
        let text = &*text.as_bytes();
        let pattern = &*pattern.as_bytes();

        // Like Lua, truncate the maximum number of replacements to 32 bits.
        let count_max = args.integer(4)?.map_or(i32::MAX, |max| max as i32);
        let replacement = match args.values.get(2) {
            Some(replacement @ (Value::Function(_) | Value::Table(_))) => replacement.clone(),
            Some(Value::String(_) | Value::Integer(_) | Value::Number(_)) => {
                Value::String(args.text(3)?)
            }
            _ => return Err(bad_argument(lua, 3, "string/function/table expected")),
        };

        let (pattern, is_anchored) = without_anchor(pattern);
        let mut matcher = Matcher::new(text, pattern, &self.budget);
        let mut result = Vec::new();
        let mut count = 0;
        let mut copied_to = 0;
        let mut from = 0;

        while count < count_max && (count == 0 || !is_anchored) {
            let Some(pattern_match) = Match::next(lua, &mut matcher, text, from, is_anchored)?
            else {
                break;
            };
            self.budget.append(&mut result, &text[copied_to..pattern_match.range.start])?;
            self.replace(&pattern_match, &replacement, &mut result)?;
            count += 1;
            copied_to = pattern_match.range.end;
            from = pattern_match.next_search_start();
        }

        self.budget.append(&mut result, &text[copied_to..])?;
        (lua.create_string(result)?, count).into_lua_multi(lua)
    }

    /// Appends the replacement for a match.
    fn replace(
        &self,
        found: &Match<'_>,
        replacement: &Value,
        result: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        let lua = found.lua;
        let budget = &*self.budget;
        // Build a function and its arguments for `pcall`. A table lookup needs that, too, because
        // its `__index` metamethod may raise an error.
        let call = match replacement {
            Value::String(template) => {
                return self.expand_template(found, &template.as_bytes(), result);
            }
            Value::Table(_) => {
                (&self.index, replacement, found.values(budget, 1)?).into_lua_multi(lua)
            }
            _ => (replacement, found.captures_or_whole(budget)?).into_lua_multi(lua),
        };

        let value =
            catch(lua, budget, &self.pcall, call?)?.map_err(|raised| rethrow(lua, raised))?;
        // A replacement of `nil` or `false` keeps the matched text.
        if !is_truthy(&value) {
            return budget.append(result, &found.text[found.range.clone()]);
        }

        let kind = type_name(Some(&value));
        match lua.coerce_string(value)? {
            Some(text) => budget.append(result, &text.as_bytes()),
            None => Err(caller_error(lua, &format!("invalid replacement value (a {kind})"))),
        }
    }

    /// Appends a template in which `%0` to `%9` name captures.
    fn expand_template(
        &self,
        found: &Match<'_>,
        mut rest: &[u8],
        result: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        let budget = &*self.budget;
        while let Some(offset) = memchr::memchr(b'%', rest) {
            budget.spend(1)?;
            budget.append(result, &rest[..offset])?;
            // A `%` at the end of the template yields a zero byte, because Lua reads the string's
            // terminator there.
            match rest.get(offset + 1).copied().unwrap_or(0) {
                b'0' => budget.append(result, &found.text[found.range.clone()]),
                digit @ b'1'..=b'9' => match found.capture(usize::from(digit - b'1'))? {
                    CaptureValue::Text(text) => budget.append(result, text),
                    CaptureValue::Position(offset) => {
                        budget.append(result, offset.to_string().as_bytes())
                    }
                },
                other => budget.append(result, &[other]),
            }?;
            rest = rest.get(offset + 2..).unwrap_or_default();
        }
        budget.append(result, rest)
    }
}

/// One match in a text.
struct Match<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    range: Range<usize>,
    captures: &'a [Capture],
}

/// The value of a capture that is returned to the script. Positions start at 1.
enum CaptureValue<'a> {
    Text(&'a [u8]),
    Position(usize),
}

impl<'a> Match<'a> {
    fn next(
        lua: &'a Lua,
        matcher: &'a mut Matcher<'_>,
        text: &'a [u8],
        from: usize,
        is_anchored: bool,
    ) -> mlua::Result<Option<Self>> {
        let range = matcher.find(from, is_anchored).map_err(|error| match error {
            MatchError::Pattern(message) => caller_error(lua, message),
            MatchError::Budget(error) => *error,
        })?;
        let captures = matcher.captures();
        Ok(range.map(|range| Self { lua, text, range, captures }))
    }

    /// Returns the capture group with this index. If the pattern has no capture groups, the whole
    /// match counts as the first group.
    fn capture(&self, index: usize) -> mlua::Result<CaptureValue<'a>> {
        match self.captures.get(index) {
            Some(Capture::Text(start, end)) => Ok(CaptureValue::Text(&self.text[*start..*end])),
            Some(Capture::Position(offset)) => Ok(CaptureValue::Position(offset + 1)),
            Some(Capture::Open(_)) => Err(caller_error(self.lua, "unfinished capture")),
            None if index == 0 => Ok(CaptureValue::Text(&self.text[self.range.clone()])),
            None => Err(caller_error(self.lua, "invalid capture index")),
        }
    }

    /// Returns where the next search begins. It skips a byte after an empty match, to avoid an
    /// endless loop.
    fn next_search_start(&self) -> usize {
        if self.range.is_empty() { self.range.end + 1 } else { self.range.end }
    }

    /// Returns all captures, or the whole match if the pattern has no capture groups.
    fn captures_or_whole(&self, budget: &ScriptBudget) -> mlua::Result<MultiValue> {
        self.values(budget, self.captures.len().max(1))
    }

    /// Returns the first `count` captures.
    fn values(&self, budget: &ScriptBudget, count: usize) -> mlua::Result<MultiValue> {
        let value = |index| match self.capture(index)? {
            CaptureValue::Text(text) => {
                budget.spend(1 + text.len() / BYTES_PER_STEP)?;
                self.lua.create_string(text).map(Value::String)
            }
            CaptureValue::Position(offset) => Ok(Value::Number(offset as f64)),
        };
        (0..count).map(value).collect()
    }
}

/// The arguments of a call, counted from 1 and converted as Lua does it.
struct PatternArguments<'a> {
    lua: &'a Lua,
    values: MultiValue,
}

impl PatternArguments<'_> {
    fn text(&self, number: usize) -> mlua::Result<LuaString> {
        let value = self.values.get(number - 1).cloned().unwrap_or(Value::Nil);
        self.lua.coerce_string(value)?.ok_or_else(|| self.type_error(number, "string"))
    }

    fn integer(&self, number: usize) -> mlua::Result<Option<i64>> {
        let Some(value) = self.values.get(number - 1).filter(|value| !value.is_nil()) else {
            return Ok(None);
        };
        let coerced_number = self.lua.coerce_number(value.clone())?;
        Ok(Some(coerced_number.ok_or_else(|| self.type_error(number, "number"))? as i64))
    }

    fn type_error(&self, number: usize, kind: &str) -> mlua::Error {
        let actual_type = type_name(self.values.get(number - 1));
        bad_argument(self.lua, number, &format!("{kind} expected, got {actual_type}"))
    }
}

fn has_special_characters(pattern: &[u8]) -> bool {
    // In Lua 5.1, a zero byte ends the pattern.
    pattern.iter().take_while(|byte| **byte != 0).any(|byte| SPECIAL_CHARACTERS.contains(byte))
}

/// Returns the pattern without its leading `^`, and whether it had one.
fn without_anchor(pattern: &[u8]) -> (&[u8], bool) {
    match pattern.strip_prefix(b"^") {
        Some(rest) => (rest, true),
        None => (pattern, false),
    }
}

fn is_truthy(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

fn type_name(value: Option<&Value>) -> &'static str {
    match value {
        None => "no value",
        Some(Value::Integer(_)) => "number",
        Some(Value::LightUserData(_)) => "userdata",
        Some(other) => other.type_name(),
    }
}
