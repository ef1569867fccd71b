//! The identities that may call the store, and their permissions. They are replicated, so a change
//! takes effect at the same log position on every node.
//!
//! An identity is recognized by the names in its certificates, or by API keys. Only hashes of the
//! keys are stored. This module does not decide whether callers must authenticate. The nodes do, if
//! access control is enabled.
//!
//! The rows have these keys, where `0 0` stands in place of a tenant for cluster-wide rows:
//!
//! ```text
//!  [IDENTITY] 0 0            a counter that lets nodes detect that an identity has changed
//!  [IDENTITY] 0 0 name       the identity
//! ```
//!
//! In this file, a *grant* is a role that an identity has. It is unrelated to OAuth grants.

use crate::codec::{read_row, read_rows};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::{ApplyResult, Error};
use crate::ids::{IdentityName, TenantId};
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys;
use crate::tables::{ReadTables, TablesError};

pub use crate::command::admin::identity::{
    ApiKey, Grant, Identity, KeyHash, Role, SetIdentity, StoredIdentity,
};

/// Returns all identities, sorted by name.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn identities(
    tables: &dyn ReadTables,
) -> Result<Vec<(IdentityName, StoredIdentity)>, TablesError> {
    read_rows(tables, keys::all_identities(), limits::IDENTITIES_MAX, keys::parse_identity)
}

/// Returns the identity with this name.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn get(
    tables: &dyn ReadTables,
    name: &IdentityName,
) -> Result<Option<StoredIdentity>, TablesError> {
    read_row(tables, &keys::identity(name))
}

/// Returns the total number of changes to identities. Nodes compare it with an earlier value to
/// detect a change.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn change_count(tables: &dyn ReadTables) -> Result<u64, TablesError> {
    Ok(read_row(tables, &keys::identity_changes())?.unwrap_or_default())
}

/// Creates, replaces or deletes an identity, if its stored version matches the command's.
pub(crate) fn set(ctx: &mut Context<'_>, command: &SetIdentity) -> ApplyResult {
    command.check()?;
    // The cluster's feature level rises only once every member's release supports it.
    if ctx.level < Level::OF_IDENTITIES {
        let problem = "not every member knows identities yet: upgrade all of them first";
        return Err(Refusal::invalid("identity", problem).into());
    }

    let key = keys::identity(&command.name);
    let stored_identity: Option<StoredIdentity> = read_row(ctx.tables, &key)?;
    // Version 0 means that the identity doesn't exist, in the command and in the reply.
    let version = stored_identity.as_ref().map_or(0, |stored| stored.version);
    Refusal::check_version(Some(command.version), version)?;

    // A command without an identity deletes the stored identity.
    let Some(identity) = &command.identity else {
        if stored_identity.is_none() {
            return Err(Refusal::NotFound.into());
        }
        ctx.remove(&key)?;
        increment_change_count(ctx)?;
        return Ok(Success::IdentitySet { version: 0 });
    };

    check_conflicts(ctx, &command.name, identity)?;
    let updated_identity = StoredIdentity { identity: identity.clone(), version: version + 1 };
    ctx.write(key, &updated_identity)?;
    increment_change_count(ctx)?;
    Ok(Success::IdentitySet { version: updated_identity.version })
}

/// Removes from every identity the roles that it has in `tenant`.
pub(crate) fn withdraw_grants_in(
    ctx: &mut Context<'_>,
    tenant: &TenantId,
) -> Result<(), TablesError> {
    for (name, StoredIdentity { mut identity, version }) in identities(ctx.tables)? {
        let old_grant_count = identity.grants.len();
        identity.grants.retain(|grant| grant.tenant.as_ref() != Some(tenant));
        if identity.grants.len() < old_grant_count {
            ctx.write(keys::identity(&name), &StoredIdentity { identity, version: version + 1 })?;
            increment_change_count(ctx)?;
        }
    }
    Ok(())
}

fn increment_change_count(ctx: &mut Context<'_>) -> Result<(), TablesError> {
    let change_count = change_count(ctx.tables)? + 1;
    ctx.write(keys::identity_changes().to_vec(), &change_count)
}

/// Checks that `identity` can be stored: the tenants of its grants exist, the number of identities
/// stays within the limit, and no other identity has one of its certificate names or API keys.
fn check_conflicts(
    ctx: &mut Context<'_>,
    name: &IdentityName,
    identity: &Identity,
) -> Result<(), Error> {
    for tenant in identity.grants.iter().filter_map(|grant| grant.tenant.as_ref()) {
        if ctx.tenant(tenant)?.is_none() {
            let problem =
                format!("names the tenant {tenant}, which doesn't exist: create it first");
            return Err(Refusal::invalid("grants", &problem).into());
        }
    }

    let existing_identities = identities(ctx.tables)?;
    let is_new = existing_identities.iter().all(|(other, _)| other != name);
    if is_new && existing_identities.len() >= limits::IDENTITIES_MAX {
        return Err(Refusal::limit("IDENTITIES_MAX", limits::IDENTITIES_MAX).into());
    }

    for (other, StoredIdentity { identity: other_identity, .. }) in &existing_identities {
        if other == name {
            continue;
        }

        let shares_certificate = other_identity
            .certificates
            .iter()
            .any(|certificate| identity.certificates.contains(certificate));
        if shares_certificate {
            let problem =
                format!("names a certificate that belongs to {other}: remove it there first");
            return Err(Refusal::invalid("certificates", &problem).into());
        }

        let is_shared =
            |other_key: &ApiKey| identity.keys.iter().any(|key| key.hash == other_key.hash);
        if other_identity.keys.iter().any(is_shared) {
            let problem = format!("contains a key that belongs to {other}: create a new one");
            return Err(Refusal::invalid("keys", &problem).into());
        }
    }
    Ok(())
}
