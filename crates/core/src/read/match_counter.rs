//! Counts the rows that a bulk revocation matches, in short steps: first token families and
//! sessions, then records, then Redis keys.
//!
//! Criteria are *exact* if they contain only the ids of a subject, client, device or session. Any
//! other filter, such as an IP address range, makes them a *predicate*.

use crate::codec::decode_row;
use crate::command::{Criteria, RevokeWhere};
use crate::context::subject_index::NameDigest;
use crate::error::Error;
use crate::ids::{self, TenantId, UnixMs};
use crate::maintenance::personal_data::backfill;
use crate::record::{RecordRow, delete, logins};
use crate::reply::{MatchCount, RevokedBy};
use crate::revocation::predicate;
use crate::revocation::roots::{self, Roots};
use crate::revocation::view::{LoginMatchCounter, MatchScope};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, redis};

/// The number of rows per scan. It is small because rows may be large.
const PAGE_ROWS: usize = 8;
/// The maximum number of bytes to read per row kind. An inexact count is more useful than a request
/// that times out.
const KIND_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Counts a revocation's matches incrementally, in up to [`limits::COUNT_EXACT_MAX`] rows of each
/// kind.
#[derive(Debug, Clone)]
pub struct MatchCounter {
    criteria: Criteria,
    /// Whether the revocation is a logout of all users, which affects only the records that are
    /// logins.
    all_users: bool,
    login_counter: LoginMatchCounter,
    /// The running count; `None` until families and sessions have been counted.
    count: Option<MatchCount>,
    /// A stack of the row kinds that remain to be counted. The last element is the current kind.
    remaining_kinds: Vec<u8>,
    progress: RowKindScanProgress,
}

#[derive(Debug, Clone, Default)]
struct RowKindScanProgress {
    /// The key prefix of the subject index entries to scan, or `None` to scan all the tenant's rows
    /// of this kind. It is chosen once, before the first page.
    index: Option<Vec<u8>>,
    last_scanned_key: Option<Vec<u8>>,
    rows: u64,
    bytes: usize,
}

impl MatchCounter {
    /// Creates a counter for the rows that match the criteria.
    #[must_use]
    pub fn new(criteria: Criteria, scope: MatchScope) -> Self {
        // A Redis key has only a subject, so it can't match a predicate, or criteria that name a
        // client, device or session.
        let can_match_redis_keys =
            criteria.client.is_none() && criteria.device.is_none() && criteria.session.is_none();
        let remaining_kinds = if criteria.is_exact() && can_match_redis_keys {
            vec![kind::REDIS_KEY, kind::RECORD]
        } else {
            vec![kind::RECORD]
        };

        let login_counter = LoginMatchCounter::new(criteria.clone(), scope);
        let progress = RowKindScanProgress::default();
        Self { criteria, all_users: false, login_counter, count: None, remaining_kinds, progress }
    }

    /// Creates a counter for the rows that this revocation would end now.
    #[must_use]
    pub fn dry_run(revocation: RevokeWhere) -> Self {
        let RevokeWhere { matching, except, all_users, .. } = revocation;
        Self { all_users, ..Self::new(matching, MatchScope::Proposed(except)) }
    }

    /// Visits up to `rows_max` more rows. Returns the count once it is complete.
    ///
    /// # Errors
    /// [`crate::reply::Refusal::TenantUnknown`] if the tenant doesn't exist, or the refusal that
    /// [`crate::command::Operation::RevokeWhere`] would return for these criteria.
    /// [`Error::Failed`] if the rows can't be read.
    pub fn count_more(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        tenant: &TenantId,
        rows_max: usize,
    ) -> Result<Option<MatchCount>, Error> {
        // First count the families and sessions.
        let Some(mut count) = self.count else {
            let logins = self.login_counter.count_more(tables, now, tenant, rows_max)?;
            self.criteria.created_before = self.login_counter.matching.created_before;
            self.count = logins.map(|logins| MatchCount { others_exact: true, ..logins });
            return Ok(self.final_count());
        };

        // Then count the records and Redis keys.
        let loaded_tenant = Tenant::require(tables, tenant)?;
        for _ in 0..rows_max.div_ceil(PAGE_ROWS).max(1) {
            let Some(&kind) = self.remaining_kinds.last() else { break };
            let is_complete = self.count_page(loaded_tenant.rows(tables, now), kind, &mut count)?;
            let RowKindScanProgress { rows, bytes, .. } = self.progress;
            if is_complete || rows > limits::COUNT_EXACT_MAX || bytes > KIND_BYTES_MAX {
                // `others_exact` reports whether all records and Redis keys were counted.
                count.others_exact &= is_complete;
                self.remaining_kinds.pop();
                self.progress = RowKindScanProgress::default();
            }
            if tables.is_spent() {
                break;
            }
        }

        self.count = Some(count);
        Ok(self.final_count())
    }

    /// Returns the count once all row kinds have been counted.
    fn final_count(&self) -> Option<MatchCount> {
        if self.remaining_kinds.is_empty() { self.count } else { None }
    }

    /// Adds the matches in the next page of a row kind to `count`. Returns whether this was the
    /// last page.
    fn count_page(
        &mut self,
        rows: TenantRows<'_>,
        kind: u8,
        count: &mut MatchCount,
    ) -> RowsResult<bool> {
        // Use the subject index if it is complete, and the criteria name a session or a subject.
        if self.progress.last_scanned_key.is_none() && backfill::is_complete(rows.tables)? {
            let name_digest = self.indexed_name();
            self.progress.index =
                name_digest.map(|name| keys::subject::entries(rows.id(), name, kind));
        }

        let (first, to) = match &self.progress.index {
            Some(prefix) => keys::range(prefix.clone()),
            None => keys::tenant_range(kind, rows.id()),
        };
        let from = self.progress.last_scanned_key.as_deref().map_or(first, keys::successor);
        let page = rows.tables.scan(&from, &to, PAGE_ROWS)?;

        for (entry, value) in &page {
            self.progress.last_scanned_key = Some(entry.to_vec());
            self.progress.rows += 1;
            let (key, row) = match &self.progress.index {
                // An index entry's key ends with the key of the row that it refers to. `prefix`
                // already includes the first byte (the kind) of that row key, hence the `- 1`.
                Some(prefix) => {
                    let row_key = &entry[prefix.len() - 1..];
                    (row_key, rows.tables.get(row_key)?)
                }
                None => (&entry[..], Some(value.clone())),
            };

            let Some(row) = row else { continue };
            self.progress.bytes += row.len();
            match kind {
                kind::RECORD => count.records += u64::from(self.matches_record(rows, key, &row)?),
                _ => count.redis_keys += u64::from(self.matches_redis_key(rows, key, &row)?),
            }
        }
        Ok(page.len() < PAGE_ROWS)
    }

    /// Returns the name under which the subject index lists all rows that the criteria can match.
    fn indexed_name(&self) -> Option<NameDigest> {
        if let Some(session) = &self.criteria.session {
            return Some(NameDigest::from_session(session));
        }
        if let Some(subject) = &self.criteria.subject {
            return Some(NameDigest::from_subject(subject));
        }
        // Criteria such as an address range can only match the records that are logins.
        if self.criteria.is_exact() { None } else { Some(NameDigest::LOGIN_RECORDS) }
    }

    fn matches_record(&self, rows: TenantRows<'_>, key: &[u8], row: &[u8]) -> RowsResult<bool> {
        let row: RecordRow = decode_row(row)?;
        let Some((_, kind, _)) = keys::record::parse_record(key) else { return Ok(false) };
        if row.consumed_at.is_some() {
            return Ok(false);
        }
        if self.all_users && !logins::is_login(rows, &kind, &row)? {
            return Ok(false);
        }

        if !self.criteria.is_exact() {
            let Some(fields) = row.matched_fields() else { return Ok(false) };
            if !predicate::matches_now(&self.criteria, rows, &fields)? {
                return Ok(false);
            }
        }

        let roots = logins::stored_roots(rows, &kind, &row)?;
        Ok(self.matches_roots(rows, &roots, row.revoking_predicate(rows.tenant), row.expires_at)?
            && !delete::is_bulk_deleted(rows.tables, rows.id(), &kind, &row.index)?)
    }

    fn matches_redis_key(&self, rows: TenantRows<'_>, key: &[u8], row: &[u8]) -> RowsResult<bool> {
        let head = redis::KeyHead::decode(rows.tables, row)?;
        let Some(owner) = &head.owner else { return Ok(false) };
        let predicate_revocation = None;
        Ok(self.matches_roots(
            rows,
            &owner.roots(),
            predicate_revocation,
            head.end.map(|end| end.at),
        )? && !redis::flush::is_flushed(rows.tables, key, &head)?)
    }

    /// Returns whether a row with these roots (its subject, client and so on) counts: the criteria
    /// match it, and this revocation, rather than an earlier revocation or an expiry, is what ends
    /// it.
    fn matches_roots(
        &self,
        rows: TenantRows<'_>,
        roots: &Roots<'_>,
        predicate_revocation: Option<RevokedBy>,
        expires_at: Option<UnixMs>,
    ) -> RowsResult<bool> {
        // Both arrays list subject, client, device and session. The row must have each name that
        // the criteria specify.
        let names = ids::cutoff_keys(roots.subject, roots.client, roots.device, roots.session);
        let mut pairs = self.criteria.keys().into_iter().zip(names);
        if pairs.any(|(wanted, name)| wanted.is_some() && wanted != name) {
            return Ok(false);
        }

        let permanent_revocation =
            roots::earliest(roots::revoked_by(rows, roots)?, predicate_revocation)
                .filter(|revocation| revocation.is_permanent());
        let ends_at = expires_at.unwrap_or(UnixMs(u64::MAX));
        let is_active = permanent_revocation.is_none() && rows.now < ends_at;
        Ok(self.login_counter.applies_to(roots, is_active, permanent_revocation.as_ref(), ends_at))
    }
}
