//! The credentials in a backup, which let a program call the cluster or receive its events.
//!
//! A credential that was revoked after the backup is valid again after a restore, and restores
//! often follow a breach. So a restore lists all credentials, and can revoke them. Revoking keeps
//! the identities (the accounts of API callers), their roles, and the settings of OAuth clients and
//! event streams, so that the operator only has to issue new secrets.

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::PAGE_ROWS;
use crate::admin::identity::{ApiKey, StoredIdentity};
use crate::admin::oauth_client::StoredOauthClient;
use crate::codec::decode_row;
use crate::context::Context;
use crate::ids::{TenantId, UnixMs};
use crate::rows::keys::{self, kind};
use crate::signals::stream::{Status, StoredStream};
use crate::tables::{KeyRange, PagedScan, RowsResult};

/// A credential in a backup. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// The name of the identity, client or stream that owns the credential.
    pub name: String,
    /// The tenant of the client or stream; `None` for an identity.
    pub tenant: Option<TenantId>,
    /// The type of the credential.
    pub kind: CredentialKind,
    /// When the credential expires; `None` if it never does.
    pub ends_at: Option<UnixMs>,
}

/// The kinds of credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CredentialKind {
    /// An identity's API key, identified by its number.
    ApiKey(u32),
    /// A certificate name that authenticates an identity.
    Certificate(Arc<str>),
    /// An OAuth client's secret, identified by its number.
    ClientSecret(u32),
    /// A Shared Signals or back-channel logout stream that is not disabled.
    Stream,
}

/// Returns the credentials that a row contains.
pub(super) fn from_row(key: &[u8], value: &Bytes) -> RowsResult<Vec<Credential>> {
    let mut credentials = Vec::new();
    let mut add_credential = |name: &str, tenant: Option<&TenantId>, kind, ends_at| {
        credentials.push(Credential {
            name: name.to_owned(),
            tenant: tenant.cloned(),
            kind,
            ends_at,
        });
    };
    let no_expiry = None;
    let is_row_kind = |kind| key.first() == Some(&kind);

    if is_row_kind(kind::IDENTITY)
        && let Some(name) = keys::parse_identity(key)
    {
        let StoredIdentity { identity, .. } = decode_row(value)?;
        let no_tenant = None;
        for ApiKey { number, ends_at, .. } in identity.keys {
            add_credential(name.as_str(), no_tenant, CredentialKind::ApiKey(number), ends_at);
        }
        for certificate in identity.certificates {
            add_credential(
                name.as_str(),
                no_tenant,
                CredentialKind::Certificate(certificate),
                no_expiry,
            );
        }
    } else if is_row_kind(kind::OAUTH_CLIENT)
        && let Some((tenant, client_id)) = keys::parse_oauth_client(key)
    {
        let StoredOauthClient { client, .. } = decode_row(value)?;
        for ApiKey { number, ends_at, .. } in client.secrets {
            add_credential(
                client_id.as_str(),
                Some(&tenant),
                CredentialKind::ClientSecret(number),
                ends_at,
            );
        }
    } else if is_row_kind(kind::STREAM)
        && let Some((tenant, _)) = keys::split_tenant(key)
        && let Some(stream_id) = keys::parse_stream(key)
        && decode_row::<StoredStream>(value)?.stream.status != Status::Disabled
    {
        add_credential(stream_id.as_str(), Some(&tenant), CredentialKind::Stream, no_expiry);
    }

    Ok(credentials)
}

/// Revokes every credential that [`from_row`] reports.
pub(super) fn revoke_all(ctx: &mut Context<'_>) -> RowsResult<()> {
    update_rows(ctx, keys::all_identities(), |stored: &mut StoredIdentity| {
        stored.identity.keys.clear();
        stored.identity.certificates.clear();
        stored.version += 1;
    })?;

    update_rows(ctx, keys::all_oauth_clients(), |stored: &mut StoredOauthClient| {
        stored.client.secrets.clear();
        stored.version += 1;
    })?;

    update_rows(ctx, keys::all(kind::STREAM), |stored: &mut StoredStream| {
        stored.stream.status = Status::Disabled;
        stored.stream.reason = "restored from a backup".into();
        stored.version += 1;
    })
}

fn update_rows<R: Serialize + DeserializeOwned>(
    ctx: &mut Context<'_>,
    range: KeyRange,
    change: impl Fn(&mut R),
) -> RowsResult<()> {
    let mut pages = PagedScan::new(range, PAGE_ROWS);
    while let Some(page) = pages.next(ctx.tables)? {
        for (key, value) in &page {
            let mut row = decode_row(value)?;
            change(&mut row);
            ctx.write(key.to_vec(), &row)?;
        }
    }
    Ok(())
}
