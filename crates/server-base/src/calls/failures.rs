//! The gRPC failures that callers get instead of an answer.
//!
//! | node | code | reason | not executed |
//! |---|---|---|---|
//! | not proposed | `UNAVAILABLE`, `RetryInfo` | `NOT_PROPOSED` | yes |
//! | unknown | `UNAVAILABLE` | `OUTCOME_UNKNOWN` | no: repeat with the same request id |
//! | deadline passed | `DEADLINE_EXCEEDED` | `DEADLINE_EXCEEDED` | if it was not sent |
//! | read not fresh enough in time | `DEADLINE_EXCEEDED` | `NOT_FRESH_ENOUGH` | yes |
//! | overloaded | `RESOURCE_EXHAUSTED`, `RetryInfo` | `OVERLOADED` | yes |
//! | no connection left | `RESOURCE_EXHAUSTED`, `RetryInfo` | `OVERLOADED` | yes |
//! | answers or pages not read | `RESOURCE_EXHAUSTED` | `SLOW_CONSUMER` | yes |
//! | disk full | `RESOURCE_EXHAUSTED`, `RetryInfo` | `DISK_FULL` | yes |
//! | too large | `INVALID_ARGUMENT` | `TOO_LARGE` | yes |
//! | needs a later level | `FAILED_PRECONDITION` | `NOT_POSSIBLE_NOW` | yes |
//! | rejected by the leader | `FAILED_PRECONDITION` | `NOT_POSSIBLE_NOW` | yes |
//! | not started | `UNAVAILABLE`, `RetryInfo` | `NOT_STARTED` | yes |
//! | stopping | `UNAVAILABLE`, `RetryInfo` | `SHUTTING_DOWN` | yes |
//! | does not lead | `UNAVAILABLE` | `NOT_LEADER` | yes |
//! | does not serve | `UNAVAILABLE` | `STORAGE_FAILED` | reads: yes, commands: no |
//!
//! If another node may be able to answer, the failure contains the leader's client address, unless
//! this node leads or doesn't know the leader: `ErrorInfo.metadata["leader"]`.

use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

use jeton_core::reply::Refusal;
use jeton_core::tables::TablesError;
use jeton_raft::bootstrap::StartProgress;
use jeton_raft::{DISK_FULL_PAUSE, MembersError, Node, ProposeError, ReadError};
use jeton_wire::failure::reason;
use jeton_wire::{Failure, refusal, reply};
use tonic::Code;
use tracing::error;

/// When to retry if there is no leader: about as long as an election takes.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(100);

/// A failure of a request that was not executed at all, so a retry is safe.
pub fn unexecuted(
    code: Code,
    reason: &'static str,
    words: impl Into<Cow<'static, str>>,
) -> Failure {
    Failure::new(code, reason, words).not_executed()
}

/// The failure of a command without a reply. `leader` is the leader's client address, if known.
pub fn of_proposal(error: &ProposeError, leader: Option<String>) -> Failure {
    let words = error.to_string();
    match error {
        ProposeError::NotProposed { retry_after } => {
            let failure = unexecuted(Code::Unavailable, reason::NOT_PROPOSED, words);
            failure.retry_after(*retry_after).leader(leader)
        }
        ProposeError::DeadlineExceeded { sent } => {
            let failure = Failure::new(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, words)
                .leader(leader);
            if *sent { failure } else { failure.not_executed() }
        }
        ProposeError::Overloaded { retry_after } => {
            let failure = unexecuted(Code::ResourceExhausted, reason::OVERLOADED, words);
            failure.retry_after(*retry_after)
        }
        ProposeError::DiskFull { .. } => {
            let failure = unexecuted(Code::ResourceExhausted, reason::DISK_FULL, words);
            failure.retry_after(DISK_FULL_PAUSE)
        }
        ProposeError::TooLarge { .. } => {
            let words = format!("{words}: send a smaller payload");
            unexecuted(Code::InvalidArgument, reason::TOO_LARGE, words)
        }
        // This node may not have caught up: the leader knows the cluster's level.
        ProposeError::BeyondLevel { .. } if leader.is_some() => {
            let failure = unexecuted(Code::Unavailable, reason::NOT_PROPOSED, words);
            failure.retry_after(NO_LEADER_PAUSE).leader(leader)
        }
        ProposeError::Rejected { .. }
        | ProposeError::BeyondLevel { .. }
        | ProposeError::OlderCluster { .. } => {
            unexecuted(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, words)
        }
        ProposeError::Unconfirmed { .. } => {
            Failure::new(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, words)
        }
        ProposeError::Shutdown => shutting_down().leader(leader),
        ProposeError::NotServing { .. } => {
            let words = format!("{words}; ask another node");
            Failure::new(Code::Unavailable, reason::STORAGE_FAILED, words).leader(leader)
        }
        // This includes kinds of errors that this function doesn't know.
        _ => Failure::new(Code::Unavailable, reason::OUTCOME_UNKNOWN, words).leader(leader),
    }
}

/// The failure of a read that has no point to read at. Reads change nothing, so it was not
/// executed.
pub fn of_read(error: &ReadError, leader: Option<String>) -> Failure {
    let words = error.to_string();
    match error {
        ReadError::DeadlineExceeded { .. } => {
            let words = format!("{words}; ask another node, or accept older data");
            Failure::new(Code::DeadlineExceeded, reason::NOT_FRESH_ENOUGH, words)
        }
        ReadError::Shutdown => shutting_down(),
        _ => {
            let words = format!("{words}; ask another node");
            Failure::new(Code::Unavailable, reason::STORAGE_FAILED, words)
        }
    }
    .not_executed()
    .leader(leader)
}

/// The failure of a membership change.
pub fn of_members(error: MembersError) -> Failure {
    let words = error.to_string();
    match error {
        MembersError::NotLeader { leader } => {
            let failure = unexecuted(Code::Unavailable, reason::NOT_LEADER, words);
            match leader {
                Some(_) => failure.leader(leader),
                None => failure.retry_after(NO_LEADER_PAUSE),
            }
        }
        MembersError::Unknown(_) => unexecuted(Code::NotFound, reason::NOT_FOUND, words),
        MembersError::InDoubt => Failure::new(Code::Unavailable, reason::OUTCOME_UNKNOWN, words),
        MembersError::DeadlineExceeded => {
            Failure::new(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, words)
        }
        _ => unexecuted(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, words),
    }
}

/// The leader's client address. `None` if this node leads itself or doesn't know the leader.
pub fn leader(node: &Node) -> Option<String> {
    let status = node.status();
    let leader = status.leader.filter(|leader| *leader != status.node)?;
    let member = status.members.into_iter().find(|member| member.id == leader)?;
    Some(member.member.client_addr)
}

/// The node has not started yet.
pub fn not_started(progress: &StartProgress) -> Failure {
    let words = format!("this node has not started: {}; it was not executed", progress.why());
    let failure = unexecuted(Code::Unavailable, reason::NOT_STARTED, words);
    failure.retry_after(Duration::from_millis(100))
}

/// The connection was [beyond the limit](crate::connections::limit), and no other one closed in
/// time.
pub fn no_connection_left() -> Failure {
    let words = "all client connections of this node are taken, as many as its setting \
                 connections_max allows; it was not executed: use another node";
    let failure = unexecuted(Code::ResourceExhausted, reason::OVERLOADED, words);
    failure.retry_after(Duration::from_secs(1))
}

/// The connection has [too many unread answers](crate::resources::unread_responses). `what` names
/// their kind.
pub fn not_taken(what: &str) -> Failure {
    let words = format!(
        "this connection has {what} that the client has not read; the request was not executed: \
         read them first, or send fewer requests at once"
    );
    unexecuted(Code::ResourceExhausted, reason::SLOW_CONSUMER, words)
}

/// A read has waited in vain for the costly reads of its tenant.
pub fn reads_too_costly() -> Failure {
    let words = "too many costly reads of this tenant are waiting; this one was not executed: send \
                 fewer at once, or read less with each";
    let failure = unexecuted(Code::ResourceExhausted, reason::OVERLOADED, words);
    failure.retry_after(Duration::from_secs(1))
}

/// The node is stopping.
pub fn shutting_down() -> Failure {
    let words = "this node is stopping; it was not executed: ask another node";
    let failure = unexecuted(Code::Unavailable, reason::SHUTTING_DOWN, words);
    failure.retry_after(Duration::from_millis(100))
}

/// The state could not be read. The error is logged here, and the caller gets a general message.
/// The node stops by itself.
pub fn unreadable(error: &TablesError) -> Failure {
    error!(%error, "the state could not be read");
    let words = "this node could not read its state; ask another node, and look at its log";
    unexecuted(Code::Unavailable, reason::STORAGE_FAILED, words)
}

/// A mutation took effect, but this node can't return its result.
pub fn unshown(why: &Failure) -> Failure {
    if why.code == Code::DeadlineExceeded {
        return overdue();
    }
    let words = "it took effect, but this node can't return the result: repeat it under the same \
                 request id, at another node";
    Failure::new(Code::Unavailable, reason::OUTCOME_UNKNOWN, words)
}

/// There was no answer by the deadline. It is unknown whether the operation was executed.
pub fn overdue() -> Failure {
    Failure::new(
        Code::DeadlineExceeded,
        reason::DEADLINE_EXCEEDED,
        "there was no answer by the deadline; a write may have taken effect: repeat it under the \
         same request id",
    )
}

/// The failure for a thing that doesn't exist.
pub fn nothing(words: &str) -> Failure {
    Failure { message: words.to_owned().into(), ..refusal::failure(Refusal::NotFound) }
}

/// The failure for an answer that could not be made. The reason is written to the log.
pub fn not_created(why: &dyn Display) -> Failure {
    error!(%why, "an event for receivers could not be created");
    reply::bug("the response could not be created: see the log of this node")
}
