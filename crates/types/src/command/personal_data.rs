//! Commands that erase a subject's or a tenant's data, one batch of rows at a time.

use serde::{Deserialize, Serialize};

use crate::ids::{SubjectId, TenantId};

/// A cursor in a scan over all data of a subject.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Place")]
pub struct SubjectCursor {
    /// The scan visits several sources of rows one after another. This is the index of the current
    /// source.
    pub source: u8,
    /// The last key that was visited in the current source. `None` at the start of the source.
    pub after: Option<Vec<u8>>,
    /// If the scan stopped partway through the records of the next family or session, the last
    /// index entry that it visited among those records.
    pub after_record: Option<Vec<u8>>,
}

/// See [`crate::command::Operation::EraseSubject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseSubject {
    /// The subject's tenant.
    pub tenant: TenantId,
    /// The subject to erase.
    pub subject: SubjectId,
    /// The cursor to resume from. `None` starts the erasure and revokes all of the subject's
    /// logins.
    pub place: Option<SubjectCursor>,
    /// Maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}

impl SubjectCursor {
    /// Returns a cursor at the beginning of `source`.
    pub fn from_source(source: u8) -> Self {
        Self { source, ..Self::default() }
    }
}

/// See [`crate::command::Operation::DeleteTenant`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteTenant {
    /// The tenant to delete.
    pub tenant: TenantId,
    /// Maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}
