//! The index by subject. It lists the rows of a subject that no other index covers, so that an
//! [erasure or export](crate::maintenance::personal_data) doesn't have to scan other subjects'
//! rows.
//!
//! Each row is listed under one or more *names*: the ids of subjects, sessions or token families. A
//! [`NameDigest`] is the hash of such an id.
//!
//! | row | is listed under |
//! |---|---|
//! | record | its subject, its session and its family |
//! | record that is marked as a login, with an owner | also [`NameDigest::LOGIN_RECORDS`] |
//! | such a record, if it has access tokens | also the family id in their claims |
//! | key of the Redis protocol | its owner |
//! | row of the revocation feed | each subject in its changes |
//! | finished bulk revocation (predicate), access token in a status list | its subject |
//! | family | its subject, but only after it has left the indexes of families |
//! | entry of the expiry index | the subject in the key that it points to |
//!
//! An entry is written and removed by the same command as its row, so a crash never separates them.
//! The index changes only if the names under which a row is listed change, so rotations never write
//! to it. Entries contain digests instead of names.
//!
//! The index exists from [`Level::OF_SUBJECT_INDEX`] on. Older rows have no entries until
//! `personal_data/backfill.rs` has reached them. So a row may lack its entry, but no entry lacks
//! its row.

use crate::codec::FORMAT;
use crate::context::Context;
use crate::context::level::Level;
use crate::ids::SubjectId;
use crate::rows::keys;
use crate::tables::RowsResult;

pub(crate) use crate::rows::keys::subject::NameDigest;

/// Updates the index entries of the row with the key `row_key`. `old_names` and `new_names` are the
/// names under which the row is listed before and after the change, without duplicates. `old_names`
/// is empty for a new row, and `new_names` is empty for a removed row.
pub(crate) fn update(
    ctx: &mut Context<'_>,
    row_key: &[u8],
    old_names: &[NameDigest],
    new_names: &[NameDigest],
) -> RowsResult<()> {
    if ctx.level < Level::OF_SUBJECT_INDEX {
        return Ok(());
    }

    for name in old_names.iter().filter(|name| !new_names.contains(name)) {
        ctx.remove(&keys::subject::entry(*name, row_key))?;
    }
    for name in new_names.iter().filter(|name| !old_names.contains(name)) {
        // The key holds all the information. The value is empty except for its format byte.
        ctx.put(keys::subject::entry(*name, row_key), None, vec![FORMAT]);
    }
    Ok(())
}

/// Returns the placeholder that replaces an erased subject in rows.
#[must_use]
pub fn erased_subject() -> SubjectId {
    SubjectId::new("(erased)").expect("the placeholder is a valid subject id")
}
