//! Writes to a cluster that has met an older one, and may have the better data
//! (`health/other_clusters.rs`). Until its operator has decided, nobody knows which will be kept.
//!
//! So it takes no logins. It applies logouts, but doesn't confirm them: the other cluster still
//! serves what they were meant to end.

use std::sync::Arc;

use jeton_core::command::{Command, Operation, Part};
use jeton_core::reply::Reply;

use super::Writes;
use super::command_queue::is_urgent;
use crate::types::errors::ProposeError;
use crate::types::reply_sink::ReplySink;

impl Writes {
    /// Refuses logins for this reason from now on; `None` accepts them again.
    pub(crate) fn refuse_logins(&self, why: Option<Arc<str>>) {
        *self.logins_refused.lock() = why;
    }

    /// Returns where the command's answer goes, or `None` if the command was refused.
    pub(super) fn admit_beside_older_cluster(
        &self,
        command: &Command,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) -> Option<Arc<dyn ReplySink>> {
        let is_login = is_login(&command.operation);
        let is_affected = is_login || may_end_something(command);
        match is_affected.then(|| self.logins_refused.lock().clone()).flatten() {
            None => Some(sink),
            Some(why) if is_login => {
                sink.reply(tag, Err(ProposeError::OlderCluster { why }));
                None
            }
            Some(why) => Some(Arc::new(Unconfirmed { sink, why })),
        }
    }
}

/// Turns a logout's reply into an error. That includes a refusal: the other cluster may have the
/// login that this one doesn't find.
struct Unconfirmed {
    sink: Arc<dyn ReplySink>,
    why: Arc<str>,
}

impl ReplySink for Unconfirmed {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        let why = Arc::clone(&self.why);
        self.sink.reply(tag, result.and(Err(ProposeError::Unconfirmed { why })));
    }

    fn caller(&self) -> u64 {
        self.sink.caller()
    }
}

fn is_login(operation: &Operation) -> bool {
    match operation {
        Operation::CreateFamily(_) | Operation::CreateSession(_) => true,
        // Nothing tells a login from a logout here: `SET` and `EXPIRE` can be either.
        Operation::RunKeys(run) => !run.only_deletes(),
        Operation::Transact(transact) => transact
            .parts()
            .any(|part| matches!(part, Part::CreateFamily(_) | Part::CreateSession(_))),
        _ => false,
    }
}

/// Whether the caller of a command may rely on it to have ended a login or a credential.
fn may_end_something(command: &Command) -> bool {
    match &command.operation {
        Operation::DeleteRecord(_)
        | Operation::DeleteRecords(_)
        | Operation::EraseSubject(_)
        | Operation::DeleteTenant(_)
        | Operation::MarkKeyCompromised(_)
        | Operation::SetIdentity(_)
        | Operation::SetOauthClient(_) => true,
        Operation::Transact(transact) => transact.parts().all(|part| {
            matches!(
                part,
                Part::DeleteRecord(_)
                    | Part::DeleteRecords(_)
                    | Part::RevokeFamily(_)
                    | Part::EndSession(_)
            )
        }),
        _ => is_urgent(command),
    }
}
