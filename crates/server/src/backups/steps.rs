//! Timeouts for backup I/O. A step is one file operation or bucket request. A slow step is logged
//! and reported as `backup_failed`. Eventually it times out, so that the next attempt can begin.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{Alarm, ProblemKind};
use jeton_server_base::metrics::Metrics;
use jeton_tls::waiting::run_detached;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{BackupError, to_backup_error};

/// The name of the threads that do backup I/O. `run_detached` limits how many threads with one name
/// may be blocked at a time.
pub(super) const BACKUP_THREAD_NAME: &str = "backups";
/// The byte count for a step that transfers almost no data, and so gets the shortest timeout.
pub(super) const NO_TRANSFER: u64 = 0;
/// Minimum throughput. Slower transfers time out.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// How often a backup operation that is still running is logged. The same duration, plus the time
/// to transfer the operation's bytes, is how long the operation is expected to take.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// A backup operation, such as an upload, times out after this multiple of its expected duration.
const STEP_TIMEOUT_FACTOR: u32 = 4;

/// Sets or clears a problem that `jeton cluster check` reports.
pub(super) fn report_problem(metrics: &Metrics, kind: ProblemKind, problem: Option<String>) {
    let mut alarms = metrics.backup_alarms.lock();
    alarms.retain(|alarm| alarm.kind != kind);
    alarms.extend(problem.map(|problem| Alarm::new(kind, problem)));
}

/// Runs the steps of backups, and reports their problems.
#[derive(Clone)]
pub(super) struct StepRunner {
    metrics: Arc<Metrics>,
    thread_name: &'static str,
}

impl StepRunner {
    pub(super) fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics, thread_name: BACKUP_THREAD_NAME }
    }

    /// Creates a runner that neither waits for the threads of full backups, nor reports a slow step
    /// as their failure.
    pub(super) fn for_changes() -> Self {
        Self { metrics: Arc::default(), thread_name: "change files" }
    }

    pub(super) fn report(&self, kind: ProblemKind, problem: Option<String>) {
        report_problem(&self.metrics, kind, problem);
    }

    pub(super) fn report_failure(&self, failure: Option<BackupError>) {
        let problem = failure.map(|reason| format!("it can't make backups by itself: {reason}"));
        self.report(ProblemKind::BackupFailed, problem);
    }

    /// Runs blocking file I/O on another thread. The timeout grows with the estimated `bytes`.
    pub(super) async fn run_file_io<T: Send + 'static>(
        &self,
        path: &Path,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BackupError> {
        self.run(&path.to_string_lossy(), bytes, run_detached(self.thread_name, work)).await
    }

    /// Runs a bucket request. The timeout grows with the estimated `bytes`.
    pub(super) async fn run_bucket_io<T>(
        &self,
        bytes: u64,
        step: impl Future<Output = io::Result<T>>,
    ) -> Result<T, BackupError> {
        self.run("the bucket in backup_to", bytes, step).await
    }

    /// Runs a step that waits for `storage`. The timeout grows with the estimated `bytes`.
    pub(super) async fn run<T>(
        &self,
        storage: &str,
        bytes: u64,
        step: impl Future<Output = io::Result<T>>,
    ) -> Result<T, BackupError> {
        let expected_duration =
            PROGRESS_LOG_INTERVAL + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let started = Instant::now();
        let mut step = pin!(step);

        loop {
            if let Ok(result) = timeout(PROGRESS_LOG_INTERVAL, &mut step).await {
                return result.map_err(to_backup_error);
            }

            let elapsed = started.elapsed();
            let seconds = started.elapsed().as_secs();
            if elapsed >= expected_duration * STEP_TIMEOUT_FACTOR {
                return Err(format!("{storage} timed out after {seconds} s"));
            } else if elapsed >= expected_duration {
                warn!(
                    todo = ProblemKind::BackupFailed.row().advice,
                    "a backup is still waiting for {storage} after {seconds} s"
                );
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
    async fn timeout_of_a_backup_transfer_grows_with_its_size() {
        let step_runner = StepRunner::new(Arc::default());
        let get_reported_problem = || {
            step_runner.metrics.backup_alarms.lock().first().map(|alarm| alarm.description.clone())
        };

        // A transfer of 1 GiB may take ten minutes without being reported as a problem.
        let slow_transfer = async {
            sleep(20 * PROGRESS_LOG_INTERVAL).await;
            Ok(())
        };
        assert_eq!(
            (step_runner.run_bucket_io(1 << 30, slow_transfer).await, get_reported_problem()),
            (Ok(()), None)
        );

        // A hanging request that transfers no data is reported as a problem after 30 s, and times
        // out after 120 s.
        let hung_step = step_runner.run_bucket_io(0, std::future::pending::<io::Result<()>>());
        let (timed_out, ()) = tokio::join!(hung_step, async {
            sleep(PROGRESS_LOG_INTERVAL + Duration::from_secs(1)).await;
            assert!(
                get_reported_problem()
                    .unwrap()
                    .ends_with("waited 30 s for the bucket in backup_to")
            );
        });
        assert_eq!(timed_out.unwrap_err(), "the bucket in backup_to timed out after 120 s");
    }
}
