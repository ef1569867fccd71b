//! Finds the user in a serialized session: JSON, pickle, msgpack or PHP's formats.
//!
//! Each parser follows the structure of its format from the first byte, and skips everything off
//! the path. It never searches for a name, so user input can't be mistaken for a field. It never
//! validates what it skips, so user input can't hide the user id either. No parser recurses, builds
//! an object, or trusts a length. If a field occurs twice, the last occurrence wins, as in the
//! parsers of apps.
//!
//! The state machine stores the results, and all nodes must agree on them. Any change to a parser's
//! behaviour therefore needs a new feature level.

mod json;
mod msgpack;
mod php;
mod pickle;

use crate::ids::SubjectId;

/// The content of a serialized value at a field path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathContent {
    /// The field contains this user id.
    Subject(SubjectId),
    /// No user is logged in: the field is missing, null, false or an empty string.
    Nothing,
    /// The user is unknown: the field has a value, but not a valid id. Examples are an object and
    /// `true`.
    NoId,
    /// The value starts like a known format, but fails to parse.
    Malformed,
    /// Unknown: the value has no known format. It may be compressed or encrypted.
    OtherFormat,
}

impl PathContent {
    /// Interprets a string as a subject id.
    pub(super) fn from_text(text: &[u8]) -> Self {
        if text.is_empty() {
            return Self::Nothing;
        }
        let subject = str::from_utf8(text).ok().and_then(|text| SubjectId::new(text).ok());
        subject.map_or(Self::NoId, Self::Subject)
    }

    fn from_number(number: i128) -> Self {
        Self::from_text(number.to_string().as_bytes())
    }
}

/// A format's detector and its parser. The parser returns `None` for malformed input.
type FormatParser = (fn(&[u8]) -> bool, fn(&[u8], &[&str]) -> Option<PathContent>);

/// The formats in detection order. PHP sessions come last, because they can start with any name.
const FORMATS: [FormatParser; 5] = [
    (json::matches_format, json::read),
    (pickle::matches_format, pickle::read),
    (msgpack::matches_format, msgpack::read),
    (php::matches_format, php::read),
    (php::detect_session, php::read_session),
];

/// Returns the content of a serialized value at `path`, a list of nested field names.
#[must_use]
pub fn read_path(value: &[u8], path: &[&str]) -> PathContent {
    // Laravel's cache wraps the serialized session in a serialized PHP string. Unwrap it.
    let value = php::unwrap_string(value).unwrap_or(value);

    // Several detectors may match. The first format that parses wins.
    let mut content =
        if value.is_empty() { PathContent::Nothing } else { PathContent::OtherFormat };
    for (_, read) in FORMATS.iter().filter(|(detect, _)| detect(value)) {
        match read(value, path) {
            Some(found) => return found,
            None => content = PathContent::Malformed,
        }
    }
    content
}

/// The input that a parser has not consumed yet.
#[derive(Clone, Copy)]
struct RemainingInput<'a>(&'a [u8]);

impl<'a> RemainingInput<'a> {
    fn read_byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    /// Consumes `bytes` if the input starts with them.
    fn expect(&mut self, bytes: &[u8]) -> Option<()> {
        self.0 = self.0.strip_prefix(bytes)?;
        Some(())
    }

    /// Consumes the input through the next `delimiter`, and returns the bytes before it.
    fn take_until(&mut self, delimiter: u8) -> Option<&'a [u8]> {
        let bytes_before_delimiter =
            self.take(self.0.iter().position(|byte| *byte == delimiter)?)?;
        self.read_byte()?;
        Some(bytes_before_delimiter)
    }

    /// Returns the bytes consumed since `earlier`.
    fn consumed_since(self, earlier: Self) -> &'a [u8] {
        &earlier.0[..earlier.0.len() - self.0.len()]
    }
}

/// Decodes a big-endian integer. Returns `None` on overflow.
fn decode_integer<'a>(mut bytes: impl Iterator<Item = &'a u8>, is_signed: bool) -> Option<i128> {
    let Some(first) = bytes.next() else { return Some(0) };
    let first = if is_signed { i128::from(first.cast_signed()) } else { i128::from(*first) };
    bytes.try_fold(first, |number, byte| number.checked_mul(256)?.checked_add(i128::from(*byte)))
}
