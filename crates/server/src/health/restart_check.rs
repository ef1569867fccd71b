//! Warns operators if a running node would fail to start again.
//!
//! A background task periodically checks the configuration, and the files that it names. The health
//! monitor adds each finding to the node's status as a `Trouble`: a problem with advice.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{Node, Trouble, TroubleKind};
use jeton_server_base::services::check_requests::CheckRequests;
use jeton_tls::waiting::run_detached;
use parking_lot::Mutex;

use crate::certificates::Certificates;
use crate::config::{Config, ConfigError};
use crate::start_check::{self, KeyCommands};
use crate::start_error::StartError;

const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two checks, however many callers request one.
const RESTART_CHECK_PAUSE: Duration = Duration::from_millis(250);
const ADVICE: &str =
    "correct that before you restart the node; jeton config check --strict tests it on its host";

/// Loads the configuration that the next start would have. It may block.
pub type ConfigLoader = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Periodically repeats the startup checks, and keeps their latest result.
#[derive(Default)]
pub(crate) struct RestartCheck {
    findings: Mutex<RestartFindings>,
    requests: Arc<CheckRequests>,
}

/// The result of one check.
#[derive(Clone, Default)]
pub(crate) struct RestartFindings {
    pub(crate) troubles: Vec<Trouble>,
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

    /// Runs the checks periodically, and on request. `node` runs on `data_dir`. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        load: ConfigLoader,
        certificates: Certificates,
        node: Node,
        data_dir: PathBuf,
    ) {
        let mut requests = self.requests.subscribe();
        let mut request = 0;
        loop {
            let next_request =
                async { requests.wait_for(|number| *number > request).await.is_ok() };
            let _ = tokio::time::timeout(RESTART_CHECK_INTERVAL, next_request).await;
            request = *requests.borrow();

            let load = Arc::clone(&load);
            let node = node.clone();
            let data_dir = data_dir.clone();
            let read_files = move || {
                let loaded = load();
                let troubles = check_data(&node, &data_dir, loaded.as_ref().ok());
                (loaded, troubles)
            };
            let result = run_detached("checking the configuration", read_files).await;
            let Ok((loaded, mut troubles)) = result else { continue };
            match loaded {
                Ok(config) => {
                    let mut errors = start_check::find_errors(config, KeyCommands::Skip).await;
                    errors.retain(|error| !is_reported_elsewhere(error, &certificates));
                    for error in &errors {
                        troubles.push(restart_fails(&start_check::describe(error), ADVICE));
                    }
                }
                // The error may quote a line of the file, which may contain a secret.
                Err(_) => {
                    troubles
                        .push(restart_fails("its configuration is unreadable or invalid", ADVICE));
                }
            }

            *self.findings.lock() = RestartFindings { troubles, request };
            tokio::time::sleep(RESTART_CHECK_PAUSE).await;
        }
    }
}

/// Checks that a start with `next_config` would find the data on which the node runs now.
fn check_data(node: &Node, data_dir: &Path, next_config: Option<&Config>) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    if let Some(config) = next_config
        && config.data_dir.canonicalize().ok() != data_dir.canonicalize().ok()
    {
        let reason = format!(
            "data_dir is now {}, but its data is in {}",
            config.data_dir.display(),
            data_dir.display()
        );
        let advice = "correct data_dir; to move the data, stop the node first";
        troubles.push(restart_fails(&reason, advice));
    }
    if let Some(file) = node.incomplete_log_file() {
        let reason = format!("{} is missing or damaged", file.display());
        let advice = "don't restart the node while it repairs its log; if this lasts, replace it";
        troubles.push(restart_fails(&reason, advice));
    }
    troubles
}

fn restart_fails(reason: &str, advice: &'static str) -> Trouble {
    Trouble::new(TroubleKind::RestartFails, format!("its next start would fail: {reason}"), advice)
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
