//! Restricts writes to a cluster that has detected an older cluster, but may have the better data
//! (`health/other_clusters.rs`). The operator must decide which cluster to keep.
//!
//! Until then, this cluster refuses logins. It applies logouts, but doesn't confirm them, because
//! the other cluster still serves the affected logins.

use std::sync::Arc;

use jeton_core::command::{Command, Ending, Operation, Part};
use jeton_core::reply::Reply;

use super::Writes;
use crate::types::errors::ProposeError;
use crate::types::reply_sink::ReplySink;

impl Writes {
    /// Refuses logins for this reason from now on.
    pub(crate) fn refuse_logins(&self, reason: Arc<str>) {
        *self.login_refusal_reason.lock() = Some(reason);
    }

    /// Accepts logins again. Returns whether they were refused.
    pub(crate) fn accept_logins(&self) -> bool {
        self.login_refusal_reason.lock().take().is_some()
    }

    /// Returns the sink for the command's reply, or `None` if the command was refused.
    pub(super) fn check_older_cluster(
        &self,
        command: &Command,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) -> Option<Arc<dyn ReplySink>> {
        // The most frequent command is neither a login nor a logout, and needs no lock.
        if matches!(command.operation, Operation::Rotate(_)) {
            return Some(sink);
        }
        let Some(reason) = self.login_refusal_reason.lock().clone() else { return Some(sink) };
        if is_login(&command.operation) {
            sink.reply(tag, Err(ProposeError::OlderCluster { why: reason }));
            None
        } else if command.operation.ending() >= Ending::Removal {
            Some(Arc::new(UnconfirmedLogoutSink { sink, reason }))
        } else {
            Some(sink)
        }
    }
}

/// Turns a logout's reply into an error. That includes a refusal: the other cluster may have the
/// login that this one doesn't find.
struct UnconfirmedLogoutSink {
    sink: Arc<dyn ReplySink>,
    reason: Arc<str>,
}

impl ReplySink for UnconfirmedLogoutSink {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        let reason = Arc::clone(&self.reason);
        self.sink.reply(tag, result.and(Err(ProposeError::Unconfirmed { why: reason })));
    }

    fn caller(&self) -> u64 {
        self.sink.caller()
    }
}

fn is_login(operation: &Operation) -> bool {
    match operation {
        Operation::CreateFamily(_) | Operation::CreateSession(_) => true,
        // Logins and logouts are indistinguishable here: `SET` and `EXPIRE` can be either.
        Operation::RunKeys(run) => !run.only_deletes(),
        Operation::Transact(transact) => transact
            .parts()
            .any(|part| matches!(part, Part::CreateFamily(_) | Part::CreateSession(_))),
        _ => false,
    }
}
