//! Glob patterns for key names: `*`, `?`, `[a-z]`, `[^a]`, and `\` to escape a character.

use crate::budget::{Budget, Work};

/// Returns whether `text` matches `pattern`. Each step, up to the product of their lengths, is
/// charged to the budget. Once the budget is exhausted nothing matches, and the caller must refuse
/// the command.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8], budget: &Budget) -> bool {
    let mut at = 0;
    let mut read = 0;
    // The backtracking point: the offsets in the pattern and text after the last `*`.
    let mut star = None;
    while !budget.is_spent() {
        budget.spend(Work::pattern(1));
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            star = Some((at, read));
            continue;
        }
        if at == pattern.len() && read == text.len() {
            return true;
        }
        let len = text.get(read).and_then(|byte| first_matches(&pattern[at..], *byte, budget));
        if let Some(len) = len {
at += len;
read += 1;
            continue;
        }
        // Backtrack: let the last `*` match one more byte.
        let Some((after, from)) = star.filter(|(_, from)| *from < text.len()) else { return false };
at = after;
read = from + 1;
        star = Some((at, read));
    }
    false
}

/// Returns the length of the pattern's first element if it matches `byte`.
fn first_matches(pattern: &[u8], byte: u8, budget: &Budget) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'\\', plain, ..] => (*plain == byte).then_some(2),
        [b'[', rest @ ..] => {
            let (is_in, len) = class(rest, byte);
            budget.spend(Work::pattern(len));
            is_in.then_some(len + 1)
        }
        [plain, ..] => (*plain == byte).then_some(1),
        [] => None,
    }
}

/// Returns whether `byte` is in the character class after `[`, and the class's remaining length.
fn class(rest: &[u8], byte: u8) -> (bool, usize) {
    let excludes = rest.first() == Some(&b'^');
    let mut at = usize::from(excludes);
    let mut found = false;
    while let Some(next) = rest.get(at).filter(|next| **next != b']') {
        match rest[at..] {
            [b'\\', plain, ..] => {
                found |= plain == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                found |= (from.min(to)..=from.max(to)).contains(&byte);
                at += 3;
            }
            _ => {
                found |= *next == byte;
                at += 1;
            }
        }
    }
    (found != excludes, (at + 1).min(rest.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_redis() {
        for (pattern, text, is) in [
            ("*", "", true),
            ("*", "anything", true),
            ("", "", true),
            ("", "a", false),
            ("sess:*", "sess:1", true),
            ("sess:*", "ses:1", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[^e]llo", "hbllo", true),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hbllo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("[\\]]", "]", true),
            ("[abc", "b", true),
            ("a*b*c", "a12b34c", true),
            ("a*b*c", "a12b34", false),
            ("*a", "aaab", false),
            ("*\\", "a\\", true),
        ] {
            let budget = Budget::new(Work::STEP);
            assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), &budget),
                is,
                "{pattern} {text}"
            );
        }
    }

    /// Returns whether the text matches, and whether the budget is spent afterwards.
    fn try_long(pattern: &str, text: &str) -> (bool, bool) {
        let budget = Budget::new(Work::STEP);
        let is = matches(pattern.as_bytes(), text.as_bytes(), &budget);
        assert!(budget.spent() <= Work::STEP + Work::pattern(pattern.len() + 1));
        (is, budget.is_spent())
    }

    #[test]
    fn many_stars_cost_little_and_endless_searches_end_with_the_budget() {
        let long = "a".repeat(250_000);
        assert_eq!(try_long(&("a*".repeat(500) + "c"), &long), (false, false));
        assert_eq!(try_long("*a", &long), (true, false));
        assert_eq!(try_long(&format!("*{}b", &long[..125_000]), &long), (false, true));
        assert_eq!(try_long(&format!("*[{}]", "b".repeat(100_000)), &long), (false, true));
    }
}
