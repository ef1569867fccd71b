//! Builds the settings of a protected node, and saves them. Flags and variables are saved too, so
//! the file alone starts the node. A crash leaves the old or the new file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context as _, Result};
use jeton_server::Config;
use jeton_server::config::{ConfigError, ConfigLayers, KEYS};
use tempfile::NamedTempFile;

use super::address::HostAddress;
use crate::admin::layout::Layout;
use jeton_cli_base::output::exit::UsageError;

/// The container image sets these variables for a single node that only its own host reaches.
const IGNORED_VARIABLES: [&str; 2] = ["JETON_CLIENT_ADVERTISE", "JETON_CLIENT_LISTEN"];

/// The settings that `keys_dir` demands.
const PROTECTIONS: [(&str, &str); 5] = [
    ("client_tls", "require"),
    ("peer_tls", "require"),
    ("access_control", "true"),
    ("encryption_required", "true"),
    ("bootstrap_expect", "0"),
];

/// The value of `backup_changes_every_s` in a new cluster with backups.
const BACKUP_CHANGES_EVERY_S: u64 = 5;

/// Reads the settings file, which may be missing.
pub fn read(path: &Path) -> Result<ConfigLayers> {
    let layers = ConfigLayers::default();
    if path.exists() { layers.with_file(path).map_err(usage_error) } else { Ok(layers) }
}

/// Returns the file's settings, if an earlier setup has written them.
pub fn saved(layers: &ConfigLayers) -> Option<Config> {
    let file = ConfigLayers { file: layers.file.clone(), ..ConfigLayers::default() };
    Some(file.explain().config).filter(|config| !config.keys_dir.as_os_str().is_empty())
}

/// Completes the operator's `layers` with protections, paths and addresses. The result still needs
/// a [`check`].
pub fn build(
    mut layers: ConfigLayers,
    layout: &Layout,
    address: Option<&HostAddress>,
) -> Result<Config> {
    layers.environment.retain(|(name, _)| !IGNORED_VARIABLES.contains(&name.as_str()));
    for (key, value) in PROTECTIONS {
        // A contradicting flag or variable stays, so that the check reports it.
        if !has_override(&layers, key) {
            layers.flags.push((key.to_owned(), value.to_owned()));
        }
    }

    let mut config = parse(&layers)?;
    if !config.access_operators.iter().any(|name| name == jeton_pki::OPERATOR_NAME) {
        config.access_operators.push(jeton_pki::OPERATOR_NAME.to_owned());
    }
    set_paths(&mut config, &layers, layout)?;
    set_addresses(&mut config, &layers, address)?;
    Ok(config)
}

/// Names the settings that differ from their defaults, or that a flag or a variable sets.
pub fn own(config: &Config, layers: &ConfigLayers) -> Vec<&'static str> {
    let defaults = Config::default();
    let keys = KEYS.iter().map(|key| key.name);
    keys.filter(|key| has_override(layers, key) || config.shown(key) != defaults.shown(key))
        .collect()
}

/// Turns continuous backups on if this setup is the first to name a place for backups, and the
/// operator has chosen no interval. Repeating an older release's setup must add no setting.
pub fn enable_continuous_backups(config: &mut Config, layers: &ConfigLayers) {
    let had_place = saved(layers).is_some_and(|saved| !saved.backup_to.is_empty());
    let sources = layers.explain().sources();
    let is_chosen = sources
        .iter()
        .any(|setting| setting.key == "backup_changes_every_s" && setting.origin.is_some());
    if !config.backup_to.is_empty() && !had_place && !is_chosen {
        config.backup_changes_every_s = BACKUP_CHANGES_EVERY_S;
    }
}

/// Fails with a usage error if a node can't start with `config`.
pub fn check(config: &Config) -> Result<()> {
    config.check().map_err(usage_error)
}

/// Edits the settings file so that it loads as `config`.
pub fn save(path: &Path, config: &Config) -> Result<()> {
    let old_text = read(path)?.file.map(|(_, text)| text).unwrap_or_default();
    let text = jeton_server::setup::merge_settings(&old_text, config).map_err(UsageError::error)?;
    replace_file(path, &text).with_context(|| format!("{} can't be written", path.display()))
}

/// Returns the file with the disk key, unless the operator has named another source.
pub fn default_disk_key(config: &Config) -> Option<PathBuf> {
    let path = config.keys_dir.join("disk.key");
    let is_used = config.encryption_keys.first().is_none_or(|key| *key == key_source(&path));
    is_used.then_some(path)
}

/// Returns a folder or a file as an absolute path, and a bucket's URL unchanged.
pub fn absolute_place(place: &str) -> io::Result<String> {
    if place.is_empty() || place.contains(':') && !Path::new(place).exists() {
        return Ok(place.to_owned());
    }
    Ok(absolute(place)?.display().to_string())
}

/// Merges the layers, without checking the constraints between settings.
fn parse(layers: &ConfigLayers) -> Result<Config> {
    let report = layers.explain();
    match report.faults.into_iter().find(|fault| !matches!(fault, ConfigError::Invalid { .. })) {
        Some(fault) => Err(usage_error(fault)),
        None => Ok(report.config),
    }
}

/// Returns whether a flag or a variable sets `key`.
fn has_override(layers: &ConfigLayers, key: &str) -> bool {
    let variable = Config::env_name(key);
    layers.flags.iter().any(|(flag, _)| flag == key)
        || layers.environment.iter().any(|(name, _)| *name == variable)
}

fn set_paths(config: &mut Config, layers: &ConfigLayers, layout: &Layout) -> Result<()> {
    if config.data_dir == Config::default().data_dir && !has_override(layers, "data_dir") {
        config.data_dir.clone_from(&layout.data_dir);
    }
    if config.keys_dir.as_os_str().is_empty() {
        config.keys_dir.clone_from(&layout.keys_dir);
    }
    config.data_dir = absolute(&config.data_dir).context("data_dir is invalid")?;
    config.keys_dir = absolute(&config.keys_dir)?;
    config.backup_to = absolute_place(&config.backup_to)?;

    if config.encryption_keys.is_empty() {
        config.encryption_keys =
            Vec::from_iter(default_disk_key(config).as_deref().map(key_source));
    }
    for source in &mut config.encryption_keys {
        if let Some(Ok(path)) = source.strip_prefix("file:").map(absolute) {
            *source = key_source(&path);
        }
    }
    Ok(())
}

fn set_addresses(
    config: &mut Config,
    layers: &ConfigLayers,
    address: Option<&HostAddress>,
) -> Result<()> {
    let saved = saved(layers);
    let merged = config.clone();
    // The addresses of an earlier setup follow a new --address. Those of a handwritten file stay.
    let is_given = |key: &str| {
        has_override(layers, key)
            || (saved.is_none() && merged.shown(key) != Config::default().shown(key))
    };
    let address = match address {
        Some(address) => address.clone(),
        None => HostAddress::find(config, &is_given)?,
    };
    if saved.as_ref().is_some_and(|saved| saved.client_advertise == address.for_clients(config)) {
        return Ok(());
    }
    address.apply_to(config, &is_given)
}

/// Returns the entry of `encryption_keys` for a file.
pub fn key_source(path: &Path) -> String {
    format!("file:{}", path.display())
}

fn usage_error(error: ConfigError) -> anyhow::Error {
    UsageError::error(format!("{:#}", anyhow::Error::new(error)))
}

/// Replaces a file atomically. Keeps its owner and mode, on which the service's user depends.
fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let directory = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory)?;
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    if let Ok(old) = fs::metadata(&path) {
        if rustix::process::geteuid().is_root() {
            fchown(file.as_file(), Some(old.uid()), Some(old.gid()))?;
        }
        file.as_file().set_permissions(old.permissions())?;
    }
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::options().read(true).open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Builds, checks and saves the settings in `dir`, with the image's variable.
    fn set_up(dir: &Path, address: Option<&str>, flag: Option<(&str, &str)>) -> Result<Config> {
        let layout = Layout::find(Some(dir))?;
        let mut layers = read(&layout.settings)?;
        layers.flags.extend(flag.map(|(key, value)| (key.to_owned(), value.to_owned())));
        layers.environment.push((IGNORED_VARIABLES[0].to_owned(), "127.0.0.1:7401".to_owned()));
        let address = address.map(|text| HostAddress::parse(text).unwrap());
        let config = build(layers, &layout, address.as_ref())?;
        check(&config)?;
        save(&layout.settings, &config)?;
        Ok(read(&layout.settings)?.load()?)
    }

    #[test]
    fn first_setup_with_backups_turns_continuous_backups_on() {
        let interval_after = |text: &str| {
            let file = Some(("jeton.toml".into(), text.to_owned()));
            let layers = ConfigLayers { file, ..ConfigLayers::default() };
            let mut config = parse(&layers).unwrap();
            enable_continuous_backups(&mut config, &layers);
            config.backup_changes_every_s
        };
        assert_eq!(interval_after("backup_to = '/backups'"), 5);
        assert_eq!(interval_after(""), 0);
        assert_eq!(interval_after("backup_to = '/backups'\nbackup_changes_every_s = 0"), 0);
        assert_eq!(interval_after("backup_to = '/backups'\nkeys_dir = '/keys'"), 0);
    }

    #[test]
    fn repetition_keeps_the_settings_and_a_new_address_moves_both_ports() {
        let dir = tempfile::tempdir().unwrap();
        let peer_flag = Some(("peer_listen", "127.0.0.1:9000"));
        let first = set_up(dir.path(), Some("127.0.0.1:8000"), peer_flag).unwrap();
        assert_eq!(first.peer_advertise, "127.0.0.1:9000");
        assert_eq!(first.data_dir, dir.path().join("data"));
        assert_eq!(set_up(dir.path(), None, None).unwrap(), first);

        let moved = set_up(dir.path(), Some("db.example"), None).unwrap();
        assert_eq!(moved.client_listen.to_string(), "0.0.0.0:8000");
        assert_eq!(moved.peer_advertise, "db.example:8001");
    }

    #[test]
    fn flag_that_is_invalid_or_removes_a_protection_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (key, value) in [("access_control", "false"), ("backup_keep", "many")] {
            let error = set_up(dir.path(), Some("localhost"), Some((key, value))).unwrap_err();
            assert!(error.to_string().contains(key), "{error}");
        }
    }

    #[test]
    fn settings_file_keeps_its_mode() {
        let file = NamedTempFile::new().unwrap();
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o640)).unwrap();
        replace_file(file.path(), "console = true\n").unwrap();
        assert_eq!(fs::metadata(file.path()).unwrap().mode() & 0o777, 0o640);
    }
}
