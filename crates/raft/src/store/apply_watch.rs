//! A watchdog that logs the command that stops a node, so that an operator can
//! [skip](crate::store::skipped_commands) it.
//!
//! | the command | is logged as a suspect |
//! |---|---|
//! | fails or panics | at once |
//! | takes much memory or time | while it runs, by the watchdog thread |
//! | ends the process before that thread notices | in a later start, before it is applied again |
//!
//! For the last case, a starting node records its current command in `<data>/APPLYING` while it
//! *replays* the existing log, which includes any command that has stopped the node. After the
//! replay, the file is removed and nothing more is written. Short commands (those that touch few
//! rows) are frequent, so they are recorded only if the previous start did not finish its replay.
//!
//! The file is not fsynced, since it only has to survive a crash of the process. If a write is lost
//! or fails, the command is identified one restart later. If the node is killed during a replay,
//! the file blames a harmless command, so the node also logs when a suspected command has been
//! applied successfully.
//!
//! Short entries that the Raft task applies inline are not monitored, except in a replay.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use jeton_core::command::Entry as CoreEntry;
use jeton_core::ids::ClusterId;
use jeton_storage::background;
use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::APPLYING;
use jeton_storage::disk::{Disk, DiskFile};
use parking_lot::Mutex;

use super::applied_file::AppliedFile;
use super::skipped_commands::is_placeholder;
use crate::types::LogId;
use crate::types::command_id::{CommandId, CommandSummary};

/// Interval at which the watchdog polls the current command.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The watchdog's poll interval during the log replay at startup. It is short, because a command
/// can exhaust the memory within a tenth of a second.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The watchdog logs a command as a danger to the node if the process's resident memory grows by
/// this much while the command is being applied.
const MEMORY_GROWTH_THRESHOLD_MIB: u64 = 64;
/// The watchdog logs a command as a danger to the node if applying the command takes this long.
const SLOW_COMMAND_THRESHOLD: Duration = Duration::from_secs(5);
/// Interval at which a command that is still running is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks the command that the apply thread is running, and logs it if it may stop the node.
pub(crate) struct ApplyWatchdog {
    cluster: ClusterId,
    entry: Mutex<Option<WatchedEntry>>,
    /// The offset of the running command within its entry.
    offset: AtomicUsize,
    /// Whether the node is still replaying its log at startup. Equals `replay.is_some()`, but can
    /// be read without a lock.
    is_replaying: AtomicBool,
    replay: Mutex<Option<ApplyingFile>>,
    applied_file: AppliedFile,
    /// Whether a thread polls the commands, and writes the `APPLIED` file.
    has_thread: bool,
}

struct WatchedEntry {
    id: LogId,
    batch: Arc<CoreEntry>,
    /// Whether one of the entry's commands has been logged as a command that may stop the node.
    is_logged: bool,
}

impl ApplyWatchdog {
    /// Starts the watchdog thread, which exits when the watchdog is dropped. `replay_upto` is the
    /// index of the last log entry, or `None` if the state already contains the whole log.
    pub(crate) fn start(
        dir: &DataDir,
        cluster: ClusterId,
        replay_upto: Option<u64>,
    ) -> io::Result<Arc<Self>> {
        let watchdog = Arc::new(Self::new(dir, cluster, replay_upto));
        let weak_watchdog = Arc::downgrade(&watchdog);
        background::thread("jeton-watch", move || watch_until_dropped(&weak_watchdog))?;
        Ok(watchdog)
    }

    /// Creates a watchdog for a simulation, which has no threads. It writes the `APPLIED` file
    /// after each entry.
    pub(crate) fn without_thread(
        dir: &DataDir,
        cluster: ClusterId,
        replay_upto: Option<u64>,
    ) -> Arc<Self> {
        Arc::new(Self { has_thread: false, ..Self::new(dir, cluster, replay_upto) })
    }

    fn new(dir: &DataDir, cluster: ClusterId, replay_upto: Option<u64>) -> Self {
        let replay = ApplyingFile::open(dir, replay_upto);
        Self {
            cluster,
            entry: Mutex::default(),
            offset: AtomicUsize::new(0),
            is_replaying: AtomicBool::new(replay.is_some()),
            applied_file: AppliedFile::open(dir, replay.is_some()),
            replay: Mutex::new(replay),
            has_thread: true,
        }
    }

    pub(crate) fn begin_entry(&self, id: LogId, batch: Arc<CoreEntry>) {
        let mut entry = self.entry.lock();
        self.offset.store(0, Ordering::Relaxed);
        *entry = Some(WatchedEntry { id, batch, is_logged: false });
    }

    #[inline]
    pub(crate) fn begin_command(&self, offset: usize) {
        self.offset.store(offset, Ordering::Relaxed);
        if self.is_replaying.load(Ordering::Relaxed) {
            self.record_command(offset);
        }
    }

    /// Records that the state machine has finished the entry at `index`.
    pub(crate) fn end_entry(&self, index: u64) {
        let finished_entry = self.entry.lock().take();
        if finished_entry.is_some_and(|entry| entry.is_logged) {
            tracing::warn!(
                index,
                "this node has applied the entry of that command: if the node keeps running, \
                 there is nothing to skip"
            );
        }

        // During the log replay, the `APPLYING` file names the running command. Clear the file now,
        // and remove it if this was the last entry to replay.
        if self.is_replaying.load(Ordering::Relaxed) {
            let mut replay = self.replay.lock();
            if let Some(applying_file) = replay.as_mut() {
                applying_file.write(None);
            }
            if let Some(applying_file) =
                replay.take_if(|applying_file| index >= applying_file.last_index)
            {
                self.is_replaying.store(false, Ordering::Relaxed);
                // A leftover file is harmless: it only makes the next start record short commands
                // in the file, too.
                let _ = applying_file.disk.remove(&applying_file.path);
            }
        }
    }

    /// Forgets an entry that failed through no fault of its commands, so that neither the watchdog
    /// nor the next start suspects one of them.
    pub(crate) fn abandon_entry(&self) {
        *self.entry.lock() = None;
        let mut replay = self.replay.lock();
        if let Some(applying_file) = replay.as_mut() {
            applying_file.write(None);
        }
    }

    /// Records that the entry at `index` has taken effect. Call this before sending its replies.
    pub(crate) fn record_applied(&self, index: u64) {
        self.applied_file.advance(index, self.is_replaying.load(Ordering::Relaxed));
        if !self.has_thread {
            self.applied_file.write();
        }
    }

    /// Records that the node has stopped and sends no more replies.
    pub(crate) fn close(&self) {
        self.applied_file.close(self.is_replaying.load(Ordering::Relaxed));
    }

    /// Writes the running command's location to the `APPLYING` file. If the previous start crashed
    /// while applying the same command, also logs the command as a suspect.
    #[cold]
    fn record_command(&self, offset: usize) {
        let mut replay = self.replay.lock();
        let entry = self.entry.lock();
        let (Some(applying_file), Some(watched)) = (&mut *replay, &*entry) else { return };
        let Some(command) = watched.batch.commands.get(offset) else { return };

        let id = watched.id;
        let location = (watched.id.index(), offset as u64);
        if applying_file.records_short_commands || !command.operation.is_short() {
            applying_file.write(Some(location));
        } else {
            applying_file.write(None);
        }

        // A placeholder is the no-op that replaces a command that is already skipped.
        if applying_file.previous_stop == Some(location) && !is_placeholder(command) {
            // Release the lock on `self.entry`, because `log_if_running` would otherwise deadlock
            // on it.
            drop(entry);
            self.log_if_running(id, offset, format_args!("the previous start ended while it ran"));
        }
    }

    fn running_command(&self) -> Option<(LogId, usize)> {
        let entry = self.entry.lock();
        entry.as_ref().map(|entry| (entry.id, self.offset.load(Ordering::Relaxed)))
    }

    /// Logs that the command at `offset` of the entry `id` may stop this node. Does nothing if the
    /// entry has been applied meanwhile.
    fn log_if_running(&self, id: LogId, offset: usize, reason: fmt::Arguments<'_>) {
        if let Some(entry) = self.entry.lock().as_mut().filter(|entry| entry.id == id) {
            entry.is_logged = true;
            self.log_suspect(id, &entry.batch, offset, reason);
        }
    }

    /// Logs that a command is suspected of crashing or hanging this node. Returns the id by which
    /// an operator can skip the command.
    pub(crate) fn log_suspect(
        &self,
        entry: LogId,
        batch: &CoreEntry,
        offset: usize,
        reason: fmt::Arguments<'_>,
    ) -> Option<CommandId> {
        let id = CommandId::new(self.cluster, entry, offset);
        CommandSummary::new(id, batch.commands.get(offset)?).log(format_args!(
            "a command may stop this node: {reason}. If the other nodes stop at it too, see \
             docs/operate/skip-a-command.md"
        ));
        self.applied_file.record_suspect(entry.index(), self.is_replaying.load(Ordering::Relaxed));
        Some(id)
    }
}

/// The `APPLYING` file, which holds the current command's log index and offset, or zeros.
struct ApplyingFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    /// The index of the last entry that the log replay applies.
    last_index: u64,
    /// The log index and offset of the command that was running when the previous process died.
    previous_stop: Option<(u64, u64)>,
    /// The command that the `APPLYING` file currently names: its entry's log index, and its offset
    /// in that entry.
    stored_location: Option<(u64, u64)>,
    /// Whether the `APPLYING` file also records commands that touch few rows, which are normally
    /// left out. True if the previous start did not finish its log replay.
    records_short_commands: bool,
}

impl ApplyingFile {
    fn open(dir: &DataDir, last_index: Option<u64>) -> Option<Self> {
        let disk = Arc::clone(dir.disk());
        let path = dir.path().join(APPLYING);
        let Some(last_index) = last_index else {
            // There is nothing to replay. Ignore errors, because the file usually doesn't exist.
            let _ = disk.remove(&path);
            return None;
        };

        // If the `APPLYING` file exists, the previous start did not finish its log replay. Record
        // even short commands this time, to find the command that stopped the node.
        let records_short_commands = disk.exists(&path).unwrap_or(false);
        let file = disk.open_or_create(&path).ok();
        let bytes = file.as_ref().and_then(|file| file.read_all().ok()).unwrap_or_default();
        let previous_stop = match bytes.as_chunks::<8>() {
            ([index, offset], []) => {
                Some((u64::from_be_bytes(*index), u64::from_be_bytes(*offset)))
            }
            _ => None,
        };

        Some(Self {
            disk,
            path,
            file,
            last_index,
            previous_stop,
            stored_location: previous_stop,
            records_short_commands,
        })
    }

    fn write(&mut self, location: Option<(u64, u64)>) {
        let changed = std::mem::replace(&mut self.stored_location, location) != location;
        if changed && let Some(file) = &self.file {
            // Write index 0 and offset 0 if no command is running. That is unambiguous, because the
            // log entry at index 0 has no commands.
            let (index, offset) = location.unwrap_or_default();
            // A full disk must not stop the replay.
            let _ = file.write_at([index, offset].map(u64::to_be_bytes).as_flattened(), 0);
        }
    }
}

/// The time and memory that a command has used since the watchdog first saw it.
struct CommandCost {
    command: (LogId, usize),
    baseline_mib: u64,
    /// How long the command has run. It is the sum of the poll intervals, so it excludes time when
    /// the process was suspended.
    running_time: Duration,
    logged_at: Option<Duration>,
}

impl CommandCost {
    /// Adds `interval` to the command's running time. If it is time to log the command as too slow
    /// or as using too much memory, returns by how many MiB the memory has grown. Otherwise returns
    /// `None`.
    fn record_poll(&mut self, interval: Duration, resident_mib: u64) -> Option<u64> {
        self.running_time += interval;
        let memory_growth_mib = resident_mib.saturating_sub(self.baseline_mib);
        let is_due = match self.logged_at {
            Some(logged_at) => self.running_time >= logged_at + LOG_REPEAT_INTERVAL,
            None => {
                self.running_time >= SLOW_COMMAND_THRESHOLD
                    || memory_growth_mib >= MEMORY_GROWTH_THRESHOLD_MIB
            }
        };
        if !is_due {
            return None;
        }
        self.logged_at = Some(self.running_time);
        Some(memory_growth_mib)
    }
}

fn watch_until_dropped(watchdog: &Weak<ApplyWatchdog>) {
    let mut cost = None::<CommandCost>;
    let mut interval = Duration::ZERO;
    while let Some(watchdog) = watchdog.upgrade() {
        match (watchdog.running_command(), &mut cost) {
            (Some(command), Some(cost)) if cost.command == command => {
                if let Some(mib) = cost.record_poll(interval, resident_mib()) {
                    let running_ms = cost.running_time.as_millis();
                    let reason =
                        format_args!("it has taken {running_ms} ms and {mib} MiB of memory so far");
                    let (entry, offset) = command;
                    watchdog.log_if_running(entry, offset, reason);
                }
            }
            // Another command is running, or none: start a new measurement.
            (running, _) => {
                cost = running.map(|command| {
                    let baseline_mib = resident_mib();
                    let running_time = Duration::ZERO;
                    CommandCost { command, baseline_mib, running_time, logged_at: None }
                });
            }
        }

        watchdog.applied_file.write();
        let is_replaying = watchdog.is_replaying.load(Ordering::Relaxed);
        interval = if is_replaying { REPLAY_POLL_INTERVAL } else { POLL_INTERVAL };
        // Release the reference before sleeping, so that the watchdog can be dropped.
        drop(watchdog);
        std::thread::sleep(interval);
    }
}

/// Returns the resident set size of this process, or 0 if the system doesn't report it.
fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) >> 10
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jeton_core::command::{Command, Operation, PresentedRefreshToken, Touch};
    use jeton_core::ids::{DurationMs, SecretDigest, UnixMs};
    use jeton_storage::data_dir::ExpectedOwner;
    use jeton_storage::disk::MemDisk;

    use super::*;
    use crate::types::log_id;

    const LAST_INDEX: u64 = 9;

    /// Replays entries that each have one cheap and one expensive command, and simulates a crash at
    /// `crash_at`. Returns the index and offset of the first command that was logged in each entry.
    fn replay(dir: &DataDir, crash_at: Option<(u64, usize)>) -> Vec<(u64, usize)> {
        let cheap_operation = Operation::Touch(Touch {
            token: PresentedRefreshToken::Opaque(SecretDigest([0; 16])),
            undelivered: false,
            only_own_rotation: false,
        });
        let command =
            |operation| Arc::new(Command { tenant: None, request: None, operation, caller: None });
        let commands = vec![command(cheap_operation), command(Operation::DigestAt)];
        let core_entry = Arc::new(CoreEntry::new(UnixMs(1), DurationMs(0), commands));
        let watchdog = ApplyWatchdog::new(dir, ClusterId([1; 16]), Some(LAST_INDEX));

        let mut logged_commands = Vec::new();
        for index in 1..=LAST_INDEX + 1 {
            watchdog.begin_entry(log_id(1, 1, index), Arc::clone(&core_entry));
            let is_logged = || watchdog.entry.lock().as_ref().unwrap().is_logged;
            for offset in 0..2 {
                let was_logged = is_logged();
                watchdog.begin_command(offset);
                logged_commands.extend((is_logged() && !was_logged).then_some((index, offset)));
                if crash_at == Some((index, offset)) {
                    return logged_commands;
                }
            }
            watchdog.end_entry(index);
        }
        logged_commands
    }

    fn dir(disk: &MemDisk) -> DataDir {
        DataDir::open(Arc::new(disk.clone()), Path::new("/data"), ExpectedOwner::default()).unwrap()
    }

    #[test]
    fn restart_logs_only_the_command_during_which_the_previous_start_crashed() {
        let dir = dir(&MemDisk::new());
        assert_eq!(replay(&dir, Some((7, 1))), []);
        assert_eq!(replay(&dir, Some((7, 1))), [(7, 1)]);
        assert_eq!(replay(&dir, None), [(7, 1)]);
        assert!(!dir.disk().exists(&dir.path().join(APPLYING)).unwrap());
        assert_eq!(replay(&dir, None), []);
    }

    #[test]
    fn cheap_command_that_crashes_the_node_is_logged_after_two_failed_starts() {
        let dir = dir(&MemDisk::new());
        assert_eq!(replay(&dir, Some((7, 0))), []);
        assert_eq!(replay(&dir, Some((7, 0))), []);
        assert_eq!(replay(&dir, Some((7, 0))), [(7, 0)]);
    }

    #[test]
    fn restart_logs_no_suspect_command_if_node_was_killed_after_its_log_replay() {
        let dir = dir(&MemDisk::new());
        assert_eq!(replay(&dir, Some((LAST_INDEX + 1, 1))), []);
        assert_eq!(replay(&dir, None), []);
    }

    #[test]
    fn watchdog_does_not_stop_the_log_replay_when_the_disk_is_full() {
        let disk = MemDisk::new();
        let dir = dir(&disk);
        disk.limit(Some(0));
        assert_eq!(replay(&dir, None), []);
    }

    #[test]
    fn slow_or_memory_heavy_command_is_logged_once_a_minute() {
        let logged_after = |mib_per_second: u64| {
            let command = (log_id(1, 1, 1), 0);
            let mut cost = CommandCost {
                command,
                baseline_mib: 500,
                running_time: Duration::ZERO,
                logged_at: None,
            };
            let one_second = Duration::from_secs(1);
            let logged_seconds = (1..130)
                .filter(|s| cost.record_poll(one_second, 500 + s * mib_per_second).is_some());
            logged_seconds.collect::<Vec<u64>>()
        };

        assert_eq!(logged_after(0), [5, 65, 125]);
        assert_eq!(logged_after(32), [2, 62, 122]);
    }
}
