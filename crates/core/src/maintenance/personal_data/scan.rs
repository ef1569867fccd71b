//! A resumable scan over the rows of a subject.
//!
//! The scan reads a list of *sources* in order. A source is a key range or an index. The scan
//! returns only the rows that belong to the subject. If it finds a family or session through an
//! index, it first returns the records of that family or session, and then the row itself.
//!
//! The caller may erase each row before it asks for the next one.

use bytes::Bytes;

use super::rows::first_root;
use super::sources::{self, RowSource};
use super::step::{RowCursor, StepBudget};
use super::{Candidate, SubjectCursor, SubjectRow, backfill};
use crate::context::level;
use crate::context::subject_index::NameDigest;
use crate::ids::{SubjectId, TenantId};
use crate::maintenance::dispatch;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};

/// The first value of `SubjectCursor::source` in scans that use the index by subject. Scans without
/// that index count from 0, so a cursor shows which type of scan created it.
const FIRST_INDEXED_SOURCE: u8 = 128;

/// A resumable scan over the rows of a subject.
pub(super) struct SubjectScan<'a> {
    tenant_id: &'a TenantId,
    subject: &'a SubjectId,
    is_erasure: bool,
    sources: Vec<RowSource>,
    /// The point at which a later request can resume the scan.
    progress: SubjectCursor,
    /// The unread rows of the key range or index that is being scanned.
    unread_rows: Option<RowCursor>,
    /// The family or session whose records are being scanned, if any.
    pending_owner: Option<PendingFamilyOrSession>,
}

/// A family or session whose records are being scanned. The scan returns it only after those
/// records, because erasing it removes the only link between them and the subject.
struct PendingFamilyOrSession {
    /// The index entry through which the scan found the family or session.
    entry: Bytes,
    row: SubjectRow,
    /// The key prefix under which the index lists the records of this family or session.
    records_prefix: Vec<u8>,
}

impl<'a> SubjectScan<'a> {
    /// Creates the scan for an erasure. The subject index must be complete. A cursor from before
    /// the index existed is discarded, and the scan restarts. That is safe, because erased rows no
    /// longer match.
    pub(super) fn for_erasure(
        tenant_id: &'a TenantId,
        subject: &'a SubjectId,
        progress: Option<&SubjectCursor>,
    ) -> Self {
        let progress = match progress {
            Some(progress) if progress.source >= FIRST_INDEXED_SOURCE => progress.clone(),
            _ => SubjectCursor::from_source(FIRST_INDEXED_SOURCE),
        };
        let is_erasure = true;
        let sources = sources::with_subject_index(tenant_id, subject, is_erasure);
        Self {
            tenant_id,
            subject,
            is_erasure,
            sources,
            progress,
            unread_rows: None,
            pending_owner: None,
        }
    }

    /// Creates the scan for exporting a subject's data. An export that began without the index by
    /// subject never switches to that index, so that it returns no row twice.
    pub(super) fn for_export(
        tables: &dyn ReadTables,
        tenant_id: &'a TenantId,
        subject: &'a SubjectId,
        progress: Option<&SubjectCursor>,
    ) -> RowsResult<Self> {
        let has_index = backfill::is_complete(tables)?;
        let first_source = if has_index { FIRST_INDEXED_SOURCE } else { 0 };
        // Restart the export if its cursor refers to the index by subject, but that index is not
        // complete in `tables`.
        let progress = match progress {
            Some(progress) if has_index || progress.source < FIRST_INDEXED_SOURCE => {
                progress.clone()
            }
            _ => SubjectCursor::from_source(first_source),
        };

        let is_erasure = false;
        let sources = if progress.source >= FIRST_INDEXED_SOURCE {
            sources::with_subject_index(tenant_id, subject, is_erasure)
        } else {
            let ranges = sources::without_subject_index(
                tenant_id,
                subject,
                is_erasure,
                level::in_force(tables)?,
            );
            ranges.into_iter().map(RowSource::Rows).collect()
        };
        Ok(Self {
            tenant_id,
            subject,
            is_erasure,
            sources,
            progress,
            unread_rows: None,
            pending_owner: None,
        })
    }

    /// Returns the subject's next row, or `None` if the scan is complete or `budget` is exhausted.
    pub(super) fn next(
        &mut self,
        tables: &dyn ReadTables,
        budget: &StepBudget,
    ) -> RowsResult<Option<SubjectRow>> {
        while self.source().is_some() && budget.try_admit_row(tables) {
            let tables = budget.metered(tables);
            let subject_row = match self.pending_owner.take() {
                Some(pending_owner) => self.visit_record(&tables, pending_owner)?,
                None => self.visit_source(&tables)?,
            };
            if subject_row.is_some() {
                return Ok(subject_row);
            }
        }
        Ok(None)
    }

    /// Returns the cursor at which to resume, or `None` if the scan is complete.
    pub(super) fn into_cursor(self) -> Option<SubjectCursor> {
        self.source().is_some().then_some(self.progress)
    }

    fn source(&self) -> Option<&RowSource> {
        self.sources.get(self.source_index())
    }

    /// Returns the current index into `sources`, without the offset that marks an indexed scan.
    fn source_index(&self) -> usize {
        usize::from(self.progress.source % FIRST_INDEXED_SOURCE)
    }

    /// Scans the next row of the current key range or index. If there is none, moves on to the next
    /// range or index.
    fn visit_source(&mut self, tables: &dyn ReadTables) -> RowsResult<Option<SubjectRow>> {
        let Some(source) = self.sources.get(self.source_index()) else {
            return Ok(None);
        };

        let unread_rows = self.unread_rows.get_or_insert_with(|| {
            let range = match source {
                RowSource::Rows(range) => range.clone(),
                RowSource::Index(prefix) => keys::range(prefix.clone()),
            };
            RowCursor::new(range, self.progress.after.as_deref())
        });

        let Some((key, value)) = unread_rows.next(tables)? else {
            self.progress = SubjectCursor::from_source(self.progress.source + 1);
            self.unread_rows = None;
            return Ok(None);
        };

        let subject_row = match source {
            RowSource::Rows(_) => {
                let index_entry = None;
                self.keep_if_about_subject(tables, index_entry, (key.to_vec(), value))?
            }
            RowSource::Index(prefix) => self.load_target(tables, prefix, &key)?,
        };

        // If the row is a family or session that was found through an index, return its records
        // first, and the row itself afterwards.
        if matches!(source, RowSource::Index(_))
            && let Some(digest) =
                subject_row.as_ref().and_then(|(row_key, _)| owner_digest(row_key))
            && let Some(row) = subject_row
        {
            let records_prefix = keys::subject::entries(self.tenant_id, digest, kind::RECORD);
            let pending_owner = PendingFamilyOrSession { entry: key, row, records_prefix };
            return self.visit_record(tables, pending_owner);
        }

        self.progress.after = Some(key.to_vec());
        Ok(subject_row)
    }

    /// Scans the next record of a family or session. After the last record, returns the row of the
    /// family or session itself.
    fn visit_record(
        &mut self,
        tables: &dyn ReadTables,
        pending_owner: PendingFamilyOrSession,
    ) -> RowsResult<Option<SubjectRow>> {
        let (first, to) = keys::range(pending_owner.records_prefix.clone());
        // Use the saved cursor only if it points into the records of this family or session. It may
        // belong to another family or session, which has been removed since the previous step.
        let after = self
            .progress
            .after_record
            .take()
            .filter(|key| key.starts_with(&pending_owner.records_prefix));
        let from = after.map_or(first, |after| keys::successor(&after));

        let Some((entry, _)) = tables.scan(&from, &to, 1)?.pop() else {
            self.progress.after = Some(pending_owner.entry.to_vec());
            return Ok(Some(pending_owner.row));
        };

        let subject_row = self.load_target(tables, &pending_owner.records_prefix, &entry)?;
        self.progress.after_record = Some(entry.to_vec());
        self.pending_owner = Some(pending_owner);
        Ok(subject_row)
    }

    /// Returns the target row of an index entry under `prefix`, if the row belongs to the subject.
    fn load_target(
        &self,
        tables: &dyn ReadTables,
        prefix: &[u8],
        entry: &[u8],
    ) -> RowsResult<Option<SubjectRow>> {
        let key = match entry[0] {
            kind::FAMILY_INDEX => {
                keys::index_target(entry).map(|(_, family)| keys::family(self.tenant_id, family))
            }
            kind::SESSION_INDEX => keys::parse_session_entry(prefix, entry)
                .map(|session| keys::session(self.tenant_id, session)),
            _ => keys::subject::target(entry, self.subject),
        };

        let Some(key) = key else { return Ok(None) };
        let Some(value) = tables.get(&key)? else { return Ok(None) };
        self.keep_if_about_subject(tables, Some(entry), (key, value))
    }

    /// Returns the row if it contains data of the subject. `entry` is the index entry through which
    /// the scan found the row.
    fn keep_if_about_subject(
        &self,
        tables: &dyn ReadTables,
        entry: Option<&[u8]>,
        subject_row: SubjectRow,
    ) -> RowsResult<Option<SubjectRow>> {
        let (key, bytes) = subject_row;
        let row = Candidate {
            tenant_id: self.tenant_id,
            subject: self.subject,
            key: &key,
            bytes: &bytes,
        };
        let belongs_to_subject = match entry {
            // A record may be indexed up to three times: under its subject, its session and its
            // family. To avoid duplicates, an export returns the record only for the first of these
            // index entries.
            Some(entry) if key[0] == kind::RECORD && !self.is_erasure => first_root(tables, row)?
                .is_some_and(|digest| keys::subject::entry(digest, &key) == entry),
            _ => dispatch::is_about(tables, row)?,
        };
        Ok(belongs_to_subject.then_some((key, bytes)))
    }
}

/// Given the key of a family or session, returns the digest under which the index by subject lists
/// its records.
fn owner_digest(key: &[u8]) -> Option<NameDigest> {
    match key[0] {
        kind::FAMILY => keys::parse_family(key).map(|(_, family)| NameDigest::from_family(family)),
        kind::SESSION => keys::parse_session(key).as_ref().map(NameDigest::from_session),
        _ => None,
    }
}
