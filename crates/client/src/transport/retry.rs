//! Decides what may be repeated, when, and which error the caller gets in the end.
//!
//! | what came back | repeat? | may it have taken effect? |
//! |---|---|---|
//! | never left, or the cluster reports `not_executed` | yes | no |
//! | connection broke, or the attempt timed out | if it has a request id or is a read | yes |
//! | `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED` | the same | yes |
//! | the family's rotation limit | after an attempt that may have happened | – |
//! | one of these, and it names a leader | at once, at the leader (see below) | the same |
//! | anything else | no | as before; yes if it is `INTERNAL` |
//!
//! Once an attempt may have taken effect, no later failure rules that out: the first request may
//! still be on its way. Only an answer settles it.
//!
//! Pauses are random below a bound that doubles, so that the many clients of a failed node don't
//! all return at once. If the cluster names a pause (`RetryInfo`), the client waits at least that
//! long.
//!
//! If a failure names the leader, the next attempt goes there without a pause, since a pause
//! protects a node from being asked again. Leaders change, so that node may name another one.
//! Before those further hops the client makes the ordinary pause, and after [`HOPS_MAX`] hops it
//! tries the endpoints in turn again. So two nodes that name each other cause no tight loop.

use std::time::Duration;

use jeton_wire::Failure;
use jeton_wire::failure::{LEADER, reason};
use tokio::time::Instant;
use tonic::Code;

use super::call::CallError;
use crate::config::Config;
use crate::entropy;
use crate::error::Error;

/// How an operation may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The operation changes nothing.
    Read,
    /// The cluster recognises a repetition by its request id.
    Named,
    /// A repetition would be another operation.
    Never,
}

/// How often one operation may follow the leader that a failure named.
pub(crate) const HOPS_MAX: u32 = 3;
/// The least time for a further attempt, if the cluster has answered an earlier one.
const LAST_TRY: Duration = Duration::from_millis(50);

/// What to do after an attempt without an answer.
#[derive(Debug)]
pub(crate) struct RetryDecision {
    /// The leader to try next, if the client may go there.
    pub hop: Option<Hop>,
    /// What to do otherwise.
    pub next: Next,
    /// Whether to leave the node then. After the last attempt, that helps the next call.
    pub leave: bool,
}

/// A hop to the leader that a failure named.
#[derive(Debug)]
pub(crate) struct Hop {
    /// The leader's client address, as the failure names it.
    pub address: String,
    /// How long to wait first.
    pub pause: Duration,
    /// Whether the node that failed is useless for other operations, too.
    pub leave: bool,
}

/// What to do after an attempt without an answer, if no leader is known.
#[derive(Debug)]
pub(crate) enum Next {
    /// Try again after this pause.
    Again(Duration),
    /// Give up with this error.
    Stop(Error),
}

/// The attempts at one operation so far.
pub(crate) struct Retry<'a> {
    config: &'a Config,
    repeat: Repeat,
    deadline: Instant,
    /// The time limit of the first attempt.
    pace: Duration,
    attempts: u32,
    /// Attempts that took all their time.
    timeouts: u32,
    /// When the latest attempt has to end.
    end: Instant,
    /// How often an attempt followed the leader that a failure named.
    hops: u32,
    /// Whether any attempt reached a node.
    reached: bool,
    /// Whether any attempt may have taken effect.
    unknown: bool,
    /// The latest error message of the cluster itself.
    said: Option<String>,
}

impl<'a> Retry<'a> {
    /// Before the first attempt, whose time limit is `pace`.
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

    /// Begins an attempt. Returns when it ends.
    pub fn begin(&mut self, now: Instant) -> Instant {
        // Only an attempt that took all its time shows that answers need more. After quick failures
        // a silent node must not get the time in which another one would answer.
        let limit = self.pace.saturating_mul(1 << self.timeouts.min(16));
        self.attempts += 1;
        self.end = now.checked_add(limit).map_or(self.deadline, |end| end.min(self.deadline));
        self.end
    }

    /// Records that the next attempt follows the leader that a failure named.
    pub fn followed(&mut self) {
        self.hops += 1;
    }

    /// Decides what to do after an attempt without an answer, which ended `now`.
    pub fn decide_retry(&mut self, error: CallError, now: Instant) -> RetryDecision {
        // A node reports that the time is over a little before the attempt has to end.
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
            // Another node may be able to do what this one can't. A limit is the same on all nodes.
            let words = failure.message.into_owned();
            // An attempt that began too late explains nothing.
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

    /// Returns the hop to the leader, if it is allowed and there is time for it.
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

    /// Returns the error of an operation that got no answer in time.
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
