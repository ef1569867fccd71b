//! Glob patterns for key names: `*`, `?`, `[a-z]`, `[^a]`, and `\` to escape a character.

use crate::budget::{Budget, Work};

/// Returns whether `text` matches the glob `pattern`.
///
/// Matching can take up to `pattern.len() * text.len()` steps, and each is charged to `budget`.
/// Once the budget is exhausted this returns `false`, and the caller must refuse the command.
#[must_use]
pub fn matches(pattern: &[u8], text: &[u8], budget: &Budget) -> bool {
    let mut pattern_offset = 0;
    let mut text_offset = 0;
    // The backtracking point: the offsets in the pattern and text after the last `*`.
    let mut last_star = None;

    while !budget.is_spent() {
        budget.spend(Work::pattern(1));
        if pattern.get(pattern_offset) == Some(&b'*') {
            pattern_offset += 1;
            last_star = Some((pattern_offset, text_offset));
            continue;
        }
        if pattern_offset == pattern.len() && text_offset == text.len() {
            return true;
        }

        let matched_element_len = text
            .get(text_offset)
            .and_then(|byte| match_first_element(&pattern[pattern_offset..], *byte, budget));
        if let Some(matched_element_len) = matched_element_len {
            pattern_offset += matched_element_len;
            text_offset += 1;
            continue;
        }

        // Backtrack: let the last `*` match one more byte.
        let Some((after_star, star_text_offset)) = last_star else { return false };
        if star_text_offset >= text.len() {
            return false;
        }
        pattern_offset = after_star;
        text_offset = star_text_offset + 1;
        last_star = Some((pattern_offset, text_offset));
    }
    false
}

/// Returns the length of the pattern's first element if it matches `byte`.
fn match_first_element(pattern: &[u8], byte: u8, budget: &Budget) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'\\', literal, ..] => (*literal == byte).then_some(2),
        [b'[', rest @ ..] => {
            let (is_in_class, len) = match_class(rest, byte);
            budget.spend(Work::pattern(len));
            is_in_class.then_some(len + 1)
        }
        [literal, ..] => (*literal == byte).then_some(1),
        [] => None,
    }
}

/// Matches `byte` against a character class. `rest` is the pattern after the opening `[`. Returns
/// whether the byte matches, and how many bytes of `rest` belong to the class.
fn match_class(rest: &[u8], byte: u8) -> (bool, usize) {
    let is_negated = rest.first() == Some(&b'^');
    let mut offset = usize::from(is_negated);
    let mut is_in_class = false;

    while let Some(next) = rest.get(offset).filter(|next| **next != b']') {
        match rest[offset..] {
            [b'\\', literal, ..] => {
                is_in_class |= literal == byte;
                offset += 2;
            }
            [from, b'-', to, ..] => {
                is_in_class |= (from.min(to)..=from.max(to)).contains(&byte);
                offset += 3;
            }
            _ => {
                is_in_class |= *next == byte;
                offset += 1;
            }
        }
    }

    // The length includes the closing `]`, unless the pattern ends without it.
    (is_in_class != is_negated, (offset + 1).min(rest.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_matching_agrees_with_redis() {
        for (pattern, text, is_match) in [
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
                is_match,
                "{pattern} {text}"
            );
        }
    }

    /// Returns whether the text matches, and whether the budget is spent afterwards.
    fn match_with_budget(pattern: &str, text: &str) -> (bool, bool) {
        let budget = Budget::new(Work::STEP);
        let is_match = matches(pattern.as_bytes(), text.as_bytes(), &budget);
        assert!(budget.spent() <= Work::STEP + Work::pattern(pattern.len() + 1));
        (is_match, budget.is_spent())
    }

    #[test]
    fn budget_stops_only_patterns_with_expensive_backtracking() {
        let long_text = "a".repeat(250_000);

        // These patterns take linear time, so they stay within the budget.
        assert_eq!(match_with_budget(&("a*".repeat(500) + "c"), &long_text), (false, false));
        assert_eq!(match_with_budget("*a", &long_text), (true, false));

        // These patterns take quadratic time, so they exhaust the budget.
        assert_eq!(
            match_with_budget(&format!("*{}b", &long_text[..125_000]), &long_text),
            (false, true)
        );
        assert_eq!(
            match_with_budget(&format!("*[{}]", "b".repeat(100_000)), &long_text),
            (false, true)
        );
    }
}
