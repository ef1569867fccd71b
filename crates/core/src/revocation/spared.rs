//! Exceptions: the logins that a revocation spares although they match.
//!
//! Only families and sessions that are active at the position of the revocation are spared. Each is
//! stored with the position of its creation, so a later login that reuses the id is not spared. A
//! session and its [continuations](session::continuation) are one login, and are spared together.
//!
//! A newer cutoff with the same names replaces the older cutoff, including its exceptions. That
//! can't revive a login which the older cutoff revoked: the login is no longer active, so it never
//! becomes an exception of the newer cutoff.
//!
//! ```text
//!  position 10  Alice has the families A and B
//!  position 20  revoke Alice, except A   B is revoked, and A is spared
//!  position 30  revoke Alice, except B   A is revoked, and B stays revoked
//! ```

use serde::{Deserialize, Serialize};

use super::{Cutoff, cutoff_mask};
use crate::codec::read_row;
use crate::command::{Criteria, Except};
use crate::context::level::{self, Level};
use crate::family::{FamilyRow, LoadedFamily};
use crate::ids::{FamilyId, Position, SessionId};
use crate::revocation::access::Claims;
use crate::revocation::liveness::Liveness;
use crate::revocation::predicate::matches_now;
use crate::revocation::roots::{Roots, RootsOwner};
use crate::rows::keys;
use crate::session::SessionRow;
use crate::tables::RowsResult;
use crate::tenant::TenantRows;
use crate::{family, limits, session};

/// Returns the cutoff in force that a new cutoff with these criteria would replace. Always returns
/// `None` below [`Level::OF_LASTING_REVOCATIONS`].
fn replaced_cutoff(rows: TenantRows<'_>, matching: &Criteria) -> RowsResult<Option<Cutoff>> {
    // Inexact criteria, such as an address range, create a predicate, which replaces nothing.
    if !matching.is_exact() || level::in_force(rows.tables)? < Level::OF_LASTING_REVOCATIONS {
        return Ok(None);
    }
    let root_names = matching.keys();
    let cutoff: Option<Cutoff> =
        read_row(rows.tables, &keys::cutoff(rows.id(), cutoff_mask(root_names), root_names))?;
    let Some(cutoff) = cutoff else { return Ok(None) };
    Ok(cutoff.is_in_force(rows)?.then_some(cutoff))
}

/// Returns the sessions to spare if the session `first` has active continuations, each with its
/// creation position. They include `first` even if it has expired, because the login's access
/// tokens name it. Leaves out whatever would reactivate something that has been revoked.
fn continued_login(
    rows: TenantRows<'_>,
    matching: &Criteria,
    earlier_cutoff: Option<&Cutoff>,
    first: &SessionId,
) -> RowsResult<Vec<(SessionId, Position)>> {
    let is_partly_revoked = |id: &SessionId, authenticated_at: Position| {
        earlier_cutoff.is_some_and(|cutoff| {
            authenticated_at < cutoff.position && !cutoff.spared.has_session(id)
        })
    };
    let mut continuations = session::continuation::find_active(rows, first)?;
    continuations.retain(|(id, row)| !is_partly_revoked(id, row.authenticated_at));
    let oldest = continuations.iter().map(|(_, row)| row).min_by_key(|row| row.authenticated_at);
    let Some(oldest) = oldest else { return Ok(Vec::new()) };

    let first_row: Option<SessionRow> = read_row(rows.tables, &keys::session(rows.id(), first))?;
    let (created, authenticated_at) = match first_row {
        Some(row) => (row.created, row.authenticated_at),
        // The login's start is no longer known. An OAuth client's cutoff ends no session, so the
        // login may have been continued after such a cutoff had revoked a part of it.
        None if matching.client.is_some() => (oldest.created, Position::default()),
        None => (oldest.created, oldest.authenticated_at),
    };
    if is_partly_revoked(first, authenticated_at)
        || session::permanent_revocation(rows, first, created)?.is_some()
    {
        return Ok(Vec::new());
    }

    let mut sessions = vec![(first.clone(), created)];
    sessions.extend(continuations.into_iter().map(|(id, row)| (id, row.created)));
    Ok(sessions)
}

/// The exceptions of a revocation: families and sessions, each with its creation position.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Spared")]
pub(crate) struct SparedLogins {
    families: Vec<(FamilyId, Position)>,
    sessions: Vec<(SessionId, Position)>,
}

impl SparedLogins {
    /// Determines which of the logins in `except` a revocation can spare. A login must be active. A
    /// family is not spared if the criteria in `matching` revoke its session or one of its
    /// ancestors, because the family is revoked with them.
    pub(crate) fn resolve(
        rows: TenantRows<'_>,
        matching: &Criteria,
        except: &Except,
    ) -> RowsResult<Self> {
        let mut exempt_logins = Self::default();
        let now = rows.now;
        let earlier_cutoff = replaced_cutoff(rows, matching)?;
        let mut partly_revoked_sessions = Vec::new();
        let mut previously_spared_families = Vec::new();

        // Process the sessions first, because whether a family can be spared depends on whether its
        // session is spared.
        for session_id in &except.sessions {
            let Some(loaded_session) = session::load(rows, session_id)? else { continue };
            if loaded_session.ended(now).is_some() || exempt_logins.has_session(session_id) {
                continue;
            }

            let authenticated_at = loaded_session.row.authenticated_at;
            if let Some(cutoff) = &earlier_cutoff
                && authenticated_at < cutoff.position
                && !cutoff.spared.has_session(session_id)
            {
                // The cutoff that is being replaced revoked part of this session, such as one
                // client's families. Sparing the whole session would reactivate that part. So spare
                // only the families that the earlier cutoff spared, too.
                partly_revoked_sessions.push(session_id);
                previously_spared_families =
                    cutoff.spared.families.iter().map(|(family, _)| *family).collect();
            } else {
                exempt_logins.sessions.push((session_id.clone(), loaded_session.row.created));
            }
        }

        // Continuations get only the room that the caller's own exceptions leave.
        let sessions_max = limits::EXCEPTIONS_MAX.saturating_sub(except.families.len());
        for session_id in &except.sessions {
            let first = session::continuation::find_first(rows, session_id)?;
            let first = first.as_ref().unwrap_or(session_id);
            for spared in continued_login(rows, matching, earlier_cutoff.as_ref(), first)? {
                if exempt_logins.sessions.len() < sessions_max
                    && !exempt_logins.has_session(&spared.0)
                {
                    exempt_logins.sessions.push(spared);
                }
            }
        }

        for family in &except.families {
            let Some(loaded) = family::load(rows, *family)? else { continue };
            exempt_logins.try_spare(rows, matching, earlier_cutoff.as_ref(), *family, loaded)?;
        }

        // Keep an exception of the replaced cutoff only if it belongs to a partly revoked session.
        for family in previously_spared_families {
            let Some(loaded) = family::load(rows, family)? else { continue };
            let Some(session) = &loaded.row.session else { continue };
            let exception_count = exempt_logins.families.len() + exempt_logins.sessions.len();
            if partly_revoked_sessions.contains(&session)
                && exception_count < limits::EXCEPTIONS_MAX
            {
                exempt_logins.try_spare(rows, matching, earlier_cutoff.as_ref(), family, loaded)?;
            }
        }

        // A family from a token exchange can't be spared if one of its ancestors is revoked. Check
        // this last, once it is known which ancestors are spared themselves.
        if level::in_force(rows.tables)? >= Level::OF_STRICT_EXCEPTIONS {
            for (family, _) in exempt_logins.families.clone() {
                if exempt_logins.revokes_ancestor(rows, matching, family)? {
                    exempt_logins.families.retain(|(other, _)| *other != family);
                }
            }
        }

        Ok(exempt_logins)
    }

    /// Adds a family to the spared logins, unless it has ended, ends with its session, or would
    /// reactivate something that `earlier_cutoff` has revoked.
    fn try_spare(
        &mut self,
        rows: TenantRows<'_>,
        matching: &Criteria,
        earlier_cutoff: Option<&Cutoff>,
        family: FamilyId,
        loaded: LoadedFamily,
    ) -> RowsResult<()> {
        let loaded = loaded.without_suspension();
        if loaded.liveness(rows.now) != Liveness::Active || self.has_family(family) {
            return Ok(());
        }

        // The earlier cutoff did not match this family, but may have revoked records that are bound
        // to it. Sparing the family now would make those records active again.
        let row = &loaded.row;
        let may_have_revoked_records = earlier_cutoff.is_some_and(|cutoff| {
            row.origin < cutoff.position && !cutoff.spared.spares(&row.roots(family))
        });
        if may_have_revoked_records && level::in_force(rows.tables)? >= Level::OF_STRICT_EXCEPTIONS
        {
            return Ok(());
        }

        if !self.revokes_session(rows, matching, row)? {
            self.families.push((family, row.created));
        }
        Ok(())
    }

    /// Returns whether a revocation with the criteria `matching` and these exceptions revokes the
    /// session of the family in `row`.
    fn revokes_session(
        &self,
        rows: TenantRows<'_>,
        matching: &Criteria,
        row: &FamilyRow,
    ) -> RowsResult<bool> {
        let Some(session_id) = row.session.as_ref().filter(|id| !self.has_session(id)) else {
            return Ok(false);
        };
        let Some(session) = session::load(rows, session_id)? else { return Ok(false) };
        matches_now(matching, rows, &session.row.matched_fields(session_id))
    }

    /// Returns whether `matching` revokes an ancestor of an active exchanged family.
    fn revokes_ancestor(
        &self,
        rows: TenantRows<'_>,
        matching: &Criteria,
        family: FamilyId,
    ) -> RowsResult<bool> {
        let mut next_parent =
            family::load(rows, family)?.and_then(|loaded| loaded.row.links.parent);
        while let Some(parent) = next_parent
            && let Some(LoadedFamily { row, .. }) = family::load(rows, parent)?
        {
            let is_revoked = matches_now(matching, rows, &row.matched_fields())?
                && !self.spares(&row.roots(parent));
            if is_revoked || self.revokes_session(rows, matching, &row)? {
                return Ok(true);
            }
            next_parent = row.links.parent;
        }
        Ok(false)
    }

    /// Returns whether the login or record with these roots is spared.
    pub(crate) fn spares(&self, roots: &Roots<'_>) -> bool {
        let spares_family = |wanted: FamilyId, accepts_creation: &dyn Fn(Position) -> bool| {
            self.families
                .iter()
                .any(|(family, created)| *family == wanted && accepts_creation(*created))
        };
        let spares_session = |accepts_creation: &dyn Fn(Position) -> bool| {
            let is_same_session = |session_id: &SessionId| Some(session_id) == roots.session;
            self.sessions
                .iter()
                .any(|(session, created)| is_same_session(session) && accepts_creation(*created))
        };

        // Ids can be reused, so compare creation positions, too. A family or session is itself
        // exempt only if it has the recorded creation position. A family or record is exempt
        // through a root only if it is not older than that root.
        let is_same_login = |created| created == roots.created;
        let existed_at_creation = |created: Position| created <= roots.created;
        match roots.owner {
            RootsOwner::Session => spares_session(&is_same_login),
            RootsOwner::Family(id) => {
                spares_family(id, &is_same_login) || spares_session(&existed_at_creation)
            }
            RootsOwner::Record | RootsOwner::KeptRecord { .. } => {
                roots.family.is_some_and(|bound| spares_family(bound, &existed_at_creation))
                    || spares_session(&existed_at_creation)
            }
        }
    }

    /// Returns whether an access token with these claims belongs to a spared family or session.
    pub(crate) fn spares_claims(&self, claims: &Claims<'_>) -> bool {
        claims.family.is_some_and(|family| self.has_family(family))
            || claims.session.is_some_and(|session| {
                self.sessions.iter().any(|(spared, _)| spared.as_str() == session)
            })
    }

    fn has_family(&self, family: FamilyId) -> bool {
        self.families.iter().any(|(spared, _)| *spared == family)
    }

    fn has_session(&self, session: &SessionId) -> bool {
        self.sessions.iter().any(|(spared, _)| spared == session)
    }

    /// Returns the exceptions in the form that replies contain.
    pub(crate) fn to_except(&self) -> Except {
        Except {
            families: self.families.iter().map(|(family, _)| *family).collect(),
            sessions: self.sessions.iter().map(|(session, _)| session.clone()).collect(),
        }
    }
}
