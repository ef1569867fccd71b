//! Keys of the Redis protocol: strings, hashes, lists, sets and sorted sets that may end.
//!
//! ```text
//!                       ┌── apply: RunKeys ──► rows
//!  KeyCommand ──► Draft ┼── reads, after a barrier
//!                       └── scripts, on a node ──► RunKeys with guards
//! ```
//!
//! All commands run over a [`Draft`], and nowhere else. It reads keys when they are needed, and
//! collects the changes. So each key is written at most once for each entry, and a script can run
//! outside of the state machine.
//!
//! A draft has a [budget](crate::budget). It pays for each key that it reads or changes, and each
//! command pays for the elements and patterns that it works through, before it does.
//!
//! A key has one row. It contains the whole value, or leads to the pages of a large [`collection`].
//! `changed` is the position of its last change. No two changes have the same, so a guard can't
//! confuse a key with a later one of the same name.
//!
//! A key may belong to a subject, its [`owner`]. Then it is gone when the subject is revoked.

mod any;
mod apply;
pub(crate) mod collection;
mod combine;
mod draft;
mod field;
pub(crate) mod flush;
mod hash;
mod head;
mod key;
mod list;
mod number;
pub mod owner;
pub mod pattern;
mod read;
mod row;
mod set;
mod sorted_set;
mod string;
mod write;

pub(crate) use apply::run;
pub use draft::{Draft, KeySource};
pub(crate) use head::KeyHead;
pub(crate) use read::unexpired_head;
pub use read::{KeyPage, answer, find, find_page, guard, holds, page};
pub use row::{FoundKey, KeyEnd, KeyOwner, KeyType, KeyValue, PagesOrigin, StoredKey};
pub(crate) use write::{VISIT_EVERY, correct_field_ends, erase, visit};
