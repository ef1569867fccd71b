//! The share of one identity or one tenant: its limits, and how much of them it uses.

use std::sync::Arc;
use std::time::Duration;

use jeton_wire::Failure;
use jeton_wire::failure::reason;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Code;
use tracing::warn;

use super::REFUSAL_PAUSE;
use crate::calls::failures::unexecuted;
use crate::resources::accounts::{Account, Holding, Resource, refuse_at};

/// After an idle period, this much time's worth of operations is accepted as a burst.
const BURST: Duration = Duration::from_secs(1);
/// Time between two refusals of one share.
const REFUSAL_EVERY: Duration = Duration::from_millis(1);
/// How often the log repeats the same warning for one share.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The target of a limit. `None` sets the default for all names without their own entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Limited {
    /// A caller: by its identity's name, or by its address if access control is off.
    Identity(Option<String>),
    /// The tenant of an operation.
    Tenant(Option<String>),
}

/// The limits of one identity or tenant at one node. `None`: unlimited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// The identity or tenant that the limits apply to.
    pub of: Limited,
    /// Operations per second.
    pub per_second: Option<u32>,
    /// Operations that are waiting for their response.
    pub in_flight: Option<u32>,
    /// Connections that an identity uses at once.
    pub connections: Option<u32>,
}

/// The limits and current usage of one identity or tenant.
pub(super) struct Share {
    /// "identity" or "tenant".
    pub(super) what: &'static str,
    name: String,
    pub(super) limit: Limit,
    pub(super) account: Arc<Account>,
    pace: Mutex<Pace>,
}

/// Two leaky buckets: one at the limit, and one at four fifths of it.
struct Pace {
    /// When the bucket will have drained.
    hard: Instant,
    soft: Instant,
    /// When the last refusal is sent.
    refused: Instant,
    /// When the near-limit warning and the refusal warning were last logged.
    logged: [Option<Instant>; 2],
}

/// The limit that was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReachedLimit {
    PerSecond,
    InFlight,
    Connections,
}

impl ReachedLimit {
    pub(super) fn word(self) -> &'static str {
        self.words().0
    }

    /// Returns the limit's label, its unit, and advice for the caller.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::PerSecond => ("per_second", "operations a second", "repeat it after a pause"),
            Self::InFlight => {
                ("in_flight", "operations in flight", "repeat it when earlier ones have finished")
            }
            Self::Connections => {
                ("connections", "connections", "use those that are open, or close some")
            }
        }
    }
}

impl Pace {
    /// Counts one operation. Returns whether it is within the limit, and whether it is within four
    /// fifths of it.
    fn take(&mut self, per_second: u32, now: Instant, times: u32) -> (bool, bool) {
        let one = Duration::from_secs(1) / per_second / times;
        let fits = |empty: &mut Instant, one: Duration| {
            let next = (*empty).max(now) + one;
            let fits = next <= now + BURST * times;
            if fits {
                *empty = next;
            }
            fits
        };
        (fits(&mut self.hard, one), fits(&mut self.soft, one * 5 / 4))
    }
}

impl Share {
    pub(super) fn new(what: &'static str, name: &str, limit: Limit) -> Self {
        let now = Instant::now();
        let pace = Mutex::new(Pace { hard: now, soft: now, refused: now, logged: [None, None] });
        Self { what, name: name.to_owned(), limit, account: Arc::default(), pace }
    }

    /// Counts an operation, or returns the limit that it exceeds. Also returns a limit that is
    /// nearly reached.
    pub(super) fn enter(
        &self,
        now: Instant,
        times: u32,
    ) -> Result<(Option<Holding>, Option<ReachedLimit>), ReachedLimit> {
        let mut counted = None;
        let mut near = None;
        if let Some(max) = self.limit.in_flight {
            let all = max.saturating_mul(times) as usize;
            let one =
                self.account.take_one(Resource::Operations, all).ok_or(ReachedLimit::InFlight)?;
            let others = self.account.taken(Resource::Operations).saturating_sub(1);
            near = (others * 5 >= max as usize * 4).then_some(ReachedLimit::InFlight);
            counted = Some(one);
        }
        if let Some(max) = self.limit.per_second {
            let (fits, far) = self.pace.lock().take(max, now, times);
            if !fits {
                return Err(ReachedLimit::PerSecond);
            }
            near = near.or((!far).then_some(ReachedLimit::PerSecond));
        }
        Ok((counted, near))
    }

    /// Schedules a refusal after the previous ones, with a bounded delay, and returns its time.
    pub(super) fn hold(&self, now: Instant) -> Instant {
        let refused = &mut self.pace.lock().refused;
        *refused = refuse_at(*refused, REFUSAL_EVERY, REFUSAL_PAUSE, now);
        *refused
    }

    /// Whether the share has recent traffic or open guards, and so must not be evicted.
    pub(super) fn is_pressed(&self, now: Instant) -> bool {
        Arc::strong_count(&self.account) > 1 || self.pace.lock().hard > now
    }

    /// Formats the limit with its unit.
    fn in_words(&self, met: ReachedLimit) -> String {
        let limit = match met {
            ReachedLimit::PerSecond => self.limit.per_second,
            ReachedLimit::InFlight => self.limit.in_flight,
            ReachedLimit::Connections => self.limit.connections,
        };
        format!("{} {}", limit.unwrap_or(u32::MAX), met.words().1)
    }

    /// Warns that the share is near or beyond its limit, at most once per [`LOG_INTERVAL`].
    pub(super) fn log(&self, met: ReachedLimit, refused: bool, now: Instant) {
        let logged = &mut self.pace.lock().logged[usize::from(refused)];
        if logged.is_some_and(|last| now < last + LOG_EVERY) {
            return;
        }
        *logged = Some(now);
        let what = self.what;
        let name = &self.name;
        let limit = self.in_words(met);
        if refused {
            warn!(what, name, limit, "beyond its limit: operations are refused")
        } else {
            warn!(what, name, limit, "near its limit: more than four fifths are used")
        }
    }

    pub(super) fn refusal(&self, met: ReachedLimit) -> Failure {
        let what = self.what;
        let name = &self.name;
        let limit = self.in_words(met);
        let then = met.words().2;
        let words = format!(
            "the {what} {name:?} has reached its limit of {limit} at this node; the request was \
             not executed: {then}"
        );
        unexecuted(Code::ResourceExhausted, reason::OVERLOADED, words).retry_after(REFUSAL_PAUSE)
    }
}
