//! The server's background tasks. All of them see input from outside, so each restarts after a
//! panic.

use futures::future::BoxFuture;
use jeton_raft::{OnPanic, Supervisor};
use tokio::task::JoinSet;

/// Supervised tasks, which end when this is dropped.
pub(crate) struct Tasks {
    supervisor: Supervisor,
    running: JoinSet<()>,
}

impl Tasks {
    pub(crate) fn new(supervisor: &Supervisor) -> Self {
        Self { supervisor: supervisor.clone(), running: JoinSet::new() }
    }

    /// Starts the task `name`, which calls `run` with its `state`, and again after each panic.
    pub(crate) fn spawn<S: Send + 'static>(
        &mut self,
        name: &'static str,
        state: S,
        run: fn(&mut S) -> BoxFuture<'_, ()>,
    ) {
        self.running.spawn(self.supervisor.supervise(name, OnPanic::Restart, state, run));
    }

    /// Waits until all tasks have returned.
    pub(crate) async fn join(&mut self) {
        while self.running.join_next().await.is_some() {}
    }
}
