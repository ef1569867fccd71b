//! Keys of the [index by subject](crate::context::subject_index).
//!
//! ```text
//!  SUBJECT_INDEX    │ tenant │ digest of a name (16) │ key of the row that has the name
//!  SUBJECT_BACKFILL │ no tenant
//! ```
//!
//! A *name* is a subject, session id or family id, and the *target* is the row that is listed under
//! it. A target in the expiry index has the subject in its own key. The subject index stores that
//! key with an empty subject, to avoid another copy of personal data.

use sha2::{Digest as _, Sha256};

use super::{
    SessionIndex, expiry_target, index, kind, parse_tenant, push_text, split_tenant, start,
    take_text,
};
use crate::ids::{FamilyId, SessionId, SubjectId, TenantId};

const NAME_DIGEST_BYTES: usize = 16;

// Hashed before each name, so that a subject and a session with the same id have different digests.
const SUBJECT_TAG: u8 = 1;
const SESSION_TAG: u8 = 2;
const FAMILY_TAG: u8 = 3;
const FAMILY_CLAIM_TAG: u8 = 4;

/// The bit of a cutoff's mask that is set if the cutoff's key contains a subject.
const CUTOFF_SUBJECT_BIT: u8 = 1;

/// The digest of a subject, session id or family id, under which the subject index lists rows. The
/// hash is cryptographic, because callers choose these names and must not be able to cause
/// collisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameDigest([u8; NAME_DIGEST_BYTES]);

impl NameDigest {
    /// The name under which the index lists all records that are marked as logins and have an
    /// owner. It saves the sweep of a predicate from reading other records.
    pub(crate) const LOGIN_RECORDS: Self = Self([0; NAME_DIGEST_BYTES]);

    pub(crate) fn from_subject(subject: impl AsRef<str>) -> Self {
        Self::new(SUBJECT_TAG, subject.as_ref().as_bytes())
    }

    pub(crate) fn from_session(session: &SessionId) -> Self {
        Self::new(SESSION_TAG, session.as_str().as_bytes())
    }

    pub(crate) fn from_family(family: FamilyId) -> Self {
        Self::new(FAMILY_TAG, &family.0)
    }

    /// Returns the name of the login records whose access tokens have this family id as a claim.
    pub(crate) fn from_family_claim(family: FamilyId) -> Self {
        Self::new(FAMILY_CLAIM_TAG, &family.0)
    }

    /// Returns the digest of the subject that an entry of the expiry index contains in its key.
    /// Returns `None` unless the entry refers to a kind of row that an erasure may remove.
    pub(crate) fn from_expiry_entry(entry: &[u8]) -> Option<Self> {
        split_at_subject(entry).map(|(_, subject, _)| Self::from_subject(subject))
    }

    fn new(tag: u8, name: &[u8]) -> Self {
        let digest = Sha256::new().chain_update([tag]).chain_update(name).finalize();
        Self(*digest.first_chunk().expect("a SHA-256 digest is longer than 16 bytes"))
    }
}

/// Returns the key prefix of the subject index's entries for `name` that refer to rows of `kind`.
pub(crate) fn entries(tenant: &TenantId, name: NameDigest, kind: u8) -> Vec<u8> {
    build_key(tenant, name, &[kind])
}

/// Returns the key of the subject index's entry that lists the row `target` under `name`.
pub(crate) fn entry(name: NameDigest, target: &[u8]) -> Vec<u8> {
    // An expiry entry has no tenant of its own, so use that of the row that it refers to.
    let row = if target[0] == kind::EXPIRY { expiry_target(target) } else { Some(target) };
    let tenant = row.and_then(parse_tenant).expect("every indexed row belongs to a tenant");
    build_key(&tenant, name, &with_subject(target, ""))
}

/// Returns the key of the row that an entry of the subject index refers to. Puts `subject` back
/// into that key if the entry omits it.
pub(crate) fn target(entry: &[u8], subject: &SubjectId) -> Option<Vec<u8>> {
    let (_, rest) = split_tenant(entry)?;
    let target = rest.get(NAME_DIGEST_BYTES..)?;
    Some(with_subject(target, subject.as_str()))
}

/// Returns the key of the only row of kind [`kind::SUBJECT_BACKFILL`].
pub(crate) fn backfill() -> [u8; 3] {
    // The two zero bytes are the length prefix of an empty tenant id.
    [kind::SUBJECT_BACKFILL, 0, 0]
}

fn build_key(tenant: &TenantId, name: NameDigest, target: &[u8]) -> Vec<u8> {
    let mut key = start(kind::SUBJECT_INDEX, tenant, NAME_DIGEST_BYTES + target.len());
    key.extend_from_slice(&name.0);
    key.extend_from_slice(target);
    key
}

/// If `key` is an entry of the expiry index that contains a subject, returns a copy that contains
/// `subject` instead. Returns any other key unchanged.
fn with_subject(key: &[u8], subject: &str) -> Vec<u8> {
    let Some((before, _, after)) = split_at_subject(key) else { return key.to_vec() };
    let mut key = before.to_vec();
    push_text(&mut key, subject.as_bytes());
    key.extend_from_slice(after);
    key
}

/// Returns the subject in an entry of the expiry index, and the bytes before and after it.
fn split_at_subject(key: &[u8]) -> Option<(&[u8], &str, &[u8])> {
    if key.first() != Some(&kind::EXPIRY) {
        return None;
    }

    let target = expiry_target(key)?;
    // Skip the target key's kind and tenant. In a reauthentication's key, the subject follows
    // directly. The other keys have a tag or mask byte before it.
    let (_, rest) = take_text(&target[1..])?;
    let (tag, after_tag) = rest.split_first()?;

    let bytes_from_subject = match (target[0], *tag) {
        // A cutoff's subject precedes its other ids.
        (kind::CUTOFF, mask) if mask & CUTOFF_SUBJECT_BIT != 0 => after_tag,
        (kind::REAUTHENTICATION, _) => rest,
        (kind::FAMILY_INDEX, index::ROSTER | index::ROSTER_CLIENT) => after_tag,
        (kind::SESSION_INDEX, tag) if tag == SessionIndex::BySubject as u8 => after_tag,
        _ => return None,
    };

    let (subject, after) = take_text(bytes_from_subject)?;
    Some((&key[..key.len() - bytes_from_subject.len()], subject, after))
}
