//! Takes the data and the shared settings from the backups, for `jeton init --restore`.
//!
//! While the restore runs, a marker in `keys_dir` names the data directory, which was empty before.
//! After a crash, only a directory that the marker names is emptied again. Before the marker
//! is removed, a receipt records the flags, so that a repeated command can't ignore other ones.

mod original;
mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Args;
use jeton_core::ids::{ClusterId, DurationMs, UnixMs};
use jeton_server::Config;
use jeton_server::keys::NodeKeys;
use jeton_server::offline::{self, RestoreOptions};
use jeton_server::setup::{self, has_member_data};

use super::host::{Host, check_empty, data_entries};
use crate::admin::crash_point;
use crate::node::backup::passphrase::PassphraseArgs;
use crate::node::backup::{merge, restore_output};
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{CliOutput, OutputFormat, file, print_stderr, time};
pub use original::isolate_drill;
pub use source::FetchedBackup;

const MARKER_FILE: &str = "restoring";
/// Holds the id of the backup's cluster, a space, and the flags of the restore.
const RECEIPT_FILE: &str = "restored";
/// The default of `jeton backup restore --proofs-live`.
const PROOF_LIFETIME: DurationMs = DurationMs(86_400_000);

const REPEAT_ADVICE: &str = "To add settings, stop the node, and repeat this command with them as \
    flags, before applications connect or other hosts join.";

/// The options of `jeton init --restore`.
#[derive(Debug, Default, Args)]
#[command(mut_arg("passphrase_file", |arg| arg.requires("restore")))]
pub struct RestoreArgs {
    /// Practise the restore while the cluster runs. The copy sends no events, and only reads the
    /// place of the backups.
    #[arg(long, requires = "restore")]
    pub drill: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Keep all logins. TIME must be the backup's time, which jeton backup merge prints. Logins
    /// that ended after that time are valid again.
    #[arg(long, value_name = "TIME", value_parser = time::parse, requires = "restore")]
    keep_logins_as_of: Option<UnixMs>,
    /// The cluster to restore, if several have backups in that place.
    #[arg(long, value_name = "ID", requires = "restore")]
    cluster: Option<String>,
    /// Stop before a missing or damaged file, whose error names this number.
    #[arg(long, value_name = "INDEX", requires = "restore")]
    before: Option<u64>,
    /// Revoke the backup's API keys and other credentials. Applications then need new strings.
    #[arg(long, requires = "restore")]
    end_credentials: bool,
}

impl RestoreArgs {
    /// Returns the flags that decide what is restored, in one spelling.
    fn flags(&self, place: &str) -> String {
        let flags = [
            Some(format!("--restore {place}")),
            self.keep_logins_as_of.map(|at| format!("--keep-logins-as-of {}", time::format(at.0))),
            self.cluster.as_ref().map(|id| format!("--cluster {id}")),
            self.before.map(|index| format!("--before {index}")),
            self.end_credentials.then(|| "--end-credentials".to_owned()),
            self.drill.then(|| "--drill".to_owned()),
        ];
        flags.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

impl FetchedBackup {
    /// Returns the value for `--keep-logins-as-of`, if the operator has accepted the backup's time.
    pub fn accepted_time(&self, args: &RestoreArgs) -> Result<Option<UnixMs>> {
        let made_at = self.header.made_at;
        match args.keep_logins_as_of {
            None => Ok(None),
            // During a drill, the original keeps storing files.
            Some(time) if self.header.is_made_at(time) || args.drill && time < made_at => {
                Ok(Some(made_at))
            }
            Some(_) => Err(merge::wrong_time_error(made_at)),
        }
    }

    /// Adds the settings of the backup's cluster to those of the host, and names any that are lost.
    pub fn adopt_settings(&self, host: &mut Host, args: &RestoreArgs) -> Result<()> {
        let original = self.header.cluster.to_string();
        if args.drill && !host.config.other_clusters.contains(&original) {
            host.config.other_clusters.push(original);
        }
        let Some(text) = &self.settings else {
            print_stderr(&format!(
                "warning: the backup lacks the old cluster's settings, so repeat them all. Without \
                 its redis_subjects, logouts miss Redis sessions. {REPEAT_ADVICE}"
            ));
            return Ok(());
        };

        let mut restored = setup::apply_stored_settings(&mut host.config, text, &host.own_settings)
            .map_err(UsageError::error)?;
        restored.missing.retain(|name| !(args.drill && name.starts_with("backup_")));
        if !restored.applied.is_empty() {
            print_stderr(&format!("Settings from the backups: {}.", restored.applied.join(", ")));
        }
        if !restored.missing.is_empty() {
            print_stderr(&format!(
                "warning: the old leader also had settings that are not restored: {}. \
                 {REPEAT_ADVICE}",
                restored.missing.join(", ")
            ));
        }
        Ok(())
    }

    /// Makes the host's data directory from the backup, and returns the report's JSON. Prints the
    /// report's text at once, because a repeated command can't show it again.
    pub fn restore(self, host: &Host, place: &str, args: &RestoreArgs) -> Result<CliOutput> {
        let config = &host.config;
        let options = RestoreOptions {
            data_dir: config.data_dir.clone(),
            peer_addr: config.peer_advertise.clone(),
            client_addr: config.client_advertise.clone(),
            keep: BTreeSet::new(),
            keep_logins_as_of: self.accepted_time(args)?,
            ends_credentials: args.end_credentials,
            proof_lifetime: PROOF_LIFETIME,
            encryption_keys: host.disk_keys.clone(),
        };
        host.check_stopped("the data")?;
        for warning in &self.warnings {
            print_stderr(&format!("warning: {warning}"));
        }
        begin(config)?;
        let restored = offline::restore(&self.file, self.passphrase.as_ref(), &options)?;
        crash_point::after("restored");
        // Once the marker is gone, a repeated command fetches no settings.
        host.save_settings()?;
        save_receipt(config, restored.backup.header.cluster, &args.flags(place))?;

        let report = restore_output("READ", &restored, &options);
        print_stderr(&OutputFormat::Table.text(&report)?);
        end(config)?;
        Ok(report.json_only())
    }
}

/// Fails if `place` is a folder that can't be listed, which would look like a wrong secret.
fn check_place(place: &str) -> Result<()> {
    if Path::new(place).is_absolute() {
        fs::read_dir(place).with_context(|| format!("{place} can't be read (check --restore)"))?;
    }
    Ok(())
}

/// Returns whether an earlier attempt has completed the data directory.
pub fn is_done(config: &Config, keys: &NodeKeys) -> bool {
    keys.cluster.is_some() || (has_member_data(&config.data_dir) && !is_marked(config))
}

/// Fails unless the completed restore had the same flags. Returns a notice for the operator.
pub fn check_repeat(config: &Config, place: &str, args: &RestoreArgs) -> Result<String> {
    let advice = format!(
        "To restore again, which loses all writes since, stop all nodes, remove {} and {}, and \
         repeat this command with --cluster",
        config.data_dir.display(),
        config.keys_dir.display()
    );
    let path = config.keys_dir.join(RECEIPT_FILE);
    let unreadable = || {
        format!(
            "this node was restored earlier, but its flags can't be read from {}. To keep the \
             node, start it with jeton server. {advice} and the old cluster's id",
            path.display()
        )
    };
    let receipt = fs::read_to_string(&path).with_context(unreadable)?;
    let (old_cluster, flags) = receipt.split_once(' ').with_context(unreadable)?;

    let cluster = args.cluster.as_deref().unwrap_or(old_cluster);
    if flags != args.flags(place) {
        return Err(UsageError::error(format!(
            "this node was restored with other flags, so this command has restored nothing, and \
             ended no login or credential. To keep the node, give {flags}. {advice} {cluster}"
        )));
    }
    Ok(format!("This node was restored earlier, and keeps its data. {advice} {cluster}."))
}

/// Returns whether the completed restore was a drill.
pub fn was_drill(config: &Config) -> bool {
    let receipt = fs::read_to_string(config.keys_dir.join(RECEIPT_FILE));
    receipt.is_ok_and(|receipt| receipt.ends_with(" --drill"))
}

fn save_receipt(config: &Config, old_cluster: ClusterId, flags: &str) -> Result<()> {
    file::replace(&config.keys_dir.join(RECEIPT_FILE), &format!("{old_cluster} {flags}"))
}

/// Removes what an interrupted restore has left, and marks the empty data directory.
fn begin(config: &Config) -> Result<()> {
    if is_marked(config) {
        data_entries(&config.data_dir)?.iter().try_for_each(|path| remove(path))?;
    }
    check_empty(&config.data_dir)?;
    file::replace(&config.keys_dir.join(MARKER_FILE), &config.data_dir.to_string_lossy())
}

fn end(config: &Config) -> Result<()> {
    remove(&config.keys_dir.join(MARKER_FILE))?;
    Ok(fs::File::options().read(true).open(&config.keys_dir)?.sync_all()?)
}

fn is_marked(config: &Config) -> bool {
    let marker = fs::read_to_string(config.keys_dir.join(MARKER_FILE));
    marker.is_ok_and(|path| Path::new(&path) == config.data_dir)
}

#[allow(clippy::disallowed_methods, reason = "the command line is never simulated")]
fn remove(path: &Path) -> Result<()> {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    result.with_context(|| format!("{} can't be removed", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_folder_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().to_str().unwrap();
        check_place(folder).unwrap();
        check_place("s3://bucket/jeton").unwrap();
        assert!(check_place(&format!("{folder}/missing")).is_err());
    }

    #[test]
    fn restore_is_repeated_only_with_the_same_flags() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.keys_dir = dir.path().to_owned();
        let cluster = ClusterId([7; 16]);
        let first = || RestoreArgs { keep_logins_as_of: Some(UnixMs(0)), ..RestoreArgs::default() };
        assert!(check_repeat(&config, "/backups", &first()).is_err());

        save_receipt(&config, cluster, &first().flags("/backups")).unwrap();
        check_repeat(&config, "/backups", &first()).unwrap();
        assert!(check_repeat(&config, "/other", &first()).is_err());
        for args in [
            RestoreArgs { end_credentials: true, ..first() },
            RestoreArgs { keep_logins_as_of: None, ..first() },
            RestoreArgs { keep_logins_as_of: Some(UnixMs(1_000)), ..first() },
            RestoreArgs { cluster: Some(cluster.to_string()), ..first() },
            RestoreArgs { before: Some(9), ..first() },
            RestoreArgs { drill: true, ..first() },
        ] {
            let error = check_repeat(&config, "/backups", &args).unwrap_err().to_string();
            assert!(error.ends_with(&format!("--cluster {cluster}")), "{error}");
        }
    }

    #[test]
    fn only_the_directory_of_an_interrupted_restore_is_emptied() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.keys_dir = dir.path().to_owned();
        config.data_dir = dir.path().join("data");
        let mut other = config.clone();
        other.data_dir = dir.path().join("other");
        let fill = |config: &Config| fs::create_dir_all(config.data_dir.join("log")).unwrap();

        fs::create_dir_all(config.data_dir.join("lost+found")).unwrap();
        begin(&config).unwrap();
        fill(&config);
        fill(&other);
        assert!(begin(&other).is_err());
        begin(&config).unwrap();
        assert!(!config.data_dir.join("log").exists());

        fill(&config);
        end(&config).unwrap();
        assert!(begin(&config).is_err());
    }
}
