//! Key ownership. Revoking a subject removes the keys that it owns.
//!
//! After a write, `finding` applies the command's owner rules to the key's final value, and
//! `formats` parses the value to extract the user id. `assign` then sets that user as the key's
//! owner. It consults `ended`, which remembers the ended sessions that a write must not recreate.
//!
//! An *owner rule* is a setting that specifies which Redis keys are web sessions, and where their
//! values contain the user id.

mod assign;
mod ended;
mod finding;
mod formats;
mod report;

pub(super) use assign::{OwnedChanges, OwnerAssignment};
pub(crate) use ended::EndedKey;
pub(super) use ended::write_tombstone_if_ended;
pub use finding::{KeyRules, OwnerFinding};
pub use formats::{PathContent, read_path};
pub use report::{OwnerReport, report};
