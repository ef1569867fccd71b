//! Sinks that receive the replies to submitted commands.

use std::sync::Arc;

use jeton_core::reply::Reply;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::LogId;
use super::errors::ProposeError;

/// The location of a command in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLocation {
    pub(crate) entry: LogId,
    /// The command's zero-based offset in the entry.
    pub(crate) offset: usize,
}

/// Receives the replies to submitted commands. All commands of a connection share one sink, so that
/// a reply needs no allocation.
pub trait ReplySink: Send + Sync {
    /// Delivers the reply to the command that its submitter identified by `tag`. Called exactly
    /// once; must not block.
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>);

    /// Reports where the leader has appended a forwarded command to its log. The forwarding node
    /// can then compute the reply itself, if it applies the entry before the leader does. Must not
    /// block.
    fn on_appended(&self, _tag: u64, _location: CommandLocation) {}

    /// Returns the caller's id for fair queuing, equal on all its connections, or 0 if unknown.
    fn caller(&self) -> u64 {
        0
    }
}

/// A sink for the reply to one command.
pub struct ReplyWaiter {
    sender: Mutex<Option<oneshot::Sender<Result<Reply, ProposeError>>>>,
    caller: u64,
}

impl ReplyWaiter {
    /// Returns the sink, and the receiver of its reply. For `caller`, see [`ReplySink::caller`].
    pub fn new(caller: u64) -> (Arc<Self>, oneshot::Receiver<Result<Reply, ProposeError>>) {
        let (sender, receiver) = oneshot::channel();
        (Arc::new(Self { sender: Mutex::new(Some(sender)), caller }), receiver)
    }
}

impl ReplySink for ReplyWaiter {
    fn reply(&self, _tag: u64, result: Result<Reply, ProposeError>) {
        if let Some(sender) = self.sender.lock().take() {
            // Sending fails only if the caller has stopped waiting, which is harmless.
            let _ = sender.send(result);
        }
    }

    fn caller(&self) -> u64 {
        self.caller
    }
}
