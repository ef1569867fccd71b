//! The linearizability model of watchers: each receives every revocation once, and all receive them
//! in the same order.

use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on the list of revocations.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Watch {
    /// Revokes a user.
    Revoke {
        /// The user's number.
        subject: u32,
    },
    /// A watcher receives its next revocation.
    Receive {
        /// The zero-based index of this revocation among all revocations that the watcher has
        /// received.
        place: usize,
        /// The revoked user, or `None` if the watcher is up to date and there is no further
        /// revocation.
        #[serde(rename = "answer")]
        subject: Option<u32>,
    },
}

impl Operation for Watch {
    /// The revoked users, in the order of their revocation.
    type Object = Vec<u32>;

    fn apply(&self, revoked: &Vec<u32>) -> Vec<Vec<u32>> {
        match self {
            Self::Revoke { subject } => {
                let mut revoked_subjects = revoked.clone();
                revoked_subjects.push(*subject);
                vec![revoked_subjects]
            }
            Self::Receive { place: index, subject } if revoked.get(*index) == subject.as_ref() => {
                vec![revoked.clone()]
            }
            Self::Receive { .. } => Vec::new(),
        }
    }

    fn without_response(&self) -> Option<Self> {
        match self {
            Self::Revoke { .. } => Some(self.clone()),
            Self::Receive { .. } => None,
        }
    }
}

impl fmt::Display for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoke { subject } => write!(f, "revoke {subject}"),
            Self::Receive { place, subject } => write!(f, "receive {subject:?} as number {place}"),
        }
    }
}
