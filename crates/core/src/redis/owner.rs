//! Key ownership. Revoking a subject removes the keys that it owns.
//!
//! ```text
//!  final value ─▶ formats ─▶ finding ─▶ assign ─▶ the owner in the key's row
//!                              ▲          ▲
//!              the command's rules      ended: sessions that must not return
//! ```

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
