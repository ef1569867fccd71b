//! The results of a transaction's steps.

use jeton_types::reply::ConsumedRecord;
use jeton_wire::answer::Revocation;
use jeton_wire::token::rotate::Rotated;
use jeton_wire::transaction::part::PartAnswer;

use super::StoppedBy;
use super::step::{AnswerContext, PreparedStep};
use crate::answer::Rotation;
use crate::client::tenant::{Tenant, unless_refused};
use crate::error::Error;
use crate::operations::opaque::{OpaqueRotation, OpaqueToken};
use crate::operations::session::{SessionEnded, SessionMade, SessionUsed};
use crate::token::Issued;

/// The result of one step.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Performed {
    /// The record was created or replaced.
    RecordPut {
        /// The record's version, for the next change.
        version: u64,
    },
    /// The record doesn't exist any more.
    RecordDeleted {
        /// Whether it existed.
        existed: bool,
    },
    /// All records that had the index key were deleted.
    RecordsDeleted,
    /// The record was consumed. Only this caller gets its value.
    Consumed(Box<ConsumedRecord>),
    /// The proof was never presented before.
    Fresh,
    /// The family was created, and this is its first token.
    FamilyCreated(Box<Issued>),
    /// The family was created, with the caller's opaque token as its first token.
    OpaqueFamilyCreated(Box<Issued<OpaqueToken>>),
    /// The token was rotated. Contains [`Rotation::Rotated`] or [`Rotation::Replayed`].
    Rotated(Box<Rotation>),
    /// The opaque token was rotated. Contains [`OpaqueRotation::Rotated`],
    /// [`OpaqueRotation::Replayed`] or [`OpaqueRotation::Adopted`].
    OpaqueRotated(Box<OpaqueRotation>),
    /// The token's receipt was confirmed.
    Touched,
    /// The family was changed.
    FamilyUpdated {
        /// The family's version, for the next change.
        version: u64,
    },
    /// The family was revoked. The value reports whether this step revoked it.
    FamilyRevoked(Revocation),
    /// The session was created.
    SessionCreated(SessionMade),
    /// The session was used.
    SessionTouched(SessionUsed),
    /// The session has ended. Contains the clients to notify.
    SessionEnded(Box<SessionEnded>),
}

/// Builds the results of all steps.
pub(super) fn all(
    tenant: &Tenant,
    steps: Vec<PreparedStep>,
    answers: Vec<PartAnswer>,
) -> Result<Vec<Performed>, Error> {
    if steps.len() != answers.len() {
        return Err(Error::protocol("there are not as many answers as steps"));
    }
    let pairs = steps.into_iter().zip(answers);
    pairs.map(|(step, answer)| performed(tenant, step.expected, answer)).collect()
}

fn performed(
    tenant: &Tenant,
    expected: AnswerContext,
    answer: PartAnswer,
) -> Result<Performed, Error> {
    Ok(match (expected, answer) {
        (AnswerContext::Family(family, secret), PartAnswer::CreateFamily(answered)) => {
            let first =
                Issued::first(family, answered, |it, at| Issued::new(tenant.id(), secret, it, at));
            Performed::FamilyCreated(Box::new(first?))
        }
        (AnswerContext::OpaqueFamily(family, first), PartAnswer::CreateFamily(answered)) => {
            let issued = Issued::first(family, answered, |it, at| first.issued(it, at))?;
            Performed::OpaqueFamilyCreated(Box::new(issued))
        }
        (AnswerContext::Rotation(minted), PartAnswer::Rotate(answered)) => {
            match tenant.rotation(minted, answered)? {
                Rotation::Superseded { .. } | Rotation::Refused(_) => return Err(refused()),
                done => Performed::Rotated(Box::new(done)),
            }
        }
        (AnswerContext::OpaqueRotation(brought), PartAnswer::Rotate(answered)) => {
            match tenant.opaque_rotation(&brought, answered)? {
                OpaqueRotation::Superseded { .. } | OpaqueRotation::Refused(_) => {
                    return Err(refused());
                }
                done => Performed::OpaqueRotated(Box::new(done)),
            }
        }
        (AnswerContext::Plain, answer) => plain(answer)?,
        _ => return Err(Error::protocol("the answer to a step belongs to another step")),
    })
}

/// Returns the protocol error for a refused step in a committed transaction.
fn refused() -> Error {
    Error::protocol("a transaction was done although a step of it was refused")
}

fn plain(answer: PartAnswer) -> Result<Performed, Error> {
    Ok(match answer {
        PartAnswer::PutRecord(it) | PartAnswer::UpdateRecord(it) => {
            Performed::RecordPut { version: unless_refused(it)? }
        }
        PartAnswer::DeleteRecord(it) => Performed::RecordDeleted { existed: unless_refused(it)? },
        PartAnswer::DeleteRecords(it) => unless_refused(it).map(|()| Performed::RecordsDeleted)?,
        PartAnswer::Consume(it) => Performed::Consumed(Box::new(unless_refused(it)?)),
        PartAnswer::SeenOnce(it) => unless_refused(it).map(|()| Performed::Fresh)?,
        PartAnswer::Touch(it) => unless_refused(it).map(|()| Performed::Touched)?,
        PartAnswer::UpdateFamily(it) => Performed::FamilyUpdated { version: unless_refused(it)? },
        PartAnswer::RevokeFamily(it) => Performed::FamilyRevoked(unless_refused(it)?),
        PartAnswer::CreateSession(it) => Performed::SessionCreated(SessionMade::of(it)?),
        PartAnswer::TouchSession(it) => Performed::SessionTouched(SessionUsed::of(it)?),
        PartAnswer::EndSession(it) => Performed::SessionEnded(Box::new(SessionEnded::of(it)?)),
        PartAnswer::Rotate(_) | PartAnswer::CreateFamily(_) => {
            return Err(Error::protocol("the answer to a step belongs to another step"));
        }
    })
}

/// Returns why a step stopped its transaction.
pub(super) fn stopped(answer: PartAnswer) -> Result<StoppedBy, Error> {
    let refusal = match answer {
        PartAnswer::Rotate(it) => match it.outcome {
            Ok(Rotated::Superseded { head }) => return Ok(StoppedBy::Superseded { head }),
            outcome => outcome.err(),
        },
        PartAnswer::CreateFamily(it) => it.outcome.err(),
        other => plain(other).err().and_then(|error| error.refusal().cloned()),
    };
    let refusal = refusal.ok_or_else(|| Error::protocol("a step that took effect stopped others"));
    refusal.map(StoppedBy::Refused)
}
