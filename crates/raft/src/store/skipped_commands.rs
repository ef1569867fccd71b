//! Commands that an operator has chosen to skip, because applying them stops every node.
//!
//! The log on disk is never changed. Whenever a node reads the entry of a skipped command, it puts
//! a command that does nothing in its place. So the other commands keep their log positions, and a
//! leader sends the harmless entry to members that lack it. Even release 0.2.0 can apply the no-op.
//!
//! At startup, before it applies anything, the node adds the ids from the setting `skip_commands`
//! to `<data>/SKIPPED`, one per line. Later starts and offline tools read that file, so they don't
//! need the setting. The file contains only numbers, and is never encrypted.
//!
//! | a crash | leaves |
//! |---|---|
//! | before the file is replaced | the earlier file, and a state without the entry |
//! | after that | the new file: the command is skipped, with or without the setting |
//!
//! A node whose state may already contain the command's changes refuses to start with the setting.
//! If it runs without the setting, its state digest differs from that of the nodes that skip the
//! command ([`crate::replica::digests`]).
//!
//! A node that [may have applied](super::applied_file) the command after its last checkpoint could
//! skip it, but that would undo an acknowledged write. It does so only if the operator forces it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use jeton_core::codec;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::ClusterId;
use jeton_core::level::Level;
use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::SKIPPED;
use jeton_storage::disk;
use jeton_storage::log::RaftLog;

use super::applied_file::AppliedIndex;
use crate::types::command_id::{CommandId, CommandSummary, CommandToSkip};
use crate::types::encoding::decode_record;
use crate::types::errors::{StartError, boxed};
use crate::types::{Entry, Payload, Proposal};

/// The no-op that replaces a skipped command. Raising the feature level to the lowest level changes
/// nothing. No leader ever proposes this command, so it can be recognized as a placeholder.
const PLACEHOLDER: Command = Command {
    tenant: None,
    request: None,
    operation: Operation::RaiseLevel(Level::FIRST),
    caller: None,
};

/// Returns whether a command is the no-op that replaces a skipped command.
pub(crate) fn is_placeholder(command: &Command) -> bool {
    matches!(command.operation, Operation::RaiseLevel(Level::FIRST))
}

fn check_cluster(id: &CommandId, cluster: ClusterId) -> Result<(), StartError> {
    if id.belongs_to(cluster) {
        return Ok(());
    }
    Err(StartError::Config(format!(
        "skip_commands names {id}, which is mistyped or belongs to another cluster. Nothing was \
         skipped. Copy the id from a node's log, or remove it"
    )))
}

/// The ids of the commands that this node must not apply, as listed in its `SKIPPED` file.
#[derive(Debug, Clone, Default)]
pub(crate) struct SkippedCommands(BTreeSet<CommandId>);

impl SkippedCommands {
    /// Reads the skipped commands from a data directory.
    pub(crate) fn read(dir: &DataDir) -> io::Result<Self> {
        let file = dir.path().join(SKIPPED);
        // The stamp holds the directory's cluster id. Without it, the node has joined no cluster.
        let Some(stamp) = dir.current_stamp() else { return Ok(Self::default()) };
        if !dir.disk().exists(&file)? {
            return Ok(Self::default());
        }

        let bytes = dir.disk().open_to_read(&file)?.read_all()?;
        let parse_id =
            |line: &str| line.parse().ok().filter(|id: &CommandId| id.belongs_to(stamp.cluster));
        let ids: Option<_> = String::from_utf8_lossy(&bytes).lines().map(parse_id).collect();
        ids.map(Self).ok_or_else(|| {
            let message = format!(
                "{} is damaged: copy it from another node of this cluster, or replace this node",
                file.display()
            );
            io::Error::new(io::ErrorKind::InvalidData, message)
        })
    }

    /// Checks that the `requested` ids belong to the node's cluster.
    pub(crate) fn check(dir: &DataDir, requested: &[CommandToSkip]) -> Result<(), StartError> {
        let Some(stamp) = dir.current_stamp() else { return Ok(()) };
        requested.iter().try_for_each(|command| check_cluster(&command.id, stamp.cluster))
    }

    /// Reads a directory's skipped commands, and adds `requested` durably and atomically. `applied`
    /// is the state's applied index.
    pub(crate) fn open(
        dir: &DataDir,
        cluster: ClusterId,
        requested: &[CommandToSkip],
        log: &RaftLog,
        applied: Option<u64>,
    ) -> Result<Self, StartError> {
        let mut skipped = Self::read(dir).map_err(boxed(StartError::DataDir))?;

        let mut added_commands = Vec::new();
        for CommandToSkip { id, is_forced } in requested {
            if !skipped.0.insert(*id) {
                continue;
            }
            check_cluster(id, cluster)?;

            // A command can't be skipped if the state already contains its changes.
            let command = read_command_from_log(log, id).map_err(boxed(StartError::Log))?;
            let is_applied = applied.is_some_and(|applied| applied >= id.index);
            if is_applied && !command.as_deref().is_some_and(is_placeholder) {
                return Err(StartError::Config(format!(
                    "skip_commands names {id}, but this node has already applied entry {}, and \
                     can't undo that. If other nodes skip the command, replace this node. If none \
                     does, or if this node received the entry after they had skipped the command, \
                     remove the id. See docs/operate/skip-a-command.md",
                    id.index
                )));
            }

            if !is_forced && command.as_deref().is_some_and(|command| !is_placeholder(command)) {
                check_unacknowledged(id, AppliedIndex::read(dir))?;
            }
            added_commands.push((*id, command));
        }

        if !added_commands.is_empty() {
            let lines: String = skipped.0.iter().map(|id| format!("{id}\n")).collect();
            disk::replace(dir.disk().as_ref(), &dir.path().join(SKIPPED), lines.as_bytes())
                .map_err(boxed(StartError::DataDir))?;
        }

        for (id, command) in added_commands {
            log_skipping(id, command.as_deref());
        }
        Ok(skipped)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: &CommandId) -> bool {
        self.0.contains(id)
    }

    /// Replaces each skipped command in `entry` with a no-op.
    pub(crate) fn replace_in_entry(&self, entry: &mut Entry) -> io::Result<()> {
        let mut ids = self.0.iter().filter(|id| id.entry() == entry.log_id).peekable();
        if ids.peek().is_none() {
            return Ok(());
        }
        let Payload::Normal(proposal) = &mut entry.payload else { return Ok(()) };

        let mut batch = codec::decode_entry(&proposal.bytes).map_err(io::Error::other)?;
        for id in ids {
            if let Some(command) = batch.commands.get_mut(id.place) {
                *command = Arc::new(PLACEHOLDER);
            }
        }
        *proposal = Proposal::from(Arc::new(batch));
        Ok(())
    }
}

/// Checks that the command `id` can be skipped without undoing an acknowledged write. Fails if this
/// node may already have applied the command and replied to its caller.
fn check_unacknowledged(id: &CommandId, applied: AppliedIndex) -> Result<(), StartError> {
    // An inexact index is only a lower bound. Skipping is then allowed only in the entry at which
    // the node stopped while it replayed its log.
    let problem = if applied.index >= id.index {
        "has already applied it, and its caller may have been told so. Check the id"
    } else if !applied.is_exact && applied.stopped_at != id.index {
        "did not stop at a command, and may have applied this one and answered its caller. Start \
         the node without the id, until it serves or its log names the command"
    } else {
        return Ok(());
    };

    Err(StartError::Config(format!(
        "skip_commands names {id}, but this node {problem}. Nothing was skipped. To undo the \
         command anyway, write {id}:force. See docs/operate/skip-a-command.md"
    )))
}

/// Reads the command with this id from the log. Returns `None` if the log doesn't contain it.
fn read_command_from_log(log: &RaftLog, id: &CommandId) -> io::Result<Option<Arc<Command>>> {
    let log_state = log.state();
    let (Some(first), Some(last)) = (log_state.first, log_state.last) else { return Ok(None) };
    if !(first..=last).contains(&id.index) {
        return Ok(None);
    }

    let mut records = log.read(id.index, id.index + 1, usize::MAX).map_err(io::Error::other)?;
    let Some((index, record)) = records.pop() else { return Ok(None) };
    let entry = decode_record(index, record).map_err(io::Error::other)?;
    match entry.payload {
        Payload::Normal(proposal) if entry.log_id == id.entry() => {
            let batch = codec::decode_entry(&proposal.bytes).map_err(io::Error::other)?;
            Ok(batch.commands.get(id.place).cloned())
        }
        _ => Ok(None),
    }
}

fn log_skipping(id: CommandId, command: Option<&Command>) {
    const MESSAGE: &str = "this node skips a command for good";
    let Some(command) = command.filter(|command| !is_placeholder(command)) else {
        return tracing::info!(command = %id, "{MESSAGE}, which is not in its log");
    };

    let summary = CommandSummary::new(id, command);
    let repeat_advice = if summary.may_revoke {
        ". What it would have revoked, deleted or used up is still valid: repeat that"
    } else {
        ""
    };
    summary.log(format_args!(
        "{MESSAGE}: none of its changes are made, even if a node has answered its \
         caller{repeat_advice}"
    ));
}
