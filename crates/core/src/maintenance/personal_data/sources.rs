//! The key ranges and indexes to search for a subject's rows, with and without the subject index.

use crate::context::level::Level;
use crate::context::subject_index::NameDigest;
use crate::ids::{SubjectId, TenantId};
use crate::revocation::{self, suspension};
use crate::rows::keys::{self, SessionIndex, kind, range};
use crate::rows::kinds::every_kind;
use crate::tables::KeyRange;

/// A set of rows that must be searched for a subject's data.
pub(super) enum RowSource {
    /// The rows in a range.
    Rows(KeyRange),
    /// The rows that the index entries with this prefix point to.
    Index(Vec<u8>),
}

/// The kinds that may contain personal data, in the order in which they are searched. The order
/// must never change within a feature level, because a `SubjectCursor` contains the index of a
/// source.
const SEARCH_ORDER: &[u8] = &[
    kind::FEED,
    // Search records first. A record may be linked to the subject only through a session or family,
    // so those must not have been erased yet.
    kind::RECORD,
    kind::FAMILY,
    kind::SESSION,
    kind::SESSION_INDEX,
    kind::REVOCATION,
    kind::PREDICATE,
    kind::SUSPENSION,
    kind::REAUTHENTICATION,
    kind::FAMILY_INDEX,
    kind::CUTOFF,
    kind::REDIS_KEY,
    kind::TRACKED,
    // Only erasures search the expiry index, to remove the entries of the rows that they removed.
    kind::EXPIRY,
];

const fn is_searched(kind: u8) -> bool {
    let mut index = 0;
    while index < SEARCH_ORDER.len() && SEARCH_ORDER[index] != kind {
        index += 1;
    }
    index < SEARCH_ORDER.len()
}

// These two macros check at compile time that `SEARCH_ORDER` has every row kind, except those that
// the table of row kinds declares as `[nobody]`: without personal data.
macro_rules! is_covered {
    ([nobody] $name:ident) => {
        true
    };
    ($person:tt $name:ident) => {
        is_searched(kind::$name)
    };
}

macro_rules! assert_all_covered {
    ($(
        $(#[$doc:meta])* $number:literal $name:ident $display_name:ident $key:tt $value:tt
            clock $clock:tt person $person:tt backup $backup:tt due $due:tt
    )*) => {
        $(const _: () = assert!(
            is_covered!($person $name),
            concat!("add ", stringify!($name), " to SEARCH_ORDER: erasures would skip its rows"),
        );)*
    };
}
every_kind!(assert_all_covered);

/// Returns the ranges to search without the subject index. They include other subjects' rows.
pub(super) fn without_subject_index(
    tenant_id: &TenantId,
    subject: &SubjectId,
    is_erasure: bool,
    level: Level,
) -> Vec<KeyRange> {
    let is_included = |kind: &&u8| match **kind {
        kind::REDIS_KEY => level >= Level::OF_KEYS,
        // An erasure skips tracked access tokens. Their claims are needed to keep them revoked, and
        // they expire soon anyway.
        kind::TRACKED => !is_erasure,
        kind::EXPIRY => is_erasure,
        _ => true,
    };

    SEARCH_ORDER
        .iter()
        .filter(is_included)
        .flat_map(|kind| ranges(tenant_id, subject, *kind))
        .collect()
}

/// Returns the indexes and key ranges in which to search for a subject's rows, when the index by
/// subject is available. The records of a family or session are found through that family or
/// session.
pub(super) fn with_subject_index(
    tenant_id: &TenantId,
    subject: &SubjectId,
    is_erasure: bool,
) -> Vec<RowSource> {
    let name = subject.as_str();
    let index_source = |kind| {
        RowSource::Index(keys::subject::entries(tenant_id, NameDigest::from_subject(name), kind))
    };

    let sources_for_kind = |kind: &u8| match *kind {
        // An erasure changes none of these rows.
        kind::REVOCATION | kind::PREDICATE | kind::TRACKED if is_erasure => Vec::new(),
        kind::EXPIRY if !is_erasure => Vec::new(),
        // Search the regular family index first, and the index by subject second. During the scan,
        // the sweep may move an ended family from the first index to the second. A search in the
        // opposite order could miss that family.
        kind::FAMILY => {
            let family_index = keys::family_index(tenant_id, keys::index::SUBJECT, &[name]);
            vec![RowSource::Index(family_index), index_source(kind::FAMILY)]
        }
        kind::SESSION => {
            vec![RowSource::Index(keys::session_index(tenant_id, SessionIndex::BySubject, name))]
        }
        kind::FEED
        | kind::RECORD
        | kind::REVOCATION
        | kind::REDIS_KEY
        | kind::TRACKED
        | kind::EXPIRY => vec![index_source(*kind)],
        // The remaining row kinds need no index. Either their keys contain the subject, or they
        // have few rows (`limits::PREDICATES_MAX`).
        other => ranges(tenant_id, subject, other).into_iter().map(RowSource::Rows).collect(),
    };

    SEARCH_ORDER.iter().flat_map(sources_for_kind).collect()
}

/// Returns the ranges that contain all rows of a kind that may be about a subject.
fn ranges(tenant_id: &TenantId, subject: &SubjectId, kind: u8) -> Vec<KeyRange> {
    let name = subject.as_str();
    match kind {
        kind::SESSION_INDEX => {
            vec![range(keys::session_index(tenant_id, SessionIndex::BySubject, name))]
        }
        kind::SUSPENSION => vec![range(keys::suspension(tenant_id, suspension::SUBJECT, name))],
        kind::REAUTHENTICATION => vec![range(keys::reauthentication(tenant_id, name))],
        kind::FAMILY_INDEX => {
            // Only the lists that enforce the subject's limit on families. The other entries are
            // removed together with their families.
            let rosters = [keys::index::ROSTER, keys::index::ROSTER_CLIENT];
            rosters.map(|roster| range(keys::family_index(tenant_id, roster, &[name]))).into()
        }
        kind::CUTOFF => {
            // A cutoff's key has a bit mask of the ids that it contains (subject, client, device,
            // session). Search under every mask that includes the subject.
            let masks = (0..revocation::MASK_COUNT).filter(|mask| mask & revocation::SUBJECT != 0);
            let subject_only = [Some(name), None, None, None];
            masks.map(|mask| range(keys::cutoff(tenant_id, mask, subject_only))).collect()
        }
        kind::EXPIRY => vec![keys::all(kind::EXPIRY)],
        // For all other row kinds, scan the whole tenant. A kind that the table of row kinds
        // declares as `named` must not get here. Its rows are assumed to belong to the subject
        // without a check, so it needs a match arm with a narrower range.
        other => vec![keys::tenant_range(other, tenant_id)],
    }
}
