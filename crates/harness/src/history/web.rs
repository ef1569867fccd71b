//! The recorded history of a web application that reads and saves logins while a user is logged
//! out.

use std::fmt;

use super::Call;

/// The kind of credential that keeps a user logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginKind {
    /// A web session that is stored as a record with a subject.
    WebSession,
    /// A web session that is stored through the Redis protocol. Its value contains the user's id.
    RedisSession,
    /// A family of refresh tokens.
    Family,
}

/// The operation that ends a login.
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
    /// The request reads the login.
    Read,
    /// The request writes back the session that it read earlier.
    Save,
}

/// The result of an access to a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObservedLogin {
    /// The user is logged in.
    Active,
    /// The user is logged out.
    Ended,
    /// A Redis `SET` returned OK. That doesn't show whether the login is active, because the
    /// cluster also returns OK when it ignores a `SET` after a logout.
    Accepted,
    /// There was no response. A write may still take effect.
    Unknown,
}

/// One access to a login.
#[derive(Debug, Clone, Copy)]
pub struct LoginUse {
    /// The start and end of the call.
    pub call: Call,
    /// Whether the call was a read or a save.
    pub access: Access,
    /// The response.
    pub seen: ObservedLogin,
}

/// A login whose creation was acknowledged, and all accesses to it.
#[derive(Debug, Clone)]
pub struct LoginHistory {
    /// The name of the record or Redis key that stores the login.
    pub name: String,
    /// The kind of login.
    pub kind: LoginKind,
    /// How the login was ended, timed from the first attempt to the acknowledgement. `None` if the
    /// login must stay active.
    pub ended: Option<(Ending, Call)>,
    /// The accesses, in the order of their responses.
    pub uses: Vec<LoginUse>,
}

impl fmt::Display for LoginUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {:?}: {:?}", self.call, self.access, self.seen)
    }
}
