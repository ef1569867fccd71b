//! Opens what `--restore` names: the newest backup in a place, or one file.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use jeton_core::backup::BackupHeader;
use jeton_server::keys::SharedKeys;
use jeton_server::offline::{
    self, MergeError, MergeRequest, OfflineError, OperatorKeys, Passphrase,
};
use jeton_server::passphrase::TypedPassphrase;
use jeton_server::setup;
use tempfile::TempDir;

use super::{RestoreArgs, original};
use crate::node::backup::merge;
use crate::setup::backups::create_scratch;
use crate::setup::host::Host;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::progress;

/// An intact backup whose cluster no longer runs, or is not disturbed by a drill.
pub struct FetchedBackup {
    pub file: PathBuf,
    /// The passphrase or key that opens the file, unless it is not encrypted.
    pub passphrase: Option<Passphrase>,
    pub header: BackupHeader,
    /// The old cluster's settings, if it has stored them.
    pub settings: Option<String>,
    pub warnings: Vec<String>,
    /// Contains the file if it was downloaded or merged.
    _scratch: Option<TempDir>,
}

impl FetchedBackup {
    /// Opens `source` with the `shared` keys, or with the passphrase in `args`.
    pub async fn open(
        host: &Host,
        shared: &SharedKeys,
        source: &str,
        args: &RestoreArgs,
    ) -> Result<Self> {
        let backup = if Path::new(source).is_file() {
            Self::from_file(host, shared, Path::new(source), args)?
        } else {
            Box::pin(Self::newest(host, shared, source, args)).await?
        };
        if !args.drill {
            original::check_no_member_responds(&backup.header, shared).await?;
        }
        Ok(backup)
    }

    /// Fetches the newest backup in `place` that the `shared` keys open, with all later changes.
    async fn newest(
        host: &Host,
        shared: &SharedKeys,
        place: &str,
        args: &RestoreArgs,
    ) -> Result<Self> {
        super::check_place(place)?;
        if args.passphrase.passphrase_file.is_some() {
            return Err(UsageError::error(
                "--passphrase-file is for a single backup: give its file to --restore. To make one \
                 from automatic backups, run jeton backup merge",
            ));
        }
        progress("looking for the newest backup");
        let config = &host.config;
        let watch = original::PlaceWatch::begin(config, shared, place).await?;

        let passphrase = cluster_passphrase(shared)?;
        let scratch = create_scratch(config)?;
        let to = scratch.path().join("merged.backup");
        let request = MergeRequest {
            place,
            cluster: args.cluster.as_deref(),
            before: args.before,
            passphrase: passphrase.clone(),
            keys: OperatorKeys::default(),
            ends_logins: args.keep_logins_as_of.is_none(),
            scratch_dir: scratch.path(),
            to: &to,
        };
        let merged = merge::merge_with_progress(config, Some(shared), &request).await;
        let merged = merged.map_err(|error| match error {
            MergeError::NoBackup(cause) if args.before.is_none() => MergeError::NoBackup(format!(
                "no backup there opens with this recovery secret: check --restore and --cluster. \
                 Backups from before a rekey need the older secret. For a backup that you have \
                 made by hand, name its file ({cause})"
            )),
            other => other,
        });
        let merged = merged.map_err(merge::to_cli_error)?;
        if !args.drill {
            watch.check_no_new_files(merged.header.cluster).await?;
        }

        let settings_dir = create_scratch(config)?;
        let settings =
            setup::fetch_settings(config, shared, place, &merged, settings_dir.path()).await;
        Ok(Self {
            file: merged.file,
            passphrase: passphrase.typed(),
            header: merged.header,
            settings: settings.map_err(anyhow::Error::msg)?,
            warnings: merged.warnings,
            _scratch: Some(scratch),
        })
    }

    /// Verifies a file from `jeton backup create` or `jeton backup merge`.
    fn from_file(
        host: &Host,
        shared: &SharedKeys,
        file: &Path,
        args: &RestoreArgs,
    ) -> Result<Self> {
        if args.cluster.is_some() || args.before.is_some() {
            return Err(UsageError::error(
                "--cluster and --before choose among automatic backups: remove them, or give their \
                 folder to --restore",
            ));
        }
        progress(&format!("reading all of {}", file.display()));
        let verify = |passphrase: Option<&Passphrase>| {
            offline::verify(file, passphrase).map(|backup| (backup.header, passphrase.cloned()))
        };
        let no_keys = OperatorKeys::default();
        let (header, passphrase) = match args.passphrase.read()?.open(&no_keys, verify) {
            Err(error @ OfflineError::Encrypted { key: None, .. }) => {
                match cluster_passphrase(shared)?.open(&no_keys, verify) {
                    Err(other) if other.is_wrong_passphrase() => {
                        return Err(anyhow::Error::new(error)
                            .context("the recovery secret doesn't open the backup"));
                    }
                    result => result?,
                }
            }
            Err(OfflineError::Encrypted { .. }) => {
                offline::with_keys(None, &host.disk_keys, verify)?
            }
            result => result?,
        };

        let warning = "the backup is not encrypted: anyone could have made or changed it";
        Ok(Self {
            file: file.to_owned(),
            warnings: Vec::from_iter(passphrase.is_none().then(|| warning.to_owned())),
            passphrase,
            header,
            settings: None,
            _scratch: None,
        })
    }
}

fn cluster_passphrase(shared: &SharedKeys) -> Result<TypedPassphrase> {
    TypedPassphrase::parse(shared.backup_passphrase.as_bytes())
        .map_err(|_| anyhow!("the cluster's keys have no passphrase for backups"))
}
