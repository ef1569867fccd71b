//! Limits for each identity and each tenant on this node: operations per second, operations in
//! flight, and connections.
//!
//! ```text
//!  caller    ─▶ its identity ─▶ its share ─┐
//!  operation ─▶ its tenant   ─▶ its share ─┴─▶ counted until it is answered, or refused
//! ```
//!
//! Each node counts for itself, and only identities and tenants that have limits. From four fifths
//! of a limit on, the node's log and metrics report it. Revocations are accepted up to twice each
//! limit, so that callers that must slow down can still log users out. Refusals are sent after
//! [`REFUSAL_DELAY`], at most a thousand a second for each share. So callers that retry at once
//! cost others little.
//!
//! Even without limits, callers are [scheduled fairly](jeton_raft::ReplySink::caller).

mod share;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use jeton_core::limits::ID_BYTES_MAX;
use jeton_wire::Failure;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::metrics::Tally;
use crate::resources::accounts::{Holding, Resource, make_room};
pub use share::{Limit, Limited};
use share::{ReachedLimit, Share};

/// Shortest time before a refusal is sent.
pub(crate) const REFUSAL_PAUSE: Duration = Duration::from_millis(100);

/// A caller's id for fair scheduling, and its share of the limits.
#[derive(Default)]
pub struct CallerShare {
    /// Identical on all of the caller's connections. The node itself has the id 0.
    pub(crate) number: u64,
    share: Option<Arc<Share>>,
}

/// A refusal, and the time until which it is delayed.
#[derive(Debug)]
pub(crate) struct LimitRefusal {
    pub(crate) failure: Failure,
    pub(crate) until: Instant,
}

/// An operation that counts as in flight until this is dropped.
#[derive(Debug)]
pub(crate) struct CountedOperation {
    _of: [Option<Holding>; 2],
}

/// The shares of all identities, or of all tenants.
struct Shares {
    what: &'static str,
    own: HashMap<String, Limit>,
    every: Option<Limit>,
    seen: Mutex<HashMap<String, Arc<Share>>>,
}

/// The limits that apply now.
struct InForce {
    all: Vec<Limit>,
    identities: Shares,
    tenants: Shares,
}

/// The limits in force, and what each identity and tenant uses of them.
pub struct Limits {
    in_force: ArcSwap<InForce>,
    numbers: RandomState,
    /// Counts of refusals, and of operations near a limit, by limit.
    refused: Arc<Tally>,
    near: Arc<Tally>,
}

impl Shares {
    fn new(what: &'static str) -> Self {
        Self { what, own: HashMap::new(), every: None, seen: Mutex::default() }
    }

    /// Returns the share for a name, creating it if needed, or `None` if no limit applies.
    fn of(&self, name: &str) -> Option<Arc<Share>> {
        let limit = self.own.get(name).or(self.every.as_ref())?;
        let mut seen = self.seen.lock();
        if let Some(share) = seen.get(name) {
            return Some(Arc::clone(share));
        }
        let now = Instant::now();
        make_room(&mut seen, |share| Arc::strong_count(share) > 1 || share.is_pressed(now));
        let share = Arc::new(Share::new(self.what, name, limit.clone()));
        seen.insert(name.to_owned(), Arc::clone(&share));
        Some(share)
    }
}

impl InForce {
    fn of(all: &[Limit]) -> Self {
        let mut identities = Shares::new("identity");
        let mut tenants = Shares::new("tenant");
        for limit in all {
            let (shares, name) = match &limit.of {
                Limited::Identity(name) => (&mut identities, name),
                Limited::Tenant(name) => (&mut tenants, name),
            };
            match name {
                Some(name) => drop(shares.own.insert(name.clone(), limit.clone())),
                None => shares.every = Some(limit.clone()),
            }
        }
        Self { all: all.to_vec(), identities, tenants }
    }
}

impl Limits {
    /// Creates the limits. Refusals and near misses are counted in these tallies.
    pub fn new(all: &[Limit], refused: Arc<Tally>, near: Arc<Tally>) -> Self {
        let in_force = ArcSwap::from_pointee(InForce::of(all));
        Self { in_force, numbers: RandomState::new(), refused, near }
    }

    /// Replaces the limits for new calls. Open streams keep the old ones.
    pub fn set(&self, all: &[Limit]) {
        // Unchanged limits keep their counts.
        if self.in_force.load().all != all {
            self.in_force.store(Arc::new(InForce::of(all)));
        }
    }

    /// Returns the id and share of the caller with this name.
    pub(crate) fn caller_share(&self, name: &str) -> CallerShare {
        let number = self.numbers.hash_one(name) | 1;
        CallerShare { number, share: self.in_force.load().identities.of(name) }
    }

    /// Counts an operation against its caller's and tenant's limits, or refuses it. Returns `None`
    /// if no limit applies.
    pub(crate) fn enter(
        &self,
        caller_share: &CallerShare,
        connection: &Mutex<Vec<Holding>>,
        tenant: &str,
        revokes: bool,
    ) -> Result<Option<Arc<CountedOperation>>, Box<LimitRefusal>> {
        // A name that is too long is refused later, and must not be stored here.
        let tenant = Some(tenant).filter(|tenant| tenant.len() <= ID_BYTES_MAX);
        let tenant = tenant.and_then(|tenant| self.in_force.load().tenants.of(tenant));
        if caller_share.share.is_none() && tenant.is_none() {
            return Ok(None);
        }
        let now = Instant::now();
        let times = if revokes { 2 } else { 1 };
        if let Some(share) = caller_share.share.as_ref().filter(|share| !uses(share, connection)) {
            return Err(self.refuse(share, ReachedLimit::Connections, now));
        }
        let mut taken = [None, None];
        for (share, taken) in [&caller_share.share, &tenant].into_iter().zip(&mut taken) {
            let Some(share) = share else { continue };
            let (counted, near) =
                share.enter(now, times).map_err(|met| self.refuse(share, met, now))?;
            if let Some(met) = near {
                self.near.add(&format!("{}_{}", share.what, met.word()));
                share.log(met, false, now);
            }
            *taken = counted;
        }
        Ok(Some(Arc::new(CountedOperation { _of: taken })))
    }

    fn refuse(&self, share: &Share, met: ReachedLimit, now: Instant) -> Box<LimitRefusal> {
        self.refused.add(&format!("{}_{}", share.what, met.word()));
        share.log(met, true, now);
        Box::new(LimitRefusal { failure: share.refusal(met), until: share.hold(now) })
    }
}

/// Counts the connection against the identity's limit, once. Returns `false` beyond that limit.
fn uses(share: &Share, connection: &Mutex<Vec<Holding>>) -> bool {
    let Some(max) = share.limit.connections else { return true };
    let mut users = connection.lock();
    if users.iter().any(|used| used.is_of(&share.account)) {
        return true;
    }
    let one_more = share.account.take_one(Resource::Connections, max as usize);
    let has_room = one_more.is_some();
    users.extend(one_more);
    has_room
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::accounts::CALLERS_MAX;

    const EACH: Limited = Limited::Identity(None);

    fn limit(of: Limited, per_second: u32, in_flight: u32, connections: u32) -> Limit {
        let set = |limit: u32| Some(limit).filter(|limit| *limit > 0);
        let per_second = set(per_second);
        let in_flight = set(in_flight);
        Limit { of, per_second, in_flight, connections: set(connections) }
    }

    fn limits(all: &[Limit]) -> Limits {
        Limits::new(all, Arc::default(), Arc::default())
    }

    fn refusal_of(entered: Result<Option<Arc<CountedOperation>>, Box<LimitRefusal>>) -> String {
        entered.expect_err("refused").failure.message.into_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn who_asks_too_much_in_a_second_is_refused_until_time_has_passed() {
        let limits = limits(&[limit(EACH, 10, 0, 0)]);
        let line = Mutex::default();
        let web = limits.caller_share("web");
        let other = limits.caller_share("other");
        let enter = |caller_share| limits.enter(caller_share, &line, "acme", false);
        let within = (0..20).take_while(|_| enter(&web).is_ok()).count();
        assert_eq!(within, 10, "a second's worth at once");
        let refusal = refusal_of(enter(&web));
        assert!(
            refusal.contains("\"web\" has reached its limit of 10 operations a second"),
            "{refusal}"
        );
        assert!(enter(&other).is_ok(), "each has its own");
        tokio::time::advance(Duration::from_millis(100)).await;
        assert!(enter(&web).is_ok() && enter(&web).is_err(), "one in a tenth of a second");
        let other_connection = limits.caller_share("web");
        assert!(enter(&other_connection).is_err(), "it is the same one on every connection");
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_in_flight_counts_until_it_was_answered() {
        let one = Limited::Identity(Some("web".into()));
        let a = Limited::Tenant(Some("a".into()));
        let limits = limits(&[limit(one, 0, 2, 0), limit(a, 0, 3, 0)]);
        let line = Mutex::default();
        let web = limits.caller_share("web");
        let other = limits.caller_share("other");
        let enter = |caller_share, tenant| limits.enter(caller_share, &line, tenant, false);
        let first = enter(&web, "a").expect("room");
        let _second = enter(&web, "a").expect("room");
        assert!(refusal_of(enter(&web, "b")).contains("\"web\" has reached its limit of 2"));
        let _third = enter(&other, "a").expect("room");
        assert!(refusal_of(enter(&other, "a")).contains("tenant \"a\" has reached its limit of 3"));
        assert!(enter(&other, "b").expect("no limit").is_none());
        drop(first);
        let again = enter(&web, "a").expect("room again");
        assert!(enter(&web, "b").is_err(), "what the tenant's limit refuses takes none of its own");
        drop(again);
        assert!(enter(&web, "b").is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn revocations_are_refused_last() {
        for (per_second, in_flight) in [(10, 0), (0, 10)] {
            let limits = limits(&[limit(EACH, per_second, in_flight, 0)]);
            let line = Mutex::default();
            let web = limits.caller_share("web");
            let mut held = Vec::new();
            while let Ok(counted) = limits.enter(&web, &line, "a", false) {
                held.push(counted);
            }
            assert_eq!(held.len(), 10);
            let mut revoked = Vec::new();
            while let Ok(counted) = limits.enter(&web, &line, "a", true) {
                revoked.push(counted);
            }
            assert!(revoked.len() >= 10, "{} more", revoked.len());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_operator_is_warned_before_anything_is_refused() {
        for (per_second, in_flight) in [(10, 0), (0, 10)] {
            let tenant = Limited::Tenant(Some("a".into()));
            let limits = limits(&[limit(tenant, per_second, in_flight, 0)]);
            let line = Mutex::default();
            let web = limits.caller_share("web");
            let held: Vec<_> = (0..8).map(|_| limits.enter(&web, &line, "a", false)).collect();
            assert_eq!((limits.near.total(), limits.refused.total()), (0, 0));
            let more: Vec<_> = (0..2).map(|_| limits.enter(&web, &line, "a", false)).collect();
            assert_eq!((limits.near.total(), limits.refused.total()), (2, 0));
            assert!(limits.enter(&web, &line, "a", false).is_err());
            assert_eq!(limits.refused.total(), 1);
            drop((held, more));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn invented_names_take_a_bounded_room() {
        let limits = limits(&[limit(Limited::Tenant(None), 5, 0, 0)]);
        let web = limits.caller_share("web");
        let line = Mutex::default();
        for number in 0..3 * CALLERS_MAX {
            limits.enter(&web, &line, &number.to_string(), false).expect("its first one");
            assert!(limits.in_force.load().tenants.seen.lock().len() <= CALLERS_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusals_leave_one_after_another() {
        let limits = limits(&[limit(EACH, 1, 0, 0)]);
        let line = Mutex::default();
        let web = limits.caller_share("web");
        let now = Instant::now();
        limits.enter(&web, &line, "a", false).expect("the first one");
        let until = |_| limits.enter(&web, &line, "a", false).expect_err("too many").until;
        let waits: Vec<_> = (0..9_000).map(until).map(|until| until - now).collect();
        assert_eq!(waits[0], REFUSAL_PAUSE);
        assert_eq!(waits[500], REFUSAL_PAUSE + Duration::from_millis(500));
        assert_eq!(waits[8_999], Duration::from_secs(5), "but not for ever");
    }

    #[tokio::test]
    async fn connections_count_by_who_uses_them() {
        let limits = limits(&[limit(EACH, 0, 0, 1)]);
        let first = Mutex::default();
        let second = Mutex::default();
        let enter = |name: &str, connection: &Mutex<_>| {
            limits.enter(&limits.caller_share(name), connection, "a", false)
        };
        for _ in 0..3 {
            assert!(enter("web", &first).is_ok(), "one is one");
        }
        let waits = limits.caller_share("web");
        assert!(refusal_of(limits.enter(&waits, &second, "a", false)).contains("1 connections"));
        assert!(enter("other", &second).is_ok());
        drop(first);
        assert!(limits.enter(&waits, &second, "a", false).is_ok(), "the other one was closed");
    }
}
