//! The row of a key without its value. Decoding it skips the elements of a collection instead of
//! building them, so guards, scans and sweeps stay cheap however large the values are.

use std::fmt;

use bytes::Bytes;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer};

use super::row::{KeyExpiry, KeyOwner, KeyType, PagesHead, ends_at};
use crate::budget::Work;
use crate::codec::decode_row;
use crate::ids::{Position, UnixMs};
use crate::tables::{ReadTables, RowsResult};

/// The metadata of a Redis key: a [`super::StoredKey`] that is decoded without its value. Both
/// types decode the same bytes, so their fields must be in the same order.
#[derive(Deserialize)]
#[serde(rename(deserialize = "StoredKey"))]
pub(crate) struct KeyHead {
    value: SkippedValue,
    /// The key's expiry, if it has one.
    pub(crate) end: Option<KeyExpiry>,
    /// The log position of the key's last change.
    pub(crate) changed: Position,
    pub(crate) owner: Option<KeyOwner>,
    /// The time of the key's entry in the expiry index, at which the sweep visits it.
    pub(crate) due: Option<UnixMs>,
    pub(super) pages: Option<Box<PagesHead>>,
    long_name: Option<Bytes>,
}

/// The type and element count of a [`super::KeyValue`], decoded without its contents. Both types
/// decode the same bytes, so their variants must be in the same order.
#[derive(Deserialize)]
#[serde(rename = "KeyValue")]
enum SkippedValue {
    Text(SkippedBytes),
    Hash(Vec<(SkippedBytes, SkippedBytes)>),
    List(Vec<SkippedBytes>),
    Set(Vec<SkippedBytes>),
    Sorted(Vec<(SkippedBytes, f64)>),
}

/// Consumes a byte string during decoding, without storing it.
struct SkippedBytes;

impl<'de> Deserialize<'de> for SkippedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self)
    }
}

impl Visitor<'_> for SkippedBytes {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, _: &[u8]) -> Result<Self, E> {
        Ok(Self)
    }
}

impl KeyHead {
    /// Decodes the metadata in a Redis key's row. The value's elements are skipped, but the budget
    /// is still charged for each of them.
    pub(crate) fn decode(tables: &dyn ReadTables, row: &[u8]) -> RowsResult<Self> {
        let head: Self = decode_row(row)?;
        tables.spend(Work::visited(head.element_count()));
        Ok(head)
    }

    /// Returns the key's full name. `key_suffix` is the name part of the row key, which for a long
    /// name contains only a digest.
    pub(super) fn name<'a>(&'a self, key_suffix: &'a [u8]) -> &'a [u8] {
        self.long_name.as_deref().unwrap_or(key_suffix)
    }

    /// Returns when the key expires, either by its own expiry or with its last hash field.
    pub(super) fn ends_at(&self) -> Option<UnixMs> {
        ends_at(self.end, self.pages.as_deref())
    }

    fn element_count(&self) -> usize {
        match &self.value {
            SkippedValue::Text(_) => 0,
            SkippedValue::Hash(pairs) => 2 * pairs.len(),
            SkippedValue::List(elements) | SkippedValue::Set(elements) => elements.len(),
            SkippedValue::Sorted(pairs) => pairs.len(),
        }
    }

    /// Returns the type of the value.
    pub(super) fn kind(&self) -> KeyType {
        match self.value {
            SkippedValue::Text(_) => KeyType::Text,
            SkippedValue::Hash(_) => KeyType::Hash,
            SkippedValue::List(_) => KeyType::List,
            SkippedValue::Set(_) => KeyType::Set,
            SkippedValue::Sorted(_) => KeyType::Sorted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::ids::SubjectId;
    use crate::redis::{KeyValue, StoredKey};
    use crate::tables::MemTables;

    #[test]
    fn key_metadata_is_decoded_correctly_when_the_value_is_skipped() {
        let one = Bytes::from("one");
        let two = Bytes::from("two");

        for value in [
            KeyValue::Text(one.clone()),
            KeyValue::Hash([(one.clone(), two.clone())].into()),
            KeyValue::List([one.clone(), two.clone()].into()),
            KeyValue::Set([one.clone(), two.clone()].into()),
            KeyValue::Sorted([(one, 1.5), (two, -2.0)].into()),
        ] {
            let expiry = Some(KeyExpiry { at: UnixMs(5), set: Position(6) });
            let subject = SubjectId::new("alice").unwrap();
            let owner = Some(KeyOwner { closes_name: true, ..KeyOwner::new(subject, Position(3)) });
            let last_change_position = Position(7);
            let due = Some(UnixMs(9));
            let long_name = Some("long".into());
            let row = StoredKey {
                value,
                end: expiry,
                changed: last_change_position,
                owner,
                due,
                pages: None,
                long_name,
            };

            let head = KeyHead::decode(&MemTables::new(), &encode(&row)).unwrap();
            assert_eq!(
                (head.kind(), head.element_count()),
                (row.value.kind(), row.value.element_count())
            );
            assert_eq!(
                (head.end, head.changed, head.owner, head.due, head.long_name),
                (row.end, row.changed, row.owner, row.due, row.long_name)
            );
        }
    }
}
