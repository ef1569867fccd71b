//! Checks whether callers may make their requests.
//!
//! A `Caller` holds the certificate of the connection and the API key of the request.
//! `directory.rs` finds the identity for these credentials in the replicated state.
//! `permissions.rs` decides whether that identity may call the method in the tenant.
//!
//! Each call is checked when it arrives, before its message is decoded. If the permission depends
//! on the tenant, it is checked again once the tenant is known: for each operation of a pipeline
//! separately.
//!
//! The caller's identity is looked up when a call begins, and again whenever a message arrives. A
//! change to an identity therefore takes effect as soon as this node has applied it, even on open
//! streams and for calls whose message arrives late.
//!
//! This node may not have applied a new identity yet, so it refuses a certificate or API key only
//! after a read barrier. A node that can't keep up with the log requests each caller's identity
//! from the leader. Methods that are missing from the permission table are refused.
//!
//! The OAuth endpoints authenticate OAuth clients themselves, and store the authenticated client in
//! the [`Caller`]. A call without credentials is anonymous. The protocol handlers go through
//! `admission`, which calls this module.

mod directory;
pub mod leader;
pub(crate) mod login_throttle;
mod oauth_client;
mod permissions;
pub mod stream_owners;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jeton_core::identity::KeyHash;
use jeton_core::ids::{TenantId, UnixMs};
use jeton_raft::{Clock, Node};
use jeton_tls::SubjectAltNames;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{self, Extensions, HeaderMap, header};

pub(crate) use directory::{CallerIdentity, Credentials};
use directory::{IdentityDirectory, LeaderResponse};
pub use oauth_client::{AuthenticatedClient, ClientRight};
use permissions::Permission;
pub use permissions::REVOKE_WITHOUT_SUBJECT;

use crate::access::login_throttle::LoginThrottle;
use crate::audit::{self, Actor, AuditEvent, AuditLog};
use crate::calls::ResponseFuture;
use crate::calls::failures::not_executed_failure;
use crate::calls::local_state::catch_up;
use crate::connections::limit::RemoteEndpoint;
use crate::traces::context::Trace;

/// Timeout for the read barrier that brings identities and their permissions up to date.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// Whether the caller's request is a revocation. If so, every operation of the request is
    /// admitted under the higher rate limits that apply to revocations.
    pub(crate) is_revocation: bool,
    /// Whether the caller's request has counted towards the limits, so that its operations don't.
    pub(crate) is_counted: bool,
    pub remote: Arc<RemoteEndpoint>,
    pub(crate) trace: Option<Trace>,
    key: PresentedKey,
    identity: Mutex<CachedIdentity>,
}

/// The cached result of looking up a caller's identity. A mutex protects it, because an `ArcSwap`
/// would visit the state of every thread on each update and on drop.
#[derive(Default)]
struct CachedIdentity {
    /// The caller's identity as the leader last reported it. It is used only while this node lags
    /// behind the log.
    from_leader: Option<LeaderResponse>,
    /// The result of the last lookup, or `None` if the identity must be looked up again.
    lookup_result: Option<Result<CallerIdentity, Failure>>,
    /// How often the cache was invalidated. If this count changes during a lookup, the lookup's
    /// result may be stale and is not cached.
    invalidations: u64,
}

/// The API key that the caller presented, if any.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum PresentedKey {
    #[default]
    None,
    /// The hash of a key that arrived over TLS or over the loopback interface.
    Key(KeyHash),
    /// A key that was sent over a network without TLS. It is not accepted, because an eavesdropper
    /// may have read it.
    Unencrypted,
}

impl Caller {
    /// Creates the caller for a relayed call, which the relaying node has already authorized.
    pub fn relay() -> Self {
        Self { is_relay: true, ..Self::default() }
    }

    /// Returns a copy of this caller for use by an OAuth endpoint. `client` is the OAuth client
    /// that the endpoint has authenticated, if any.
    pub fn for_oauth_endpoint(
        &self,
        client: Option<AuthenticatedClient>,
        is_revocation: bool,
    ) -> Arc<Self> {
        let remote = Arc::clone(&self.remote);
        let trace = self.trace;
        let key = self.key;
        Arc::new(Self { client, is_revocation, remote, trace, key, ..Self::default() })
    }

    /// Returns this OAuth client as the caller of the reads of an admitted request. The request has
    /// counted towards the limits as a whole, so its reads don't count again.
    pub fn already_counted(&self) -> Arc<Self> {
        let client = self.client.clone();
        let remote = Arc::clone(&self.remote);
        Arc::new(Self { client, is_counted: true, remote, trace: self.trace, ..Self::default() })
    }

    /// Returns the OAuth client that an endpoint has authenticated.
    pub fn oauth_client(&self) -> Option<&AuthenticatedClient> {
        self.client.as_ref()
    }

    /// Returns whether a relaying node or an OAuth endpoint has already checked the caller. Such a
    /// caller doesn't need an identity.
    fn is_preauthorized(&self) -> bool {
        self.is_relay || self.client.is_some()
    }

    /// Creates a caller from a request's headers and its connection.
    pub fn from_headers(headers: &HeaderMap, remote: &Arc<RemoteEndpoint>) -> Self {
        let mut key = PresentedKey::None;
        // Skip values that are not API keys: OAuth clients send their credentials in this header,
        // too.
        for value in headers.get_all(header::AUTHORIZATION) {
            let Some(text) = parse_bearer(value.as_bytes()) else { continue };
            key = PresentedKey::new(remote, text);
        }

        Self {
            remote: Arc::clone(remote),
            trace: Trace::from_headers(headers),
            key,
            ..Self::default()
        }
    }

    /// Creates a caller from an API key sent over a non-HTTP protocol. A malformed key is ignored.
    pub fn with_key(text: &[u8], remote: &Arc<RemoteEndpoint>) -> Self {
        let key =
            parse_key(text).map_or(PresentedKey::None, |text| PresentedKey::new(remote, text));
        Self { remote: Arc::clone(remote), key, ..Self::default() }
    }
}

impl PresentedKey {
    /// Hashes the key, unless it crossed a network without TLS.
    fn new(remote: &RemoteEndpoint, text: &[u8]) -> Self {
        if remote.handshake.is_encrypted() || remote.is_loopback {
            Self::Key(KeyHash(Sha256::digest(text).into()))
        } else {
            Self::Unencrypted
        }
    }
}

/// Returns the caller of a request, or an anonymous caller if none is attached.
pub fn caller(extensions: &Extensions) -> Arc<Caller> {
    extensions.get::<Arc<Caller>>().cloned().unwrap_or_default()
}

/// Whether there is a method with this path.
pub fn is_method(path: &str) -> bool {
    permissions::for_method(path).is_some()
}

/// Extracts the API key from an `Authorization: Bearer` header.
fn parse_bearer(value: &[u8]) -> Option<&[u8]> {
    const SCHEME: &[u8] = b"bearer ";
    let (scheme, text) = value.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    parse_key(text)
}

/// Trims whitespace, and returns the text if it has the form of an API key.
fn parse_key(text: &[u8]) -> Option<&[u8]> {
    let key = text.trim_ascii();
    let is_key = key.starts_with(KEY_PREFIX.as_bytes()) && key.len() <= KEY_BYTES_MAX;
    is_key.then_some(key)
}

/// Identifies callers, and checks their permissions.
pub struct AccessControl {
    directory: IdentityDirectory,
    is_enabled: bool,
    /// The audit log, which records calls and refusals.
    pub audit: Arc<AuditLog>,
    throttle: LoginThrottle,
    /// The hash of the key that may read this node's status, and nothing else. It has no identity,
    /// so it works before the node has started, and without a majority.
    status_key: OnceLock<KeyHash>,
}

impl AccessControl {
    /// Creates the node's access control. A caller whose certificate has one of the names in
    /// `operators` is an operator, even before the cluster's state contains any identity. If
    /// `operators` is `None`, access control is off and every caller may do everything.
    pub fn new(
        operators: Option<Vec<String>>,
        clock: Arc<dyn Clock>,
        audit: Arc<AuditLog>,
    ) -> Arc<Self> {
        let is_enabled = operators.is_some();
        let directory = IdentityDirectory::new(operators.unwrap_or_default(), clock);
        let throttle = LoginThrottle::default();
        Arc::new(Self { directory, is_enabled, audit, throttle, status_key: OnceLock::new() })
    }

    /// Lets callers with this API key read the status. Only the first call has an effect.
    pub fn set_status_key(&self, key: &str) {
        let _ = self.status_key.set(KeyHash(Sha256::digest(key).into()));
    }

    fn has_status_key(&self, caller: &Caller) -> bool {
        self.status_key.get().is_some_and(|hash| caller.key == PresentedKey::Key(*hash))
    }

    /// Attaches the node once it has started. From then on, identities are looked up in its state.
    pub fn attach_node(&self, node: Node) {
        self.directory.attach_node(node);
    }

    /// Replaces the list of certificate names that are granted the operator role by the settings.
    pub fn set_operators(&self, operators: &[String]) {
        self.directory.set_operators(operators);
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the directory of identities, if access control is enabled.
    fn directory(&self) -> Option<&IdentityDirectory> {
        self.is_enabled.then_some(&self.directory)
    }

    /// Describes the caller for the audit log.
    pub(crate) fn actor(&self, caller: &Caller) -> Actor {
        Actor { name: self.name(caller), from: caller.remote.from, trace: caller.trace }
    }

    /// Returns the name of the caller's OAuth client or identity, if the caller is authenticated.
    fn name(&self, caller: &Caller) -> Option<Arc<str>> {
        if let Some(client) = &caller.client {
            return Some(Arc::clone(&client.name));
        }
        if caller.is_relay {
            return None;
        }
        match self.resolve_identity(caller) {
            Ok(Some(identity)) => Some(identity.name),
            Ok(None) | Err(_) => None,
        }
    }

    /// Writes `failure` to the audit log if it is an authentication or permission failure. Returns
    /// `failure` unchanged.
    pub fn audit_refusal(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        failure: Failure,
    ) -> Failure {
        self.audit_refusal_in_trace(caller.trace, path, caller, tenant, failure)
    }

    /// Logs an authentication or permission failure under the given trace, and returns it.
    pub(crate) fn audit_refusal_in_trace(
        &self,
        trace: Option<Trace>,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        failure: Failure,
    ) -> Failure {
        if self.audit.is_enabled() && audit::is_refusal(&failure) {
            let action = path.rsplit('/').next().unwrap_or_default();
            let tenant = tenant.map(TenantId::as_str);
            let actor = Actor { trace, ..self.actor(caller) };
            let event = AuditEvent::new(&actor, action, audit::failure_outcome(&failure));
            self.audit.record_refusal(&AuditEvent { tenant, ..event });
        }
        failure
    }

    /// Runs a call's handler, and writes an audit line if the method is audited.
    pub fn run_audited(
        &self,
        caller: &Caller,
        request: http::Request<Body>,
        handler: impl FnOnce(http::Request<Body>) -> ResponseFuture + Send + 'static,
    ) -> ResponseFuture {
        if self.audit.is_enabled() && audit::is_audited(request.uri().path()) {
            self.audit.run_audited(self.actor(caller), request, handler)
        } else {
            handler(request)
        }
    }

    /// Checks against this node's current state that a caller may call a method in `tenant`. If
    /// `tenant` is `None` and the method needs a role in a tenant, the role in any one tenant is
    /// enough.
    pub fn check(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
    ) -> Result<(), Failure> {
        if !self.is_enabled || caller.is_preauthorized() {
            return Ok(());
        }

        let permission = match permissions::for_method(path) {
            Some(Permission::Public) => return Ok(()),
            Some(Permission::ReadStatus) if self.has_status_key(caller) => return Ok(()),
            Some(permission) => permission,
            None => {
                return Err(permission_denied(&format!("{path} is not available to any client")));
            }
        };

        let Some(identity) = self.resolve_identity(caller)? else { return Ok(()) };
        check_grants(&identity, permission, path, tenant)
    }

    /// Returns whether the metrics and the status may show this caller the names of all tenants.
    pub fn may_list_tenants(&self, caller: &Caller) -> bool {
        self.has_status_key(caller)
            || self.check("/jeton.admin.v1.TenantService/ListTenants", caller, None).is_ok()
    }

    /// Checks that an API key is valid and permits calling `path`, and returns the name of the
    /// key's identity. The check runs even if access control is off, because some endpoints always
    /// require authentication.
    pub async fn require_key(
        &self,
        path: &str,
        caller: &Caller,
        key: &str,
        tenant: &TenantId,
    ) -> Result<Arc<str>, Failure> {
        let key = Some(KeyHash(Sha256::digest(key).into()));
        let credentials = Credentials { certificate: None, key, has_unencrypted_key: false };
        // An unknown method gets an empty list of roles, which no identity satisfies.
        let permission = permissions::for_method(path).unwrap_or(Permission::ClusterWide(&[]));
        let authorize = || {
            let identity = self.directory.find_identity(&credentials, None)?;
            check_grants(&identity, permission, path, Some(tenant)).map(|()| identity.name)
        };

        // Don't return a failure of the read barrier yet. An invalid key must first be logged and
        // throttled.
        let catch_up_result = match self.directory.node() {
            Some(node) => catch_up(node, Instant::now() + CATCH_UP_TIMEOUT).await.map(drop),
            None => Ok(()),
        };

        let result =
            authorize().map_err(|failure| self.audit_refusal(path, caller, Some(tenant), failure));
        if result.as_ref().is_err_and(|failure| failure.code == Code::Unauthenticated) {
            self.throttle_failed_login(caller).await;
        }

        catch_up_result?;
        result
    }

    /// Decides whether a caller may call a method. If not, writes the refusal to the audit log.
    /// Unlike [`AccessControl::check`], it waits for this node to catch up before it refuses
    /// credentials, because the caller's identity may just have been created.
    pub async fn authorize(
        &self,
        path: &str,
        caller: &Caller,
        tenant: Option<&TenantId>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        // The message may have arrived long after the call began, so the cached identity may be
        // stale.
        caller.invalidate_identity();

        // Extend a short deadline to `CATCH_UP_TIMEOUT`. Otherwise a caller could make the check
        // time out before its refusal is logged, and so guess API keys unnoticed.
        let deadline = deadline.max(Instant::now() + CATCH_UP_TIMEOUT);

        let result = match self.check(path, caller, tenant) {
            // A local success is final unless this node lags, and so is the refusal of a caller
            // without credentials. In all other cases, refresh the identity and check again.
            Ok(()) if self.can_identify_locally(caller) => return Ok(()),
            Err(failure) if caller.is_anonymous() => Err(failure),
            local_result => match self.refresh_identity(caller, deadline).await {
                Ok(()) => self.check(path, caller, tenant),
                Err(failure) => {
                    // This node could not bring the caller's identity up to date. Accept the caller
                    // anyway if this node's possibly stale state permits the call.
                    let Err(local_failure) = local_result else { return Ok(()) };
                    if local_failure.code == Code::Unauthenticated {
                        self.throttle_failed_login(caller).await;
                    }
                    Err(failure)
                }
            },
        };

        let Err(failure) = result else { return Ok(()) };
        let failure = self.audit_refusal(path, caller, tenant, failure);
        if failure.code == Code::Unauthenticated && !caller.is_anonymous() {
            self.throttle_failed_login(caller).await;
        }
        Err(failure)
    }

    /// Delays the response to a caller that presented an invalid client secret or API key.
    pub async fn throttle_failed_login(&self, caller: &Caller) {
        self.throttle.delay_failure(caller.remote.from).await;
    }

    fn node(&self) -> Option<&Node> {
        self.directory().and_then(IdentityDirectory::node)
    }

    /// Whether this node can identify a caller without the leader.
    pub fn can_identify_locally(&self, caller: &Caller) -> bool {
        !self.node().is_some_and(Node::is_lagging)
            || caller.is_preauthorized()
            || caller.is_anonymous()
            || self.has_status_key(caller)
    }

    /// Brings the caller's identity up to date with all acknowledged writes. It waits for a read
    /// barrier or, if this node lags, requests the identity from the leader.
    ///
    /// Does nothing until the node has started, because the only identities before that are the
    /// operators named in the settings.
    pub(crate) async fn refresh_identity(
        &self,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let Some(directory) = self.directory() else { return Ok(()) };
        let Some(node) = directory.node() else { return Ok(()) };

        let mut from_leader = None;
        if node.is_lagging() {
            let credentials = caller.credentials();
            let credentials = Credentials {
                certificate: directory.valid_certificate(&credentials),
                ..credentials
            };
            from_leader = leader::request_identity(node, &credentials).await;
        }

        let result = match from_leader {
            Some(from_leader) => {
                caller.identity.lock().from_leader = Some(from_leader);
                Ok(())
            }
            // The leader gave no usable response, and this node won't catch up soon. An expired
            // deadline keeps the read barrier from waiting.
            None if node.is_lagging() => catch_up(node, Instant::now()).await.map(drop),
            None => catch_up(node, deadline).await.map(drop),
        };

        caller.invalidate_identity();
        result
    }

    /// Looks up credentials that were presented to another node, after a read barrier. Returns
    /// `None` if access control is off.
    pub(crate) async fn find_identity(
        &self,
        credentials: &Credentials<'_>,
        deadline: Instant,
    ) -> Result<Option<CallerIdentity>, Failure> {
        let Some(directory) = self.directory() else { return Ok(None) };
        if let Some(node) = directory.node() {
            catch_up(node, deadline).await?;
        }
        directory.find_identity(credentials, None).map(Some)
    }

    /// Returns the caller's identity, or `None` if access control is off. If the caller is known,
    /// also marks its connection as identified, which lifts the restrictions on unauthenticated
    /// connections.
    pub fn resolve_identity(&self, caller: &Caller) -> Result<Option<CallerIdentity>, Failure> {
        let Some(directory) = self.directory() else { return Ok(None) };

        let (from_leader, invalidations) = {
            let cache = caller.identity.lock();
            if let Some(resolved) = &cache.lookup_result {
                return resolved.clone().map(Some);
            }
            (cache.from_leader.clone(), cache.invalidations)
        };

        // The leader's response counts only as long as this node lags.
        let leader_response = match &from_leader {
            Some(response) if directory.node().is_some_and(Node::is_lagging) => Some(response),
            _ => None,
        };
        let lookup_result = directory.find_identity(&caller.credentials(), leader_response);

        // Cache the result, unless the cache was invalidated during the lookup.
        let mut cache = caller.identity.lock();
        if cache.invalidations == invalidations {
            cache.lookup_result = Some(lookup_result.clone());
        }
        drop(cache);

        if lookup_result.is_ok() {
            caller.remote.mark_identified();
        }
        lookup_result.map(Some)
    }

    /// Marks the caller's connection as identified if this node knows the caller's credentials.
    /// That lifts the restrictions on unauthenticated connections.
    pub fn recognize(&self, caller: &Caller) {
        if self.has_status_key(caller) {
            caller.remote.mark_identified();
        } else if !caller.is_anonymous() {
            // Ignore a failure here. An unknown caller is refused later, when a call requires a
            // permission.
            let _ = self.resolve_identity(caller);
        }
    }

    /// Returns the name under which the caller is rate-limited: the name of its identity, or its
    /// address if access control is off.
    pub(crate) fn limit_name(&self, caller: &Caller) -> Option<Arc<str>> {
        let name = self.name(caller).unwrap_or_else(|| Arc::clone(&caller.remote.address));
        if name.is_empty() { None } else { Some(name) }
    }
}

impl Caller {
    /// Clears the cached identity, so that its next use looks it up again. Call this after waiting
    /// for a message or a read barrier, because the identity may have changed meanwhile.
    pub fn invalidate_identity(&self) {
        let mut identity = self.identity.lock();
        identity.lookup_result = None;
        identity.invalidations += 1;
    }

    /// Returns whether the caller presented no usable credentials. Such a caller can be refused
    /// without a read barrier, because no new identity could match it.
    pub fn is_anonymous(&self) -> bool {
        let Credentials { certificate, key, .. } = self.credentials();
        !self.is_preauthorized() && certificate.is_none() && key.is_none()
    }

    /// Returns the names in the caller's certificate, unless the certificate has expired.
    pub fn names(&self, now: UnixMs) -> Option<&SubjectAltNames> {
        let certificate = self.remote.handshake.certificate();
        certificate
            .filter(|certificate| certificate.not_after > now.0 / 1_000)
            .map(|certificate| &certificate.names)
    }

    fn credentials(&self) -> Credentials<'_> {
        let certificate = self.remote.handshake.certificate();
        let key = match self.key {
            PresentedKey::Key(hash) => Some(hash),
            PresentedKey::None | PresentedKey::Unencrypted => None,
        };
        let has_unencrypted_key = self.key == PresentedKey::Unencrypted;
        Credentials { certificate, key, has_unencrypted_key }
    }
}

/// Fails unless the identity has the permission that a method needs.
fn check_grants(
    identity: &CallerIdentity,
    permission: Permission,
    path: &str,
    tenant: Option<&TenantId>,
) -> Result<(), Failure> {
    if permission.is_met_by(&identity.grants, tenant) {
        return Ok(());
    }

    let method = path.rsplit('/').next().unwrap_or_default();
    let scope = tenant.map_or_else(String::new, |tenant| format!(" in the tenant {tenant}"));
    Err(permission_denied(&format!(
        "{} may not call {method}{scope}: that needs {}; an operator grants it with `jeton access \
         grant`",
        identity.name,
        permission.describe()
    )))
}

/// Builds the failure for a caller that may not make its request.
pub fn permission_denied(message: &str) -> Failure {
    not_executed_failure(Code::PermissionDenied, reason::PERMISSION_DENIED, message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_header_must_carry_an_api_key_as_bearer_token() {
        assert_eq!(parse_bearer(b"Bearer jkey_abc"), Some(&b"jkey_abc"[..]));
        assert_eq!(parse_bearer(b"bearer  jkey_abc \r"), Some(&b"jkey_abc"[..]));

        for invalid in ["", "Bearer", "Bearer ", "Bearer jrt_abc", "Basic jkey_abc", "jkey_abc"] {
            assert_eq!(parse_bearer(invalid.as_bytes()), None, "{invalid}");
        }
        assert_eq!(parse_bearer(format!("Bearer jkey_{}", "a".repeat(300)).as_bytes()), None);
    }
}
