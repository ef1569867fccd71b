//! The error type of the state machine's commands and reads.

use crate::command::Violation;
use crate::reply::{Refusal, Success};
use crate::tables::TablesError;

/// The result of applying a command.
pub(crate) type ApplyResult = Result<Success, Error>;

/// A refusal or a storage failure. `?` propagates both. The code that creates the reply separates
/// them with [`Error::refusal`].
///
/// Returning an error doesn't roll back earlier writes. A command handler must therefore make its
/// checks before it writes, except for writes that should persist despite a refusal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The command was refused. The caller receives the refusal as a normal reply.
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
    /// [`TablesError`] if this error is a storage failure.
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
