//! The server lifecycle: configuration → build → run → drain.
//!
//! The server is *built* first: it checks the configuration, binds the ports, locks the data
//! directory, and listens for clients.
//!
//! Then the node *starts*: it opens its directory, finds its cluster, and recovers its state.
//! Meanwhile, clients can ask what the node waits for, and can make it form a cluster. The server
//! then *runs* until it is asked to stop, or until the node fails.
//!
//! When asked to stop, the server *drains*. It reports `NOT_SERVING` to health checks, refuses new
//! requests, and waits for the outstanding operations. Then it ends the gRPC pipeline streams and
//! closes the connections. Finally, the node hands its leadership over and shuts down.
//!
//! This module stores nothing. What a crash leaves behind is described in the node's own modules.

mod build;
mod routes;
mod run;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use jeton_raft::{
    Clock, IncomingPeerConnections, LevelLimit, NodeDependencies, StartingNode, Supervisor,
};
use jeton_server_base::access::AccessControl;
use jeton_server_base::connections::accept;
use jeton_server_base::limits::Limiter;
use jeton_server_base::metrics::Metrics;
use jeton_server_base::operations::event_fanout::EventFanout;
use jeton_server_base::traces::otlp::SpanExporter;
use jeton_server_oauth::jwt::verify::TokenVerifier;
use jeton_storage::disk::{Disk, RealDisk};
use tokio::sync::watch;

use crate::backups::Backups;
use crate::certificates::Certificates;
use crate::config::Config;
use crate::health::restart_check::{ConfigLoader, RestartCheck};
use crate::process::clock;
use crate::start_error::StartError;

/// The settings that the server can reload without a restart. `log_filter` is reloadable, too, but
/// the code that sets up logging handles it.
pub const RELOADABLE_SETTINGS: [&str; 3] = ["limits", "access_operators", "level_max"];

/// A server that is ready to run.
pub struct App {
    components: Components,
    starting_node: StartingNode,
    incoming: accept::ConnectionSource,
    client_addr: SocketAddr,
    /// The reason why the node is not ready, or `None` while it serves.
    not_ready_reason: watch::Sender<Option<String>>,
}

/// The server components that are built before the node starts.
struct Components {
    config: Config,
    clock: Arc<dyn Clock>,
    supervisor: Supervisor,
    backups: Option<Backups>,
    limits: Arc<Limiter>,
    level_max: LevelLimit,
    certificates: Certificates,
    restart_check: Arc<RestartCheck>,
    config_loader: Option<ConfigLoader>,
    /// The public keys that verify signed access tokens.
    token_keys: TokenVerifier,
    /// The public keys that verify the assertions with which OAuth clients authenticate.
    client_keys: TokenVerifier,
    access: Arc<AccessControl>,
    metrics: Arc<Metrics>,
    events: Arc<EventFanout>,
    span_exporter: Option<Arc<SpanExporter>>,
}

/// An error that stopped a running server.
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
        "the node failed and stopped: {reason}. If its disk or a file is the cause, check the \
         disk and restart the node, which repairs damaged state files. If it fails again because \
         of its data, replace the node (see docs/operate/members.md#replace-a-node)"
    )]
    Node {
        /// The cause of the failure.
        reason: Arc<str>,
    },
}

impl App {
    /// Validates the configuration, binds the ports, locks the data directory, and begins startup.
    ///
    /// # Errors
    /// Returns a [`StartError`] that describes the problem and how to fix it.
    pub fn build(config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Self::build_on(Arc::new(RealDisk), config)
    }

    /// Builds a server like [`App::build`], but stores its data on the given `disk`. Used by tests.
    ///
    /// # Errors
    /// See [`App::build`].
    pub fn build_on(
        disk: Arc<dyn Disk>,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        let dependencies = NodeDependencies {
            clock: clock::from_offset_file(&config.chaos_clock_offset_file),
            disk,
            ..NodeDependencies::default()
        };
        Self::build_with(dependencies, config)
    }

    /// Builds a server like [`App::build`], but with the clock and disk in `dependencies`. Used by
    /// tests.
    ///
    /// # Errors
    /// See [`App::build`].
    pub fn build_with(
        dependencies: NodeDependencies,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(dependencies, None, config))
    }

    /// Builds a server for a simulation. Client connections arrive through `clients`, and peer
    /// connections through `dependencies`.
    ///
    /// # Errors
    /// See [`App::build`].
    pub fn build_simulated(
        dependencies: NodeDependencies,
        clients: IncomingPeerConnections,
        config: Config,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(dependencies, Some(clients), config))
    }

    /// Returns a function that reloads certificates and keys. Given a configuration, it also
    /// applies the [`RELOADABLE_SETTINGS`].
    pub fn reloader(&self) -> impl Fn(Option<&Config>) + Send + Sync + use<> {
        let certificates = self.components.certificates.clone();
        let token_keys = self.components.token_keys.clone();
        let client_keys = self.components.client_keys.clone();
        let limits = Arc::clone(&self.components.limits);
        let access = Arc::clone(&self.components.access);
        let level_max = self.components.level_max.clone();
        let restart_check = self.components.restart_check.requests();

        move |config| {
            certificates.reload();
            token_keys.reload();
            client_keys.reload();
            restart_check.request();
            if let Some(config) = config {
                limits.set(&config.limits);
                access.set_operators(&config.access_operators);
                level_max.set(config.level_max);
            }
        }
    }

    /// Makes the running node report a problem whenever a start with the configuration from `load`
    /// would fail.
    pub fn enable_restart_check(&mut self, load: ConfigLoader) {
        self.components.config_loader = Some(load);
    }

    /// Returns the bound client address, with the actual port if port 0 was configured.
    #[must_use]
    pub fn client_addr(&self) -> SocketAddr {
        self.client_addr
    }

    /// Subscribes to the reason why the node is not ready. The value is `None` while it serves.
    #[must_use]
    pub fn not_ready_reason(&self) -> watch::Receiver<Option<String>> {
        self.not_ready_reason.subscribe()
    }

    /// Starts the node, serves until `stop` completes, then drains. A node that still waits for its
    /// cluster stops at once.
    ///
    /// # Errors
    /// Returns a [`RunError`] if the server fails before `stop` completes.
    pub fn run<'a>(
        self,
        stop: impl Future<Output = ()> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), RunError>> {
        self.run_until(Box::pin(stop))
    }

    /// Implements [`App::run`] without generics, so that the server's code is compiled once in this
    /// crate instead of in every calling crate.
    fn run_until(self, stop: BoxFuture<'_, ()>) -> BoxFuture<'_, Result<(), RunError>> {
        Box::pin(self.serve(stop))
    }
}
