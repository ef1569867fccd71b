//! Errors of rules and reads.

use crate::command::Violation;
use crate::reply::{Done, Refusal};
use crate::tables::TablesError;

/// The result of a rule.
pub(crate) type Outcome = Result<Done, Error>;

/// A refusal or a storage failure. `?` propagates both. The code that creates the reply separates
/// them with [`Error::refusal`].
///
/// An error undoes nothing: rows that were already written stay. So a rule that refuses must only
/// write what its refusal should leave behind.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The rules refused the command: a regular reply.
    #[error("refused: {0:?}")]
    Refused(Refusal),
    /// The rows can't be read, so there is no reply.
    #[error(transparent)]
    Failed(#[from] TablesError),
}

impl Error {
    /// Returns the refusal for the reply.
    ///
    /// # Errors
    /// [`TablesError`] if it is a failure.
    pub fn refusal(self) -> Result<Refusal, TablesError> {
        match self {
            Self::Refused(refusal) => Ok(refusal),
            Self::Failed(error) => Err(error),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Violation> for Error {
    fn from(violation: Violation) -> Self {
        Self::Refused(violation.into())
    }
}
