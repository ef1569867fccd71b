//! The kinds of records in which each tenant's OAuth clients keep their reference tokens.
//!
//! A revocation must look for its token in all of these kinds. Clients have no index by tenant, so
//! a node scans them once, and again only after they have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jeton_core::ids::TenantId;
use jeton_raft::Node;
use jeton_wire::Failure;
use parking_lot::Mutex;

use super::admin::stored_clients;
use super::{ClientRequest, OAuthError};

type KindsByTenant = BTreeMap<TenantId, BTreeSet<String>>;

/// The result of the last scan, with the [`Node::oauth_client_changes`] that preceded it.
#[derive(Default)]
pub struct TokenKindCache(Mutex<Option<(u64, Arc<KindsByTenant>)>>);

impl TokenKindCache {
    fn get(&self, node: &Node) -> Option<Arc<KindsByTenant>> {
        let (change_count, kinds) = self.0.lock().clone()?;
        (change_count == node.oauth_client_changes()).then_some(kinds)
    }

    fn scan(&self, node: &Node) -> Result<Arc<KindsByTenant>, Failure> {
        let change_count = node.oauth_client_changes();
        let mut kinds = KindsByTenant::new();
        for (tenant, _, stored) in stored_clients(node, None)? {
            let kind = stored.client.access_token_kind.map(|kind| kind.to_string());
            kinds.entry(tenant).or_default().extend(kind);
        }

        let kinds = Arc::new(kinds);
        *self.0.lock() = Some((change_count, Arc::clone(&kinds)));
        Ok(kinds)
    }
}

/// Returns each `access_token_kind` of the tenant's clients, in the settings and in the cluster.
pub(super) async fn of_tenant(request: &ClientRequest) -> Result<BTreeSet<String>, OAuthError> {
    let services = request.endpoints.dispatcher.services();
    let stored_kinds = match request.endpoints.token_kinds.get(&services.node) {
        Some(kinds) => kinds,
        None => {
            let endpoints = Arc::clone(&request.endpoints);
            let scan = move || endpoints.token_kinds.scan(&endpoints.dispatcher.services().node);
            services.threads.run(&request.tenant, scan).await??
        }
    };

    let mut kinds = stored_kinds.get(&request.tenant).cloned().unwrap_or_default();
    let configured_clients = request.endpoints.clients.in_tenant(&request.tenant);
    kinds.extend(configured_clients.filter_map(|client| client.access_token_kind.clone()));
    Ok(kinds)
}
