//! Warns operators if a running node would fail to start again.
//!
//! A background task periodically checks the configuration, and the files that it names. The health
//! monitor adds each finding to the node's status as a `Trouble`: a problem with advice.

use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{Trouble, TroubleKind};
use jeton_tls::waiting::run_detached;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::certificates::Certificates;
use crate::config::{Config, ConfigError};
use crate::start_check::{self, KeyCommands};
use crate::start_error::StartError;

const RESTART_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const ADVICE: &str =
    "correct that before you restart the node; jeton config check --strict tests it on its host";

/// Loads the configuration that the next start would have. It may block.
pub type ConfigLoader = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// Periodically repeats the startup checks, and keeps their latest result.
#[derive(Default)]
pub(crate) struct RestartCheck {
    troubles: Mutex<Vec<Trouble>>,
    requested: Notify,
}

impl RestartCheck {
    /// Returns the problems that the latest check has found.
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        self.troubles.lock().clone()
    }

    /// Makes the next check begin at once.
    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }

    /// Runs the checks periodically. Never returns.
    pub(crate) async fn run(self: Arc<Self>, load: ConfigLoader, certificates: Certificates) {
        loop {
            tokio::select! {
                biased;
                () = self.requested.notified() => {}
                () = tokio::time::sleep(RESTART_CHECK_INTERVAL) => {}
            }

            let load = Arc::clone(&load);
            let Ok(loaded) = run_detached("checking the configuration", move || load()).await
            else {
                continue;
            };
            let reasons = match loaded {
                Ok(config) => {
                    let mut errors = start_check::find_errors(config, KeyCommands::Skip).await;
                    errors.retain(|error| !is_reported_elsewhere(error, &certificates));
                    errors.iter().map(start_check::describe).collect()
                }
                // The error may quote a line of the file, which may contain a secret.
                Err(_) => vec!["its configuration is unreadable or invalid".to_owned()],
            };

            let troubles = reasons.iter().map(|reason| {
                let description = format!("its next start would fail: {reason}");
                Trouble::new(TroubleKind::RestartFails, description, ADVICE)
            });
            *self.troubles.lock() = troubles.collect();
        }
    }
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
