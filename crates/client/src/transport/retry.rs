//! Decides whether and when to retry a call, and which error the caller finally gets.
//!
//! | result of the attempt | retry? | may it have taken effect? |
//! |---|---|---|
//! | never sent, or the cluster reports `not_executed` | yes | no |
//! | connection broke, or the attempt timed out | if it has a request id or is a read | yes |
//! | `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED` | if it has a request id or is a read | yes |
//! | the family's rotation limit | after an attempt with an unknown outcome | – |
//! | one of the above, with a leader hint | at once, at the leader (see below) | as above |
//! | anything else | no | only if an earlier attempt may have, or for `INTERNAL` |
//!
//! Once an attempt may have taken effect, no later failure rules that out: the first request may
//! still be in flight. Only a successful response settles the outcome.
//!
//! Retries use exponential backoff with jitter, so that the clients of a failed node don't all
//! retry at once. If the cluster requests a delay (`RetryInfo`), the client waits at least that
//! long.
//!
//! If a failure names the leader, the client follows the redirect at once, since backoff only
//! protects the node that failed. Leaders change, so that node may redirect again. Further
//! redirects use the normal backoff, and after [`REDIRECTS_MAX`] the client returns to trying the
//! endpoints in order. So two nodes that redirect to each other cause no tight loop.

use std::time::Duration;

use jeton_wire::Failure;
use jeton_wire::failure::{LEADER, reason};
use tokio::time::Instant;
use tonic::Code;

use super::call::CallError;
use crate::config::Config;
use crate::entropy;
use crate::error::Error;

/// Whether an operation is safe to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The operation changes nothing.
    Read,
    /// Retries are safe, usually because the cluster deduplicates them by request id.
    Named,
    /// A retry could apply the operation twice, so it is allowed only if no attempt had an effect.
    Never,
}

/// The maximum number of leader redirects that one operation follows.
pub(crate) const HOPS_MAX: u32 = 3;
/// The minimum time that must remain for a retry after the cluster has returned an error.
const LAST_TRY: Duration = Duration::from_millis(50);

/// The action to take after a failed attempt.
#[derive(Debug)]
pub(crate) struct RetryDecision {
    /// The leader to try next, if the client may go there.
    pub hop: Option<Hop>,
    /// The action to take if no redirect is followed.
    pub next: Next,
    /// Whether to fail over if no redirect is followed. After the last attempt, this helps the next
    /// call.
    pub leave: bool,
}

/// A redirect to the leader that a failure named.
#[derive(Debug)]
pub(crate) struct Hop {
    /// The leader's client address, as the failure names it.
    pub address: String,
    /// The delay before following the redirect.
    pub pause: Duration,
    /// Whether other operations should also switch away from the failed node.
    pub leave: bool,
}

/// The action to take after a failed attempt if there is no redirect.
#[derive(Debug)]
pub(crate) enum Next {
    /// Retry after this delay.
    Again(Duration),
    /// Give up with this error.
    Stop(Error),
}

/// The retry state of one operation.
pub(crate) struct Retry<'a> {
    config: &'a Config,
    repeat: Repeat,
    deadline: Instant,
    /// The timeout of the first attempt.
    pace: Duration,
    attempts: u32,
    /// The number of attempts that timed out.
    timeouts: u32,
    /// The deadline of the latest attempt.
    end: Instant,
    /// The number of redirects followed so far.
    hops: u32,
    /// Whether any attempt reached a node.
    reached: bool,
    /// Whether any attempt may have taken effect.
    unknown: bool,
    /// The latest error message from the cluster.
    said: Option<String>,
}

impl<'a> Retry<'a> {
    /// Creates the retry state. `attempt_timeout` limits the first attempt.
    pub fn new(config: &'a Config, repeat: Repeat, pace: Duration, deadline: Instant) -> Self {
        Self {
            config,
            repeat,
            deadline,
            pace,
            attempts: 0,
            timeouts: 0,
            end: deadline,
            hops: 0,
            reached: false,
            unknown: false,
            said: None,
        }
    }

    /// Starts an attempt, and returns its deadline.
    pub fn begin(&mut self, now: Instant) -> Instant {
        // Double the timeout only after a timeout. If quick failures raised it, an unresponsive
        // node could use up the time in which another node would respond.
        let limit = self.pace.saturating_mul(1 << self.timeouts.min(16));
        self.attempts += 1;
        self.end = now.checked_add(limit).map_or(self.deadline, |end| end.min(self.deadline));
        self.end
    }

    /// Records that the next attempt follows a redirect.
    pub fn followed(&mut self) {
        self.hops += 1;
    }

    /// Decides whether and how to retry an attempt that failed at `now`.
    pub fn decide_retry(&mut self, error: CallError, now: Instant) -> RetryDecision {
        // A node reports a timeout slightly before the attempt's deadline.
        let late = matches!(&error, CallError::Failed(it) if it.code == Code::DeadlineExceeded);
        self.timeouts += u32::from(late || now >= self.end);
        let why = error.to_string();
        let leave = !matches!(error, CallError::Full { .. });
        let next = match error {
            CallError::NotSent(_) => self.again(None, why, now),
            CallError::Lost(_) | CallError::TimedOut { sent: true } => {
                self.may_have_happened();
                self.again(None, why, now)
            }
            CallError::TimedOut { sent: false } => {
                self.reached = true;
                self.again(None, why, now)
            }
            CallError::Full { max } if !self.unknown => {
                Next::Stop(Error::TooManyOutstanding { max })
            }
            CallError::Full { .. } => self.again(None, why, now),
            CallError::Garbled(what) => Next::Stop(Error::Protocol { what }),
            CallError::Failed(failure) => return self.judge_failure(failure, now),
        };
        RetryDecision { hop: None, next, leave }
    }

    fn judge_failure(&mut self, mut failure: Failure, now: Instant) -> RetryDecision {
        self.reached = true;
        let overloaded =
            failure.code == Code::ResourceExhausted && failure.reason != reason::RATE_LIMITED;
        let passing =
            matches!(failure.code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled);
        if !failure.not_executed && (passing || overloaded || failure.code == Code::Internal) {
            self.may_have_happened();
        }
        let limited = failure.reason == reason::RATE_LIMITED;
        if passing || overloaded || (limited && self.unknown) {
            let leader = failure.metadata.remove(LEADER).filter(|_| passing);
            let leave = failure.reason != reason::NOT_LEADER;
            // Another node may succeed where this node failed, but limits are the same on all
            // nodes.
            let words = failure.message.into_owned();
            // Keep the earlier message if this attempt merely started too late.
            let late = failure.not_executed && failure.code == Code::DeadlineExceeded;
            if !late || self.said.is_none() {
                self.said = Some(words.clone());
            }
            let next = self.again(failure.retry_after, words, now);
            let hop = leader.and_then(|address| self.hop(address, leave, &next, now));
            return RetryDecision { hop, next, leave: passing };
        }
        RetryDecision { hop: None, next: Next::Stop(self.error_of(failure)), leave: false }
    }

    /// Returns a redirect to the leader, if the policy and the deadline allow one.
    fn hop(&self, address: String, leave: bool, next: &Next, now: Instant) -> Option<Hop> {
        let repeatable = self.repeat != Repeat::Never || !self.unknown;
        if !repeatable || self.hops >= HOPS_MAX || now >= self.deadline {
            return None;
        }
        let pause = match next {
            _ if self.hops == 0 => Duration::ZERO,
            Next::Again(pause) => *pause,
            Next::Stop(_) => return None,
        };
        Some(Hop { address, pause, leave })
    }

    fn again(&self, at_least: Option<Duration>, why: String, now: Instant) -> Next {
        if self.repeat == Repeat::Never && self.unknown {
            return Next::Stop(self.give_up(Some(why)));
        }
        let pause = self.pause(at_least);
        // The cluster's own message helps the caller more than a last attempt without enough time.
        let spare = if self.said.is_some() && !self.unknown { LAST_TRY } else { Duration::ZERO };
        match now.checked_add(pause + spare) {
            Some(next) if next < self.deadline => Next::Again(pause),
            _ => Next::Stop(self.give_up(Some(self.with_before(why)))),
        }
    }

    /// Adds the cluster's earlier message, so that a last attempt that was too short doesn't hide
    /// it.
    fn with_before(&self, why: String) -> String {
        match &self.said {
            Some(said) if *said != why => format!("{why}; the previous attempt: {said}"),
            _ => why,
        }
    }

    fn pause(&self, at_least: Option<Duration>) -> Duration {
        let doublings = self.attempts.saturating_sub(1).min(16);
        let bound =
            self.config.backoff_first.saturating_mul(1 << doublings).min(self.config.backoff_max);
        let bound = u64::try_from(bound.as_micros()).unwrap_or(u64::MAX);
        let jitter = Duration::from_micros(entropy::below(&*self.config.entropy, bound));
        at_least.unwrap_or_default().saturating_add(jitter)
    }

    fn may_have_happened(&mut self) {
        self.reached = true;
        self.unknown |= self.repeat != Repeat::Read;
    }

    /// Returns the error of an operation that got no response in time.
    fn give_up(&self, last: Option<String>) -> Error {
        if !self.reached {
            return Error::Unavailable { why: last.unwrap_or_default() };
        }
        Error::DeadlineExceeded { outcome_unknown: self.unknown, attempts: self.attempts, last }
    }

    fn error_of(&self, failure: Failure) -> Error {
        let message = failure.message.into_owned();
        let code = failure.code;
        match code {
            // An earlier attempt may have taken effect, so "nothing happened" could be wrong.
            _ if self.unknown => {}
            Code::InvalidArgument if !failure.violations.is_empty() => {
                return Error::InvalidArgument { violations: failure.violations };
            }
            Code::ResourceExhausted => {
                return Error::RateLimited { retry_after: failure.retry_after, message };
            }
            Code::PermissionDenied | Code::Unauthenticated => return Error::Denied { message },
            _ => {}
        }
        Error::Failed {
            code: name_of(code),
            reason: failure.reason.into_owned(),
            message,
            outcome_unknown: self.unknown,
        }
    }
}

/// Returns a code's name as in the gRPC documentation.
fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
