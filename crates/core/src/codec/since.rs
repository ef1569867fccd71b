//! Lists the fields that newer releases have added to stored structures, each with the lowest
//! feature level at which it may be set. To add a field, append it to its structure, and list it
//! here.
//!
//! A new field's default value (`None`, `false`, zero or empty) must preserve the earlier
//! behaviour, because older data decodes to that value. It must also encode as zeros, which a
//! `Position` never does: wrap it in an `Option`.
//!
//! The codec finds a structure in this list by the name that serde reports. Each listed structure
//! pins that name with `#[serde(rename)]`, so that renaming its type can't change stored bytes.
//! Fields are listed by their serde names, too.

use crate::command::level::Level;

/// The highest feature level whose added fields fit the legacy encodings (forms 1 and 2). Fields of
/// a higher level need form 3.
pub(super) const LEGACY_FORM_LEVEL_MAX: Level = Level::OF_SIGNALS;

/// Generates [`later_fields`] from entries of the form `"Structure" { field: LEVEL }`, where
/// `LEVEL` is a constant of [`Level`].
macro_rules! since {
    ($($(#[$attribute:meta])? $structure:literal { $($field:ident: $level:ident),* $(,)? })*) => {
        /// Returns the fields that newer releases have added to `structure`, with their levels.
        #[inline]
        pub(super) fn later_fields(structure: &str) -> &'static [(&'static str, Level)] {
            match structure {
                $($(#[$attribute])? $structure => {
                    &[$((stringify!($field), Level::$level)),*]
                })*
                _ => &[],
            }
        }
    };
}

since! {
    "CreateFamily" { grant: OF_GRANTS, parent: OF_GRANTS, issued_at: OF_ISSUE_TIMES }
    "CreateSession" { proof: OF_GRANTS }
    "TouchSession" { client: OF_GRANTS, proof: OF_GRANTS }
    "Consume" { keep_value: OF_GRANTS }
    "SeenOnce" { issued_at: OF_PROOF_TIMES }
    "Command" { caller: OF_REVOKERS }
    "Entry" { hosts_ahead_ms: OF_CLOCK_OFFSETS, refuses_rotations: OF_REPORTED_FAILURES }
    "Touch" { undelivered: OF_UNDELIVERED_TOKENS, only_own_rotation: OF_REPORTED_FAILURES }
    "RevokeFamily" { reused_from: OF_REPORTED_THEFTS }
    "PutRecord" {
        ends_at: OF_GRANTS, idle: OF_GRANTS, made_from: OF_GRANTS, created: OF_CREATED,
        login: OF_LOGIN_RECORDS,
    }
    "UpdateRecord" { created: OF_CREATED }
    "DeleteRecord" { created: OF_CREATED, reused_from: OF_REPORTED_THEFTS }
    "RecordVersion" { created: OF_CREATED }
    "RevokeWhere" { all_users: OF_LOGIN_KINDS }
    "SetRecordKind" { logins: OF_LOGIN_KINDS }
    "KindRow" { declaration: OF_LOGIN_KINDS }
    "CreateTenant" { reuse_name: OF_REUSED_TENANT_NAMES }
    "DeletedTenant" { last_state: OF_REUSED_TENANT_NAMES }
    "RecordRoots" { grant: OF_GRANTS }
    "RecordRow" {
        value_kept: OF_GRANTS, idle: OF_GRANTS, last: OF_GRANTS,
        end_set: OF_EXACT_CLOCK_CORRECTION, is_end_absolute: OF_EXACT_CLOCK_CORRECTION,
        renewed_at: OF_EXACT_CLOCK_CORRECTION, login: OF_LOGIN_RECORDS,
    }
    "LockRow" { roll_call: OF_ROLL_CALLS }
    "CurrentLease" { unclaimed_place: OF_ROLL_CALLS }
    "Waiter" { confirmed_at: OF_ROLL_CALLS }
    "CutoffRow" { series: OF_REPLACED_CUTOFFS, issuers_lead: OF_CLOCK_OFFSETS }
    "FeedRow" { issuers_lead: OF_CLOCK_OFFSETS }
    "Remembered" { kept_until: OF_DOUBTED_JUMPS }
    "RecordView" { idle: OF_GRANTS }
    "Links" { trail: OF_ROTATION_TRAILS, is_undelivered: OF_UNDELIVERED_TOKENS }
    "TenantSettings" { grace_until_used: OF_DEFAULT_AWAITED_USE }
    "SettingsChange" { grace_until_used: OF_DEFAULT_AWAITED_USE }
    "PredicateRow" { ignores_ports: OF_IGNORED_PORTS, issuers_lead: OF_CLOCK_OFFSETS }
    "SessionRow" { proof: OF_GRANTS }
    "TenantRow" {
        older_tokens_until: OF_SIGNALS, last_predicate: OF_PREDICATES_ON_CODES,
        cutoffs: OF_LOGIN_KINDS,
    }
    "Restored" { ends_records: OF_RESTORED_RECORDS }
    "Places" { homes: OF_SIGNALS, shuffle: OF_SHUFFLED_LISTS }
    "Erased" { open: OF_LASTING_REVOCATIONS }
    "Place" { after_record: OF_SUBJECT_INDEX }
    "RunKeys" { owner_rules: OF_OWNER_RULES }
    "KeysRan" { unreadable: OF_OWNER_RULES, late: OF_OWNER_RULES, refused: OF_OWNER_RULES }
    "StoredKey" { pages: OF_PAGED_COLLECTIONS, long_name: OF_LONG_KEY_NAMES }
    "PagesHead" { detached: OF_DETACHED_RANGES, sweep_steps: OF_DETACHED_RANGES }
    "KeyOwner" { has_unique_name: OF_OWNER_RULES, closes_name: OF_CLOSED_NAMES }
    "EndedSession" { was_switched: OF_CLOSED_NAMES }
    "OwnerRule" { closes_names: OF_CLOSED_NAMES }
    "Stream" {
        pairwise: OF_KEYS, opaque_subjects: OF_SHUFFLED_LISTS, redirected: OF_REDIRECTED_STREAMS,
    }
    #[cfg(test)] "Inner" { more: OF_CREATED }
    #[cfg(test)] "Outer" { older: OF_GRANTS, newer: OF_CREATED, list: OF_CREATED }
}
