//! `CreateFamily`: creates a family. Its first token has generation 0.
//!
//! The family's *origin* is the oldest log position that it depends on: its session's origin, or
//! the position that the caller read when it checked the user's credentials. The creation is
//! refused if one of the family's roots was revoked after that origin.
//!
//! A *root* is an entity whose revocation also revokes the family, such as its subject, client or
//! device:
//!
//! ```text
//!  position 10  the caller checks Alice's password
//!  position 20  Alice is revoked
//!  position 30  CreateFamily, authenticated at 10   refused: origin 10 is before 20
//! ```
//!
//! A family that results from a token exchange (RFC 8693) has the family of the exchanged token as
//! its *parent*. When the parent is revoked or expires, all its descendants end with it.

use bytes::Bytes;

use super::reclaim::next_visit;
use super::{FamilyRow, cap, import, index, opaque, row};
use crate::command::CreateFamily;
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::error::{ApplyResult, Error};
use crate::ids::{FamilyId, TenantId, UnixMs};
use crate::record::{RecordRow, consume, owner};
use crate::reply::{FamilyCreated, LoginEventKind, Refusal, Success};
use crate::request::admission;
use crate::revocation::roots::FirstRevocation;
use crate::revocation::{denial, exchange, outliving, predicate, roots};
use crate::rows::keys::{self, Root};
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, session};

pub(crate) fn create(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &CreateFamily,
) -> ApplyResult {
    let tenant_id = &tenant.id;
    command.check()?;
    admission::check_lifetime(command.lifetime, &tenant.settings)?;
    admission::check_authenticated_at(command.authenticated_at, ctx.position)?;

    // Load the authorization code and the session from which the family is created.
    let code = match &command.code {
        Some(code) => {
            let code_check_result = consume::check_code(ctx, tenant, code);
            Some((code, code_check_result.map_err(consume::wrap_code_refusal)?))
        }
        None => None,
    };
    let session = match &command.session {
        None => None,
        Some(session_id) => Some((
            session_id,
            session::load_for_binding(ctx.tenant_rows(tenant), session_id, &command.subject)?,
        )),
    };

    let mut row = row::new(ctx, tenant, command, session.as_ref().map(|(_, loaded)| &loaded.row));
    if let Some((consume, code)) = &code {
        inherit_from_code(&mut row, &code.row);
        // A login that moves from a record into a family keeps its age, which predicates compare.
        if ctx.level >= Level::OF_LOGIN_RECORDS
            && owner::classify(&consume.kind, &code.row).is_some()
        {
            row.created_at = row.created_at.min(code.row.created_at);
        }
    }

    if let Some(parent) = command.parent {
        // A family must not outlive its parent.
        row.expires_at = row.expires_at.min(parent_expiry(ctx.tenant_rows(tenant), parent)?);
        row.idle_expires_at = row.idle_expires_at.min(row.expires_at);
    }
    row.assert_invariants();

    let code_row = code.as_ref().map(|(_, code)| &code.row);
    check_not_revoked(ctx, tenant, command, code_row, &row)?;
    check_grant_capacity(ctx.tenant_rows(tenant), &row)?;

    let key = keys::family(tenant_id, command.family);
    // An earlier family with this id may have a row that the sweep has not removed yet.
    let old = ctx.tables.get(&key)?;
    check_id_is_free(ctx, tenant, command, old.as_ref())?;
    if command.opaque && opaque::find(ctx.tenant_rows(tenant), command.digest)?.is_some() {
        return Err(Refusal::DigestInUse.into());
    }

    // Only an imported token has an issue time. A logout after that time also applies to it.
    if let Some(issued_at) = command.issued_at
        && let Some(revocation) =
            import::revoked_since(ctx.tenant_rows(tenant), command.family, &row, issued_at)?
    {
        return Err(Refusal::Revoked(revocation).into());
    }

    let evictions = cap::plan_evictions(ctx.tenant_rows(tenant), command)?;

    // Binding the session is the last step that may refuse the command. All writes come after its
    // checks, because a refusal doesn't roll them back.
    if let Some((session_id, loaded)) = session {
        session::bind(ctx, tenant_id, session_id, loaded, &command.client)?;
    }
    if let Some((code, loaded)) = code {
        consume::spend(ctx, tenant_id, code, loaded, Some(command.family))?;
    }
    let evicted_ids = evictions.apply(ctx, tenant_id, command.family)?;

    store(ctx, tenant_id, command, &row, key, old.as_ref())?;

    row.emit_login_event(ctx, tenant_id, command.family, LoginEventKind::SignedIn(row.expires_at));
    let over_soft_quota = index::increment_count(ctx, tenant_id, &tenant.settings)?;
    let first_token = row.head_reply(command.family);
    Ok(Success::FamilyCreated(FamilyCreated {
        first: first_token,
        evicted: evicted_ids,
        over_soft_quota,
    }))
}

/// Copies the authorization code's origin, authentication and grant to the family, so that a
/// revocation after the code's creation also revokes the family.
fn inherit_from_code(row: &mut FamilyRow, code: &RecordRow) {
    row.origin = row.origin.min(code.origin);
    // Keep the earlier of the two authentications, if there are two.
    let authentications = [row.authenticated_at, code.authenticated_at];
    row.authenticated_at = authentications.into_iter().flatten().min();
    if row.links.grant.is_none() {
        row.links.grant = code.roots.grant.clone();
    }
}

/// Refuses a family that would be suspended or revoked from the start. That includes a predicate
/// which is newer than the family's authorization code or, without a code, its authentication.
fn check_not_revoked(
    ctx: &Context<'_>,
    tenant: &Tenant,
    command: &CreateFamily,
    code: Option<&RecordRow>,
    row: &FamilyRow,
) -> Result<(), Error> {
    let rows = ctx.tenant_rows(tenant);
    let roots = row.roots(command.family);
    if let Some(suspension) = roots::suspended_by(rows, &roots)? {
        return Err(Refusal::Suspended(suspension).into());
    }

    let fields = row.matched_fields();
    let mut first = FirstRevocation::new(ctx.level);
    first.search(|| roots::revoked_by(rows, &roots))?;
    first.search(|| match (code, command.authenticated_at) {
        (Some(code), _) => predicate::find_for_code(rows, code, fields, &roots),
        (None, Some(begun)) => predicate::find_for_login_in_progress(rows, begun, fields, &roots),
        (None, None) => Ok(None),
    })?;
    Ok(first.refuse_if_found()?)
}

/// Refuses a family whose grant already has the maximum number of families.
fn check_grant_capacity(rows: TenantRows<'_>, row: &FamilyRow) -> Result<(), Error> {
    let Some(grant) = &row.links.grant else { return Ok(()) };

    let index = keys::family_index(rows.id(), keys::index::GRANT, &[grant.as_str()]);
    let max = limits::GRANT_FAMILIES_MAX;
    let after = None;
    if index::scan(rows.tables, &index, after, max)?.len() >= max {
        return Err(Refusal::limit("GRANT_FAMILIES_MAX", max).into());
    }
    Ok(())
}

/// Writes the family and its index entries. They replace those of `old`, the row of an earlier
/// family with this id.
fn store(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    command: &CreateFamily,
    row: &FamilyRow,
    key: Vec<u8>,
    old: Option<&Bytes>,
) -> Result<(), Error> {
    if let Some(old) = old {
        index::remove(ctx, tenant_id, command.family, &*FamilyRow::decode(old)?)?;
        index::decrement_count(ctx, tenant_id)?;
    }

    expiry::schedule_new(ctx, &key, old, next_visit(row, ctx.now))?;
    ctx.put(key, old, row.encode());
    index::insert(ctx, tenant_id, command.family, row);
    exchange::insert(ctx, tenant_id, command.family, row)?;
    if command.opaque {
        opaque::start_chain(ctx, tenant_id, command.family, row)?;
    }
    if command.issued_at.is_some() {
        import::record_import(ctx, tenant_id)?;
    }
    Ok(())
}

/// Checks that a new family may use the id in the command. `old` is the stored row of an earlier
/// family with this id, if there is one.
fn check_id_is_free(
    ctx: &Context<'_>,
    tenant: &Tenant,
    CreateFamily { family, code, .. }: &CreateFamily,
    old: Option<&Bytes>,
) -> Result<(), Error> {
    let old = old.map(|old| super::read(tenant, *family, old)).transpose()?;
    let ended_at =
        old.as_ref().map(|old| outliving::last_end(old.own_revocation.as_ref(), old.ends_at()));
    // An ended family keeps its id for as long as its row is retained.
    if old.is_some_and(|old| ctx.now < old.forgotten_at())
        || outliving::is_id_reserved(ctx, tenant, Root::Family(*family), ended_at)?
    {
        return Err(Refusal::AlreadyExists.into());
    }

    // The caller may have consumed an authorization code for this family in an earlier command. If
    // that code has been replayed since, the family is revoked before it is created.
    if ctx.level >= Level::OF_REPLAYED_CODES
        && code.is_none()
        && let Some(revocation) = denial::find_code_replay(ctx.tenant_rows(tenant), *family)?
    {
        return Err(Refusal::Revoked(revocation).into());
    }
    Ok(())
}

/// Returns when the parent family expires. Refuses if the chain of parents is too long. The caller
/// checks the parent for revocation together with the other roots.
fn parent_expiry(rows: TenantRows<'_>, parent: FamilyId) -> Result<UnixMs, Error> {
    let mut next_ancestor = Some(parent);
    let mut direct_parent_expiry = None;
    for _ in 0..limits::PARENTS_MAX {
        let Some(family) = next_ancestor else { break };
        // If a family in the chain of parents no longer exists, it has ended, and all its
        // descendants have ended with it.
        let Some(row) = rows.tables.get(&keys::family(rows.id(), family))? else {
            return Ok(direct_parent_expiry.unwrap_or(rows.now));
        };
        let row = FamilyRow::decode(&row)?;
        direct_parent_expiry = direct_parent_expiry.or(Some(row.expires_at));
        next_ancestor = row.links.parent;
    }

    match next_ancestor {
        None => Ok(direct_parent_expiry.unwrap_or(rows.now)),
        Some(_) => Err(Refusal::limit("PARENTS_MAX", limits::PARENTS_MAX).into()),
    }
}
