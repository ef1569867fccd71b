//! Imports: a token from another store is refused if a logout happened after it was issued.
//!
//! An imported token has no log position, so its issue time is compared with the times of
//! revocations. A client may also have revoked the token before it was imported. [`UnknownTokens`]
//! records such revocations, in the same log entry as the request, so a crash never loses them.
//!
//! Normally, nodes don't write the revocation of an unknown token to the log. They do so only while
//! the tenant [is importing tokens](is_importing).

use serde::{Deserialize, Serialize};

use super::FamilyRow;
use crate::codec::{decode_row, read_row};
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::error::Error;
use crate::ids::{CallerMs, DurationMs, FamilyId, Position, SecretDigest, TenantId, UnixMs};
use crate::limits;
use crate::reply::{RevocationCause, RevokedBy};
use crate::revocation::predicate;
use crate::revocation::{self, roots};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError};
use crate::tenant::TenantRows;

/// The maximum number of digests in one [`UnknownTokens`] row. A tenant has at most 65,536 such
/// rows, so revocations of forged tokens can't fill the store.
const BUCKET_DIGESTS_MAX: usize = 8;

/// The key suffix of a special [`UnknownTokens`] row, which stores the time of the tenant's last
/// import to within an hour. It can't collide with the other rows, whose suffix is the first two
/// bytes of a digest.
const LAST_IMPORT_BUCKET: u64 = u64::MAX;
const LAST_IMPORT_UPDATE_INTERVAL: DurationMs = DurationMs::from_secs(60 * 60);

/// A bucket of opaque tokens that were revoked before the store knew them. All digests in a bucket
/// begin with the same two bytes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnknownTokens {
    /// The digests of the tokens, most recently revoked first.
    digests: Vec<SecretDigest>,
    /// When the most recent revocation in `digests` happened. In the row [`LAST_IMPORT_BUCKET`],
    /// which has no digests, this is the time of the last import.
    pub(crate) at: UnixMs,
}

impl UnknownTokens {
    pub(crate) fn ends_at(&self) -> UnixMs {
        self.at.plus(limits::UNKNOWN_TOKEN_TTL)
    }

    fn key(tenant_id: &TenantId, digest: SecretDigest) -> Vec<u8> {
        keys::unknown_tokens(tenant_id, u64::from(u16::from_be_bytes([digest.0[0], digest.0[1]])))
    }
}

/// Whether the tenant has imported a token within [`limits::UNKNOWN_TOKEN_TTL`], and so may import
/// more.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn is_importing(tables: &dyn ReadTables, tenant: &TenantId) -> Result<bool, TablesError> {
    // The sweep removes this row when it expires, so its existence is enough.
    Ok(tables.get(&keys::unknown_tokens(tenant, LAST_IMPORT_BUCKET))?.is_some())
}

/// Records that the tenant has imported a token.
pub(super) fn record_import(ctx: &mut Context<'_>, tenant_id: &TenantId) -> RowsResult<()> {
    let key = keys::unknown_tokens(tenant_id, LAST_IMPORT_BUCKET);
    let last_import: Option<UnknownTokens> = read_row(ctx.tables, &key)?;
    if last_import
        .is_some_and(|last_import| !last_import.at.passed(LAST_IMPORT_UPDATE_INTERVAL, ctx.now))
    {
        return Ok(());
    }

    let row = UnknownTokens { digests: Vec::new(), at: ctx.now };
    expiry::write(ctx, key, &row, row.ends_at())
}

/// Remembers that an unknown token was presented for revocation.
pub(super) fn remember_revoked(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    digest: SecretDigest,
) -> RowsResult<()> {
    if ctx.level < Level::OF_ISSUE_TIMES {
        return Ok(());
    }

    let key = UnknownTokens::key(tenant_id, digest);
    let old = ctx.tables.get(&key)?;
    let mut row: UnknownTokens = old.as_deref().map(decode_row).transpose()?.unwrap_or_default();

    row.digests.retain(|stored| *stored != digest);
    row.digests.insert(0, digest);
    row.digests.truncate(BUCKET_DIGESTS_MAX);
    row.at = ctx.now;
    expiry::put(ctx, key, old.as_ref(), &row, row.ends_at())
}

/// Returns a revocation that happened after an imported token was issued (`issued_at`), and that
/// applies to the token's family.
pub(super) fn revoked_since(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &FamilyRow,
    issued_at: CallerMs,
) -> Result<Option<RevokedBy>, Error> {
    let key = UnknownTokens::key(rows.id(), row.head.digest);
    let unknown_tokens: Option<UnknownTokens> = read_row(rows.tables, &key)?;
    if let Some(UnknownTokens { at, digests }) = unknown_tokens
        && digests.contains(&row.head.digest)
    {
        let cause = RevocationCause::Token;
        // A bucket doesn't store the log positions of its revocations.
        let position = Position::default();
        return Ok(Some(RevokedBy { cause, position, at, reason: None }));
    }

    // Also check the revocations of the family's subject, client and so on (cutoffs), and the bulk
    // revocations by filter (predicates).
    let cutoff = revocation::find_cutoff_since(rows, &row.roots(family), issued_at)?;
    Ok(roots::earliest(cutoff, predicate::find_match_since(rows, row.matched_fields(), issued_at)?))
}
