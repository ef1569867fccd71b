//! Fields that were added to a structure later, each with the level from which on it may be set. To
//! add a field to stored data, add it at the end of its structure, and here.
//!
//! Its default value must mean the same as its absence: `None`, `false`, zero, empty.
//!
//! The codec finds a structure in this list by the name that serde reports. Each listed structure
//! pins that name with `#[serde(rename)]`, so that renaming its type can't change stored bytes.

use crate::command::level::Level;

/// The last level whose fields the first forms can encode.
pub(super) const FIRST_FORM: Level = Level::OF_SIGNALS;

macro_rules! since {
    ($($(#[$when:meta])? $structure:literal { $($field:ident: $level:ident),* $(,)? })*) => {
        /// The fields of a structure that were added later.
        pub(super) fn later_fields(structure: &str) -> &'static [(&'static str, Level)] {
            match structure {
                $($(#[$when])? $structure => {
                    &[$((stringify!($field), Level::$level)),*]
                })*
                _ => &[],
            }
        }
    };
}

since! {
    "CreateFamily" { grant: OF_GRANTS, parent: OF_GRANTS, issued_at: OF_BUDGETS }
    "CreateSession" { proof: OF_GRANTS }
    "TouchSession" { client: OF_GRANTS, proof: OF_GRANTS }
    "Consume" { keep_value: OF_GRANTS }
    "PutRecord" { ends_at: OF_GRANTS, idle: OF_GRANTS, made_from: OF_GRANTS, created: OF_CREATED }
    "UpdateRecord" { created: OF_CREATED }
    "DeleteRecord" { created: OF_CREATED }
    "RecordVersion" { created: OF_CREATED }
    "RecordRoots" { grant: OF_GRANTS }
    "RecordRow" {
        value_kept: OF_GRANTS, idle: OF_GRANTS, last: OF_GRANTS,
        end_set: OF_BUDGETS, is_end_absolute: OF_BUDGETS, renewed_at: OF_BUDGETS,
    }
    "CutoffRow" { series: OF_BUDGETS }
    "Remembered" { kept_until: OF_BUDGETS }
    "RecordView" { idle: OF_GRANTS }
    "Links" { trail: OF_BUDGETS }
    "SessionRow" { proof: OF_GRANTS }
    "TenantRow" { older_tokens_until: OF_SIGNALS }
    "Restored" { ends_records: OF_BUDGETS }
    "Places" { homes: OF_SIGNALS, shuffle: OF_SHUFFLED_LISTS }
    "Erased" { open: OF_LASTING_REVOCATIONS }
    "Place" { after_record: OF_BUDGETS }
    "RunKeys" { owner_rules: OF_BUDGETS }
    "KeysRan" { unreadable: OF_BUDGETS, late: OF_BUDGETS, refused: OF_BUDGETS }
    "StoredKey" { pages: OF_BUDGETS, long_name: OF_BUDGETS }
    "KeyOwner" { has_unique_name: OF_BUDGETS }
    "Stream" { pairwise: OF_KEYS, opaque_subjects: OF_SHUFFLED_LISTS, redirected: OF_BUDGETS }
    #[cfg(test)] "Inner" { more: OF_CREATED }
    #[cfg(test)] "Outer" { older: OF_GRANTS, newer: OF_CREATED, list: OF_CREATED }
}
