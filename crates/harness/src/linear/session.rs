//! The linearizability model of a session: it can be created only once, and never becomes active
//! again after it has ended.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on a session.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Session {
    /// Creates the session, and returns whether its id was free.
    Create {
        /// Whether the call created the session, because its id was unused. `None` if the outcome
        /// is unknown.
        #[serde(rename = "answer")]
        made: Option<bool>,
    },
    /// Ends the session.
    End {
        /// The session's state before the call, or `None` if the outcome is unknown.
        #[serde(rename = "answer")]
        before: Option<SessionState>,
    },
    /// Touches or reads the session.
    Look {
        /// The session's state.
        #[serde(rename = "answer")]
        found: SessionState,
    },
}

/// State of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
pub enum SessionState {
    /// The session never existed.
    #[default]
    Unknown,
    /// The user is signed in.
    Active,
    /// The user was signed out.
    Ended,
}

impl Operation for Session {
    type Object = SessionState;

    fn apply(&self, state: &SessionState) -> Vec<SessionState> {
        let never_existed = *state == SessionState::Unknown;
        let (is_possible, next_state) = match *self {
            Self::Create { made } => (
                made.is_none_or(|created| created == never_existed),
                if never_existed { SessionState::Active } else { *state },
            ),
            Self::End { before } => (
                before.is_none_or(|observed| observed == *state),
                if never_existed { *state } else { SessionState::Ended },
            ),
            Self::Look { found } => (found == *state, *state),
        };

        if is_possible { vec![next_state] } else { Vec::new() }
    }

    fn without_response(&self) -> Option<Self> {
        match self {
            Self::Create { .. } => Some(Self::Create { made: None }),
            Self::End { .. } => Some(Self::End { before: None }),
            Self::Look { .. } => None,
        }
    }
}

impl fmt::Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create { made } => write!(f, "create: {made:?}"),
            Self::End { before } => write!(f, "end: it was {before:?}"),
            Self::Look { found } => write!(f, "look: {found:?}"),
        }
    }
}
