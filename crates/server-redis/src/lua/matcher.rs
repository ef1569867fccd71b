//! Matches Lua 5.1 patterns, and charges the work to the script's budget.
//!
//! The matcher backtracks in the same order as Lua, so it finds the same matches, and reports the
//! same pattern errors at the same point. It also memoizes where a repeated item has failed, so a
//! trim, or a search for `(.-),`, takes linear time on any text. For example, `a*b` fails on `aaac`
//! from offset 0 after trying `b` at offsets 3 down to 0. Starting at offsets 1 to 3 would only
//! repeat those attempts, so they fail at once.

use std::ops::Range;

use super::budget::ScriptBudget;

/// Maximum captures per pattern, as in Lua.
const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth. Each capture and repeated item takes stack space.
const DEPTH_MAX: usize = 1_000;
/// The matcher counts up to this many steps locally, and then charges them to the script's budget
/// all at once.
const CHARGE_BATCH_STEPS: usize = 4_096;
/// Comparing or searching text costs a script one step of its budget for every `BYTES_PER_STEP`
/// bytes.
pub(super) const BYTES_PER_STEP: usize = 16;

/// An error that aborts matching.
pub(super) enum MatchError {
    /// A malformed pattern, with Lua's message.
    Pattern(&'static str),
    /// The script's budget is spent.
    Budget(Box<mlua::Error>),
}

/// The state of a capture group.
#[derive(Clone, Copy)]
pub(super) enum Capture {
    /// The start offset of a group whose `)` has not been reached yet.
    Open(usize),
    /// The start and end offsets of a closed group.
    Text(usize, usize),
    /// A zero-based position capture.
    Position(usize),
}

/// The end offset of a match, or `None` if there is no match.
type MatchResult = Result<Option<usize>, MatchError>;

/// An offset in the pattern, and the number of repetitions (items such as `a*`) that precede that
/// offset.
#[derive(Clone, Copy)]
struct PatternCursor {
    offset: usize,
    repetition_index: usize,
}

impl PatternCursor {
    fn after_repetition(self) -> Self {
        Self { repetition_index: self.repetition_index + 1, ..self }
    }
}

/// Matches one pattern against one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    budget: &'a ScriptBudget,
    captures: Vec<Capture>,
    /// For each repetition in the pattern, such as `a*`, the text offsets from which matching has
    /// already failed.
    failed_ranges: Vec<Range<usize>>,
    /// Whether failures are memoized. They aren't for a pattern with a back reference, whose result
    /// also depends on the captures.
    memoizes_failures: bool,
    depth: usize,
    uncharged_steps: usize,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher for a pattern without its `^` anchor. A zero byte ends the pattern, as in
    /// Lua 5.1.
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], budget: &'a ScriptBudget) -> Self {
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let memoizes_failures = !pattern.windows(2).any(|pair| matches!(pair, [b'%', b'0'..=b'9']));
        let captures = Vec::new();
        let failed_ranges = Vec::new();
        let uncharged_steps = pattern.len();
        Self {
            text,
            pattern,
            budget,
            captures,
            failed_ranges,
            memoizes_failures,
            depth: 0,
            uncharged_steps,
        }
    }

    /// Returns the first match that begins at `from`, or later unless the pattern is anchored.
    pub(super) fn find(
        &mut self,
        from: usize,
        is_anchored: bool,
    ) -> Result<Option<Range<usize>>, MatchError> {
        let mut match_range = None;
        let last_start = if is_anchored { from } else { self.text.len() };
        for start in from..=last_start {
            self.captures.clear();
            if let Some(end) =
                self.match_items(start, PatternCursor { offset: 0, repetition_index: 0 })?
            {
                match_range = Some(start..end);
                break;
            }
        }

        self.charge_budget()?;
        Ok(match_range)
    }

    /// The captures of the last match.
    pub(super) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    fn add_steps(&mut self, steps: usize) -> Result<(), MatchError> {
        self.uncharged_steps += steps;
        if self.uncharged_steps < CHARGE_BATCH_STEPS { Ok(()) } else { self.charge_budget() }
    }

    fn charge_budget(&mut self) -> Result<(), MatchError> {
        let steps = std::mem::take(&mut self.uncharged_steps);
        self.budget.spend(steps).map_err(|error| MatchError::Budget(Box::new(error)))
    }

    /// Matches the rest of the pattern recursively, so that the caller can backtrack.
    fn match_rest(&mut self, offset: usize, cursor: PatternCursor) -> MatchResult {
        if self.depth == DEPTH_MAX {
            return Err(MatchError::Pattern("pattern too complex"));
        }

        self.depth += 1;
        let match_result = self.match_items(offset, cursor);
        self.depth -= 1;
        match_result
    }

    /// Matches the pattern from `cursor` to its end against the text from `offset`.
    fn match_items(&mut self, mut offset: usize, mut cursor: PatternCursor) -> MatchResult {
        let pattern = self.pattern;
        loop {
            self.add_steps(1)?;
            let cursor_after =
                move |bytes: usize| PatternCursor { offset: cursor.offset + bytes, ..cursor };
            // Match the next item. `end` is the text offset after it, or `None` if it doesn't
            // match.
            let (end, item_len) = match &pattern[cursor.offset..] {
                [] => return Ok(Some(offset)),
                [b'$'] => return Ok((offset == self.text.len()).then_some(offset)),
                [b'(', b')', ..] => {
                    return self.open_capture(offset, cursor_after(2), Capture::Position(offset));
                }
                [b'(', ..] => {
                    return self.open_capture(offset, cursor_after(1), Capture::Open(offset));
                }
                [b')', ..] => return self.close_capture(offset, cursor_after(1)),
                [b'%', b'b', open, close, ..] => (self.match_balanced(offset, *open, *close)?, 4),
                [b'%', b'b', ..] => return Err(MatchError::Pattern("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    if rest.first() != Some(&b'[') {
                        return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let set = class_at(rest)?;
                    (self.match_frontier(offset, set)?, 2 + set.len())
                }
                [b'%', digit @ b'0'..=b'9', ..] => (self.match_back_reference(offset, *digit)?, 2),
                rest => {
                    let class = class_at(rest)?;
                    let matches_class = self.matches_class(offset, class)?;
                    let next_cursor = cursor_after(class.len() + 1);
                    match rest.get(class.len()) {
                        Some(b'?') => {
                            if matches_class
                                && let Some(end) = self.match_rest(offset + 1, next_cursor)?
                            {
                                return Ok(Some(end));
                            }
                            (Some(offset), class.len() + 1)
                        }
                        Some(b'+') if !matches_class => return Ok(None),
                        Some(b'+') => return self.match_greedy(offset + 1, class, next_cursor),
                        Some(b'*') => return self.match_greedy(offset, class, next_cursor),
                        Some(b'-') => return self.match_lazy(offset, class, next_cursor),
                        _ => (matches_class.then_some(offset + 1), class.len()),
                    }
                }
            };

            let Some(end) = end else { return Ok(None) };
            offset = end;
            cursor = cursor_after(item_len);
        }
    }

    /// Returns whether the byte at `offset` belongs to `class`.
    fn matches_class(&mut self, offset: usize, class: &[u8]) -> Result<bool, MatchError> {
        self.add_steps(1 + class.len() / 4)?;
        Ok(offset < self.text.len() && is_in_class(self.text[offset], class))
    }

    /// Matches a greedy repetition (`*` or `+`).
    fn match_greedy(&mut self, from: usize, class: &[u8], next: PatternCursor) -> MatchResult {
        let failing_offsets = self.known_failures(next);
        let mut end = from;
        if failing_offsets.start <= from && from < failing_offsets.end {
            return Ok(None);
        }

        // Consume as many bytes as possible, but stop before any offset from which an earlier
        // attempt to match has already failed.
        let mut known_failures_end = 0;
        while self.matches_class(end, class)? {
            if end + 1 == failing_offsets.start {
                known_failures_end = failing_offsets.end;
                break;
            }
            end += 1;
        }

        // Backtrack from the longest repetition to the shortest.
        for offset in (from..end + 1).rev() {
            if let Some(end) = self.match_rest(offset, next.after_repetition())? {
                return Ok(Some(end));
            }
        }
        // If the repetition reached the known failures, merge both ranges. Otherwise
        // `known_failures_end` is 0.
        self.record_failure(next, from..known_failures_end.max(end + 1))
    }

    /// Matches a lazy repetition (`-`).
    fn match_lazy(&mut self, from: usize, class: &[u8], next: PatternCursor) -> MatchResult {
        let failing_offsets = self.known_failures(next);
        let mut offset = from;
        while offset < failing_offsets.start || failing_offsets.end <= offset {
            if let Some(end) = self.match_rest(offset, next.after_repetition())? {
                return Ok(Some(end));
            }
            if !self.matches_class(offset, class)? {
                return self.record_failure(next, from..offset + 1);
            }
            offset += 1;
        }
        self.record_failure(next, from.min(failing_offsets.start)..failing_offsets.end)
    }

    fn known_failures(&self, cursor: PatternCursor) -> Range<usize> {
        self.failed_ranges.get(cursor.repetition_index).cloned().unwrap_or_default()
    }

    /// Memoizes that matching fails from the text offsets in `starts`, and returns "no match".
    fn record_failure(&mut self, cursor: PatternCursor, starts: Range<usize>) -> MatchResult {
        if self.memoizes_failures {
            if self.failed_ranges.len() <= cursor.repetition_index {
                self.failed_ranges.resize(cursor.repetition_index + 1, 0..0);
            }
            self.failed_ranges[cursor.repetition_index] = starts;
        }
        Ok(None)
    }

    fn open_capture(
        &mut self,
        offset: usize,
        next: PatternCursor,
        capture: Capture,
    ) -> MatchResult {
        if self.captures.len() == CAPTURES_MAX {
            return Err(MatchError::Pattern("too many captures"));
        }

        self.captures.push(capture);
        let match_end = self.match_rest(offset, next)?;
        if match_end.is_none() {
            self.captures.pop();
        }
        Ok(match_end)
    }

    fn close_capture(&mut self, offset: usize, next: PatternCursor) -> MatchResult {
        for index in (0..self.captures.len()).rev() {
            let Capture::Open(start) = self.captures[index] else { continue };
            self.captures[index] = Capture::Text(start, offset);
            let match_end = self.match_rest(offset, next)?;
            if match_end.is_none() {
                self.captures[index] = Capture::Open(start);
            }
            return Ok(match_end);
        }
        Err(MatchError::Pattern("invalid pattern capture"))
    }

    /// Matches a balanced pair, `%bxy`.
    fn match_balanced(&mut self, from: usize, open: u8, close: u8) -> MatchResult {
        if self.text.get(from) != Some(&open) {
            return Ok(None);
        }

        let mut depth = 1_usize;
        for offset in from + 1..self.text.len() {
            self.add_steps(1)?;
            if self.text[offset] == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if self.text[offset] == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches a frontier, `%f[set]`. The text is treated as surrounded by zero bytes.
    fn match_frontier(&mut self, offset: usize, set: &[u8]) -> MatchResult {
        self.add_steps(set.len() / 2)?;
        let previous_byte = if offset == 0 { 0 } else { self.text[offset - 1] };
        let current_byte = self.text.get(offset).copied().unwrap_or(0);
        Ok((!is_in_class(previous_byte, set) && is_in_class(current_byte, set)).then_some(offset))
    }

    /// Matches a back reference, `%1` to `%9`.
    fn match_back_reference(&mut self, offset: usize, digit: u8) -> MatchResult {
        let index = digit.checked_sub(b'1').map(usize::from);
        match index.and_then(|index| self.captures.get(index).copied()) {
            None | Some(Capture::Open(_)) => Err(MatchError::Pattern("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Text(start, end)) => {
                self.add_steps((end - start) / BYTES_PER_STEP)?;
                let matches_capture = self.text[offset..].starts_with(&self.text[start..end]);
                Ok(matches_capture.then_some(offset + end - start))
            }
        }
    }
}

/// Returns the class with which a pattern begins: a byte, `%x`, or a set with its brackets.
fn class_at(pattern: &[u8]) -> Result<&[u8], MatchError> {
    match pattern {
        [b'%'] => Err(MatchError::Pattern("malformed pattern (ends with '%')")),
        [b'%', ..] => Ok(&pattern[..2]),
        [b'[', rest @ ..] => {
            // A `]` directly after `[` or `[^` is a member of the set, and doesn't close it.
            let mut offset = if rest.first() == Some(&b'^') { 2 } else { 1 };
            while offset < pattern.len() {
                offset += if pattern[offset] == b'%' { 2 } else { 1 };
                if offset < pattern.len() && pattern[offset] == b']' {
                    return Ok(&pattern[..offset + 1]);
                }
            }
            Err(MatchError::Pattern("malformed pattern (missing ']')"))
        }
        _ => Ok(&pattern[..1]),
    }
}

fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_in_named_class(byte, *letter),
        [b'[', b'^', set @ ..] => !is_in_set(byte, set),
        [b'[', set @ ..] => is_in_set(byte, set),
        _ => class[0] == byte,
    }
}

/// Returns whether `byte` is in `set`, which includes its closing bracket.
fn is_in_set(byte: u8, mut set: &[u8]) -> bool {
    loop {
        let (is_in, bytes) = match set {
            [] | [_] => return false,
            [b'%', letter, ..] => (is_in_named_class(byte, *letter), 2),
            [first, b'-', last, _, ..] => (*first <= byte && byte <= *last, 3),
            [literal, ..] => (*literal == byte, 1),
        };
        if is_in {
            return true;
        }
        set = &set[bytes..];
    }
}

/// Returns whether `byte` is in a named class such as `%a`, in the C locale.
fn is_in_named_class(byte: u8, letter: u8) -> bool {
    let is_member = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    // An uppercase letter selects the complement of the class.
    is_member == letter.is_ascii_lowercase()
}
