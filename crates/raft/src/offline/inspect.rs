//! Reads the data directory of a stopped node, as its next start would find it.
//!
//! Opening a log or a state runs crash recovery, which modifies files. This module therefore copies
//! both, and opens only the copies. It locks the original directory while it copies, and never
//! changes it. Copies of an encrypted directory are encrypted, too.
//!
//! [`Inspection::problems`] lists the damage that a starting node would refuse or repair, and also
//! a corrupt base file. [`Inspection::notes`] lists the findings that are normal after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::ids::{TenantId, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables as _, TablesError};
use jeton_core::text::error_chain;
use jeton_core::{codec, inspect};
use jeton_storage::data_dir::files::{LOG, RESTORE, STAMP, STATE};
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner, Stamp};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_storage::encryption::{self, EncryptionError, OperatorKeys};
use jeton_storage::log::{LogError, LogOptions, LogReport, RaftLog};
use jeton_storage::ownership::{NodeDirs, OwnershipError};
use jeton_storage::state::{
    BaseReader, Checkpointer, RecoveryAnomaly, State, StateError, StateOptions,
};

use crate::host::random::random;
use crate::store::examination::{Finding, examine};
use crate::store::skipped_commands::{SkippedCommands, is_placeholder};
use crate::store::state_machine::MarkerMetadata;
use crate::store::{applier, stores};
pub use crate::types::command_id::{CommandId, CommandSummary};
use crate::types::encoding::{FormatError, decode_log_id, decode_record, decode_vote};
use crate::types::{Member, NodeId, Payload};

/// Number of rows that one scan of the state reads.
const PAGE_ROWS: usize = 1_000;
/// Size limit, in bytes, of one batch of entries that is read from the log.
const LOG_READ_BYTES_MAX: usize = 4 << 20;
/// An upper bound for scans that sorts after the key of every row.
const KEY_UPPER_BOUND: [u8; 1] = [0xff];

/// Why a directory can't be inspected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The directory is not a node's data directory.
    #[error("{} is not the data directory of a node: it has no STAMP", .0.display())]
    NoNode(PathBuf),
    /// A running node has locked the directory, or this release can't read it.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The directory can't be decrypted.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The log can't be read for a reason other than corruption, such as an I/O error.
    #[error("the log can't be read")]
    Log(#[source] LogError),
    /// The state can't be read for a reason other than corruption, such as an I/O error.
    #[error("the state can't be read")]
    State(#[source] StateError),
    /// The markers that record which node owns the log and the state can't be read.
    #[error(transparent)]
    Ownership(OwnershipError),
    /// The rows can't be read.
    #[error("the rows can't be read")]
    Rows(#[from] TablesError),
    /// The metadata of the log or the state was written by a different release.
    #[error(transparent)]
    Form(#[from] FormatError),
    /// The entries after the checkpoint can't be applied.
    #[error("the log can't be applied")]
    Replay(#[source] io::Error),
    /// A file can't be copied into the scratch directory.
    #[error("can't copy {}", path.display())]
    Copy { path: PathBuf, source: io::Error },
}

impl InspectError {
    /// Returns whether the directory's encryption key is missing or wrong.
    #[must_use]
    pub fn is_key_error(&self) -> bool {
        matches!(self, Self::Encryption(error) if error.is_key_error())
    }

    /// Returns whether the directory is at fault, so that a retry can't succeed.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::DataDir(error) => {
                !matches!(error, DataDirError::InUse { .. } | DataDirError::Io { .. })
            }
            Self::NoNode(_) | Self::Form(_) | Self::Rows(_) | Self::Replay(_) => true,
            Self::Encryption(error) => error.is_plaintext_file(),
            _ => false,
        }
    }
}

/// A summary of the Raft log.
#[derive(Debug)]
pub struct LogInfo {
    /// Number of files.
    pub segments: usize,
    /// Index of the first entry.
    pub first: Option<u64>,
    /// Index of the last entry.
    pub last: Option<u64>,
    /// The last index that was purged.
    pub purged: Option<u64>,
    /// The commit index that is stored in this log. The cluster may have committed later entries.
    pub committed: Option<u64>,
    /// The latest vote.
    pub vote: Option<VoteInfo>,
}

/// The Raft vote that a node has stored in its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteInfo {
    /// The term that the vote is for.
    pub term: u64,
    /// The candidate that received the vote.
    pub node: NodeId,
    /// Whether a quorum granted the vote, which made the candidate leader.
    pub committed: bool,
}

/// One entry of a log.
#[derive(Debug)]
pub struct EntryInfo {
    /// The entry's index.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The node that was the leader when the entry was proposed.
    pub leader: NodeId,
    /// The size of the entry in the log, in bytes.
    pub bytes: usize,
    /// The entry's content.
    pub content: EntryContent,
}

/// The payload of a log entry.
#[derive(Debug)]
#[non_exhaustive]
pub enum EntryContent {
    /// The no-op entry with which a leader begins its term.
    Blank,
    /// A change of members: the voters and learners from then on.
    Membership { voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId> },
    /// A batch of commands: the leader's timestamp, and the number of commands per operation.
    Commands { stamp: UnixMs, operations: BTreeMap<&'static str, usize> },
    /// The entry can't be read. Contains the reason.
    Damaged(String),
}

/// One command of a log.
#[derive(Debug)]
pub struct CommandInfo {
    /// The command's id, operation, tenant and size.
    pub summary: CommandSummary,
    /// Whether the node skips the command: either an operator has listed its id, or the log already
    /// contains a no-op in its place.
    pub is_skipped: bool,
    /// The target of the revocation as JSON, if the command is a revocation.
    pub revoked: Option<String>,
}

/// The applied index and the metadata of a state.
#[derive(Debug)]
pub struct StateInfo {
    /// The counters of the state machine.
    pub meta: StateMeta,
    /// The index of the newest checkpoint or, after [`Inspection::replay`], of the last applied
    /// entry.
    pub applied: Option<u64>,
    /// Index of the newest base file.
    pub base: Option<u64>,
    /// The members as of the applied index.
    pub members: BTreeMap<NodeId, Member>,
    /// The voters as of the applied index.
    pub voters: BTreeSet<NodeId>,
}

/// Statistics about the rows of a state.
#[derive(Debug, Default)]
pub struct RowStats {
    /// Number of rows of each kind.
    pub kinds: BTreeMap<&'static str, RowCount>,
    /// Number of all rows.
    pub all: RowCount,
    /// The tenants' names.
    pub tenants: BTreeSet<TenantId>,
    /// The sum of the digests of all rows, modulo 2^128.
    pub digest: u128,
    /// The number of rows that can't be decoded, and the error message for the first such row.
    pub damaged: Option<(u64, String)>,
}

/// The number and total size of a set of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowCount {
    /// Number of rows.
    pub rows: u64,
    /// The total size of the rows' keys and values, in bytes.
    pub bytes: u64,
}

impl RowCount {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.rows += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }
}

/// A stopped node's log and state, copied into a scratch directory and opened there for inspection.
pub struct Inspection {
    /// The node's identity, from the `STAMP` file.
    stamp: Option<Stamp>,
    format: u32,
    /// A warning that a file may be forged, because it is unencrypted although a key is configured.
    pub(super) plaintext_warning: Option<String>,
    disk: Arc<dyn Disk>,
    log: Option<RaftLog>,
    segments: usize,
    state: Option<State>,
    skipped: SkippedCommands,
    problems: Vec<String>,
    /// The number of problems that were repaired in the copies. The next start repairs them, too.
    repaired_count: usize,
    /// The problems that keep a node from starting, although the log can be applied.
    start_obstacles: Vec<String>,
    notes: Vec<String>,
}

impl Inspection {
    /// Copies a node's log and state from `dir` into `scratch`, and opens the copies. `scratch`
    /// must be an empty directory with enough space. `keys` are only used if `dir` is encrypted.
    ///
    /// # Errors
    /// [`InspectError`]. A damaged log or state is not an error: see [`Self::problems`].
    pub fn open(dir: &Path, scratch: &Path, keys: &OperatorKeys) -> Result<Self, InspectError> {
        if ![STAMP, RESTORE, LOG].iter().any(|name| dir.join(name).exists()) {
            return Err(InspectError::NoNode(dir.to_owned()));
        }

        let locked_dir = DataDir::open(Arc::new(RealDisk), dir, ExpectedOwner::default())?;
        let disk = encryption::open_copies(&locked_dir, keys, &random)?;
        for subdir in [LOG, STATE] {
            copy_dir(&dir.join(subdir), &scratch.join(subdir))?;
        }

        let plaintext_warning = match encryption::find_plaintext_file(&locked_dir)? {
            Some(file) if keys.current.is_some() => Some(format!(
                "{} is not encrypted: anyone who can write there could have made it",
                file.display()
            )),
            _ => None,
        };

        let mut inspection = Self {
            stamp: locked_dir.current_stamp(),
            format: locked_dir.format(),
            disk: Arc::clone(&disk),
            log: None,
            segments: 0,
            state: None,
            skipped: SkippedCommands::default(),
            problems: Vec::new(),
            repaired_count: 0,
            start_obstacles: Vec::new(),
            notes: plaintext_warning.iter().cloned().collect(),
            plaintext_warning,
        };

        let log = dir.join(LOG);
        let state = dir.join(STATE);
        let node_dirs = NodeDirs { dir: &locked_dir, log: &log, state: &state };
        match node_dirs.check_log_exists() {
            Ok(()) => inspection.open_log(&disk, &scratch.join(LOG))?,
            Err(error) => inspection.problems.push(describe_ownership_error(error)?),
        }
        inspection.open_state(&disk, &scratch.join(STATE))?;
        inspection.check_consistency(&node_dirs)?;

        // The examination reports a list that can't be read.
        inspection.skipped = SkippedCommands::read(&locked_dir).unwrap_or_default();
        let mut findings = examine(&locked_dir);
        if let Err(error) = encryption::check_audit_key(&locked_dir, disk.as_ref()) {
            let error = io::Error::other(error_chain(&error));
            findings.push(Finding { error, is_recoverable: true });
        }
        for Finding { error, is_recoverable } in findings {
            inspection.problems.push(error_chain(&error));
            if is_recoverable {
                inspection.start_obstacles.push(error_chain(&error));
            }
        }

        // The messages must name the original files, not their copies.
        let Self { problems, start_obstacles, notes, .. } = &mut inspection;
        for text in problems.iter_mut().chain(start_obstacles).chain(notes) {
            *text = text.replace(&*scratch.to_string_lossy(), &dir.to_string_lossy());
        }
        Ok(inspection)
    }

    fn open_log(&mut self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), InspectError> {
        if !RaftLog::exists(disk.as_ref(), dir).map_err(InspectError::Log)? {
            return Ok(());
        }

        match RaftLog::open(Arc::clone(disk), dir, LogOptions::default()) {
            Ok((log, LogReport { segments, torn, .. })) => {
                let torn_write = torn.map(|torn| {
                    format!("the log ends with {} bytes of an incomplete batch", torn.bytes)
                });
                self.notes.extend(torn_write);
                self.log = Some(log);
                self.segments = segments;
            }
            Err(
                error @ (LogError::Damaged { .. }
                | LogError::Missing { .. }
                | LogError::NewerFormat { .. }),
            ) => self.problems.push(error_chain(&error)),
            Err(error) => return Err(InspectError::Log(error)),
        }
        Ok(())
    }

    fn open_state(&mut self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), InspectError> {
        let (state, report) = match State::open(Arc::clone(disk), dir, StateOptions::default()) {
            Ok(opened) => opened,
            Err(error) => {
                self.problems.push(describe_state_error(error)?);
                return Ok(());
            }
        };

        for finding in &report.findings {
            if self.is_repaired(finding) {
                self.repaired_count += 1;
            }
            self.record_finding(finding);
        }

        // Verify the whole base file: if the rows are intact, opening the state has read only the
        // file's header.
        if let Some(base) = state.base()
            && let Err(error) = BaseReader::verify(disk.as_ref(), &base.path)
        {
            self.problems.push(describe_state_error(error)?);
        }

        self.state = Some(state);
        Ok(())
    }

    /// Returns whether `finding` is damage that has cost no data.
    fn is_repaired(&self, finding: &RecoveryAnomaly) -> bool {
        match finding {
            RecoveryAnomaly::RowsDamaged { .. } => true,
            // The damaged file held the state up to log entry `index`, and the log was fsynced that
            // far before the file was written. No data is lost if the log still reaches that entry.
            RecoveryAnomaly::RedoDamaged { index, .. }
            | RecoveryAnomaly::BaseDamaged { index, .. } => {
                let Some(log) = self.log.as_ref().map(RaftLog::state) else { return false };
                let purged_index = log.purged.map(|(index, _)| index);
                log.last.max(purged_index).is_some_and(|last| last >= *index)
            }
            _ => false,
        }
    }

    /// Describes `finding` as a problem if it is damage, and otherwise as a note.
    fn record_finding(&mut self, finding: &RecoveryAnomaly) {
        match finding {
            RecoveryAnomaly::CheckpointFinished { index } => self.notes.push(format!(
                "a checkpoint at index {index} was interrupted: the next start finishes it"
            )),
            RecoveryAnomaly::BaseAhead { base, rows } => self.notes.push(format!(
                "the base file is at index {base}, ahead of the rows ({rows:?}): the next \
                 start rebuilds the rows from it"
            )),
            RecoveryAnomaly::RowsDamaged { reason } => self.problems.push(format!(
                "the rows are damaged: {reason}; the next start rebuilds them from the base \
                 file and the log. Shown here are the rebuilt ones"
            )),
            RecoveryAnomaly::RedoDamaged { index, reason } => self
                .problems
                .push(format!("redo-{index} is damaged: {reason}; the log still has its content")),
            RecoveryAnomaly::BaseDamaged { index, reason } => {
                self.problems.push(format!("base-{index} is damaged: {reason}"));
            }
            other => self.problems.push(format!("{other:?}")),
        }
    }

    /// Checks that the log, the state and the `STAMP` file belong to the same node, and that no
    /// entries are missing between the state and the log. Adds each violation to the problems.
    fn check_consistency(&mut self, node_dirs: &NodeDirs<'_>) -> Result<(), InspectError> {
        let (Some(log), Some(state)) = (&self.log, &self.state) else { return Ok(()) };
        let base_index = state.base().map(|base| base.marker.index);
        let applied_index = state.marker().map(|marker| marker.index);

        if let Err(error) = node_dirs.check(log, applied_index.is_some() || base_index.is_some()) {
            self.problems.push(describe_ownership_error(error)?);
        }
        if let Err(error) = stores::check_continuity(&log.state(), applied_index, base_index) {
            self.problems.push(error_chain(&error));
        }
        Ok(())
    }

    /// Returns the directory's cluster and node ids, or `None` if the node never joined a cluster.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        self.stamp
    }

    /// The format of the directory.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Returns the [`Disk`] through which the copied files must be accessed, since they may be
    /// encrypted.
    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Describes each problem found: damage, data loss, or files of different nodes.
    #[must_use]
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// Removes and returns the problems that keep a node from starting, but have cost no data.
    pub(super) fn take_start_obstacles(&mut self) -> Vec<String> {
        self.problems.retain(|problem| !self.start_obstacles.contains(problem));
        std::mem::take(&mut self.start_obstacles)
    }

    /// Returns whether no data was lost: each problem was repaired, or only prevents a start.
    pub(crate) fn is_complete(&self) -> bool {
        self.problems.len() == self.repaired_count + self.start_obstacles.len()
    }

    /// Returns findings that are not damage, such as leftovers of a crash that the next start
    /// cleans up.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Describes the log; `None` if there is none, or it can't be opened.
    ///
    /// # Errors
    /// Returns [`InspectError::Form`] if the log's vote or commit index can't be decoded.
    pub fn log(&self) -> Result<Option<LogInfo>, InspectError> {
        let Some(log) = &self.log else { return Ok(None) };

        let log_state = log.state();
        let committed = log_state.committed.as_deref().map(decode_log_id).transpose()?;
        let vote = log_state.vote.as_deref().map(decode_vote).transpose()?;

        Ok(Some(LogInfo {
            segments: self.segments,
            first: log_state.first,
            last: log_state.last,
            purged: log_state.purged.map(|(index, _)| index),
            committed: committed.map(|id| id.index()),
            vote: vote.map(|vote| VoteInfo {
                term: vote.leader_id().term,
                node: vote.leader_id().node_id,
                committed: vote.is_committed(),
            }),
        }))
    }

    /// Passes the existing entries of `from..to` to `visit`, in order, until it returns `false`.
    ///
    /// # Errors
    /// Returns [`InspectError::Log`] if the log can't be read.
    pub fn entries(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(EntryInfo) -> bool,
    ) -> Result<(), InspectError> {
        self.visit_records(from, to, &mut |index, record| visit(describe_entry(index, record)))
    }

    /// Passes each readable command in the entries `from..to` to `visit`, until it returns `false`.
    ///
    /// # Errors
    /// [`InspectError::Log`] if the log can't be read.
    pub fn commands(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(CommandInfo) -> bool,
    ) -> Result<(), InspectError> {
        let Some(stamp) = self.stamp else { return Ok(()) };
        self.visit_records(from, to, &mut |index, record| {
            // Returning `true` skips an entry that has no readable commands.
            let Ok(entry) = decode_record(index, record) else { return true };
            let Payload::Normal(proposal) = &entry.payload else { return true };
            let Ok(batch) = codec::decode_entry(&proposal.bytes) else { return true };

            batch.commands.iter().enumerate().all(|(offset, command)| {
                let id = CommandId::new(stamp.cluster, entry.log_id, offset);
                visit(CommandInfo {
                    summary: CommandSummary::new(id, command),
                    is_skipped: self.skipped.contains(&id) || is_placeholder(command),
                    revoked: command.operation.revocation_target_json(),
                })
            })
        })
    }

    /// Passes the encoded log entries in `from..to` to `visit`, until it returns `false`.
    fn visit_records(
        &self,
        mut from: u64,
        to: u64,
        visit: &mut dyn FnMut(u64, Bytes) -> bool,
    ) -> Result<(), InspectError> {
        let Some(log) = &self.log else { return Ok(()) };
        from = from.max(log.state().first.unwrap_or(0));

        while from < to {
            let page = log.read(from, to, LOG_READ_BYTES_MAX).map_err(InspectError::Log)?;
            let Some((last, _)) = page.last() else { break };
            from = last + 1;
            if !page.into_iter().all(|(index, record)| visit(index, record)) {
                break;
            }
        }
        Ok(())
    }

    /// Applies the entries between the checkpoint and the log's commit index to the copy of the
    /// state. Returns the number of entries applied.
    ///
    /// # Errors
    /// [`InspectError::Replay`] if an entry can't be read or applied.
    pub fn replay(&mut self) -> Result<u64, InspectError> {
        self.replay_upto(|log| log.committed)
    }

    /// Applies all entries after the checkpoint, committed or not, and returns their number.
    ///
    /// # Errors
    /// [`InspectError::Replay`] if an entry can't be read or applied.
    pub(crate) fn replay_all(&mut self) -> Result<u64, InspectError> {
        self.replay_upto(|log| log.last)
    }

    /// Returns the copy of the state.
    pub(crate) fn into_state(self) -> Option<State> {
        self.state
    }

    fn replay_upto(
        &self,
        select_last_index: impl Fn(LogInfo) -> Option<u64>,
    ) -> Result<u64, InspectError> {
        let Some(last_index) = self.log()?.and_then(select_last_index) else { return Ok(0) };
        let (Some(log), Some(state)) = (&self.log, &self.state) else { return Ok(0) };

        let applied_index = state.marker().map(|marker| marker.index);
        let from = applied_index.map_or(0, |index| index + 1).max(log.state().first.unwrap_or(0));
        if !self.is_complete() || from > last_index {
            return Ok(0);
        }

        // Applied changes collect in a bounded in-memory overlay, which only checkpoints empty.
        let _checkpointer =
            Checkpointer::start(state, Arc::new(|_| Ok(()))).map_err(InspectError::Replay)?;

        let mut next_index = from;
        while next_index <= last_index {
            let page = log
                .read(next_index, last_index + 1, LOG_READ_BYTES_MAX)
                .map_err(InspectError::Log)?;
            let Some((last, _)) = page.last() else { break };
            next_index = last + 1;

            let decode = |(index, record)| {
                let mut entry = decode_record(index, record).map_err(io::Error::other)?;
                self.skipped.replace_in_entry(&mut entry).map(|()| entry)
            };
            let entries = page.into_iter().map(decode);
            applier::replay(state, entries).map_err(InspectError::Replay)?;
        }

        Ok(next_index - from)
    }

    /// Describes the state; `None` if it can't be opened.
    ///
    /// # Errors
    /// Returns [`InspectError::Form`] if the state's metadata can't be decoded.
    pub fn state(&self) -> Result<Option<StateInfo>, InspectError> {
        let Some(state) = &self.state else { return Ok(None) };
        let decoded_marker = MarkerMetadata::from_marker(state.marker().as_ref())?;
        let membership = decoded_marker.membership()?;
        let membership = membership.membership();

        Ok(Some(StateInfo {
            meta: decoded_marker.meta().clone(),
            applied: decoded_marker.applied().map(|id| id.index()),
            base: state.base().map(|base| base.marker.index),
            members: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
            voters: membership.voter_ids().collect(),
        }))
    }

    /// Reads and counts all rows.
    ///
    /// # Errors
    /// [`InspectError::Rows`] if the storage engine fails.
    pub fn count_rows(&self) -> Result<RowStats, InspectError> {
        let mut stats = RowStats::default();
        self.scan(&[], &KEY_UPPER_BOUND, |key, value| {
            let kind = inspect::kind_name(key);
            stats.all.add(key, value);
            stats.kinds.entry(kind).or_default().add(key, value);
            stats.digest = stats.digest.wrapping_add(row_digest(key, value));
            if kind == "tenant" {
                stats.tenants.extend(inspect::owning_tenant(key));
            }

            if let Err(error) = inspect::check(key, value) {
                // Count every damaged row, but keep only the first row's error message.
                match &mut stats.damaged {
                    Some((count, _)) => *count += 1,
                    None => {
                        stats.damaged = Some((1, format!("a row ({kind}) can't be read: {error}")))
                    }
                }
            }
            true
        })?;
        Ok(stats)
    }

    /// Passes the rows of a kind ([`inspect::kinds`]) to `visit` in key order, until it returns
    /// `false`.
    ///
    /// # Errors
    /// [`InspectError::Rows`] if the storage engine fails.
    pub fn rows(
        &self,
        kind: &str,
        visit: impl FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), InspectError> {
        let Some((from, to)) = inspect::kind_range(kind) else { return Ok(()) };
        self.scan(&from, &to, visit)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), InspectError> {
        let Some(state) = &self.state else { return Ok(()) };
        let mut from = from.to_vec();
        loop {
            let page = state.view().scan(&from, to, PAGE_ROWS)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            // Appending a zero byte gives the smallest key after `last`.
            from = [last, &[0][..]].concat();
            if !page.iter().all(|(key, value)| visit(key, value)) {
                return Ok(());
            }
        }
    }
}

fn describe_entry(index: u64, record: Bytes) -> EntryInfo {
    let bytes = record.len();
    let entry = match decode_record(index, record) {
        Ok(entry) => entry,
        Err(error) => {
            let content = EntryContent::Damaged(error_chain(&error));
            return EntryInfo { index, term: 0, leader: 0, bytes, content };
        }
    };

    let content = match entry.payload {
        Payload::Blank => EntryContent::Blank,
        Payload::Membership(membership) => EntryContent::Membership {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
        },
        Payload::Normal(proposal) => match codec::decode_entry(&proposal.bytes) {
            Ok(entry) => {
                let mut operations = BTreeMap::new();
                for command in &entry.commands {
                    *operations.entry(command.operation.name()).or_default() += 1;
                }
                EntryContent::Commands { stamp: entry.stamp, operations }
            }
            Err(error) => EntryContent::Damaged(error_chain(&error)),
        },
    };

    let leader = entry.log_id.committed_leader_id();
    EntryInfo { index, term: leader.term, leader: leader.node_id, bytes, content }
}

/// Formats a state error for the list of problems. Propagates disk errors instead.
fn describe_state_error(error: StateError) -> Result<String, InspectError> {
    match error {
        StateError::Disk { .. } => Err(InspectError::State(error)),
        damage => Ok(error_chain(&damage)),
    }
}

/// Formats an ownership error for the list of problems. Propagates I/O errors instead.
fn describe_ownership_error(error: OwnershipError) -> Result<String, InspectError> {
    match error {
        OwnershipError::Io { .. } => Err(InspectError::Ownership(error)),
        damage => Ok(error_chain(&damage)),
    }
}

/// Copies a directory recursively. If `from` doesn't exist, creates an empty directory.
fn copy_dir(from: &Path, to: &Path) -> Result<(), InspectError> {
    let copy_error = |path: &Path| {
        let path = path.to_owned();
        move |source| InspectError::Copy { path, source }
    };

    std::fs::create_dir_all(to).map_err(copy_error(to))?;
    if !from.exists() {
        return Ok(());
    }

    for entry in std::fs::read_dir(from).map_err(copy_error(from))? {
        let entry = entry.map_err(copy_error(from))?;
        let path = entry.path();
        let target_path = to.join(entry.file_name());
        if path.is_dir() {
            copy_dir(&path, &target_path)?;
        } else {
            std::fs::copy(&path, &target_path).map_err(copy_error(&path))?;
        }
    }
    Ok(())
}
