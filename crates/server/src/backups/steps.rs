//! Timeouts for backup I/O. A slow step is logged and reported as `backup_failed`. Eventually it
//! times out, so that the next attempt can begin.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{Trouble, TroubleKind};
use jeton_server_base::metrics::Metrics;
use jeton_tls::waiting::aside;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::bucket::BYTES_PER_SECOND_MIN;
use super::{BackupError, explain};

/// The name of the backup threads. Only a few threads with the same name may be stuck at a time.
pub(super) const THREADS: &str = "backups";
/// Interval for logging a running step. It is also a step's expected duration, excluding transfer
/// time.
const LOG_EVERY: Duration = Duration::from_secs(30);
/// A step times out after this multiple of its expected duration.
const GIVEN_UP_AFTER: u32 = 4;
const ADVICE: &str = "check that the storage answers and has room, the credentials in the node's \
                      environment, and the settings that begin with backup_: the node keeps trying";

/// Runs the steps of backups, and reports their problems.
#[derive(Clone)]
pub(super) struct Steps {
    metrics: Arc<Metrics>,
}

impl Steps {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics }
    }

    /// Sets or clears a problem that `jeton cluster check` reports.
    pub(super) fn report(&self, kind: TroubleKind, what: Option<String>, advice: &str) {
        let mut troubles = self.metrics.backup_troubles.lock();
        troubles.retain(|trouble| trouble.kind != kind);
        troubles.extend(what.map(|what| Trouble::new(kind, what, advice)));
    }

    pub(super) fn report_failure(&self, failure: Option<BackupError>) {
        let what = failure.map(|why| format!("it can't make backups by itself: {why}"));
        self.report(TroubleKind::BackupFailed, what, ADVICE);
    }

    /// Runs blocking file I/O on another thread. The timeout grows with the estimated `bytes`.
    pub(super) async fn in_file<T: Send + 'static>(
        &self,
        path: &Path,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BackupError> {
        self.run(&path.to_string_lossy(), bytes, aside(THREADS, work)).await
    }

    /// Runs a bucket request. The timeout grows with the estimated `bytes`.
    pub(super) async fn in_bucket<T>(
        &self,
        bytes: u64,
        step: impl Future<Output = io::Result<T>>,
    ) -> Result<T, BackupError> {
        self.run("the bucket in backup_to", bytes, step).await
    }

    async fn run<T>(
        &self,
        storage: &str,
        bytes: u64,
        step: impl Future<Output = io::Result<T>>,
    ) -> Result<T, BackupError> {
        let usual = LOG_EVERY + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let begun = Instant::now();
        let mut step = pin!(step);
        loop {
            if let Ok(done) = timeout(LOG_EVERY, &mut step).await {
                return done.map_err(explain);
            }
            let waited = begun.elapsed();
            let seconds = begun.elapsed().as_secs();
            if waited >= usual * GIVEN_UP_AFTER {
                return Err(format!("{storage} did not answer within {seconds} s"));
            } else if waited >= usual {
                warn!(todo = ADVICE, "a backup is still waiting for {storage} after {seconds} s");
                self.report_failure(Some(format!("it has waited {seconds} s for {storage}")));
            } else {
                info!(bytes, "a backup is still working with {storage} after {seconds} s");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_step_that_hangs_is_reported_and_then_given_up_and_a_large_one_has_more_time() {
        let steps = Steps::new(Arc::default());
        let problem = || steps.metrics.backup_troubles.lock().first().map(|it| it.what.clone());
        let slow = async {
            sleep(20 * LOG_EVERY).await;
            Ok(())
        };
        assert_eq!((steps.in_bucket(1 << 30, slow).await, problem()), (Ok(()), None));

        let hangs = steps.in_bucket(0, std::future::pending::<io::Result<()>>());
        let (given_up, ()) = tokio::join!(hangs, async {
            sleep(LOG_EVERY + Duration::from_secs(1)).await;
            assert!(problem().unwrap().ends_with("waited 30 s for the bucket in backup_to"));
        });
        assert_eq!(given_up.unwrap_err(), "the bucket in backup_to did not answer within 120 s");
    }
}
