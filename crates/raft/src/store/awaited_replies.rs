//! The replies that a follower computes for its own callers.
//!
//! Applying is deterministic, so a follower computes the same replies as the leader, sometimes
//! earlier. The leader reports the log location of each forwarded command. That report races with
//! the entry and its [promise](crate::replica::promises), which arrive on other streams. So a
//! follower that gets promises retains the replies of its latest entries for late reports.

use std::collections::{BTreeMap, VecDeque};

use jeton_core::command::Entry;
use jeton_core::ids::RequestId;
use jeton_core::planted::PlantedFault;
use jeton_core::reply::Reply;
use parking_lot::Mutex;

use crate::types::LogId;
use crate::types::reply_sink::CommandLocation;

/// Maximum number of entries for which a follower waits to compute replies. If it lags by more, the
/// leader's replies arrive first anyway.
const AWAITED_ENTRIES_MAX: usize = 256;
/// Number of applied entries whose replies are retained. If a command's location arrives even
/// later, its caller waits for the leader's reply.
const RETAINED_ENTRIES_MAX: usize = 8;

/// Receives a reply, usually on the apply thread. Must not block.
pub(crate) type ReplyCallback = Box<dyn FnOnce(Reply) + Send>;

/// A caller that waits for the reply to one command.
struct ReplyWaiter {
    /// The command's offset in its entry.
    offset: usize,
    request: RequestId,
    deliver: ReplyCallback,
}

/// The request id and the reply of each applied command of one entry.
struct EntryReplies {
    id: LogId,
    replies: Vec<(Option<RequestId>, Reply)>,
}

impl EntryReplies {
    /// Returns the reply that `waiter` waits for. There is none if an operator has made this node
    /// skip the command, or if the entry's work budget ran out before the command.
    fn reply_for(&self, waiter: &ReplyWaiter) -> Option<Reply> {
        let (request, reply) = self.replies.get(waiter.offset)?;
        (*request == Some(waiter.request)).then(|| reply.clone())
    }
}

/// Passes the replies that this follower computes to the callers that wait for them.
#[derive(Default)]
pub(crate) struct AwaitedReplies(Mutex<AwaitedState>);

#[derive(Default)]
struct AwaitedState {
    /// The callers that wait for commands of entries that this node has not applied yet.
    waiters: BTreeMap<LogId, Vec<ReplyWaiter>>,
    /// The replies of the latest entries, newest first, or `None` if none are retained.
    retained: Option<VecDeque<EntryReplies>>,
}

impl AwaitedReplies {
    /// Starts computing the replies of all entries, and retaining the latest ones.
    pub(crate) fn start_retaining(&self) {
        self.0.lock().retained.get_or_insert_default();
    }

    /// Drops the retained replies. From now on, only awaited replies are computed.
    pub(crate) fn stop_retaining(&self) {
        self.0.lock().retained = None;
    }

    /// Registers `deliver` to receive the reply to the command at `location`, at once if that reply
    /// is retained. It is only called if the command there has the id `request`.
    pub(crate) fn register(
        &self,
        location: CommandLocation,
        request: RequestId,
        deliver: ReplyCallback,
    ) {
        // A deliberate bug that tests can enable.
        if PlantedFault::MissedShortcut.is_planted() && location.entry.index().is_multiple_of(8) {
            return;
        }

        let waiter = ReplyWaiter { offset: location.offset, request, deliver };
        let mut state = self.0.lock();
        let applied = state.retained.iter().flatten().find(|entry| entry.id == location.entry);
        if let Some(reply) = applied.and_then(|entry| entry.reply_for(&waiter)) {
            drop(state);
            tracing::debug!(entry = %location.entry, "a command's location arrived late");
            return (waiter.deliver)(reply);
        }

        state.waiters.entry(location.entry).or_default().push(waiter);
        if state.waiters.len() > AWAITED_ENTRIES_MAX {
            state.waiters.pop_first();
        }
    }

    /// Whether a caller waits, or may soon wait, for a reply of this entry.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        let state = self.0.lock();
        state.retained.is_some() || state.waiters.contains_key(&id)
    }

    /// Delivers the replies of an applied entry to the waiting callers, and drops the callbacks for
    /// all earlier entries.
    pub(crate) fn deliver(&self, id: LogId, entry: &Entry, replies: &[Reply]) {
        let requests = entry.commands.iter().map(|command| Some(command.request.as_ref()?.id));
        let applied = EntryReplies { id, replies: requests.zip(replies.iter().cloned()).collect() };

        let mut state = self.0.lock();
        state.waiters = state.waiters.split_off(&id);
        let waiters = state.waiters.remove(&id).unwrap_or_default().into_iter();
        let deliveries: Vec<(Reply, ReplyCallback)> = waiters
            .filter_map(|waiter| Some((applied.reply_for(&waiter)?, waiter.deliver)))
            .collect();
        if let Some(retained) = &mut state.retained {
            retained.truncate(RETAINED_ENTRIES_MAX - 1);
            retained.push_front(applied);
        }
        drop(state);

        for (reply, deliver) in deliveries {
            deliver(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use jeton_core::command::{Command, Operation, RequestName};
    use jeton_core::ids::{DurationMs, Position, UnixMs};
    use jeton_core::reply::Refusal;

    use super::*;
    use crate::types::log_id;

    const REQUEST: RequestId = RequestId([1; 16]);

    /// Applies an entry with one command of [`REQUEST`], whose reply has the position `index`.
    fn apply(awaited: &AwaitedReplies, index: u64) {
        let request = Some(RequestName { id: REQUEST, age: DurationMs(0) });
        let command =
            Command { tenant: None, request, operation: Operation::DigestAt, caller: None };
        let commands = vec![Arc::new(command)];
        let entry = Entry::new(UnixMs(0), DurationMs(0), commands);
        let outcome = Err(Refusal::TenantUnknown);
        let reply = Reply { position: Position(index), at: UnixMs(0), outcome };

        let id = log_id(1, 1, index);
        if awaited.contains(id) {
            awaited.deliver(id, &entry, &[reply]);
        }
    }

    fn register(awaited: &AwaitedReplies, entry: LogId, request: RequestId) -> mpsc::Receiver<u64> {
        let (sender, receiver) = mpsc::channel();
        let deliver = Box::new(move |reply: Reply| sender.send(reply.position.0).unwrap());
        awaited.register(CommandLocation { entry, offset: 0 }, request, deliver);
        receiver
    }

    #[test]
    fn caller_gets_its_reply_whether_the_location_or_the_entry_comes_first() {
        let awaited = AwaitedReplies::default();
        awaited.start_retaining();
        let early = register(&awaited, log_id(1, 1, 1), REQUEST);
        (1..=3).for_each(|index| apply(&awaited, index));

        assert_eq!(early.try_recv(), Ok(1));
        assert_eq!(register(&awaited, log_id(1, 1, 2), REQUEST).try_recv(), Ok(2));
    }

    #[test]
    fn retained_reply_serves_only_its_own_request_and_only_briefly() {
        let awaited = AwaitedReplies::default();
        awaited.start_retaining();
        (0..=RETAINED_ENTRIES_MAX as u64).for_each(|index| apply(&awaited, index));
        let has_reply = |entry, request| register(&awaited, entry, request).try_recv().is_ok();

        assert!(has_reply(log_id(1, 1, 1), REQUEST));
        assert!(!has_reply(log_id(1, 1, 1), RequestId([2; 16])));
        assert!(!has_reply(log_id(2, 1, 1), REQUEST), "the entry is another leader's");
        assert!(!has_reply(log_id(1, 1, 0), REQUEST), "the entry is too old");
        awaited.stop_retaining();
        assert!(!has_reply(log_id(1, 1, 1), REQUEST));
    }
}
