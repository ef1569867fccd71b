//! The audit log's writer thread. Lines that arrive during a write share one fsync (group commit).
//!
//! The thread writes nothing until `AuditLog::run_reporter` sends it `Job::Begin`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use jeton_core::audit::ChainId;
use jeton_core::command::KeyMaterial;
use jeton_core::ids::Mac;
use jeton_storage::background;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{error, info, warn};

use super::files::{AuditFiles, ChainHead};
use crate::metrics::AuditCounters;

/// Capacity of the queue. Further lines are dropped, and counted as lost.
const QUEUED_LINES_MAX: usize = 8_192;
/// Maximum number of lines per fsync.
const BATCH_LINES_MAX: usize = 256;
/// How long a caller waits for its line to be written.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the audit log's writer thread.
pub(super) enum Job {
    /// Writes an audit line. If a channel is given, reports on it whether the write has succeeded.
    Line(String, Option<oneshot::Sender<bool>>),
    /// Lets the writer thread start writing; it buffers all jobs that arrive before this one.
    /// Contains the sequence number and MAC of the last line that the cluster has recorded, if any.
    Begin(Option<(u64, Mac)>),
    /// Replies on the channel once every line queued before this job has been written or has
    /// failed.
    Flush(oneshot::Sender<bool>),
    /// Retries writing after a failure.
    Retry,
}

/// An event about the audit log itself, for which the writer thread adds a line.
pub(super) enum WriterEvent {
    /// The number of lines that could not be written since the previous gap was recorded.
    Gap(u64),
    /// The lines up to this sequence number were removed because of the retention limit.
    Removed(u64),
}

/// The handle of the thread that writes the audit log.
pub(super) struct AuditWriter {
    pub(super) file: PathBuf,
    jobs: SyncSender<Job>,
    shared: Arc<WriterState>,
}

/// The state that the writer thread shares with its handle.
struct WriterState {
    counters: Arc<AuditCounters>,
    failing: AtomicBool,
    head: Mutex<ChainHead>,
    chain: ChainId,
    /// Formats the audit lines about the audit log itself, such as a report of lost lines.
    format_event: Box<dyn Fn(WriterEvent) -> String + Send + Sync>,
}

impl WriterState {
    /// Counts lost lines, and marks the log as failing. Returns whether it was working until now.
    fn count_lost_lines(&self, count: u64) -> bool {
        self.counters.lines_lost.fetch_add(count, Ordering::Relaxed);
        let was_failing = self.failing.swap(true, Ordering::Relaxed);
        !was_failing
    }
}

impl AuditWriter {
    /// Starts the writer thread. `format_event` formats the audit lines about the audit log itself,
    /// such as a report of lost lines.
    pub(super) fn start(
        mut log: AuditFiles,
        counters: Arc<AuditCounters>,
        format_event: impl Fn(WriterEvent) -> String + Send + Sync + 'static,
    ) -> std::io::Result<Self> {
        let file = log.path.clone();
        let (jobs, inbox) = sync_channel(QUEUED_LINES_MAX);

        let head = log.head().clone();
        let failing = AtomicBool::new(false);
        let chain = ChainId::from_key(&head.key);
        let head = Mutex::new(head);
        let shared = Arc::new(WriterState {
            counters,
            failing,
            head,
            chain,
            format_event: Box::new(format_event),
        });

        let thread_state = Arc::clone(&shared);
        let mut progress = Progress::default();
        let write = move || run(&mut log, &inbox, &thread_state, &mut progress);
        background::worker("jeton-audit", background::OnPanic::Restart, write)?;
        Ok(Self { file, jobs, shared })
    }

    /// Returns the id of the log's MAC chain.
    pub(super) fn chain(&self) -> ChainId {
        self.shared.chain
    }

    /// Returns the log's MAC key.
    pub(super) fn key(&self) -> KeyMaterial {
        self.shared.head.lock().key.clone()
    }

    /// Writes a line, and returns whether it was written in time.
    pub(super) async fn write(&self, line: String) -> bool {
        let (result_sender, result_receiver) = oneshot::channel();
        self.send(Job::Line(line, Some(result_sender)));
        matches!(timeout(WRITE_TIMEOUT, result_receiver).await, Ok(Ok(true)))
    }

    /// Waits up to [`WRITE_TIMEOUT`] until all queued lines are written.
    pub(super) async fn flush(&self) {
        let (result_sender, result_receiver) = oneshot::channel();
        if self.jobs.try_send(Job::Flush(result_sender)).is_err()
            || timeout(WRITE_TIMEOUT, result_receiver).await.is_err()
        {
            error!("the audit log can't keep up: its last lines may be missing");
        } else if self.shared.failing.load(Ordering::Relaxed) {
            let lost = self.shared.counters.lines_lost.load(Ordering::Relaxed);
            error!(lost, "the audit log still fails, so it can't record that lines are missing");
        }
    }

    /// Queues a job without waiting for it.
    pub(super) fn send(&self, job: Job) {
        if let Err(TrySendError::Full(_)) = self.jobs.try_send(job) {
            let is_new_failure = self.shared.count_lost_lines(1);
            if is_new_failure {
                error!("the audit log can't keep up: some lines are missing");
            }
        }
    }

    /// Returns whether the most recent audit lines could not be written.
    pub(super) fn has_failed(&self) -> bool {
        self.shared.failing.load(Ordering::Relaxed)
    }

    /// Like [`Self::has_failed`], but also asks the writer thread to try writing again.
    pub(super) fn is_failing(&self) -> bool {
        let failing = self.has_failed();
        if failing {
            // Ignore the error if the job queue is full: the queued jobs make the thread try to
            // write again anyway.
            let _ = self.jobs.try_send(Job::Retry);
        }
        failing
    }

    /// Returns the sequence number and MAC of the audit log's last line, or `None` if the log has
    /// no lines.
    pub(super) fn head(&self) -> Option<ChainHead> {
        let head = self.shared.head.lock().clone();
        if head.sequence == 0 { None } else { Some(head) }
    }
}

/// Runs the writer thread until all senders of jobs are dropped.
fn run(log: &mut AuditFiles, inbox: &Receiver<Job>, shared: &WriterState, progress: &mut Progress) {
    if progress.early_jobs.is_none() {
        progress.early_jobs = wait_for_begin(log, inbox, shared).map(Vec::into_iter);
    }
    let Some(early_jobs) = &mut progress.early_jobs else { return };

    // Write in batches, beginning with the buffered jobs.
    while let Some(first) = early_jobs.next().or_else(|| inbox.recv().ok()) {
        let mut jobs = vec![first];
        jobs.extend(early_jobs.by_ref().chain(inbox.try_iter()).take(BATCH_LINES_MAX - 1));
        write_batch(log, jobs, shared, &mut progress.reported_losses);
        if let Err(error) = prune_files(log, shared) {
            warn!(%error, "an old file of the audit log can't be removed");
        }
    }
}

/// What the writer thread continues from after a panic.
#[derive(Default)]
struct Progress {
    /// The jobs that arrived before [`Job::Begin`]. `None` until that has arrived.
    early_jobs: Option<std::vec::IntoIter<Job>>,
    reported_losses: u64,
}

/// Waits for [`Job::Begin`], which determines the sequence number of the next audit line. Returns
/// the jobs that arrived before it, or `None` if all senders were dropped.
fn wait_for_begin(
    log: &mut AuditFiles,
    inbox: &Receiver<Job>,
    shared: &WriterState,
) -> Option<Vec<Job>> {
    let mut early_jobs = Vec::new();
    loop {
        match inbox.recv() {
            Ok(Job::Begin(cluster_head)) => {
                if let Some((sequence, mac)) = cluster_head {
                    log.reconcile_with_cluster(sequence, mac);
                }
                return Some(early_jobs);
            }
            Ok(Job::Line(..)) if early_jobs.len() >= QUEUED_LINES_MAX => {
                let is_new_failure = shared.count_lost_lines(1);
                if is_new_failure {
                    error!("the audit log waits for the cluster: some lines are missing");
                }
            }
            Ok(Job::Retry) => {}
            Ok(job) => early_jobs.push(job),
            Err(_) => return None,
        }
    }
}

/// Removes the files beyond the retention limit. Each removal is first recorded in the log.
fn prune_files(log: &mut AuditFiles, shared: &WriterState) -> std::io::Result<()> {
    while let Some((file, last_sequence)) = log.next_file_to_prune()? {
        if last_sequence > 0 {
            log.append(&[(shared.format_event)(WriterEvent::Removed(last_sequence))])?;
            *shared.head.lock() = log.head().clone();
            shared.counters.lines_written.fetch_add(1, Ordering::Relaxed);
        }
        log.remove(&file)?;
    }
    Ok(())
}

/// Writes the lines of `jobs`. `reported_losses` is the number of lost lines that earlier `Gap`
/// lines have already reported.
fn write_batch(
    log: &mut AuditFiles,
    jobs: Vec<Job>,
    shared: &WriterState,
    reported_losses: &mut u64,
) {
    let mut lines = Vec::new();
    let mut waiters = Vec::new();
    for job in jobs {
        match job {
            Job::Line(line, waiter) => {
                lines.push(line);
                waiters.extend(waiter);
            }
            Job::Flush(waiter) => waiters.push(waiter),
            Job::Begin(_) | Job::Retry => {}
        }
    }

    let line_count = lines.len() as u64;
    let lost = shared.counters.lines_lost.load(Ordering::Relaxed);
    let failing = shared.failing.load(Ordering::Relaxed);
    if failing || lost > *reported_losses {
        // Add a line that reports the lost lines, so that readers of the audit log see the gap.
        lines.insert(0, (shared.format_event)(WriterEvent::Gap(lost - *reported_losses)));
    }
    // Returning drops the senders of any `Flush` jobs, which also wakes their callers.
    if lines.is_empty() {
        return;
    }

    let result = log.append(&lines);
    match &result {
        Ok(()) => {
            *reported_losses = lost;
            *shared.head.lock() = log.head().clone();
            shared.counters.lines_written.fetch_add(lines.len() as u64, Ordering::Relaxed);
            // Clear the failure state only if no more lines were lost during this write. Otherwise
            // the next batch still has to report the lost lines.
            if failing && shared.counters.lines_lost.load(Ordering::Relaxed) == lost {
                shared.failing.store(false, Ordering::Relaxed);
                info!("the audit log can be written again");
            }
        }
        Err(error) => {
            let is_new_failure = shared.count_lost_lines(line_count);
            if is_new_failure {
                error!(%error, "the audit log can't be written: lines are lost");
            }
        }
    }

    for waiter in waiters {
        // Ignore a send error: the caller may have stopped waiting for its audit line.
        let _ = waiter.send(result.is_ok());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::AtomicUsize;

    use jeton_storage::disk::{Disk as _, MemDisk};
    use tracing::Level;

    use super::super::files::AuditFileSettings;
    use super::*;

    fn open_log(disk: &MemDisk, path: &Path) -> (AuditFiles, WriterState) {
        disk.create_dir_all(Path::new("/data")).unwrap();
        let key = Path::new("/data/AUDIT");
        let limits = AuditFileSettings { file_bytes: u64::MAX, files: 0, encrypt: false };
        let log = AuditFiles::open(Arc::new(disk.clone()), path, disk, key, limits).unwrap();

        let head = log.head().clone();
        let failing = AtomicBool::new(false);
        let counters = Arc::default();
        let chain = ChainId::from_key(&head.key);
        let formatter = |event| match event {
            WriterEvent::Gap(lost) => format!("{{\"lost\":{lost}"),
            WriterEvent::Removed(_) => panic!("no file should be pruned"),
        };
        let shared = WriterState {
            counters,
            failing,
            head: Mutex::new(head),
            chain,
            format_event: Box::new(formatter),
        };
        (log, shared)
    }

    #[test]
    fn audit_log_reports_only_the_lines_lost_since_its_previous_report() {
        let disk = MemDisk::new();
        let path = Path::new("/logs/audit.jsonl");
        let (mut log, shared) = open_log(&disk, path);
        let mut reported_losses = 0;
        for lost in [3, 2] {
            disk.limit(Some(0));
            let jobs = (0..lost).map(|_| Job::Line("{\"a\":1".to_owned(), None)).collect();
            write_batch(&mut log, jobs, &shared, &mut reported_losses);
            disk.limit(None);
            write_batch(&mut log, vec![Job::Retry], &shared, &mut reported_losses);

            let content = String::from_utf8(disk.content(path).unwrap()).unwrap();
            let last_line = content.lines().last().unwrap();
            assert!(last_line.starts_with(&format!("{{\"lost\":{lost},")), "{last_line}");
        }
    }

    #[test]
    fn audit_lines_dropped_before_the_cluster_forms_are_counted_and_reported() {
        let disk = MemDisk::new();
        let path = Path::new("/logs/audit.jsonl");
        let (mut log, shared) = open_log(&disk, path);

        // Send three lines more than the writer buffers before `Job::Begin`.
        let (jobs, inbox) = sync_channel(QUEUED_LINES_MAX + 4);
        for _ in 0..QUEUED_LINES_MAX + 3 {
            jobs.send(Job::Line("{\"event.action\":\"a\"".to_owned(), None)).unwrap();
        }
        jobs.send(Job::Begin(None)).unwrap();
        drop(jobs);

        // Run the writer, and count the errors that it logs.
        let errors = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&errors);
        let writer = move || {
            counter.fetch_add(1, Ordering::Relaxed);
            std::io::sink()
        };
        let subscriber = tracing_subscriber::fmt().with_max_level(Level::ERROR).with_writer(writer);
        tracing::subscriber::with_default(subscriber.finish(), || {
            run(&mut log, &inbox, &shared, &mut Progress::default())
        });

        assert_eq!(errors.load(Ordering::Relaxed), 1);
        assert_eq!(shared.counters.lines_lost.load(Ordering::Relaxed), 3);
        let log_content = String::from_utf8(disk.content(path).unwrap()).unwrap();
        assert!(log_content.starts_with("{\"lost\":3,"), "{}", &log_content[..80]);
    }
}
