//! The issuer of a tenant, and its keys, which sign the events that are sent to receivers.
//!
//! The state machine only stores the signing keys; the nodes generate them and sign with them. The
//! row contains the times at which each key starts to sign and is removed, so all nodes use the
//! same key:
//!
//! 1. A new key is published before it signs, because receivers cache the key set.
//! 2. The key signs until another key takes over.
//! 3. It stays published for a while, so that its signatures can be verified, and is then removed.

use crate::codec::{read_row, read_rows};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::ids::TenantId;
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};

pub use crate::command::signals::issuer::{
    Issuer, SecretBytes, SetIssuer, SigningKey, StoredIssuer,
};

/// Escapes a text for use as one segment of a path (RFC 3986 §3.3).
#[must_use]
pub fn escape_path_segment(text: &str) -> String {
    let mut path = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                path.push(char::from(byte));
            }
            other => path.push_str(&format!("%{other:02X}")),
        }
    }
    path
}

/// Returns the issuer of a tenant.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn load(
    tables: &dyn ReadTables,
    tenant: &TenantId,
) -> Result<Option<StoredIssuer>, TablesError> {
    read_row(tables, &keys::issuer(tenant))
}

/// Returns the issuers of all tenants.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn load_all(tables: &dyn ReadTables) -> Result<Vec<(TenantId, StoredIssuer)>, TablesError> {
    read_rows(tables, keys::all(kind::ISSUER), limits::TENANTS_MAX, keys::parse_tenant)
}

/// Applies `SetIssuer`: creates, replaces or removes a tenant's issuer, if the version matches.
pub(crate) fn set(ctx: &mut Context<'_>, command: &SetIssuer) -> ApplyResult {
    command.check()?;

    let key = keys::issuer(&command.tenant);
    let stored_issuer: Option<StoredIssuer> = read_row(ctx.tables, &key)?;
    // Version 0 means that the tenant has no issuer, both in the command and in the reply.
    let version = stored_issuer.as_ref().map_or(0, |stored| stored.version);
    Refusal::check_version(Some(command.version), version)?;

    let Some(issuer) = &command.issuer else {
        if stored_issuer.is_none() {
            return Err(Refusal::NotFound.into());
        }
        ctx.remove(&key)?;
        return Ok(Success::IssuerSet { version: 0 });
    };
    ctx.tenant(&command.tenant)?.ok_or(Refusal::TenantUnknown)?;

    // Issuer URLs must be unique across tenants, ignoring trailing slashes.
    let url = issuer.url.trim_end_matches('/');
    for (other_tenant, stored) in load_all(ctx.tables)? {
        if other_tenant != command.tenant && stored.issuer.url.trim_end_matches('/') == url {
            let problem = format!(
                "belongs to the tenant {other_tenant} already: receivers tell issuers apart by it"
            );
            return Err(Refusal::invalid("url", &problem).into());
        }
    }

    let updated_issuer = StoredIssuer { issuer: issuer.clone(), version: version + 1 };
    ctx.write(key, &updated_issuer)?;
    Ok(Success::IssuerSet { version: updated_issuer.version })
}
