//! Starts the node, serves until it is stopped or fails, and drains.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use jeton_raft::bootstrap::StartProgress;
use jeton_raft::{Health as NodeHealth, Node};
use jeton_server_api::grpc;
use jeton_server_api::grpc::in_process::LocalService;
use jeton_server_base::admission::Admission;
use jeton_server_base::connections::accept::{self, ClientPort};
use jeton_server_base::connections::limit::{ConnectionLimit, ConnectionSizes};
use jeton_server_base::connections::proxies::Proxies;
use jeton_server_base::http_client::HttpClient;
use jeton_server_base::logins::counts::LoginCounts;
use jeton_server_base::metrics::traffic::Traffic;
use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::resources::accounts::Account;
use jeton_server_base::resources::memory;
use jeton_server_base::resources::threads::Threads;
use jeton_server_base::services::Services;
use jeton_server_oauth::endpoints::{Clients, Endpoints};
use jeton_server_oauth::signals::Transmitter;
use jeton_server_oauth::signals::push::PushDelivery;
use jeton_server_redis::{RedisServer, detect_protocol};
use jeton_storage::disk::Disk;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tracing::{error, info, warn};

use super::{App, Parts, RunError, routes};
use crate::config::Config;
use crate::health::{self, HealthChecks};
use crate::port::Port;
use crate::port::gate::Gate;
use crate::port::http_server::serve;
use crate::port::relayed_calls::RelayedCalls;
use crate::port::web_pages::WebPages;
use crate::process::open_files;
use crate::start_error::StartError;

/// Total bytes that unauthenticated callers may send.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;
/// Timeout for closing connections after all calls have ended.
const CLOSE_TIME: Duration = Duration::from_secs(2);
/// Interval for polling startup progress. A faster startup logs no progress.
const WAITING_LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often a draining server checks whether it is done.
const DRAIN_LOOK_EVERY: Duration = Duration::from_millis(10);

impl App {
    pub(super) async fn serve(self, mut stop: BoxFuture<'_, ()>) -> Result<(), RunError> {
        let Self { starting, incoming, why_not, parts, .. } = self;
        let Parts { config, metrics, access, certificates, .. } = &parts;
        let (close, closing) = watch::channel(false);
        let reporter = HealthReporter::new();
        let health_service = HealthService::from_health_reporter(reporter.clone());
        let health_service = HealthServer::new(HealthChecks(health_service));
        health::report(&reporter, false).await;
        let progress = starting.progress();
        let disk = Arc::clone(starting.disk());
        let gate = Gate {
            health: LocalService::named(health_service.clone()).1,
            waiting: grpc::before_start::service(starting.progress(), metrics.started),
            progress: starting.progress(),
            access: Arc::clone(access),
            proxies: Proxies::new(&config.trusted_proxies),
            pages: Arc::new(WebPages::new(&config.client_advertise, &config.web_origins)),
            open: Arc::default(),
        };
        let open = Arc::clone(&gate.open);
        let limit = Arc::new(connection_limit(config));
        // `set` can't fail: this is the only writer.
        let _ = metrics.limit.set(Arc::clone(&limit));
        let account = Arc::clone(&limit.node);
        let connections = match incoming {
            accept::Incoming::Tcp(listener) => {
                let proxies = Proxies::new(&config.trusted_proxies);
                let port = ClientPort { listener, limit, tls: certificates.client(), proxies };
                accept::accept(port).left_stream()
            }
            accept::Incoming::Simulated(connections) => {
                accept::accept_simulated(connections, limit).right_stream()
            }
        };
        let subjects = &config.redis_subjects;
        let redis =
            RedisServer::new(starting.progress(), Arc::clone(access), closing.clone(), subjects);
        parts.events.subscribers.get_or_init(|| redis.subscribers());
        let connections = detect_protocol(connections, Arc::clone(&redis));
        certificates.follow();
        parts.token_keys.follow();
        parts.client_keys.follow();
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
            never = log_why_it_waits(&progress, &why_not) => match never {},
        };
        info!(node = node.id(), cluster = %node.cluster(), "started");
        let drain_time = Duration::from_millis(config.drain_ms);
        let events = Arc::clone(&parts.events);
        let services = parts.services(node, account, closing);
        let mut tasks = JoinSet::new();
        // Start the audit log before any call can arrive.
        tasks.spawn(Arc::clone(&access.audit).follow(services.node.clone()));
        let transmitter = parts.open_port(&services, &open, &redis, health_service);
        redis.open(Arc::clone(&services));
        let mut healthy = services.node.health();
        tasks.spawn(health::follow(
            Arc::clone(&services),
            Arc::clone(&transmitter),
            reporter.clone(),
            why_not,
        ));
        parts.start_tasks(&mut tasks, &services, transmitter, disk);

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
            services.access.audit.close(&services.node).await;
            services.node.shutdown().await;
            return Err(error);
        }
        info!("stopping: new requests are refused");
        services.admission.drain();
        events.lock_waiters.close();
        let left = drained(&services, drain_time).await;
        if left > 0 {
            warn!(left, "some requests did not finish in time: their outcome is unknown");
        }
        close_port(&close, &mut serving).await;
        services.access.audit.close(&services.node).await;
        if let Some(history) = &services.history
            && timeout(CLOSE_TIME, history.close()).await.is_err()
        {
            warn!("the newest events are missing in the history of logins");
        }
        services.node.shutdown().await;
        info!("stopped");
        Ok(())
    }
}

impl Parts {
    /// Builds the services that all protocols share.
    fn services(
        &self,
        node: Node,
        account: Arc<Account>,
        closing: watch::Receiver<bool>,
    ) -> Arc<Services> {
        self.access.open(node.clone());
        let access = Arc::clone(&self.access);
        Arc::new(Services {
            admission: Admission::new(node.clone(), Arc::clone(&access), Arc::clone(&self.limits)),
            node,
            access,
            metrics: Arc::clone(&self.metrics),
            account,
            read_pacer: Arc::default(),
            feeds: Arc::clone(&self.events.feeds),
            history: self.events.history.clone(),
            threads: Threads::default(),
            closing,
        })
    }

    /// Starts serving gRPC, HTTP, and calls relayed by other nodes.
    fn open_port(
        &self,
        services: &Arc<Services>,
        port: &Arc<OnceLock<Port>>,
        redis: &Arc<RedisServer>,
        health: HealthServer<HealthChecks>,
    ) -> Arc<Transmitter> {
        let config = &self.config;
        let lock_waiters = Arc::clone(&self.events.lock_waiters);
        let dispatcher = Dispatcher::new(Arc::clone(services), lock_waiters, self.spans.clone());
        let http_client = HttpClient::new(&config.receiver_hosts, &config.outgoing_tls_authorities);
        let token_keys = self.token_keys.clone();
        let ttl = Duration::from_secs(config.status_list_ttl_s);
        let transmitter =
            Transmitter::new(Arc::clone(&dispatcher), token_keys.clone(), http_client, ttl);
        services.node.answer_others(Box::new(RelayedCalls {
            dispatcher: Arc::downgrade(&dispatcher),
            transmitter: Arc::downgrade(&transmitter),
            port: Arc::downgrade(port),
            redis: Arc::downgrade(redis),
        }));
        let configured = config.gateway_clients.clone();
        let keys = self.client_keys.clone();
        let clients = Clients::new(configured, keys, Arc::clone(&self.clock));
        let subject_issuers = config.subject_issuers.clone();
        let endpoints = Endpoints { dispatcher, clients, token_keys, subject_issuers };
        // `set` can't fail: this is the only writer.
        let _ = port.set(routes::open(config, endpoints, &transmitter, health));
        transmitter
    }

    /// Spawns the background tasks.
    fn start_tasks(
        self,
        tasks: &mut JoinSet<()>,
        services: &Arc<Services>,
        transmitter: Arc<Transmitter>,
        disk: Arc<dyn Disk>,
    ) {
        let node = &services.node;
        tasks.spawn(Arc::clone(&self.events.lock_waiters).run(node.clone()));
        tasks.spawn(PushDelivery::run(transmitter));
        tasks.spawn(LoginCounts::run(node.clone(), Arc::clone(&self.metrics.logins)));
        tasks.spawn(Traffic::run(Arc::clone(&self.metrics), Arc::clone(&self.clock)));
        if let Some(spans) = self.spans {
            tasks.spawn(spans.run(node.clone()));
        }
        if let Some(history) = &services.history {
            history.start(disk, node);
        }
        if let Some(backups) = self.backups {
            tasks.spawn(backups.run(Arc::clone(services)));
        }
    }
}

/// Builds the configured connection limit, capped by the process's open file limit.
fn connection_limit(config: &Config) -> ConnectionLimit {
    let wanted = config.connections_max;
    let files = open_files::raise();
    let connections_max = open_files::connections(wanted, files);
    if connections_max < wanted {
        warn!(
            connections_max,
            "fewer than {wanted} clients can connect, because this process may open only {files} \
             files: raise its hard limit (ulimit -Hn, LimitNOFILE)"
        );
    }
    // Without access control, a first request of the largest size must fit.
    let first_bytes = config.message_bytes_max.saturating_mul(2);
    ConnectionLimit::new(&ConnectionSizes {
        connections_max,
        excess_max: open_files::excess(files),
        unidentified_bytes_max: first_bytes.max(UNIDENTIFIED_BYTES_MAX),
        unread_bytes_max: memory::for_state() / 4,
    })
}

/// Logs what a slow startup is waiting for, whenever that changes.
async fn log_why_it_waits(
    progress: &StartProgress,
    why_not: &watch::Sender<Option<String>>,
) -> Infallible {
    let mut logged = String::new();
    loop {
        sleep(WAITING_LOOK_EVERY).await;
        let why = progress.why();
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

/// Waits until the node has failed.
async fn failed(health: &mut watch::Receiver<NodeHealth>) -> Arc<str> {
    let failed = health.wait_for(|health| matches!(health, NodeHealth::Failed(_))).await;
    match failed.map(|health| health.clone()) {
        Ok(NodeHealth::Failed(why)) => why,
        // The node is gone without a reason. This does not happen, since `run` holds the node.
        _ => std::future::pending().await,
    }
}

/// Waits for outstanding operations, up to `drain_timeout`. Returns how many remain.
async fn drained(services: &Services, time: Duration) -> usize {
    let until = Instant::now() + time;
    loop {
        let left = services.outstanding();
        if left == 0 || Instant::now() >= until {
            return left;
        }
        tokio::time::sleep(DRAIN_LOOK_EVERY).await;
    }
}
