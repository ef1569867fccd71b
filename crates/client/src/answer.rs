//! The results of calls. Most contain a [`Position`]: the place of a write in the replicated log,
//! which orders all writes. A *family* is the chain of refresh tokens of one authorization.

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
    /// This call rotated the token. Contains the successor, which is now the family's newest token.
    Rotated(Issued),
    /// Another call has already rotated the token. Contains the same successor that the other call
    /// received.
    Replayed(Issued),
    /// The token's successor has already been rotated, too, so no token is returned. Use the newer
    /// token that the concurrent caller received. The family stays active, and this doesn't count
    /// as reuse.
    Superseded {
        /// The generation of the family's newest token.
        head: Generation,
        /// The log position at which the cluster evaluated the request.
        position: Position,
    },
    /// The token was refused. A refusal is final, so don't retry.
    Refused(Refusal),
}

/// The result of a validation: whether the presented token is the newest token of an active family.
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
    /// The log position up to which the result reflects all writes.
    pub position: Position,
    /// The maximum staleness of the result, measured by monotonic clocks. `None` if it is unknown.
    pub age: Option<Duration>,
}

impl<T> Read<T> {
    /// Converts the result of decoding a response. Fails if it is malformed, or is a refusal.
    pub(crate) fn from_decoded(
        decoded: Result<ReadOutcome<T>, impl ToString>,
    ) -> Result<Self, Error> {
        let read = decoded.map_err(Error::protocol)?;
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
    /// The log position of the write that changed the family or record.
    pub position: Position,
    /// The new version of the family or record. Pass it to the next conditional update.
    pub version: u64,
}

/// The result of a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revoked {
    /// The revocation is in force from this log position on.
    pub position: Position,
    /// The effect of the revocation. Every variant means success.
    pub outcome: Revocation,
}
