//! Work on the rows of all kinds: backups, corrections of the clock, inspection, personal data, and
//! the sweep. [`dispatch`] selects what each of these does with a row of a given kind.

pub mod backup;
pub(crate) mod clock_correction;
pub(crate) mod dispatch;
pub mod inspect;
pub mod personal_data;
pub(crate) mod sweep;
pub(crate) mod tenant_deletion;
