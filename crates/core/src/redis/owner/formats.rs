//! Finds the user in a serialized session: JSON, pickle, msgpack or PHP's formats.
//!
//! Each reader follows the structure of its format from the first byte, and skips all that is not
//! on the way to the place. It never searches for a name, so text that a user typed can't be taken
//! for a field. It never validates what it skips, so such text can't hide the user either. No
//! reader recurses, builds an object, or trusts a length. If a field occurs twice, the last one
//! counts, as in the parsers of apps.
//!
//! Apply uses the results, so they can only change with a level.

mod json;
mod msgpack;
mod php;
mod pickle;

use crate::ids::SubjectId;

/// What a value contains at a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlaceContent {
    /// A user.
    Subject(SubjectId),
    /// Nothing, or null: nobody is logged in.
    Nothing,
    /// Something that can't be a subject, such as an object.
    NoId,
    /// Unknown: the value begins like a known format, and doesn't continue so.
    Malformed,
    /// Unknown: the value has no known format. It may be compressed or encrypted.
    OtherFormat,
}

impl PlaceContent {
    /// The content of a place that contains a text.
    pub(super) fn of_text(text: &[u8]) -> Self {
        if text.is_empty() {
            return Self::Nothing;
        }
        let subject = str::from_utf8(text).ok().and_then(|text| SubjectId::new(text).ok());
        subject.map_or(Self::NoId, Self::Subject)
    }

    fn of_number(number: i128) -> Self {
        Self::of_text(number.to_string().as_bytes())
    }
}

/// Whether a value begins like a format, and its reader, which returns `None` if it is malformed.
type Format = (fn(&[u8]) -> bool, fn(&[u8], &[&str]) -> Option<PlaceContent>);

/// PHP's sessions come last: they begin with any name.
const FORMATS: [Format; 5] = [
    (json::begins, json::read),
    (pickle::begins, pickle::read),
    (msgpack::begins, msgpack::read),
    (php::begins, php::read),
    (php::begins_session, php::read_session),
];

/// Reads what a value contains at a place, given as the names of nested fields.
#[must_use]
pub fn read_place(value: &[u8], path: &[&str]) -> PlaceContent {
    // Laravel's cache serializes the session a second time.
    let value = php::string(value).unwrap_or(value);
    let mut content =
        if value.is_empty() { PlaceContent::Nothing } else { PlaceContent::OtherFormat };
    for (_, read) in FORMATS.iter().filter(|(begins, _)| begins(value)) {
        match read(value, path) {
            Some(found) => return found,
            None => content = PlaceContent::Malformed,
        }
    }
    content
}

/// The bytes that a reader has not passed yet.
#[derive(Clone, Copy)]
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    /// Passes these bytes, if they come next.
    fn expect(&mut self, bytes: &[u8]) -> Option<()> {
        self.0 = self.0.strip_prefix(bytes)?;
        Some(())
    }

    /// Returns the bytes before the next `end`, and passes that, too.
    fn until(&mut self, end: u8) -> Option<&'a [u8]> {
        let before = self.take(self.0.iter().position(|byte| *byte == end)?)?;
        self.byte().map(|_| before)
    }

    /// The bytes that were passed since `earlier`.
    fn since(self, earlier: Self) -> &'a [u8] {
        &earlier.0[..earlier.0.len() - self.0.len()]
    }
}

/// The number with these bytes, the most significant first; `None` if it has too many.
fn integer<'a>(mut bytes: impl Iterator<Item = &'a u8>, is_signed: bool) -> Option<i128> {
    let Some(first) = bytes.next() else { return Some(0) };
    let first = if is_signed { i128::from(first.cast_signed()) } else { i128::from(*first) };
    bytes.try_fold(first, |number, byte| number.checked_mul(256)?.checked_add(i128::from(*byte)))
}
