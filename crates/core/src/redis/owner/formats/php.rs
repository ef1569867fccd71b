//! Reads a field path in PHP's `serialize` format, and in its sessions: `name|value name|value`.
//!
//! A path may continue into a string that contains a serialized array or object, which is how
//! Symfony stores its token.

use super::{PathContent, RemainingInput};

/// The beginning of a value, or the end of a collection.
enum PhpToken<'a> {
    /// Either value means that no user is logged in.
    NullOrFalse,
    Text(&'a [u8]),
    /// An integer, in digits.
    Number(&'a [u8]),
    /// The start of an array, which is followed by its keys and values.
    Array,
    Object,
    /// The closing brace of an array or object.
    End,
    /// An object that has serialized itself into these bytes.
    Custom(&'a [u8]),
    /// A float, `true`, a case of an enum, or a reference.
    Other,
}

pub(super) fn matches_format(value: &[u8]) -> bool {
    matches!(read_token(&mut RemainingInput(value)), Some(PhpToken::Array | PhpToken::Object))
}

/// Detects PHP's session format. The first name must be plausible, or a `|` in user input could
/// make another format look like a session.
pub(super) fn detect_session(value: &[u8]) -> bool {
    let mut input = RemainingInput(value);
    let is_in_name = |character: char| !character.is_control() && !"\"{".contains(character);
    let name = input.take_until(b'|').and_then(|name| str::from_utf8(name).ok());
    name.is_some_and(|name| name.chars().all(is_in_name)) && read_token(&mut input).is_some()
}

/// Returns the string's content if `value` consists of one serialized PHP string, or else `None`.
pub(super) fn unwrap_string(value: &[u8]) -> Option<&[u8]> {
    let mut input = RemainingInput(value);
    let PhpToken::Text(text) = read_token(&mut input)? else { return None };
    input.0.is_empty().then_some(text)
}

/// Returns the content of a PHP session at `path`, or `None` if the session is malformed.
pub(super) fn read_session(value: &[u8], path: &[&str]) -> Option<PathContent> {
    let (name, path) = path.split_first()?;
    let mut input = RemainingInput(value);
    let mut matching_value = None;
    while !input.0.is_empty() {
        let key = input.take_until(b'|')?;
        let field = skip_value(&mut input)?;
        if key == name.as_bytes() {
            matching_value = Some(field);
        }
    }

    match matching_value {
        Some(field) => read(field, path),
        None => Some(PathContent::Nothing),
    }
}

/// Returns the content of a serialized PHP value at `path`, or `None` if the value is malformed.
pub(super) fn read(mut value: &[u8], path: &[&str]) -> Option<PathContent> {
    for name in path {
        // Descend into a string or custom object that contains a serialized array or object.
        if let PhpToken::Text(inner) | PhpToken::Custom(inner) =
            read_token(&mut RemainingInput(value))?
            && matches_format(inner)
        {
            value = inner;
        }

        let mut input = RemainingInput(value);
        let field_value = match read_token(&mut input)? {
            PhpToken::Array => find_field(input, name, |key| key)?,
            PhpToken::Object => find_field(input, name, without_class)?,
            PhpToken::Custom(_) | PhpToken::Other => return Some(PathContent::NoId),
            _ => None,
        };
        let Some(field_value) = field_value else { return Some(PathContent::Nothing) };
        value = field_value;
    }

    Some(match read_token(&mut RemainingInput(value))? {
        PhpToken::NullOrFalse => PathContent::Nothing,
        PhpToken::Text(text) | PhpToken::Number(text) => PathContent::from_text(text),
        _ => PathContent::NoId,
    })
}

/// Strips the class prefix, enclosed in zero bytes, from a private or protected property's name.
fn without_class(property: &[u8]) -> &[u8] {
    let mut input = RemainingInput(property);
    let has_class = input.expect(b"\0").is_some() && input.take_until(0).is_some();
    if has_class { input.0 } else { property }
}

/// Returns the value of the last field called `name`, or `Some(None)` if there is no such field.
/// Returns `None` unless `input` is exactly the fields and closing brace of an array or object.
fn find_field<'a>(
    mut input: RemainingInput<'a>,
    name: &str,
    normalize_key: fn(&[u8]) -> &[u8],
) -> Option<Option<&'a [u8]>> {
    let mut matching_value = None;
    while input.0 != b"}" {
        let (PhpToken::Text(key) | PhpToken::Number(key)) = read_token(&mut input)? else {
            return None;
        };
        let value = skip_value(&mut input)?;
        if normalize_key(key) == name.as_bytes() {
            matching_value = Some(value);
        }
    }
    Some(matching_value)
}

/// Consumes one value, and returns its bytes.
fn skip_value<'a>(input: &mut RemainingInput<'a>) -> Option<&'a [u8]> {
    let start = *input;
    let mut depth = 0_usize;
    loop {
        match read_token(input)? {
            PhpToken::Array | PhpToken::Object => depth += 1,
            PhpToken::End => depth = depth.checked_sub(1)?,
            _ => {}
        }
        if depth == 0 {
            return Some(input.consumed_since(start));
        }
    }
}

/// Reads one token, such as `i:42;`, `s:5:"alice";` or `a:2:{`. The first letter is its type.
fn read_token<'a>(input: &mut RemainingInput<'a>) -> Option<PhpToken<'a>> {
    let tag = input.read_byte()?;
    match tag {
        b'}' => return Some(PhpToken::End),
        b'N' => return input.expect(b";").map(|()| PhpToken::NullOrFalse),
        _ => input.expect(b":")?,
    }

    Some(match tag {
        b'i' => PhpToken::Number(input.take_until(b';')?),
        // `b:0;` is `false`, which means that no user is logged in.
        b'b' if input.expect(b"0;").is_some() => PhpToken::NullOrFalse,
        // `true`, a float, or a reference to an earlier value.
        b'b' | b'd' | b'r' | b'R' => {
            input.take_until(b';')?;
            PhpToken::Other
        }
        b's' => PhpToken::Text(read_length_prefixed(input, b"\"", b"\";")?),
        // An enum case, such as `E:10:"Role:Admin";`.
        b'E' => {
            read_length_prefixed(input, b"\"", b"\";")?;
            PhpToken::Other
        }
        b'a' => {
            open_collection(input)?;
            PhpToken::Array
        }
        b'O' => {
            // Skip the class name.
            read_length_prefixed(input, b"\"", b"\":")?;
            open_collection(input)?;
            PhpToken::Object
        }
        b'C' => {
            // Skip the class name.
            read_length_prefixed(input, b"\"", b"\":")?;
            PhpToken::Custom(read_length_prefixed(input, b"{", b"}")?)
        }
        _ => return None,
    })
}

fn read_length(input: &mut RemainingInput<'_>) -> Option<usize> {
    str::from_utf8(input.take_until(b':')?).ok()?.parse().ok()
}

/// Consumes a collection's field count and opening brace.
fn open_collection(input: &mut RemainingInput<'_>) -> Option<()> {
    read_length(input)?;
    input.expect(b"{")
}

/// Reads a length-prefixed byte string between two delimiters.
fn read_length_prefixed<'a>(
    input: &mut RemainingInput<'a>,
    opening_delimiter: &[u8],
    closing_delimiter: &[u8],
) -> Option<&'a [u8]> {
    let bytes = read_length(input)?;
    input.expect(opening_delimiter)?;
    let content = input.take(bytes)?;
    input.expect(closing_delimiter)?;
    Some(content)
}
