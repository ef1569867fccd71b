//! Finds the sessions that continue a login under another id.
//!
//! A session's lifetimes are fixed, so a login that must outlast its session needs a second one,
//! its *continuation*. Keycloak's offline logins are an example. The login's access tokens still
//! name the first id, and so does a user who logs out everywhere else.
//!
//! A continuation's id is the first id, `~` and eight more bytes, so it needs no index. It also has
//! the first id in the attribute `sid`, so that no session becomes a continuation by accident.

use super::SessionRow;
use crate::context::level::{self, Level};
use crate::ids::SessionId;
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

const SUFFIX_BYTES: usize = 8;
const FIRST_ID_ATTRIBUTE: &str = "sid";
/// The maximum number of rows that are read for one session, including ended continuations.
const CANDIDATES_MAX: usize = 64;

/// Returns the id of the session that `id` continues. Returns `None` if `id` is no continuation, or
/// if it has ended.
pub(crate) fn find_first(rows: TenantRows<'_>, id: &SessionId) -> RowsResult<Option<SessionId>> {
    let prefix = id.as_str().get(..id.as_str().len().saturating_sub(SUFFIX_BYTES));
    let first = prefix.and_then(|prefix| SessionId::new(prefix.strip_suffix('~')?).ok());
    let Some(first) = first else { return Ok(None) };
    let continuations = find_active(rows, &first)?;
    Ok(continuations.iter().any(|(continuation, _)| continuation == id).then_some(first))
}

/// Returns the continuations of the session `first` that have not ended.
pub(crate) fn find_active(
    rows: TenantRows<'_>,
    first: &SessionId,
) -> RowsResult<Vec<(SessionId, SessionRow)>> {
    let mut continuations = Vec::new();
    if level::in_force(rows.tables)? < Level::OF_CONTINUED_SESSIONS {
        return Ok(continuations);
    }

    // A row key contains the length of its id, so cut the prefix from a key of the right length.
    let placeholder = format!("{first}~{}", "0".repeat(SUFFIX_BYTES));
    let Ok(placeholder) = SessionId::new(placeholder.as_str()) else { return Ok(continuations) };
    let mut prefix = keys::session(rows.id(), &placeholder);
    prefix.truncate(prefix.len() - SUFFIX_BYTES);

    let (from, to) = keys::range(prefix);
    let marker = (FIRST_ID_ATTRIBUTE.into(), first.as_str().into());
    for (key, _) in rows.tables.scan(&from, &to, CANDIDATES_MAX)? {
        if let Some(id) = keys::parse_session(&key)
            && let Some(loaded) = super::load(rows, &id)?
            && loaded.ended(rows.now).is_none()
            && loaded.row.attributes.contains(&marker)
        {
            continuations.push((id, loaded.row));
        }
    }
    Ok(continuations)
}
