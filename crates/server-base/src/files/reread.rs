//! Rereads files that others replace while the node runs, such as certificates and keys.

use std::sync::Arc;
use std::time::Duration;

use jeton_tls::waiting::aside;
use tracing::error;

/// How often the files are checked.
const REREAD_EVERY: Duration = Duration::from_secs(30);

/// Calls `reread` periodically until `target` is dropped. Each call runs on another thread, since
/// file I/O may hang, and calls never overlap.
pub fn regularly<T: ?Sized + Send + Sync + 'static>(read: &Arc<T>, reread: fn(Arc<T>)) {
    let read = Arc::downgrade(read);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(REREAD_EVERY).await;
            let Some(read) = read.upgrade() else { return };
            if let Err(error) = aside("rereading", move || reread(read)).await {
                error!(%error, "files could not be reread: the old certificates and keys stay");
            }
        }
    });
}
