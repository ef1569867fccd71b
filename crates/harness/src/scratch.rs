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
const PREFIX: &str = "jeton-";
/// The lock file that a directory's owner holds.
const OWNER: &str = "owner";
/// Timeout for killed nodes to exit.
const GONE_WITHIN: Duration = Duration::from_secs(10);
const GONE_POLL: Duration = Duration::from_millis(2);

/// A temporary directory. It is removed when it is dropped, or when the next one is created.
#[derive(Debug)]
pub struct Scratch {
    dir: TempDir,
    owner: File,
}

impl Scratch {
    /// Creates a directory, and removes those left by killed processes.
    pub fn new() -> Result<Self> {
        Self::within(&std::env::temp_dir())
    }

    /// Creates a directory in `parent`, and removes those that killed processes left there.
    pub fn within(parent: &Path) -> Result<Self> {
        remove_left(parent);
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent);
        let dir = dir.context("can't make a temporary directory")?;
        let locked = tempfile::NamedTempFile::new_in(dir.path()).context("can't make a file")?;
        locked.as_file().try_lock().context("can't lock a new file")?;
        let owner = locked.persist(dir.path().join(OWNER)).context("can't name a file")?;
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
fn remove_left(parent: &Path) {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let ours = entries.filter(|it| it.file_name().to_string_lossy().starts_with(PREFIX));
    for dir in ours.map(|entry| entry.path()) {
        // Skip links, which could lead anywhere.
        let is_dir = dir.symlink_metadata().is_ok_and(|it| it.is_dir() && is_own(&it));
        let owner = OpenOptions::new().read(true).write(true).open(dir.join(OWNER));
        let Ok(owner) = owner else { continue };
        if !is_dir {
            continue;
        }
        let left = owner.try_lock().is_ok() && owner.metadata().is_ok_and(|it| it.len() == 0);
        if left && end_nodes(&dir) {
            // Another process may be removing it too.
            let _ = std::fs::remove_dir_all(&dir);
        }
    }
}

fn is_own(metadata: &std::fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    metadata.uid() == rustix::process::getuid().as_raw()
}

/// Kills the nodes with data in this directory. Returns whether all have ended.
fn end_nodes(dir: &Path) -> bool {
    let mut left = GONE_WITHIN;
    loop {
        let nodes = nodes_of(dir);
        if nodes.is_empty() {
            return true;
        }
        for pid in nodes.iter().filter_map(|pid| Pid::from_raw(*pid)) {
            // It may have just ended.
            let _ = kill_process(pid, Signal::KILL);
        }
        if left.is_zero() {
            return false;
        }
        std::thread::sleep(GONE_POLL);
        left = left.saturating_sub(GONE_POLL);
    }
}

/// Returns the ids of the processes whose `--data-dir` is below `dir`.
fn nodes_of(dir: &Path) -> Vec<i32> {
    let below = dir.join("").to_string_lossy().into_owned();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let nodes = processes.filter_map(|process| {
        let pid: i32 = process.file_name().to_str()?.parse().ok()?;
        // A process that has ended has no command line, even if it was not reaped yet.
        let line = std::fs::read_to_string(process.path().join("cmdline")).ok()?;
        let words: Vec<&str> = line.split('\0').collect();
        let names_it = |pair: &[&str]| pair[0] == "--data-dir" && pair[1].starts_with(&below);
        words.windows(2).any(names_it).then_some(pid)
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
    fn what_a_killed_owner_has_left_is_removed_by_the_next() {
        let parent = tempfile::tempdir().unwrap();
        let alive = Scratch::within(parent.path()).unwrap();
        let killed = Scratch::within(parent.path()).unwrap();
        std::fs::create_dir(killed.path().join("node-1")).unwrap();
        let left = abandoned(killed);
        assert!(left.join(OWNER).exists());
        for other in ["jeton-of-another", "else"] {
            std::fs::create_dir(parent.path().join(other)).unwrap();
        }
        std::os::unix::fs::symlink(parent.path(), parent.path().join("jeton-link")).unwrap();

        let next = Scratch::within(parent.path()).unwrap();
        assert!(!left.exists());
        assert!(alive.path().exists() && next.path().exists());
        drop((alive, next));
        let mut rest = names(parent.path());
        rest.sort();
        assert_eq!(rest, ["else", "jeton-link", "jeton-of-another"]);
    }

    #[test]
    fn what_is_kept_is_nobodys_to_remove() {
        let parent = tempfile::tempdir().unwrap();
        let kept = Scratch::within(parent.path()).unwrap().keep().unwrap();
        drop(Scratch::within(parent.path()).unwrap());
        assert_eq!(names(&kept), [OWNER]);
    }

    #[tokio::test]
    async fn a_node_that_outlived_its_owner_is_ended() {
        let parent = tempfile::tempdir().unwrap();
        let killed = Scratch::within(parent.path()).unwrap();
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
        let left = abandoned(killed);
        drop(Scratch::within(parent.path()).unwrap());
        assert!(!left.exists());
        assert!(!node.wait().await.unwrap().success());
    }
}
