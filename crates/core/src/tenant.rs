//! Tenants: their settings and MAC keys, and the commands that change them.
//!
//! A tenant has two rows, both pinned in memory. [`TenantRow`] contains the settings and flags that
//! every rotation reads. [`TenantKeysRow`] contains the keys with which nodes create and verify the
//! MACs of tokens. A command that changes both rows does so atomically.

mod rows;

use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{decode_row, encode, read_row};
use crate::command::{
    CreateTenant, KeyMaterial, MarkKeyCompromised, RotateTenantKey, SetTenant, TenantSettings,
};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::{ApplyResult, Error};
use crate::ids::{CallerMs, Kid, Position, RecordKind, TenantId, UnixMs};
use crate::limits;
use crate::record::logins::TenantCutoffs;
use crate::reply::{EventKind, Refusal, RevocationCause, RevokedBy, Success, TenantView};
use crate::revocation::predicate::{self, Predicate};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::token::mac::TenantKeys;

pub(crate) use rows::TenantRows;

/// The id of a tenant's first MAC key. It is not 0, so an unset key id never refers to a real key.
const FIRST_KID: Kid = Kid(1);

/// A tenant with its active predicates: revocations by criteria whose matches a background sweep is
/// still marking.
#[derive(Debug, Clone)]
pub(crate) struct Tenant {
    pub(crate) id: TenantId,
    pub(crate) row: TenantRow,
    /// The tenant's predicates whose sweep has not finished, oldest first. They are loaded from
    /// separate rows, not from the tenant's row.
    pub(crate) active_predicates: Vec<Predicate>,
}

impl Deref for Tenant {
    type Target = TenantRow;

    fn deref(&self) -> &TenantRow {
        &self.row
    }
}

/// The stored data of a tenant, without its keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "TenantRow")]
pub(crate) struct TenantRow {
    pub(crate) settings: TenantSettings,
    /// Counts changes of the settings.
    pub(crate) version: u64,
    /// The id of the MAC key that authenticates new tokens.
    pub(crate) kid: Kid,
    /// The ids of the MAC keys that may have been stolen, in ascending order.
    pub(crate) compromised: Vec<Kid>,
    /// The cutoff masks that this tenant has ever used: bit *m* stands for mask *m*. A cutoff
    /// revokes the earlier logins with certain ids, and its mask specifies which ids, such as
    /// subject and client. Checking a login skips the lookups for unused masks.
    pub(crate) cutoff_masks: u16,
    /// Whether `RequireReauthentication` was ever used in this tenant. If not, checks skip its
    /// lookup.
    pub(crate) reauthentications: bool,
    /// One bit for each kind of root that has ever been suspended in this tenant. The bits are
    /// defined in `revocation/suspension.rs`.
    pub(crate) suspensions: u8,
    /// The number of active predicates. See `revocation/predicate.rs`.
    pub(crate) predicates: u16,
    pub(crate) created_at: UnixMs,
    /// The newest restore from a backup, if there was one.
    pub(crate) restored: Option<RestoreEffects>,
    /// The latest possible expiry of the access tokens that were issued before `access_ttl_max` was
    /// lowered.
    pub(crate) older_tokens_until: UnixMs,
    /// The position of the tenant's newest predicate. If an authorization code was created after
    /// this position, the family that is created from it need not be compared with any predicate.
    pub(crate) last_predicate: Option<Position>,
    /// The tenant-wide cutoffs. `None` until the first logout of all users.
    pub(crate) cutoffs: Option<TenantCutoffs>,
}

/// The effects of a restore from a backup on a tenant: see [`crate::maintenance::backup`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Restored")]
pub(crate) struct RestoreEffects {
    /// Position of the restore. Everything from the backup is older.
    pub(crate) position: Position,
    pub(crate) at: UnixMs,
    /// Whether the operator chose to keep logins, accepting that tokens revoked or consumed after
    /// the backup become active again.
    pub(crate) kept: bool,
    /// Single-use proofs, such as DPoP proofs, that expire by this time may have been presented
    /// after the backup was taken. The restored state can't detect their replay.
    pub(crate) proofs_until: CallerMs,
    /// The kinds of records that can be consumed. `None` means all kinds.
    pub(crate) one_time: Option<Vec<RecordKind>>,
    /// Whether the restore also revoked the records that may represent a login. It is `false` for
    /// restores by older releases, which kept such records. They may have been in use since, so an
    /// upgrade must not revoke them retroactively.
    pub(crate) ends_records: bool,
}

impl RestoreEffects {
    /// Returns the time of the restore for callers. A restore sets the cluster's clock from its
    /// host's, so the two agree at that moment.
    pub(crate) fn latest_at(&self) -> CallerMs {
        self.at.into()
    }

    /// Returns whether the restore revokes a login that began at the log position `origin`. Unless
    /// the operator chose to keep logins, all logins from the backup are revoked, because the
    /// backup lacks later revocations.
    pub(crate) fn revokes(&self, origin: Position) -> bool {
        !self.kept && origin < self.position
    }

    /// Returns whether the restore revokes a record that dates from `position`. Only call it for
    /// records that may represent a login.
    pub(crate) fn ends_record(&self, position: Position) -> bool {
        self.ends_records && self.revokes(position)
    }

    /// Converts this restore to the revocation that replies report.
    pub(crate) fn to_revocation(&self) -> RevokedBy {
        RevokedBy {
            cause: RevocationCause::Cutoff,
            position: self.position,
            at: self.at,
            reason: Some("restored from a backup".into()),
        }
    }

    /// Returns whether records of a kind can be consumed.
    pub(crate) fn is_one_time(&self, kind: &RecordKind) -> bool {
        self.one_time.as_ref().is_none_or(|kinds| kinds.contains(kind))
    }
}

/// The tombstone of a [deleted](crate::maintenance::tenant_deletion) tenant.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "DeletedTenant")]
pub(crate) struct DeletedTenant {
    pub(crate) position: Position,
    /// The deletion cursor: the first key at which the tenant may still have rows.
    pub(crate) next: Option<Bytes>,
    /// The tenant's newest key id and its deletion time. Release 0.3.0 didn't store them.
    pub(crate) last_state: Option<(Kid, UnixMs)>,
}

/// Returns whether a tenant of this name was deleted.
///
/// # Errors
/// Fails if the underlying store fails.
pub fn was_deleted(tables: &dyn ReadTables, id: &TenantId) -> RowsResult<bool> {
    Ok(tables.get(&keys::deleted_tenant(id))?.is_some())
}

/// Returns whether the row under `key` belongs to a deleted tenant. The only valid operation on
/// such a row is to remove it.
pub(crate) fn is_leftover(ctx: &mut Context<'_>, key: &[u8]) -> RowsResult<bool> {
    let Some(id) = keys::parse_tenant(key) else { return Ok(false) };
    if key[0] == kind::DELETED_TENANT || ctx.tenant(&id)?.is_some() {
        return Ok(false);
    }
    was_deleted(ctx.tables, &id)
}

/// The row with the MAC keys for a tenant's tokens, oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TenantKeysRow {
    keys: Vec<KeyRow>,
}

#[derive(Serialize, Deserialize)]
struct KeyRow {
    kid: Kid,
    material: KeyMaterial,
    /// When a newer key replaced this key, or `None` for the current key.
    retired_at: Option<UnixMs>,
}

impl Tenant {
    pub(crate) fn load(tables: &dyn ReadTables, id: &TenantId) -> RowsResult<Option<Self>> {
        let Some(row) = tables.get(&keys::tenant(id))? else { return Ok(None) };
        Self::decode(tables, id, &row).map(Some)
    }

    /// Returns the tenant, or a refusal if it does not exist.
    pub(crate) fn require(tables: &dyn ReadTables, id: &TenantId) -> Result<Self, Error> {
        Ok(Self::load(tables, id)?.ok_or(Refusal::TenantUnknown)?)
    }

    /// Decodes the tenant's row, and reads its active predicates.
    pub(crate) fn decode(tables: &dyn ReadTables, id: &TenantId, row: &[u8]) -> RowsResult<Self> {
        let row: TenantRow = decode_row(row)?;
        let active_predicates =
            if row.predicates > 0 { predicate::load_active(tables, id)? } else { Vec::new() };
        assert_eq!(
            active_predicates.len(),
            usize::from(row.predicates),
            "the tenant's predicate count differs from its predicate rows"
        );
        Ok(Self { id: id.clone(), row, active_predicates })
    }

    /// Returns a handle for reading the tenant's rows, which evaluates expiry at the time `now`.
    pub(crate) fn rows<'a>(&'a self, tables: &'a dyn ReadTables, now: UnixMs) -> TenantRows<'a> {
        TenantRows { tables, tenant: self, now }
    }
}

impl TenantRow {
    /// Returns when all access tokens issued up to `now` have expired, allowing for clock skew.
    pub(crate) fn tokens_expired_at(&self, now: UnixMs) -> UnixMs {
        self.latest_token_expiry(now).plus(limits::ACCESS_SKEW)
    }

    /// Returns the latest possible expiry of any access token that was issued at or before `now`.
    pub(crate) fn latest_token_expiry(&self, now: UnixMs) -> UnixMs {
        now.plus(self.settings.access_ttl_max).max(self.older_tokens_until)
    }

    pub(crate) fn is_compromised(&self, kid: Kid) -> bool {
        self.compromised.binary_search(&kid).is_ok()
    }

    pub(crate) fn view(self, tenant: TenantId) -> TenantView {
        TenantView {
            tenant,
            settings: self.settings,
            version: self.version,
            kid: self.kid,
            compromised: self.compromised,
            created_at: self.created_at,
            logins: None,
        }
    }
}

/// Returns a tenant's keys for creating and verifying MACs, or `None` if the tenant doesn't exist.
///
/// # Errors
/// Fails if the underlying store fails.
pub fn tenant_keys(tables: &dyn ReadTables, id: &TenantId) -> RowsResult<Option<TenantKeys>> {
    let row: Option<TenantKeysRow> = read_row(tables, &keys::tenant_keys(id))?;
    let Some(row) = row else { return Ok(None) };
    let current = row.keys.last().map_or(FIRST_KID, |key| key.kid);
    let keys = row.keys.into_iter().map(|key| (key.kid, key.material)).collect();
    Ok(Some(TenantKeys::new(id.clone(), current, keys)))
}

/// Writes a tenant's row, and removes it from the cache.
pub(crate) fn store(ctx: &mut Context<'_>, id: &TenantId, row: &TenantRow) -> RowsResult<()> {
    ctx.tenants.remove(id);
    ctx.write(keys::tenant(id), row)
}

pub(crate) fn create(ctx: &mut Context<'_>, id: &TenantId, command: &CreateTenant) -> ApplyResult {
    command.settings.check()?;
    if ctx.tenant(id)?.is_some() {
        return Err(Refusal::AlreadyExists.into());
    }

    if was_deleted(ctx.tables, id)? {
        let problem = if ctx.level >= Level::OF_REUSED_TENANT_NAMES {
            "is the name of a deleted tenant: choose another, or set reuse_name (--reuse-name)"
        } else {
            "is the name of a deleted tenant, which is never used again: choose another"
        };
        return Err(Refusal::invalid("tenant", problem).into());
    }

    insert(ctx, id, command, FIRST_KID)?;
    Ok(Success::TenantCreated)
}

/// Writes the rows of a new tenant, whose first key has the number `kid`.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    id: &TenantId,
    command: &CreateTenant,
    kid: Kid,
) -> Result<(), Error> {
    let (from, to) = keys::all(kind::TENANT);
    if ctx.tables.scan(&from, &to, limits::TENANTS_MAX)?.len() >= limits::TENANTS_MAX {
        return Err(Refusal::limit("TENANTS_MAX", limits::TENANTS_MAX).into());
    }

    let tenant = TenantRow {
        settings: command.settings.clone(),
        version: 1,
        kid,
        compromised: Vec::new(),
        cutoff_masks: 0,
        reauthentications: false,
        suspensions: 0,
        predicates: 0,
        created_at: ctx.now,
        restored: None,
        older_tokens_until: UnixMs::default(),
        last_predicate: None,
        cutoffs: None,
    };
    let first_key = KeyRow { kid, material: command.key.clone(), retired_at: None };

    store(ctx, id, &tenant)?;
    ctx.put(keys::tenant_keys(id), None, encode(&TenantKeysRow { keys: vec![first_key] }));
    Ok(())
}

pub(crate) fn set(ctx: &mut Context<'_>, tenant: &Tenant, command: &SetTenant) -> ApplyResult {
    command.changes.check()?;
    Refusal::check_version(command.version, tenant.version)?;

    let version = tenant.version + 1;
    let settings = command.changes.applied_to(&tenant.settings);
    let mut updated_row = TenantRow { settings, version, ..tenant.row.clone() };

    let latest_now = ctx.caller_clock()?.latest().to_unix();
    let latest_old_expiry = tenant.latest_token_expiry(latest_now);
    let old_tokens_outlive_new_ttl =
        latest_now.plus(updated_row.settings.access_ttl_max) < latest_old_expiry;
    // If `access_ttl_max` is lowered, record the latest expiry of the tokens already issued. At
    // older feature levels, the last branch resets the field, as earlier releases do: all replicas
    // must write the same row.
    updated_row.older_tokens_until = if old_tokens_outlive_new_ttl && ctx.level >= Level::OF_SIGNALS
    {
        latest_old_expiry
    } else if ctx.level >= Level::OF_OUTLIVING_TOKENS {
        // Leave `older_tokens_until` unchanged. Logins that ended before `access_ttl_max` was
        // lowered may still have access tokens with the longer lifetime.
        tenant.older_tokens_until
    } else {
        UnixMs::default()
    };

    store(ctx, &tenant.id, &updated_row)?;
    Ok(Success::TenantSet { version })
}

pub(crate) fn rotate_key(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RotateTenantKey,
) -> ApplyResult {
    let key = keys::tenant_keys(&tenant.id);
    let mut row: TenantKeysRow = read_row(ctx.tables, &key)?.unwrap_or_default();

    // Drop the retired keys that no token needs any more. A token lasts at most as long as its
    // family, and must be verifiable for one more retention period to report why it is refused.
    let now = ctx.now;
    let key_retention_ms = limits::FAMILY_LIFETIME_MAX.0 + limits::RETENTION.0;
    let key_retention = crate::ids::DurationMs(key_retention_ms);
    row.keys.retain(|key| key.retired_at.is_none_or(|at| !at.passed(key_retention, now)));

    let next_kid = tenant.kid.0.checked_add(1).map(Kid);
    let kid = next_kid.ok_or_else(|| Refusal::limit("Kid", usize::from(u16::MAX)))?;
    if row.keys.len() >= limits::TENANT_KEYS_MAX {
        return Err(Refusal::limit("TENANT_KEYS_MAX", limits::TENANT_KEYS_MAX).into());
    }

    if let Some(previous_key) = row.keys.last_mut() {
        assert!(previous_key.kid < kid, "key ids must increase");
        previous_key.retired_at = Some(now);
    }
    row.keys.push(KeyRow { kid, material: command.key.clone(), retired_at: None });

    let mut updated_row = TenantRow { kid, ..tenant.row.clone() };
    updated_row.compromised.retain(|kid| row.keys.iter().any(|key| key.kid == *kid));
    ctx.write(key, &row)?;
    store(ctx, &tenant.id, &updated_row)?;
    Ok(Success::TenantKeyRotated { kid })
}

pub(crate) fn mark_compromised(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &MarkKeyCompromised,
) -> ApplyResult {
    let stored_keys: TenantKeysRow =
        read_row(ctx.tables, &keys::tenant_keys(&tenant.id))?.unwrap_or_default();
    if stored_keys.keys.iter().all(|key| key.kid != command.kid) {
        return Err(Refusal::NotFound.into());
    }

    // The search fails if the key isn't marked yet, and then returns where to insert it.
    if let Err(index) = tenant.compromised.binary_search(&command.kid) {
        let mut updated_row = tenant.row.clone();
        updated_row.compromised.insert(index, command.kid);
        store(ctx, &tenant.id, &updated_row)?;
        let no_family = None;
        ctx.event(&tenant.id, no_family, EventKind::KeyCompromised { kid: command.kid });
    }
    Ok(Success::KeyMarkedCompromised)
}
