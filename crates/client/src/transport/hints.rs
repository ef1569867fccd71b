//! Caches the leader's address, and decides which leader hints the client may follow.
//!
//! A failure names the leader (`ErrorInfo.metadata["leader"]`), but an attacker between client and
//! node could forge a failure. So a hint alone opens no connection. Its address must be configured,
//! or must be a member's address in the status of a node that the client already uses.
//! [`Reach::Configured`] forbids the latter, too.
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
pub(crate) const UNREACHABLE_FOR: Duration = Duration::from_secs(5);
/// The minimum interval between status requests that verify an unknown address.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether to follow a hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HintDecision {
    /// Follow the hint.
    Follow,
    /// Follow the hint only if the sending node's status lists the address as a member.
    Ask,
    /// Ignore the hint.
    Pass,
}

/// The last known leader, and the addresses that the client may follow, as URIs.
pub(crate) struct Hints {
    /// How many of the endpoints are configured.
    configured: usize,
    reach: Reach,
    lifetime: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The configured addresses, and then those of the other members in the newest status.
    endpoints: Vec<Arc<str>>,
    /// When the client last asked for a status because of a hint.
    asked: Option<Instant>,
    leader: Option<KnownLeader>,
    /// The addresses that were recently unreachable.
    unreachable: HashMap<Arc<str>, Unreachable>,
}

struct KnownLeader {
    uri: Arc<str>,
    until: Instant,
}

struct Unreachable {
    /// When the address may be tried again.
    until: Instant,
    why: String,
}

impl Hints {
    /// Starts without any hint.
    pub fn new(config: &Config) -> Self {
        let endpoints = config.endpoints.iter().map(|uri| uri.as_str().into()).collect();
        Self {
            configured: config.endpoints.len(),
            reach: config.reach,
            lifetime: config.hint_lifetime,
            state: Mutex::new(State { endpoints, ..State::default() }),
        }
    }

    /// Decides whether to follow a hint to `uri`. [`HintDecision::Verify`] is rate limited, so that
    /// hints to unknown addresses don't cause a status request for every failure.
    pub fn check_hint(&self, uri: &str, now: Instant) -> HintDecision {
        let mut state = self.state.lock();
        if state.unreachable.get(uri).is_some_and(|failed| now < failed.until) {
            return HintDecision::Pass;
        }
        if state.endpoints.iter().any(|known| **known == *uri) {
            return HintDecision::Follow;
        }
        let asked_lately =
            state.asked.is_some_and(|at| now.saturating_duration_since(at) < ASK_INTERVAL);
        if self.reach == Reach::Configured || asked_lately {
            return HintDecision::Pass;
        }
        state.asked = Some(now);
        HintDecision::Ask
    }

    /// Returns all addresses that the client may connect to.
    pub fn endpoints(&self) -> Vec<Arc<str>> {
        self.state.lock().endpoints.clone()
    }

    /// Replaces the members' addresses with those of a new status. Forgets the leader if it is not
    /// among them.
    pub fn name_members(&self, uris: impl Iterator<Item = String>) {
        let mut state = self.state.lock();
        let State { endpoints, leader, .. } = &mut *state;
        endpoints.truncate(self.configured);
        for uri in uris.take(ENDPOINTS_MAX).map(Arc::<str>::from) {
            if self.reach == Reach::Members && !endpoints.contains(&uri) {
                endpoints.push(uri);
            }
        }
        leader.take_if(|known| !endpoints.contains(&known.uri));
    }

    /// Caches the leader's address.
    pub fn learn(&self, uri: &Arc<str>, now: Instant) {
        let until = now + self.lifetime;
        self.state.lock().leader = Some(KnownLeader { uri: Arc::clone(uri), until });
    }

    /// Returns the leader's address, unless the hint is too old.
    pub fn leader(&self, now: Instant) -> Option<Arc<str>> {
        let state = self.state.lock();
        state.leader.as_ref().filter(|known| now < known.until).map(|known| Arc::clone(&known.uri))
    }

    /// Clears the cached leader if its address is `uri`.
    pub fn forget(&self, uri: &str) {
        self.state.lock().leader.take_if(|known| *known.uri == *uri);
    }

    /// Records that the reported leader at `uri` is unreachable.
    pub fn unreachable(&self, uri: &Arc<str>, why: String, now: Instant) {
        self.forget(uri);
        let mut state = self.state.lock();
        state.unreachable.retain(|_, failed| now < failed.until);
        let failed = Unreachable { until: now + UNREACHABLE_FOR, why };
        state.unreachable.insert(Arc::clone(uri), failed);
    }

    /// Returns the latest error from connecting to the leader, if it is recent.
    pub fn why_unreachable(&self, now: Instant) -> Option<String> {
        let state = self.state.lock();
        let failed = state.unreachable.iter().filter(|(_, failed)| now < failed.until);
        let (uri, latest) = failed.max_by_key(|(_, failed)| failed.until)?;
        Some(format!("{uri}, the reported leader, can't be reached: {}", latest.why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "http://10.0.0.1:7401";
    const OTHER: &str = "http://10.0.0.2:7401";
    const SECOND: Duration = Duration::from_secs(1);

    fn hints(reach: Reach) -> Hints {
        let config = Config::new(["10.0.0.1:7401"]).reach(reach).hint_lifetime(SECOND * 3);
        Hints::new(&config.checked().unwrap())
    }

    #[test]
    fn only_configured_addresses_and_members_are_gone_to() {
        let hints = hints(Reach::Members);
        let now = Instant::now();
        assert_eq!(hints.check_hint(OWN, now), HintDecision::Follow);
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Ask);
        assert_eq!(
            hints.check_hint(OTHER, now),
            HintDecision::Pass,
            "it was asked for a moment ago"
        );
        assert_eq!(hints.check_hint(OTHER, now + ASK_INTERVAL), HintDecision::Ask);
        hints.name_members([OTHER.to_owned()].into_iter());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Follow);
        hints.name_members(std::iter::empty());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Pass, "it is no longer a member");
    }

    #[test]
    fn who_may_reach_configured_addresses_only_asks_nobody_else() {
        let hints = hints(Reach::Configured);
        let now = Instant::now();
        hints.name_members([OTHER.to_owned()].into_iter());
        assert_eq!(hints.check_hint(OTHER, now), HintDecision::Pass);
        assert_eq!(hints.check_hint(OWN, now), HintDecision::Follow);
    }

    #[test]
    fn a_leader_is_forgotten_after_the_lifetime_and_when_it_is_left() {
        let hints = hints(Reach::Members);
        let now = Instant::now();
        let own: Arc<str> = OWN.into();
        let other: Arc<str> = OTHER.into();
        hints.learn(&own, now);
        assert_eq!(hints.leader(now + SECOND * 2), Some(Arc::clone(&own)));
        assert_eq!(hints.leader(now + SECOND * 3), None);
        hints.learn(&own, now);
        hints.forget(&other);
        assert_eq!(hints.leader(now), Some(Arc::clone(&own)));
        hints.forget(&own);
        assert_eq!(hints.leader(now), None);
    }

    #[test]
    fn who_is_no_member_any_more_is_neither_known_nor_leads() {
        let hints = hints(Reach::Members);
        let now = Instant::now();
        hints.name_members([OTHER.to_owned()].into_iter());
        hints.learn(&OTHER.into(), now);
        assert_eq!(hints.endpoints(), [OWN, OTHER].map(Arc::<str>::from));
        assert!(hints.leader(now).is_some());
        hints.name_members(std::iter::empty());
        assert!(hints.endpoints() == [Arc::<str>::from(OWN)] && hints.leader(now).is_none());
        hints.learn(&OWN.into(), now);
        hints.name_members(std::iter::empty());
        assert!(hints.leader(now).is_some(), "it was configured");
    }

    #[test]
    fn where_nobody_answered_is_passed_over_for_a_while() {
        let hints = hints(Reach::Members);
        let now = Instant::now();
        let own: Arc<str> = OWN.into();
        hints.learn(&own, now);
        hints.unreachable(&own, "refused".to_owned(), now);
        assert_eq!(hints.leader(now), None);
        assert_eq!(hints.check_hint(OWN, now), HintDecision::Pass);
        assert!(hints.why_unreachable(now).is_some_and(|why| why.ends_with(": refused")));
        assert_eq!(hints.check_hint(OWN, now + UNREACHABLE_FOR), HintDecision::Follow);
        assert_eq!(hints.why_unreachable(now + UNREACHABLE_FOR), None);
    }
}
