//! Sets the owner of a data directory that root has restored or recovered, so that the service's
//! user can open it. If the command is interrupted before this step, root still owns the directory
//! and the service can't start.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;
use std::{fs, io};

use anyhow::Context as _;
use rustix::process::geteuid;

/// The uid and gid that should own a new data directory, copied from an existing directory. `None`
/// if that directory is missing, or if this process is not root and so can't change ownership.
#[derive(Debug)]
pub struct DataOwner(Option<UnixOwner>);

#[derive(Debug, Clone, Copy)]
struct UnixOwner {
    user: u32,
    group: u32,
}

impl DataOwner {
    /// Reads the owner of an existing directory.
    pub fn from_dir(dir: &Path) -> Self {
        match fs::metadata(dir) {
            Ok(metadata) if geteuid().is_root() => {
                Self(Some(UnixOwner { user: metadata.uid(), group: metadata.gid() }))
            }
            _ => Self(None),
        }
    }

    /// Changes the owner of `dir` and its contents recursively.
    pub fn apply_to(&self, dir: &Path) -> anyhow::Result<()> {
        let Some(UnixOwner { user, group }) = self.0 else { return Ok(()) };
        let result = fs::canonicalize(dir).and_then(|dir| chown_recursive(&dir, user, group));
        result.with_context(|| format!("can't give {} to the user {user}", dir.display()))
    }
}

/// Changes the owner of `path` and everything below it. Each directory is changed after its
/// contents, so that the new owner can't modify it during the traversal.
fn chown_recursive(path: &Path, user: u32, group: u32) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_recursive(&entry?.path(), user, group)?;
        }
    }
    lchown(path, Some(user), Some(group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_directory_gets_owner_of_old_directory() {
        let temp_dir = tempfile::tempdir().unwrap();
        let old_dir = temp_dir.path().join("old");
        let new = temp_dir.path().join("new");
        fs::create_dir(&old_dir).unwrap();
        fs::create_dir_all(new.join("state/1")).unwrap();
        // Only root can create a directory for another user.
        let user = if geteuid().is_root() { 7_401 } else { geteuid().as_raw() };
        lchown(&old_dir, Some(user), None).unwrap();

        DataOwner::from_dir(&old_dir).apply_to(&new).unwrap();
        for subdir in ["", "state", "state/1"] {
            assert_eq!(fs::metadata(new.join(subdir)).unwrap().uid(), user, "{subdir}");
        }

        // A missing source directory is not an error.
        DataOwner::from_dir(&temp_dir.path().join("missing")).apply_to(&new).unwrap();
    }
}
