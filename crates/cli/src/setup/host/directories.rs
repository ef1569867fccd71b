//! Decides whether a setup may use the directories for keys and data, and prepares the former.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use jeton_server::Config;
use jeton_server::keys::{NodeKeys, SetupKind};
use jeton_server::setup::{has_member_data, is_older_copy};
use zeroize::Zeroizing;

use crate::setup::settings;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::file;

/// How the names begin that Jeton's commands, finished or not, leave in `keys_dir`.
const OWN_NAME_PREFIXES: [&str; 8] =
    ["disk.key", "keys.new", "ca.pem", "restoring", "restored", "rekeying", "download-", ".tmp"];

/// Creates `keys_dir` durably, and locks it until the returned file is closed.
pub fn lock(keys_dir: &Path) -> Result<File> {
    let name = keys_dir.display();
    let directory = create_private_dir(keys_dir)
        .with_context(|| format!("{name} can't be used (run this as its owner, or add --dir)"))?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => {
            bail!("another jeton init or jeton join is using {name}: wait until it ends")
        }
        Err(TryLockError::Error(error)) => bail!("{name} can't be locked: {error}"),
    }
}

/// Returns whether an earlier attempt has written the node's keys.
pub fn has_keys_file(config: &Config) -> bool {
    config.keys_dir.join("keys").exists()
}

/// Fails if a new `keys_dir` serves another purpose, because the setup changes its mode and owner.
pub fn check_no_foreign_files(config: &Config) -> Result<()> {
    let is_own = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        OWN_NAME_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || config.encryption_keys.contains(&settings::key_source(path))
    };
    match data_entries(&config.keys_dir)?.iter().find(|path| !is_own(path)) {
        Some(path) => Err(UsageError::error(format!(
            "the node's keys need a folder of their own: move {} away, or choose another \
             --keys-dir",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Generates the disk key, unless it exists or comes from another source.
pub fn create_disk_key(config: &Config) -> Result<()> {
    let Some(path) = settings::default_disk_key(config).filter(|path| !path.exists()) else {
        return Ok(());
    };
    let digits = jeton_pki::random_secret()?.map(|byte| format!("{byte:02x}"));
    file::create(&path, &Zeroizing::new(digits.concat()))
}

/// Lists `data_dir`, which may be missing, without the folder that every new volume has.
pub fn data_entries(data_dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        result => result.with_context(|| format!("{} can't be read", data_dir.display()))?,
    };
    let entries = entries.collect::<io::Result<Vec<_>>>()?;
    Ok(entries
        .iter()
        .map(fs::DirEntry::path)
        .filter(|path| !path.ends_with("lost+found"))
        .collect())
}

/// Fails if `data_dir` has any content.
pub fn check_empty(data_dir: &Path) -> Result<()> {
    if data_entries(data_dir)?.is_empty() {
        return Ok(());
    }
    Err(UsageError::error(format!(
        "{} is not empty, and may hold another node's data: move its content away, or choose \
         another place with --dir",
        data_dir.display()
    )))
}

/// Fails if `config` would leave the node's data behind in the directory that `saved` names.
pub fn check_data_stays(config: &Config, saved: Option<&Config>) -> Result<()> {
    let Some(saved) = saved.filter(|saved| has_member_data(&saved.data_dir)) else { return Ok(()) };
    let content = if !has_member_data(&config.data_dir) {
        "none of it"
    } else if is_older_copy(&config.data_dir, &saved.data_dir) {
        "an older copy"
    } else {
        return Ok(());
    };
    Err(UsageError::error(format!(
        "this node's data is in {}, and {} has {content}: leave data_dir as it is, or stop the \
         node and move the data first",
        saved.data_dir.display(),
        config.data_dir.display()
    )))
}

/// Fails unless a command of this `kind` may continue the setup that has written `keys`.
pub fn check_can_continue(config: &Config, keys: &NodeKeys, kind: SetupKind) -> Result<()> {
    let keys_dir = config.keys_dir.display();
    let data_dir = config.data_dir.display();
    if keys.cluster.is_some() && !has_member_data(&config.data_dir) {
        return Err(UsageError::error(format!(
            "this node was a member, but {data_dir} has no data. If you have moved the data, give \
             --data-dir. If it is lost, move {keys_dir} aside. Then replace this node (jeton \
             invite --replace), or restore the cluster"
        )));
    }
    // A script that begins with `init` must keep working once its host has been replaced.
    let only_starts_member = kind == SetupKind::Init && keys.cluster.is_some();
    if keys.kind != kind && !only_starts_member {
        let command = match keys.kind {
            SetupKind::Init => "jeton init",
            SetupKind::Restore => "jeton init --restore",
            SetupKind::Join => "jeton join",
        };
        return Err(UsageError::error(format!(
            "this node was set up with {command}: repeat that command. To discard the node \
             instead, stop it, and move {data_dir} and {keys_dir} aside"
        )));
    }
    Ok(())
}

fn create_private_dir(path: &Path) -> io::Result<File> {
    let open = |dir: &Path| File::options().read(true).open(dir);
    let new_count = path.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for parent in path.ancestors().skip(1).take(new_count) {
        open(parent)?.sync_all()?;
    }
    open(path)
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::ClusterId;

    use super::*;

    fn config_in(dir: &Path) -> Config {
        let mut config = Config::default();
        config.data_dir = dir.join("data");
        config.keys_dir = dir.join("keys");
        config
    }

    #[test]
    fn second_setup_gets_no_lock_and_no_new_disk_key() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(dir.path());
        let _lock = lock(&config.keys_dir).unwrap();
        assert!(lock(&config.keys_dir).is_err());

        let disk_key = || {
            create_disk_key(&config).unwrap();
            fs::read_to_string(config.keys_dir.join("disk.key")).unwrap()
        };
        let first = disk_key();
        assert_eq!(first.len(), 64);
        assert_eq!(disk_key(), first);
    }

    #[test]
    fn folder_with_foreign_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(dir.path());
        let _lock = lock(&config.keys_dir).unwrap();
        create_disk_key(&config).unwrap();
        check_no_foreign_files(&config).unwrap();

        file::create(&config.keys_dir.join("web.key"), "").unwrap();
        assert!(check_no_foreign_files(&config).is_err());
    }

    #[test]
    fn other_command_and_emptied_member_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let config = config_in(dir.path());
        let mut keys = NodeKeys::generate(SetupKind::Init).unwrap();
        check_can_continue(&config, &keys, SetupKind::Init).unwrap();
        assert!(check_can_continue(&config, &keys, SetupKind::Join).is_err());

        keys.cluster = Some(ClusterId([1; 16]));
        let error = check_can_continue(&config, &keys, SetupKind::Init).unwrap_err();
        assert!(error.to_string().contains("invite --replace"), "{error}");
    }
}
