//! Where `jeton init` and `jeton join` put a node's settings, data and keys.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use jeton_cli_base::output::exit::UsageError;

pub use jeton_cli_base::input::profiles::DIR_VAR;

const DEFAULT_DIR: &str = "jeton-node";
pub const PACKAGE_SETTINGS: &str = "/etc/jeton.toml";

/// The absolute paths of a node's files, which may not exist yet.
#[derive(Debug, Clone)]
pub struct Layout {
    pub settings: PathBuf,
    pub data_dir: PathBuf,
    pub keys_dir: PathBuf,
    /// The node's folder, or `None` if systemd runs the node from the package.
    pub dir: Option<PathBuf>,
}

impl Layout {
    /// Chooses the first that applies: `dir`, `JETON_DIR`, the package's paths, `./jeton-node`.
    pub fn find(dir: Option<&Path>) -> Result<Self> {
        let variable = std::env::var_os(DIR_VAR).filter(|value| !value.is_empty());
        match dir.or(variable.as_deref().map(Path::new)) {
            Some(dir) => Self::from_dir(dir),
            None if can_use_package() => Ok(Self {
                settings: PACKAGE_SETTINGS.into(),
                data_dir: "/var/lib/jeton".into(),
                keys_dir: "/var/lib/jeton-keys".into(),
                dir: None,
            }),
            None => Self::from_dir(Path::new(DEFAULT_DIR)),
        }
    }

    fn from_dir(dir: &Path) -> Result<Self> {
        let dir = std::path::absolute(dir).context("give --dir as an absolute path")?;
        let layout = Self {
            settings: dir.join("jeton.toml"),
            data_dir: dir.join("data"),
            keys_dir: dir.join("keys"),
            dir: Some(dir),
        };
        layout.check_owners()?;
        Ok(layout)
    }

    /// Refuses a node's folder that another user may have prepared, as in `/tmp`. Its settings
    /// could name a command, or its keys could be known.
    pub fn check_owners(&self) -> Result<()> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let user = rustix::process::geteuid().as_raw();
        for path in [dir, &self.settings, &self.keys_dir] {
            let mut link_and_target = path.symlink_metadata().into_iter().chain(path.metadata());
            if link_and_target.any(|file| !is_trusted_owner(user, file.uid(), file.gid())) {
                return Err(UsageError::error(format!(
                    "{} belongs to another user: run the command as that user, or choose another \
                     --dir",
                    path.display()
                )));
            }
        }
        Ok(())
    }
}

/// Root's group counts as root, because the container image shares its folders through that group.
fn is_trusted_owner(user: u32, owner: u32, group: u32) -> bool {
    owner == user || owner == 0 || group == 0
}

fn can_use_package() -> bool {
    rustix::process::geteuid().is_root()
        && Path::new("/run/systemd/system").exists()
        && Path::new(PACKAGE_SETTINGS).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_user_and_root_are_trusted_owners() {
        assert!(is_trusted_owner(1000, 1000, 1000));
        assert!(is_trusted_owner(1000, 0, 1000));
        assert!(is_trusted_owner(1000, 7401, 0));
        assert!(!is_trusted_owner(1000, 1001, 1000));
        assert!(!is_trusted_owner(0, 1001, 1001));
    }
}
