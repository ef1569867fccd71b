//! Looks up identities by certificate or API key, in a cached index of the cluster's identities.
//! The state counts changes to identities, and the index is rebuilt when that counter has changed.
//! A lookup therefore normally reads nothing from the state except that counter.
//!
//! An *identity* is a named account with certificates, API keys and grants. A *grant* gives it a
//! role in one tenant or in the whole cluster.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use jeton_core::identity::{self, Grant, KeyHash, Role};
use jeton_core::ids::UnixMs;
use jeton_raft::{Clock, Node};
use jeton_tls::Certificate;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tonic::Code;

use crate::calls::failures::storage_failure;

/// The certificate and API key that a caller presents.
pub(crate) struct Credentials<'c> {
    pub(crate) certificate: Option<&'c Certificate>,
    pub(crate) key: Option<KeyHash>,
    /// Whether the caller sent a key without TLS. Such a key is not accepted.
    pub(crate) has_unencrypted_key: bool,
}

/// The result of looking up a caller's credentials at the leader.
#[derive(Clone)]
pub(super) enum LeaderResponse {
    Identified(CallerIdentity),
    UnknownCredentials,
}

/// The name and grants of an authenticated caller.
#[derive(Debug, Clone)]
pub struct CallerIdentity {
    pub name: Arc<str>,
    /// The roles granted to the caller.
    pub grants: Arc<[Grant]>,
}

/// The cluster's identities, by their certificates and keys.
pub(super) struct IdentityDirectory {
    /// The certificate names to which this node's settings grant the operator role.
    operators: ArcSwap<Vec<String>>,
    clock: Arc<dyn Clock>,
    /// Set when the node has started.
    node: OnceLock<Node>,
    index: ArcSwap<IdentityIndex>,
}

#[derive(Default)]
struct IdentityIndex {
    /// The state's counter of identity changes when this index was built.
    change_count: u64,
    by_certificate: HashMap<Arc<str>, CallerIdentity>,
    /// The identity of each API key, and the key's expiry time if it has one.
    by_key: HashMap<KeyHash, (CallerIdentity, Option<UnixMs>)>,
}

impl IdentityDirectory {
    pub(super) fn new(operators: Vec<String>, clock: Arc<dyn Clock>) -> Self {
        let operators = ArcSwap::from_pointee(operators);
        Self { operators, clock, node: OnceLock::new(), index: ArcSwap::default() }
    }

    pub(super) fn attach_node(&self, node: Node) {
        // Setting the node can't fail, because no other code sets it.
        let _ = self.node.set(node);
    }

    pub(super) fn set_operators(&self, operators: &[String]) {
        self.operators.store(Arc::new(operators.to_vec()));
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.node.get()
    }

    /// Returns the index of identities, after rebuilding it if any identity has changed.
    fn current_index(&self) -> Result<Arc<IdentityIndex>, Failure> {
        let Some(node) = self.node.get() else { return Ok(self.index.load_full()) };
        let index = self.index.load_full();

        let update = node.view(|rows, _| {
            let change_count = identity::change_count(rows)?;
            if change_count == index.change_count {
                return Ok(None);
            }
            identity::identities(rows).map(|identities| Some((change_count, identities)))
        });
        let Some((change_count, identities)) = update.map_err(|error| storage_failure(&error))?
        else {
            return Ok(index);
        };

        let mut index = IdentityIndex { change_count, ..IdentityIndex::default() };
        for (name, row) in identities {
            let name = Arc::from(name.as_str());
            let grants = row.identity.grants.into();
            let identity = CallerIdentity { name, grants };
            for certificate in row.identity.certificates {
                index.by_certificate.insert(certificate, identity.clone());
            }
            for key in row.identity.keys {
                index.by_key.insert(key.hash, (identity.clone(), key.ends_at));
            }
        }

        let index = Arc::new(index);
        self.index.store(Arc::clone(&index));
        Ok(index)
    }

    /// Returns the presented certificate, unless it has expired.
    pub(super) fn valid_certificate<'c>(
        &self,
        credentials: &Credentials<'c>,
    ) -> Option<&'c Certificate> {
        credentials
            .certificate
            .filter(|certificate| certificate.not_after > self.clock.wall().0 / 1_000)
    }

    /// Looks up an identity by certificate first, then by key. A response from the leader takes
    /// precedence over this node's cache.
    pub(super) fn find_identity(
        &self,
        credentials: &Credentials<'_>,
        from_leader: Option<&LeaderResponse>,
    ) -> Result<CallerIdentity, Failure> {
        let index = self.current_index()?;
        let now = self.clock.wall();
        let certificate = self.valid_certificate(credentials);

        let mut names = certificate.iter().flat_map(|certificate| certificate.names.all());
        let identity = match from_leader {
            Some(LeaderResponse::Identified(identity)) => Some(identity),
            Some(LeaderResponse::UnknownCredentials) => None,
            None => names.find_map(|name| index.by_certificate.get(name)),
        };

        let operators = self.operators.load();
        let operator = certificate
            .and_then(|certificate| operators.iter().find(|name| certificate.names.has(name)));
        // An operator named in the settings has the operator role, whatever the cluster's state
        // contains. Otherwise one change to the state could lock out all operators.
        if let Some(operator) = operator {
            return Ok(operator_identity(operator, identity));
        }
        if let Some(identity) = identity {
            return Ok(identity.clone());
        }

        // No certificate matched, so try the API key, unless the leader has already checked it.
        let by_key = match credentials.key {
            Some(key) if from_leader.is_none() => index.by_key.get(&key),
            _ => None,
        };
        if let Some((identity, ends_at)) = by_key
            && ends_at.is_none_or(|expiry| expiry > now)
        {
            return Ok(identity.clone());
        }

        // A known key that was not accepted above must have expired.
        let is_key_expired = by_key.is_some();
        Err(unauthenticated_failure(credentials, certificate, is_key_expired))
    }
}

/// Adds the operator role to a stored identity, or to a new one named after the certificate.
fn operator_identity(certificate_name: &str, stored: Option<&CallerIdentity>) -> CallerIdentity {
    let (name, mut grants) = match stored {
        Some(stored) => (Arc::clone(&stored.name), stored.grants.to_vec()),
        None => (Arc::from(certificate_name), Vec::new()),
    };
    grants.push(Grant { role: Role::Operator, tenant: None });
    CallerIdentity { name, grants: grants.into() }
}

/// Builds the failure for an unknown caller, explaining why its credentials were refused.
fn unauthenticated_failure(
    credentials: &Credentials<'_>,
    certificate: Option<&Certificate>,
    is_key_expired: bool,
) -> Failure {
    let message = if credentials.has_unencrypted_key {
        "the API key was sent over the network without TLS: others may have read it, so create a \
         new one and use TLS"
            .to_owned()
    } else if is_key_expired {
        "the API key has expired or was revoked: send a newer one".to_owned()
    } else if credentials.key.is_some() {
        "no identity has this API key: it was removed, or is another cluster's".to_owned()
    } else if let Some(certificate) = certificate {
        let names = certificate.names.to_list_text();
        format!(
            "no identity has this certificate, which is for {names}: an operator can add it with \
             `jeton access grant`"
        )
    } else if credentials.certificate.is_some() {
        "the client certificate has expired: connect with a newer one".to_owned()
    } else {
        "this cluster has access control: send a client certificate or an API key".to_owned()
    };

    Failure::new(Code::Unauthenticated, reason::UNAUTHENTICATED, message).not_executed()
}
