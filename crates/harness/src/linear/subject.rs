//! The linearizability model of a user's logins: "log out everywhere" revokes all earlier logins,
//! and no later ones.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use super::Operation;

/// Operations on the logins of a user.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "do")]
pub enum Subject {
    /// The user logs in.
    LogIn {
        /// The number of this login.
        login: u32,
    },
    /// Revokes all logins.
    LogOutEverywhere,
    /// Reads a login.
    Look {
        /// The login.
        login: u32,
        /// Whether the cluster reported the login as active.
        #[serde(rename = "answer")]
        active: bool,
    },
}

impl Operation for Subject {
    type Object = BTreeSet<u32>;

    fn apply(&self, active_logins: &BTreeSet<u32>) -> Vec<BTreeSet<u32>> {
        match self {
            Self::LogIn { login } => {
                let mut updated_logins = active_logins.clone();
                updated_logins.insert(*login);
                vec![updated_logins]
            }
            Self::LogOutEverywhere => vec![BTreeSet::new()],
            Self::Look { login, active } if active_logins.contains(login) == *active => {
                vec![active_logins.clone()]
            }
            Self::Look { .. } => Vec::new(),
        }
    }

    fn without_response(&self) -> Option<Self> {
        match self {
            Self::LogIn { .. } | Self::LogOutEverywhere => Some(self.clone()),
            Self::Look { .. } => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LogIn { login } => write!(f, "log in: {login}"),
            Self::LogOutEverywhere => f.write_str("log out everywhere"),
            Self::Look { login, active } => write!(f, "look at {login}: active {active}"),
        }
    }
}
