//! The results of calls.

use std::time::Duration;

use jeton_types::ids::{Generation, Position};
use jeton_types::read::FamilyView;
use jeton_types::reply::Refusal;
use jeton_wire::answer::ReadOutcome;
pub use jeton_wire::answer::Revocation;

use crate::error::Error;
use crate::token::Issued;

/// The result of [`Tenant::rotate`](crate::Tenant::rotate).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rotation {
    /// This call rotated the token. Its successor is now the head of the family.
    Rotated(Issued),
    /// Another call with the same token rotated first. This is the identical successor.
    Replayed(Issued),
    /// A sibling already holds a newer token: use that one. The family stays active, and this
    /// doesn't count as reuse.
    Superseded {
        /// Generation of the newest token.
        head: Generation,
        /// The position at which the cluster evaluated the request.
        position: Position,
    },
    /// The token was refused. A refusal is final, so don't retry.
    Refused(Refusal),
}

/// Whether a presented token is the current head of an active family.
#[derive(Debug, Clone, PartialEq)]
pub enum Validation {
    /// The token is valid. Contains its family.
    Active(Box<Read<FamilyView>>),
    /// The token is not valid, for this reason.
    Refused(Refusal),
}

/// The result of a read, and how fresh it is.
#[derive(Debug, Clone, PartialEq)]
pub struct Read<T> {
    /// The result.
    pub value: T,
    /// The result reflects everything up to this position.
    pub position: Position,
    /// How old the result may be, by monotonic clocks; `None` if that is unknown.
    pub age: Option<Duration>,
}

impl<T> Read<T> {
    pub(crate) fn from_outcome(read: ReadOutcome<T>) -> Result<Self, Error> {
        let value = read.outcome.map_err(Error::Refused)?;
        Ok(Self { value, position: read.position, age: read.age })
    }

    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Read<U> {
        Read { value: convert(self.value), position: self.position, age: self.age }
    }
}

/// The result of a change to a family or record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Updated {
    /// Position of the change.
    pub position: Position,
    /// The family's version, for the next change.
    pub version: u64,
}

/// The result of a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revoked {
    /// The revocation is in force from this position on.
    pub position: Position,
    /// The effect of the revocation. Every variant means success.
    pub outcome: Revocation,
}
