//! Push delivery, which runs on the leader. Each receiver gets one event at a time, in order, and
//! receivers are served concurrently. A refused or slow event doesn't block later events: see
//! [`crate::signals::retry_schedule`].
//!
//! | the leader crashes | what the new leader does |
//! |---|---|
//! | before the receiver has responded | sends the event again, with the same `jti` |
//! | after the response, before the progress is stored | sends the last few events again |
//! | after that | continues with the next event |
//!
//! The node waits for a read barrier before each scan, so a partitioned former leader sends nothing
//! that the new leader has already sent.
//!
//! Each *stream*, which is one receiver's subscription, has one worker. In each *round*, the worker
//! reads the stream's undelivered events (its `Outbox`) and sends them. A *call* is one HTTP
//! request to the receiver. An event is *settled* once it was accepted or given up.

mod call_limiter;

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::issuer;
use jeton_core::stream::{self, Delivery, EventPosition, Status};
use jeton_core::tables::TablesError;
use jeton_raft::OnPanic;
use jeton_server_base::access::stream_owners::has_owner_lost_access;
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::http_client::{HttpResponse, Message};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::warn;

use self::call_limiter::CallLimiter;
use super::Transmitter;
use super::outbox::{Outbox, OutboxCursor, PendingEvent, ReadLimit};
use super::report_refusal::{RefusalCause, record_refusal};
use crate::signals::retry_schedule::StreamKey;

/// Interval at which the node checks its leadership and the set of push streams.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// The cluster records a receiver's position after every `PROGRESS_BATCH_SIZE` delivered events, so
/// a new leader may resend that many. For back-channel logouts, it is recorded after each event,
/// because a receiver may treat a repeated logout as an attack.
const PROGRESS_BATCH_SIZE: usize = 16;
/// The maximum number of new events that are read at once for one receiver. Events that the
/// receiver has refused don't count. The number is low because the events stay in memory while
/// their delivery waits for the limit on concurrent calls.
const EVENTS_PER_SCAN: usize = PROGRESS_BATCH_SIZE;
/// The backoff after the first failed call. Each further failure doubles it.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
/// The longest backoff after a failed call.
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Upper limit for a receiver's `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60 * 60);
/// A call to a receiver that takes longer than this continues in the background, so that it doesn't
/// block later events.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_millis(500);
/// Replaces [`SLOW_CALL_THRESHOLD`] for a receiver that already has a slow call running in the
/// background.
const REPEATED_SLOW_CALL_THRESHOLD: Duration = Duration::from_millis(50);
/// Maximum slow calls in the background for one receiver.
const SLOW_CALLS_PER_RECEIVER_MAX: usize = 8;
/// A receiver is considered down once events about this many different users have failed in a row.
/// The worker then backs off before it sends the next event.
const DOWN_AFTER_USERS: usize = 3;
/// A receiver counts as down once this many events have failed in a row, even if all of them are
/// about the same user.
const DOWN_AFTER_EVENTS: usize = 16;
/// How often a stream's delivery task wakes up if there are no events, so that it can keep the
/// stream's stored position in the feed recent.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(600);
/// How often the delivery task of a paused or disabled stream checks for events. Such a stream
/// receives only `stream-updated` events.
const PAUSED_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for a read barrier, and for storing progress.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one worker per push receiver on the leader.
pub struct PushDelivery {
    transmitter: Arc<Transmitter>,
    limiter: CallLimiter,
}

/// The delivery state that a worker keeps for its receiver: accepted events, recent failures and
/// background calls.
#[derive(Default)]
struct ReceiverDeliveryState {
    /// Where the next outbox scan resumes.
    cursor: Option<OutboxCursor>,
    /// The events that the receiver has accepted, but that the cluster has not yet recorded as
    /// delivered.
    accepted_events: HashSet<EventPosition>,
    /// The total number of accepted events.
    accepted_count: u64,
    /// The event whose delivery failed most recently. It gets one more attempt before later events
    /// are allowed to overtake it.
    last_failed_event: Option<EventPosition>,
    /// The number of events postponed since the last success.
    consecutive_failures: usize,
    /// The distinct users whose events have failed since the last successful delivery.
    failed_users: HashSet<String>,
    /// The number of trial deliveries since the receiver went down. Each sends a single event to
    /// test whether it has recovered.
    trial_count: usize,
    /// The deliveries that were slow and now continue in the background, keyed by their event.
    slow_calls: HashMap<EventPosition, SlowCall>,
    /// The tasks that run the slow calls.
    slow_call_tasks: JoinSet<LateResponse>,
    /// Responses to slow calls that have not been handled yet.
    late_responses: Vec<LateResponse>,
}

/// A delivery that continues in the background.
struct SlowCall {
    /// The user that the event is about.
    user: String,
    /// How many events the receiver had accepted when the call began.
    accepted_before: u64,
}

/// The response to a slow call.
struct LateResponse {
    event: EventPosition,
    response: Result<HttpResponse, String>,
}

/// A failure that delays all events of a receiver.
struct ReceiverWideFailure {
    reason: String,
    /// The minimum delay that the receiver requested.
    retry_after: Option<Duration>,
}

impl From<String> for ReceiverWideFailure {
    fn from(reason: String) -> Self {
        Self { reason, retry_after: None }
    }
}

/// The result of one pass that tries to deliver a receiver's due events.
#[derive(Default)]
struct DeliveryRoundResult {
    /// The number of events that were accepted, or dropped after their last attempt.
    settled_count: usize,
    /// The failure that stopped delivery before all due events were sent, if any.
    failure: Option<ReceiverWideFailure>,
    /// The stream is paused or disabled.
    is_paused: bool,
}

/// What follows from a receiver's response to one event.
enum DeliveryOutcome {
    /// The event was accepted, or given up after its last attempt.
    Settled,
    /// The event will be retried. Later events are sent meanwhile.
    Postponed,
    /// All deliveries to the receiver must back off.
    ReceiverFailed(ReceiverWideFailure),
}

impl DeliveryRoundResult {
    fn record(&mut self, outcome: DeliveryOutcome) {
        match outcome {
            DeliveryOutcome::Settled => self.settled_count += 1,
            DeliveryOutcome::Postponed => {}
            DeliveryOutcome::ReceiverFailed(failure) => self.failure = Some(failure),
        }
    }
}

/// A task that is aborted when this is dropped.
struct Worker(JoinHandle<()>);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ReceiverDeliveryState {
    /// Returns whether a delivery has failed since the last success. Calls to a failing receiver
    /// have a separate concurrency limit. Compare `is_down`, which takes several failures.
    fn is_failing(&self) -> bool {
        self.last_failed_event.is_some() || self.consecutive_failures > 0
    }

    /// Returns whether the receiver appears to accept no events at all.
    fn is_down(&self) -> bool {
        self.failed_users.len() >= DOWN_AFTER_USERS
            || self.consecutive_failures >= DOWN_AFTER_EVENTS
    }

    fn accept(&mut self, event: EventPosition) {
        self.accepted_events.insert(event);
        self.accepted_count += 1;
        self.last_failed_event = None;
        self.consecutive_failures = 0;
        self.trial_count = 0;
        self.failed_users.clear();
    }

    /// Picks at most one event to send as a test of whether a receiver that was down has recovered.
    /// Odd-numbered tests use the oldest event. Even-numbered tests cycle through all events, in
    /// case the receiver refuses only some events. Picks nothing while an earlier call still runs
    /// in the background.
    fn pick_trial_event<'o>(&mut self, ready: &[&'o PendingEvent]) -> Vec<&'o PendingEvent> {
        self.trial_count += 1;
        if ready.is_empty() || !self.slow_calls.is_empty() {
            return Vec::new();
        }

        let index =
            if self.trial_count % 2 == 1 { 0 } else { (self.trial_count / 2) % ready.len() };
        vec![ready[index]]
    }

    /// Waits until `deadline`. With `wake_early`, also returns when there is new work.
    async fn wait_for_work(
        &mut self,
        deadline: Instant,
        feed_changes: &mut watch::Receiver<u64>,
        wake_early: bool,
    ) {
        loop {
            tokio::select! {
                Some(late) = self.slow_call_tasks.join_next() => {
                    self.late_responses.extend(late.ok());
                    if wake_early {
                        return;
                    }
                }
                // `changed` can't fail, because the channel's sender lives as long as the node.
                _ = feed_changes.changed(), if wake_early => return,
                () = sleep_until(deadline) => return,
            }
        }
    }
}

impl PushDelivery {
    /// Delivers events whenever this node is the leader, until the future is dropped.
    pub fn run(transmitter: Arc<Transmitter>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(Self::manage_workers(transmitter))
    }

    /// Keeps one worker running per push stream while this node is the leader, and none otherwise.
    async fn manage_workers(transmitter: Arc<Transmitter>) {
        let this = Arc::new(Self { transmitter, limiter: CallLimiter::new() });
        let node = &this.transmitter.services.node;
        loop {
            node.wait_until_leader().await;
            let mut workers: HashMap<StreamKey, Worker> = HashMap::new();
            while node.leader_term().is_some() {
                if let Ok(streams) = this.push_streams() {
                    workers.retain(|stream_key, worker| {
                        streams.contains(stream_key) && !worker.0.is_finished()
                    });
                    this.transmitter.retry_schedules.prune(&streams, node);
                    for stream_key in streams {
                        workers.entry(stream_key).or_insert_with_key(|key| this.start_worker(key));
                    }
                }
                sleep(RECONCILE_INTERVAL).await;
            }
            drop(workers);
            this.transmitter.retry_schedules.prune(&[], node);
        }
    }

    fn start_worker(self: &Arc<Self>, stream_key: &StreamKey) -> Worker {
        let supervisor = self.transmitter.services.node.supervisor();
        let state = (Arc::clone(self), stream_key.clone());
        let task = supervisor.supervise("event stream", OnPanic::Restart, state, |(this, key)| {
            Box::pin(this.serve(key))
        });
        Worker(tokio::spawn(task))
    }

    /// Returns all streams that use push delivery.
    fn push_streams(&self) -> Result<Vec<StreamKey>, TablesError> {
        let node = &self.transmitter.services.node;
        let mut streams = Vec::new();
        for (tenant, _) in node.view(|rows, _| issuer::load_all(rows))? {
            for (id, stored) in node.view(|rows, _| stream::list_for_tenant(rows, &tenant))? {
                // Include paused and disabled streams, because their receivers still get
                // `stream-updated`.
                if stored.stream.delivery != Delivery::Poll {
                    streams.push(StreamKey { tenant: tenant.clone(), id, version: stored.version });
                }
            }
        }
        Ok(streams)
    }

    /// Runs the worker of one stream: sends the due events, then waits for a backoff, a retry or
    /// new events.
    async fn serve(&self, stream_key: &StreamKey) {
        let StreamKey { tenant, id, .. } = stream_key;
        let Ok(feed) = self.transmitter.services.feed(tenant) else { return };
        let mut feed_updates = feed.subscribe();
        let mut backoff = INITIAL_BACKOFF;
        let mut delivery_state = ReceiverDeliveryState::default();

        loop {
            // Mark the feed as seen before reading it, so that any later change wakes the worker.
            feed_updates.borrow_and_update();
            let round = self.send_due(stream_key, &mut delivery_state).await;
            let round = round.unwrap_or_else(|reason| DeliveryRoundResult {
                failure: Some(reason.into()),
                ..DeliveryRoundResult::default()
            });
            if round.settled_count > 0 {
                backoff = INITIAL_BACKOFF;
            }

            let now = Instant::now();
            let wake_early = round.failure.is_none() && !round.is_paused;
            let deadline = match round.failure {
                Some(ReceiverWideFailure { reason, retry_after }) => {
                    warn!(%tenant, stream = %id, why = reason, "an event could not be delivered to \
                                                       a receiver, and will be resent");
                    self.transmitter.services.metrics.signals.add("failed");
                    let requested_delay = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
                    let deadline = now + backoff.max(requested_delay);
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                    deadline
                }
                None if round.settled_count > 0 => continue,
                None if round.is_paused => now + PAUSED_POLL_INTERVAL,
                None => self.next_retry_or_poll(stream_key, now),
            };

            delivery_state.wait_for_work(deadline, &mut feed_updates, wake_early).await;
        }
    }

    /// Returns when a worker with nothing to send must wake up if no new event arrives.
    fn next_retry_or_poll(&self, stream_key: &StreamKey, now: Instant) -> Instant {
        let retry_at = self
            .transmitter
            .retry_schedules
            .with_receiver(stream_key, |refused| refused.next_retry());
        // Wait at least `INITIAL_BACKOFF` to avoid a busy loop. A retry may be overdue
        // and still unable to start, because a slow call about the same user is
        // running.
        match retry_at {
            Some(retry_at) => retry_at.max(now + INITIAL_BACKOFF),
            None => now + IDLE_POLL_INTERVAL,
        }
    }

    /// Sends the events that are due.
    async fn send_due(
        &self,
        stream_key: &StreamKey,
        delivery_state: &mut ReceiverDeliveryState,
    ) -> Result<DeliveryRoundResult, String> {
        let node = &self.transmitter.services.node;

        let barrier_result = catch_up(node, Instant::now() + CLUSTER_TIMEOUT).await;
        let barrier_time = barrier_result.map_err(|failure| failure.message.into_owned())?;
        let barrier_instant = Instant::now();
        // Estimates the cluster's current time without another read barrier.
        let now = || barrier_time.plus(DurationMs(barrier_instant.elapsed().as_millis() as u64));

        let mut round = DeliveryRoundResult::default();
        let Some(outbox) = self.read_outbox(stream_key, delivery_state).await? else {
            return Ok(round);
        };
        round.is_paused = outbox.stored.stream.status != Status::Enabled;
        if outbox.needs_renewal() || !delivery_state.accepted_events.is_empty() {
            self.store_progress(&outbox, delivery_state).await?;
        }

        self.handle_late_responses(&outbox, now, delivery_state, &mut round);

        let batch_size = match &outbox.stored.stream.delivery {
            Delivery::Logout { .. } => 1,
            _ => PROGRESS_BATCH_SIZE,
        };

        let queue = self.events_to_send(stream_key, &outbox, delivery_state);

        // How many of this round's settled events the stored progress already covers.
        let mut stored_count = 0;
        for item in queue {
            // Even a full outbox can record its oldest event, which isn't out of order.
            let ack_capacity = outbox.remaining_ack_capacity().max(1);
            if round.failure.is_some() || delivery_state.accepted_events.len() >= ack_capacity {
                // Stop if the receiver has failed, or if the stream has no space to record another
                // accepted event. In the second case, the worker reads the pending events again at
                // once.
                break;
            }
            if !self.is_ready(&outbox, item, delivery_state) {
                continue;
            }
            if delivery_state.slow_calls.len() >= SLOW_CALLS_PER_RECEIVER_MAX {
                // Too many calls to this receiver are still running in the background. Delivery
                // continues when one of them completes.
                break;
            }

            let response = self.send_event(&outbox, item, now(), delivery_state).await?;
            let Some(response) = response else { continue };
            let is_event_specific = false;
            let outcome = self.handle_response(
                &outbox,
                item,
                now(),
                response,
                is_event_specific,
                delivery_state,
            );
            round.record(outcome);

            if round.settled_count - stored_count >= batch_size {
                self.store_progress(&outbox, delivery_state).await?;
                stored_count = round.settled_count;
            }
        }

        if round.settled_count > stored_count {
            self.store_progress(&outbox, delivery_state).await?;
        }
        Ok(round)
    }

    /// Reads the stream's undelivered events, and drops the state of events that are no longer
    /// pending. Returns `None` if the stream was removed or changed.
    async fn read_outbox(
        &self,
        stream_key: &StreamKey,
        delivery_state: &mut ReceiverDeliveryState,
    ) -> Result<Option<Outbox>, String> {
        let StreamKey { tenant, id, version } = stream_key;
        let retries = &self.transmitter.retry_schedules;
        let node = &self.transmitter.services.node;

        let refused_count = retries.refused_count(stream_key);
        let limit = ReadLimit {
            refused_events: refused_count + delivery_state.slow_calls.len(),
            ..ReadLimit::items(EVENTS_PER_SCAN)
        };
        let outbox = Outbox::read(node, tenant, id, limit, delivery_state.cursor.take()).await;
        let Some(outbox) = outbox.map_err(|error| error.to_string())? else { return Ok(None) };
        if outbox.stored.version != *version {
            // The stream has changed since this worker started. Either a new worker delivers its
            // events, or its receiver now polls for them.
            return Ok(None);
        }

        delivery_state.cursor = Some(outbox.cursor());
        delivery_state.accepted_events.retain(|event| outbox.find(*event).is_some());

        // Forget the scheduled retries of events that no longer need delivery. Skip this if
        // `is_full`: the outbox then lists only its oldest event, so the other events would wrongly
        // appear delivered.
        if !outbox.is_full() {
            let due_events: HashSet<EventPosition> =
                outbox.due_events().map(|item| item.position).collect();
            retries.with_receiver(stream_key, |refused| {
                refused.retain(|event| due_events.contains(&event))
            });
        }

        Ok(Some(outbox))
    }

    /// Handles the responses of slow calls that have completed in the background.
    fn handle_late_responses(
        &self,
        outbox: &Outbox,
        now: impl Fn() -> UnixMs,
        delivery_state: &mut ReceiverDeliveryState,
        round: &mut DeliveryRoundResult,
    ) {
        while let Some(late) = delivery_state.slow_call_tasks.try_join_next() {
            delivery_state.late_responses.extend(late.ok());
        }
        for LateResponse { event, response } in std::mem::take(&mut delivery_state.late_responses) {
            let slow_call = delivery_state.slow_calls.remove(&event);
            let Some(item) = outbox.find(event) else { continue };
            // If the receiver accepted other events during the call, a failure is specific to this
            // event.
            let is_event_specific =
                slow_call.is_some_and(|call| call.accepted_before < delivery_state.accepted_count);
            let outcome = self.handle_response(
                outbox,
                item,
                now(),
                response,
                is_event_specific,
                delivery_state,
            );
            round.record(outcome);
        }
    }

    /// Returns the events to try in this round, in order. A receiver that is down gets at most one.
    fn events_to_send<'o>(
        &self,
        stream_key: &StreamKey,
        outbox: &'o Outbox,
        delivery_state: &mut ReceiverDeliveryState,
    ) -> Vec<&'o PendingEvent> {
        // Send new events before events that the receiver has refused earlier. A failing receiver
        // may be called only once a minute, and retries of many refused events could use up all of
        // those calls.
        let retries = &self.transmitter.retry_schedules;
        let (retried, new): (Vec<_>, Vec<_>) = outbox.due_events().partition(|item| {
            retries.with_receiver(stream_key, |refused| refused.contains_event(item.position))
        });
        let mut queue: Vec<&PendingEvent> = new.into_iter().chain(retried).collect();
        if !delivery_state.is_down() {
            return queue;
        }

        queue.retain(|item| self.is_ready(outbox, item, delivery_state));
        delivery_state.pick_trial_event(&queue)
    }

    /// Stores which events the receiver has accepted.
    async fn store_progress(
        &self,
        outbox: &Outbox,
        delivery_state: &ReceiverDeliveryState,
    ) -> Result<(), String> {
        let progress = outbox.progress_after(&delivery_state.accepted_events);
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        let permit = Permit::internal();
        let node = &self.transmitter.services.node;
        let result = outbox.store_progress(&permit, node, progress, deadline).await;
        result.map_err(|failure| failure.message.into_owned())
    }

    /// Returns whether an event may be sent now. An event is held back during its backoff, and
    /// while a slow call about the same user is running, so that account states can't arrive out of
    /// order.
    fn is_ready(
        &self,
        outbox: &Outbox,
        item: &PendingEvent,
        delivery_state: &ReceiverDeliveryState,
    ) -> bool {
        let retries = &self.transmitter.retry_schedules;
        let is_backing_off = retries.is_backing_off(&outbox.stream_key(), item.position);
        let user = item.subject_key();
        let is_accepted = delivery_state.accepted_events.contains(&item.position);
        // A full outbox can't advance past its oldest event, so that event skips its backoff.
        let awaits_retry = is_backing_off && !outbox.is_full();
        let awaits_slow_call = delivery_state.slow_calls.values().any(|call| call.user == user);
        !is_accepted && !awaits_retry && !awaits_slow_call
    }

    /// Returns whether the stream is unchanged since `outbox` was read, and its owner may still
    /// receive events. This is checked before each delivery, because earlier deliveries and the
    /// wait for the limit on concurrent calls may have taken many seconds.
    fn is_current(&self, outbox: &Outbox) -> Result<bool, TablesError> {
        let Outbox { tenant, id, stored, .. } = outbox;
        self.transmitter.services.node.view(|rows, _| {
            let version = stream::load(rows, tenant, id)?.map(|(latest, _)| latest.version);
            Ok(version == Some(stored.version)
                && !has_owner_lost_access(rows, tenant, id, &stored.stream)?)
        })
    }

    /// Sends one event. Returns `None` if the call continues in the background, or if the event
    /// must no longer be sent.
    ///
    /// The outer error means that this node could not read its state or sign the event. The inner
    /// error means that the call got no HTTP response.
    async fn send_event(
        &self,
        outbox: &Outbox,
        item: &PendingEvent,
        now: UnixMs,
        delivery_state: &mut ReceiverDeliveryState,
    ) -> Result<Option<Result<HttpResponse, String>>, String> {
        let Some(url) = outbox.stored.stream.delivery.url() else { return Ok(None) };
        let host_permits = self.limiter.host_permits(url);
        // Acquire the host's permit before the global permit, so that a call that waits for a slow
        // host doesn't hold up calls to other hosts.
        let host_permit = host_permits.acquire(delivery_state.is_failing()).await;
        let global_permit = self.limiter.global_permits.acquire(delivery_state.is_failing()).await;

        if !self.is_current(outbox).map_err(|error| error.to_string())? {
            return Ok(None);
        }

        let token = outbox.sign_token(item, now).map_err(|error| error.to_string())?;
        let message = match &outbox.stored.stream.delivery {
            Delivery::Logout { .. } => {
                let content_type = "application/x-www-form-urlencoded";
                let body = format!("logout_token={token}");
                Message { content_type, body, authorization: None }
            }
            Delivery::Push { authorization, .. } => {
                let content_type = "application/secevent+jwt";
                let authorization = authorization.clone();
                Message { content_type, body: token, authorization }
            }
            Delivery::Poll => return Ok(None),
        };

        let transmitter = Arc::clone(&self.transmitter);
        let url = url.to_owned();
        let mut call = Box::pin(async move { transmitter.http_client.post(&url, &message).await });
        let slow_call_threshold = if delivery_state.slow_calls.is_empty() {
            SLOW_CALL_THRESHOLD
        } else {
            REPEATED_SLOW_CALL_THRESHOLD
        };
        if let Ok(response) = timeout(slow_call_threshold, &mut call).await {
            return Ok(Some(response));
        }

        // The receiver is slow to respond, so continue the call in the background. If
        // `SLOW_CALLS_MAX` calls already run there, keep waiting here instead.
        let slow_permit = Arc::clone(&self.limiter.slow_call_permits).try_acquire_owned();
        let Ok(slow_permit) = slow_permit else { return Ok(Some(call.await)) };
        drop((host_permit, global_permit));

        let event = item.position;
        delivery_state.slow_calls.insert(
            event,
            SlowCall { user: item.subject_key(), accepted_before: delivery_state.accepted_count },
        );
        delivery_state.slow_call_tasks.spawn(async move {
            let response = call.await;
            drop(slow_permit);
            LateResponse { event, response }
        });
        Ok(None)
    }

    /// Records that the receiver has accepted an event, and so counts as healthy again.
    fn record_acceptance(
        &self,
        outbox: &Outbox,
        item: &PendingEvent,
        delivery_state: &mut ReceiverDeliveryState,
    ) {
        self.transmitter.services.metrics.signals.add("told");
        self.transmitter.retry_schedules.with_receiver(&outbox.stream_key(), |refused| {
            refused.is_blocked = false;
            refused.forget(item.position);
            // Treat older events that this event makes obsolete as accepted, so that they
            // are never sent after it.
            for event in outbox.superseded_by(item) {
                refused.forget(event);
                delivery_state.accepted_events.insert(event);
            }
            if delivery_state.is_down() {
                refused.retry_all_now();
            }
        });
        delivery_state.accept(item.position);
    }

    /// Handles a receiver's response to an event.
    ///
    /// `is_event_specific` means that the receiver accepted other events during this call, so a
    /// failure is specific to this event.
    fn handle_response(
        &self,
        outbox: &Outbox,
        item: &PendingEvent,
        now: UnixMs,
        response: Result<HttpResponse, String>,
        is_event_specific: bool,
        delivery_state: &mut ReceiverDeliveryState,
    ) -> DeliveryOutcome {
        let stream_key = outbox.stream_key();
        let retries = &self.transmitter.retry_schedules;
        let (status, message, retry_after) = match response {
            Ok(HttpResponse { status, .. }) if status.is_success() => {
                self.record_acceptance(outbox, item, delivery_state);
                return DeliveryOutcome::Settled;
            }
            Ok(HttpResponse { status, body_excerpt, retry_delay }) => {
                (Some(status), format!("{status} {body_excerpt}"), retry_delay)
            }
            Err(reason) => (None, reason, None),
        };

        // Decide whether the failure is specific to this event. If not, all events back off.
        let is_refused = status.is_some_and(|status| !is_unavailable(status));
        let is_repeated_failure = delivery_state.last_failed_event == Some(item.position);
        delivery_state.last_failed_event = Some(item.position);
        let is_down = delivery_state.is_down() || outbox.is_full();
        let was_postponed =
            retries.with_receiver(&stream_key, |refused| refused.contains_event(item.position));
        let should_postpone =
            is_refused || is_event_specific || was_postponed || (is_repeated_failure && !is_down);
        if !should_postpone || status.is_some_and(refuses_sender) {
            retries.with_receiver(&stream_key, |refused| {
                refused.is_blocked = true;
                refused.record_failure(outbox.jti(item.position), item.short_type(), &message, now);
            });
            return DeliveryOutcome::ReceiverFailed(ReceiverWideFailure {
                reason: message,
                retry_after,
            });
        }

        // Postpone only this event, so that later events can be sent.
        delivery_state.last_failed_event = None;
        if !was_postponed {
            delivery_state.consecutive_failures += 1;
            delivery_state.failed_users.insert(item.subject_key());
        }

        let code = status.map_or("unavailable".to_owned(), |status| status.as_str().to_owned());
        let cause = RefusalCause { code, message, is_refused };
        let will_retry = record_refusal(&self.transmitter, outbox, item, now, &cause);
        if !will_retry {
            // The event has failed its last attempt and is given up. Treat it as accepted, so that
            // the stream's position advances past it.
            delivery_state.accepted_events.insert(item.position);
            return DeliveryOutcome::Settled;
        }

        let is_blocked = delivery_state.is_down();
        retries.with_receiver(&stream_key, |refused| refused.is_blocked = is_blocked);
        if is_blocked {
            let reason = format!("it accepts no event, the last failed with {}", cause.message);
            DeliveryOutcome::ReceiverFailed(ReceiverWideFailure { reason, retry_after })
        } else {
            DeliveryOutcome::Postponed
        }
    }
}

/// Returns whether the status means that the receiver or its proxy can't accept any event now.
/// Other error statuses may be specific to one event (RFC 8935 §4).
fn is_unavailable(status: StatusCode) -> bool {
    let temporary_statuses = [
        StatusCode::REQUEST_TIMEOUT,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ];
    refuses_sender(status) || temporary_statuses.contains(&status)
}

/// Returns whether this HTTP status means that the receiver currently rejects all of Jeton's
/// requests, rather than one particular event.
fn refuses_sender(status: StatusCode) -> bool {
    [StatusCode::UNAUTHORIZED, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS]
        .contains(&status)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::Position;

    use super::*;

    #[test]
    fn receiver_is_not_considered_down_when_a_few_events_about_one_user_fail() {
        let mut delivery_state = ReceiverDeliveryState::default();
        for _ in 1..DOWN_AFTER_EVENTS {
            delivery_state.consecutive_failures += 1;
            delivery_state.failed_users.insert("alice".to_owned());
            assert!(!delivery_state.is_down());
        }

        delivery_state.failed_users.extend(["bob".to_owned(), "carol".to_owned()]);
        assert!(delivery_state.is_down() && delivery_state.is_failing());

        delivery_state.accept(EventPosition::last_in_command(Position(7)));
        assert!(!delivery_state.is_down() && !delivery_state.is_failing());
    }
}
