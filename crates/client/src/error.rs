//! Errors of calls, grouped by what the caller can do about them.
//!
//! `rotate` and `validate` return a *refusal*, the cluster's definite "no" (for example to a reused
//! or expired token), as part of their result, because callers must handle it routinely. Other
//! calls return a refusal as [`Error::Refused`].

use std::time::Duration;

use jeton_seal::SealError;
use jeton_types::reply::Refusal;
pub use jeton_wire::Violation;

use crate::entropy::EntropyError;

/// The error of a call.
///
/// # Common errors
///
/// Every call to the cluster can fail with [`Error::InvalidArgument`], [`Error::DeadlineExceeded`],
/// [`Error::Unavailable`], [`Error::RateLimited`], [`Error::TooManyOutstanding`],
/// [`Error::Denied`], [`Error::Failed`] or [`Error::Protocol`]. A write can also fail with
/// [`Error::Entropy`]. A failed write may still have taken effect: check
/// [`Error::outcome_unknown`].
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid and had no effect. Retrying won't help.
    #[error(
        "the request is invalid: {}",
        violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    )]
    InvalidArgument {
        /// The invalid fields.
        violations: Vec<Violation>,
    },
    /// The cluster refused the request, which had no effect. Retrying won't help.
    #[error("refused: {}", jeton_wire::refusal::message(.0))]
    Refused(Refusal),
    /// The deadline passed before a response arrived.
    #[error(
        "the deadline passed after {attempts} attempts{}; {}",
        last.as_ref().map_or(String::new(), |last| format!(" (the last one: {last})")),
        if *outcome_unknown {
            "whether it had an effect is unknown: repeat it under the same request id, or read"
        } else {
            "it had no effect"
        }
    )]
    DeadlineExceeded {
        /// Whether the operation may have taken effect, or may still do so. Never true for a read.
        outcome_unknown: bool,
        /// The number of attempts.
        attempts: u32,
        /// The error of the last attempt.
        last: Option<String>,
    },
    /// No node could be reached. The request had no effect.
    #[error("no node can be reached: {why}")]
    Unavailable {
        /// The nodes that were tried, with the error of each.
        why: String,
    },
    /// The request exceeds a rate limit and had no effect. Try again later.
    #[error(
        "{message}{}",
        retry_after.map_or(String::new(), |delay| {
            format!("; try again in {} ms", delay.as_millis())
        })
    )]
    RateLimited {
        /// How long to wait before a retry, if the cluster specified a delay.
        retry_after: Option<Duration>,
        /// A description of the exceeded limit.
        message: String,
    },
    /// This client already has the maximum number of outstanding operations. The request had no
    /// effect.
    #[error(
        "{max} operations are outstanding on this client: wait for some, or use another client"
    )]
    TooManyOutstanding {
        /// The maximum number of outstanding operations.
        max: usize,
    },
    /// The client lacks the permission for this request.
    #[error("denied: {message}")]
    Denied {
        /// The cluster's message.
        message: String,
    },
    /// The cluster rejected or failed the request, for a reason that no other variant covers. A
    /// retry won't help unless the cause is fixed.
    #[error("{message} ({code}{})", if reason.is_empty() || reason == code {
        String::new()
    } else {
        format!(", {reason}")
    })]
    Failed {
        /// The gRPC code's name: `NOT_FOUND`, `INTERNAL`, …
        code: &'static str,
        /// The machine-readable reason, in upper case. May be empty.
        reason: String,
        /// The cluster's message.
        message: String,
        /// Whether the operation may have taken effect despite the error.
        outcome_unknown: bool,
    },
    /// The response violates the protocol. The cause is a bug in the client or the server, or
    /// incompatible versions.
    #[error("the node's response violates the protocol: {what}")]
    Protocol {
        /// A description of the protocol violation.
        what: String,
    },
    /// The client can't decrypt a successor token or a single-flight result that another caller has
    /// encrypted. If this happens in a rotation, the presented token is spent, and only the other
    /// caller has its successor.
    #[error("the value that another caller stored can't be opened")]
    Seal(#[from] SealError),
    /// The system provided no randomness, so the client could not mint secrets.
    #[error("no token could be generated")]
    Entropy(#[from] EntropyError),
}

impl Error {
    /// Returns whether the operation may have taken effect despite the error. If so, retry it with
    /// the same request id. Reading the state can't prove that the operation failed, because it may
    /// still take effect after the read.
    #[must_use]
    pub fn outcome_unknown(&self) -> bool {
        match self {
            Self::DeadlineExceeded { outcome_unknown, .. }
            | Self::Failed { outcome_unknown, .. } => *outcome_unknown,
            // The client could not decode or decrypt the response, so the operation may have
            // succeeded.
            Self::Protocol { .. } | Self::Seal(_) => true,
            _ => false,
        }
    }

    /// Returns the refusal if this error is [`Error::Refused`], and `None` otherwise.
    #[must_use]
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }

    pub(crate) fn protocol(what: impl ToString) -> Self {
        Self::Protocol { what: what.to_string() }
    }

    /// Creates the error that a [strict](crate::Tenant::strict) tenant handle returns instead of a
    /// refusal, if the cause is a mistake in the calling program rather than the user's login.
    pub(crate) fn caller_fault(reason: &str, message: String) -> Self {
        // `STALE_REQUEST` means that the request id is too old for the cluster to remember. So it
        // is unknown whether an earlier attempt with that id succeeded.
        let outcome_unknown = reason == "STALE_REQUEST";
        let reason = reason.to_owned();
        Self::Failed { code: "FAILED_PRECONDITION", reason, message, outcome_unknown }
    }

    pub(crate) fn violation(field: &str, problem: impl Into<String>) -> Self {
        Self::InvalidArgument { violations: vec![Violation::new(field, problem)] }
    }

    /// Prefixes the field name of each violation with `path`.
    pub(crate) fn with_field_prefix(mut self, path: &str) -> Self {
        if let Self::InvalidArgument { violations } = &mut self {
            for violation in violations {
                violation.field = format!("{path}.{}", violation.field);
            }
        }
        self
    }
}
