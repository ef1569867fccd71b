//! Finds the distinct *names* (subject or client ids) in an index. It needs one seek per name,
//! however many entries the name has.
//!
//! Names in keys are length-prefixed, so a prefix search seeks separately for each length. For
//! example, a search for `al` that lands on `bob` has passed all matches of length 3, and seeks to
//! `al` among the names of length 4.

use crate::ids::{ClientId, SubjectId, TenantId};
use crate::rows::keys::{self, SessionIndex, index};
use crate::tables::{ReadTables, RowsResult};

/// A prefix search for names in one index. Shorter names come first.
#[derive(Debug)]
pub struct NameSearch {
    /// The key prefix that all entries of the index share.
    index_prefix: Vec<u8>,
    /// The text with which the names must start.
    name_prefix: Vec<u8>,
    /// The key of the next seek; `None` at the end.
    seek_key: Option<Vec<u8>>,
}

impl NameSearch {
    /// Returns two subject searches: one in the family index, and one in the session index.
    #[must_use]
    pub fn for_subjects(tenant_id: &TenantId, name_prefix: &str) -> [Self; 2] {
        let mut session_index_prefix = keys::session_index(tenant_id, SessionIndex::BySubject, "");
        // The key above ends with the two-byte length of an empty subject. Remove those bytes to
        // get the prefix that all keys of the session index share.
        session_index_prefix.truncate(session_index_prefix.len() - size_of::<u16>());
        [keys::family_index(tenant_id, index::SUBJECT, &[]), session_index_prefix]
            .map(|index_key| Self::new(index_key, name_prefix))
    }

    fn new(index_prefix: Vec<u8>, name_prefix: &str) -> Self {
        Self { seek_key: Some(index_prefix.clone()), index_prefix, name_prefix: name_prefix.into() }
    }

    /// Returns whether the search has finished.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.seek_key.is_none()
    }

    /// Performs one seek in the index. Returns the subject found there if it starts with the
    /// prefix. `None` doesn't mean that the search has finished: see [`Self::is_done`].
    ///
    /// # Errors
    /// If the rows can't be read.
    pub fn next_subject(&mut self, tables: &dyn ReadTables) -> RowsResult<Option<SubjectId>> {
        Ok(self.seek(tables)?.and_then(|name| SubjectId::new(&name).ok()))
    }

    fn seek(&mut self, tables: &dyn ReadTables) -> RowsResult<Option<String>> {
        let Some(seek_key) = self.seek_key.take() else { return Ok(None) };
        let (_, index_end) = keys::range(self.index_prefix.clone());
        let rows = tables.scan(&seek_key, &index_end, 1)?;
        let name =
            rows.first().and_then(|(key, _)| keys::take_text(&key[self.index_prefix.len()..]));
        let Some((name, _)) = name else { return Ok(None) };

        // Builds the key at which the names of length `len` that start with `text` begin.
        let key =
            |len: usize, text| [&self.index_prefix[..], &(len as u16).to_be_bytes(), text].concat();
        let text = name.as_bytes();
        let name_prefix = self.name_prefix.as_slice();
        if text.starts_with(name_prefix) {
            // Continue after all entries of this name.
            let (_, name_end) = keys::range(key(text.len(), text));
            self.seek_key = Some(name_end);
            return Ok(Some(name.to_owned()));
        }

        // The name doesn't match. Names are sorted by length first. If this name sorts before the
        // search prefix, seek to the prefix among names of the same length. Otherwise no more names
        // of this length can match, so seek among names that are one byte longer.
        let len = if text > name_prefix { text.len() + 1 } else { text.len() };
        self.seek_key = Some(key(len.max(name_prefix.len()), name_prefix));
        Ok(None)
    }
}

/// Returns up to `limit` clients that have logins.
///
/// # Errors
/// If the rows can't be read.
pub fn clients(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    limit: usize,
) -> RowsResult<Vec<ClientId>> {
    let mut search = NameSearch::new(keys::family_index(tenant_id, index::CLIENT, &[]), "");
    let mut client_ids = Vec::new();
    while client_ids.len() < limit && !search.is_done() {
        client_ids.extend(search.seek(tables)?.and_then(|name| ClientId::new(&name).ok()));
    }
    Ok(client_ids)
}
