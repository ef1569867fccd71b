//! Matches the patterns of Lua 5.1, and counts its steps.
//!
//! The matcher backtracks in the same order as Lua, so it finds the same matches, and reports the
//! same pattern errors at the same point. It also memoizes where a repeated item has failed, so a
//! trim, or a search for `(.-),`, takes linear time on any text.

use std::ops::Range;

use super::budget::ScriptBudget;

/// Maximum captures per pattern, as in Lua.
const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth. Each capture and repeated item takes stack space.
const DEPTH_MAX: usize = 1_000;
/// Steps that are charged at once.
const CHARGE_EVERY: usize = 4_096;
/// Bytes that are compared or searched in one step.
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
    Open(usize),
    Text(usize, usize),
    /// A zero-based position capture.
    Position(usize),
}

/// The end offset of a match, or `None` if there is no match.
type Matched = Result<Option<usize>, MatchError>;

/// An offset in the pattern, with the number of repeated items before it.
#[derive(Clone, Copy)]
struct Place {
    at: usize,
    repeats: usize,
}

/// Matches one pattern against one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    budget: &'a ScriptBudget,
    captures: Vec<Capture>,
    /// For each repeated item, the text offsets from which matching is known to fail.
    failures: Vec<Range<usize>>,
    /// Off for patterns with a back reference, whose result also depends on the captures.
    remembers: bool,
    depth: usize,
    uncharged: usize,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher for a pattern without its `^` anchor. A zero byte ends the pattern, as in
    /// Lua 5.1.
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8], budget: &'a ScriptBudget) -> Self {
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let remembers = !pattern.windows(2).any(|two| matches!(two, [b'%', b'0'..=b'9']));
        let captures = Vec::new();
        let failures = Vec::new();
        let uncharged = pattern.len();
        Self { text, pattern, budget, captures, failures, remembers, depth: 0, uncharged }
    }

    /// Returns the first match that begins at `from`, or later unless the pattern is anchored.
    pub(super) fn find(
        &mut self,
        from: usize,
        is_anchored: bool,
    ) -> Result<Option<Range<usize>>, MatchError> {
        let mut found = None;
        let last = if is_anchored { from } else { self.text.len() };
        for start in from..=last {
            self.captures.clear();
            if let Some(end) = self.items(start, Place { at: 0, repeats: 0 })? {
                found = Some(start..end);
                break;
            }
        }
        self.charge()?;
        Ok(found)
    }

    /// The captures of the last match.
    pub(super) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    fn count(&mut self, steps: usize) -> Result<(), MatchError> {
        self.uncharged += steps;
        if self.uncharged < CHARGE_EVERY { Ok(()) } else { self.charge() }
    }

    fn charge(&mut self) -> Result<(), MatchError> {
        let steps = std::mem::take(&mut self.uncharged);
        self.budget.spend(steps).map_err(|error| MatchError::Budget(Box::new(error)))
    }

    /// Matches the rest of the pattern recursively, so that the caller can backtrack.
    fn rest(&mut self, at: usize, place: Place) -> Matched {
        if self.depth == DEPTH_MAX {
            return Err(MatchError::Pattern("pattern too complex"));
        }
        self.depth += 1;
        let matched = self.items(at, place);
        self.depth -= 1;
        matched
    }

    fn items(&mut self, mut at: usize, mut place: Place) -> Matched {
        let pattern = self.pattern;
        loop {
            self.count(1)?;
            let after = move |bytes: usize| Place { at: place.at + bytes, ..place };
            let (end, bytes) = match &pattern[place.at..] {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', ..] => return self.open(at, after(2), Capture::Position(at)),
                [b'(', ..] => return self.open(at, after(1), Capture::Open(at)),
                [b')', ..] => return self.close(at, after(1)),
                [b'%', b'b', open, close, ..] => (self.balanced(at, *open, *close)?, 4),
                [b'%', b'b', ..] => return Err(MatchError::Pattern("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    if rest.first() != Some(&b'[') {
                        return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
                    }
                    let set = class_at(rest)?;
                    (self.frontier(at, set)?, 2 + set.len())
                }
                [b'%', digit @ b'0'..=b'9', ..] => (self.reference(at, *digit)?, 2),
                rest => {
                    let class = class_at(rest)?;
                    let fits = self.fits(at, class)?;
                    let next = after(class.len() + 1);
                    match rest.get(class.len()) {
                        Some(b'?') => {
                            if fits && let Some(end) = self.rest(at + 1, next)? {
                                return Ok(Some(end));
                            }
                            (Some(at), class.len() + 1)
                        }
                        Some(b'+') if !fits => return Ok(None),
                        Some(b'+') => return self.longest(at + 1, class, next),
                        Some(b'*') => return self.longest(at, class, next),
                        Some(b'-') => return self.shortest(at, class, next),
                        _ => (fits.then_some(at + 1), class.len()),
                    }
                }
            };
            let Some(end) = end else { return Ok(None) };
            at = end;
            place = after(bytes);
        }
    }

    /// Returns whether the byte at `offset` belongs to `class`.
    fn fits(&mut self, at: usize, class: &[u8]) -> Result<bool, MatchError> {
        self.count(1 + class.len() / 4)?;
        Ok(at < self.text.len() && is_in(self.text[at], class))
    }

    /// Matches a greedy repetition (`*` or `+`).
    fn longest(&mut self, from: usize, class: &[u8], next: Place) -> Matched {
        let failed = self.failed(next);
        let mut end = from;
        if failed.start <= from && from < failed.end {
            return Ok(None);
        }
        let mut known_end = 0;
        while self.fits(end, class)? {
            if end + 1 == failed.start {
                known_end = failed.end;
                break;
            }
            end += 1;
        }
        for at in (from..end + 1).rev() {
            if let Some(end) = self.rest(at, Place { repeats: next.repeats + 1, ..next })? {
                return Ok(Some(end));
            }
        }
        self.fail(next, from..known_end.max(end + 1))
    }

    /// Matches a lazy repetition (`-`).
    fn shortest(&mut self, from: usize, class: &[u8], next: Place) -> Matched {
        let failed = self.failed(next);
        let mut at = from;
        while at < failed.start || failed.end <= at {
            if let Some(end) = self.rest(at, Place { repeats: next.repeats + 1, ..next })? {
                return Ok(Some(end));
            }
            if !self.fits(at, class)? {
                return self.fail(next, from..at + 1);
            }
            at += 1;
        }
        self.fail(next, from.min(failed.start)..failed.end)
    }

    fn failed(&self, place: Place) -> Range<usize> {
        self.failures.get(place.repeats).cloned().unwrap_or_default()
    }

    fn fail(&mut self, place: Place, starts: Range<usize>) -> Matched {
        if self.remembers {
            if self.failures.len() <= place.repeats {
                self.failures.resize(place.repeats + 1, 0..0);
            }
            self.failures[place.repeats] = starts;
        }
        Ok(None)
    }

    fn open(&mut self, at: usize, next: Place, capture: Capture) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err(MatchError::Pattern("too many captures"));
        }
        self.captures.push(capture);
        let matched = self.rest(at, next)?;
        if matched.is_none() {
            self.captures.pop();
        }
        Ok(matched)
    }

    fn close(&mut self, at: usize, next: Place) -> Matched {
        for index in (0..self.captures.len()).rev() {
            let Capture::Open(start) = self.captures[index] else { continue };
            self.captures[index] = Capture::Text(start, at);
            let matched = self.rest(at, next)?;
            if matched.is_none() {
                self.captures[index] = Capture::Open(start);
            }
            return Ok(matched);
        }
        Err(MatchError::Pattern("invalid pattern capture"))
    }

    /// Matches a balanced pair, `%bxy`.
    fn balanced(&mut self, from: usize, open: u8, close: u8) -> Matched {
        if self.text.get(from) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for at in from + 1..self.text.len() {
            self.count(1)?;
            if self.text[at] == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if self.text[at] == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches a frontier, `%f[set]`. The text is treated as surrounded by zero bytes.
    fn frontier(&mut self, at: usize, set: &[u8]) -> Matched {
        self.count(set.len() / 2)?;
        let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
        let here = self.text.get(at).copied().unwrap_or(0);
        Ok((!is_in(before, set) && is_in(here, set)).then_some(at))
    }

    /// Matches a back reference, `%1` to `%9`.
    fn reference(&mut self, at: usize, digit: u8) -> Matched {
        let index = digit.checked_sub(b'1').map(usize::from);
        match index.and_then(|index| self.captures.get(index).copied()) {
            None | Some(Capture::Open(_)) => Err(MatchError::Pattern("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Text(start, end)) => {
                self.count((end - start) / BYTES_PER_STEP)?;
                let is_same = self.text[at..].starts_with(&self.text[start..end]);
                Ok(is_same.then_some(at + end - start))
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
            // The first byte of a set never ends it.
            let mut at = if rest.first() == Some(&b'^') { 2 } else { 1 };
            while at < pattern.len() {
                at += if pattern[at] == b'%' { 2 } else { 1 };
                if at < pattern.len() && pattern[at] == b']' {
                    return Ok(&pattern[..at + 1]);
                }
            }
            Err(MatchError::Pattern("malformed pattern (missing ']')"))
        }
        _ => Ok(&pattern[..1]),
    }
}

fn is_in(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => is_of_kind(byte, *letter),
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
            [b'%', letter, ..] => (is_of_kind(byte, *letter), 2),
            [first, b'-', last, _, ..] => (*first <= byte && byte <= *last, 3),
            [one, ..] => (*one == byte, 1),
        };
        if is_in {
            return true;
        }
        set = &set[bytes..];
    }
}

/// Returns whether `byte` is in a named class such as `%a`, in the C locale.
fn is_of_kind(byte: u8, letter: u8) -> bool {
    let is = match letter.to_ascii_lowercase() {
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
    is == letter.is_ascii_lowercase()
}
