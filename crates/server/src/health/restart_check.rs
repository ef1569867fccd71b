//! Warns operators if a running node would fail to start again.
//!
//! A background task periodically checks the configuration, and the files that it names. The health
//! monitor adds each finding to the node's status as an `Alarm`: a problem with advice.

mod peer_address;
mod tls;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{Alarm, Node, ProblemKind};
use jeton_server_base::connections::accept;
use jeton_server_base::services::check_requests::CheckRequests;
use jeton_storage::encryption::OperatorKeys;
use jeton_tls::waiting::run_detached;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::route_mtu;
use crate::certificates::Certificates;
use crate::config::{Config, ConfigError, encryption_keys};
use crate::start_check;
use crate::start_error::StartError;
use tls::TlsSetup;

const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two checks, however many callers request one.
const RESTART_CHECK_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a verification of the files is this many times its duration.
const FILE_CHECK_PAUSE_FACTOR: u32 = 4;
/// Without this limit, a disk that has hung for minutes would delay the next check even longer.
const FILE_CHECK_PAUSE_MAX: Duration = Duration::from_secs(60);
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The free space that a start needs to record changed settings in the data directory.
const SETTINGS_CHANGE_BYTES: u64 = 64 << 10;

/// Loads the configuration that the next start would have. It may block.
pub type ConfigLoader = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Periodically repeats the startup checks, and keeps their latest result.
#[derive(Default)]
pub(crate) struct RestartCheck {
    findings: Mutex<RestartFindings>,
    requests: Arc<CheckRequests>,
    file_requests: Arc<CheckRequests>,
    /// The encryption keys that the node has read at its start.
    start_keys: OperatorKeys,
}

/// The result of one check.
#[derive(Clone, Default)]
pub(crate) struct RestartFindings {
    pub(crate) alarms: Vec<Alarm>,
    /// The number of the last request before the check began.
    pub(crate) request: u64,
}

impl RestartCheck {
    pub(crate) fn new(start_keys: OperatorKeys) -> Self {
        Self { start_keys, ..Self::default() }
    }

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
            tokio::time::sleep(pause.clamp(RESTART_CHECK_PAUSE, FILE_CHECK_PAUSE_MAX)).await;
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
                let mut next_certificates = None;
                if let Ok(next) = &loaded {
                    alarms.extend(check_new_address("client_listen", next.client_listen, &running));
                    alarms.extend(check_new_address("peer_listen", next.peer_listen, &running));
                    alarms.extend(check_peer_address(&checked_node, &running, next));
                    alarms.extend(check_free_space(&checked_node, &running, next));
                    // `start_check` reports files that can't be loaded.
                    next_certificates = start_check::read_certificates(next).ok().flatten();
                }
                (loaded, alarms, next_certificates)
            };
            let result = run_detached("checking the configuration", read_files).await;
            let Ok((loaded, mut alarms, next_certificates)) = result else { continue };
            alarms.extend(refusal.clone());
            match loaded {
                Ok(config) => {
                    if let Some(next_certificates) = &next_certificates {
                        let running =
                            TlsSetup { config: &running_config, certificates: &certificates };
                        let next = TlsSetup { config: &config, certificates: next_certificates };
                        alarms
                            .extend(tls::find_problems(&node, &running, &next, is_requested).await);
                    }
                    alarms.extend(self.check_start(&running_config, config, &certificates).await);
                }
                // The error may quote a line of the file, which may contain a secret.
                Err(_) => {
                    alarms.push(restart_fails("its configuration is unreadable or invalid"));
                }
            }

            *self.findings.lock() = RestartFindings { alarms, request };
            tokio::time::sleep(RESTART_CHECK_PAUSE).await;
        }
    }

    /// Runs the checks of `jeton config check` on `next`. Instead of running a key command, it uses
    /// the key that the same command printed at the start.
    async fn check_start(
        &self,
        running: &Config,
        next: Config,
        certificates: &Certificates,
    ) -> Vec<Alarm> {
        let known_keys = encryption_keys::by_entry(&running.encryption_keys, &self.start_keys);
        let keys = encryption_keys::reread(&next.encryption_keys, &known_keys).await;

        let mut alarms = Vec::new();
        if let Ok(None) = keys {
            let description = "its next start reads a key from a new command or pipe".to_owned();
            let advice = "test that with jeton config check --strict, and restart the node";
            alarms.push(Alarm::new(ProblemKind::RestartFails, description).with_advice(advice));
        }
        for error in start_check::find_errors_with_keys(next, keys).await {
            if !is_reported_elsewhere(&error, certificates) {
                alarms.push(restart_fails(&start_check::describe(&error)));
            }
        }
        alarms
    }
}

/// Periodically tests new connections to the other members, as a restart needs them, and tells the
/// node how large their packets are. Never returns.
pub(crate) async fn run_connection_checks(node: Node) {
    loop {
        tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
        let addresses = other_member_addresses(&node);
        let find_mtu = move || route_mtu::find_largest(&addresses);
        let update_mtu = async {
            if let Ok(Some(mtu)) = run_detached("looking up the members' routes", find_mtu).await {
                node.set_peer_mtu(mtu);
            }
        };
        tokio::join!(node.check_new_connections(), update_mtu);
    }
}

/// Checks that the other members would accept this node's data directory.
async fn check_introduction(node: &Node) -> Option<Alarm> {
    let address = node.find_refusing_member().await?;
    let reason = format!("the member at {address} has accepted a copy of its data directory");
    Some(
        restart_fails(&reason)
            .with_advice("stop the copy, and then replace this node, but keep its data"),
    )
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
        alarms.push(restart_fails(&reason).with_advice(advice));
    }
    // `start_check` reports a file that this user may not open.
    if let Some(file) = node.incomplete_log_file()
        && start_check::check_permissions(&file).is_ok()
    {
        let reason = format!("{} is missing or damaged", file.display());
        let advice = "don't restart the node while it repairs its log; if this lasts, replace it";
        alarms.push(restart_fails(&reason).with_advice(advice));
    } else if let Err(error) = node.repair_boot_history() {
        let reason = format!("its file LIVES is missing or damaged, and can't be written: {error}");
        alarms.push(
            restart_fails(&reason).with_advice("check its disk, and the permissions of data_dir"),
        );
    }
    alarms
}

/// Checks that `address` can be bound, unless the running node itself occupies it.
fn check_new_address(key: &str, address: SocketAddr, running: &Config) -> Option<Alarm> {
    let overlaps = |own| start_check::addresses_overlap(own, address);
    if overlaps(running.client_listen) || overlaps(running.peer_listen) {
        return None;
    }
    let error = accept::bind(address).err()?;
    // `start_check` reports the other errors.
    if error.kind() != io::ErrorKind::AddrInUse {
        return None;
    }
    let reason = format!("{key} is now {address}, on which it can't listen: {error}");
    Some(restart_fails(&reason).with_advice("free that address, or configure another one"))
}

/// Checks that the other members would reach this node after a start with `next`.
fn check_peer_address(node: &Node, running: &Config, next: &Config) -> Option<Alarm> {
    if !peer_address::has_changed(running, next) {
        return None;
    }
    let other_members = other_member_addresses(node);
    if let Some(mistake) = peer_address::find_mistake(running, next, &other_members) {
        return Some(restart_fails(&mistake).with_advice("correct peer_listen or peer_advertise"));
    }

    // This host can't see the firewalls and proxies between the members and its new address.
    let description = "its next start changes its peer address, which no member has tried yet";
    let advice = "if that is intended, check the address and the firewalls, and restart the node";
    let alarm = Alarm::new(ProblemKind::RestartFails, description.to_owned()).with_advice(advice);
    (!other_members.is_empty()).then_some(alarm)
}

fn other_member_addresses(node: &Node) -> Vec<String> {
    let others = node.status().members.into_iter().filter(|member| member.id != node.id());
    others.map(|other| other.member.peer_addr).collect()
}

/// Checks that the disk has room for the files in which a start records changed settings.
fn check_free_space(node: &Node, running: &Config, next: &Config) -> Option<Alarm> {
    let start_writes = next.encryption_keys != running.encryption_keys
        || next.peer_tls != running.peer_tls
        || next.audit_log != running.audit_log;
    let is_full = node.status().disk_free? < SETTINGS_CHANGE_BYTES;
    let reason = "its disk is too full to record the changed settings";
    (start_writes && is_full).then(|| restart_fails(reason).with_advice("free some space first"))
}

fn restart_fails(reason: &str) -> Alarm {
    Alarm::new(ProblemKind::RestartFails, format!("its next start would fail: {reason}"))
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
