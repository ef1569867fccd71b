//! Decides which data a backup contains, and how a restore changes it.
//!
//! A backup contains all rows at one log position, except for data with which a restored cluster
//! could return a secret or grant a lock a second time ([`strip`]): the encrypted refresh tokens
//! that are kept for retries (seals), cached replies, and all lease data. It also omits the
//! members' certificate names, because the restored cluster has different nodes.
//!
//! A restore creates a new cluster from a backup. That cluster doesn't know which tokens were
//! revoked or used after the backup, and must not reactivate them. [`restore`] therefore stores a
//! restore marker in each tenant, with a position above all positions ever issued. Commands and
//! reads check that marker, with these effects:
//!
//! | what | after a restore |
//! |---|---|
//! | families and sessions, and what is created from older ones | revoked |
//! | access tokens | denied; watchers receive a revocation of the whole tenant |
//! | records with an expiry, a root or a family | gone, except for tombstones, which still work |
//! | records of kinds that are consumed, or declared to hold logins | gone, except for tombstones |
//! | records without roots, of kinds that are declared to hold no logins | as other records |
//! | other records | readable; can't be consumed until they are written again |
//! | `SeenOnce` | `REPLAY` for possibly older proofs that expire by [`RestorePlan::proofs_until`] |
//! | a request whose first attempt was earlier | `STALE_REQUEST`: its reply is not cached |
//! | keys of the Redis protocol | gone |
//! | locks | free; new fences are larger than all earlier ones |
//!
//! A *root* is an owner that a record is revoked with, such as a subject or a session. A
//! *tombstone* is what remains of a consumed record. A kind counts as consumed if the backup
//! contains a tombstone of that kind, or a record with preconditions. An operator may exempt a
//! tenant from all effects in the table, except the effect on locks ([`RestorePlan::keep`]).
//!
//! Credentials stay valid, because no program could call the new cluster without them. The
//! [`BackupSummary`] lists them, and the operator can choose to revoke them
//! ([`RestorePlan::revokes_credentials`]).
//!
//! Like the whole crate, this module does no I/O. The caller provides the time and the ids, and is
//! responsible for writing the rows in a crash-safe way.

mod credentials;
mod restorable_records;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, decode_row, encode};
use crate::command::Except;
use crate::context::level::{self, Level, UnsupportedLevel};
use crate::context::{Context, TenantCache, outages};
use crate::family::FamilyRow;
use crate::ids::{ClusterId, DurationMs, LogIndex, Position, RecordKind, TenantId, UnixMs};
use crate::maintenance::personal_data::backfill;
use crate::maintenance::{dispatch, inspect};
use crate::redis;
use crate::reply::{ApplyObserver, Event, Reply};
use crate::revocation::feed::{self, Change};
use crate::rows::keys::{self, kind};
use crate::rows::meta::StateMeta;
use crate::signals::tracked;
use crate::tables::digest::row_digest;
use crate::tables::{PagedScan, Tables, TablesError};
use crate::tenant::{self, RestoreEffects, TenantRow};

pub use credentials::{Credential, CredentialKind};
use restorable_records::OneTimeKinds;
pub use restorable_records::RestorableRecord;

/// The longest lifetime that a restore assumes for client assertions and DPoP proofs (`SeenOnce`),
/// unless the operator specifies another lifetime.
pub const DEFAULT_PROOF_LIFETIME: DurationMs = DurationMs::from_secs(24 * 3_600);

/// The maximum number of one-time record kinds that a restore tracks per tenant. If a tenant has
/// more, all its kinds are treated as one-time kinds.
const ONE_TIME_KINDS_MAX: usize = 256;
/// The maximum size of an encoded header.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// The number of rows per scan.
const PAGE_ROWS: usize = 64;
/// The offset of the first command in a log entry, whose position the restore takes.
const FIRST_COMMAND: usize = 0;

/// The header of a backup, before its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Header")]
pub struct BackupHeader {
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The node that wrote the backup.
    pub node: u64,
    /// The state machine's counters and its digest of all rows. The digest includes rows that the
    /// backup omits.
    pub meta: StateMeta,
    /// When the backup was taken, by the writing node's wall clock.
    pub made_at: UnixMs,
    /// Number of rows in the backup.
    pub rows: u64,
    /// The release that wrote the backup.
    pub release: String,
    /// The client addresses of the cluster's members. Empty in backups from 0.4.0 or earlier.
    #[serde(skip)]
    pub members: Vec<String>,
}

impl BackupHeader {
    /// Encodes the header, with which a backup's file begins. Earlier releases would refuse another
    /// field, so the members follow the release in its text, each after a space.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let release = [std::slice::from_ref(&self.release), &self.members].concat().join(" ");
        encode(&Self { release, ..self.clone() }).into()
    }

    /// Returns whether the backup was taken in the same second as `time`.
    #[must_use]
    pub fn is_made_at(&self, time: UnixMs) -> bool {
        self.made_at.0 / 1_000 == time.0 / 1_000
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// [`codec::DecodeError`] if the bytes are not a header.
    pub fn decode(bytes: &[u8]) -> Result<Self, codec::DecodeError> {
        let header: Self = codec::decode(bytes, HEADER_BYTES_MAX)?;
        let mut words = header.release.split(' ').map(str::to_owned);
        let release = words.next().unwrap_or_default();
        let members = words.collect();
        Ok(Self { release, members, ..header })
    }
}

/// Returns the value of a row for a backup; `None` if the backup omits the row.
///
/// # Errors
/// [`TablesError`] if the row can't be decoded.
pub fn strip(key: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    dispatch::keep(key, value)
}

/// Returns whether backups omit the row with this key, whatever its value is.
#[must_use]
pub fn omits(key: &[u8]) -> bool {
    let row_key =
        if key.first() == Some(&kind::EXPIRY) { keys::expiry_target(key) } else { Some(key) };
    row_key.and_then(|key| key.first()).is_some_and(|kind| dispatch::is_left_out(*kind))
}

/// Returns a family's row without the seal of its newest token.
pub(crate) fn unseal(_: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    let mut row = FamilyRow::decode(value)?;
    Ok(Some(match row.head.seal.take() {
        Some(_) => row.encode().into(),
        None => value.clone(),
    }))
}

/// Keeps an expiry index entry only if the backup contains its target row.
pub(crate) fn keep_if_target_kept(key: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    Ok((!omits(key)).then(|| value.clone()))
}

/// A summary of a backup's content, built by decoding one row at a time.
#[derive(Debug, Default)]
pub struct BackupSummary {
    /// Number of rows by kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// The ids of the tenants.
    pub tenants: BTreeSet<TenantId>,
    /// Number of all rows.
    pub rows: u64,
    /// Sum of the rows' digests, wrapping.
    pub digest: u128,
    /// The feature level of the cluster that was backed up.
    pub level: Level,
    /// API keys, certificate names, client secrets and streams, in the order of their rows.
    pub credentials: Vec<Credential>,
    /// For each tenant, the kinds whose records can be used only once.
    one_time_kinds: BTreeMap<TenantId, OneTimeKinds>,
    /// The number of records without an expiry, roots or a family, by tenant and kind.
    permanent_counts: BTreeMap<(TenantId, RecordKind), u64>,
}

impl BackupSummary {
    /// Validates one row of the backup, and adds it to the summary. The level's row comes first. If
    /// it names [a newer level](Self::has_newer_level), later rows are only counted and digested.
    ///
    /// # Errors
    /// [`TablesError`] if the row can't be decoded.
    pub fn add(&mut self, key: &[u8], value: &Bytes) -> Result<(), TablesError> {
        self.rows += 1;
        self.digest = self.digest.wrapping_add(row_digest(key, value));
        if self.has_newer_level() {
            return Ok(());
        }
        *self.kinds.entry(inspect::kind_name(key)).or_default() += 1;

        if key.first() == Some(&kind::LEVEL) {
            self.level = decode_row(value)?;
            return Ok(());
        }

        self.credentials.extend(credentials::from_row(key, value)?);
        let Some(row_kind) = key.first() else { return inspect::check(key, value) };
        let Some((tenant, _)) = keys::split_tenant(key) else { return inspect::check(key, value) };
        match *row_kind {
            kind::TENANT => self.add_tenant(tenant, decode_row(value)?),
            kind::RECORD_KIND => self.add_kind(&tenant, key, &decode_row(value)?),
            kind::RECORD if self.tenants.contains(&tenant) => {
                self.add_record(key, &decode_row(value)?)
            }
            _ => {}
        }

        inspect::check(key, value)
    }

    /// Returns whether the backup has a level that this release doesn't know. Such a backup must
    /// not be restored or merged.
    #[must_use]
    pub fn has_newer_level(&self) -> bool {
        self.level > Level::KNOWN
    }
}

/// The parameters of a restore.
#[derive(Debug, Clone)]
pub struct RestorePlan {
    /// The offset from which the new cluster computes its log positions. It must exceed every log
    /// index and every such offset that was used before, so that positions keep increasing.
    pub base: u64,
    /// The log index assigned to the restore.
    pub index: LogIndex,
    /// The current time by the wall clock.
    pub now: UnixMs,
    /// Client assertions and DPoP proofs that expire by this time may have been used after the
    /// backup was taken. The restored cluster must treat them as possible replays.
    pub proofs_until: UnixMs,
    /// The tenants whose logins stay active, because the operator has exempted them from the
    /// restore's revocation.
    pub keep: BTreeSet<TenantId>,
    /// Whether the restore revokes all [credentials](BackupSummary::credentials) in the backup,
    /// such as API keys and client secrets.
    pub revokes_credentials: bool,
    /// Whether the time since the backup counts as an outage. A token that was within its grace
    /// when the cluster was lost then doesn't count as stolen.
    pub ends_outage: bool,
}

/// Why a backup can't be restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The restored cluster's positions would not be higher than the positions in the backup.
    #[error(
        "the restore's position {new} would not be above the backup's {old}: this machine's \
         clock is behind; correct it and try again"
    )]
    PositionTooLow {
        /// First position of the restored cluster.
        new: Position,
        /// Position of the backup.
        old: Position,
    },
    /// The clock is behind that of the backed-up cluster.
    #[error("this machine's clock is {behind_ms} ms behind the backup's: correct it and try again")]
    ClockBehind {
        /// How far the clock is behind, in milliseconds.
        behind_ms: u64,
    },
    /// The operator named a tenant that the backup does not contain.
    #[error("the backup has no tenant {0}")]
    NoTenant(TenantId),
    /// A newer release made the backup.
    #[error(transparent)]
    Level(#[from] UnsupportedLevel),
    /// The rows can't be read or written.
    #[error(transparent)]
    Tables(#[from] TablesError),
}

/// The maximum amount by which the local clock may lag behind the backup's clock in a restore.
const CLOCK_BEHIND_MAX: DurationMs = DurationMs::from_secs(10);

/// Checks whether a backup can be restored with this plan, before anything is written.
///
/// # Errors
/// [`RestoreError`].
pub fn check_restorable(
    header: &BackupHeader,
    backup_summary: &BackupSummary,
    plan: &RestorePlan,
) -> Result<(), RestoreError> {
    backup_summary.level.check_supported(Level::KNOWN)?;

    let new = Position::new(plan.base, plan.index, FIRST_COMMAND);
    let backup_position = header.meta.position;
    if new <= backup_position || plan.base <= header.meta.base {
        return Err(RestoreError::PositionTooLow { new, old: backup_position });
    }

    let clock_lag = header.meta.clock.since(plan.now);
    if clock_lag > CLOCK_BEHIND_MAX {
        return Err(RestoreError::ClockBehind { behind_ms: clock_lag.0 });
    }

    let missing_tenant = plan.keep.iter().find(|tenant| !backup_summary.tenants.contains(*tenant));
    match missing_tenant {
        Some(tenant) => Err(RestoreError::NoTenant(tenant.clone())),
        None => Ok(()),
    }
}

/// Discards the replies and events of a restore. Watchers learn of the restore from the feed.
struct DiscardedReplies;

impl ApplyObserver for DiscardedReplies {
    fn wants_replies(&self) -> bool {
        false
    }
    fn reply(&mut self, _: usize, _: Reply) {}
    fn event(&mut self, _: Event) {}
}

/// Marks every tenant as restored: the first change of the new cluster. Returns the counters of the
/// new cluster, with the digest of the changed rows.
///
/// # Errors
/// [`RestoreError`].
pub fn restore(
    tables: &mut dyn Tables,
    header: &BackupHeader,
    backup_summary: &BackupSummary,
    plan: &RestorePlan,
) -> Result<StateMeta, RestoreError> {
    check_restorable(header, backup_summary, plan)?;

    let mut meta = StateMeta {
        base: plan.base,
        clock: header.meta.clock.max(plan.now),
        rows: backup_summary.digest,
        position: Position::new(plan.base, plan.index, FIRST_COMMAND),
        ..header.meta.clone()
    };
    let level = level::in_force(tables)?;
    let mut ctx = Context {
        tables,
        replies: &mut DiscardedReplies,
        tenants: &mut TenantCache::new(),
        rows_digest: &mut meta.rows,
        now: meta.clock,
        lease_now: meta.lease_clock,
        level,
        position: meta.position,
        is_erasure: false,
        changes: Vec::new(),
    };

    // `plan.keep` was checked to be a subset of the tenants, so any difference is a tenant that is
    // not exempt.
    let revokes_logins = backup_summary.tenants != plan.keep;
    if revokes_logins {
        // The restore will set the field `ends_records` in tenants' rows, which older releases
        // can't decode. Raise the level, so that nodes of those releases can't join the cluster.
        let outcome = level::raise(&mut ctx, Level::KNOWN);
        // Propagate a storage failure. There is no caller to receive the reply.
        ctx.reply_from_outcome(outcome)?;
        backfill::begin(&mut ctx, level)?;
    }

    if plan.ends_outage {
        let refuses_rotations = false;
        outages::record_gap(&mut ctx, header.meta.clock, refuses_rotations)?;
    }
    if plan.revokes_credentials {
        credentials::revoke_all(&mut ctx)?;
    }

    let mut tenants = PagedScan::new(keys::all(kind::TENANT), PAGE_ROWS);
    while let Some(page) = tenants.next(ctx.tables)? {
        for (key, row) in &page {
            let Some(tenant_id) = keys::parse_tenant(key) else { continue };
            mark_restored(&mut ctx, &tenant_id, decode_row(row)?, backup_summary, plan)?;
            tracked::restore(&mut ctx, &tenant_id, header.meta.clock)?;
        }
    }
    Ok(meta)
}

fn mark_restored(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    tenant: TenantRow,
    backup_summary: &BackupSummary,
    plan: &RestorePlan,
) -> Result<(), TablesError> {
    let keeps_logins = plan.keep.contains(tenant_id);
    // The kinds of records that can be used only once. `None` means all kinds.
    let one_time = match backup_summary.one_time_kinds.get(tenant_id) {
        Some(kinds) => kinds.clone().map(Vec::from_iter),
        None => Some(Vec::new()),
    };
    let new_restore = RestoreEffects {
        position: ctx.position,
        at: ctx.now,
        kept: keeps_logins,
        proofs_until: plan.proofs_until.into(),
        one_time,
        ends_records: !keeps_logins,
    };
    let tokens_expire_at = tenant.tokens_expired_at(ctx.now);

    // If the tenant is exempt from this restore's revocation, keep what an earlier restore has
    // stored in `restored`. Otherwise the logins that the earlier restore revoked would become
    // active again.
    let effective_restore = match &tenant.restored {
        Some(earlier) if keeps_logins && !earlier.kept => {
            RestoreEffects { at: ctx.now, ..earlier.clone() }
        }
        _ => new_restore,
    };
    tenant::store(ctx, tenant_id, &TenantRow { restored: Some(effective_restore), ..tenant })?;

    if keeps_logins {
        return Ok(());
    }
    redis::flush::begin_all(ctx, tenant_id)?;

    // Publish the restore as a cutoff of the whole tenant, so that watchers and snapshots of the
    // revocation feed include it.
    let cutoff = Change::Cutoff {
        subject: None,
        client: None,
        device: None,
        session: None,
        except: Except::default(),
    };
    feed::write(ctx, tenant_id, tokens_expire_at, vec![cutoff])
}
