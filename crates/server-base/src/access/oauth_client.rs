//! OAuth clients as callers. The endpoint that authenticates a client determines its rights.

use std::sync::Arc;

use jeton_wire::Failure;

use super::permission_denied;

/// A permission of an OAuth client. OAuth clients have these rights instead of roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientRight {
    /// Revoke the client's own tokens (RFC 7009).
    Revoke,
    /// Revoke the tokens of other clients, too.
    RevokeAny,
    /// Introspect tokens (RFC 7662).
    Introspect,
    /// Read and poll the client's own Shared Signals streams.
    ReadStreams,
    /// Create, change and delete the client's streams.
    ManageStreams,
}

/// An authenticated OAuth client and its rights.
#[derive(Clone)]
pub struct AuthenticatedClient {
    /// The client's name for rate limits and the audit log, in the form `tenant/client`.
    pub name: Arc<str>,
    pub rights: Vec<ClientRight>,
}

impl AuthenticatedClient {
    /// Fails unless the client has this right.
    pub(crate) fn require_right(&self, right: ClientRight) -> Result<(), Failure> {
        if self.rights.contains(&right) {
            return Ok(());
        }
        Err(permission_denied(match right {
            ClientRight::Revoke => "this client may not revoke tokens",
            ClientRight::RevokeAny => {
                "this client may not revoke the tokens of others: set its revoke to \"any\""
            }
            ClientRight::Introspect => "this client may not introspect tokens",
            ClientRight::ReadStreams => "the access token needs the scope ssf.read or ssf.manage",
            ClientRight::ManageStreams => "the access token needs the scope ssf.manage",
        }))
    }
}
