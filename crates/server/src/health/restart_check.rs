//! Warns operators if a running node would fail to start again.
//!
//! A background task periodically checks the configuration, and the files that it names. The health
//! monitor adds each finding to the node's status as an `Alarm`: a problem with advice.

mod peer_address;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_raft::{Alarm, AlarmKind, Node};
use jeton_server_base::connections::accept;
use jeton_server_base::services::check_requests::CheckRequests;
use jeton_tls::waiting::run_detached;
use jeton_tls::{HandshakeRefusal, TlsPort};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::certificates::Certificates;
use crate::config::{Config, ConfigError};
use crate::start_check::{self, KeyCommands};
use crate::start_error::StartError;

const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two checks, however many callers request one.
const RESTART_CHECK_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a verification of the files is this many times its duration.
const FILE_CHECK_PAUSE_FACTOR: u32 = 4;
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1500);
const PEER_TLS_ADVICE: &str = "correct the peer_tls settings; to replace the CA, first add the new \
                               one to peer_tls_authorities on every node";
const ADVICE: &str =
    "correct that before you restart the node; jeton config check --strict tests it on its host";

/// Loads the configuration that the next start would have. It may block.
pub type ConfigLoader = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Periodically repeats the startup checks, and keeps their latest result.
#[derive(Default)]
pub(crate) struct RestartCheck {
    findings: Mutex<RestartFindings>,
    requests: Arc<CheckRequests>,
    file_requests: Arc<CheckRequests>,
}

/// The result of one check.
#[derive(Clone, Default)]
pub(crate) struct RestartFindings {
    pub(crate) alarms: Vec<Alarm>,
    /// The number of the last request before the check began.
    pub(crate) request: u64,
}

impl RestartCheck {
    /// Returns the result of the latest check.
    pub(crate) fn findings(&self) -> RestartFindings {
        self.findings.lock().clone()
    }

    pub(crate) fn requests(&self) -> Arc<CheckRequests> {
        Arc::clone(&self.requests)
    }

    pub(crate) fn file_requests(&self) -> Arc<CheckRequests> {
        Arc::clone(&self.file_requests)
    }

    /// Verifies the files of the log and the state on request. Never returns.
    pub(crate) async fn run_file_checks(self: Arc<Self>, node: Node) {
        let mut requests = self.file_requests.subscribe();
        let mut request = 0;
        while requests.wait_for(|number| *number > request).await.is_ok() {
            let newest_request = *requests.borrow();
            let started_at = Instant::now();
            if node.verify_files().await.is_ok() {
                request = newest_request;
                self.file_requests.mark_published(request);
            }
            let pause = started_at.elapsed() * FILE_CHECK_PAUSE_FACTOR;
            tokio::time::sleep(pause.max(RESTART_CHECK_PAUSE)).await;
        }
    }

    /// Runs the checks periodically, and on request. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        load: ConfigLoader,
        certificates: Certificates,
        node: Node,
        running_config: Arc<Config>,
    ) {
        let mut requests = self.requests.subscribe();
        let mut request = 0;
        let mut refusal = None;
        loop {
            let next_request =
                async { requests.wait_for(|number| *number > request).await.is_ok() };
            let _ = tokio::time::timeout(RESTART_CHECK_INTERVAL, next_request).await;
            let previous_request = request;
            request = *requests.borrow();
            let is_requested = request > previous_request;
            // The files may have changed since the node last read them.
            let tests_same_files = is_requested && !certificates.is_stale("peer_tls");

            // This check is not periodic. If this node is itself a copy, each introduction is
            // another chance for it to take the place of its original.
            if is_requested || refusal.is_some() {
                refusal = check_introduction(&node).await;
            }

            let load = Arc::clone(&load);
            let checked_node = node.clone();
            let running = Arc::clone(&running_config);
            let read_files = move || {
                let loaded = load();
                let mut alarms = check_data(&checked_node, &running.data_dir, loaded.as_ref().ok());
                let mut peer_port = None;
                if let Ok(next) = &loaded {
                    alarms.extend(check_new_address("client_listen", next.client_listen, &running));
                    alarms.extend(check_new_address("peer_listen", next.peer_listen, &running));
                    alarms.extend(check_peer_address(&checked_node, &running, next));
                    if tests_same_files || !has_same_peer_tls(&running, next) {
                        // `start_check` reports files that can't be loaded.
                        let certificates = start_check::read_certificates(next).ok();
                        peer_port = certificates.and_then(|loaded| loaded.peer_port());
                    }
                }
                (loaded, alarms, peer_port)
            };
            let result = run_detached("checking the configuration", read_files).await;
            let Ok((loaded, mut alarms, peer_port)) = result else { continue };
            alarms.extend(refusal.clone());
            if let Some(port) = peer_port {
                alarms.extend(check_handshakes(&node, &port).await);
            }
            match loaded {
                Ok(config) => {
                    let mut errors = start_check::find_errors(config, KeyCommands::Skip).await;
                    errors.retain(|error| !is_reported_elsewhere(error, &certificates));
                    for error in &errors {
                        alarms.push(restart_fails(&start_check::describe(error), ADVICE));
                    }
                }
                // The error may quote a line of the file, which may contain a secret.
                Err(_) => {
                    alarms
                        .push(restart_fails("its configuration is unreadable or invalid", ADVICE));
                }
            }

            *self.findings.lock() = RestartFindings { alarms, request };
            tokio::time::sleep(RESTART_CHECK_PAUSE).await;
        }
    }
}

/// Periodically tests new connections to the other members, as a restart needs them. Never returns.
pub(crate) async fn run_connection_checks(node: Node) {
    loop {
        tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
        node.check_new_connections().await;
    }
}

/// Checks that the other members would accept this node's data directory.
async fn check_introduction(node: &Node) -> Option<Alarm> {
    let address = node.find_refusing_member().await?;
    let reason = format!("the member at {address} has accepted a copy of its data directory");
    Some(restart_fails(&reason, "stop the copy, and then replace this node, but keep its data"))
}

/// Checks that a start with `next_config` would find the data on which the node runs now.
fn check_data(node: &Node, data_dir: &Path, next_config: Option<&Config>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    if let Some(config) = next_config
        && config.data_dir.canonicalize().ok() != data_dir.canonicalize().ok()
    {
        let reason = format!(
            "data_dir is now {}, but its data is in {}",
            config.data_dir.display(),
            data_dir.display()
        );
        let advice = "correct data_dir; to move the data, stop the node first";
        alarms.push(restart_fails(&reason, advice));
    }
    if let Some(file) = node.incomplete_log_file() {
        let reason = format!("{} is missing or damaged", file.display());
        let advice = "don't restart the node while it repairs its log; if this lasts, replace it";
        alarms.push(restart_fails(&reason, advice));
    } else if let Err(error) = node.repair_boot_history() {
        let reason = format!("its file LIVES is missing or damaged, and can't be written: {error}");
        alarms.push(restart_fails(&reason, "check its disk, and the permissions of data_dir"));
    }
    alarms
}

/// Checks that `address` can be bound, unless the running node itself occupies it.
fn check_new_address(key: &str, address: SocketAddr, running: &Config) -> Option<Alarm> {
    let overlaps = |own: SocketAddr| {
        let has_wildcard = own.ip().is_unspecified() || address.ip().is_unspecified();
        own.port() == address.port() && (has_wildcard || own.ip() == address.ip())
    };
    if overlaps(running.client_listen) || overlaps(running.peer_listen) {
        return None;
    }
    let error = accept::bind(address).err()?;
    // `start_check` reports an address of another machine.
    if error.kind() == io::ErrorKind::AddrNotAvailable {
        return None;
    }
    let reason = format!("{key} is now {address}, on which it can't listen: {error}");
    Some(restart_fails(&reason, "free that address, or configure another one"))
}

/// Checks that the other members would reach this node after a start with `next`.
fn check_peer_address(node: &Node, running: &Config, next: &Config) -> Option<Alarm> {
    if !peer_address::has_changed(running, next) {
        return None;
    }
    let other_members = other_member_addresses(node);
    if let Some(mistake) = peer_address::find_mistake(running, next, &other_members) {
        return Some(restart_fails(&mistake, "correct peer_listen or peer_advertise"));
    }

    // This host can't see the firewalls and proxies between the members and its new address.
    let description = "its next start changes its peer address, which no member has tried yet";
    let advice = "if that is intended, check the address and the firewalls, and restart the node";
    let alarm = Alarm::new(AlarmKind::RestartFails, description.to_owned(), advice);
    (!other_members.is_empty()).then_some(alarm)
}

fn other_member_addresses(node: &Node) -> Vec<String> {
    let others = node.status().members.into_iter().filter(|member| member.id != node.id());
    others.map(|other| other.member.peer_addr).collect()
}

fn has_same_peer_tls(running: &Config, next: &Config) -> bool {
    running.peer_tls == next.peer_tls
        && running.peer_tls_certificate == next.peer_tls_certificate
        && running.peer_tls_key == next.peer_tls_key
        && running.peer_tls_authorities == next.peer_tls_authorities
}

/// Connects to the other members with the certificate of `port`, and returns the first refusal.
async fn check_handshakes(node: &Node, port: &TlsPort) -> Option<Alarm> {
    let addresses = other_member_addresses(node);
    let handshakes = addresses.into_iter().map(|address| check_handshake(port, address));
    join_all(handshakes).await.into_iter().flatten().next()
}

async fn check_handshake(port: &TlsPort, address: String) -> Option<Alarm> {
    let probe = HandshakeRefusal::probe(port, &address);
    let refusal = tokio::time::timeout(HANDSHAKE_TIMEOUT, probe).await.ok()??;
    let (HandshakeRefusal::ByMember(cause) | HandshakeRefusal::ByThisNode(cause)) = refusal;
    let reason = format!("with its new peer_tls settings, connections to {address} fail: {cause}");
    Some(restart_fails(&reason, PEER_TLS_ADVICE))
}

fn restart_fails(reason: &str, advice: &'static str) -> Alarm {
    Alarm::new(AlarmKind::RestartFails, format!("its next start would fail: {reason}"), advice)
}

/// Returns whether another health check already covers `error`. There are two such cases:
///
/// The port's certificate failed to reload, which the certificate checks report.
///
/// The peer certificate in use fails a test handshake against this node's own CAs. The other
/// members may trust different CAs, so only real handshakes show whether they accept it.
fn is_reported_elsewhere(error: &StartError, certificates: &Certificates) -> bool {
    let StartError::Tls { key, .. } = error else { return false };
    certificates.is_stale(key)
        || (*key == "peer_tls" && certificates.check_peer_handshake().is_err())
}
