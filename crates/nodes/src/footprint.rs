//! Measures a node's memory and disk space.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};

/// Unit of `st_blocks`, whatever the file system's own block size is (stat(3type)).
const BLOCK_BYTES: u64 = 512;

/// The resident set size (RSS) of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// The current resident set size of the process, in bytes.
    pub now_bytes: u64,
    /// The largest resident set size that the process has had, in bytes.
    pub peak_bytes: u64,
}

impl Memory {
    /// Memory of the process with this id; `None` if there is no such process, or the system does
    /// not report it.
    pub fn from_pid(pid: u32) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
    }

    /// Parses the fields `VmRSS` and `VmHWM` of `/proc/<pid>/status`; see proc_pid_status(5).
    fn parse(status: &str) -> Option<Self> {
        let bytes = |name: &str| {
            let line =
                status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
            Some(kibibytes * 1_024)
        };
        Some(Self { now_bytes: bytes("VmRSS")?, peak_bytes: bytes("VmHWM")? })
    }
}

/// Returns the disk space allocated to all files below `dir`, which excludes holes in sparse files.
/// Files that disappear during the scan are ignored, because a running node may delete them.
pub fn disk_bytes(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        let list_error = || format!("can't list {}", folder.display());
        let entries = match std::fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries.with_context(list_error)?,
        };

        for entry in entries {
            let path = entry.with_context(list_error)?.path();
            match std::fs::symlink_metadata(&path) {
                Ok(entry) if entry.is_dir() => folders.push(path),
                Ok(entry) => bytes += allocated_bytes(&entry),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("can't stat {}", path.display()));
                }
            }
        }
    }
    Ok(bytes)
}

fn allocated_bytes(file: &Metadata) -> u64 {
    file.blocks() * BLOCK_BYTES
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn memory_is_parsed_from_proc_status() {
        let status = "Name:\tVmRSS: 1 kB\nVmPeak:\t  9 kB\nVmHWM:\t  2048 kB\nVmRSS:\t 1024 kB\n";
        let memory = Memory { now_bytes: 1 << 20, peak_bytes: 2 << 20 };
        assert_eq!(Memory::parse(status), Some(memory));
        assert_eq!(Memory::parse("Name:\tkthreadd\n"), None, "a kernel thread has no RSS");

        let current_memory = Memory::from_pid(std::process::id()).unwrap();
        assert!(
            current_memory.now_bytes > 0 && current_memory.peak_bytes >= current_memory.now_bytes
        );
    }

    #[test]
    fn disk_usage_excludes_holes_in_sparse_files() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("below")).unwrap();

        let mut dense_file = tempfile::NamedTempFile::new_in(dir.path().join("below")).unwrap();
        dense_file.write_all(&[1; 100_000]).unwrap();
        // Some file systems allocate blocks only when they flush the data, so force an fsync.
        dense_file.as_file().sync_all().unwrap();

        let sparse_file = tempfile::NamedTempFile::new_in(dir.path()).unwrap();
        sparse_file.as_file().set_len(1 << 30).unwrap();

        let bytes = disk_bytes(dir.path()).unwrap();
        assert!((100_000..1 << 20).contains(&bytes), "{bytes}");
        assert_eq!(disk_bytes(&dir.path().join("none")).unwrap(), 0);
    }
}
