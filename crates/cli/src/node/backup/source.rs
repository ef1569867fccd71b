//! Opens a backup for reading. A backup is read more than once, so data from a pipe is spooled to
//! an anonymous temporary file.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::passphrase::PassphraseArgs;
use jeton_cli_base::output::exit::UsageError;

/// The path that denotes standard input or output.
pub const STDIO_PATH: &str = "-";

/// A backup that can be read more than once, even if it came from a pipe.
pub struct BackupSource {
    path: PathBuf,
    /// The temporary copy of piped data, deleted on drop.
    _spool: Option<File>,
}

impl BackupSource {
    /// Opens the backup at `path`. Copies standard input or a pipe to a temporary file first. Fails
    /// if the backup and its passphrase would both come from standard input.
    pub fn open(path: &Path, passphrase_args: &PassphraseArgs) -> anyhow::Result<Self> {
        let is_stdin = path == Path::new(STDIO_PATH);
        if is_stdin && passphrase_args.passphrase_file.as_deref() == Some(path) {
            return Err(UsageError::error(
                "backup and passphrase can't both come from standard input: name a file for one",
            ));
        }

        let is_pipe_or_device =
            || path.metadata().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir());
        if !is_stdin && !is_pipe_or_device() {
            return Ok(Self { path: path.to_owned(), _spool: None });
        }

        let mut spool = tempfile::tempfile().context("can't store the data from standard input")?;
        let copy_result = if is_stdin {
            io::copy(&mut io::stdin(), &mut spool)
        } else {
            let open_result = std::fs::OpenOptions::new().read(true).open(path);
            open_result.and_then(|mut pipe| io::copy(&mut pipe, &mut spool))
        };
        let temp_dir = std::env::temp_dir();
        copy_result.with_context(|| {
            format!("can't copy {} to {} (TMPDIR)", path.display(), temp_dir.display())
        })?;

        // The temporary file has no name, so it can only be reopened through its descriptor.
        let path = PathBuf::from(format!("/dev/fd/{}", spool.as_raw_fd()));
        Ok(Self { path, _spool: Some(spool) })
    }

    /// Returns the path under which the backup can be opened.
    pub fn path(&self) -> &Path {
        &self.path
    }
}
