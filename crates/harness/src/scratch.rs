//! Temporary directories. If their owner can't remove them, the next process does.
//!
//! ```text
//! jeton-XXXXXX/
//! ├── owner        locked by the process that created the directory until it ends;
//! │                empty, unless the directory is to be kept
//! └── …
//! ```
//!
//! Only directories that certainly belong to this module are removed: they contain an `owner` file
//! of this user, whose lock is free. The file gets its name after it is locked, so a directory is
//! never taken from a process that is just creating it. Nodes that still run in such a directory
//! are killed first. Their command line contains the directory's name, which is random.

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Name prefix of all scratch directories.
const DIR_PREFIX: &str = "jeton-";
/// The lock file that a directory's owner holds.
const OWNER_FILE: &str = "owner";
/// Timeout for killed nodes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A temporary directory. It is removed when it is dropped, or when the next one is created.
#[derive(Debug)]
pub struct Scratch {
    dir: TempDir,
    owner: File,
}

impl Scratch {
    /// Creates a directory, and removes those left by killed processes.
    pub fn new() -> Result<Self> {
        Self::new_in(&std::env::temp_dir())
    }

    /// Creates a directory in `parent`, and removes those that killed processes left there.
    pub fn new_in(parent: &Path) -> Result<Self> {
        remove_abandoned(parent);
        let dir = tempfile::Builder::new().prefix(DIR_PREFIX).tempdir_in(parent);
        let dir = dir.context("can't make a temporary directory")?;
        let locked = tempfile::NamedTempFile::new_in(dir.path()).context("can't make a file")?;
        locked.as_file().try_lock().context("can't lock a new file")?;
        let owner = locked.persist(dir.path().join(OWNER_FILE)).context("can't name a file")?;
        Ok(Self { dir, owner })
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory permanently.
    pub fn keep(mut self) -> Result<PathBuf> {
        let marked = self.owner.write_all(b"kept\n").and_then(|()| self.owner.sync_all());
        marked.context("can't mark a directory as kept")?;
        Ok(self.dir.keep())
    }
}

/// Removes directories without an owner. Skips those that can't be read or removed.
fn remove_abandoned(parent: &Path) {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DIR_PREFIX));
    for dir in ours.map(|entry| entry.path()) {
        // Skip links, which could lead anywhere.
        let is_dir = dir
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.is_dir() && is_owned_by_user(&metadata));
        let owner = OpenOptions::new().read(true).write(true).open(dir.join(OWNER_FILE));
        let Ok(owner) = owner else { continue };
        if !is_dir {
            continue;
        }
        let is_abandoned =
            owner.try_lock().is_ok() && owner.metadata().is_ok_and(|metadata| metadata.len() == 0);
        if is_abandoned && kill_nodes(&dir) {
            // Another process may be removing it too.
            let _ = std::fs::remove_dir_all(&dir);
        }
    }
}

fn is_owned_by_user(metadata: &std::fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    metadata.uid() == rustix::process::getuid().as_raw()
}

/// Kills the nodes with data in this directory. Returns whether all have ended.
fn kill_nodes(dir: &Path) -> bool {
    let mut remaining = EXIT_TIMEOUT;
    loop {
        let nodes = find_node_pids(dir);
        if nodes.is_empty() {
            return true;
        }
        for pid in nodes.iter().filter_map(|pid| Pid::from_raw(*pid)) {
            // It may have just ended.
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
    let prefix = dir.join("").to_string_lossy().into_owned();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let nodes = processes.filter_map(|process| {
        let pid: i32 = process.file_name().to_str()?.parse().ok()?;
        // A process that has ended has no command line, even if it was not reaped yet.
        let line = std::fs::read_to_string(process.path().join("cmdline")).ok()?;
        let args: Vec<&str> = line.split('\0').collect();
        let is_data_dir_flag =
            |pair: &[&str]| pair[0] == "--data-dir" && pair[1].starts_with(&prefix);
        args.windows(2).any(is_data_dir_flag).then_some(pid)
    });
    nodes.collect()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn names(parent: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(parent).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Leaves a directory as a killed process does: the lock is free and the files exist.
    fn abandoned(scratch: Scratch) -> PathBuf {
        scratch.dir.keep()
    }

    #[test]
    fn abandoned_directory_is_removed_when_the_next_is_created() {
        let parent = tempfile::tempdir().unwrap();
        let alive = Scratch::new_in(parent.path()).unwrap();
        let killed = Scratch::new_in(parent.path()).unwrap();
        std::fs::create_dir(killed.path().join("node-1")).unwrap();
        let leftover = abandoned(killed);
        assert!(leftover.join(OWNER_FILE).exists());
        for other in ["jeton-of-another", "else"] {
            std::fs::create_dir(parent.path().join(other)).unwrap();
        }
        std::os::unix::fs::symlink(parent.path(), parent.path().join("jeton-link")).unwrap();

        let next = Scratch::new_in(parent.path()).unwrap();
        assert!(!leftover.exists());
        assert!(alive.path().exists() && next.path().exists());
        drop((alive, next));
        let mut rest = names(parent.path());
        rest.sort();
        assert_eq!(rest, ["else", "jeton-link", "jeton-of-another"]);
    }

    #[test]
    fn kept_directory_is_not_removed() {
        let parent = tempfile::tempdir().unwrap();
        let kept = Scratch::new_in(parent.path()).unwrap().keep().unwrap();
        drop(Scratch::new_in(parent.path()).unwrap());
        assert_eq!(names(&kept), [OWNER_FILE]);
    }

    #[tokio::test]
    async fn a_node_that_outlived_its_owner_is_ended() {
        let parent = tempfile::tempdir().unwrap();
        let killed = Scratch::new_in(parent.path()).unwrap();
        let data = killed.path().join("node-1/data");
        let mut node = tokio::process::Command::new("sh")
            .args(["-c", "echo; while :; do sleep 1; done", "node", "--data-dir"])
            .arg(&data)
            .stdout(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        // Wait until the program runs. Before that, the new process still has our files open, and
        // with them the lock.
        node.stdout.take().unwrap().read_exact(&mut [0]).await.unwrap();
        let leftover = abandoned(killed);
        drop(Scratch::new_in(parent.path()).unwrap());
        assert!(!leftover.exists());
        assert!(!node.wait().await.unwrap().success());
    }
}
