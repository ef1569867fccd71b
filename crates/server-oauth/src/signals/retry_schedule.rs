//! Tracks the events that receivers did not accept, with their retry times and failure reasons.
//!
//! The schedule is kept in memory only, and each node knows only about its own deliveries. Pushes
//! come from the leader, whereas polls can reach any node. So after a restart, or at another node,
//! a refused event is sent again without a backoff.
//!
//! Nodes exchange their receivers' problems once a second, so any node can list them.

use std::collections::HashMap;
use std::time::Duration;

use jeton_core::ids::{StreamId, TenantId, UnixMs};
use jeton_core::stream::{self, EventPosition};
use jeton_raft::{Alarm, Node, NodeStatus, ProblemKind};
use jeton_wire::pb::admin_v1::DeliveryProblem;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

/// The backoff before the first retry of a refused event. It quadruples with each retry. Other
/// events are sent meanwhile.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum backoff for a refused event.
const BACKOFF_MAX: Duration = Duration::from_secs(60 * 60);
/// The maximum delay before retrying an event that failed because the receiver was unavailable,
/// rather than because the receiver refused it.
const UNAVAILABLE_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// If deliveries to a receiver keep failing for longer than this, the cluster's health reports a
/// problem.
const PROBLEM_REPORT_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of receivers in the problem report that a node sends to the other members.
const REPORTED_RECEIVERS_MAX: usize = 32;
/// Maximum length of a recorded failure reason, in bytes.
const REASON_BYTES_MAX: usize = 256;

/// A stream's tenant, id and version, under which its retry state is kept. Changing a stream raises
/// its version, so the old backoffs no longer apply, and all refused events are retried
/// immediately.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct StreamKey {
    pub(crate) tenant: TenantId,
    pub(crate) id: StreamId,
    pub(crate) version: u64,
}

/// The events that each receiver did not accept, and when they are sent again.
#[derive(Default)]
pub(crate) struct RetrySchedules(Mutex<HashMap<StreamKey, RefusedEvents>>);

/// The retry state of one receiver. Besides the events that it refused, this includes events that
/// were postponed because it was unavailable.
#[derive(Default)]
pub(crate) struct RefusedEvents {
    events: HashMap<EventPosition, PostponedEvent>,
    /// Whether all events wait, because the receiver is unreachable or accepts none.
    pub(crate) is_blocked: bool,
    /// Whether the receiver polls for its events. If so, it may acknowledge an event at another
    /// node, without this node being involved.
    pub(crate) is_polled: bool,
    /// The most recent failure, and the time at which this series of failures began.
    last_failure: Option<(DeliveryProblem, Instant)>,
}

/// An event that is sent again later.
struct PostponedEvent {
    attempts: u32,
    retry_at: Instant,
    /// `true` if the receiver refused the event, `false` if the receiver was unavailable.
    is_refused: bool,
}

/// The problem of one receiver, as nodes report it to each other.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReceiverProblem {
    #[prost(string, tag = "1")]
    tenant: String,
    #[prost(string, tag = "2")]
    stream: String,
    #[prost(message, optional, tag = "3")]
    problem: Option<DeliveryProblem>,
}

/// The delivery problems that a node appends to its [`jeton_wire::pb::admin_v1::MemberReport`].
/// `GetStatus` doesn't return them, because they reveal the names of tenants' streams.
///
/// The two encoded messages are concatenated, so their protobuf tags must not overlap.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DeliveryProblemReport {
    #[prost(message, repeated, tag = "100")]
    receivers: Vec<ReceiverProblem>,
}

impl RefusedEvents {
    pub(crate) fn count(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn contains_event(&self, position: EventPosition) -> bool {
        self.events.contains_key(&position)
    }

    /// Returns whether an event's backoff is still running.
    pub(crate) fn is_backing_off(&self, position: EventPosition) -> bool {
        self.events.get(&position).is_some_and(|event| event.retry_at > Instant::now())
    }

    /// Returns the time of the earliest retry.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.events.values().map(|event| event.retry_at).min()
    }

    /// Removes an event from the schedule, after it was accepted or dropped. Returns whether a
    /// retry was scheduled.
    pub(crate) fn forget(&mut self, position: EventPosition) -> bool {
        self.events.remove(&position).is_some()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(EventPosition) -> bool) {
        self.events.retain(|position, _| keep(*position));
    }

    /// Makes all events due immediately, after the receiver has recovered.
    pub(crate) fn retry_all_now(&mut self) {
        // Events that failed only because the receiver was unavailable leave the schedule, and are
        // then sent like new events.
        self.events.retain(|_, event| event.is_refused);
        for event in self.events.values_mut() {
            event.retry_at = Instant::now();
        }
    }

    /// Schedules a retry with exponential backoff.
    pub(crate) fn postpone(&mut self, position: EventPosition, is_refused: bool) {
        let backoff_max = if is_refused { BACKOFF_MAX } else { UNAVAILABLE_BACKOFF_MAX };
        let new = PostponedEvent { attempts: 0, retry_at: Instant::now(), is_refused };
        let event = self.events.entry(position).or_insert(new);
        let backoff =
            INITIAL_BACKOFF.saturating_mul(4_u32.saturating_pow(event.attempts)).min(backoff_max);

        event.attempts += 1;
        event.retry_at = Instant::now() + backoff;
        event.is_refused = is_refused;
    }

    /// Records the latest failure for problem reports. `event` is the event's type.
    pub(crate) fn record_failure(&mut self, jti: String, event: &str, message: &str, now: UnixMs) {
        let failing_since = match self.last_failure.take() {
            Some((_, since)) => since,
            None => Instant::now(),
        };
        let reason = message[..message.floor_char_boundary(REASON_BYTES_MAX)].trim().to_owned();
        let event = event.to_owned();
        let latest_problem =
            DeliveryProblem { jti, event, reason, at_unix_ms: now.0, ..Default::default() };
        self.last_failure = Some((latest_problem, failing_since));
    }

    /// Returns the receiver's current problem and its start time.
    fn problem(&self) -> Option<(DeliveryProblem, Instant)> {
        let (last, since) = self.last_failure.clone()?;
        let refused_count = u32::try_from(self.events.len()).unwrap_or(u32::MAX);
        Some((DeliveryProblem { refused: refused_count, all_wait: self.is_blocked, ..last }, since))
    }

    fn is_resolved(&self) -> bool {
        self.events.is_empty() && !self.is_blocked
    }
}

impl RetrySchedules {
    /// Runs `work` on a receiver's retry state. Creates the state if needed, and removes it once no
    /// problem remains.
    ///
    /// `work` runs under the lock of all schedules, so it must not call `RetrySchedules` again.
    pub(crate) fn with_receiver<T>(
        &self,
        stream_key: &StreamKey,
        work: impl FnOnce(&mut RefusedEvents) -> T,
    ) -> T {
        let mut by_stream = self.0.lock();
        let mut refused_events = by_stream.remove(stream_key).unwrap_or_default();
        let result = work(&mut refused_events);
        if !refused_events.is_resolved() {
            by_stream.insert(stream_key.clone(), refused_events);
        }
        result
    }

    /// Returns how many of a stream's events await a retry.
    pub(crate) fn refused_count(&self, stream_key: &StreamKey) -> usize {
        self.with_receiver(stream_key, |refused| refused.count())
    }

    /// Returns whether the receiver did not accept `event`, and its retry is not due yet.
    pub(crate) fn is_backing_off(&self, stream_key: &StreamKey, event: EventPosition) -> bool {
        self.with_receiver(stream_key, |refused| refused.is_backing_off(event))
    }

    /// Removes the retry state of push streams that are not in `push_streams`, and of events that
    /// polling receivers have acknowledged at other nodes.
    pub(crate) fn prune(&self, push_streams: &[StreamKey], node: &Node) {
        let polled_streams: Vec<StreamKey> = {
            let mut by_stream = self.0.lock();
            by_stream.retain(|stream_key, refused| {
                refused.is_polled || push_streams.contains(stream_key)
            });
            let polled_entries = by_stream.iter().filter(|(_, refused)| refused.is_polled);
            polled_entries.map(|(stream_key, _)| stream_key.clone()).collect()
        };

        for stream_key in polled_streams {
            let StreamKey { tenant, id, version } = &stream_key;
            let Ok(stored) = node.view(|rows, _| stream::load(rows, tenant, id)) else { continue };
            let stored = stored.filter(|(stored, _)| stored.version == *version);
            let is_pending = |position| {
                stored.as_ref().is_some_and(|(_, accepted)| !accepted.contains(position))
            };
            self.with_receiver(&stream_key, |refused| refused.retain(is_pending));
        }
    }

    /// Returns the delivery problems that this node reports to the other members.
    pub(crate) fn report(&self) -> DeliveryProblemReport {
        let by_stream = self.0.lock();
        let receivers = by_stream.iter().filter_map(|(stream_key, refused)| {
            let (problem, _) = refused.problem()?;
            let tenant = stream_key.tenant.to_string();
            let stream = stream_key.id.to_string();
            Some(ReceiverProblem { tenant, stream, problem: Some(problem) })
        });
        DeliveryProblemReport { receivers: receivers.take(REPORTED_RECEIVERS_MAX).collect() }
    }

    /// Returns a health problem if delivery to a receiver keeps failing.
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let by_stream = self.0.lock();
        let mut lasting_problems = Vec::new();
        for (stream_key, refused) in by_stream.iter() {
            if let Some((problem, since)) = refused.problem()
                && since.elapsed() > PROBLEM_REPORT_DELAY
            {
                lasting_problems.push((stream_key, problem));
            }
        }
        lasting_problems.sort_unstable_by_key(|(stream_key, _)| *stream_key);
        let (StreamKey { tenant, id: stream, .. }, problem) = lasting_problems.first()?;

        let summary = match (problem.all_wait, problem.refused) {
            (true, _) => "gets no events".to_owned(),
            (false, 1) => "refuses an event".to_owned(),
            (false, count) => format!("refuses {count} events"),
        };
        let other_receivers_suffix = match lasting_problems.len() {
            1 => String::new(),
            count => format!(", and {} others have problems, too", count - 1),
        };
        let summary = format!(
            "the receiver {stream} of the tenant {tenant} {summary}{other_receivers_suffix}"
        );
        let advice = format!(
            "see why with `jeton stream list --tenant {tenant}`, correct it there, then run \
             `jeton stream retry {stream} --tenant {tenant}`"
        );
        Some(Alarm::new(ProblemKind::ReceiverFails, summary).with_advice(&advice))
    }
}

/// Returns the problem of a stream's receiver, as the members of the cluster report it.
pub(crate) fn delivery_problem(
    status: &NodeStatus,
    tenant: &TenantId,
    stream: &StreamId,
) -> Option<DeliveryProblem> {
    let reports = status.members.iter().filter_map(|member| {
        // Members that run an older release don't report delivery problems.
        DeliveryProblemReport::decode(member.health.report.clone()).ok()
    });
    let is_this_stream = |entry: &ReceiverProblem| {
        entry.tenant == tenant.as_str() && entry.stream == stream.as_str()
    };
    let stream_problems = reports.flat_map(|report| report.receivers).filter(is_this_stream);
    stream_problems.filter_map(|entry| entry.problem).max_by_key(|problem| problem.at_unix_ms)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::Position;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retry_backoff_grows_exponentially() {
        let position = EventPosition::last_in_command(Position(7));
        for (is_refused, backoffs_s) in
            [(true, [1, 4, 16, 64, 256, 1_024, 3_600]), (false, [1, 4, 16, 60, 60, 60, 60])]
        {
            let mut refused_events = RefusedEvents::default();
            for backoff_s in backoffs_s {
                refused_events.postpone(position, is_refused);
                tokio::time::advance(Duration::from_secs(backoff_s) - Duration::from_millis(1))
                    .await;
                assert!(refused_events.is_backing_off(position), "{backoff_s}");
                tokio::time::advance(Duration::from_millis(1)).await;
                assert!(!refused_events.is_backing_off(position), "{backoff_s}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_failure_to_deliver_events_is_reported_as_a_health_problem() {
        let retries = RetrySchedules::default();
        let position = EventPosition::last_in_command(Position(7));
        let make_stream_key = |stream| {
            let tenant = TenantId::new("acme").expect("a name");
            StreamKey { tenant, id: StreamId::new(stream).expect("a name"), version: 1 }
        };

        for stream in ["siem", "mail"] {
            retries.with_receiver(&make_stream_key(stream), |refused| {
                refused.last_failure = Some((DeliveryProblem::default(), Instant::now()));
                refused.postpone(position, true);
            });
        }
        assert_eq!(retries.alarm(), None);

        tokio::time::advance(PROBLEM_REPORT_DELAY + Duration::from_millis(1)).await;
        let alarm = retries.alarm().expect("the problem is reported after the delay");
        assert_eq!(
            alarm.description,
            "the receiver mail of the tenant acme refuses an event, and 1 others have problems, \
             too"
        );
        assert_eq!(retries.report().receivers.len(), 2);

        // The problem disappears once the events are no longer pending.
        for stream in ["siem", "mail"] {
            assert!(
                retries.with_receiver(&make_stream_key(stream), |refused| refused.forget(position))
            );
        }
        assert_eq!((retries.alarm(), retries.report()), (None, DeliveryProblemReport::default()));
    }
}
