//! Maintenance across all kinds of rows: backups, clock correction, inspection, the export and
//! erasure of personal data, tenant deletion, and the sweep that removes expired rows. [`dispatch`]
//! selects each task's handler for a kind of row.

pub mod backup;
pub(crate) mod clock_correction;
pub(crate) mod dispatch;
pub mod inspect;
pub mod personal_data;
pub(crate) mod sweep;
pub(crate) mod tenant_deletion;
