//! Describes rows for tools that inspect them: names a row's kind, checks that its value decodes,
//! and dumps its key and value as JSON.
//!
//! A dump never contains secrets. All byte values (digests, encrypted tokens, keys, values,
//! payloads) are replaced with their length. Identifiers, times, log positions, attributes and
//! reasons are printed.

pub(super) mod key;

use std::io;

use bytes::Bytes;
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use crate::codec::decode_row;
use crate::family::FamilyRow;
use crate::ids::TenantId;
use crate::maintenance::dispatch::{DecodeRow, KINDS, RowVisitor, visit_row};
use crate::record::RecordRow;
use crate::redis::{KeyValue, StoredKey};
use crate::rows::keys::{self, kind};
use crate::session::SessionRow;
use crate::tables::TablesError;

/// The name for all kinds that this release doesn't support.
const UNKNOWN_KIND_NAME: &str = "other";

/// Returns the names of all kinds, in key order.
pub fn kinds() -> impl Iterator<Item = &'static str> {
    KINDS.iter().map(|(_, name)| *name)
}

/// Returns the name of a row's kind, or `other` if this release doesn't support it.
#[must_use]
pub fn kind_name(key: &[u8]) -> &'static str {
    let entry = KINDS.iter().find(|(kind, _)| key.first() == Some(kind));
    entry.map_or(UNKNOWN_KIND_NAME, |(_, name)| *name)
}

/// Returns the key range of all rows of a kind, or `None` if there is no such kind.
#[must_use]
pub fn kind_range(kind: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let (kind, _) = KINDS.iter().find(|(_, name)| *name == kind)?;
    Some((vec![*kind], vec![kind + 1]))
}

/// Returns the tenant of a row. For an expiry or lease index entry, returns the tenant of the row
/// that the entry points to.
#[must_use]
pub fn owning_tenant(key: &[u8]) -> Option<TenantId> {
    let row_key = match key.first() {
        Some(&(kind::EXPIRY | kind::LEASE_DUE)) => keys::due_target(key)?.1,
        Some(&kind::OAUTH_CLIENT) => {
            return keys::parse_oauth_client(key).map(|(tenant, _)| tenant);
        }
        _ => key,
    };
    keys::parse_tenant(row_key)
}

/// Checks that `value` decodes as the row type that `key` implies.
///
/// # Errors
/// [`TablesError`] if the value is corrupt, or has a kind or field that this release doesn't know.
pub fn check(key: &[u8], value: &Bytes) -> Result<(), TablesError> {
    struct DecodeCheck<'a>(&'a Bytes);
    impl RowVisitor for DecodeCheck<'_> {
        type Output = Result<(), TablesError>;
        fn visit<T: Serialize>(self, decode: DecodeRow<T>) -> Self::Output {
            decode(self.0).map(drop)
        }
    }

    visit_row(key, DecodeCheck(value))
}

/// Formats a row as one line of JSON: the fields of its key, its size, and its content (`row`) or
/// the decoding error (`damaged`). Byte values are replaced with their length, to hide secrets.
#[must_use]
pub fn json(key: &[u8], value: &Bytes) -> String {
    let mut line = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut line, RedactingFormatter);
    // Writing to a vector can't fail, and all our map keys are text.
    match (RowDump { key, value }).serialize(&mut serializer) {
        Ok(()) => String::from_utf8_lossy(&line).into_owned(),
        Err(error) => serde_json::json!({ "damaged": error.to_string() }).to_string(),
    }
}

/// Returns the caller's opaque data in a row: a payload or a value.
///
/// # Errors
/// [`TablesError`] if the row can't be decoded.
pub fn payload(key: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    Ok(match key.first() {
        Some(&kind::FAMILY) => Some(FamilyRow::decode(value)?.payload),
        Some(&kind::SESSION) => Some(decode_row::<SessionRow>(value)?.payload),
        Some(&kind::RECORD) => Some(decode_row::<RecordRow>(value)?.value),
        Some(&kind::REDIS_KEY) => match decode_row::<StoredKey>(value)?.value {
            KeyValue::Text(text) => Some(text),
            _ => None,
        },
        _ => None,
    })
}

/// A JSON formatter that replaces byte arrays with their length.
struct RedactingFormatter;

impl serde_json::ser::Formatter for RedactingFormatter {
    fn write_byte_array<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        value: &[u8],
    ) -> io::Result<()> {
        write!(writer, "\"({} bytes)\"", value.len())
    }
}

struct RowDump<'a> {
    key: &'a [u8],
    value: &'a Bytes,
}

impl Serialize for RowDump<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        struct ValueSerializer<'a, M> {
            value: &'a Bytes,
            map: &'a mut M,
        }
        impl<M: serde::ser::SerializeMap> RowVisitor for ValueSerializer<'_, M> {
            type Output = Result<(), M::Error>;
            fn visit<T: Serialize>(self, decode: DecodeRow<T>) -> Self::Output {
                match decode(self.value) {
                    Ok(row) => self.map.serialize_entry("row", &row),
                    Err(error) => self.map.serialize_entry("damaged", &error.to_string()),
                }
            }
        }

        let mut map = serializer.serialize_map(None)?;
        for (name, field) in key::fields(self.key) {
            map.serialize_entry(name, &field)?;
        }
        map.serialize_entry("bytes", &self.value.len())?;
        visit_row(self.key, ValueSerializer { value: self.value, map: &mut map })?;
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_kinds_are_sorted_and_each_has_a_name_and_a_key_range() {
        assert!(KINDS.is_sorted_by(|(a, _), (b, _)| a < b));
        for (kind, name) in KINDS {
            assert_eq!(kind_name(&[*kind, 0, 0]), *name);
            assert_eq!(kind_range(name), Some((vec![*kind], vec![kind + 1])));
        }

        assert_eq!(kind_name(&[0xff]), "other");
        assert_eq!(kind_range("other"), None);
    }

    #[test]
    fn an_unreadable_row_is_marked_as_damaged() {
        let garbage = Bytes::from_static(&[1, 2, 3]);
        for (kind, _) in KINDS {
            for key in [&[*kind][..], &[*kind, 0, 9, b'a'], &[*kind, 0, 1, b'a', 77, 0xff, 0xff]] {
                let line = json(key, &garbage);
                let row: serde_json::Value = serde_json::from_str(&line).unwrap();
                assert_eq!(row["kind"], kind_name(key), "{line}");
                let is_readable = check(key, &garbage).is_ok();
                assert_eq!(row.get("damaged").is_none(), is_readable, "{line}");
            }
        }
    }
}
