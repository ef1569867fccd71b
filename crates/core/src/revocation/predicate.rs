//! Predicates: revocations by criteria that a cutoff can't express, such as an address range. A
//! predicate takes effect immediately at its log position P:
//!
//! - A matching row that was last written before P counts as revoked at P. Every read checks this,
//!   and so does every command before it writes the row.
//! - A row that was written at P or later is not compared, because that write already checked it.
//!
//! *Written* refers only to the fields that are compared: the address and the attributes. So a
//! later update can neither rescue a family that a predicate matched, nor make a family match. A
//! matching row is read as if it were already marked as revoked. The sweep later stores the same
//! revocation in the row, so its progress never affects a reply.
//!
//! ```text
//!  position 10  family A is used from 192.0.2.1, and family B from another network
//!  position 20  predicate for 192.0.2.0/24   A is revoked, although its row is unchanged
//!  position 30  B is rotated from 192.0.2.1  B stays active: it didn't match at 20
//!  position 40  the sweep marks A's row      reads no longer need the predicate
//! ```
//!
//! A predicate is *active* until its sweep has finished. The rows of active predicates are pinned
//! in memory, and the tenant's row counts them. Unless that count is 0, they are loaded together
//! with the tenant's row, once for each command.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::spared::SparedLogins;
use super::sweep;
use crate::codec::{decode_row, encode};
use crate::command::{Criteria, RevokeWhere};
use crate::context::Context;
use crate::context::level::{self, Level};
use crate::context::subject_index::NameDigest;
use crate::error::Error;
use crate::family::index;
use crate::ids::ip::without_port;
use crate::ids::{
    CallerMs, ClientId, DeviceId, DurationMs, Position, SessionId, SubjectId, TenantId, UnixMs,
};
use crate::limits;
use crate::record::RecordRow;
use crate::reply::{EventKind, Refusal, RevocationCause, RevocationView, RevokedBy, SweepProgress};
use crate::revocation::roots::{FirstRevocation, Roots};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult, unmetered};
use crate::tenant::{self, Tenant, TenantRow, TenantRows};

/// A predicate and the progress of its sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "PredicateRow")]
pub(crate) struct Predicate {
    pub(crate) position: Position,
    pub(crate) at: UnixMs,
    pub(crate) matching: Criteria,
    /// The families and sessions that the caller exempted from the revocation.
    pub(super) spared: SparedLogins,
    pub(super) reason: Option<Arc<str>>,
    pub(crate) progress: SweepProgress,
    /// Identifies the sweep pass that processes this predicate. Predicates can share a pass, and
    /// this is the position of the oldest among them. `None` until the pass starts.
    #[serde(rename = "walk")]
    pub(super) sweep_pass: Option<Position>,
    /// Which rows the predicate's sweep is scanning, or that it has finished.
    pub(super) stage: Stage,
    /// The sweep's cursor: the last row key that it visited in the current stage.
    pub(super) after: Option<Vec<u8>>,
    /// Whether the port is stripped from a login's address before it is compared. For predicates of
    /// older releases it isn't, so an address with a port never matches them.
    ignores_ports: bool,
    /// How far the clocks of token issuers may have been ahead of `at`.
    issuers_lead: DurationMs,
}

/// The stages of a predicate's sweep. They are stored by their index, so `Records` is listed last,
/// although it runs before `Done`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Families,
    Sessions,
    Done,
    Records,
}

/// The fields of a family, session or login record that are compared with the criteria.
pub(crate) struct MatchedFields<'a> {
    pub(crate) subject: &'a SubjectId,
    pub(crate) client: Option<&'a ClientId>,
    pub(crate) device: Option<&'a DeviceId>,
    pub(crate) session: Option<&'a SessionId>,
    /// The IP address from which the login was last used.
    pub(crate) ip: Option<&'a str>,
    pub(crate) attributes: &'a [(Arc<str>, Arc<str>)],
    pub(crate) created_at: UnixMs,
    /// The position of the last write that may have changed these fields, such as an update or a
    /// rotation.
    pub(crate) written: Position,
}

impl MatchedFields<'_> {
    fn attribute(&self, name: &str) -> Option<&str> {
        let matching_attribute = self.attributes.iter().find(|(actual, _)| &**actual == name);
        matching_attribute.map(|(_, value)| &**value)
    }
}

/// Returns whether all criteria match under the rules of the cluster's feature level.
pub(crate) fn matches_now(
    criteria: &Criteria,
    rows: TenantRows<'_>,
    fields: &MatchedFields<'_>,
) -> RowsResult<bool> {
    let ignores_ports = criteria.ip.is_some()
        && unmetered(rows.tables, level::in_force)? >= Level::OF_IGNORED_PORTS;
    Ok(matches(criteria, fields, ignores_ports))
}

/// Returns whether all criteria match.
fn matches(criteria: &Criteria, fields: &MatchedFields<'_>, ignores_ports: bool) -> bool {
    criteria.subject.as_ref().is_none_or(|subject| subject == fields.subject)
        && criteria.client.as_ref().is_none_or(|client| fields.client == Some(client))
        && criteria.device.as_ref().is_none_or(|device| fields.device == Some(device))
        && criteria.session.as_ref().is_none_or(|session| fields.session == Some(session))
        && criteria.created_before.is_none_or(|before| fields.created_at < before)
        && criteria
            .region
            .as_deref()
            .is_none_or(|region| fields.attribute("region") == Some(region))
        && criteria.attributes.iter().all(|pair| fields.attributes.contains(pair))
        && criteria.ip.is_none_or(|range| {
            let ip = fields.ip.or_else(|| fields.attribute("ip"));
            ip.is_some_and(|ip| range.contains(if ignores_ports { without_port(ip) } else { ip }))
        })
}

impl Predicate {
    fn applies(&self, fields: &MatchedFields<'_>, roots: &Roots<'_>) -> bool {
        fields.written < self.position
            && matches(&self.matching, fields, self.ignores_ports)
            && !self.spared.spares(roots)
    }

    pub(super) fn to_revocation(&self) -> RevokedBy {
        RevokedBy {
            cause: RevocationCause::Predicate,
            position: self.position,
            at: self.at,
            reason: self.reason.clone(),
        }
    }

    /// Returns when the predicate is removed. Only valid once its sweep has finished.
    pub(crate) fn forgotten_at(&self) -> UnixMs {
        self.progress.done_at.unwrap_or(self.at).plus(limits::RETENTION)
    }

    /// Returns the digest of the subject in the predicate's criteria, if any. Once the predicate's
    /// sweep has finished, the subject index lists the predicate under this digest.
    pub(crate) fn name(&self) -> Option<NameDigest> {
        self.matching.subject.as_ref().map(NameDigest::from_subject)
    }

    pub(super) fn view(self) -> RevocationView {
        RevocationView {
            revocation: self.position,
            at: self.at,
            matching: self.matching,
            kept: self.spared.to_except(),
            reason: self.reason,
            sweep: Some(self.progress),
        }
    }
}

/// Returns all active predicates, oldest first.
pub(crate) fn load_active(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
) -> RowsResult<Vec<Predicate>> {
    let (from, to) = keys::tenant_range(kind::PREDICATE, tenant_id);
    let rows = tables.scan(&from, &to, limits::PREDICATES_MAX)?;
    rows.iter().map(|(_, row)| decode_row(row)).collect()
}

/// Returns the first active predicate that matches a family or session with these fields and roots.
pub(crate) fn find_active_match(
    tenant: &Tenant,
    fields: &MatchedFields<'_>,
    roots: &Roots<'_>,
) -> Option<RevokedBy> {
    tenant
        .active_predicates
        .iter()
        .find(|predicate| predicate.applies(fields, roots))
        .map(Predicate::to_revocation)
}

/// Returns a predicate that matches a login with these fields, and was created at or after the
/// login's creation time. Includes predicates whose sweep has finished.
pub(crate) fn find_match_since(
    rows: TenantRows<'_>,
    fields: MatchedFields<'_>,
    issued_at: CallerMs,
) -> Result<Option<RevokedBy>, Error> {
    let fields = MatchedFields { created_at: issued_at.to_unix(), ..fields };
    let applies = |predicate: &Predicate| {
        fields.created_at <= predicate.at.plus(predicate.issuers_lead)
            && matches(&predicate.matching, &fields, predicate.ignores_ports)
    };
    find(rows, Position::default(), &applies)
}

/// Returns a predicate that is newer than an authorization code, and matches the login that the
/// code creates. Its `fields` are compared as if it had been created together with the code.
pub(crate) fn find_for_code(
    rows: TenantRows<'_>,
    code: &RecordRow,
    fields: MatchedFields<'_>,
    roots: &Roots<'_>,
) -> Result<Option<RevokedBy>, Error> {
    let fields = MatchedFields { created_at: code.created_at, ..fields };
    find_for_login_in_progress(rows, code.created, fields, roots)
}

/// Returns a predicate that matches a new login, and is later than the position `begun` at which
/// the login began. That predicate couldn't revoke the login, because the login had no row yet.
pub(crate) fn find_for_login_in_progress(
    rows: TenantRows<'_>,
    begun: Position,
    fields: MatchedFields<'_>,
    roots: &Roots<'_>,
) -> Result<Option<RevokedBy>, Error> {
    // `last_predicate` is only set from `Level::OF_PREDICATES_ON_CODES` on.
    let has_newer_predicate = rows.tenant.last_predicate.is_some_and(|last| last > begun);
    if !has_newer_predicate {
        return Ok(None);
    }

    let fields = MatchedFields { written: begun, ..fields };
    find(rows, begun, &|predicate| predicate.applies(&fields, roots))
}

/// Returns the revocation of the first predicate for which `applies` returns `true`. Searches all
/// active predicates, and the finished ones from position `first_position` on.
fn find(
    rows: TenantRows<'_>,
    first_position: Position,
    applies: &dyn Fn(&Predicate) -> bool,
) -> Result<Option<RevokedBy>, Error> {
    let active = rows.tenant.active_predicates.iter().find(|predicate| applies(predicate));
    let mut first = FirstRevocation::new(unmetered(rows.tables, level::in_force)?);
    first.search(|| RowsResult::Ok(active.map(Predicate::to_revocation)))?;
    first.search(|| find_finished(rows, first_position, applies))?;
    Ok(first.into_inner())
}

/// Like [`find`], but searches only the finished predicates. Fails if the budget runs out.
fn find_finished(
    rows: TenantRows<'_>,
    first_position: Position,
    applies: &dyn Fn(&Predicate) -> bool,
) -> Result<Option<RevokedBy>, Error> {
    let mut from = keys::revocation(rows.id(), first_position);
    let (_, to) = keys::tenant_range(kind::REVOCATION, rows.id());
    while !rows.tables.is_spent() {
        let page = rows.tables.scan(&from, &to, limits::PREDICATES_MAX)?;
        for (_, row) in &page {
            let finished_predicate: Predicate = decode_row(row)?;
            if applies(&finished_predicate) {
                return Ok(Some(finished_predicate.to_revocation()));
            }
        }

        // A page that isn't full is the last one.
        let Some((last_key, _)) = page.get(limits::PREDICATES_MAX - 1) else { return Ok(None) };
        from = keys::successor(last_key);
    }

    Err(Refusal::too_costly().into())
}

/// Creates a predicate. The caller must have checked that the tenant is below its limit of active
/// predicates.
pub(super) fn begin(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeWhere,
    spared: SparedLogins,
) -> RowsResult<()> {
    let tenant_id = &tenant.id;
    assert!(usize::from(tenant.predicates) < limits::PREDICATES_MAX, "too many predicates");

    // The number of rows to sweep is only estimated for a full scan. 0 means unknown.
    let rows_estimate = match sweep::CandidateSource::for_families(tenant_id, &command.matching) {
        sweep::CandidateSource::All => index::family_count(ctx.tables, tenant_id)?,
        sweep::CandidateSource::Index(_) => 0,
    };
    let predicate = Predicate {
        position: ctx.position,
        at: ctx.now,
        matching: command.matching.clone(),
        spared,
        reason: command.reason.clone(),
        progress: SweepProgress { rows_estimate, ..SweepProgress::default() },
        sweep_pass: None,
        stage: Stage::Families,
        after: None,
        ignores_ports: command.matching.ip.is_some() && ctx.level >= Level::OF_IGNORED_PORTS,
        issuers_lead: ctx.caller_clock()?.issuers_lead(),
    };
    ctx.put(keys::predicate(tenant_id, ctx.position), None, encode(&predicate));

    let mut tenant_row = TenantRow { predicates: tenant.predicates + 1, ..tenant.row.clone() };
    if ctx.level >= Level::OF_PREDICATES_ON_CODES {
        tenant_row.last_predicate = Some(ctx.position);
    }
    tenant::store(ctx, tenant_id, &tenant_row)?;

    let no_family = None;
    ctx.event(
        tenant_id,
        no_family,
        EventKind::Predicate { matching: Box::new(command.matching.clone()) },
    );
    Ok(())
}
