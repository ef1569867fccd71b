//! Watches revocations across nodes, without gaps, repetitions or changes of order.
//!
//! ```text
//!  snapshot ─▶ watch from its cursor ─▶ events …, echoes … ─▶ (broken, silent) ─▶ another node,
//!                   ▲──────────────────────── from the last cursor received ─────────────────┘
//! ```
//!
//! The watcher sends probes as long as the stream is open. An echo proves that the node had applied
//! everything that was committed when the probe was sent. The watcher's age is the time since then,
//! by its own monotonic clock. So neither a node that is cut off nor a watcher that was paused can
//! look fresh.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jeton_types::feed::{FeedEntry, Horizon};
use jeton_types::ids::{Position, UnixMs};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::watch_service_client::WatchServiceClient;
use jeton_wire::watch::FeedPlace;
use jeton_wire::{Failure, Violation, watch as wire};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use v1::watch_response::Response;

use crate::admin::is_denied;
use crate::client::tenant::Tenant;
use crate::entropy;
use crate::error::Error;
use crate::transport::headers::KeyedChannel;
use crate::transport::node;

/// The initial bound of the reconnect backoff. It doubles after each round through all nodes.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of times that the backoff doubles while all nodes are down or refuse the
/// watch.
const DOUBLINGS_MAX: u32 = 4;
/// How long the watch must fail before the first warning. Further warnings follow at an interval.
const WARN_AFTER: Duration = Duration::from_secs(3);
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The timeout for a whole snapshot.
const SNAPSHOT_TIME: Duration = Duration::from_secs(60);
/// The maximum number of unacknowledged probes. At this limit the watcher stops probing.
const PROBES_MAX: usize = 32;

/// The starting point of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begin {
    /// Starts with a snapshot of all revocations in force.
    Snapshot,
    /// Starts with the next event.
    Now,
    /// Resumes after a cursor from [`Watcher::place`].
    At(FeedPlace),
}

/// A notification from a [`Watcher`].
#[derive(Debug, Clone, PartialEq)]
pub enum Notice {
    /// A snapshot of all revocations in force, which replaces all earlier notices. It is the first
    /// notice with [`Begin::Snapshot`]. Another snapshot follows if the watcher's cursor is more
    /// than 24 hours old or belongs to another cluster.
    Snapshot {
        /// The entries, in the order in which to apply them.
        entries: Vec<FeedEntry>,
        /// The cursor at which the snapshot is complete.
        place: FeedPlace,
    },
    /// The changes of one command.
    Changed(FeedEntry),
    /// The watcher has returned everything that was committed when a probe was sent. This notice
    /// pauses while the cluster is still writing the events of a large revocation.
    Fresh {
        /// When the probe was sent, by this process's monotonic clock.
        sent: Instant,
        /// The cursor from which to resume.
        place: FeedPlace,
    },
}

/// A stream that yields every revocation of a tenant once, in order. See [`Tenant::watch`].
pub struct Watcher {
    tenant: Tenant,
    /// The cursor from which to resume, or `None` to start with a snapshot or the next event.
    place: Option<FeedPlace>,
    snapshot: bool,
    probe_every: Duration,
    silence_max: Duration,
    /// The endpoint that the watcher tried last.
    uri: Arc<str>,
    /// The endpoint to try next.
    next: usize,
    /// The number of failed nodes since the last message.
    left: u32,
    /// When to log that no node can be watched.
    warn_at: Option<Instant>,
    open: Option<OpenStream>,
    why: Option<String>,
    /// The send time of the latest acknowledged probe, on [`crate::Config::clock`].
    pub(crate) confirmed: Duration,
    /// The horizon in the newest echo.
    pub(crate) horizon: Horizon,
    /// When the cluster was formed, from the latest echo. Tokens with an earlier `iat` have
    /// positions of another cluster.
    pub(crate) formed_at: UnixMs,
    /// Whether the newest echo has reported that a sweep has yet to write events.
    pub(crate) is_incomplete: bool,
}

struct OpenStream {
    requests: mpsc::Sender<v1::WatchRequest>,
    responses: Streaming<v1::WatchResponse>,
    /// The unacknowledged probes: each nonce, and its send time on tokio's and the configured
    /// clock.
    sent: VecDeque<(u64, Instant, Duration)>,
    nonce: u64,
    probe_at: Instant,
    /// When the node last sent anything.
    last_message_at: Instant,
}

impl Tenant {
    /// Watches revocations, starting at `begin`. The client sends a probe every `probe_every`. If a
    /// node sends nothing for `silence_max`, the client switches to another one.
    #[must_use]
    pub fn watch(&self, begin: Begin, probe_every: Duration, silence_max: Duration) -> Watcher {
        let place = match begin {
            Begin::At(place) => Some(place),
            Begin::Snapshot | Begin::Now => None,
        };
        Watcher {
            tenant: self.clone(),
            place,
            snapshot: begin == Begin::Snapshot,
            probe_every,
            silence_max,
            uri: Arc::default(),
            next: 0,
            left: 0,
            warn_at: None,
            open: None,
            why: None,
            confirmed: Duration::ZERO,
            horizon: Horizon::default(),
            formed_at: UnixMs(0),
            is_incomplete: false,
        }
    }
}

impl Watcher {
    /// Returns the watcher's cursor, from which [`Begin::At`] can resume.
    #[must_use]
    pub fn place(&self) -> Option<FeedPlace> {
        self.place
    }

    /// Returns the error that last made the watcher switch nodes, if any.
    #[must_use]
    pub fn why_left(&self) -> Option<&str> {
        self.why.as_deref()
    }

    /// Waits for the next notice. Unlike [`Self::try_next`], this logs a warning and keeps retrying
    /// while the tenant is unknown or the cluster rejects the client.
    pub async fn next(&mut self) -> Notice {
        loop {
            if let Ok(notice) = self.try_next().await {
                return notice;
            }
        }
    }

    /// Waits for the next notice, and reconnects to other nodes as needed. This method is cancel
    /// safe.
    ///
    /// # Errors
    /// [`Error::Failed`] with the reason `TENANT_UNKNOWN`, and [`Error::Denied`]. Another call
    /// tries again.
    pub async fn try_next(&mut self) -> Result<Notice, Error> {
        loop {
            let notice = self.receive().await?;
            if !(self.is_incomplete && matches!(notice, Notice::Fresh { .. })) {
                return Ok(notice);
            }
        }
    }

    /// Returns the next notice, including a [`Notice::Fresh`] for an incomplete echo.
    pub(crate) async fn receive(&mut self) -> Result<Notice, Error> {
        loop {
            let reached = match self.open {
                None => self.reopen().await,
                Some(_) => self.listen().await,
            };
            match reached {
                Ok(Some(notice)) => {
                    if !matches!(notice, Notice::Snapshot { .. }) {
                        self.left = 0;
                        self.warn_at = None;
                    }
                    return Ok(notice);
                }
                Ok(None) => {}
                Err(status) => self.leave(status.into()).await?,
            }
        }
    }

    /// Closes the failed stream and backs off. Returns an error if every node would fail the same
    /// way.
    async fn leave(&mut self, failure: Failure) -> Result<(), Error> {
        let router = &self.tenant.client.router;
        if self.open.take().is_some() {
            router.log_leaving(&self.uri, &failure.message);
        }
        // If the node can't resume from the cursor, the next stream starts with a snapshot.
        self.snapshot |= [reason::COMPACTED, reason::WRONG_CLUSTER].contains(&&*failure.reason);
        let node = self.tenant.client.config().with_true_scheme(&self.uri);
        let why = format!("{node}: {}", failure.message);
        tracing::debug!(?why, "the watch moves to another node");
        let now = Instant::now();
        if now >= *self.warn_at.get_or_insert(now + WARN_AFTER) {
            tracing::warn!(?why, "no node can be watched for revocations: trying on");
            self.warn_at = Some(now + WARN_EVERY);
        }
        self.why = Some(why);
        let rounds = self.left / router.hints.endpoints().len() as u32;
        self.left = self.left.saturating_add(1);
        let bound = PAUSE * (1 << rounds.min(DOUBLINGS_MAX));
        // Add jitter, so that the watchers of a failed node don't reconnect all at once.
        let part = entropy::below(&*router.config().entropy, bound.as_micros() as u64 / 2);
        tokio::time::sleep(bound / 2 + Duration::from_micros(part)).await;
        match failure.code {
            Code::NotFound => Err(Error::own_trouble("TENANT_UNKNOWN", failure.message.into())),
            _ if is_denied(&failure) => Err(Error::Denied { message: failure.message.into() }),
            _ => Ok(()),
        }
    }

    /// Tries the next endpoint. Returns a snapshot if one was needed: the watch begins after it, at
    /// the same node if possible.
    async fn reopen(&mut self) -> Result<Option<Notice>, Status> {
        let router = Arc::clone(&self.tenant.client.router);
        let config = router.config();
        let endpoints = router.hints.endpoints();
        let this = self.next % endpoints.len();
        self.uri = Arc::clone(&endpoints[this]);
        self.next = this + 1;
        let channel = timeout(config.connect_timeout, node::channel(&self.uri, config)).await;
        let channel = channel.map_err(|_| Status::unavailable("it did not answer in time"))?;
        let mut client = WatchServiceClient::new(channel.map_err(Status::unavailable)?);
        if self.snapshot {
            let (entries, place) =
                timeout(SNAPSHOT_TIME, self.take_snapshot(&mut client))
                    .await
                    .map_err(|_| Status::unavailable("the snapshot did not come in time"))??;
            self.place = Some(place);
            self.snapshot = false;
            self.next = this;
            return Ok(Some(Notice::Snapshot { entries, place }));
        }
        let open = timeout(self.silence_max, self.start(&mut client)).await;
        self.open = Some(open.map_err(|_| Status::unavailable("it did not begin in time"))??);
        router.start_scout();
        Ok(None)
    }

    async fn take_snapshot(
        &self,
        client: &mut WatchServiceClient<KeyedChannel>,
    ) -> Result<(Vec<FeedEntry>, FeedPlace), Status> {
        let tenant = self.tenant.tenant.as_str().to_owned();
        let request = v1::SnapshotRevocationsRequest { tenant };
        let mut parts = client.snapshot_revocations(request).await?.into_inner();
        let mut entries = Vec::new();
        while let Some(part) = parts.message().await? {
            for event in part.events {
                entries.push(wire::event_from(event).map_err(garbled)?.1);
            }
            if let Some(place) = part.complete_at {
                return Ok((entries, wire::place_from("complete_at", &place).map_err(garbled)?));
            }
        }
        Err(Status::unavailable("the snapshot was cut off"))
    }

    async fn start(
        &mut self,
        client: &mut WatchServiceClient<KeyedChannel>,
    ) -> Result<OpenStream, Status> {
        let (requests, queued) = mpsc::channel(PROBES_MAX + 1);
        let tenant = self.tenant.tenant.as_str().to_owned();
        let from = self.place.as_ref().map(wire::place);
        let start = v1::watch_request::Request::Start(v1::WatchStart { tenant, from });
        // This can't fail: the channel is empty, and its receiver still exists.
        let _ = requests.try_send(v1::WatchRequest { request: Some(start) });
        let mut responses = client.watch(ReceiverStream::new(queued)).await?.into_inner();
        let first = responses.message().await?.and_then(|message| message.response);
        let Some(Response::Started(place)) = first else {
            return Err(Status::internal("the node began with something else than a place"));
        };
        self.place = Some(wire::place_from("started", &place).map_err(garbled)?);
        let now = Instant::now();
        let sent = VecDeque::new();
        Ok(OpenStream { requests, responses, sent, nonce: 0, probe_at: now, last_message_at: now })
    }

    /// Waits for the next message, and sends probes meanwhile.
    async fn listen(&mut self) -> Result<Option<Notice>, Status> {
        let probe_every = self.probe_every;
        let silence_max = self.silence_max;
        let Some(open) = self.open.as_mut() else { return Ok(None) };
        if Instant::now() >= open.probe_at {
            open.probe(probe_every, (self.tenant.client.config().clock)());
        }
        let silent_at = open.last_message_at + silence_max;
        let message = tokio::select! {
            biased;
            message = timeout_at(silent_at, open.responses.message()) => message,
            () = sleep_until(open.probe_at) => return Ok(None),
        };
        let silent = |_| Status::unavailable(format!("it sent nothing for {silence_max:?}"));
        let message = message.map_err(silent)??;
        match message.ok_or_else(|| Status::unavailable("it ended the stream"))?.response {
            Some(Response::Event(event)) => {
                let (cluster, entry) = wire::event_from(event).map_err(garbled)?;
                let position = entry.position;
                let at = entry.at;
                open.last_message_at = Instant::now();
                self.place = Some(FeedPlace { cluster, position, at });
                Ok(Some(Notice::Changed(entry)))
            }
            Some(Response::Echo(echo)) => {
                let place = echo.at.ok_or_else(|| Status::internal("an echo without a place"))?;
                let place = wire::place_from("echo.at", &place).map_err(garbled)?;
                self.place = Some(place);
                let Some((_, sent, clock)) = open.echoed(echo.nonce) else { return Ok(None) };
                self.confirmed = clock;
                self.is_incomplete = echo.incomplete;
                self.formed_at = UnixMs(echo.formed_unix_ms);
                self.horizon = Horizon {
                    issued_at: UnixMs(echo.horizon_unix_ms),
                    position: Position(echo.horizon_position),
                };
                Ok(Some(Notice::Fresh { sent, place }))
            }
            _ => Err(Status::internal("it sent an unknown message")),
        }
    }
}

fn garbled(wrong: Violation) -> Status {
    Status::internal(wrong.to_string())
}

impl OpenStream {
    /// Sends a probe, unless too many are unacknowledged.
    fn probe(&mut self, every: Duration, clock: Duration) {
        let now = Instant::now();
        self.probe_at = now + every;
        if self.sent.len() >= PROBES_MAX {
            return;
        }
        self.nonce += 1;
        let probe = v1::watch_request::Request::Probe(v1::WatchProbe { nonce: self.nonce });
        if self.requests.try_send(v1::WatchRequest { request: Some(probe) }).is_ok() {
            self.sent.push_back((self.nonce, now, clock));
        }
    }

    /// Removes the probe with `nonce` and all earlier probes. Returns the acknowledged probe.
    fn echoed(&mut self, nonce: u64) -> Option<(u64, Instant, Duration)> {
        self.last_message_at = Instant::now();
        let found = self.sent.iter().position(|(sent, ..)| *sent == nonce)?;
        self.sent.drain(..=found).next_back()
    }
}

crate::debug::debug_shows!(Watcher: place);
