//! Decides which records count as logins, and are therefore revoked by a logout of all users.
//!
//! A record is a value under a key, and its *kind* is the group that it belongs to. Some kinds hold
//! web sessions. Others hold data that must survive a logout, such as OAuth clients.
//!
//! A logout of all users and a revocation of the whole tenant write the same row: the tenant's
//! *cutoff*, which revokes everything that began before its position in the log. Records that are
//! not logins must ignore the logout, but not the revocation that the logout has overwritten.
//! [`TenantCutoffs`] therefore keeps the two positions apart:
//!
//! ```text
//!  position  command                      result
//!  10        put client A
//!  20        revoke the whole tenant      whole_tenant = 20: A is revoked
//!  30        put client B, web session S
//!  40        log out all users            all_users = 40: S is revoked, B survives,
//!                                         and A stays revoked because 10 < whole_tenant
//! ```
//!
//! A record's *roots* are the subject, session, family etc. whose revocation also revokes it.
//!
//! The first matching rule classifies a record. A caller can *declare* whether a kind holds logins
//! (`SetRecordKind`), and *mark* a single record as a login (`PutRecord`).
//!
//! | # | a record | is a login |
//! |---|---|---|
//! | 1 | with a session or a family as its root | always, because it ends with that root |
//! | 2 | of a kind that is declared | as declared at the time of the logout |
//! | 3 | of a kind in which an adapter stores data other than logins | only if it is marked |
//! | 4 | otherwise | unless it is [permanent](RecordRow::is_permanent) |
//!
//! Rules 3 and 4 are evaluated at every read. Never change them for logouts that have already
//! happened, because revoked records would reappear, or active records would vanish.

use serde::{Deserialize, Serialize};

use super::{RecordRow, kind, owner};
use crate::codec::read_row;
use crate::command::RevokeWhere;
use crate::context::Context;
use crate::context::level::{self, Level};
use crate::ids::{Position, RecordKind};
use crate::revocation::Cutoff;
use crate::revocation::roots::{Roots, RootsOwner};
use crate::rows::keys;
use crate::tables::{RowsResult, unmetered};
use crate::tenant::{self, Tenant, TenantRows};

/// The record kinds that never hold logins by default. Adapters use them for OAuth clients,
/// consents, account lockouts, used single-use proofs and cryptographic keys.
const NON_LOGIN_KINDS: [&str; 12] = [
    "authlib/nonce",
    "keycloak:chain",
    "keycloak:failures",
    "keycloak:keyring",
    "keycloak:moved",
    "keycloak:notified",
    "keycloak:once",
    "keycloak:revoked",
    "keycloak:timeouts",
    "mcp/client",
    "opstorage/keys",
    "spring:consent",
];

/// The models of node-oidc-provider that belong to no user. Their kinds may have any prefix.
const NON_LOGIN_OIDC_MODELS: [&str; 4] =
    ["Client", "InitialAccessToken", "RegistrationAccessToken", "ReplayDetection"];

/// The positions of the latest tenant-wide cutoffs. Stored from the first logout of all users on.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct TenantCutoffs {
    /// The position of the last logout of all users.
    all_users: Position,
    /// The position of the last revocation of the whole tenant; zero if there was none.
    whole_tenant: Position,
    /// The position of the revocation of the whole tenant before `whole_tenant`. Older records are
    /// attributed to it, so that the later revocation doesn't count them a second time.
    previous: Position,
}

/// Declares whether a kind holds logins, and preserves the effect of earlier logouts and restores.
///
/// ```text
///  10  put record R, a login by default
///  20  log out all users                   R is revoked
///  30  declare: the kind has no logins     since = 30, logins_ended = 20: R stays revoked
///  40  put record S
///  50  log out all users                   S survives: the kind's last logout is still 20
/// ```
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct LoginDeclaration {
    /// `Some(true)` if the kind is declared to hold logins, and `Some(false)` if it is declared to
    /// hold none. `None` if it is undeclared, so that the default rules 3 and 4 classify each
    /// record.
    pub(super) logins: Option<bool>,
    /// The position at which this declaration took effect. It only applies to later logouts of all
    /// users, and to later restores.
    since: Position,
    /// For records that are logins by default: the position of the last logout of all users that
    /// revoked them before this declaration took effect.
    logins_ended: Position,
    /// For records that are not logins by default: the position of the last logout of all users
    /// that revoked them before this declaration took effect.
    others_ended: Position,
    /// For records without roots: the position of the last restore from a backup that invalidated
    /// them before this declaration took effect.
    restored: Position,
}

impl LoginDeclaration {
    /// Returns a new declaration of whether the kind's records are logins, which takes effect at
    /// the position `since`. The result preserves the effects of all earlier logouts and restores,
    /// so the change neither revokes nor reactivates a record.
    pub(super) fn redeclare(&self, tenant: &Tenant, logins: bool, since: Position) -> Self {
        let login_by_default = true;
        Self {
            logins: Some(logins),
            since,
            logins_ended: self.last_logout(tenant, login_by_default),
            others_ended: self.last_logout(tenant, !login_by_default),
            restored: self.last_restore(tenant),
        }
    }

    /// Returns the position of the last logout of all users that applies to a record of this kind,
    /// or zero if none does. `is_login_by_default` is how the default rules classify that record.
    fn last_logout(&self, tenant: &Tenant, is_login_by_default: bool) -> Position {
        let is_login = self.logins.unwrap_or(is_login_by_default);
        if is_login
            && let Some(cutoffs) = tenant.cutoffs
            && cutoffs.all_users > self.since
        {
            return cutoffs.all_users;
        }
        if is_login_by_default { self.logins_ended } else { self.others_ended }
    }

    /// Returns the position of the last restore that invalidated those of the kind's records that
    /// expire and have no roots. Returns zero if there was none.
    fn last_restore(&self, tenant: &Tenant) -> Position {
        let may_hold_logins = self.logins != Some(false);
        match &tenant.restored {
            Some(restore) if may_hold_logins && restore.ends_record(self.since) => restore.position,
            _ => self.restored,
        }
    }
}

/// Updates the tenant's [`TenantCutoffs`] for a tenant-wide revocation or a logout of all users.
/// Must be called before the new cutoff is written. Returns the updated tenant, or `None` if
/// nothing changed.
pub(crate) fn record_cutoff(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeWhere,
) -> RowsResult<Option<Tenant>> {
    // A revocation that names a root, such as a subject, is not tenant-wide.
    if command.matching.names_any() {
        return Ok(None);
    }

    let cutoffs = match tenant.cutoffs {
        Some(cutoffs) if command.all_users => TenantCutoffs { all_users: ctx.position, ..cutoffs },
        Some(cutoffs) => {
            TenantCutoffs { whole_tenant: ctx.position, previous: cutoffs.whole_tenant, ..cutoffs }
        }
        None if command.all_users => {
            // This is the first logout of all users. Save the position of the cutoff that it will
            // overwrite.
            let old_cutoff = read_row::<Cutoff>(ctx.tables, &keys::tenant_cutoff(&tenant.id))?;
            let whole_tenant = old_cutoff.map(|cutoff| cutoff.position).unwrap_or_default();
            TenantCutoffs { all_users: ctx.position, whole_tenant, previous: Position::default() }
        }
        // Until the first logout of all users, the tenant's cutoff row alone is sufficient.
        None => return Ok(None),
    };

    let mut updated_tenant = tenant.clone();
    updated_tenant.row.cutoffs = Some(cutoffs);
    tenant::store(ctx, &updated_tenant.id, &updated_tenant.row)?;
    Ok(Some(updated_tenant))
}

/// Whether a logout of all users would end this record now.
pub(crate) fn is_login(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &RecordRow,
) -> RowsResult<bool> {
    let declared_as_login = declaration(rows, kind)?.logins;
    Ok(is_bound_to_login(row)
        || declared_as_login.unwrap_or_else(|| is_login_by_default(kind, row)))
}

/// Returns the roots against which a stored record is checked for revocation. If all users were
/// logged out before the record's last write, that logout is ignored. This holds even if the record
/// has only counted as a login since that write.
pub(crate) fn stored_roots<'a>(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &'a RecordRow,
) -> RowsResult<Roots<'a>> {
    roots_since(rows, kind, row, row.last_write)
}

/// Returns the roots against which `row` is checked for revocation before it is written. `replaced`
/// is the active record that `row` replaces, if any.
///
/// If all users were logged out after the row's origin, that logout normally revokes the row, so
/// that a delayed write can't recreate a login. The logout is ignored if `row` only updates a
/// record that survived the logout.
///
/// `origin` is the position at which the record began, and `last_write` is that of its latest
/// write:
///
/// ```text
///  10  put R, which is not a login       origin 10, last_write 10
///  20  log out all users                R survives
///  30  put R again, now as a login       origin 10, last_write 30: accepted, no logout since 30
///  40  put login S, authenticated at 15  origin 15, last_write 40: refused, a logout since 15
/// ```
pub(super) fn new_roots<'a>(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &'a RecordRow,
    replaced: Option<&RecordRow>,
) -> RowsResult<Roots<'a>> {
    let is_new_version = replaced.is_some_and(|replaced| replaced.origin == row.origin);
    let logouts_since = if is_new_version { row.last_write } else { row.origin };
    roots_since(rows, kind, row, logouts_since)
}

/// Returns whether a restore has invalidated this record because it could be a login. That is
/// always the case for a restored record with roots, because a root may have been revoked after the
/// backup.
pub(super) fn is_ended_by_restore(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &RecordRow,
) -> RowsResult<bool> {
    let last_restore = rows.tenant.restored.as_ref();
    let predates_restore =
        last_restore.is_some_and(|restored| restored.ends_record(row.last_write));
    if row.is_permanent() || !predates_restore {
        return Ok(false);
    }
    Ok(!row.roots.is_empty() || row.last_write < declaration(rows, kind)?.last_restore(rows.tenant))
}

/// Returns a record's roots for a revocation check. The result is marked as exempt from logouts of
/// all users, unless one came after `logouts_since` and counted this record as a login.
fn roots_since<'a>(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &'a RecordRow,
    logouts_since: Position,
) -> RowsResult<Roots<'a>> {
    let mut roots = row.roots();
    // Older adapters didn't send the position of the authentication. It can't be after the origin.
    if rows.tenant.reauthentications
        && roots.authenticated_at.is_none()
        && owner::is_adapter_login_kind(kind)
        && unmetered(rows.tables, level::in_force)? >= Level::OF_LOGIN_RECORDS
    {
        roots.authenticated_at = Some(row.origin);
    }

    if let Some(cutoffs) = rows.tenant.cutoffs
        && row.origin < cutoffs.all_users
        && !is_bound_to_login(row)
    {
        let by_default = is_login_by_default(kind, row);
        let last_logout = declaration(rows, kind)?.last_logout(rows.tenant, by_default);
        if last_logout <= logouts_since {
            // The record survived the logout, so only revocations of the whole tenant apply. Use
            // the earlier of the last two if it already covered the record.
            let whole_tenant =
                if row.origin < cutoffs.previous { cutoffs.previous } else { cutoffs.whole_tenant };
            roots.owner = RootsOwner::KeptRecord { whole_tenant };
        }
    }
    Ok(roots)
}

/// Loads the kind's declaration. The default value stands for an undeclared kind.
fn declaration(rows: TenantRows<'_>, kind: &RecordKind) -> RowsResult<LoginDeclaration> {
    // Don't charge this read to the budget. The row is in memory, and replicas that run older
    // releases, which don't read it, must compute the same cost.
    let row = unmetered(rows.tables, |tables| kind::load(tables, rows.id(), kind))?;
    Ok(row.declaration.unwrap_or_default())
}

/// Rule 1 of the table in the module documentation.
fn is_bound_to_login(row: &RecordRow) -> bool {
    row.roots.session.is_some() || row.roots.family.is_some()
}

/// Rules 3 and 4 of the table in the module documentation.
fn is_login_by_default(kind: &RecordKind, row: &RecordRow) -> bool {
    let kind = kind.as_str();
    let is_non_login_model = row.roots.subject.is_none()
        && NON_LOGIN_OIDC_MODELS.iter().any(|model| kind.ends_with(model));

    // node-oidc-provider stores consents in the kind `Grant`, possibly after a prefix and a
    // separator. An application's own kind, such as `RefreshGrant`, must not match.
    let is_consent =
        kind.strip_suffix("Grant").is_some_and(|prefix| !prefix.ends_with(char::is_alphanumeric));

    // The vault of the Go client library first stores each entry as an expiring record without
    // roots. That placeholder must not count as a login.
    let is_vault_placeholder = kind == "vault" && row.roots.is_empty();

    let is_other_data = row.is_permanent()
        || NON_LOGIN_KINDS.contains(&kind)
        || is_non_login_model
        || is_consent
        || is_vault_placeholder;
    let is_marked_as_login = row.login.is_some();
    is_marked_as_login || !is_other_data
}
