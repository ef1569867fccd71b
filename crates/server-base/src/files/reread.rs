//! Periodically reloads files that may be replaced while the node runs, such as certificates and
//! keys.

use std::time::Duration;

use jeton_tls::waiting::run_detached;
use tracing::error;

/// The interval at which certificate and key files are reloaded.
const REREAD_INTERVAL: Duration = Duration::from_secs(30);

/// Calls `reread` periodically. Each call runs on another thread, since file I/O may hang, and
/// calls never overlap.
pub async fn periodically(reread: impl Fn() + Clone + Send + 'static) {
    loop {
        tokio::time::sleep(REREAD_INTERVAL).await;
        if let Err(error) = run_detached("rereading", reread.clone()).await {
            error!(%error, "files could not be reread: the old certificates and keys stay");
        }
    }
}
