//! Rate limits against the guessing of record keys. If a record kind has such limits, each lookup
//! must identify the *guesser*, such as a session or an IP address, and failed lookups (*misses*)
//! are counted.
//!
//! Every such lookup is a command in the log, even if it finds the record. If lookups were reads, a
//! thousand of them could run before the first miss was counted. A counting window begins with its
//! first miss. Once the limit is reached, the record is not looked up at all, so the reply reveals
//! nothing.

use serde::{Deserialize, Serialize};

use super::{kind, view};
use crate::codec::read_row;
use crate::command::{AttemptLimits, LookUpRecord, RecordName};
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::error::{ApplyResult, Error};
use crate::ids::{KeyDigest, RecordKind, TenantId, UnixMs};
use crate::limits;
use crate::reply::{RecordView, Refusal, Success};
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

/// The number of failed lookups by one guesser, or in the whole tenant, during the window that ends
/// at `ends_at`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Misses {
    count: u32,
    pub(crate) ends_at: UnixMs,
}

/// The guesser and limits of an admitted lookup, which [`record_miss`] needs if the lookup fails.
#[derive(Clone, Copy)]
pub(crate) struct AdmittedLookup<'a> {
    limits: AttemptLimits,
    guesser: &'a KeyDigest,
}

/// Refuses a lookup if its guesser or the tenant has too many recent failed lookups. Returns the
/// value to pass to [`record_miss`], or `None` if the kind has no limits.
pub(crate) fn check_limits<'a>(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    guesser: Option<&'a KeyDigest>,
) -> Result<Option<AdmittedLookup<'a>>, Error> {
    let TenantRows { tables, now, .. } = rows;
    let tenant_id = rows.id();
    let Some(limits) = kind::settings(tables, tenant_id, kind)?.attempts else { return Ok(None) };
    let Some(guesser) = guesser else {
        let problem = "missing: this kind counts misses; name the session or address that asks";
        return Err(Refusal::invalid("guesser", problem).into());
    };

    // Check the guesser's counter and the tenant's counter (scope `None`). If both are at their
    // limit, report the longer delay.
    let mut longest_delay = None;
    let scopes = [(Some(guesser), limits.misses_per_guesser), (None, limits.misses_per_tenant)];
    for (scope, misses_max) in scopes {
        let misses: Option<Misses> =
            read_row(tables, &keys::record::attempts(tenant_id, kind, scope))?;
        if let Some(misses) =
            misses.filter(|window| now < window.ends_at && window.count >= misses_max)
        {
            longest_delay = longest_delay.max(Some(misses.ends_at.since(now)));
        }
    }

    match longest_delay {
        Some(retry_after) => Err(Refusal::AttemptsExceeded { retry_after }.into()),
        None => Ok(Some(AdmittedLookup { limits, guesser })),
    }
}

/// Counts a failed lookup against the guesser and the tenant.
pub(crate) fn record_miss(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    kind: &RecordKind,
    admitted_lookup: Option<AdmittedLookup<'_>>,
) -> RowsResult<()> {
    let Some(AdmittedLookup { limits, guesser }) = admitted_lookup else { return Ok(()) };
    // The scope `None` selects the tenant's counter.
    for scope in [Some(guesser), None] {
        let key = keys::record::attempts(tenant_id, kind, scope);
        let earlier_misses: Option<Misses> = read_row(ctx.tables, &key)?;
        let misses = match earlier_misses.filter(|misses| ctx.now < misses.ends_at) {
            Some(misses) => Misses { count: misses.count.saturating_add(1), ..misses },
            None => Misses { count: 1, ends_at: ctx.now.plus(limits.window) },
        };
        expiry::write(ctx, key, &misses, misses.ends_at)?;
    }
    Ok(())
}

/// Returns whether a row or index entry still exists for the requested key, even if its record has
/// expired or been revoked.
fn record_existed(
    ctx: &Context<'_>,
    tenant_id: &TenantId,
    command: &LookUpRecord,
) -> RowsResult<bool> {
    let kind = &command.kind;
    match &command.by {
        RecordName::Key(key) => Ok(ctx.tables.get(&keys::record(tenant_id, kind, key))?.is_some()),
        RecordName::Index(index) => {
            let (from, to) = keys::range(keys::record::index_prefix(tenant_id, kind, index));
            Ok(!ctx.tables.scan(&from, &to, 1)?.is_empty())
        }
    }
}

/// Returns the first visible record that has the index key `index`. Below
/// [`Level::OF_LASTING_REVOCATIONS`], searches only one page of index entries, as older releases
/// do.
fn first_by_index(
    ctx: &Context<'_>,
    tenant: &Tenant,
    kind: &RecordKind,
    index: &KeyDigest,
) -> Result<Option<RecordView>, Error> {
    let rows_max = 1;
    let mut page_cursor = None;
    // A page may be empty if all records in it are hidden. Give up after about `NEWEST_RECORDS_MAX`
    // index entries.
    for _ in 0..limits::NEWEST_RECORDS_MAX.div_ceil(limits::FIND_ROWS_MAX) {
        let page = view::page(
            ctx.tenant_rows(tenant),
            kind,
            index,
            page_cursor.as_ref(),
            rows_max,
            view::get,
        )?;
        page_cursor = page.next;
        let record = page.records.into_iter().next();
        if record.is_some() || page_cursor.is_none() || ctx.level < Level::OF_LASTING_REVOCATIONS {
            return Ok(record);
        }
        if ctx.tables.is_spent() {
            return Err(Refusal::too_costly().into());
        }
    }
    Ok(None)
}

/// Applies `LookUpRecord`, and counts a miss if the key is unknown.
pub(crate) fn look_up(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &LookUpRecord,
) -> ApplyResult {
    let admitted_lookup =
        check_limits(ctx.tenant_rows(tenant), &command.kind, Some(&command.guesser))?;
    let record = match &command.by {
        RecordName::Key(key) => view::get(ctx.tenant_rows(tenant), &command.kind, key)?,
        RecordName::Index(index) => first_by_index(ctx, tenant, &command.kind, index)?,
    };

    match record {
        Some(view) => Ok(Success::RecordFound(Box::new(view))),
        None => {
            // Looking up an expired or revoked record is not a guess, because the caller knew a
            // real key. An example is a device that continues to poll. Older releases count it as a
            // miss anyway.
            let is_guess =
                ctx.level < Level::OF_GRANTS || !record_existed(ctx, &tenant.id, command)?;
            if is_guess {
                record_miss(ctx, &tenant.id, &command.kind, admitted_lookup)?;
            }
            Err(Refusal::NotFound.into())
        }
    }
}
