//! Reads the history of logins: the recent login events that each node records.

use bytes::Bytes;
use jeton_types::ids::{FamilyId, UnixMs};
use jeton_types::read::FamilyView;
use jeton_types::reply::LoginEvent;
use jeton_wire::pb::v1::{self, get_login_history_request::Whose};
use jeton_wire::{login, token};

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;

/// Selects the logins whose history [`Admin::login_history`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WhoseLogins {
    /// All logins of this subject.
    Subject(String),
    /// All logins of this session.
    Session(String),
    /// The login with this family of refresh tokens.
    Family(FamilyId),
}

/// The history of logins, merged from all members.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct LoginHistory {
    /// The most recent events, in chronological order.
    pub events: Vec<LoginEvent>,
    /// The current state of the families that `events` refer to, including why they ended. Families
    /// that the cluster no longer stores are omitted.
    pub logins: Vec<FamilyView>,
    /// For each member of the cluster, how far back its history of logins reaches, and whether it
    /// has lost events.
    pub members: Vec<MemberHistory>,
}

/// How far back one member's history of logins reaches, and whether the member has lost events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberHistory {
    /// The member's node id.
    pub node_id: u64,
    /// The time since which the member's history is complete. `None` if the member has no history
    /// or did not respond.
    pub since: Option<UnixMs>,
    /// The number of events that the member has failed to write since it started.
    pub lost: u64,
}

impl MemberHistory {
    /// Returns whether the member has every event from `since` on: its history reaches back at
    /// least that far, and it has lost no event.
    #[must_use]
    pub fn knows_all(&self, since: UnixMs) -> bool {
        self.lost == 0 && self.since.is_some_and(|start| start <= since)
    }
}

impl Admin {
    /// Queries all members, and returns the history of the selected logins.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn login_history(
        &self,
        tenant: &str,
        whose: &WhoseLogins,
        deadline: impl Into<Deadline>,
    ) -> Result<LoginHistory, Error> {
        let login_selector = match whose {
            WhoseLogins::Subject(subject) => Whose::Subject(subject.clone()),
            WhoseLogins::Session(session) => Whose::Session(session.clone()),
            WhoseLogins::Family(family) => Whose::FamilyId(Bytes::copy_from_slice(&family.0)),
        };

        let request =
            v1::GetLoginHistoryRequest { tenant: tenant.to_owned(), whose: Some(login_selector) };
        let response = self.read(deadline, request).await?;

        let events = response.events.into_iter().map(login::decode).collect::<Result<_, _>>();
        let logins =
            response.logins.into_iter().map(token::family::decode).collect::<Result<_, _>>();
        let decode_member_history = |member: v1::MemberHistory| MemberHistory {
            node_id: member.node_id,
            // On the wire, 0 means that the time is not set.
            since: Some(UnixMs(member.since_unix_ms)).filter(|since| since.0 > 0),
            lost: member.lost,
        };

        Ok(LoginHistory {
            events: events.map_err(Error::protocol)?,
            logins: logins.map_err(Error::protocol)?,
            members: response.members.into_iter().map(decode_member_history).collect(),
        })
    }
}
