//! The history of logins.

use bytes::Bytes;
use jeton_types::ids::{FamilyId, UnixMs};
use jeton_types::read::FamilyView;
use jeton_types::reply::LoginEvent;
use jeton_wire::pb::v1::{self, get_login_history_request::Whose};
use jeton_wire::{login, token};

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;

/// Whose logins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WhoseLogins {
    /// All logins of this subject.
    Subject(String),
    /// All logins of this session.
    Session(String),
    /// The login with this family of refresh tokens.
    Family(FamilyId),
}

/// What the members know of logins.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct LoginHistory {
    /// The newest events, the oldest first.
    pub events: Vec<LoginEvent>,
    /// The logins in these events that the store still has, with the causes of their ends.
    pub logins: Vec<FamilyView>,
    /// How much of the history each member has.
    pub members: Vec<MemberHistory>,
}

/// How much of the history of logins a member has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHistory {
    /// The member.
    pub node_id: u64,
    /// From when on its history is complete. `None`: it has none, or did not answer.
    pub since: Option<UnixMs>,
    /// Events that it could not write since it started.
    pub lost: u64,
}

impl MemberHistory {
    /// Whether nothing is missing since then.
    #[must_use]
    pub fn knows_all(&self, since: UnixMs) -> bool {
        self.lost == 0 && self.since.is_some_and(|begun| begun <= since)
    }
}

impl Admin {
    /// Returns the history of logins, which all members are asked for.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn login_history(
        &self,
        tenant: &str,
        whose: &WhoseLogins,
        deadline: impl Into<Deadline>,
    ) -> Result<LoginHistory, Error> {
        let whose = match whose {
            WhoseLogins::Subject(subject) => Whose::Subject(subject.clone()),
            WhoseLogins::Session(session) => Whose::Session(session.clone()),
            WhoseLogins::Family(family) => Whose::FamilyId(Bytes::copy_from_slice(&family.0)),
        };
        let asked = v1::GetLoginHistoryRequest { tenant: tenant.to_owned(), whose: Some(whose) };
        let found = self.read(deadline, asked).await?;
        let events = found.events.into_iter().map(login::decode).collect::<Result<_, _>>();
        let logins = found.logins.into_iter().map(token::family::decode).collect::<Result<_, _>>();
        let member = |member: v1::MemberHistory| MemberHistory {
            node_id: member.node_id,
            since: Some(UnixMs(member.since_unix_ms)).filter(|since| since.0 > 0),
            lost: member.lost,
        };
        Ok(LoginHistory {
            events: events.map_err(Error::protocol)?,
            logins: logins.map_err(Error::protocol)?,
            members: found.members.into_iter().map(member).collect(),
        })
    }
}
