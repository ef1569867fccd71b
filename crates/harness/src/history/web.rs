//! What a web application saw of some logins, while one user's logins were ended.

use std::fmt;

use super::Call;

/// What keeps a user logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginKind {
    /// A record with a subject.
    WebSession,
    /// A key of the Redis protocol, whose value names its user.
    RedisSession,
    /// A family of refresh tokens.
    Family,
}

/// How logins are ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// One web session is deleted.
    Logout,
    /// The user is logged out everywhere.
    Revocation,
    /// The user is erased.
    Erasure,
}

/// What a request does with its login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It reads the login.
    Read,
    /// It writes back what it has read earlier.
    Save,
}

/// The answer to an access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginSeen {
    /// The user is logged in.
    Active,
    /// The user is logged out.
    Ended,
    /// The write was accepted, which `SET` is in both cases.
    Accepted,
    /// There was no answer. A write may still take effect.
    Unknown,
}

/// One access to a login.
#[derive(Debug, Clone, Copy)]
pub struct LoginUse {
    /// When it was called and answered.
    pub call: Call,
    /// What was called.
    pub access: Access,
    /// The answer.
    pub seen: LoginSeen,
}

/// A login whose creation was acknowledged, and all accesses to it.
#[derive(Debug, Clone)]
pub struct LoginHistory {
    /// The name of its record or key.
    pub name: String,
    /// What it is.
    pub kind: LoginKind,
    /// How it was ended, from the first attempt to the acknowledgement. `None`: it is a bystander.
    pub ended: Option<(Ending, Call)>,
    /// In the order of their answers.
    pub uses: Vec<LoginUse>,
}

impl fmt::Display for LoginUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {:?}: {:?}", self.call, self.access, self.seen)
    }
}
