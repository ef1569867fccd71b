//! `WatchService`: streams the feed of revocations. Each watcher has one task, which sleeps until
//! there are new events.
//!
//! Events are never dropped, because they are read from the stored state instead of a buffer. A
//! watcher that reads nothing for [`SLOW_CONSUMER_TIMEOUT`] is disconnected with a failure, and
//! resumes from its position when it reconnects.
//!
//! To check that it is up to date, a watcher sends a heartbeat request (a *probe*). The node waits
//! for a read barrier, sends all events up to that barrier, and then sends the heartbeat response
//! (an *echo*).
//!
//! A *position* numbers a command in the order in which the cluster applies commands. An *event*
//! lists the `changes`, such as revocations, that one command made. A *snapshot* here is the list
//! of all revocations in force, not a Raft snapshot. A *sweep* is the background scan that marks
//! the logins that match a revocation by criteria.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream, FuturesUnordered};
use jeton_core::feed::{self, FeedClock, FeedSnapshotCursor, HorizonCursor, WatchedEntry};
use jeton_core::ids::{Position, TenantId, UnixMs};
use jeton_core::read;
use jeton_core::reply::Refusal;
use jeton_raft::{Consistency, ReadError, ReadPoint};
use jeton_server_base::access::{self, Caller};
use jeton_server_base::calls::failures::{self, storage_failure};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_server_base::services::Services;
use jeton_server_base::services::feed::{Feed, FeedReadOutcome};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::watch_service_server::WatchService;
use jeton_wire::watch::FeedPlace;
use jeton_wire::{Failure, Violation, check, watch as wire};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming, async_trait};

use super::method_table::admit;

/// Maximum number of response messages buffered for the transport.
const RESPONSE_CHANNEL_CAPACITY: usize = 64;
/// A watcher that reads nothing for this time is disconnected.
const SLOW_CONSUMER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of heartbeat requests (probes) per watcher that may await their response.
const PROBES_MAX: usize = 64;
/// Timeout of the read barrier for a heartbeat request (probe). After a timeout, no response is
/// sent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the read barrier at the start of a watch or snapshot.
const WATCH_START_TIMEOUT: Duration = Duration::from_secs(10);
/// Rows in one message of a snapshot.
const SNAPSHOT_BATCH_ROWS: usize = 64;
/// Makes `send_new_events` send the available events, without a log position that it must reach.
const NO_MIN_POSITION: Position = Position(0);

pub(crate) const WATCH_PATH: &str = "/jeton.v1.WatchService/Watch";
const SNAPSHOT_PATH: &str = "/jeton.v1.WatchService/SnapshotRevocations";

/// Implements `WatchService`, which streams new revocations and snapshots of those in force.
pub struct WatchHandler(pub Arc<Services>);

type Responses<T> = BoxStream<'static, Result<T, Status>>;

#[async_trait]
impl WatchService for WatchHandler {
    type WatchStream = Responses<v1::WatchResponse>;
    type SnapshotRevocationsStream = Responses<v1::SnapshotRevocationsResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = access::caller(request.extensions());
        let incoming = request.into_inner();
        let services = self.0.clone();
        Ok(Response::new(spawn_response_stream(self.0.closing.clone(), move |sender| async move {
            Watcher::run(services, caller, incoming, sender).await
        })))
    }

    async fn snapshot_revocations(
        &self,
        request: Request<v1::SnapshotRevocationsRequest>,
    ) -> Result<Response<Self::SnapshotRevocationsStream>, Status> {
        let tenant = check::tenant(&request.get_ref().tenant).map_err(Failure::from)?;
        let caller = access::caller(request.extensions());
        admit(&self.0, &caller, Some(&tenant), SNAPSHOT_PATH).await?;
        let services = self.0.clone();
        Ok(Response::new(spawn_response_stream(self.0.closing.clone(), move |sender| async move {
            send_snapshot(&services, &tenant, &sender).await
        })))
    }
}

/// Runs `work` in a task, and streams the messages that it sends until the server shuts down. If
/// `work` fails, the stream ends with that failure, even if the message buffer is full.
fn spawn_response_stream<T, F, W>(mut closing: watch::Receiver<bool>, work: W) -> Responses<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Failure>> + Send + 'static,
    W: FnOnce(ResponseSender<T>) -> F + Send + 'static,
{
    let (messages, receiver) = mpsc::channel(RESPONSE_CHANNEL_CAPACITY);
    let (failure_sender, failure_receiver) = oneshot::channel();
    let work = work(ResponseSender(messages));

    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => Err(failures::shutting_down()),
            result = work => result,
        };
        if let Err(failure) = result {
            // Sending fails only if the caller has disconnected.
            let _ = failure_sender.send(Status::from(failure));
        }
    });

    let failure_stream =
        stream::once(failure_receiver).filter_map(|status| async move { status.ok().map(Err) });
    ReceiverStream::new(receiver).map(Ok).chain(failure_stream).boxed()
}

/// Sends messages to the caller.
struct ResponseSender<T>(mpsc::Sender<T>);

impl<T> ResponseSender<T> {
    /// Sends a message. Fails if the caller disconnects, or reads nothing for
    /// [`SLOW_CONSUMER_TIMEOUT`].
    async fn send(&self, message: T) -> Result<(), Failure> {
        match self.0.send_timeout(message, SLOW_CONSUMER_TIMEOUT).await {
            Ok(()) => Ok(()),
            // The caller has disconnected and will never see this failure. It is returned only to
            // stop the watcher's task.
            Err(mpsc::error::SendTimeoutError::Closed(_)) => {
                Err(Failure::from(&Status::cancelled("the caller has disconnected")))
            }
            Err(mpsc::error::SendTimeoutError::Timeout(_)) => {
                let detail = format!(
                    "no event was read for {} s, so the node ended this watch: continue from the \
                     last position received, and read events faster",
                    SLOW_CONSUMER_TIMEOUT.as_secs()
                );
                Err(Failure::new(Code::ResourceExhausted, reason::SLOW_CONSUMER, detail))
            }
        }
    }
}

fn feed_position(services: &Services, position: Position, at: UnixMs) -> v1::FeedPosition {
    wire::encode_cursor(&FeedPlace { cluster: services.node.cluster(), position, at })
}

/// Waits for a read barrier, and then fails if the tenant doesn't exist.
async fn check_tenant_exists(services: &Services, tenant: &TenantId) -> Result<(), Failure> {
    services.admission.check_cluster()?;
    catch_up(&services.node, Instant::now() + WATCH_START_TIMEOUT).await?;
    match read_state(&services.node, |tables, _| read::tenant(tables, tenant))? {
        Some(_) => Ok(()),
        None => Err(unknown_tenant()),
    }
}

fn unknown_tenant() -> Failure {
    let message = jeton_wire::refusal::message(&Refusal::TenantUnknown);
    Failure::new(Code::NotFound, reason::NOT_FOUND, message)
}

/// Streams all revocations in force. The last message contains the snapshot's position.
async fn send_snapshot(
    services: &Services,
    tenant: &TenantId,
    sender: &ResponseSender<v1::SnapshotRevocationsResponse>,
) -> Result<(), Failure> {
    check_tenant_exists(services, tenant).await?;
    let cluster = services.node.cluster();
    let mut snapshot = FeedSnapshotCursor::default();
    loop {
        // Yield to other tasks explicitly, because sending never waits if the caller reads fast.
        yield_now().await;
        let ((entries, is_last), position, clock) = read_state(&services.node, |tables, meta| {
            let snapshot_batch = snapshot.next_part(tables, meta, tenant, SNAPSHOT_BATCH_ROWS)?;
            Ok((snapshot_batch, meta.position, FeedClock::load(tables, meta)?))
        })?;
        if entries.is_empty() && !is_last {
            continue;
        }

        let events = entries.iter().map(|entry| wire::encode_event(cluster, entry)).collect();
        let complete_at = is_last.then(|| feed_position(services, position, clock.confirmed_now()));
        let snapshot_response = v1::SnapshotRevocationsResponse { events, complete_at };
        sender.send(snapshot_response).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// The log position up to which all events have been sent to a watcher, and the cluster's time at
/// that position.
struct WatchCursor {
    position: Position,
    at: UnixMs,
}

/// The state of one watch stream.
struct Watcher {
    services: Arc<Services>,
    caller: Arc<Caller>,
    tenant: TenantId,
    feed: Arc<Feed>,
    sender: ResponseSender<v1::WatchResponse>,
    cursor: WatchCursor,
    /// Tracks the start of the retained revocation history, which each heartbeat response reports.
    history_start_cursor: HorizonCursor,
}

impl Watcher {
    async fn run(
        services: Arc<Services>,
        caller: Arc<Caller>,
        mut incoming: Streaming<v1::WatchRequest>,
        sender: ResponseSender<v1::WatchResponse>,
    ) -> Result<(), Failure> {
        let Some(start) = read_start_message(&mut incoming).await? else { return Ok(()) };
        let watch_metrics = services.metrics.watching.clone();
        let mut watcher = Self::start(services, caller, &start, sender).await?;

        let _open_watch_guard = watch_metrics.open();
        let result = watcher.follow(incoming).await;
        if result.as_ref().is_err_and(|failure| failure.reason == reason::SLOW_CONSUMER) {
            watch_metrics.count_disconnect();
        }
        result
    }

    async fn start(
        services: Arc<Services>,
        caller: Arc<Caller>,
        start: &v1::WatchStart,
        sender: ResponseSender<v1::WatchResponse>,
    ) -> Result<Self, Failure> {
        let tenant = check::tenant(&start.tenant)?;
        admit(&services, &caller, Some(&tenant), WATCH_PATH).await?;

        let from = start.from.as_ref().map(|from| wire::decode_cursor("start.from", from));
        let from = from.transpose()?;
        if from.is_some_and(|from| from.cluster != services.node.cluster()) {
            let message = "the position is another cluster's: take a snapshot, and watch from its \
                         position";
            return Err(Failure::new(Code::FailedPrecondition, reason::WRONG_CLUSTER, message));
        }

        check_tenant_exists(&services, &tenant).await?;
        let feed = services.feed(&tenant)?;
        let (position, clock) = read_state(&services.node, |tables, meta| {
            Ok((meta.position, FeedClock::load(tables, meta)?))
        })?;

        // Start at the requested position, or else at the current one. The feed must still have all
        // later events.
        let cursor = match from {
            Some(FeedPlace { position, at, .. }) => {
                let at = read_state(&services.node, |tables, _| {
                    feed::resumed_at(tables, &tenant, position, at)
                })?;
                WatchCursor { position, at: at.ok_or_else(compacted_failure)? }
            }
            None => WatchCursor { position, at: clock.confirmed_now() },
        };
        if cursor.position > position {
            let problem = "is in the future: this cluster has not reached it";
            return Err(Violation::new("start.from.position", problem).into());
        }
        if !clock.reaches_back_to(cursor.position, cursor.at) {
            return Err(compacted_failure());
        }

        let start_position = feed_position(&services, cursor.position, cursor.at);
        let history_start_cursor = HorizonCursor::default();
        let watcher = Self { services, caller, tenant, feed, sender, cursor, history_start_cursor };
        watcher.send(v1::watch_response::Response::Started(start_position)).await?;
        Ok(watcher)
    }

    /// Sends new events and responds to heartbeat requests (probes), until the caller disconnects.
    async fn follow(&mut self, mut incoming: Streaming<v1::WatchRequest>) -> Result<(), Failure> {
        let mut feed_updates = self.feed.subscribe();
        let mut pending_heartbeats = FuturesUnordered::new();
        let mut is_input_open = true;
        self.send_new_events(NO_MIN_POSITION).await?;

        loop {
            let services = self.services.clone();
            let channel = self.sender.0.clone();
            tokio::select! {
                () = channel.closed() => return Ok(()),
                // `changed` fails only if its sender is dropped. That can't happen, because the
                // revocation feed owns the sender, and this watcher holds the feed.
                _ = feed_updates.changed() => self.send_new_events(NO_MIN_POSITION).await?,
                message = incoming.message(), if is_input_open => match message {
                    Ok(Some(message)) => {
                        let nonce = probe_nonce(&message)?;
                        if pending_heartbeats.len() >= PROBES_MAX {
                            let problem = format!("{PROBES_MAX} probes are unanswered: wait for \
                                                   their echoes");
                            return Err(Violation::new("probe", problem).into());
                        }
                        pending_heartbeats.push(async move {
                            let deadline = Instant::now() + PROBE_TIMEOUT;
                            let node = &services.node;
                            (nonce, node.read_point(Consistency::Linearizable, deadline).await)
                        });
                    }
                    // The caller has closed its side of the stream, but may continue to read
                    // events.
                    Ok(None) => {
                        is_input_open = false;
                        pending_heartbeats.clear();
                    }
                    Err(_) => return Ok(()),
                },
                Some((nonce, point)) = pending_heartbeats.next(),
                    if !pending_heartbeats.is_empty() =>
                {
                    self.respond_to_probe(nonce, point).await?;
                }
            }
        }
    }

    /// Responds to a heartbeat request (probe), after sending all events up to its read barrier
    /// `point`.
    async fn respond_to_probe(
        &mut self,
        nonce: u64,
        point: Result<ReadPoint, ReadError>,
    ) -> Result<(), Failure> {
        self.services.admission.check_cluster()?;
        // If the read barrier has failed, for example for lack of a quorum, don't respond to the
        // heartbeat. The watcher then notices that its view is stale.
        let Ok(point) = point else { return Ok(()) };

        // Check whether a sweep is still running, and only then send the events. In this order, if
        // the heartbeat response reports that no sweep is running, the watcher has already received
        // all events of the last sweep.
        let (is_sweep_running, applied_position) =
            read_state(&self.services.node, |tables, meta| {
                Ok((feed::is_incomplete(tables, &self.tenant)?, meta.position))
            })?;
        self.send_new_events(point.position.max(applied_position)).await?;

        let node = &self.services.node;
        // The API calls the start of the retained revocation history the "horizon".
        let (horizon, formed_at) = read_state(node, |tables, meta| {
            let history_start =
                self.history_start_cursor.advance(tables, meta, &self.tenant, self.cursor.at)?;
            Ok((history_start, node.token_horizon(tables, meta, &self.tenant)?))
        })?;
        let heartbeat_response = v1::WatchEcho {
            nonce,
            at: Some(feed_position(&self.services, self.cursor.position, self.cursor.at)),
            horizon_unix_ms: horizon.issued_at.0,
            formed_unix_ms: formed_at.0,
            horizon_position: horizon.position.0,
            incomplete: is_sweep_running,
        };
        self.send(v1::watch_response::Response::Echo(heartbeat_response)).await
    }

    /// Sends all events that this node has applied, at least up to `min_position`.
    async fn send_new_events(&mut self, min_position: Position) -> Result<(), Failure> {
        let deletion_position = self.reauthorize()?;
        let min_position = deletion_position.unwrap_or(min_position);
        loop {
            let feed_read_result = self.feed.next(
                &self.services.node,
                self.cursor.position,
                self.cursor.at,
                min_position,
            );
            match feed_read_result.map_err(|error| storage_failure(&error))? {
                FeedReadOutcome::Entries(entries) => {
                    for watched in entries {
                        let WatchedEntry { entry, applied_at } = &*watched;
                        let event = wire::encode_event(self.services.node.cluster(), entry);
                        self.cursor = WatchCursor { position: entry.position, at: *applied_at };
                        if event.changes.is_empty() {
                            continue;
                        }
                        self.send(v1::watch_response::Response::Event(event)).await?;
                    }
                    yield_now().await;
                }
                FeedReadOutcome::CaughtUp(..) if deletion_position.is_some() => {
                    return Err(unknown_tenant());
                }
                FeedReadOutcome::CaughtUp(position, clock) => {
                    let at = clock.confirmed_now_after(self.cursor.at);
                    self.cursor = WatchCursor { position, at };
                    return Ok(());
                }
                FeedReadOutcome::Compacted => return Err(compacted_failure()),
            }
        }
    }

    /// Checks the caller's permissions, which may have changed since the stream began. If the
    /// tenant was deleted, returns the position up to which its last events must be sent.
    fn reauthorize(&self) -> Result<Option<Position>, Failure> {
        self.caller.invalidate_identity();
        let access = &self.services.access;
        let permission = access.check(WATCH_PATH, &self.caller, Some(&self.tenant));

        // Deleting a tenant also removes the caller's role in that tenant. So ignore a failed
        // permission check if the tenant was deleted: the watcher should still receive the tenant's
        // revocation as its last event.
        let deletion_position = read_state(&self.services.node, |rows, meta| {
            Ok(read::was_deleted(rows, &self.tenant)?.then_some(meta.position))
        })?;
        if deletion_position.is_none() {
            permission.map_err(|denial| {
                access.audit_refusal(WATCH_PATH, &self.caller, Some(&self.tenant), denial)
            })?;
        }

        Ok(deletion_position)
    }

    async fn send(&self, response: v1::watch_response::Response) -> Result<(), Failure> {
        self.sender.send(v1::WatchResponse { response: Some(response) }).await
    }
}

/// Reads a watcher's first message. Returns `None` if the watcher has disconnected.
async fn read_start_message(
    incoming: &mut Streaming<v1::WatchRequest>,
) -> Result<Option<v1::WatchStart>, Failure> {
    let Ok(Some(message)) = incoming.message().await else { return Ok(None) };
    match message.request {
        Some(v1::watch_request::Request::Start(start)) => Ok(Some(start)),
        _ => Err(Violation::new("start", "is missing: it must come first").into()),
    }
}

fn probe_nonce(message: &v1::WatchRequest) -> Result<u64, Failure> {
    match &message.request {
        Some(v1::watch_request::Request::Probe(probe)) => Ok(probe.nonce),
        _ => Err(Violation::new("probe", "is missing: only probes come after the start").into()),
    }
}

/// Returns the failure for a watch that can't resume, because the events after its position are no
/// longer retained.
fn compacted_failure() -> Failure {
    let message = "the position is older than 24 hours, or the cluster's clock was set back since: \
                 take a snapshot, and watch from its position";
    Failure::new(Code::OutOfRange, reason::COMPACTED, message)
}
