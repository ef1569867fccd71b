//! Makes untrusted text safe to print on a terminal by escaping control and formatting characters.
//! This keeps a stored value, such as a user agent, from changing colours, starting a new line, or
//! reversing the direction of adjacent text.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns whether a character controls the terminal, or is invisible.
fn needs_escaping(character: char) -> bool {
    match character {
        // Allow the zero-width non-joiner and joiner, which some languages need for correct
        // spelling.
        '\u{200c}' | '\u{200d}' => false,
        // The soft hyphen, direction marks, and zero-width spaces.
        '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{feff}' => true,
        // Line separators, direction overrides, and invisible operators.
        '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => true,
        // Unicode's invisible interlinear annotation characters and tag characters.
        '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}' => true,
        other => other.is_control(),
    }
}

/// Escapes unsafe characters, including newlines.
pub fn line(text: &str) -> Cow<'_, str> {
    escape_where(text, needs_escaping)
}

/// Escapes unsafe characters, except newlines.
pub fn lines(text: &str) -> Cow<'_, str> {
    escape_where(text, |character| character != '\n' && needs_escaping(character))
}

fn escape_where(text: &str, predicate: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&predicate) {
        return text.into();
    }

    let mut escaped_text = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if predicate(character) {
            escaped_text.extend(character.escape_default())
        } else {
            escaped_text.push(character)
        }
    }
    escaped_text.into()
}

/// Escapes unsafe characters in single-line JSON without changing its value.
pub fn json(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escaping) {
        return text.into();
    }

    let mut escaped_text = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if !needs_escaping(character) {
            escaped_text.push(character);
            continue;
        }

        // In serde_json's output, unsafe characters occur only inside strings, so a `\u` escape is
        // always valid here.
        for unit in character.encode_utf16(&mut [0; 2]) {
            // Writing to a String can't fail.
            let _ = write!(escaped_text, "\\u{unit:04x}");
        }
    }
    escaped_text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_non_latin_text_is_kept() {
        let escaped_line = line("a\u{1b}[31mRED\nstate \u{202e}daed\u{9b}2J\r\u{7f}");
        assert_eq!(escaped_line, "a\\u{1b}[31mRED\\nstate \\u{202e}daed\\u{9b}2J\\r\\u{7f}");

        for plain in ["", "café, שלום, नमस्ते", "می\u{200c}خواهم", "👩\u{200d}💻", "C:\\new"]
        {
            assert_eq!(line(plain), plain);
        }
        assert_eq!(lines("one\ntwo\u{7}"), "one\ntwo\\u{7}");
    }

    #[test]
    fn escaping_preserves_json_value() {
        let value = serde_json::json!({ "a": "x\u{9b}\u{202e}\u{e0041}\n\u{1b}" });
        let text = value.to_string();
        let escaped_json = json(&text);
        assert!(!escaped_json.contains(needs_escaping), "{escaped_json}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped_json).unwrap(), value);
    }
}
