//! Rate-limits the audit lines that callers can trigger at will: refusals and single logouts.
//! Beyond the per-second quota, identical events are aggregated into one line.

use std::collections::HashMap;

use super::Actor;
use super::line::{AuditEvent, Outcome, cut};

/// Maximum number of individual lines per second.
const LINES_MAX: u32 = 1_000;
/// Maximum number of distinct aggregation keys. Further events keep only their caller's name and
/// their outcome.
const KINDS_MAX: usize = 1_000;

/// The fields by which events are aggregated.
#[derive(PartialEq, Eq, Hash)]
struct EventKind {
    actor: Actor,
    tenant: Option<String>,
    action: String,
    /// The reason of a failure.
    reason: Option<String>,
    is_done: bool,
}

/// The events of the current second.
#[derive(Default)]
pub(super) struct LineQuota {
    written: u32,
    counted: HashMap<EventKind, u64>,
}

impl LineQuota {
    /// Returns `true` if the event is within the quota. Otherwise aggregates the event.
    pub(super) fn take(&mut self, event: &AuditEvent<'_>) -> bool {
        if self.written < LINES_MAX {
            self.written += 1;
            return true;
        }
        let reason = match event.outcome {
            Outcome::Failure { reason, .. } => Some(reason.to_owned()),
            Outcome::Success | Outcome::Unknown => None,
        };
        // Port 0 is not logged: all connections from one address count together.
        let from = event.actor.from.map(|from| (from.ip(), 0).into());
        let actor = Actor { name: event.actor.name.clone(), from, trace: None };
        let tenant = event.tenant.map(|it| cut(it).to_owned());
        let action = cut(event.action).to_owned();
        let is_done = matches!(event.outcome, Outcome::Success);
        let mut kind = EventKind { actor, tenant, action, reason, is_done };
        if self.counted.len() >= KINDS_MAX && !self.counted.contains_key(&kind) {
            kind.actor.from = None;
            kind.tenant = None;
            kind.action = String::new();
        }
        *self.counted.entry(kind).or_default() += 1;
        false
    }

    /// Calls `write` with one event for each aggregation key.
    pub(super) fn for_each_shared_line(self, write: impl Fn(&AuditEvent<'_>)) {
        for (EventKind { actor, tenant, action, reason, is_done }, count) in self.counted {
            let words = "refused so often that these calls share a line";
            let outcome = match &reason {
                Some(reason) => Outcome::Failure { reason, words },
                None if is_done => Outcome::Success,
                None => Outcome::Unknown,
            };

            write(&AuditEvent {
                count,
                tenant: tenant.as_deref(),
                ..AuditEvent::new(&actor, &action, outcome)
            });
        }
    }
}
