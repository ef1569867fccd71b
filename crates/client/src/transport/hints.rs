//! Caches the leader's address, and decides which leader hints the client may follow.
//!
//! A *leader hint* is the leader's address in an error response (`ErrorInfo.metadata["leader"]`).
//! An attacker between client and node could forge such a response, so the client verifies the
//! address before it connects. The address must be configured, or be listed as a member in the
//! status of a node that the client already uses. [`Reach::Configured`] allows only configured
//! addresses.
//!
//! The client drops a hint when it expires, when the client fails over from that node, or when the
//! node is unreachable. Behind NAT, the members' own addresses may be unreachable. The client then
//! skips such an address for [`UNREACHABLE_BACKOFF`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::{Config, ENDPOINTS_MAX, Reach};

/// How long the client skips an unreachable address.
pub(crate) const UNREACHABLE_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum interval between status requests that verify an unknown address.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// The decision whether to connect to the leader address that an error response contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HintDecision {
    /// Follow the hint.
    Follow,
    /// Follow the hint only if the sending node's status lists the address as a member.
    Verify,
    /// Ignore the hint.
    Ignore,
}

/// The cached address of the leader, and the endpoints to which the client may connect. All
/// addresses are URIs.
pub(crate) struct LeaderHints {
    /// The number of configured addresses at the start of [`State::endpoints`].
    configured_count: usize,
    /// Whether the client may connect to any member, or only to the configured addresses.
    reach: Reach,
    hint_lifetime: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The configured addresses, followed by the other members' addresses from the latest cluster
    /// status.
    endpoints: Vec<Arc<str>>,
    /// The last time that the client requested the cluster status to verify a leader hint.
    last_status_request_at: Option<Instant>,
    leader: Option<KnownLeader>,
    /// The addresses that were recently unreachable.
    unreachable_endpoints: HashMap<Arc<str>, ConnectFailure>,
}

struct KnownLeader {
    uri: Arc<str>,
    expires_at: Instant,
}

struct ConnectFailure {
    /// When the address may be tried again.
    expires_at: Instant,
    reason: String,
}

impl LeaderHints {
    /// Creates a cache with the configured endpoints and no known leader.
    pub fn new(config: &Config) -> Self {
        let endpoints = config.endpoints.iter().map(|uri| uri.as_str().into()).collect();
        Self {
            configured_count: config.endpoints.len(),
            reach: config.reach,
            hint_lifetime: config.hint_lifetime,
            state: Mutex::new(State { endpoints, ..State::default() }),
        }
    }

    /// Decides whether to follow a hint to `uri`. [`HintDecision::Verify`] is rate limited, so that
    /// hints to unknown addresses don't cause a status request for every failure.
    pub fn check_hint(&self, uri: &str, now: Instant) -> HintDecision {
        let mut state = self.state.lock();
        if state.unreachable_endpoints.get(uri).is_some_and(|failure| now < failure.expires_at) {
            return HintDecision::Ignore;
        }
        if state.endpoints.iter().any(|known| **known == *uri) {
            return HintDecision::Follow;
        }

        let verified_recently = state
            .last_status_request_at
            .is_some_and(|at| now.saturating_duration_since(at) < VERIFY_INTERVAL);
        if self.reach == Reach::Configured || verified_recently {
            return HintDecision::Ignore;
        }

        state.last_status_request_at = Some(now);
        HintDecision::Verify
    }

    /// Returns all addresses that the client may connect to.
    pub fn endpoints(&self) -> Vec<Arc<str>> {
        self.state.lock().endpoints.clone()
    }

    /// Replaces the discovered endpoints with the members' addresses from a new cluster status.
    /// Clears the cached leader if its address is no longer an endpoint.
    pub fn set_members(&self, uris: impl Iterator<Item = String>) {
        let mut state = self.state.lock();
        let State { endpoints, leader, .. } = &mut *state;
        endpoints.truncate(self.configured_count);
        for uri in uris.take(ENDPOINTS_MAX).map(Arc::<str>::from) {
            if self.reach == Reach::Members && !endpoints.contains(&uri) {
                endpoints.push(uri);
            }
        }

        leader.take_if(|known| !endpoints.contains(&known.uri));
    }

    /// Caches the leader's address.
    pub fn set_leader(&self, uri: &Arc<str>, now: Instant) {
        let expires_at = now + self.hint_lifetime;
        self.state.lock().leader = Some(KnownLeader { uri: Arc::clone(uri), expires_at });
    }

    /// Returns the leader's address, unless the hint is too old.
    pub fn leader(&self, now: Instant) -> Option<Arc<str>> {
        let state = self.state.lock();
        state
            .leader
            .as_ref()
            .filter(|known| now < known.expires_at)
            .map(|known| Arc::clone(&known.uri))
    }

    /// Clears the cached leader if its address is `uri`.
    pub fn clear_leader(&self, uri: &str) {
        self.state.lock().leader.take_if(|known| *known.uri == *uri);
    }

    /// Records that the reported leader at `uri` is unreachable.
    pub fn mark_unreachable(&self, uri: &Arc<str>, reason: String, now: Instant) {
        self.clear_leader(uri);
        let mut state = self.state.lock();
        state.unreachable_endpoints.retain(|_, failure| now < failure.expires_at);
        let failure = ConnectFailure { expires_at: now + UNREACHABLE_BACKOFF, reason };
        state.unreachable_endpoints.insert(Arc::clone(uri), failure);
    }

    /// Returns the latest error from connecting to the leader, if it is recent.
    pub fn unreachable_reason(&self, now: Instant) -> Option<String> {
        let state = self.state.lock();
        let failures =
            state.unreachable_endpoints.iter().filter(|(_, failure)| now < failure.expires_at);
        let (uri, latest) = failures.max_by_key(|(_, failure)| failure.expires_at)?;
        Some(format!("{uri}, the reported leader, can't be reached: {}", latest.reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGURED: &str = "http://10.0.0.1:7401";
    const OTHER: &str = "http://10.0.0.2:7401";
    const SECOND: Duration = Duration::from_secs(1);

    fn new_leader_hints(reach: Reach) -> LeaderHints {
        let config = Config::new(["10.0.0.1:7401"]).reach(reach).hint_lifetime(SECOND * 3);
        LeaderHints::new(&config.validate().unwrap())
    }

    #[test]
    fn redirect_is_followed_only_to_a_configured_address_or_a_cluster_member() {
        let hints = new_leader_hints(Reach::Members);
        let now = Instant::now();

        assert_eq!(hints.check_hint(CONFIGURED, now), HintDecision::Follow);
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Verify);
        assert_eq!(
            hints.check_hint(OTHER, now),
            HintDecision::Ignore,
            "verification is rate limited"
        );
        assert_eq!(hints.check_hint(OTHER, now + VERIFY_INTERVAL), HintDecision::Verify);

        hints.set_members([OTHER.to_owned()].into_iter());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Follow);

        hints.set_members(std::iter::empty());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Ignore, "the member was removed");
    }

    #[test]
    fn client_limited_to_configured_addresses_ignores_redirects_to_other_members() {
        let hints = new_leader_hints(Reach::Configured);
        let now = Instant::now();
        hints.set_members([OTHER.to_owned()].into_iter());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Ignore);
        assert_eq!(hints.check_hint(CONFIGURED, now), HintDecision::Follow);
    }

    #[test]
    fn cached_leader_expires_and_can_be_cleared() {
        let hints = new_leader_hints(Reach::Members);
        let now = Instant::now();
        let configured_uri: Arc<str> = CONFIGURED.into();
        let other_uri: Arc<str> = OTHER.into();

        hints.set_leader(&configured_uri, now);
        assert_eq!(hints.leader(now + SECOND * 2), Some(Arc::clone(&configured_uri)));
        assert_eq!(hints.leader(now + SECOND * 3), None);

        hints.set_leader(&configured_uri, now);
        hints.clear_leader(&other_uri);
        assert_eq!(hints.leader(now), Some(Arc::clone(&configured_uri)));
        hints.clear_leader(&configured_uri);
        assert_eq!(hints.leader(now), None);
    }

    #[test]
    fn client_forgets_removed_member_both_as_endpoint_and_as_cached_leader() {
        let hints = new_leader_hints(Reach::Members);
        let now = Instant::now();
        hints.set_members([OTHER.to_owned()].into_iter());
        hints.set_leader(&OTHER.into(), now);
        assert_eq!(hints.endpoints(), [CONFIGURED, OTHER].map(Arc::<str>::from));
        assert!(hints.leader(now).is_some());

        hints.set_members(std::iter::empty());
        assert!(hints.endpoints() == [Arc::<str>::from(CONFIGURED)] && hints.leader(now).is_none());

        hints.set_leader(&CONFIGURED.into(), now);
        hints.set_members(std::iter::empty());
        assert!(hints.leader(now).is_some(), "a leader at a configured address stays cached");
    }

    #[test]
    fn unreachable_address_is_skipped_during_the_backoff() {
        let hints = new_leader_hints(Reach::Members);
        let now = Instant::now();
        let configured_uri: Arc<str> = CONFIGURED.into();
        hints.set_leader(&configured_uri, now);

        hints.mark_unreachable(&configured_uri, "refused".to_owned(), now);
        assert_eq!(hints.leader(now), None);
        assert_eq!(hints.check_hint(CONFIGURED, now), HintDecision::Ignore);
        assert!(hints.unreachable_reason(now).is_some_and(|reason| reason.ends_with(": refused")));

        assert_eq!(hints.check_hint(CONFIGURED, now + UNREACHABLE_BACKOFF), HintDecision::Follow);
        assert_eq!(hints.unreachable_reason(now + UNREACHABLE_BACKOFF), None);
    }
}
