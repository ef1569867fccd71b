//! Checks whether callers may make their requests.
//!
//! ```text
//!  connection, header ─▶ Caller ─▶ its identity (directory.rs, from the replicated state)
//!                              └─▶ its permission (permissions.rs): for the method and tenant
//! ```
//!
//! Each call is checked when it arrives, before its message is decoded. If the permission depends
//! on the tenant, it is checked again once the tenant is known: for each operation of a pipeline
//! separately.
//!
//! The caller's identity is looked up when a call begins, and again for each message that has
//! arrived. So a change takes effect as soon as this node has applied it, also on open streams and
//! for calls whose message comes late. A node that lags may not know a caller yet: callers that
//! present a certificate or key are refused only after a read barrier. A node that can't keep up
//! asks its leader for the identity of each call. Methods that are not in the table are refused.
//!
//! OAuth's endpoints authenticate their clients themselves, and put them into the [`Caller`]. A
//! call without credentials is anonymous. Protocols use this module only through `admission`.

mod directory;
pub mod leader;
pub(crate) mod login_throttle;
mod oauth_client;
mod permissions;
pub mod stream_owners;

use std::sync::Arc;
use std::time::Duration;

use jeton_core::identity::KeyHash;
use jeton_core::ids::{TenantId, UnixMs};
use jeton_raft::{Clock, Node};
use jeton_tls::Names;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{self, Extensions, HeaderMap, header};

pub(crate) use directory::{CallerIdentity, Proof};
use directory::{Directory, LeaderAnswer};
pub use oauth_client::{AuthenticatedClient, ClientRight};
use permissions::Permission;
pub use permissions::REVOKE_WITHOUT_SUBJECT;

use crate::access::login_throttle::LoginThrottle;
use crate::audit::{self, Actor, Audit, AuditEvent};
use crate::calls::ResponseFuture;
use crate::calls::failures::unexecuted;
use crate::calls::local_state::catch_up;
use crate::connections::limit::Remote;
use crate::traces::context::Trace;

/// How long a node may take to catch up with the callers' permissions.
pub const CATCH_UP: Duration = Duration::from_secs(5);
/// Prefix of API keys.
const KEY_PREFIX: &str = "jkey_";
/// Longest API key that is accepted.
const KEY_BYTES_MAX: usize = 256;

/// A caller and its credentials.
#[derive(Default)]
pub struct Caller {
    /// Whether the caller is another node, relaying a call that it has already authorized.
    is_relay: bool,
    /// The OAuth client that an endpoint has authenticated.
    client: Option<AuthenticatedClient>,
    /// Whether the request revokes access. If so, the higher limits for revocations apply to all of
    /// its operations.
    pub(crate) revokes: bool,
    pub remote: Arc<Remote>,
    pub(crate) trace: Option<Trace>,
    key: PresentedKey,
    identity: Mutex<CachedIdentity>,
}

/// The identity of a caller, as last looked up. It is behind a plain lock: an `ArcSwap` would visit
/// every thread at each change, and when it is dropped.
#[derive(Default)]
struct CachedIdentity {
    /// The last identity that the leader returned, on a node that can't keep up.
    from_leader: Option<LeaderAnswer>,
    /// The result of the last lookup, or `None` if the next use must look it up.
    known: Option<Result<CallerIdentity, Failure>>,
    /// Counts invalidations, so that a lookup that overlaps one doesn't cache a stale result.
    forgotten: u64,
}

/// The API key in a header.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum PresentedKey {
    #[default]
    None,
    /// A key that arrived over a confidential connection.
    Key(KeyHash),
    /// A key that was sent over a network without TLS. It proves nothing, since others may have
    /// read it.
    Open,
}

impl Caller {
    /// Creates the caller for a relayed call, which the relaying node has already authorized.
    pub fn relay() -> Self {
        Self { is_relay: true, ..Self::default() }
    }

    /// Copies the caller for an OAuth endpoint, adding the client that it authenticated, if any.
    pub fn at_endpoint(&self, client: Option<AuthenticatedClient>, revokes: bool) -> Arc<Self> {
        let remote = Arc::clone(&self.remote);
        let trace = self.trace;
        let key = self.key;
        Arc::new(Self { client, revokes, remote, trace, key, ..Self::default() })
    }

    /// Returns the OAuth client that an endpoint has authenticated.
    pub fn oauth_client(&self) -> Option<&AuthenticatedClient> {
        self.client.as_ref()
    }

    /// Whether a relaying node or an OAuth endpoint has checked the caller, which then needs no
    /// identity.
    fn is_checked(&self) -> bool {
        self.is_relay || self.client.is_some()
    }

    /// Creates a caller from a request's headers and its connection.
    pub fn of(headers: &HeaderMap, remote: &Arc<Remote>) -> Self {
        let mut key = PresentedKey::None;
        // OAuth's endpoints also use this header, for other credentials.
        for value in headers.get_all(header::AUTHORIZATION) {
            let Some(text) = bearer(value.as_bytes()) else { continue };
            key = PresentedKey::on(remote, text);
        }
        Self { remote: Arc::clone(remote), trace: Trace::of(headers), key, ..Self::default() }
    }

    /// Creates a caller from an API key sent over a non-HTTP protocol. A malformed key is ignored.
    pub fn with_key(text: &[u8], remote: &Arc<Remote>) -> Self {
        let key = key(text).map_or(PresentedKey::None, |text| PresentedKey::on(remote, text));
        Self { remote: Arc::clone(remote), key, ..Self::default() }
    }
}

impl PresentedKey {
    /// Hashes the key, unless it crossed a network without TLS.
    fn on(remote: &Remote, text: &[u8]) -> Self {
        if remote.shown.is_encrypted() || remote.is_near {
            Self::Key(KeyHash(Sha256::digest(text).into()))
        } else {
            Self::Open
        }
    }
}

/// Returns the caller of a request, or an anonymous caller if none is attached.
pub fn caller(request: &Extensions) -> Arc<Caller> {
    request.get::<Arc<Caller>>().cloned().unwrap_or_default()
}

/// Whether there is a method with this path.
pub fn is_method(path: &str) -> bool {
    permissions::of(path).is_some()
}

/// Extracts the API key from an `Authorization: Bearer` header.
fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, text) = value.split_at_checked(7)?;
    key(text).filter(|_| scheme.eq_ignore_ascii_case(b"bearer "))
}

/// Trims whitespace, and returns the text if it has the form of an API key.
fn key(text: &[u8]) -> Option<&[u8]> {
    let key = text.trim_ascii();
    let is_key = key.starts_with(KEY_PREFIX.as_bytes()) && key.len() <= KEY_BYTES_MAX;
    is_key.then_some(key)
}

/// Identifies callers, and checks their permissions.
pub struct Access {
    directory: Directory,
    is_on: bool,
    /// Where calls and refusals are logged.
    pub audit: Arc<Audit>,
    throttle: LoginThrottle,
}

impl Access {
    /// `operators` are names in certificates. Their holders are operators even before the cluster's
    /// state contains any identity. `None`: access control is off, and every caller may do
    /// everything.
    pub fn new(
        operators: Option<Vec<String>>,
        clock: Arc<dyn Clock>,
        audit: Arc<Audit>,
    ) -> Arc<Self> {
        let is_on = operators.is_some();
        let directory = Directory::new(operators.unwrap_or_default(), clock);
        Arc::new(Self { directory, is_on, audit, throttle: LoginThrottle::default() })
    }

    /// Uses the state of the started node from now on to identify callers.
    pub fn open(&self, node: Node) {
        self.directory.open(node);
    }

    /// Replaces the names in certificates that make their holders operators.
    pub fn name_operators(&self, operators: &[String]) {
        self.directory.name_operators(operators);
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns the directory of identities, if access control is enabled.
    fn directory(&self) -> Option<&Directory> {
        self.is_on.then_some(&self.directory)
    }

    /// Describes the caller for the audit log.
    pub(crate) fn actor(&self, caller: &Caller) -> Actor {
        Actor { name: self.name(caller), from: caller.remote.from, trace: caller.trace }
    }

    /// Returns the caller's name, if the caller is authenticated.
    fn name(&self, caller: &Caller) -> Option<Arc<str>> {
        match &caller.client {
            Some(client) => Some(Arc::clone(&client.name)),
            None if caller.is_relay => None,
            None => Some(self.who(caller).ok()??.name),
        }
    }

    /// Logs the failure if the caller was refused for lack of authentication or permission.
    pub fn refused(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        failure: Failure,
    ) -> Failure {
        self.refused_in(caller.trace, path, caller, tenant, failure)
    }

    /// Logs an authentication or permission failure under the given trace, and returns it.
    pub(crate) fn refused_in(
        &self,
        trace: Option<Trace>,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        failure: Failure,
    ) -> Failure {
        if self.audit.is_on() && audit::is_refusal(&failure) {
            let action = path.rsplit('/').next().unwrap_or_default();
            let tenant = tenant.map(TenantId::as_str);
            let actor = Actor { trace, ..self.actor(caller) };
            let event = AuditEvent::new(&actor, action, audit::outcome_of(&failure));
            self.audit.note_refusal(&AuditEvent { tenant, ..event });
        }
        failure
    }

    /// Runs a call's handler, and writes an audit line if the method is audited.
    pub fn audited(
        &self,
        caller: &Caller,
        request: http::Request<Body>,
        answer: impl FnOnce(http::Request<Body>) -> ResponseFuture + Send + 'static,
    ) -> ResponseFuture {
        if self.audit.is_on() && audit::is_audited(request.uri().path()) {
            self.audit.call(self.actor(caller), request, answer)
        } else {
            answer(request)
        }
    }

    /// Checks against this node's current state that a caller may call a method in `tenant`.
    /// Without a `tenant`, a per-tenant method needs a grant in any tenant.
    pub fn check(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
    ) -> Result<(), Failure> {
        let needs = match permissions::of(path) {
            _ if !self.is_on || caller.is_checked() => return Ok(()),
            Some(Permission::Nobody) => return Ok(()),
            Some(needs) => needs,
            None => return Err(denied(&format!("{path} is not available to any client"))),
        };
        let Some(known) = self.who(caller)? else { return Ok(()) };
        check_grants(&known, needs, path, tenant)
    }

    /// Checks an API key and its permission although access control is off, for the paths that
    /// authenticate their callers in any case. Returns the name of its identity.
    pub async fn require_key(
        &self,
        path: &str,
        caller: &Caller,
        key: &str,
        tenant: &TenantId,
    ) -> Result<Arc<str>, Failure> {
        let key = Some(KeyHash(Sha256::digest(key).into()));
        let proof = Proof { certificate: None, key, open_key: false };
        let needs = permissions::of(path).unwrap_or(Permission::Everywhere(&[]));
        let judge = || {
            let known = self.directory.find(&proof, None)?;
            check_grants(&known, needs, path, Some(tenant)).map(|()| known.name)
        };
        let caught_up = match self.directory.node() {
            Some(node) => catch_up(node, Instant::now() + CATCH_UP).await.map(drop),
            None => Ok(()),
        };
        let judged = judge().map_err(|failure| self.refused(path, caller, Some(tenant), failure));
        if judged.as_ref().is_err_and(|failure| failure.code == Code::Unauthenticated) {
            self.slow_down(caller).await;
        }
        caught_up.and(judged)
    }

    /// Like [`Access::check`], but conclusive: waits for this node to catch up if necessary.
    pub async fn allow(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        until: Instant,
    ) -> Result<(), Failure> {
        // The message may have arrived long after the call began.
        caller.forget();
        // Otherwise a caller could abort the check with a short deadline, and guess keys unlogged.
        let until = until.max(Instant::now() + CATCH_UP);
        let judged = match self.check(path, caller, tenant) {
            Ok(()) if self.knows(caller) => return Ok(()),
            Err(failure) if caller.is_anonymous() => Err(failure),
            known => match self.identify(caller, until).await {
                Ok(()) => self.check(path, caller, tenant),
                Err(failure) => {
                    let Err(unknown) = known else { return Ok(()) };
                    if unknown.code == Code::Unauthenticated {
                        self.slow_down(caller).await;
                    }
                    Err(failure)
                }
            },
        };
        let Err(failure) = judged else { return Ok(()) };
        let failure = self.refused(path, caller, tenant, failure);
        if failure.code == Code::Unauthenticated && !caller.is_anonymous() {
            self.slow_down(caller).await;
        }
        Err(failure)
    }

    /// Delays the response to a caller that presented a wrong secret or key.
    pub async fn slow_down(&self, caller: &Caller) {
        self.throttle.wrong(caller.remote.from).await;
    }

    fn node(&self) -> Option<&Node> {
        self.directory().and_then(Directory::node)
    }

    /// Whether this node can identify a caller without the leader.
    pub fn knows(&self, caller: &Caller) -> bool {
        !self.node().is_some_and(Node::lags) || caller.is_checked() || caller.is_anonymous()
    }

    /// Waits until this node can identify a caller from all acknowledged changes. A node that has
    /// not started only knows the operators in its settings.
    pub(crate) async fn identify(&self, caller: &Caller, until: Instant) -> Result<(), Failure> {
        let Some(directory) = self.directory() else { return Ok(()) };
        let Some(node) = directory.node() else { return Ok(()) };
        let mut from_leader = None;
        if node.lags() {
            let proof = caller.proof();
            let proof = Proof { certificate: directory.valid(&proof), ..proof };
            from_leader = leader::ask(node, &proof).await;
        }
        let identified = match from_leader {
            Some(from_leader) => {
                caller.identity.lock().from_leader = Some(from_leader);
                Ok(())
            }
            // The node won't catch up soon, so use its current state.
            None if node.lags() => catch_up(node, Instant::now()).await.map(drop),
            None => catch_up(node, until).await.map(drop),
        };
        caller.forget();
        identified
    }

    /// Looks up credentials that were presented to another node, after a read barrier. Returns
    /// `None` if access control is off.
    pub(crate) async fn find(
        &self,
        proof: &Proof<'_>,
        until: Instant,
    ) -> Result<Option<CallerIdentity>, Failure> {
        let Some(directory) = self.directory() else { return Ok(None) };
        if let Some(node) = directory.node() {
            catch_up(node, until).await?;
        }
        directory.find(proof, None).map(Some)
    }

    /// Returns the caller's identity, or `None` if access control is off. On success, ends the
    /// probation of the caller's connection.
    pub fn who(&self, caller: &Caller) -> Result<Option<CallerIdentity>, Failure> {
        let Some(directory) = self.directory() else { return Ok(None) };
        let (from_leader, forgotten) = {
            let identity = caller.identity.lock();
            if let Some(known) = &identity.known {
                return known.clone().map(Some);
            }
            (identity.from_leader.clone(), identity.forgotten)
        };
        let from_leader = from_leader.filter(|_| directory.node().is_some_and(Node::lags));
        let known = directory.find(&caller.proof(), from_leader.as_ref());
        let mut identity = caller.identity.lock();
        if identity.forgotten == forgotten {
            identity.known = Some(known.clone());
        }
        drop(identity);
        if known.is_ok() {
            caller.remote.identify();
        }
        known.map(Some)
    }

    /// Ends the probation of a caller's connection, if this node knows the caller.
    pub fn recognize(&self, caller: &Caller) {
        if !caller.is_anonymous() {
            // An unknown caller is refused when it needs a permission.
            let _ = self.who(caller);
        }
    }

    /// Returns the caller's key for rate limits: its identity, or its address if access control is
    /// off.
    pub(crate) fn limit_name(&self, caller: &Caller) -> Option<Arc<str>> {
        let name = self.name(caller).unwrap_or_else(|| Arc::clone(&caller.remote.address));
        Some(name).filter(|name| !name.is_empty())
    }
}

impl Caller {
    /// Clears the cached identity, which may have changed before the message arrived, or while this
    /// node caught up.
    pub fn forget(&self) {
        let mut identity = self.identity.lock();
        identity.known = None;
        identity.forgotten += 1;
    }

    /// Whether the caller has no credentials, so that no change in the cluster can authorize it.
    pub fn is_anonymous(&self) -> bool {
        let Proof { certificate, key, .. } = self.proof();
        !self.is_checked() && certificate.is_none() && key.is_none()
    }

    /// Returns the names in the caller's certificate, unless the certificate has expired.
    pub fn names(&self, now: UnixMs) -> Option<&Names> {
        let certificate = self.remote.shown.certificate();
        certificate.filter(|it| it.ends_at > now.0 / 1_000).map(|it| &it.names)
    }

    fn proof(&self) -> Proof<'_> {
        let certificate = self.remote.shown.certificate();
        match self.key {
            PresentedKey::Key(hash) => Proof { certificate, key: Some(hash), open_key: false },
            key => Proof { certificate, key: None, open_key: key == PresentedKey::Open },
        }
    }
}

/// Fails unless the identity has the permission that a method needs.
fn check_grants(
    known: &CallerIdentity,
    needs: Permission,
    path: &str,
    tenant: Option<&TenantId>,
) -> Result<(), Failure> {
    if needs.met_by(&known.grants, tenant) {
        return Ok(());
    }
    let method = path.rsplit('/').next().unwrap_or_default();
    let place = tenant.map_or_else(String::new, |tenant| format!(" in the tenant {tenant}"));
    Err(denied(&format!(
        "{} may not call {method}{place}: that needs {}; an operator grants it with `jeton access \
         grant`",
        known.name,
        needs.in_words()
    )))
}

fn denied(words: &str) -> Failure {
    unexecuted(Code::PermissionDenied, reason::PERMISSION_DENIED, words.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_its_header_and_nothing_else_is_one() {
        assert_eq!(bearer(b"Bearer jkey_abc"), Some(&b"jkey_abc"[..]));
        assert_eq!(bearer(b"bearer  jkey_abc \r"), Some(&b"jkey_abc"[..]));
        for none in ["", "Bearer", "Bearer ", "Bearer jrt_abc", "Basic jkey_abc", "jkey_abc"] {
            assert_eq!(bearer(none.as_bytes()), None, "{none}");
        }
        assert_eq!(bearer(format!("Bearer jkey_{}", "a".repeat(300)).as_bytes()), None);
    }
}
