//! Bounds the lines of what callers can cause at will: refusals, and the ends of single logins.
//! Beyond the quota of a second, equal events share a line.

use std::collections::HashMap;
use std::sync::Arc;

use super::Actor;
use super::line::{AuditEvent, Outcome};

/// Events of a second that get a line each.
const LINES_MAX: u32 = 1_000;
/// Different kinds of events that are counted beyond that. Later ones lose their caller's name.
const KINDS_MAX: usize = 1_000;

/// What events have in common that share a line.
#[derive(PartialEq, Eq, Hash)]
struct EventKind {
    name: Option<Arc<str>>,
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
    /// Whether an event gets a line of its own. If not, it is counted.
    pub(super) fn take(&mut self, event: &AuditEvent<'_>) -> bool {
        if self.written < LINES_MAX {
            self.written += 1;
            return true;
        }
        let reason = match event.outcome {
            Outcome::Failure { reason, .. } => Some(reason.to_owned()),
            Outcome::Success | Outcome::Unknown => None,
        };
        let (name, action) = (event.actor.name.clone(), event.action.to_owned());
        let is_done = matches!(event.outcome, Outcome::Success);
        let mut kind = EventKind { name, action, reason, is_done };
        if self.counted.len() >= KINDS_MAX && !self.counted.contains_key(&kind) {
            (kind.name, kind.action) = (None, String::new());
        }
        *self.counted.entry(kind).or_default() += 1;
        false
    }

    /// Passes on one event for each kind that was counted.
    pub(super) fn for_each_shared_line(self, write: impl Fn(&AuditEvent<'_>)) {
        for (EventKind { name, action, reason, is_done }, count) in self.counted {
            let words = "refused so often that these calls share a line";
            let outcome = match &reason {
                Some(reason) => Outcome::Failure { reason, words },
                None if is_done => Outcome::Success,
                None => Outcome::Unknown,
            };
            let actor = Actor { name, ..Actor::default() };
            write(&AuditEvent { count, ..AuditEvent::new(&actor, &action, outcome) });
        }
    }
}
