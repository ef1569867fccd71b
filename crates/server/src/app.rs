//! A server's life: configuration → build → run → drain.
//!
//! ```text
//!  build   check the configuration ─ bind the ports ─ lock the directory ─ listen for clients
//!  start   the node opens its directory, finds its cluster, recovers; meanwhile clients can ask
//!          what it waits for, and can have it form a cluster
//!  run     serve until stopped, or until the node fails
//!  drain   health NOT_SERVING ─ accept nothing new ─ wait for outstanding operations ─ end
//!          pipelines ─ close connections ─ the node hands leadership over and closes
//! ```
//!
//! This module stores nothing. What a crash leaves behind is described in the node's own modules.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, stream};
use jeton_raft::bootstrap::Lobby;
use jeton_raft::{Clock, Health as NodeHealth, Incoming, Node, NodeConfig, Seams, Starting};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_tls::waiting::{Wait, aside};
use jeton_wire::decode::DEADLINE_MS_MAX;
use jeton_wire::pb::v1::watch_service_server::WatchServiceServer;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Server;
use tonic::transport::server::Connected as _;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tracing::{error, info, warn};

use crate::access::Access;
use crate::audit::{self, Audit};
use crate::backups::Backups;
use crate::calling::Calling;
use crate::certificates::Certificates;
use crate::config::{self, Config};
use crate::connection_limit::{ConnectionLimit, ConnectionSizes};
use crate::connections::{self, ClientPort};
use crate::dispatcher::Dispatcher;
use crate::events::EventLog;
use crate::gate::Gate;
use crate::health::HealthChecks;
use crate::history::History;
use crate::http::{Clients, Port, Shared, Web};
use crate::limits::Limits;
use crate::login_counts::LoginCounts;
use crate::metrics::{Metrics, Protection};
use crate::node_events::NodeEvents;
use crate::proxies::Proxies;
use crate::redis::{self, Door, HttpConnection};
use crate::request_room::{RequestRoom, SMALL_BYTES};
use crate::routes::Routes;
use crate::service::for_others::ForOthers;
use crate::service::local::LocalService;
use crate::service::methods::Methods;
use crate::service::pipeline::Pipelines;
use crate::service::watch::Watches;
use crate::signals::delivery::Deliveries;
use crate::signals::status_list::StatusLists;
use crate::spans::SpanExporter;
use crate::start_error::StartError;
use crate::token_keys::AllTokenKeys;
use crate::{clock, descriptors, exposure, health, memory, service};

/// Interval of the HTTP/2 pings that detect connections whose peer is gone.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
/// An unanswered ping ends the connection after this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window of a stream.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// HTTP/2 flow control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Limit for the headers of a call, in bytes.
const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// Streams that a peer may reset before they were accepted (rapid reset, CVE-2023-44487).
const PENDING_RESETS_MAX: usize = 64;
/// Bytes that all callers may send together before they have identified themselves.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;
/// How long connections may take to close after all calls have ended.
const CLOSE_TIME: Duration = Duration::from_secs(2);
/// How often a starting node checks what it waits for. Faster starts log nothing about it.
const WAITING_LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often a draining server checks whether it is done.
const DRAIN_LOOK_EVERY: Duration = Duration::from_millis(10);

/// Settings that a running node reloads. The process that sets up logging reloads `log_filter`.
pub const TAKEN_ANEW: [&str; 2] = ["limits", "access_operators"];

/// A server that is ready to run.
pub struct App {
    config: Config,
    backups: Option<Backups>,
    limits: Arc<Limits>,
    certificates: Certificates,
    token_keys: AllTokenKeys,
    client_keys: AllTokenKeys,
    clients: Clients,
    access: Arc<Access>,
    starting: Starting,
    metrics: Arc<Metrics>,
    events: Arc<NodeEvents>,
    spans: Option<Arc<SpanExporter>>,
    incoming: connections::Incoming,
    client_addr: SocketAddr,
    /// Why the node does not serve; `None` while it does.
    why_not: watch::Sender<Option<String>>,
}

/// Why a running server ended by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The client port failed.
    #[error("serving clients failed")]
    Serve(#[source] tonic::transport::Error),
    /// The node had to stop: its disk or log failed.
    #[error(
        "the node failed and stopped: {why}. Check its disk and log, then restart or replace it"
    )]
    Node {
        /// What failed.
        why: Arc<str>,
    },
}

impl App {
    /// Checks the configuration, takes the ports and the directory, and begins to start the node.
    ///
    /// # Errors
    /// [`StartError`] contains what was wrong and what to do.
    pub fn build(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::build_on(Arc::new(RealDisk), config)
    }

    /// Like [`App::build`], but on another disk, for tests.
    ///
    /// # Errors
    /// Those of [`App::build`].
    pub fn build_on(
        disk: Arc<dyn Disk>,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let seams = Seams { clock: clock::of(&config), disk, ..Seams::default() };
        Box::pin(Self::open(seams, None, config))
    }

    /// Like [`App::build`], in a simulated world. `clients` are their connections; those of peers
    /// are in `seams`.
    ///
    /// # Errors
    /// Those of [`App::build`].
    pub fn build_simulated(
        seams: Seams,
        clients: Incoming,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(seams, Some(clients), config))
    }

    async fn open(
        seams: Seams,
        simulated: Option<Incoming>,
        config: Config,
    ) -> Result<Self, StartError> {
        // A simulation has no threads for consensus, and small files.
        if simulated.is_none() {
            config.check()?;
        }
        let clock = Arc::clone(&seams.clock);
        let (certificates, token_keys, client_keys) = match simulated {
            Some(_) => read_keys(&config)?,
            // On another thread, so that the node can be stopped while a file hangs.
            None => {
                let config = config.clone();
                let read = aside("the start", move || read_keys(&config)).await;
                read.map_err(jeton_raft::StartError::Thread)??
            }
        };
        let client = |error| StartError::listen(config.client_listen, "client_listen", error);
        let peer = |error| StartError::listen(config.peer_listen, "peer_listen", error);
        // A port in use is reported before anything is opened.
        let (mut client_addr, mut peer_addr) = (config.client_listen, config.peer_listen);
        let (mut socket, mut peers) = (None, None);
        if simulated.is_none() {
            let bound = connections::bind(client_addr).map_err(client)?;
            client_addr = bound.local_addr().map_err(client)?;
            socket = Some(bound);
            let listening = connections::bind(peer_addr).and_then(connections::listen);
            let listening = listening.map_err(peer)?;
            peer_addr = listening.local_addr().map_err(peer)?;
            peers = Some(listening);
        }
        let mut node_config = node_config(&config, client_addr, peer_addr);
        if !config.encryption_keys.is_empty() {
            node_config.encryption_keys =
                config::encryption_keys::read(&config.encryption_keys).await?;
        }
        let own_clock = Arc::clone(&clock);
        let metrics = Arc::new(Metrics { started: clock.wall(), ..Metrics::default() });
        let backups = Backups::new(&config, node_config.encryption_keys.clone(), &metrics);
        metrics.events.begin(&["integrity", "reuse"]);
        let log = EventLog(metrics.events.clone());
        // A simulation has no threads for it.
        let days = Some(config.login_history_days).filter(|days| *days > 0 && simulated.is_none());
        let history = days.map(|days| {
            let (clock, lost) = (Arc::clone(&clock), Arc::clone(&metrics.login_events_lost));
            Arc::new(History::new(&config.data_dir, days, clock, lost))
        });
        let events = Arc::new(NodeEvents { log, history, ..NodeEvents::default() });
        let seams = Seams {
            events: Some(events.clone()),
            peer_listener: peers,
            tls: certificates.peer(),
            ..seams
        };
        let starting = Node::begin(node_config, seams).await?;
        // From here on this process owns the data directory.
        if simulated.is_none() {
            Backups::tidy_up(&config.data_dir);
            if config.login_history_days == 0 {
                History::remove(&config.data_dir);
            }
        }
        let audit = audit_log(&config, starting.disk().as_ref(), &metrics, &own_clock)?;
        let (collector, authorities) = (&config.trace_collector, &config.outgoing_tls_authorities);
        let spans = SpanExporter::new(collector, authorities, Arc::clone(&own_clock));
        let clients = Clients::new(
            config.gateway_clients.clone(),
            client_keys.clone(),
            Arc::clone(&own_clock),
        );
        let operators = config.access_control.then(|| config.access_operators.clone());
        let access = Access::new(operators, own_clock, audit);
        let incoming = match (simulated, socket) {
            (Some(connections), _) => connections::Incoming::Simulated(connections),
            (None, socket) => {
                let socket = socket.expect("it was bound above");
                connections::Incoming::Tcp(connections::listen(socket).map_err(client)?)
            }
        };
        info!(client = %client_addr, peer = %peer_addr, "starting");
        for impatient in config.impatient_timers() {
            warn!("{impatient}");
        }
        let missing = exposure::unprotected(&config);
        for (what, words) in &missing {
            warn!(what, "not protected: {words}");
        }
        let shown = certificates.clone();
        let served = Box::new(move || shown.served().collect());
        // Both are set only here.
        let _ = metrics.protection.set(Protection { missing, served });
        let _ = metrics.settings.set(config.without_secrets());
        let (limited, near) = (Arc::clone(&metrics.limited), Arc::clone(&metrics.near_limit));
        let limits = Arc::new(Limits::new(&config.limits, limited, near));
        Ok(Self {
            config,
            backups,
            limits,
            certificates,
            token_keys,
            client_keys,
            clients,
            access,
            starting,
            metrics,
            events,
            spans,
            incoming,
            client_addr,
            why_not: watch::Sender::new(Some("this node starts".to_owned())),
        })
    }

    /// Returns a function that reloads certificates and keys. If it gets a configuration, it also
    /// applies the settings in [`TAKEN_ANEW`].
    pub fn rereading(&self) -> impl Fn(Option<&Config>) + Send + Sync + 'static {
        let (certificates, token_keys) = (self.certificates.clone(), self.token_keys.clone());
        let client_keys = self.client_keys.clone();
        let (limits, access) = (Arc::clone(&self.limits), Arc::clone(&self.access));
        move |config| {
            certificates.reload();
            token_keys.reload();
            client_keys.reload();
            if let Some(config) = config {
                limits.set(&config.limits);
                access.name_operators(&config.access_operators);
            }
        }
    }

    /// The address of the client port. If port 0 was configured, it contains the chosen port.
    #[must_use]
    pub fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Why the node does not serve; `None` while it does.
    #[must_use]
    pub fn why_not(&self) -> watch::Receiver<Option<String>> {
        self.why_not.subscribe()
    }

    /// Starts the node, serves until `stop` completes, then drains. A node that still waits for its
    /// cluster stops at once.
    ///
    /// # Errors
    /// [`RunError`] if the server ended before `stop` completed.
    pub fn run<'a>(
        self,
        stop: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), RunError>> {
        self.run_until(Box::pin(stop))
    }

    /// Not generic, so that the server is compiled in this crate and not in each caller's.
    fn run_until(self, stop: BoxFuture<'_, ()>) -> BoxFuture<'_, Result<(), RunError>> {
        Box::pin(self.serve(stop))
    }

    async fn serve(self, mut stop: BoxFuture<'_, ()>) -> Result<(), RunError> {
        let Self { config, starting, metrics, events, access, certificates, .. } = self;
        let drain = Duration::from_millis(config.drain_ms);
        let (close, closing) = watch::channel(false);
        let reporter = HealthReporter::new();
        let health_service = HealthService::from_health_reporter(reporter.clone());
        let health_service = HealthServer::new(HealthChecks(health_service));
        health::report(&reporter, false).await;
        let (lobby, disk) = (starting.lobby(), Arc::clone(starting.disk()));
        let gate = Gate {
            health: LocalService::named(health_service.clone()).1,
            waiting: service::waiting::service(starting.lobby(), metrics.started),
            lobby: starting.lobby(),
            access: Arc::clone(&access),
            proxies: Proxies::new(&config.trusted_proxies),
            open: Arc::default(),
        };
        let open = Arc::clone(&gate.open);
        let limit = Arc::new(connection_limit(&config));
        // Set only here.
        let _ = metrics.limit.set(Arc::clone(&limit));
        let connections = match self.incoming {
            connections::Incoming::Tcp(listener) => {
                let proxies = Proxies::new(&config.trusted_proxies);
                let port = ClientPort { listener, limit, tls: certificates.client(), proxies };
                connections::accept(port).left_stream()
            }
            connections::Incoming::Simulated(connections) => {
                connections::accept_simulated(connections, limit).right_stream()
            }
        };
        let (lobby_of_door, access_of_door) = (starting.lobby(), Arc::clone(&access));
        let door =
            Door::new(lobby_of_door, access_of_door, closing.clone(), &config.redis_subjects);
        let connections = redis::divert(connections, Arc::clone(&door));
        certificates.follow();
        self.token_keys.follow();
        self.client_keys.follow();
        let serving =
            serve(config.calls_per_connection_max, connections, gate.service(), closing.clone());
        let mut serving = tokio::spawn(serving);
        let node = tokio::select! {
            biased;
            () = &mut stop => {
                info!("the node was asked to stop before it had started");
                close_port(&close, &mut serving).await;
                return Ok(());
            }
            node = starting.started() => node.map_err(StartError::from)?,
            served = &mut serving => return Err(port_closed(served)),
            never = log_why_it_waits(&lobby, &self.why_not) => match never {},
        };
        info!(node = node.id(), cluster = %node.cluster(), "started");
        access.open(node.clone());
        let audit = Arc::clone(&access.audit);
        let mut tasks = JoinSet::new();
        // Before the first call that the audit log must contain.
        tasks.spawn(Arc::clone(&audit).follow(node.clone()));
        let calling = Calling::new(&config.receiver_hosts, &config.outgoing_tls_authorities);
        let calls = (calling, self.spans);
        let dispatcher =
            Dispatcher::new(node, metrics, &events, access, self.limits, calls, closing);
        let for_others =
            ForOthers { dispatcher: Arc::downgrade(&dispatcher), port: Arc::downgrade(&open) };
        dispatcher.node.answer_others(Box::new(for_others));
        let (clients, token_keys) = (self.clients, self.token_keys);
        // Set only here.
        let _ = open.set(port(&config, &dispatcher, clients, token_keys, health_service));
        door.open(Arc::clone(&dispatcher));
        let mut healthy = dispatcher.node.health();
        tasks.spawn(health::follow(Arc::clone(&dispatcher), reporter.clone(), self.why_not));
        tasks.spawn(events.lock_waiters.clone().run(dispatcher.node.clone()));
        tasks.spawn(Deliveries::run(Arc::clone(&dispatcher)));
        let logins = Arc::clone(&dispatcher.metrics.logins);
        tasks.spawn(LoginCounts::run(dispatcher.node.clone(), logins));
        if let Some(spans) = &dispatcher.spans {
            tasks.spawn(Arc::clone(spans).run(dispatcher.node.clone()));
        }
        if let Some(history) = &dispatcher.history {
            history.start(disk, &dispatcher.node);
        }
        if let Some(backups) = self.backups {
            tasks.spawn(backups.run(Arc::clone(&dispatcher)));
        }

        let failed = tokio::select! {
            biased;
            () = &mut stop => None,
            served = &mut serving => Some(port_closed(served)),
            why = failed(&mut healthy) => {
                error!(%why, "the node failed: this server stops");
                Some(RunError::Node { why })
            }
        };
        tasks.abort_all();
        health::report(&reporter, false).await;
        if let Some(error) = failed {
            dispatcher.node.shutdown().await;
            return Err(error);
        }
        info!("stopping: new requests are refused");
        dispatcher.drain();
        let left = drained(&dispatcher, drain).await;
        if left > 0 {
            warn!(left, "some requests did not finish in time: their outcome is unknown");
        }
        close_port(&close, &mut serving).await;
        audit.report_last_line(&dispatcher.node, 0).await;
        if let Some(history) = &dispatcher.history
            && timeout(CLOSE_TIME, history.close()).await.is_err()
        {
            warn!("the newest events are missing in the history of logins");
        }
        dispatcher.node.shutdown().await;
        info!("stopped");
        Ok(())
    }
}

/// The configured number of connections, or fewer if this process may not open enough files.
fn connection_limit(config: &Config) -> ConnectionLimit {
    let (wanted, files) = (config.connections_max, descriptors::raise());
    let connections_max = descriptors::connections(wanted, files);
    if connections_max < wanted {
        warn!(
            connections_max,
            "fewer than {wanted} clients can connect, because this process may open only {files} \
             files: raise its hard limit (ulimit -Hn, LimitNOFILE)"
        );
    }
    ConnectionLimit::new(&ConnectionSizes {
        connections_max,
        excess_max: descriptors::excess(files),
        // Without access control, a first request of the largest size must fit.
        unidentified_bytes_max: config
            .message_bytes_max
            .saturating_mul(2)
            .max(UNIDENTIFIED_BYTES_MAX),
        unread_bytes_max: memory::for_state() / 4,
    })
}

/// Reads the certificates, and the public keys of access tokens and of OAuth clients.
fn read_keys(config: &Config) -> Result<(Certificates, AllTokenKeys, AllTokenKeys), StartError> {
    let certificates = Certificates::open(config)?;
    let token_keys = AllTokenKeys::open(&config.access_token_keys)?;
    let keys: Vec<_> = config.gateway_clients.iter().filter_map(|it| it.token_keys()).collect();
    Ok((certificates, token_keys, AllTokenKeys::open(&keys)?))
}

fn audit_log(
    config: &Config,
    data_disk: &dyn Disk,
    metrics: &Metrics,
    clock: &Arc<dyn Clock>,
) -> Result<Arc<Audit>, StartError> {
    let (file, clock) = (&config.audit_log, Arc::clone(clock));
    if file.as_os_str().is_empty() {
        return Ok(Audit::off(clock));
    }
    let required = config.audit_log_required;
    let limits = audit::Limits {
        file_bytes: config.audit_log_bytes,
        files: config.audit_log_files,
        encrypt: config.audit_log_encrypted,
    };
    let counted = Arc::clone(&metrics.audit);
    let _wait = Wait::for_file(file);
    Audit::open(file, (data_disk, &config.data_dir), limits, required, counted, clock)
        .map_err(|source| StartError::Audit { file: file.clone(), source })
}

/// Logs what a node waits for that does not start at once, and logs it again when that changes.
async fn log_why_it_waits(lobby: &Lobby, why_not: &watch::Sender<Option<String>>) -> Infallible {
    let mut logged = String::new();
    loop {
        sleep(WAITING_LOOK_EVERY).await;
        let why = lobby.why();
        if why != logged {
            info!(%why, "this node is not ready yet");
            why_not.send_replace(Some(why.clone()));
            logged = why;
        }
    }
}

type Served = Result<Result<(), tonic::transport::Error>, tokio::task::JoinError>;

fn port_closed(served: Served) -> RunError {
    match served {
        Ok(Err(error)) => RunError::Serve(error),
        Ok(Ok(())) | Err(_) => RunError::Node { why: "the client port closed".into() },
    }
}

/// Closes all connections, which ends the server.
async fn close_port(
    close: &watch::Sender<bool>,
    serving: &mut JoinHandle<Result<(), tonic::transport::Error>>,
) {
    close.send_replace(true);
    if timeout(CLOSE_TIME, &mut *serving).await.is_err() {
        serving.abort();
    }
}

/// Everything that a started node serves.
fn port(
    config: &Config,
    dispatcher: &Arc<Dispatcher>,
    clients: Clients,
    token_keys: AllTokenKeys,
    health: HealthServer<HealthChecks>,
) -> Port {
    let bytes_max = config.message_bytes_max;
    let outstanding_max = config.pipeline_outstanding_max;
    let room = Arc::new(RequestRoom::new(memory::for_state() / 2, bytes_max));
    let pipelines = Pipelines {
        dispatcher: dispatcher.clone(),
        outstanding_max,
        message_bytes_max: bytes_max,
        room: room.clone(),
    };
    let sized = Methods::new(dispatcher, Some(bytes_max))
        .of(service::revocation::methods)
        .of(service::tenants::methods);
    let others = Methods::new(dispatcher, None)
        .of(service::access::methods)
        .of(service::audit::methods)
        .of(service::backup::methods)
        .of(service::cluster::methods)
        .of(service::oauth_clients::methods)
        .of(service::signals::methods)
        .of(service::subjects::methods);
    let watches = WatchServiceServer::new(Watches(dispatcher.clone()));
    let streams = [
        LocalService::named(health),
        pipelines.named(),
        LocalService::named(watches.max_decoding_message_size(SMALL_BYTES)),
    ];
    let grpc = Routes::new(dispatcher, bytes_max, &room)
        .with(streams)
        .with(config.reflection.then(crate::http::reflection))
        .with(sized.services())
        .with(others.services());
    let own = grpc.clone();
    let web = Web::new(Shared {
        dispatcher: dispatcher.clone(),
        grpc: LocalService::from_fn(move |request| own.answer(request)),
        clients,
        token_keys,
        status_lists: StatusLists::new(Duration::from_secs(config.status_list_ttl_s)),
        json_bytes_max: bytes_max,
        room,
        console: config.console,
    });
    Port { grpc, web }
}

/// Serves gRPC and HTTP. Each connection has a server of its own: only a server that stops says
/// goodbye (`GOAWAY`), and a connection that fails its probation needs that, too.
async fn serve(
    calls_per_connection_max: u32,
    incoming: impl Stream<Item = io::Result<HttpConnection>> + Send + 'static,
    gate: LocalService,
    mut closing: watch::Receiver<bool>,
) -> Result<(), tonic::transport::Error> {
    let server = Server::builder()
        .accept_http1(true)
        .max_concurrent_streams(calls_per_connection_max)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        // Calls have their own deadlines. This one ends calls whose body never arrives.
        .timeout(Duration::from_millis(DEADLINE_MS_MAX));
    let (mut incoming, mut servers) = (Box::pin(incoming), JoinSet::new());
    loop {
        let connection = tokio::select! {
            biased;
            // If the sender is gone, nobody can request a stop any more: stop, too.
            _ = closing.wait_for(|closing| *closing) => break,
            Some(served) = servers.join_next() => {
                served.unwrap_or(Ok(()))?;
                continue;
            }
            connection = incoming.next() => connection,
        };
        let Some(connection) = connection else { break };
        let Ok(connection) = connection else { continue };
        let (admission, mut closing) = (connection.connect_info(), closing.clone());
        let leaves = async move {
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => {}
                () = admission.probation().asked_to_leave() => {}
            }
        };
        let one = stream::iter([io::Result::Ok(connection)]).chain(stream::pending());
        servers.spawn(server.clone().serve_with_incoming_shutdown(gate.clone(), one, leaves));
    }
    // This closes the port.
    drop(incoming);
    while servers.join_next().await.is_some() {}
    Ok(())
}

fn node_config(config: &Config, client_addr: SocketAddr, peer_addr: SocketAddr) -> NodeConfig {
    let named = |advertised: &str, listened: SocketAddr| {
        if advertised.is_empty() { listened.to_string() } else { advertised.to_owned() }
    };
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut node = NodeConfig::new(config.data_dir.clone(), config.peer_listen);
    node.peer_addr = named(&config.peer_advertise, peer_addr);
    node.client_addr = named(&config.client_advertise, client_addr);
    node.bootstrap_expect = config.bootstrap_expect;
    node.join = config.join.clone();
    let others = config.other_clusters.iter();
    node.other_clusters = others.filter_map(|id| config::cluster_id(id)).collect();
    node.skip_commands = config.skip_commands.iter().filter_map(|id| id.parse().ok()).collect();
    node.timers = config.timers();
    node.clock_skew_max = Duration::from_millis(config.clock_skew_max_ms);
    node.state_memory_bytes = match config.state_memory_bytes {
        0 => memory::for_state(),
        chosen => bytes(chosen),
    };
    node.checkpoint_bytes = bytes(config.checkpoint_bytes);
    node.overlay_bytes_max = bytes(config.overlay_bytes_max);
    node.base_bytes_min = config.base_bytes_min;
    node.segment_bytes = config.log_segment_bytes;
    node.digest_every = Duration::from_millis(config.digest_every_ms);
    node.sweep_every = Duration::from_millis(config.sweep_every_ms);
    node.revocation_step_rows = config.revocation_step_rows;
    node.runtime_threads = config.consensus_threads;
    node.keeps_times = !config.trace_collector.is_empty();
    node
}

/// Waits until the node has failed.
async fn failed(health: &mut watch::Receiver<NodeHealth>) -> Arc<str> {
    let failed = health.wait_for(|health| matches!(health, NodeHealth::Failed(_))).await;
    match failed.map(|health| health.clone()) {
        Ok(NodeHealth::Failed(why)) => why,
        // The node is gone without a reason. This does not happen, since `run` holds the node.
        _ => std::future::pending().await,
    }
}

/// Waits until nothing is outstanding or the time is up. Returns how many operations are left.
async fn drained(dispatcher: &Dispatcher, time: Duration) -> usize {
    let until = Instant::now() + time;
    loop {
        let left = dispatcher.outstanding();
        if left == 0 || Instant::now() >= until {
            return left;
        }
        tokio::time::sleep(DRAIN_LOOK_EVERY).await;
    }
}
