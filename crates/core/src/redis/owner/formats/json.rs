//! Reads a field path in JSON. Values are skipped by quotes and brackets alone, which tolerates the
//! non-standard JSON that apps write, such as `NaN` or a lone surrogate.

use std::borrow::Cow;

use super::{PathContent, RemainingInput};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

fn trimmed(value: &[u8]) -> &[u8] {
    value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(value).trim_ascii()
}

pub(super) fn matches_format(value: &[u8]) -> bool {
    trimmed(value).starts_with(b"{")
}

/// Returns the content of a JSON object at `path`, or `None` if the JSON is malformed.
pub(super) fn read(value: &[u8], path: &[&str]) -> Option<PathContent> {
    let mut value = trimmed(value);
    for name in path {
        let field_value = if value.starts_with(b"{") { find_field(value, name)? } else { None };
        let Some(field_value) = field_value else { return Some(PathContent::Nothing) };
        value = field_value;
    }

    Some(match value {
        // Either value means that no user is logged in.
        b"null" | b"false" => PathContent::Nothing,
        [b'"', ..] => {
            unquote(value).map_or(PathContent::NoId, |text| PathContent::from_text(&text))
        }
        // A numeric id is used exactly as it is written.
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => PathContent::from_text(value),
        _ => PathContent::NoId,
    })
}

/// Returns the value of the last field called `name`, or `Some(None)` if there is no such field.
/// Returns `None` unless `object` is exactly one JSON object.
fn find_field<'a>(object: &'a [u8], name: &str) -> Option<Option<&'a [u8]>> {
    let mut input = RemainingInput(object.strip_prefix(b"{")?.strip_suffix(b"}")?.trim_ascii());
    let mut matching_value = None;
    while !input.0.is_empty() {
        let key = skip_value(&mut input).filter(|key| key.starts_with(b"\""))?;
        input.expect(b":")?;
        let value = skip_value(&mut input)?;

        // Don't unescape keys that are too long to match: an escaped character has at most six
        // bytes, and the quotes add two.
        if key.len() <= 6 * name.len() + 2
            && unquote(key).is_some_and(|key| *key == *name.as_bytes())
        {
            matching_value = Some(value);
        }

        if !input.0.is_empty() {
            input.expect(b",")?;
        }
    }
    Some(matching_value)
}

/// Consumes one value and the surrounding whitespace, and returns the value.
fn skip_value<'a>(input: &mut RemainingInput<'a>) -> Option<&'a [u8]> {
    input.0 = input.0.trim_ascii_start();
    let start = *input;
    let mut depth = 0_usize;
    loop {
        match input.read_byte()? {
            b'"' => skip_string(input)?,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            _ if depth > 0 => {}
            _ => {
                // Consume the rest of a number, or of a literal such as `true` or `NaN`.
                let is_in_word = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                input.take(input.0.iter().take_while(is_in_word).count())?;
            }
        }

        if depth == 0 {
            let value = input.consumed_since(start);
            input.0 = input.0.trim_ascii_start();
            return Some(value);
        }
    }
}

/// Consumes a string through its closing quote. The opening quote must already be consumed.
fn skip_string(input: &mut RemainingInput<'_>) -> Option<()> {
    loop {
        match input.read_byte()? {
            b'"' => return Some(()),
            // Skip the escaped byte, which may be a quote.
            b'\\' => input.read_byte()?,
            other => other,
        };
    }
}

/// Unquotes a string. Returns `None` if it contains an invalid escape.
fn unquote(string: &[u8]) -> Option<Cow<'_, [u8]>> {
    if string.contains(&b'\\') {
        return serde_json::from_slice(string).ok().map(|text: String| text.into_bytes().into());
    }
    string.get(1..string.len() - 1).map(Cow::Borrowed)
}
