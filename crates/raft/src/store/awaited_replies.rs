//! The replies that a follower computes for its own callers.
//!
//! Applying is deterministic, so a follower computes the same replies as the leader, sometimes
//! earlier. The leader reports the log location of each forwarded command. If the location arrives
//! after the entry was applied, the caller waits for the leader's reply.

use std::collections::BTreeMap;

use jeton_core::command::Entry;
use jeton_core::ids::RequestId;
use jeton_core::reply::Reply;
use parking_lot::Mutex;

use crate::types::LogId;
use crate::types::reply_sink::CommandLocation;

/// Maximum number of entries for which a follower waits to compute replies. If it lags by more, the
/// leader's replies arrive first anyway.
const AWAITED_ENTRIES_MAX: usize = 256;

/// Receives a reply on the apply thread. Must not block.
pub(crate) type ReplyCallback = Box<dyn FnOnce(Reply) + Send>;

/// A caller that waits for the reply to one command.
struct ReplyWaiter {
    /// The command's offset in its entry.
    offset: usize,
    request: RequestId,
    deliver: ReplyCallback,
}

/// The callers that wait for commands of entries that this node has not applied yet.
#[derive(Default)]
pub(crate) struct AwaitedReplies(Mutex<BTreeMap<LogId, Vec<ReplyWaiter>>>);

impl AwaitedReplies {
    /// Registers `deliver` to receive the reply to the command at `location`. It is only called if
    /// the command there has the id `request`.
    pub(crate) fn register(
        &self,
        location: CommandLocation,
        request: RequestId,
        deliver: ReplyCallback,
    ) {
        let mut awaited_replies = self.0.lock();
        let waiter = ReplyWaiter { offset: location.offset, request, deliver };
        awaited_replies.entry(location.entry).or_default().push(waiter);
        if awaited_replies.len() > AWAITED_ENTRIES_MAX {
            awaited_replies.pop_first();
        }
    }

    /// Whether a caller waits for a reply of this entry.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.0.lock().contains_key(&id)
    }

    /// Delivers the replies of an applied entry to the waiting callers, and drops the callbacks for
    /// all earlier entries.
    pub(crate) fn deliver(&self, id: LogId, entry: &Entry, replies: &[Reply]) {
        let waiters = {
            let mut awaited_replies = self.0.lock();
            *awaited_replies = awaited_replies.split_off(&id);
            awaited_replies.remove(&id).unwrap_or_default()
        };

        for ReplyWaiter { offset, request, deliver } in waiters {
            // Compare the request ids, because an operator may have made this node skip a command
            // that the leader applies.
            let applied_request =
                entry.commands.get(offset).and_then(|command| command.request.as_ref());
            // A command has no reply if the entry's work budget ran out before the command was
            // applied. The leader then proposes the command again.
            if let Some(reply) = replies.get(offset)
                && applied_request.is_some_and(|applied_request| applied_request.id == request)
            {
                deliver(reply.clone());
            }
        }
    }
}
