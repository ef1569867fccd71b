//! Periodically reloads files that may be replaced while the node runs, such as certificates and
//! keys.

use std::sync::Arc;
use std::time::Duration;

use jeton_tls::waiting::run_detached;
use tracing::error;

/// The interval at which certificate and key files are reloaded.
const REREAD_INTERVAL: Duration = Duration::from_secs(30);

/// Calls `reread` periodically until `target` is dropped. Each call runs on another thread, since
/// file I/O may hang, and calls never overlap.
pub fn spawn_periodic<T: ?Sized + Send + Sync + 'static>(target: &Arc<T>, reread: fn(Arc<T>)) {
    let target = Arc::downgrade(target);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REREAD_INTERVAL).await;
            let Some(target) = target.upgrade() else { return };
            if let Err(error) = run_detached("rereading", move || reread(target)).await {
                error!(%error, "files could not be reread: the old certificates and keys stay");
            }
        }
    });
}
