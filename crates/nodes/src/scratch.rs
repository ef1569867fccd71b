//! Temporary directories that don't leak. If a process is killed before it removes its directory,
//! the next process that creates one removes it.
//!
//! ```text
//! jeton-XXXXXX/
//! ├── owner        locked by the process that created the directory until it ends;
//! │                empty, unless the directory is to be kept
//! └── …
//! ```
//!
//! A directory counts as abandoned only if it belongs to the current user, and contains an empty
//! `owner` file that is not locked. The file is locked first and renamed to `owner` afterwards, so
//! a directory that is still being created never looks abandoned.
//!
//! Nodes that still run in an abandoned directory are killed before it is removed. They are
//! recognised by the directory's random name in their command line.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Name prefix of all scratch directories.
const DIR_PREFIX: &str = "jeton-";
/// The name of the file that a process keeps locked while it uses the directory.
const OWNER_FILE: &str = "owner";
/// Timeout for killed nodes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A temporary directory that is removed on drop. If the process is killed instead, the next
/// [`ScratchDir::new`] removes the directory.
#[derive(Debug)]
pub struct ScratchDir {
    dir: TempDir,
    owner_lock_file: File,
}

impl ScratchDir {
    /// Creates a directory, and removes those left by killed processes.
    pub fn new() -> Result<Self> {
        Self::new_in(&std::env::temp_dir())
    }

    /// Creates a directory in `parent`, and removes those that killed processes left there.
    pub fn new_in(parent: &Path) -> Result<Self> {
        remove_abandoned(parent);
        let dir = tempfile::Builder::new().prefix(DIR_PREFIX).tempdir_in(parent);
        let dir = dir.context("can't make a temporary directory")?;

        // Lock the file before renaming it, so that no other process sees it unlocked.
        let lock_file = tempfile::NamedTempFile::new_in(dir.path()).context("can't make a file")?;
        lock_file.as_file().try_lock().context("can't lock a new file")?;
        let owner_lock_file =
            lock_file.persist(dir.path().join(OWNER_FILE)).context("can't rename the lock file")?;
        Ok(Self { dir, owner_lock_file })
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory permanently.
    pub fn keep(mut self) -> Result<PathBuf> {
        let mark_result = self
            .owner_lock_file
            .write_all(b"kept\n")
            .and_then(|()| self.owner_lock_file.sync_all());
        mark_result.context("can't mark a directory as kept")?;
        Ok(self.dir.keep())
    }
}

/// Removes the scratch directories in `parent` whose process has exited. Skips any that can't be
/// read or removed.
fn remove_abandoned(parent: &Path) {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let scratch_entries =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DIR_PREFIX));
    for dir in scratch_entries.map(|entry| entry.path()) {
        // Skip symbolic links, which could point outside `parent`, and other users' directories.
        let is_own_directory = dir
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.is_dir() && is_owned_by_user(&metadata));
        let owner = OpenOptions::new().read(true).write(true).open(dir.join(OWNER_FILE));
        let Ok(owner) = owner else { continue };
        if !is_own_directory {
            continue;
        }

        // The directory is abandoned if its `owner` file is unlocked and empty. A non-empty `owner`
        // file means that the directory was kept on purpose.
        let is_abandoned =
            owner.try_lock().is_ok() && owner.metadata().is_ok_and(|metadata| metadata.len() == 0);
        if is_abandoned && kill_nodes(&dir) {
            // Ignore errors, because another process may be removing the same directory.
            let _ = std::fs::remove_dir_all(&dir);
        }
    }
}

fn is_owned_by_user(metadata: &std::fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    metadata.uid() == rustix::process::getuid().as_raw()
}

/// Kills the nodes whose data is below `dir`. Returns whether all exited within [`EXIT_TIMEOUT`].
fn kill_nodes(dir: &Path) -> bool {
    let mut remaining = EXIT_TIMEOUT;
    loop {
        let node_pids = find_node_pids(dir);
        if node_pids.is_empty() {
            return true;
        }

        for pid in node_pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
            // Ignore errors, because the process may have exited since it was listed.
            let _ = kill_process(pid, Signal::KILL);
        }

        if remaining.is_zero() {
            return false;
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
        remaining = remaining.saturating_sub(EXIT_POLL_INTERVAL);
    }
}

/// Returns the ids of the processes whose `--data-dir` is below `dir`.
fn find_node_pids(dir: &Path) -> Vec<i32> {
    // Joining "" appends a slash, so that a sibling with a longer name doesn't match.
    let prefix = dir.join("").to_string_lossy().into_owned();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let node_pids = processes.filter_map(|process| {
        let pid: i32 = process.file_name().to_str()?.parse().ok()?;
        // A zombie process has an empty command line, so it doesn't count as a running node.
        let line = std::fs::read_to_string(process.path().join("cmdline")).ok()?;
        let args: Vec<&str> = line.split('\0').collect();
        let is_data_dir_flag =
            |pair: &[&str]| pair[0] == "--data-dir" && pair[1].starts_with(&prefix);
        args.windows(2).any(is_data_dir_flag).then_some(pid)
    });
    node_pids.collect()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn list_entry_names(parent: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(parent).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Simulates a killed owner: releases the directory's lock without removing its files.
    fn abandon(scratch: ScratchDir) -> PathBuf {
        scratch.dir.keep()
    }

    #[test]
    fn creating_a_scratch_directory_removes_those_left_by_killed_processes() {
        let parent = tempfile::tempdir().unwrap();
        let in_use = ScratchDir::new_in(parent.path()).unwrap();
        let killed_process_dir = ScratchDir::new_in(parent.path()).unwrap();
        std::fs::create_dir(killed_process_dir.path().join("node-1")).unwrap();
        let abandoned_path = abandon(killed_process_dir);
        assert!(abandoned_path.join(OWNER_FILE).exists());

        // Unrelated directories and symbolic links must survive the cleanup.
        for other in ["jeton-of-another", "else"] {
            std::fs::create_dir(parent.path().join(other)).unwrap();
        }
        std::os::unix::fs::symlink(parent.path(), parent.path().join("jeton-link")).unwrap();

        let new_scratch_dir = ScratchDir::new_in(parent.path()).unwrap();
        assert!(!abandoned_path.exists());
        assert!(in_use.path().exists() && new_scratch_dir.path().exists());

        drop((in_use, new_scratch_dir));
        let mut remaining_names = list_entry_names(parent.path());
        remaining_names.sort();
        assert_eq!(remaining_names, ["else", "jeton-link", "jeton-of-another"]);
    }

    #[test]
    fn scratch_directory_marked_to_be_kept_survives_cleanup() {
        let parent = tempfile::tempdir().unwrap();
        let kept_path = ScratchDir::new_in(parent.path()).unwrap().keep().unwrap();
        drop(ScratchDir::new_in(parent.path()).unwrap());
        assert_eq!(list_entry_names(&kept_path), [OWNER_FILE]);
    }

    #[tokio::test]
    async fn node_running_in_an_abandoned_directory_is_killed() {
        let parent = tempfile::tempdir().unwrap();
        let killed_process_dir = ScratchDir::new_in(parent.path()).unwrap();
        let data = killed_process_dir.path().join("node-1/data");
        let mut node = tokio::process::Command::new("sh")
            .args(["-c", "echo; while :; do sleep 1; done", "node", "--data-dir"])
            .arg(&data)
            .stdout(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();

        // Wait until the child has called exec. Until then it shares this process's open files, and
        // so keeps the owner file locked.
        node.stdout.take().unwrap().read_exact(&mut [0]).await.unwrap();

        let abandoned_path = abandon(killed_process_dir);
        drop(ScratchDir::new_in(parent.path()).unwrap());
        assert!(!abandoned_path.exists());
        assert!(!node.wait().await.unwrap().success());
    }
}
