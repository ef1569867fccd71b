//! Looks up identities by certificate or key, in a copy of the cluster's identities. The copy is
//! renewed when a counter in the state has changed, so a lookup costs one read of a row in memory.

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

use crate::calls::failures::unreadable;

/// The certificate and API key that a caller presents.
pub(crate) struct Proof<'c> {
    pub(crate) certificate: Option<&'c Certificate>,
    pub(crate) key: Option<KeyHash>,
    /// Whether the caller sent a key without TLS. Such a key is not accepted.
    pub(crate) open_key: bool,
}

/// The identity that the leader returned for a caller; `None`: the leader doesn't know it.
pub(super) type LeaderAnswer = Option<CallerIdentity>;

/// The name and grants of an authenticated caller.
#[derive(Debug, Clone)]
pub struct CallerIdentity {
    pub name: Arc<str>,
    /// The roles granted to the caller.
    pub grants: Arc<[Grant]>,
}

/// The cluster's identities, by their certificates and keys.
pub(super) struct Directory {
    operators: ArcSwap<Vec<String>>,
    clock: Arc<dyn Clock>,
    /// Set when the node has started.
    node: OnceLock<Node>,
    seen: ArcSwap<IdentityIndex>,
}

#[derive(Default)]
struct IdentityIndex {
    changes: u64,
    by_certificate: HashMap<Arc<str>, CallerIdentity>,
    by_key: HashMap<KeyHash, (CallerIdentity, Option<UnixMs>)>,
}

impl Directory {
    pub(super) fn new(operators: Vec<String>, clock: Arc<dyn Clock>) -> Self {
        let operators = ArcSwap::from_pointee(operators);
        Self { operators, clock, node: OnceLock::new(), seen: ArcSwap::default() }
    }

    pub(super) fn open(&self, node: Node) {
        // No other code sets the cell.
        let _ = self.node.set(node);
    }

    pub(super) fn name_operators(&self, operators: &[String]) {
        self.operators.store(Arc::new(operators.to_vec()));
    }

    pub(super) fn node(&self) -> Option<&Node> {
        self.node.get()
    }

    fn now(&self) -> Result<Arc<IdentityIndex>, Failure> {
        let Some(node) = self.node.get() else { return Ok(self.seen.load_full()) };
        let seen = self.seen.load_full();
        let fresh = node.view(|rows, _| {
            let changes = identity::changes(rows)?;
            if changes == seen.changes {
                return Ok(None);
            }
            identity::identities(rows).map(|all| Some((changes, all)))
        });
        let Some((changes, all)) = fresh.map_err(|error| unreadable(&error))? else {
            return Ok(seen);
        };
        let mut seen = IdentityIndex { changes, ..IdentityIndex::default() };
        for (name, kept) in all {
            let name = Arc::from(name.as_str());
            let grants = kept.identity.grants.into();
            let known = CallerIdentity { name, grants };
            for certificate in kept.identity.certificates {
                seen.by_certificate.insert(certificate, known.clone());
            }
            for key in kept.identity.keys {
                seen.by_key.insert(key.hash, (known.clone(), key.ends_at));
            }
        }
        let seen = Arc::new(seen);
        self.seen.store(Arc::clone(&seen));
        Ok(seen)
    }

    /// Returns the presented certificate, unless it has expired.
    pub(super) fn valid<'c>(&self, proof: &Proof<'c>) -> Option<&'c Certificate> {
        proof.certificate.filter(|it| it.ends_at > self.clock.wall().0 / 1_000)
    }

    /// Looks up an identity by certificate first, then by key. A response from the leader takes
    /// precedence over this node's cache.
    pub(super) fn find(
        &self,
        proof: &Proof<'_>,
        from_leader: Option<&LeaderAnswer>,
    ) -> Result<CallerIdentity, Failure> {
        let seen = self.now()?;
        let now = self.clock.wall();
        let certificate = self.valid(proof);
        let mut names = certificate.iter().flat_map(|it| it.names.all());
        let known = match from_leader {
            Some(from_leader) => from_leader.as_ref(),
            None => names.find_map(|name| seen.by_certificate.get(name)),
        };
        let operators = self.operators.load();
        let operator = certificate.and_then(|it| operators.iter().find(|name| it.names.has(name)));
        match (known, operator) {
            // Settings take precedence over the cluster's state. Otherwise one change there could
            // lock out all operators.
            (known, Some(operator)) => {
                let name = known.map_or_else(|| Arc::from(&**operator), |it| it.name.clone());
                let mut grants = known.map_or_else(Vec::new, |it| it.grants.to_vec());
                grants.push(Grant { role: Role::Operator, tenant: None });
                return Ok(CallerIdentity { name, grants: grants.into() });
            }
            (Some(known), None) => return Ok(known.clone()),
            (None, None) => {}
        }
        let key = proof.key.filter(|_| from_leader.is_none());
        let by_key = key.and_then(|key| seen.by_key.get(&key));
        if let Some((known, ends_at)) = by_key
            && ends_at.is_none_or(|at| at > now)
        {
            return Ok(known.clone());
        }
        Err(unknown(proof, certificate, by_key.is_some()))
    }
}

/// Builds the failure for an unknown caller, explaining why its credentials were refused.
fn unknown(proof: &Proof<'_>, certificate: Option<&Certificate>, ended: bool) -> Failure {
    let shown = if proof.open_key {
        "the API key was sent over the network without TLS: others may have read it, so create a \
         new one and use TLS"
            .to_owned()
    } else if ended {
        "the API key has expired or was revoked: send a newer one".to_owned()
    } else if proof.key.is_some() {
        "no identity has this API key: it was removed, or is another cluster's".to_owned()
    } else if let Some(certificate) = certificate {
        let names = certificate.names.listed();
        format!(
            "no identity has this certificate, which is for {names}: an operator can add it with \
             `jeton access grant`"
        )
    } else if proof.certificate.is_some() {
        "the client certificate has expired: connect with a newer one".to_owned()
    } else {
        "this cluster has access control: send a client certificate or an API key".to_owned()
    };
    Failure::new(Code::Unauthenticated, reason::UNAUTHENTICATED, shown).not_executed()
}
