//! A session: it is created once, and ended forever.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on a session.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Session {
    /// Creates the session, and returns whether its id was free.
    Create {
        /// Whether the id was free.
        #[serde(rename = "answer")]
        made: Option<bool>,
    },
    /// Ends the session.
    End {
        /// The session's state before the call.
        #[serde(rename = "answer")]
        before: Option<Sign>,
    },
    /// Touches or reads the session.
    Look {
        /// The session's state.
        #[serde(rename = "answer")]
        found: Sign,
    },
}

/// State of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
pub enum Sign {
    /// The session never existed.
    #[default]
    Unknown,
    /// The user is signed in.
    Active,
    /// The user was signed out.
    Ended,
}

impl Operation for Session {
    type Object = Sign;

    fn apply(&self, sign: &Sign) -> Vec<Sign> {
        let is_new = *sign == Sign::Unknown;
        let (as_answered, after) = match *self {
            Self::Create { made } => {
                (made.is_none_or(|made| made == is_new), if is_new { Sign::Active } else { *sign })
            }
            Self::End { before } => {
                (before.is_none_or(|it| it == *sign), if is_new { *sign } else { Sign::Ended })
            }
            Self::Look { found } => (found == *sign, *sign),
        };
        if as_answered { vec![after] } else { Vec::new() }
    }

    fn unanswered(&self) -> Option<Self> {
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
