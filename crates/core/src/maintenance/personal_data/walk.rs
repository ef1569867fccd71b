//! A resumable scan over the rows of a subject.
//!
//! ```text
//!  source ─▶ row ─▶ is it the subject's? ─▶ for a family or session: its records ─▶ the row itself
//! ```
//!
//! The caller may erase each row before it asks for the next one.

use bytes::Bytes;

use super::rows::first_root;
use super::sources::{self, RowSource};
use super::step::{RowCursor, Step};
use super::{Candidate, SubjectCursor, SubjectRow, backfill};
use crate::context::level;
use crate::context::subject_index::NameDigest;
use crate::ids::{SubjectId, TenantId};
use crate::maintenance::dispatch;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};

/// The number of the first source in an indexed scan. Cursors with lower numbers belong to a scan
/// without the subject index.
const FIRST_INDEXED: u8 = 128;

/// A resumable scan over the rows of a subject.
pub(super) struct SubjectWalk<'a> {
    id: &'a TenantId,
    subject: &'a SubjectId,
    erases: bool,
    sources: Vec<RowSource>,
    place: SubjectCursor,
    /// The remaining rows of the current source.
    cursor: Option<RowCursor>,
    root: Option<PendingRoot>,
}

/// A family or session that is returned after its records, because erasing it removes their only
/// link to the subject.
struct PendingRoot {
    /// The index entry that points to the root.
    entry: Bytes,
    row: SubjectRow,
    /// The key prefix of the index entries of the root's records.
    records: Vec<u8>,
}

impl<'a> SubjectWalk<'a> {
    /// Creates the scan of an erasure, which needs a complete index. An erasure that began without
    /// the index restarts with it; rows that it has already erased no longer match.
    pub(super) fn of_erasure(
        id: &'a TenantId,
        subject: &'a SubjectId,
        place: Option<&SubjectCursor>,
    ) -> Self {
        let place = place.filter(|place| place.source >= FIRST_INDEXED).cloned();
        let place = place.unwrap_or(SubjectCursor::at(FIRST_INDEXED));
        let sources = sources::indexed(id, subject, true);
        Self { id, subject, erases: true, sources, place, cursor: None, root: None }
    }

    /// Creates the scan of an export. An export that began without the index continues without it,
    /// so that it returns no row twice.
    pub(super) fn of_export(
        tables: &dyn ReadTables,
        id: &'a TenantId,
        subject: &'a SubjectId,
        place: Option<&SubjectCursor>,
    ) -> RowsResult<Self> {
        let first = if backfill::is_complete(tables)? { FIRST_INDEXED } else { 0 };
        let place = place.filter(|place| place.source < FIRST_INDEXED || first == FIRST_INDEXED);
        let place = place.cloned().unwrap_or(SubjectCursor::at(first));
        let sources = if place.source >= FIRST_INDEXED {
            sources::indexed(id, subject, false)
        } else {
            let ranges = sources::unindexed(id, subject, false, level::in_force(tables)?);
            ranges.into_iter().map(RowSource::Rows).collect()
        };
        Ok(Self { id, subject, erases: false, sources, place, cursor: None, root: None })
    }

    /// Returns the next row of the subject; `None` at the end, or if the step is full.
    pub(super) fn next(
        &mut self,
        tables: &dyn ReadTables,
        step: &Step,
    ) -> RowsResult<Option<SubjectRow>> {
        while self.source().is_some() && step.admits_row(tables) {
            let tables = step.counting(tables);
            let found = match self.root.take() {
                Some(root) => self.visit_record(&tables, root)?,
                None => self.visit_source(&tables)?,
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns the cursor at which to resume, or `None` if the scan is complete.
    pub(super) fn into_place(self) -> Option<SubjectCursor> {
        self.source().is_some().then_some(self.place)
    }

    fn source(&self) -> Option<&RowSource> {
        self.sources.get(usize::from(self.place.source % FIRST_INDEXED))
    }

    /// Advances by one row of the current source, or to the next source.
    fn visit_source(&mut self, tables: &dyn ReadTables) -> RowsResult<Option<SubjectRow>> {
        let Some(source) = self.sources.get(usize::from(self.place.source % FIRST_INDEXED)) else {
            return Ok(None);
        };
        let cursor = self.cursor.get_or_insert_with(|| {
            let range = match source {
                RowSource::Rows(range) => range.clone(),
                RowSource::Index(prefix) => keys::range(prefix.clone()),
            };
            RowCursor::new(range, self.place.after.as_deref())
        });
        let Some((key, value)) = cursor.next(tables)? else {
            self.place = SubjectCursor::at(self.place.source + 1);
            self.cursor = None;
            return Ok(None);
        };
        let found = match source {
            RowSource::Rows(_) => self.filter(tables, None, (key.to_vec(), value))?,
            RowSource::Index(prefix) => self.follow(tables, prefix, &key)?,
        };
        let root = found.as_ref().and_then(|(key, _)| root_name(key));
        match (found, root.filter(|_| matches!(source, RowSource::Index(_)))) {
            (Some(row), Some(name)) => {
                let records = keys::subject::entries(self.id, name, kind::RECORD);
                self.visit_record(tables, PendingRoot { entry: key, row, records })
            }
            (found, _) => {
                self.place.after = Some(key.to_vec());
                Ok(found)
            }
        }
    }

    /// Advances by one record of a family or session. After the last record, returns the root
    /// itself.
    fn visit_record(
        &mut self,
        tables: &dyn ReadTables,
        root: PendingRoot,
    ) -> RowsResult<Option<SubjectRow>> {
        let (first, to) = keys::range(root.records.clone());
        // The cursor may belong to another root, which was removed since the last step.
        let after = self.place.after_record.take().filter(|it| it.starts_with(&root.records));
        let from = after.map_or(first, |after| keys::behind(&after));
        let Some((entry, _)) = tables.scan(&from, &to, 1)?.pop() else {
            self.place.after = Some(root.entry.to_vec());
            return Ok(Some(root.row));
        };
        let found = self.follow(tables, &root.records, &entry)?;
        self.place.after_record = Some(entry.to_vec());
        self.root = Some(root);
        Ok(found)
    }

    /// Returns the target row of an index entry under `prefix`, if the row belongs to the subject.
    fn follow(
        &self,
        tables: &dyn ReadTables,
        prefix: &[u8],
        entry: &[u8],
    ) -> RowsResult<Option<SubjectRow>> {
        let key = match entry[0] {
            kind::FAMILY_INDEX => {
                keys::index_target(entry).map(|(_, it)| keys::family(self.id, it))
            }
            kind::SESSION_INDEX => {
                keys::session_entry_of(prefix, entry).map(|it| keys::session(self.id, it))
            }
            _ => keys::subject::target(entry, self.subject),
        };
        let Some(key) = key else { return Ok(None) };
        let Some(value) = tables.get(&key)? else { return Ok(None) };
        self.filter(tables, Some(entry), (key, value))
    }

    /// Returns a row if it belongs to the subject. `entry` is the index entry that points to it.
    fn filter(
        &self,
        tables: &dyn ReadTables,
        entry: Option<&[u8]>,
        found: SubjectRow,
    ) -> RowsResult<Option<SubjectRow>> {
        let (key, bytes) = found;
        let row = Candidate { id: self.id, subject: self.subject, key: &key, bytes: &bytes };
        let is_found = match entry {
            // Up to three entries lead to a record, and an export must return it only once.
            Some(entry) if key[0] == kind::RECORD && !self.erases => first_root(tables, row)?
                .is_some_and(|name| keys::subject::entry(name, &key) == entry),
            _ => dispatch::is_about(tables, row)?,
        };
        Ok(is_found.then_some((key, bytes)))
    }
}

/// Returns the name under which the records of a family or session are indexed, given its key.
fn root_name(key: &[u8]) -> Option<NameDigest> {
    match key[0] {
        kind::FAMILY => keys::family_of(key).map(|(_, family)| NameDigest::of_family(family)),
        kind::SESSION => keys::session_of(key).as_ref().map(NameDigest::of_session),
        _ => None,
    }
}
