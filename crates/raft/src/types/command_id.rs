//! The id by which log messages and operators refer to one command of the Raft log.

use std::fmt;
use std::str::FromStr;

use jeton_core::codec::CommandRequirements;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::{ClusterId, TenantId};
use jeton_core::tables::digest::row_digest;

use super::{LogId, NodeId, log_id};

/// Identifies one command of one cluster, as `INDEX-PLACE-TERM-LEADER-CHECK`. For example,
/// `4711-3-2-1-9f2c41d0` is at offset 3 of entry 4711, which node 1 proposed in term 2.
///
/// Index, term and leader uniquely identify an entry. The checksum covers these numbers, the
/// command's offset (`PLACE`) and the cluster's id. So a mistyped id matches no other command, past
/// or future.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandId {
    /// The log index of the command's entry.
    pub index: u64,
    /// The command's zero-based offset in the entry.
    pub place: usize,
    /// The term of the command's entry.
    pub term: u64,
    leader: NodeId,
    checksum: u32,
}

/// The error returned when a string is not a valid [`CommandId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "is not the id of a command: copy the value of `command` from a node's log, such as \
     \"4711-3-2-1-9f2c41d0\""
)]
pub struct ParseCommandIdError;

impl CommandId {
    pub(crate) fn new(cluster: ClusterId, entry: LogId, place: usize) -> Self {
        let index = entry.index();
        let leader = entry.committed_leader_id();
        let term = leader.term;
        let leader = leader.node_id;
        let numbers = [index, place as u64, term, leader].map(u64::to_be_bytes).concat();
        Self { index, place, term, leader, checksum: row_digest(&cluster.0, &numbers) as u32 }
    }

    pub(crate) fn entry(&self) -> LogId {
        log_id(self.term, self.leader, self.index)
    }

    /// Whether the id's checksum is valid for `cluster`, which means that one of its nodes made the
    /// id.
    pub(crate) fn belongs_to(&self, cluster: ClusterId) -> bool {
        *self == Self::new(cluster, self.entry(), self.place)
    }
}

impl fmt::Display for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, place, term, leader, checksum } = self;
        write!(f, "{index}-{place}-{term}-{leader}-{checksum:08x}")
    }
}

impl FromStr for CommandId {
    type Err = ParseCommandIdError;

    fn from_str(text: &str) -> Result<Self, ParseCommandIdError> {
        let parts: Vec<&str> = text.trim().split('-').collect();
        let [index, place, term, leader, checksum] = parts[..] else {
            return Err(ParseCommandIdError);
        };

        let parse_parts = || {
            Some(Self {
                index: index.parse().ok()?,
                place: place.parse().ok()?,
                term: term.parse().ok()?,
                leader: leader.parse().ok()?,
                checksum: u32::from_str_radix(checksum, 16).ok()?,
            })
        };
        parse_parts().ok_or(ParseCommandIdError)
    }
}

/// An entry of the setting `skip_commands`: `ID` or `ID:force`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandToSkip {
    /// The command's id.
    pub id: CommandId,
    /// Whether to skip the command even if its caller may already have received a reply.
    pub is_forced: bool,
}

impl FromStr for CommandToSkip {
    type Err = ParseCommandIdError;

    fn from_str(text: &str) -> Result<Self, ParseCommandIdError> {
        match text.trim().strip_suffix(":force") {
            Some(id) => Ok(Self { id: id.parse()?, is_forced: true }),
            None => Ok(Self { id: text.parse()?, is_forced: false }),
        }
    }
}

/// A summary of a command that is safe to log: no secrets, key names or personal data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandSummary {
    /// The command's id.
    pub id: CommandId,
    /// The name of the operation.
    pub operation: &'static str,
    /// The tenant; `None` for maintenance and administration.
    pub tenant: Option<TenantId>,
    /// The encoded size of the command.
    pub bytes: usize,
    /// See [`Operation::may_revoke`].
    pub may_revoke: bool,
}

impl CommandSummary {
    pub(crate) fn new(id: CommandId, command: &Command) -> Self {
        let tenant = match &command.operation {
            Operation::DeleteTenant(deletion) => Some(deletion.tenant.clone()),
            Operation::EraseSubject(erasure) => Some(erasure.tenant.clone()),
            _ => command.tenant.clone(),
        };

        let operation = command.operation.name();
        let may_revoke = command.operation.may_revoke();
        Self { id, operation, tenant, bytes: CommandRequirements::new(command).bytes, may_revoke }
    }

    /// Logs `message` as an error, with the summary as structured fields.
    pub(crate) fn log(&self, message: fmt::Arguments<'_>) {
        let Self { id, operation, tenant, bytes, may_revoke } = self;
        let CommandId { index, term, place, .. } = id;
        let tenant = tenant.as_ref().map(TenantId::as_str);
        tracing::error!(
            command = %id, index, term, place, operation, tenant, bytes, may_revoke, "{message}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    /// The format must not change, because ids are stored in data directories and in settings.
    #[test]
    fn command_id_format_is_stable() {
        let id = CommandId::new(CLUSTER, log_id(2, 1, 4711), 3);
        assert_eq!(id.to_string(), "4711-3-2-1-7128bb47");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!(id.belongs_to(CLUSTER));
        assert!(!id.belongs_to(ClusterId([8; 16])));
    }

    #[test]
    fn single_character_typo_never_matches_another_command() {
        let id = CommandId::new(CLUSTER, log_id(12, 3, 4711), 30);
        let text = id.to_string();

        for index in 0..text.len() {
            let before = &text[..index];
            let from = &text[index..];
            let after = &text[index + 1..];

            // Replace the character at `index`, insert one before it, or (in the loop) delete it.
            let typos = "0123456789abcdef-"
                .chars()
                .flat_map(|c| [format!("{before}{c}{after}"), format!("{before}{c}{from}")]);
            for typo in typos.chain([format!("{before}{after}")]) {
                let other = typo.parse::<CommandId>().ok().filter(|other| *other != id);
                assert!(other.is_none_or(|other| !other.belongs_to(CLUSTER)), "{typo}");
            }
        }

        for text in ["", "4711", "4711-3", "1-2-3-4-5-6", "1-2-3-4-xyz"] {
            assert_eq!(text.parse::<CommandId>(), Err(ParseCommandIdError), "{text}");
        }
    }
}
