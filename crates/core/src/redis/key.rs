//! The in-memory form of a Redis key.
//!
//! A small collection is stored *inline*, in the key's own row, and a large one in further rows
//! called *pages*. A command *unpacks* an inline collection to edit it. The key is *packed* again
//! before it is written.

use super::collection::Collection;
use super::row::{KeyExpiry, KeyOwner, KeyValue, PagesOrigin, StoredKey};
use crate::budget::Work;
use crate::context::level::Level;
use crate::limits;

/// A Redis key's value, expiry and owner, in the form in which commands read and edit them.
#[derive(Clone)]
pub(super) struct Key {
    /// The inline value. While `collection` is set, it is empty and only indicates the key's type.
    pub(super) value: KeyValue,
    /// The members, if they are stored in pages or a command has unpacked them.
    pub(super) collection: Option<Box<Collection>>,
    /// The key's expiry, if it has one.
    pub(super) end: Option<KeyExpiry>,
    /// The user whose web session the key holds. Revoking that user removes the key.
    pub(super) owner: Option<KeyOwner>,
}

impl Key {
    pub(super) fn new(value: KeyValue, end: Option<KeyExpiry>) -> Self {
        Self { value, collection: None, end, owner: None }
    }

    pub(super) fn from_row(name: &[u8], row: StoredKey) -> Self {
        let collection = row.collection(name).map(Box::new);
        Self { value: row.value, collection, end: row.end, owner: row.owner }
    }

    /// Returns the location of the key's pages, if it has any.
    pub(super) fn origin(&self) -> Option<&PagesOrigin> {
        self.collection.as_ref()?.origin.as_ref()
    }

    /// Returns the size of the key's value in bytes, for the purpose of size limits.
    pub(super) fn bytes(&self) -> usize {
        match &self.collection {
            Some(collection) => collection.bytes,
            None => self.value.bytes(),
        }
    }

    /// Estimates how many bytes are written when the key is stored. Changes to existing pages are
    /// not included, because they are charged when they are made.
    pub(super) fn written_bytes(&self) -> usize {
        match &self.collection {
            Some(collection) => collection.written_bytes(),
            None => self.value.bytes(),
        }
    }

    /// Estimates the cost of searching all fields of this hash for a user id. Returns zero unless
    /// the hash is stored in pages and is small enough to be a session.
    pub(super) fn search_work(&self) -> Work {
        if matches!(self.value, KeyValue::Hash(_))
            && let Some(origin) = self.origin()
            && origin.bytes <= limits::KEY_VALUE_BYTES_MAX
        {
            return Work::visited(2 * origin.bytes);
        }
        Work::NONE
    }

    /// Returns the key's collection, unpacking an inline value if needed. The key must not be a
    /// string.
    pub(super) fn unpack(&mut self) -> &mut Collection {
        self.collection.get_or_insert_with(|| {
            let empty = KeyValue::empty(self.value.kind());
            Box::new(Collection::from_value(std::mem::replace(&mut self.value, empty)))
        })
    }

    /// Prepares the key for writing. Converts its `collection` to a value in the key's own row if
    /// it fits there, or if the feature level `level` predates paged collections.
    pub(super) fn pack(mut self, level: Level) -> Self {
        if let Some(inline_collection) = self
            .collection
            .take_if(|collection| collection.fits_inline() || level < Level::OF_PAGED_COLLECTIONS)
        {
            self.value = inline_collection.into_value();
        }
        self
    }
}

impl StoredKey {
    /// Returns the key's paged collection, if it has one.
    pub(super) fn collection(&self, name: &[u8]) -> Option<Collection> {
        Some(Collection::from_pages(self.value.kind(), self.pages.as_ref()?, name, self.changed))
    }
}
