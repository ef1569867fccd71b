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

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::http::{StatusCode, Uri};
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::issuer;
use jeton_core::stream::{self, Delivery, EventPosition, Status};
use jeton_core::tables::TablesError;
use jeton_server_base::access::stream_owners::is_cut_off;
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::http_client::{HttpResponse, Message};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::warn;

use super::Transmitter;
use super::outbox::{Item, Outbox, OutboxRead, ReadLimit};
use super::report_refusal::{RefusalCause, refuse};
use crate::signals::retry_schedule::Name;

/// Interval at which the node checks its leadership and the set of push streams.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum concurrent calls to healthy receivers.
const CALLS_MAX: usize = 64;
/// Maximum concurrent calls to failing receivers, which did not accept their last event and may
/// stall a call.
const FAILING_MAX: usize = 16;
/// Maximum concurrent calls per host to healthy receivers.
const AT_HOST_MAX: usize = 8;
/// Maximum concurrent calls per host to failing receivers. Healthy receivers never wait for these
/// calls.
const FAILING_AT_HOST_MAX: usize = 4;
/// Events after which a receiver's progress is stored. For logouts it is stored after each event: a
/// receiver may treat a repeated one as an attack.
const NOTED_EVERY: usize = 16;
/// Events per scan for one receiver, excluding refused events. They stay in memory while the worker
/// waits for a permit.
const ITEMS: usize = NOTED_EVERY;
/// The backoff after the first failed call. Each further failure doubles it.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest backoff after a failed call.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Upper limit for a receiver's `Retry-After`.
const WANTED_PAUSE_MAX: Duration = Duration::from_secs(60 * 60);
/// A call that takes longer continues in the background, and stops blocking other events.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// The slow-call threshold while another call to the receiver is already slow.
const SLOW_SOON: Duration = Duration::from_millis(50);
/// Maximum background calls, in total and per receiver. At the limit, the next event waits.
const SLOW_MAX: usize = 64;
const SLOW_OF_ONE: usize = 8;
/// A receiver counts as down after consecutive failures for this many users. Its next event then
/// waits for a backoff.
const USERS_OF_ALL: usize = 3;
/// A receiver also counts as down after this many consecutive failed events.
const EVENTS_OF_ALL: usize = 16;
/// How often the leader checks a receiver without new events, to renew its progress.
const IDLE: Duration = Duration::from_secs(600);
/// Poll interval for a paused or disabled stream, which can only receive `stream-updated`.
const QUIET: Duration = Duration::from_secs(10);
/// Timeout for a read barrier, and for storing progress.
const NOTED_WITHIN: Duration = Duration::from_secs(5);

/// Runs one worker per push receiver on the leader.
pub struct PushDelivery {
    transmitter: Arc<Transmitter>,
    turns: Turns,
}

/// Limits concurrent calls, in total and per host.
struct Turns {
    everywhere: CallPermits,
    slow: Arc<Semaphore>,
    hosts: Mutex<HashMap<String, Weak<CallPermits>>>,
}

/// Separate permit pools, so that failing receivers can't starve healthy ones.
struct CallPermits {
    others: Semaphore,
    failing: Semaphore,
}

impl CallPermits {
    fn new(others: usize, failing: usize) -> Self {
        Self { others: Semaphore::new(others), failing: Semaphore::new(failing) }
    }

    async fn turn(&self, is_failing: bool) -> Option<SemaphorePermit<'_>> {
        let line = if is_failing { &self.failing } else { &self.others };
        line.acquire().await.ok()
    }
}

impl Turns {
    fn new() -> Self {
        let everywhere = CallPermits::new(CALLS_MAX, FAILING_MAX);
        Self { everywhere, slow: Arc::new(Semaphore::new(SLOW_MAX)), hosts: Mutex::default() }
    }

    fn at_host(&self, url: &str) -> Arc<CallPermits> {
        let url: Option<Uri> = url.parse().ok();
        let host = url.as_ref().and_then(Uri::host).unwrap_or_default();
        let mut hosts = self.hosts.lock();
        if let Some(turns) = hosts.get(host).and_then(Weak::upgrade) {
            return turns;
        }
        hosts.retain(|_, turns| turns.strong_count() > 0);
        let turns = Arc::new(CallPermits::new(AT_HOST_MAX, FAILING_AT_HOST_MAX));
        hosts.insert(host.to_owned(), Arc::downgrade(&turns));
        turns
    }
}

/// A worker's state, based on the receiver's recent responses.
#[derive(Default)]
struct ReceiverHealth {
    /// Where the next outbox scan resumes.
    known: Option<OutboxRead>,
    /// Accepted events whose acknowledgement is not stored yet.
    accepted: HashSet<EventPosition>,
    /// The total number of accepted events.
    count: u64,
    /// The event that failed last. It gets a second attempt before the others.
    failed: Option<EventPosition>,
    /// The number of events postponed since the last success. `failed_users` holds their users.
    in_a_row: usize,
    users: HashSet<String>,
    /// Probes sent since the last success.
    probes: usize,
    /// Background calls, each with its event's user and the `accepted_count` at its start.
    slow: HashMap<EventPosition, (String, u64)>,
    calls: JoinSet<LateResponse>,
    late: Vec<LateResponse>,
}

/// The response to a slow call.
struct LateResponse {
    event: EventPosition,
    answered: Result<HttpResponse, String>,
}

/// A failure that delays all events of a receiver.
struct Pause {
    why: String,
    /// The minimum delay that the receiver requested.
    after: Option<Duration>,
}

impl From<String> for Pause {
    fn from(why: String) -> Self {
        Self { why, after: None }
    }
}

/// The result of one round of calls to a receiver.
#[derive(Default)]
struct Run {
    /// The number of events that were settled.
    received: usize,
    /// Why the round ended early.
    failed: Option<Pause>,
    /// The stream is paused or disabled.
    is_quiet: bool,
}

/// A task that is aborted when this is dropped.
struct Worker(JoinHandle<()>);

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ReceiverHealth {
    fn is_failing(&self) -> bool {
        self.failed.is_some() || self.in_a_row > 0
    }

    /// Returns whether the receiver appears to accept no events at all.
    fn accepts_none(&self) -> bool {
        self.users.len() >= USERS_OF_ALL || self.in_a_row >= EVENTS_OF_ALL
    }

    fn accept(&mut self, event: EventPosition) {
        self.accepted.insert(event);
        self.count += 1;
        self.failed = None;
        self.in_a_row = 0;
        self.probes = 0;
        self.users.clear();
    }

    /// Picks an event to probe whether the receiver has recovered. Alternates between the oldest
    /// event and each of the others, since the receiver may refuse only some.
    fn probe<'o>(&mut self, ready: &[&'o Item]) -> Vec<&'o Item> {
        self.probes += 1;
        let nth = if self.probes % 2 == 1 { 0 } else { self.probes / 2 % ready.len().max(1) };
        let is_free = self.slow.is_empty();
        ready.get(nth).filter(|_| is_free).copied().into_iter().collect()
    }

    /// Waits until `deadline`. With `wake_early`, also returns when there is new work.
    async fn rest(&mut self, until: Instant, wakes: &mut watch::Receiver<u64>, is_awake: bool) {
        loop {
            tokio::select! {
                Some(late) = self.calls.join_next() => {
                    self.late.extend(late.ok());
                    if is_awake {
                        return;
                    }
                }
                // The sender of this channel exists as long as the node.
                _ = wakes.changed(), if is_awake => return,
                () = sleep_until(until) => return,
            }
        }
    }
}

impl PushDelivery {
    /// Delivers events whenever this node is the leader, until the future is dropped.
    pub fn run(transmitter: Arc<Transmitter>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(Self::manage_workers(transmitter))
    }

    async fn manage_workers(transmitter: Arc<Transmitter>) {
        let this = Arc::new(Self { transmitter, turns: Turns::new() });
        let mut workers: HashMap<Name, Worker> = HashMap::new();
        loop {
            let node = &this.transmitter.services.node;
            if node.status().leader != Some(node.id()) {
                workers.clear();
                this.transmitter.retries.tidy(&[], node);
            } else if let Ok(wanted) = this.wanted() {
                workers.retain(|name, worker| wanted.contains(name) && !worker.0.is_finished());
                this.transmitter.retries.tidy(&wanted, node);
                for name in wanted {
                    workers.entry(name).or_insert_with_key(|name| {
                        let this = Arc::clone(&this);
                        let name = name.clone();
                        Worker(tokio::spawn(async move { this.serve(&name).await }))
                    });
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns all streams that use push delivery.
    fn wanted(&self) -> Result<Vec<Name>, TablesError> {
        let node = &self.transmitter.services.node;
        let mut wanted = Vec::new();
        for (tenant, _) in node.view(|rows, _| issuer::all(rows))? {
            for (id, kept) in node.view(|rows, _| stream::of_tenant(rows, &tenant))? {
                // A stream that is not enabled is included: its receiver is notified of that.
                if kept.stream.delivery != Delivery::Poll {
                    wanted.push((tenant.clone(), id, kept.version));
                }
            }
        }
        Ok(wanted)
    }

    async fn serve(&self, name: &Name) {
        let (tenant, id, _) = name;
        let Ok(feed) = self.transmitter.services.feed(tenant) else { return };
        let mut wakes = feed.wakes();
        let mut pause = PAUSE;
        let mut health = ReceiverHealth::default();
        loop {
            wakes.borrow_and_update();
            let run = self.send_due(name, &mut health).await;
            let run = run.unwrap_or_else(|why| Run { failed: Some(why.into()), ..Run::default() });
            if run.received > 0 {
                pause = PAUSE;
            }
            let now = Instant::now();
            let (until, is_awake) = match run.failed {
                Some(Pause { why, after }) => {
                    warn!(%tenant, stream = %id, why, "an event could not be delivered to a \
                                                       receiver, and will be resent");
                    self.transmitter.services.metrics.signals.add("failed");
                    let wanted = after.unwrap_or_default().min(WANTED_PAUSE_MAX);
                    let until = now + pause.max(wanted);
                    pause = (pause * 2).min(PAUSE_MAX);
                    (until, false)
                }
                None if run.received > 0 => continue,
                None if run.is_quiet => (now + QUIET, false),
                None => {
                    let again = self.transmitter.retries.of(name, |refused| refused.next());
                    // An event may also wait for a call about the same user.
                    (again.map_or(now + IDLE, |again| again.max(now + PAUSE)), true)
                }
            };
            health.rest(until, &mut wakes, is_awake).await;
        }
    }

    /// Sends the events that are due.
    async fn send_due(&self, name: &Name, health: &mut ReceiverHealth) -> Result<Run, String> {
        let (tenant, id, version) = name;
        let retries = &self.transmitter.retries;
        let node = &self.transmitter.services.node;
        let caught_up = catch_up(node, Instant::now() + NOTED_WITHIN).await;
        let began = caught_up.map_err(|failure| failure.message.into_owned())?;
        let since = Instant::now();
        let now = || began.plus(DurationMs(since.elapsed().as_millis() as u64));
        let postponed = retries.of(name, |refused| refused.count());
        let reach = ReadLimit { refused: postponed + health.slow.len(), ..ReadLimit::items(ITEMS) };
        let outbox = Outbox::read(node, tenant, id, reach, health.known.take()).await;
        let mut run = Run::default();
        let Some(outbox) = outbox.map_err(|error| error.to_string())? else { return Ok(run) };
        if outbox.kept.version != *version {
            // The stream has changed: another worker serves it, or it is polled now.
            return Ok(run);
        }
        run.is_quiet = outbox.kept.stream.status != Status::Enabled;
        health.known = Some(outbox.known());
        health.accepted.retain(|event| outbox.find(*event).is_some());
        // Forgets the retry times of events that are no longer in the feed. A full outbox contains
        // the first event alone.
        if !outbox.is_full() {
            let due: HashSet<EventPosition> = outbox.due().map(|item| item.position).collect();
            retries.of(name, |refused| refused.retain(|event| due.contains(&event)));
        }
        if outbox.is_to_be_renewed() || !health.accepted.is_empty() {
            self.note(&outbox, health).await?;
        }
        while let Some(late) = health.calls.try_join_next() {
            health.late.extend(late.ok());
        }
        for LateResponse { event, answered } in std::mem::take(&mut health.late) {
            let begun = health.slow.remove(&event);
            let Some(item) = outbox.find(event) else { continue };
            // The receiver accepted other events meanwhile, so the failure is specific to this
            // event.
            let fails_alone = begun.is_some_and(|(_, count)| count < health.count);
            match self.settle(&outbox, item, now(), answered, fails_alone, health) {
                Ok(is_done) => run.received += usize::from(is_done),
                Err(pause) => run.failed = Some(pause),
            }
        }
        let noted_every = match &outbox.kept.stream.delivery {
            Delivery::Logout { .. } => 1,
            _ => NOTED_EVERY,
        };
        // New events go first. Otherwise many refused ones, each of which is due once an hour,
        // would take all calls of a receiver that gets only one in a minute.
        let (again, new): (Vec<_>, Vec<_>) =
            outbox.due().partition(|item| retries.of(name, |refused| refused.has(item.position)));
        let mut queue: Vec<&Item> = new.into_iter().chain(again).collect();
        if health.accepts_none() {
            queue.retain(|item| self.is_ready(&outbox, item, health));
            queue = health.probe(&queue);
        }
        let mut noted = 0;
        for item in queue {
            if run.failed.is_some() || health.accepted.len() >= outbox.room().max(1) {
                // Further acknowledgements would not fit. The next scan starts immediately.
                break;
            }
            if !self.is_ready(&outbox, item, health) {
                continue;
            }
            if health.slow.len() >= SLOW_OF_ONE {
                // The next scan starts when a background call completes.
                break;
            }
            let answered = self.call(&outbox, item, now(), health).await?;
            let Some(answered) = answered else { continue };
            match self.settle(&outbox, item, now(), answered, false, health) {
                Ok(is_done) => run.received += usize::from(is_done),
                Err(pause) => run.failed = Some(pause),
            }
            if run.received - noted >= noted_every {
                self.note(&outbox, health).await?;
                noted = run.received;
            }
        }
        if run.received > noted {
            self.note(&outbox, health).await?;
        }
        Ok(run)
    }

    /// Stores which events the receiver has accepted.
    async fn note(&self, outbox: &Outbox, health: &ReceiverHealth) -> Result<(), String> {
        let progress = outbox.progress_after(&health.accepted);
        let until = Instant::now() + NOTED_WITHIN;
        let permit = Permit::of_node();
        let node = &self.transmitter.services.node;
        let noted = outbox.note(&permit, node, progress, until).await;
        noted.map_err(|failure| failure.message.into_owned())
    }

    /// Returns whether an event may be sent now. It waits for a slow call about the same user, so
    /// that an old account state can't overtake a newer one.
    fn is_ready(&self, outbox: &Outbox, item: &Item, health: &ReceiverHealth) -> bool {
        let retries = &self.transmitter.retries;
        let waits = retries.of(&outbox.name(), |refused| refused.waits(item.position));
        let user = item.about();
        !health.accepted.contains(&item.position)
            && (!waits || outbox.is_full())
            && health.slow.values().all(|(other, _)| *other != user)
    }

    /// Whether the stream and its owner's permission are unchanged. A round of calls, and the wait
    /// for a permit, may take many seconds.
    fn is_current(&self, outbox: &Outbox) -> Result<bool, TablesError> {
        let Outbox { tenant, id, kept, .. } = outbox;
        self.transmitter.services.node.view(|rows, _| {
            let version = stream::of(rows, tenant, id)?.map(|(now, _)| now.version);
            Ok(version == Some(kept.version) && !is_cut_off(rows, tenant, id, &kept.stream)?)
        })
    }

    /// Sends one event. Returns `None` if the call continues in the background, or if the event
    /// must no longer be sent.
    async fn call(
        &self,
        outbox: &Outbox,
        item: &Item,
        now: UnixMs,
        health: &mut ReceiverHealth,
    ) -> Result<Option<Result<HttpResponse, String>>, String> {
        let Some(url) = outbox.kept.stream.delivery.url() else { return Ok(None) };
        let at_host = self.turns.at_host(url);
        // First the host's permit, then the general one: a call that waits for a slow host must not
        // take a general permit from others.
        let own = at_host.turn(health.is_failing()).await;
        let turn = self.turns.everywhere.turn(health.is_failing()).await;
        if !self.is_current(outbox).map_err(|error| error.to_string())? {
            return Ok(None);
        }
        let token = outbox.token(item, now).map_err(|error| error.to_string())?;
        let message = match &outbox.kept.stream.delivery {
            Delivery::Logout { .. } => {
                let kind = "application/x-www-form-urlencoded";
                let body = format!("logout_token={token}");
                Message { kind, body, authorization: None }
            }
            Delivery::Push { authorization, .. } => {
                let kind = "application/secevent+jwt";
                let authorization = authorization.clone();
                Message { kind, body: token, authorization }
            }
            Delivery::Poll => return Ok(None),
        };
        let transmitter = Arc::clone(&self.transmitter);
        let url = url.to_owned();
        let mut call = Box::pin(async move { transmitter.http_client.post(&url, &message).await });
        let patience = if health.slow.is_empty() { SLOW_AFTER } else { SLOW_SOON };
        if let Ok(answered) = timeout(patience, &mut call).await {
            return Ok(Some(answered));
        }
        let place = Arc::clone(&self.turns.slow).try_acquire_owned();
        let Ok(place) = place else { return Ok(Some(call.await)) };
        drop((own, turn));
        let event = item.position;
        health.slow.insert(event, (item.about(), health.count));
        health.calls.spawn(async move {
            let answered = call.await;
            drop(place);
            LateResponse { event, answered }
        });
        Ok(None)
    }

    /// Handles a response. Returns `true` if the event is settled, and `false` if it will be
    /// retried. `fails_alone` means that the receiver accepted other events during the call.
    fn settle(
        &self,
        outbox: &Outbox,
        item: &Item,
        now: UnixMs,
        answered: Result<HttpResponse, String>,
        fails_alone: bool,
        health: &mut ReceiverHealth,
    ) -> Result<bool, Pause> {
        let name = outbox.name();
        let retries = &self.transmitter.retries;
        let (status, words, after) = match answered {
            Ok(HttpResponse { status, .. }) if status.is_success() => {
                self.transmitter.services.metrics.signals.add("told");
                retries.of(&name, |refused| {
                    refused.all_wait = false;
                    refused.forget(item.position);
                    for event in outbox.made_void_by(item) {
                        refused.forget(event);
                        health.accepted.insert(event);
                    }
                    if health.accepts_none() {
                        refused.hurry();
                    }
                });
                health.accept(item.position);
                return Ok(true);
            }
            Ok(HttpResponse { status, why, after }) => {
                (Some(status), format!("{status} {why}"), after)
            }
            Err(why) => (None, why, None),
        };
        let is_refused = status.is_some_and(|status| !is_unavailable(status));
        let is_repeated = health.failed.replace(item.position) == Some(item.position);
        let is_down = health.accepts_none() || outbox.is_full();
        let is_known = retries.of(&name, |refused| refused.has(item.position));
        let is_postponed = is_refused || fails_alone || is_known || (is_repeated && !is_down);
        if !is_postponed || status.is_some_and(is_about_caller) {
            retries.of(&name, |refused| {
                refused.all_wait = true;
                refused.fail(outbox.jti(item.position), item.event(), &words, now);
            });
            return Err(Pause { why: words, after });
        }
        health.failed = None;
        if !is_known {
            health.in_a_row += 1;
            health.users.insert(item.about());
        }
        let code = status.map_or("unavailable".to_owned(), |status| status.as_str().to_owned());
        let why = RefusalCause { code, words, is_refused };
        if !refuse(&self.transmitter, outbox, item, now, &why) {
            health.accepted.insert(item.position);
            return Ok(true);
        }
        let all_wait = health.accepts_none();
        retries.of(&name, |refused| refused.all_wait = all_wait);
        if all_wait {
            let why = format!("it accepts no event, the last failed with {}", why.words);
            Err(Pause { why, after })
        } else {
            Ok(false)
        }
    }
}

/// Whether a receiver or its proxy was not available. Other errors may concern the event alone (RFC
/// 8935 §4).
fn is_unavailable(status: StatusCode) -> bool {
    let temporary = [
        StatusCode::REQUEST_TIMEOUT,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
        StatusCode::GATEWAY_TIMEOUT,
    ];
    is_about_caller(status) || temporary.contains(&status)
}

/// Returns whether the status refuses the sender, regardless of the event.
fn is_about_caller(status: StatusCode) -> bool {
    [StatusCode::UNAUTHORIZED, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS]
        .contains(&status)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::Position;

    use super::*;

    #[test]
    fn a_receiver_that_fails_for_one_user_is_not_down() {
        let mut health = ReceiverHealth::default();
        for _ in 1..EVENTS_OF_ALL {
            health.in_a_row += 1;
            health.users.insert("alice".to_owned());
            assert!(!health.accepts_none());
        }
        health.users.extend(["bob".to_owned(), "carol".to_owned()]);
        assert!(health.accepts_none() && health.is_failing());
        health.accept(EventPosition::all_of(Position(7)));
        assert!(!health.accepts_none() && !health.is_failing());
    }
}
