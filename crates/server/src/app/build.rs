//! Validates the configuration, binds the ports, locks the data directory, and begins startup.

use std::net::SocketAddr;
use std::sync::Arc;

use jeton_raft::{Clock, IncomingPeerConnections, Node, NodeDependencies};
use jeton_server_base::access::AccessControl;
use jeton_server_base::audit::security_events::EventLog;
use jeton_server_base::audit::{self, AuditLog};
use jeton_server_base::connections::accept;
use jeton_server_base::limits::Limiter;
use jeton_server_base::logins::history::History;
use jeton_server_base::metrics::{Metrics, SecurityStatus};
use jeton_server_base::operations::event_fanout::EventFanout;
use jeton_server_base::traces::collector::Collector;
use jeton_server_base::traces::otlp::SpanExporter;
use jeton_server_oauth::jwt::verify::TokenVerifier;
use jeton_storage::disk::Disk;
use jeton_storage::encryption::OperatorKeys;
use jeton_tls::waiting::{SlowCallGuard, run_detached};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tracing::{info, warn};

use super::{App, Components};
use crate::backups::Backups;
use crate::certificates::Certificates;
use crate::config::{self, Config};
use crate::health::restart_check::RestartCheck;
use crate::keys::KeyStore;
use crate::start_check::{read_certificates, read_client_keys, read_token_keys};
use crate::start_error::StartError;

impl App {
    /// Builds the server. In a simulation, `simulated_clients` supplies the client connections, and
    /// no ports are bound. `dependencies` holds the clock, disk and network, which a simulation
    /// replaces.
    pub(super) async fn open(
        dependencies: NodeDependencies,
        simulated_clients: Option<IncomingPeerConnections>,
        config: Config,
    ) -> Result<Self, StartError> {
        // Skip validation in simulations. Their settings, such as tiny files and zero consensus
        // threads, are invalid for a real node.
        if simulated_clients.is_none() {
            config.check()?;
        }

        let clock = Arc::clone(&dependencies.clock);
        let supervisor = dependencies.supervisor.clone();
        let (certificates, token_keys, client_keys) = match simulated_clients {
            Some(_) => read_keys(&config)?,
            // Read on another thread, so that the node can be stopped while file I/O hangs.
            None => {
                let config = config.clone();
                let read_keys_result = run_detached("the start", move || read_keys(&config)).await;
                read_keys_result.map_err(jeton_raft::StartError::Thread)??
            }
        };

        // Bind both ports first, so that a port conflict is reported before the data directory is
        // opened.
        let Ports { client_addr, client_socket, peer_addr, peer_listener } =
            if simulated_clients.is_some() {
                Ports::unbound(&config)
            } else {
                Ports::bind(&config)?
            };

        let mut node_config = config.node_config(client_addr, peer_addr);
        if !config.encryption_keys.is_empty() {
            node_config.encryption_keys =
                config::encryption_keys::read(&config.encryption_keys).await?;
        }
        node_config.encryption_keys.required = config.encryption_required;
        let certificates = match certificates {
            Some(certificates) => certificates,
            None => issue_certificates(&config, &node_config.encryption_keys, &clock).await?,
        };
        let shared_keys = certificates.key_store().map(|store| store.shared());
        let restart_check = Arc::new(RestartCheck::new(node_config.encryption_keys.clone()));
        let collector = trace_collector(&config);
        node_config.records_entry_times = collector.is_some();

        let metrics = Arc::new(Metrics { started: clock.wall(), ..Metrics::default() });
        let node_encryption_keys = node_config.encryption_keys.clone();
        let backups = Backups::new(
            config.backup_settings(shared_keys.as_ref()),
            &config.data_dir,
            node_encryption_keys,
            certificates.key_store(),
            &metrics,
        )
        .map_err(|(key, problem)| config::ConfigError::Invalid {
            faults: vec![config::InvalidSetting { key, problem }],
        })?;

        let events = build_event_fanout(&config, &metrics, &clock, simulated_clients.is_some());
        let dependencies = NodeDependencies {
            events: Some(events.clone()),
            peer_listener,
            tls: certificates.peer_port(),
            ..dependencies
        };
        let level_max = node_config.level_max.clone();
        let starting_node = Node::begin(node_config, dependencies).await?;

        // The data directory is now locked by this process, so it is safe to delete files in it.
        if simulated_clients.is_none() {
            Backups::remove_temporary_files(&config.data_dir);
            if config.login_history_days == 0 {
                History::remove(&config.data_dir);
            }
        }
        if let Some(store) = certificates.key_store() {
            store.refresh_files().await?;
        }

        let audit = open_audit_log(&config, starting_node.disk().as_ref(), &metrics, &clock)?;
        let lost_spans_counter = Arc::clone(&metrics.spans_lost);
        let span_exporter = collector
            .map(|target| SpanExporter::new(target, Arc::clone(&clock), lost_spans_counter));
        let operators = config.access_control.then(|| config.access_operators.clone());
        let access = AccessControl::new(operators, Arc::clone(&clock), audit);
        if let Some(store) = certificates.key_store() {
            access.set_status_key(&store.current().status_key());
        }

        let incoming = match simulated_clients {
            Some(connections) => accept::ConnectionSource::Simulated(connections),
            None => {
                let socket =
                    client_socket.expect("the socket is bound unless this is a simulation");
                let listener = accept::listen(socket).map_err(|error| {
                    StartError::from_listen_error(config.client_listen, "client_listen", error)
                })?;
                accept::ConnectionSource::Tcp(listener)
            }
        };

        info!(client = %client_addr, peer = %peer_addr, "starting");
        report_settings(&config, &certificates, &metrics);

        let limited_counter = Arc::clone(&metrics.limited);
        let near_limit_counter = Arc::clone(&metrics.near_limit);
        let limits = Arc::new(Limiter::new(&config.limits, limited_counter, near_limit_counter));

        let components = Components {
            config,
            clock,
            supervisor,
            backups,
            limits,
            level_max,
            certificates,
            restart_check,
            config_loader: None,
            token_keys,
            client_keys,
            access,
            metrics,
            events,
            span_exporter,
        };
        let not_ready_reason = watch::Sender::new(Some("this node starts".to_owned()));
        Ok(Self { components, starting_node, incoming, client_addr, not_ready_reason })
    }
}

/// The node's two ports. In a simulation they have addresses, but no sockets.
struct Ports {
    client_addr: SocketAddr,
    /// Bound, but not listening yet.
    client_socket: Option<TcpSocket>,
    peer_addr: SocketAddr,
    peer_listener: Option<TcpListener>,
}

impl Ports {
    fn bind(config: &Config) -> Result<Self, StartError> {
        let client_error =
            |error| StartError::from_listen_error(config.client_listen, "client_listen", error);
        let socket = accept::bind(config.client_listen).map_err(client_error)?;
        let client_addr = socket.local_addr().map_err(client_error)?;

        let peer_error =
            |error| StartError::from_listen_error(config.peer_listen, "peer_listen", error);
        let listener =
            accept::bind(config.peer_listen).and_then(accept::listen).map_err(peer_error)?;
        let peer_addr = listener.local_addr().map_err(peer_error)?;

        Ok(Self {
            client_addr,
            client_socket: Some(socket),
            peer_addr,
            peer_listener: Some(listener),
        })
    }

    fn unbound(config: &Config) -> Self {
        Self {
            client_addr: config.client_listen,
            client_socket: None,
            peer_addr: config.peer_listen,
            peer_listener: None,
        }
    }
}

/// Sets up the consumers of the state machine's events, such as the log and the login history.
fn build_event_fanout(
    config: &Config,
    metrics: &Metrics,
    clock: &Arc<dyn Clock>,
    is_simulated: bool,
) -> Arc<EventFanout> {
    // Export these counters with the value 0 from startup on. Prometheus would miss the first
    // increase of a counter that appears only when it is incremented.
    metrics.events.register(&["integrity", "reuse"]);
    let log = EventLog(metrics.events.clone());

    // The login history needs a thread, which simulations don't have.
    let days = config.login_history_days;
    let history = if days > 0 && !is_simulated {
        let clock = Arc::clone(clock);
        let lost_events_counter = Arc::clone(&metrics.login_events_lost);
        Some(Arc::new(History::new(&config.data_dir, days, clock, lost_events_counter)))
    } else {
        None
    };
    Arc::new(EventFanout { log, history, ..EventFanout::default() })
}

/// Logs warnings about risky settings, and publishes the settings in the node's metrics.
fn report_settings(config: &Config, certificates: &Certificates, metrics: &Metrics) {
    for warning in [config.short_timer_warnings(), config.list_separator_warnings()].concat() {
        warn!("{warning}");
    }
    if let Err(error) = certificates.check_peer_handshake() {
        warn!("{error}");
    }
    let missing = config::missing_protections::find_missing_protections(config);
    for (what, message) in &missing {
        warn!(what, "not protected: {message}");
    }

    let certificates = certificates.clone();
    let served_certificates = Box::new(move || certificates.in_use().collect());
    // No other code sets these two values, so neither `set` can fail.
    let _ = metrics.protection.set(SecurityStatus {
        missing,
        has_access_control: config.access_control,
        has_audit_log: !config.audit_log.as_os_str().is_empty(),
        shared_settings: config.shared_settings(),
        served_certificates,
    });
    let _ = metrics.settings.set(config.without_secrets());
}

/// Reads the certificates, and the public keys of access tokens and of OAuth clients.
fn read_keys(
    config: &Config,
) -> Result<(Option<Certificates>, TokenVerifier, TokenVerifier), StartError> {
    Ok((read_certificates(config)?, read_token_keys(config)?, read_client_keys(config)?))
}

/// Opens `keys_dir`, and issues the certificates of both ports.
async fn issue_certificates(
    config: &Config,
    disk_keys: &OperatorKeys,
    clock: &Arc<dyn Clock>,
) -> Result<Certificates, StartError> {
    let settings = config.key_store_settings(disk_keys.clone());
    let clock = Arc::clone(clock);
    let opened = run_detached("the start", move || KeyStore::open(settings, clock)).await;
    Ok(Certificates::from_key_store(opened.map_err(jeton_raft::StartError::Thread)??))
}

/// Returns the configured trace collector. Invalid OpenTelemetry environment variables cause only a
/// warning, because hosting platforms often set them for every program, not just for Jeton.
fn trace_collector(config: &Config) -> Option<Collector> {
    let url = &config.trace_collector;
    let authorities = &config.outgoing_tls_authorities;
    let collector = Collector::from_settings(url, authorities, &|name| std::env::var(name).ok());
    match collector {
        Ok(collector) => collector,
        Err(reason) => {
            warn!("this node exports no traces: {reason}");
            None
        }
    }
}

fn open_audit_log(
    config: &Config,
    data_disk: &dyn Disk,
    metrics: &Metrics,
    clock: &Arc<dyn Clock>,
) -> Result<Arc<AuditLog>, StartError> {
    let file = &config.audit_log;
    let clock = Arc::clone(clock);
    if file.as_os_str().is_empty() {
        return Ok(AuditLog::disabled(clock));
    }

    let is_audit_required = config.audit_log_required;
    let file_settings = audit::AuditFileSettings {
        file_bytes: config.audit_log_bytes,
        files: config.audit_log_files,
        encrypt: config.audit_log_encrypted,
    };
    let counters = Arc::clone(&metrics.audit);

    // While this guard exists, a hanging start can report which file it is waiting for.
    let _wait = SlowCallGuard::for_file(file);
    AuditLog::open(
        file,
        data_disk,
        &config.data_dir,
        file_settings,
        is_audit_required,
        counters,
        clock,
    )
    .map_err(|source| StartError::Audit { file: file.clone(), source })
}
