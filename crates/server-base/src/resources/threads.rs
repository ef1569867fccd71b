//! Runs CPU-bound work on blocking threads, so that the async runtime keeps serving connections.
//! One tenant may use at most half as many threads as the machine has cores.

use std::num::NonZero;

use jeton_core::ids::TenantId;
use jeton_wire::{Failure, reply};

use crate::resources::shares::PerOwnerSemaphores;

/// Runs CPU-bound work, with a share of threads for each tenant.
pub struct BlockingTaskRunner(PerOwnerSemaphores<TenantId>);

impl Default for BlockingTaskRunner {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self(PerOwnerSemaphores::new(u32::try_from(cores.div_ceil(2)).unwrap_or(u32::MAX)))
    }
}

impl BlockingTaskRunner {
    /// Runs `work` on a blocking thread, after waiting until the tenant is below its thread limit.
    #[allow(clippy::disallowed_methods, reason = "the work uses no simulated clock or I/O")]
    pub async fn run<T: Send + 'static>(
        &self,
        tenant: &TenantId,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        // Move the permit into the blocking task. The work continues even if this future is
        // cancelled, so it must keep counting towards the tenant's thread limit.
        let permit = self.0.acquire(tenant, 1).await;
        let task = tokio::task::spawn_blocking(move || {
            let result = work();
            drop(permit);
            result
        });
        task.await.map_err(|error| {
            tracing::error!(%error, "a thread for signatures has failed");
            reply::internal_error("the response could not be created: see the log of this node")
        })
    }
}
