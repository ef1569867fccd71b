//! Continuous backups. Every few seconds, the leader stores a *change file* with the rows that have
//! changed. Files that continue each other form a *chain*. A full backup within the chain, and the
//! files after it, together are a newer backup.
//!
//! The [`uploader`] never waits for a full backup. If it can't continue the stored chain, it leaves
//! a gap and begins a new chain. The rounds of full backups learn that from the [`coverage`], and
//! make a backup at once. They also [`check`] the stored chain, and do the [`upkeep`].
//!
//! There is no lease and no manifest. A new leader lists the files, and overlaps are harmless.

mod check;
mod coverage;
mod repairs;
mod upkeep;
mod uploader;

use std::sync::Arc;
use std::time::Duration;

use jeton_raft::Node;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::warn;

use super::access::BackupAccess;
use super::catch_panic;
use crate::process::tasks::Tasks;
use uploader::Uploader;

pub(super) use check::check_chain;
pub(super) use coverage::Coverage;
pub(super) use repairs::RepairBackoff;
pub(super) use upkeep::Upkeep;

/// After this time, a change file is deleted if a later full backup has opened.
const RETENTION: Duration = Duration::from_secs(24 * 3600);
/// How soon a failed upload is repeated, if the usual interval is longer.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The task that stores change files whenever this node leads. It ends when this is dropped.
pub(crate) struct ChangesTask {
    is_stopping: watch::Sender<bool>,
    task: Tasks,
}

impl ChangesTask {
    pub(super) fn start(node: Node, access: BackupAccess, coverage: Arc<Coverage>) -> Self {
        let (is_stopping, receiver) = watch::channel(false);
        let mut task = Tasks::new(node.supervisor());
        let state = (node, access, coverage, receiver);
        task.spawn("change files", state, |(node, access, coverage, is_stopping)| {
            Box::pin(run(node, access, coverage, is_stopping))
        });
        Self { is_stopping, task }
    }

    /// Tries one last upload, if this node leads.
    pub(crate) async fn finish(mut self, deadline: Instant) {
        self.is_stopping.send_replace(true);
        if timeout_at(deadline, self.task.join()).await.is_err() {
            warn!("the last changes were not backed up within drain_ms: the next leader does that");
        }
    }
}

async fn run(
    node: &Node,
    access: &BackupAccess,
    coverage: &Arc<Coverage>,
    is_stopping: &mut watch::Receiver<bool>,
) {
    let interval = Duration::from_secs(access.settings.changes_every_s);
    loop {
        coverage.begin_term();
        let term = tokio::select! {
            biased;
            term = node.wait_until_leader() => term,
            () = wait_for_stop(is_stopping) => return,
        };

        coverage.begin_term();
        let uploader = Uploader::new(node.clone(), access.clone(), Arc::clone(coverage));
        tokio::select! {
            biased;
            () = node.wait_for_end_of_term(term) => {}
            () = upload_until_stop(uploader, interval, coverage, is_stopping) => return,
            never = coverage.report_delays(interval) => match never {},
        }
    }
}

/// Uploads once in each `interval`, and once more after the node is asked to stop.
async fn upload_until_stop(
    mut uploader: Uploader,
    interval: Duration,
    coverage: &Coverage,
    is_stopping: &mut watch::Receiver<bool>,
) {
    while !*is_stopping.borrow() {
        let mut next_upload_at = Instant::now() + interval;
        if let Err(reason) = catch_panic(uploader.upload()).await {
            coverage.record_failure(reason);
            next_upload_at = next_upload_at.min(Instant::now() + RETRY_INTERVAL);
        }
        tokio::select! {
            biased;
            () = wait_for_stop(is_stopping) => {}
            () = sleep_until(next_upload_at) => {}
        }
    }

    if let Err(reason) = catch_panic(uploader.upload_last()).await {
        warn!(why = reason, "the last changes were not backed up: the next leader does that");
    } else if coverage.needs_backup() {
        warn!("the last changes can't be restored until the next leader has made a full backup");
    }
}

async fn wait_for_stop(is_stopping: &mut watch::Receiver<bool>) {
    // Waiting fails only if the `ChangesTask` is dropped, which aborts this task.
    let _ = is_stopping.wait_for(|is_stopping| *is_stopping).await;
}
