//! Protects the only copy of committed entries from a leader that lacks them.
//!
//! Raft rules out such a leader, unless one of its voters has lost acknowledged entries, as by a
//! restored disk snapshot. A node that meets one is fenced, accepts no more entries or base files,
//! and marks its data directory, so that it doesn't start again. After a crash before that mark,
//! the leader's next entries fence the node again.

use std::sync::{Arc, OnceLock, Weak};

use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::DIVERGED_MESSAGE;

use super::Replica;
use crate::host::worker;
use crate::types::{LogId, Vote};

/// Compares the leaders' logs with this node's committed entries.
pub(crate) struct LeaderCheck {
    /// The reference is weak, so that it doesn't keep the directory locked.
    dir: Weak<DataDir>,
    /// Why this node refuses all leaders, once it does.
    refusal: OnceLock<String>,
}

impl LeaderCheck {
    pub(crate) fn new(dir: &Arc<DataDir>) -> Self {
        Self { dir: Arc::downgrade(dir), refusal: OnceLock::new() }
    }

    /// Fails if this node must drop a request of the leader with `vote`, whose log has `log_ids`.
    pub(crate) fn check(
        &self,
        replica: &Replica,
        vote: Vote,
        log_ids: &[LogId],
    ) -> Result<(), String> {
        if let Some(entry) = replica.log_store.committed_entry_contradicted_by(vote, log_ids) {
            let leader = vote.leader_id.node_id;
            let index = entry.index();
            let reason =
                format!("the leader, node {leader}, lacks entry {index}: {DIVERGED_MESSAGE}");
            if self.refusal.set(reason.clone()).is_ok() {
                replica.fence(reason);
                // Use a separate task, because the leader may cancel its call.
                tokio::spawn(mark_directory(Weak::clone(&self.dir)));
            }
        }
        self.refusal.get().cloned().map_or(Ok(()), Err)
    }
}

async fn mark_directory(dir: Weak<DataDir>) {
    let Some(dir) = dir.upgrade() else { return };
    let mark = move || dir.mark_diverged().map_err(std::io::Error::other);
    if let Err(error) = worker::run("jeton-diverged", mark).await.flatten() {
        tracing::error!(%error, "the data directory could not be marked: don't restart this node");
    }
}
