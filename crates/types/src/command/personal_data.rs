//! Commands that erase a subject's or a tenant's data, one batch of rows at a time.

use serde::{Deserialize, Serialize};

use crate::ids::{SubjectId, TenantId};

/// A cursor in a scan over all data of a subject.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Place")]
pub struct SubjectCursor {
    /// The current phase of the scan. Each phase reads one group of rows, in a fixed order.
    pub source: u8,
    /// The key of the last row visited in this phase, or `None` at its start.
    pub after: Option<Vec<u8>>,
    /// The scan also visits the records that belong to each family or session. If it stopped
    /// partway through the records of the family or session that follows `after`, this field holds
    /// the index entry of the last visited record.
    pub after_record: Option<Vec<u8>>,
}

/// See [`crate::command::Operation::EraseSubject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseSubject {
    /// The subject's tenant.
    pub tenant: TenantId,
    /// The subject to erase.
    pub subject: SubjectId,
    /// The cursor that the previous step of the erasure returned. It is `None` for the first step,
    /// which also revokes all of the subject's logins.
    pub place: Option<SubjectCursor>,
    /// Maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}

impl SubjectCursor {
    /// Returns a cursor at the start of the phase `source`.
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
