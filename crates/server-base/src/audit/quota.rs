//! Rate-limits the audit lines that callers can trigger without bound: lines for refused calls, and
//! for the logouts of individual logins. Beyond the per-second quota, identical events are
//! aggregated into one line.
//!
//! The quota has no clock. `AuditLog::flush_aggregated` replaces it with an empty one each second,
//! and writes its aggregates.

use std::collections::HashMap;

use super::Actor;
use super::line::{AuditEvent, AuditOutcome, truncate_field};

/// Maximum number of individual lines per second.
const LINES_PER_SEC_MAX: u32 = 1_000;
/// Maximum number of distinct aggregation keys per second. Beyond this number, events are grouped
/// only by their caller's name and their outcome.
const AGGREGATION_KEYS_MAX: usize = 1_000;

/// The fields by which events are aggregated.
#[derive(PartialEq, Eq, Hash)]
struct AggregationKey {
    actor: Actor,
    tenant: Option<String>,
    action: String,
    /// A failure's reason code. `None` for a success or an unknown outcome, which `is_success`
    /// tells apart.
    reason: Option<String>,
    is_success: bool,
}

impl AggregationKey {
    fn new(event: &AuditEvent<'_>) -> Self {
        let reason = match event.outcome {
            AuditOutcome::Failure { reason, .. } => Some(reason.to_owned()),
            AuditOutcome::Success | AuditOutcome::Unknown => None,
        };
        // Group the events by IP address alone, by setting the port to 0. A port of 0 is omitted
        // from the audit line.
        let from = event.actor.from.map(|from| (from.ip(), 0).into());
        let actor = Actor { name: event.actor.name.clone(), from, trace: None };
        let tenant = event.tenant.map(|tenant| truncate_field(tenant).to_owned());
        let action = truncate_field(event.action).to_owned();
        let is_success = matches!(event.outcome, AuditOutcome::Success);
        Self { actor, tenant, action, reason, is_success }
    }
}

/// Counts the audit lines of the current second, and aggregates the events beyond the quota.
#[derive(Default)]
pub(super) struct LineQuota {
    lines_written: u32,
    suppressed_event_counts: HashMap<AggregationKey, u64>,
}

impl LineQuota {
    /// Returns `true` if the event may be written as its own line. If the quota is used up, adds
    /// the event to an aggregate and returns `false`.
    pub(super) fn try_acquire(&mut self, event: &AuditEvent<'_>) -> bool {
        if self.lines_written < LINES_PER_SEC_MAX {
            self.lines_written += 1;
            return true;
        }

        let mut key = AggregationKey::new(event);
        let is_full = self.suppressed_event_counts.len() >= AGGREGATION_KEYS_MAX;
        if is_full && !self.suppressed_event_counts.contains_key(&key) {
            key.actor.from = None;
            key.tenant = None;
            key.action = String::new();
        }

        *self.suppressed_event_counts.entry(key).or_default() += 1;
        false
    }

    /// Calls `write` with one event for each aggregation key.
    pub(super) fn for_each_aggregate(self, write: impl Fn(&AuditEvent<'_>)) {
        for (key, count) in self.suppressed_event_counts {
            let AggregationKey { actor, tenant, action, reason, is_success } = key;
            let message = "refused so often that these calls share a line";
            let outcome = match &reason {
                Some(reason) => AuditOutcome::Failure { reason, message },
                None if is_success => AuditOutcome::Success,
                None => AuditOutcome::Unknown,
            };

            write(&AuditEvent {
                count,
                tenant: tenant.as_deref(),
                ..AuditEvent::new(&actor, &action, outcome)
            });
        }
    }
}
