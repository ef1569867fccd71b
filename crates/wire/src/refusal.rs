//! Converts refusals to messages and back, and defines which of them are gRPC errors. A refusal is
//! the state machine's decision against a request, such as "the token has expired".
//!
//! | refusal | on token and revocation calls | on admin calls |
//! |---|---|---|
//! | `RateLimited`, `SweepsPending` | `RESOURCE_EXHAUSTED`, `RetryInfo` | the same |
//! | `Invalid` | `INVALID_ARGUMENT`, `BadRequest` | the same |
//! | `NotFound`, `TenantUnknown` | data | `NOT_FOUND` |
//! | `AlreadyExists` | data | `ALREADY_EXISTS` |
//! | `VersionMismatch` | data | `ABORTED`: read it again |
//! | `LimitReached`, `StaleRequest`, `NameReused`, and all others | data | `FAILED_PRECONDITION` |
//!
//! "Data" means that the refusal is sent in a regular response. A refused request is always safe to
//! retry, so every resulting gRPC error is marked as `not_executed`.

use std::time::Duration;

use jeton_types::ids::{DurationMs, FamilyId, Generation, Position, UnixMs};
use jeton_types::limits;
use jeton_types::reply::{CodeRefusal, Refusal, Reuse, ReuseClass, RevocationCause, RevokedBy};
use tonic::Code;

use crate::check::{self, Violation};
use crate::failure::{Failure, reason};
use crate::field::{ProtoConvert, decode_field, stored_text, unknown_enum_value};
use crate::pb::v1;
use v1::refusal::Code as WireCode;

/// Encodes a refusal for use in a regular response.
///
/// # Errors
/// Returns a [`Failure`] for the refusals that are sent as gRPC errors: `RateLimited`,
/// `SweepsPending` and `Invalid`.
pub fn encode(refusal: Refusal) -> Result<v1::Refusal, Failure> {
    match refusal {
        Refusal::RateLimited { .. } | Refusal::SweepsPending { .. } | Refusal::Invalid { .. } => {
            Err(failure(refusal))
        }
        refusal => Ok(encode_as_data(refusal)),
    }
}

fn encode_as_data(refusal: Refusal) -> v1::Refusal {
    let mut pb = v1::Refusal { message: message(&refusal), ..v1::Refusal::default() };
    let code = match refusal {
        Refusal::Revoked(by) => {
            pb.revoked = Some(by.to_wire());
            WireCode::Revoked
        }
        Refusal::Expired { absolute, idle } => {
            pb.expired = Some(v1::Expired { absolute_unix_ms: absolute.0, idle_unix_ms: idle.0 });
            WireCode::Expired
        }
        Refusal::ClientMismatch => WireCode::ClientMismatch,
        Refusal::BindingMismatch => WireCode::BindingMismatch,
        Refusal::Integrity { head } => {
            pb.head_generation = head.0;
            WireCode::Integrity
        }
        Refusal::Reused(reuse) => {
            pb.reused = Some(reuse.to_wire());
            WireCode::Reused
        }
        Refusal::StaleRequest => WireCode::StaleRequest,
        Refusal::NameReused => WireCode::NameReused,
        Refusal::AlreadyExists => WireCode::AlreadyExists,
        Refusal::VersionMismatch { version } => {
            pb.current_version = version;
            WireCode::VersionMismatch
        }
        Refusal::TenantUnknown => WireCode::TenantUnknown,
        Refusal::LimitReached { limit, max } => {
            pb.limit = limit.to_string();
            pb.limit_max = max;
            WireCode::LimitReached
        }
        Refusal::NotFound => WireCode::NotFound,
        Refusal::SessionDead { by } => {
            pb.revoked = by.to_wire();
            WireCode::SessionDead
        }
        Refusal::Suspended(by) => {
            pb.revoked = Some(by.to_wire());
            WireCode::Suspended
        }
        Refusal::Spent { head } => {
            pb.head_generation = head.0;
            WireCode::Spent
        }
        Refusal::DigestInUse => WireCode::DigestInUse,
        Refusal::CapReached { max } => {
            pb.limit_max = u64::from(max);
            WireCode::CapReached
        }
        Refusal::Held { holder, remaining } => {
            pb.held = Some(v1::Held { holder: holder.to_wire(), remaining_ms: remaining.0 });
            WireCode::Held
        }
        Refusal::Lost => WireCode::Lost,
        Refusal::PreconditionFailed => WireCode::PreconditionFailed,
        Refusal::Already { at, family } => {
            pb.already = Some(encode_already_consumed(at, family));
            WireCode::Already
        }
        Refusal::AttemptsExceeded { retry_after } => {
            pb.retry_after_ms = retry_after.0;
            WireCode::AttemptsExceeded
        }
        Refusal::Replay => WireCode::Replay,
        Refusal::Code(code) => encode_code_refusal(&mut pb, code),
        // A refusal that has no protobuf code is sent with only its message. This doesn't concern
        // the refusals that become gRPC errors, because `encode` has already handled those.
        _ => WireCode::Unspecified,
    };

    pb.code = code.into();
    pb
}

fn encode_already_consumed(at: UnixMs, family: Option<FamilyId>) -> v1::Already {
    v1::Already { at_unix_ms: at.0, family_id: family.to_wire() }
}

/// Adds the details of a refused authorization code to `pb`, and returns the protobuf refusal code.
fn encode_code_refusal(pb: &mut v1::Refusal, code: CodeRefusal) -> WireCode {
    match code {
        CodeRefusal::NotFound => WireCode::CodeNotFound,
        CodeRefusal::PreconditionFailed => WireCode::CodePreconditionFailed,
        CodeRefusal::Already { at, family } => {
            pb.already = Some(encode_already_consumed(at, family));
            WireCode::CodeAlready
        }
        CodeRefusal::Expired { at } => {
            pb.expired = Some(v1::Expired { absolute_unix_ms: at.0, idle_unix_ms: at.0 });
            WireCode::CodeExpired
        }
    }
}

impl ProtoConvert<v1::Revoked> for RevokedBy {
    fn to_wire(&self) -> v1::Revoked {
        v1::Revoked {
            cause: self.cause.to_wire(),
            position: self.position.to_wire(),
            at_unix_ms: self.at.to_wire(),
            reason: self.reason.to_wire(),
        }
    }

    fn from_wire(pb: v1::Revoked) -> Result<Self, Violation> {
        Ok(Self {
            cause: decode_field("cause", pb.cause)?,
            position: decode_field("position", pb.position)?,
            at: decode_field("at_unix_ms", pb.at_unix_ms)?,
            reason: decode_field("reason", pb.reason)?,
        })
    }
}

impl ProtoConvert<i32> for RevocationCause {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::Family => v1::revoked::Cause::Family,
            Self::Token => v1::revoked::Cause::Token,
            Self::Reuse => v1::revoked::Cause::Reuse,
            Self::Cutoff => v1::revoked::Cause::Cutoff,
            Self::Reauthentication => v1::revoked::Cause::Reauthentication,
            Self::Evicted => v1::revoked::Cause::Evicted,
            Self::Session => v1::revoked::Cause::Session,
            Self::CodeReplay => v1::revoked::Cause::CodeReplay,
            Self::Suspension => v1::revoked::Cause::Suspension,
            Self::AccessToken => v1::revoked::Cause::AccessToken,
            Self::Predicate => v1::revoked::Cause::Predicate,
            _ => v1::revoked::Cause::Unspecified,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match v1::revoked::Cause::try_from(number) {
            Ok(v1::revoked::Cause::Family) => Ok(Self::Family),
            Ok(v1::revoked::Cause::Token) => Ok(Self::Token),
            Ok(v1::revoked::Cause::Reuse) => Ok(Self::Reuse),
            Ok(v1::revoked::Cause::Cutoff) => Ok(Self::Cutoff),
            Ok(v1::revoked::Cause::Reauthentication) => Ok(Self::Reauthentication),
            Ok(v1::revoked::Cause::Evicted) => Ok(Self::Evicted),
            Ok(v1::revoked::Cause::Session) => Ok(Self::Session),
            Ok(v1::revoked::Cause::CodeReplay) => Ok(Self::CodeReplay),
            Ok(v1::revoked::Cause::Suspension) => Ok(Self::Suspension),
            Ok(v1::revoked::Cause::AccessToken) => Ok(Self::AccessToken),
            Ok(v1::revoked::Cause::Predicate) => Ok(Self::Predicate),
            _ => Err(Violation::new("", unknown_enum_value(number))),
        }
    }
}

impl ProtoConvert<v1::Reused> for Reuse {
    fn to_wire(&self) -> v1::Reused {
        v1::Reused {
            class: self.class.to_wire(),
            age_ms: self.age.to_wire(),
            generation_gap: self.generation_gap.to_wire(),
            same_device: self.same_device.to_wire(),
            same_ip: self.same_ip.to_wire(),
            revoked: self.revoked.to_wire(),
        }
    }

    fn from_wire(pb: v1::Reused) -> Result<Self, Violation> {
        Ok(Self {
            class: decode_field("class", pb.class)?,
            age: decode_field("age_ms", pb.age_ms)?,
            generation_gap: decode_field("generation_gap", pb.generation_gap)?,
            same_device: decode_field("same_device", pb.same_device)?,
            same_ip: decode_field("same_ip", pb.same_ip)?,
            revoked: decode_field("revoked", pb.revoked)?,
        })
    }
}

impl ProtoConvert<i32> for ReuseClass {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::Predecessor => v1::reused::Class::Predecessor,
            Self::Recent => v1::reused::Class::Recent,
            Self::Ancestor => v1::reused::Class::Ancestor,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match v1::reused::Class::try_from(number) {
            Ok(v1::reused::Class::Predecessor) => Ok(Self::Predecessor),
            Ok(v1::reused::Class::Recent) => Ok(Self::Recent),
            Ok(v1::reused::Class::Ancestor) => Ok(Self::Ancestor),
            _ => Err(Violation::new("", unknown_enum_value(number))),
        }
    }
}

/// Returns a human-readable description of the refusal and its remedy.
#[must_use]
pub fn message(refusal: &Refusal) -> String {
    let text = match refusal {
        Refusal::NotFound => {
            "there is no such thing, its token is not genuine, or it is past its retention: the \
             user must sign in again"
        }
        Refusal::Revoked(by) if by.cause == RevocationCause::Suspension => {
            "it is suspended: it is active again when the suspension ends"
        }
        // Position 0 means that there was no revocation: something that the login depends on, such
        // as its session, has expired or never existed.
        Refusal::Revoked(by) if by.position == Position(0) => {
            "what it belongs to has ended or never existed: the user must sign in again"
        }
        Refusal::Revoked(_) => "it was revoked: the user must sign in again",
        Refusal::SessionDead { .. } => {
            "the session has ended or never existed: the user must sign in again"
        }
        Refusal::Suspended(_) => {
            "its subject, client or tenant is suspended: try again when the suspension has ended"
        }
        Refusal::Expired { .. } => "it has expired: the user must sign in again",
        Refusal::ClientMismatch => "the token belongs to another client",
        Refusal::BindingMismatch => {
            "the token is bound to a key that was not proved: prove it, and send its thumbprint"
        }
        Refusal::Integrity { .. } => {
            "the token is genuine but newer than this store: the store was set back or \
             forked; call its operator"
        }
        Refusal::Reused(reuse) if reuse.revoked => {
            "a used token was presented again: its family was revoked, and the user must sign in \
             again"
        }
        Refusal::Reused(_) => {
            "a used token was presented again: its family stays active (shadow mode or compromised \
             key)"
        }
        Refusal::StaleRequest => {
            return format!(
                "the request is older than {} s, so its outcome is no longer stored: send a new \
                 one",
                limits::REQUEST_TTL.0 / 1_000
            );
        }
        Refusal::NameReused => {
            "this request id already names another request: choose 16 fresh random bytes"
        }
        Refusal::RateLimited { retry_after: DurationMs(ms) } => {
            return format!(
                "this family rotates faster than its tenant allows: try again after {ms} ms"
            );
        }
        Refusal::SweepsPending { retry_after } => {
            return format!(
                "{} revocations by other criteria than exact keys are still in progress: try again \
                 after {} ms",
                limits::PREDICATES_MAX,
                retry_after.0
            );
        }
        Refusal::AlreadyExists => "it exists already: choose another id",
        Refusal::VersionMismatch { version } => {
            return format!(
                "it has changed since you read it, and has version {version} now: read it again"
            );
        }
        Refusal::TenantUnknown => "there is no such tenant: create it first",
        Refusal::LimitReached { limit, max } => {
            let advice = match &**limit {
                "WORK_MAX" => {
                    ": this is too much work for one request, and nothing was changed. Split a \
                     transaction, or use fewer or smaller families and records under one name. For \
                     a cap, revoke some of the subject's families first"
                }
                _ => "",
            };
            return format!("the limit {limit} of {max} is reached{advice}");
        }
        Refusal::Invalid { field, problem } => return format!("{field}: {problem}"),
        Refusal::Spent { .. } => "the token was exchanged: use the newest one of its family",
        Refusal::DigestInUse => "a token with this digest is known already: generate another one",
        Refusal::CapReached { max } => {
            return format!("the cap of {max} active families is reached: end one of them first");
        }
        Refusal::Held { holder, remaining: DurationMs(ms) } => {
            return format!(
                "{holder} holds the lock for another {ms} ms, unless it renews it: wait for it, or \
                 try again later"
            );
        }
        Refusal::Lost => {
            "the lease has ended, and another caller may have the lock: stop, and acquire it again"
        }
        Refusal::PreconditionFailed => {
            "the preconditions of the record are not met: it was not consumed"
        }
        Refusal::Already { .. } => "it was consumed before",
        Refusal::AttemptsExceeded { retry_after: DurationMs(ms) } => {
            return format!("too many attempts with unknown codes: try again after {ms} ms");
        }
        Refusal::Replay => {
            "the proof was used before, or may be older than a restore of the cluster: create a \
             new one, and pass its time of issue"
        }
        Refusal::Code(CodeRefusal::NotFound) => "there is no such code, or it was revoked",
        Refusal::Code(CodeRefusal::PreconditionFailed) => {
            "the preconditions of the code are not met: it was not consumed"
        }
        Refusal::Code(CodeRefusal::Already { .. }) => "the code was consumed before",
        Refusal::Code(CodeRefusal::Expired { .. }) => "the code has expired",
        _ => "refused by a rule that is newer than this node: upgrade it",
    };

    text.to_owned()
}

/// Converts a refusal to the gRPC error that admin calls return. The module documentation lists the
/// status codes.
#[must_use]
pub fn failure(refusal: Refusal) -> Failure {
    let (code, reason) = match &refusal {
        Refusal::RateLimited { .. } => (Code::ResourceExhausted, reason::RATE_LIMITED),
        Refusal::SweepsPending { .. } => (Code::ResourceExhausted, reason::SWEEPS_PENDING),
        Refusal::Invalid { .. } => (Code::InvalidArgument, reason::INVALID_REQUEST),
        Refusal::NotFound | Refusal::TenantUnknown => (Code::NotFound, reason::NOT_FOUND),
        Refusal::AlreadyExists => (Code::AlreadyExists, reason::ALREADY_EXISTS),
        Refusal::VersionMismatch { .. } => (Code::Aborted, reason::VERSION_MISMATCH),
        Refusal::LimitReached { .. } => (Code::FailedPrecondition, reason::LIMIT_REACHED),
        Refusal::StaleRequest => (Code::FailedPrecondition, reason::STALE_REQUEST),
        Refusal::NameReused => (Code::FailedPrecondition, reason::NAME_REUSED),
        _ => (Code::FailedPrecondition, reason::REFUSED),
    };

    let mut failure = Failure::new(code, reason, message(&refusal)).not_executed();
    match refusal {
        Refusal::RateLimited { retry_after } | Refusal::SweepsPending { retry_after } => {
            failure.retry_after = Some(Duration::from_millis(retry_after.0));
        }
        Refusal::Invalid { field, problem } => {
            failure.violations.push(Violation::new(&field, &*problem));
        }
        Refusal::VersionMismatch { version } => {
            failure.metadata.insert("current_version".to_owned(), version.to_string());
        }
        _ => {}
    }
    failure
}

/// Decodes a refusal.
///
/// # Errors
/// [`Violation`] if the message violates the protocol, or belongs to a newer version of it.
pub fn decode(pb: v1::Refusal) -> Result<Refusal, Violation> {
    Ok(match WireCode::try_from(pb.code) {
        Ok(WireCode::NotFound) => Refusal::NotFound,
        Ok(WireCode::Revoked) => {
            Refusal::Revoked(decode_revoked(require_field("refusal.revoked", pb.revoked)?)?)
        }
        Ok(WireCode::Expired) => {
            let expired = require_field("refusal.expired", pb.expired)?;
            Refusal::Expired {
                absolute: UnixMs(expired.absolute_unix_ms),
                idle: UnixMs(expired.idle_unix_ms),
            }
        }
        Ok(WireCode::ClientMismatch) => Refusal::ClientMismatch,
        Ok(WireCode::BindingMismatch) => Refusal::BindingMismatch,
        Ok(WireCode::Integrity) => Refusal::Integrity { head: Generation(pb.head_generation) },
        Ok(WireCode::Reused) => Refusal::Reused(decode_field(
            "refusal.reused",
            require_field("refusal.reused", pb.reused)?,
        )?),
        Ok(WireCode::StaleRequest) => Refusal::StaleRequest,
        Ok(WireCode::NameReused) => Refusal::NameReused,
        Ok(WireCode::AlreadyExists) => Refusal::AlreadyExists,
        Ok(WireCode::VersionMismatch) => Refusal::VersionMismatch { version: pb.current_version },
        Ok(WireCode::TenantUnknown) => Refusal::TenantUnknown,
        Ok(WireCode::LimitReached) => {
            Refusal::LimitReached { limit: pb.limit.into(), max: pb.limit_max }
        }
        Ok(WireCode::Spent) => Refusal::Spent { head: Generation(pb.head_generation) },
        Ok(WireCode::DigestInUse) => Refusal::DigestInUse,
        Ok(WireCode::CapReached) => Refusal::CapReached {
            max: require_field("refusal.limit_max", pb.limit_max.try_into().ok())?,
        },
        Ok(WireCode::SessionDead) => {
            Refusal::SessionDead { by: pb.revoked.map(decode_revoked).transpose()? }
        }
        Ok(WireCode::Suspended) => {
            Refusal::Suspended(decode_revoked(require_field("refusal.revoked", pb.revoked)?)?)
        }
        Ok(WireCode::Held) => {
            let held_lock = require_field("refusal.held", pb.held)?;
            let remaining = DurationMs(held_lock.remaining_ms);
            Refusal::Held {
                holder: decode_field("refusal.held.holder", held_lock.holder)?,
                remaining,
            }
        }
        Ok(WireCode::Lost) => Refusal::Lost,
        Ok(WireCode::PreconditionFailed) => Refusal::PreconditionFailed,
        Ok(WireCode::Already) => {
            let (at, family) = decode_already_consumed(pb.already)?;
            Refusal::Already { at, family }
        }
        Ok(WireCode::AttemptsExceeded) => {
            Refusal::AttemptsExceeded { retry_after: DurationMs(pb.retry_after_ms) }
        }
        Ok(WireCode::Replay) => Refusal::Replay,
        Ok(WireCode::CodeNotFound) => Refusal::Code(CodeRefusal::NotFound),
        Ok(WireCode::CodePreconditionFailed) => Refusal::Code(CodeRefusal::PreconditionFailed),
        Ok(WireCode::CodeAlready) => {
            let (at, family) = decode_already_consumed(pb.already)?;
            Refusal::Code(CodeRefusal::Already { at, family })
        }
        Ok(WireCode::CodeExpired) => {
            let expired = require_field("refusal.expired", pb.expired)?;
            Refusal::Code(CodeRefusal::Expired { at: UnixMs(expired.absolute_unix_ms) })
        }
        Ok(WireCode::Unspecified) | Err(_) => {
            let problem = format!("{} is unknown to this client: {}", pb.code, pb.message);
            return Err(Violation::new("refusal.code", problem));
        }
    })
}

fn require_field<T>(field: &str, value: Option<T>) -> Result<T, Violation> {
    value.ok_or_else(|| Violation::new(field, "is missing in the response"))
}

fn decode_revoked(mut by: v1::Revoked) -> Result<RevokedBy, Violation> {
    // Remove the reason before the other fields are decoded. Decoding would validate it as request
    // input, but a reason that is already stored must be accepted unchanged.
    let reason = stored_text(std::mem::take(&mut by.reason));
    Ok(RevokedBy { reason, ..decode_field("refusal.revoked", by)? })
}

fn decode_already_consumed(
    pb: Option<v1::Already>,
) -> Result<(UnixMs, Option<FamilyId>), Violation> {
    let pb = check::required("refusal.already", pb)?;
    Ok((UnixMs(pb.at_unix_ms), decode_field("refusal.already.family_id", pb.family_id)?))
}
