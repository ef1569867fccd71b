//! The leader sends events to the receivers that want to be called. Each receiver gets one event at
//! a time, in order; many receivers are called at once. An event that is refused, or that takes
//! long, holds back no other: see [`crate::signals::retry_schedule`].
//!
//! | the leader crashes | what the new leader does |
//! |---|---|
//! | before the receiver has answered | sends the event again, with the same `jti` |
//! | after the answer, before the progress is stored | sends the last few events again |
//! | after that | continues with the next event |
//!
//! Before it looks for events, the node waits for a read barrier. So a former leader that was cut
//! off sends nothing that the new leader has already sent.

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

/// How often the node checks whether it leads, and which receivers want to be called.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Calls at the same time, to all receivers that are not failing.
const CALLS_MAX: usize = 64;
/// The same to failing receivers, which did not accept their last event: they may keep a call
/// waiting.
const FAILING_MAX: usize = 16;
/// Calls at the same time to one host, for receivers that are not failing.
const AT_HOST_MAX: usize = 8;
/// The same for failing receivers. Calls to the others don't wait for these.
const FAILING_AT_HOST_MAX: usize = 4;
/// Events after which a receiver's progress is stored. For logouts it is stored after each event: a
/// receiver may treat a repeated one as an attack.
const NOTED_EVERY: usize = 16;
/// Events that one look finds for a receiver, besides those that it has refused. They stay in
/// memory while the receiver waits for its turn.
const ITEMS: usize = NOTED_EVERY;
/// The pause after the first failed call. Each further failure doubles it.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest pause after a failed call.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause that a receiver can demand.
const WANTED_PAUSE_MAX: Duration = Duration::from_secs(60 * 60);
/// A call that takes longer holds back no other event.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// The same while another call to the receiver takes long.
const SLOW_SOON: Duration = Duration::from_millis(50);
/// Calls that take longer, to all receivers and to one. Beyond them, the next event waits.
const SLOW_MAX: usize = 64;
const SLOW_OF_ONE: usize = 8;
/// A receiver that accepts no event of so many users in a row is taken to accept none at all. It
/// gets the next one only after a pause.
const USERS_OF_ALL: usize = 3;
/// The same for so many events, whomever they are about.
const EVENTS_OF_ALL: usize = 16;
/// How often the leader checks a receiver without new events, to renew its progress.
const IDLE: Duration = Duration::from_secs(600);
/// The same for a paused or disabled receiver. The only event that it may get is the notice about
/// that.
const QUIET: Duration = Duration::from_secs(10);
/// How long the cluster may take to confirm a read or to store progress.
const NOTED_WITHIN: Duration = Duration::from_secs(5);

/// The leader's workers, one for each receiver that wants to be called.
pub struct PushDelivery {
    transmitter: Arc<Transmitter>,
    turns: Turns,
}

/// Limits how many calls run at the same time, in all and to each host.
struct Turns {
    everywhere: CallPermits,
    slow: Arc<Semaphore>,
    hosts: Mutex<HashMap<String, Weak<CallPermits>>>,
}

/// Permits for calls: those to failing receivers don't take any from the others.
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

/// How a receiver has answered recently.
#[derive(Default)]
struct ReceiverHealth {
    /// What the last look has found.
    known: Option<OutboxRead>,
    /// Accepted events, until the cluster has stored that.
    accepted: HashSet<EventPosition>,
    /// How many it has accepted.
    count: u64,
    /// The event that failed last. It gets a second attempt before the others.
    failed: Option<EventPosition>,
    /// How many events it has postponed since it accepted one, and the users that they are about.
    in_a_row: usize,
    users: HashSet<String>,
    /// Attempts since then to find an event that it accepts.
    probes: usize,
    /// Calls that take long, with the events' users and `count` at their begin.
    slow: HashMap<EventPosition, (String, u64)>,
    calls: JoinSet<LateResponse>,
    late: Vec<LateResponse>,
}

/// The answer to a call that took long.
struct LateResponse {
    event: EventPosition,
    answered: Result<HttpResponse, String>,
}

/// All events of a receiver wait.
struct Pause {
    why: String,
    /// For at least so long, as the receiver wants it.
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
    /// Number of events that it has received.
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

    /// Whether it seems to accept no event at all.
    fn accepts_none(&self) -> bool {
        self.users.len() >= USERS_OF_ALL || self.in_a_row >= EVENTS_OF_ALL
    }

    fn accept(&mut self, event: EventPosition) {
        self.accepted.insert(event);
        self.count += 1;
        (self.failed, self.in_a_row, self.probes) = (None, 0, 0);
        self.users.clear();
    }

    /// Chooses the event that shows whether the receiver accepts events again: the oldest one, and
    /// in turn each other, since it may refuse only some.
    fn probe<'o>(&mut self, ready: &[&'o Item]) -> Vec<&'o Item> {
        self.probes += 1;
        let nth = if self.probes % 2 == 1 { 0 } else { self.probes / 2 % ready.len().max(1) };
        let is_free = self.slow.is_empty();
        ready.get(nth).filter(|_| is_free).copied().into_iter().collect()
    }

    /// Waits until then, or until there is something new to do if it `is_awake`.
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
    /// Calls receivers whenever this node leads, until it is dropped.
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

    /// All streams whose receivers want to be called.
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
            // It accepted others meanwhile, so it fails only for this one.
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
                // The others would not fit: the next look comes at once.
                break;
            }
            if !self.is_ready(&outbox, item, health) {
                continue;
            }
            if health.slow.len() >= SLOW_OF_ONE {
                // One of its calls must end first: the next look comes then.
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

    /// Whether an event may be sent now. While a call takes long, other events of the same user
    /// wait for it: an old state of an account must not overtake a newer one.
    fn is_ready(&self, outbox: &Outbox, item: &Item, health: &ReceiverHealth) -> bool {
        let retries = &self.transmitter.retries;
        let waits = retries.of(&outbox.name(), |refused| refused.waits(item.position));
        let user = item.about();
        !health.accepted.contains(&item.position)
            && (!waits || outbox.is_full())
            && health.slow.values().all(|(other, _)| *other != user)
    }

    /// Whether the stream and its owner's permission are unchanged. A round of calls, and the wait
    /// for a turn, may take many seconds.
    fn is_current(&self, outbox: &Outbox) -> Result<bool, TablesError> {
        let Outbox { tenant, id, kept, .. } = outbox;
        self.transmitter.services.node.view(|rows, _| {
            let version = stream::of(rows, tenant, id)?.map(|(now, _)| now.version);
            Ok(version == Some(kept.version) && !is_cut_off(rows, tenant, id, &kept.stream)?)
        })
    }

    /// Calls the receiver with one event. `None`: the call takes long, and continues beside others,
    /// or the event must no longer be sent.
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

    /// Draws the consequences of an answer. Returns whether the event is done; otherwise it is sent
    /// again later. `fails_alone`: the receiver has accepted others since the call began.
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
    use StatusCode as Is;
    let temporary =
        [Is::REQUEST_TIMEOUT, Is::BAD_GATEWAY, Is::SERVICE_UNAVAILABLE, Is::GATEWAY_TIMEOUT];
    is_about_caller(status) || temporary.contains(&status)
}

/// Whether it refuses the caller, whatever the event.
fn is_about_caller(status: StatusCode) -> bool {
    use StatusCode as Is;
    [Is::UNAUTHORIZED, Is::TOO_EARLY, Is::TOO_MANY_REQUESTS].contains(&status)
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
