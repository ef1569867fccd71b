//! Converts tenants, their settings and their record kinds between messages and core types.

use jeton_types::command::{
    AttemptLimits, Command, CreateTenant, KeyMaterial, MarkKeyCompromised, OnExpiry, Operation,
    RecordKindSettings, RequestName, RotateTenantKey, SetRecordKind, SetTenant, SettingsChange,
    TenantSettings,
};
use jeton_types::ids::{DurationMs, Kid, Position, RecordKind, RequestId, UnixMs};
use jeton_types::reply::{ActiveLogins, TenantView};

use crate::check::{self, Violation};
use crate::field::decode_field;
use crate::pb::admin_v1 as pb;

/// Decodes `CreateTenant`. `key` is 32 random bytes from the node that received the request.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn create_tenant(
    request: &pb::CreateTenantRequest,
    key: KeyMaterial,
) -> Result<Command, Violation> {
    let settings = match &request.settings {
        Some(settings) => settings_from_pb(settings)?,
        None => TenantSettings::default(),
    };
    let reuse_name = request.reuse_name;
    let operation = Operation::CreateTenant(CreateTenant { settings, key, reuse_name });
    checked_command(&request.tenant, &request.request_id, request.age_ms, operation)
}

/// Decodes `SetTenant`.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn set_tenant(request: &pb::SetTenantRequest) -> Result<Command, Violation> {
    let changes = settings_change(check::required("settings", request.settings.as_ref())?)?;
    let operation = Operation::SetTenant(SetTenant { changes, version: request.version });
    checked_command(&request.tenant, &request.request_id, request.age_ms, operation)
}

/// Decodes `RotateTenantKey`. `key` is 32 random bytes from the node that received the request.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn rotate_tenant_key(
    request: &pb::RotateTenantKeyRequest,
    key: KeyMaterial,
) -> Result<Command, Violation> {
    let operation = Operation::RotateTenantKey(RotateTenantKey { key });
    checked_command(&request.tenant, &request.request_id, request.age_ms, operation)
}

/// Decodes `MarkKeyCompromised`.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn mark_key_compromised(request: &pb::MarkKeyCompromisedRequest) -> Result<Command, Violation> {
    let kid = u16::try_from(request.kid).map_err(|_| {
        Violation::new("kid", format!("is {}: keys have numbers up to 65535", request.kid))
    })?;
    let operation = Operation::MarkKeyCompromised(MarkKeyCompromised { kid: Kid(kid) });
    checked_command(&request.tenant, &request.request_id, request.age_ms, operation)
}

/// Decodes `SetRecordKind`.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn set_record_kind(request: &pb::SetRecordKindRequest) -> Result<Command, Violation> {
    let pb = check::required("kind", request.kind.as_ref())?;
    let (kind, settings) = record_kind_from_pb(pb)?;
    let operation = Operation::SetRecordKind(SetRecordKind { kind, settings, logins: pb.logins });
    checked_command(&request.tenant, &request.request_id, request.age_ms, operation)
}

/// Encodes the settings of a record kind. `logins` is whether its records represent logins, such as
/// web sessions.
#[must_use]
pub fn record_kind_to_pb(
    kind: &RecordKind,
    settings: &RecordKindSettings,
    logins: Option<bool>,
) -> pb::RecordKind {
    pb::RecordKind {
        logins,
        kind: kind.as_str().to_owned(),
        keep_expired: settings.on_expiry == OnExpiry::Keep,
        attempts: settings.attempts.map(|limits| pb::AttemptLimits {
            misses_per_guesser: limits.misses_per_guesser,
            misses_per_tenant: limits.misses_per_tenant,
            window_ms: limits.window.0,
        }),
    }
}

/// Decodes the settings of a record kind.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn record_kind_from_pb(
    pb: &pb::RecordKind,
) -> Result<(RecordKind, RecordKindSettings), Violation> {
    let kind = decode_field("kind.kind", pb.kind.clone())?;
    let attempts = pb.attempts.as_ref().map(|limits| AttemptLimits {
        misses_per_guesser: limits.misses_per_guesser,
        misses_per_tenant: limits.misses_per_tenant,
        window: DurationMs(limits.window_ms),
    });
    let on_expiry = if pb.keep_expired { OnExpiry::Keep } else { OnExpiry::Hide };
    Ok((kind, RecordKindSettings { on_expiry, attempts }))
}

/// Validates `operation`, and wraps it in a command. `request_id` is the idempotency key, and
/// `age_ms` the time since the client's first attempt.
fn checked_command(
    tenant: &str,
    request_id: &[u8],
    age_ms: u64,
    operation: Operation,
) -> Result<Command, Violation> {
    operation.check()?;
    let tenant = check::tenant(tenant)?;
    let id: RequestId = check::request_id("request_id", request_id)?;
    let id_and_age = RequestName { id, age: DurationMs(age_ms) };
    Ok(Command { tenant: Some(tenant), request: Some(id_and_age), operation, caller: None })
}

/// Decodes the settings that are present in `changes`.
///
/// # Errors
/// [`Violation`] names the setting that is out of range.
pub fn settings_change(changes: &pb::TenantSettings) -> Result<SettingsChange, Violation> {
    let change = SettingsChange {
        grace_default: changes.grace_default_ms.map(DurationMs),
        family_lifetime_max: changes.family_lifetime_max_ms.map(DurationMs),
        idle_default: changes.idle_default_ms.map(DurationMs),
        access_ttl_max: changes.access_ttl_max_ms.map(DurationMs),
        rotation_burst: changes.rotation_burst,
        rotations_per_s: changes.rotations_per_s,
        shadow: changes.shadow,
        families_max_soft: changes.families_max_soft,
        ancestors_max: changes.ancestors_max,
        grace_until_used: changes.grace_until_used,
    };
    change.check()?;
    Ok(change)
}

/// Decodes tenant settings, and uses the default for each setting that is unset.
fn settings_from_pb(pb_settings: &pb::TenantSettings) -> Result<TenantSettings, Violation> {
    Ok(settings_change(pb_settings)?.applied_to(&TenantSettings::default()))
}

/// Encodes all settings.
#[must_use]
pub fn settings_to_pb(settings: &TenantSettings) -> pb::TenantSettings {
    pb::TenantSettings {
        grace_default_ms: Some(settings.grace_default.0),
        family_lifetime_max_ms: Some(settings.family_lifetime_max.0),
        idle_default_ms: Some(settings.idle_default.0),
        access_ttl_max_ms: Some(settings.access_ttl_max.0),
        rotation_burst: Some(settings.rotation_burst),
        rotations_per_s: Some(settings.rotations_per_s),
        shadow: Some(settings.shadow),
        families_max_soft: Some(settings.families_max_soft),
        ancestors_max: Some(settings.ancestors_max),
        grace_until_used: Some(settings.grace_until_used),
    }
}

/// Encodes a tenant.
#[must_use]
pub fn tenant_to_pb(view: &TenantView) -> pb::Tenant {
    pb::Tenant {
        tenant: view.tenant.as_str().to_owned(),
        settings: Some(settings_to_pb(&view.settings)),
        version: view.version,
        kid: u32::from(view.kid.0),
        compromised_kids: view.compromised.iter().map(|kid| u32::from(kid.0)).collect(),
        created_at_unix_ms: view.created_at.0,
        logins: view.logins.as_ref().map(logins_to_pb),
    }
}

fn logins_to_pb(logins: &ActiveLogins) -> pb::ActiveLogins {
    let ActiveLogins { families, sessions, clients, position, at } = logins;
    let clients = clients.iter().map(|(client, families)| pb::ClientLogins {
        client: client.as_str().to_owned(),
        families: *families,
    });
    pb::ActiveLogins {
        families: *families,
        sessions: *sessions,
        clients: clients.collect(),
        position: position.0,
        at_unix_ms: at.0,
    }
}

fn logins_from_pb(pb: &pb::ActiveLogins) -> Result<ActiveLogins, Violation> {
    let decode_client_count =
        |entry: &pb::ClientLogins| Ok((check::client(&entry.client)?, entry.families));
    Ok(ActiveLogins {
        families: pb.families,
        sessions: pb.sessions,
        clients: pb.clients.iter().map(decode_client_count).collect::<Result<_, Violation>>()?,
        position: Position(pb.position),
        at: UnixMs(pb.at_unix_ms),
    })
}

/// Decodes a tenant.
///
/// # Errors
/// [`Violation`] if the message violates the protocol.
pub fn tenant_from_pb(tenant: &pb::Tenant) -> Result<TenantView, Violation> {
    let decode_kid = |number: u32| {
        u16::try_from(number).map(Kid).map_err(|_| Violation::new("tenant.kid", "is above 65535"))
    };
    let pb_settings = check::required("tenant.settings", tenant.settings.as_ref())?;
    Ok(TenantView {
        tenant: decode_field("tenant.tenant", tenant.tenant.clone())?,
        settings: settings_from_pb(pb_settings)?,
        version: tenant.version,
        kid: decode_kid(tenant.kid)?,
        compromised: tenant
            .compromised_kids
            .iter()
            .copied()
            .map(decode_kid)
            .collect::<Result<_, _>>()?,
        created_at: UnixMs(tenant.created_at_unix_ms),
        logins: tenant.logins.as_ref().map(logins_from_pb).transpose()?,
    })
}
