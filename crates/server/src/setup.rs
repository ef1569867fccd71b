//! What `jeton init`, `jeton join` and `jeton backup merge` need to know about settings and backups
//! before a node runs. Errors are messages for the operator.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use jeton_core::backup::BackupHeader;
use jeton_storage::data_dir::{DataDir, boot_history};
use jeton_storage::disk::RealDisk;
use jeton_tls::Dialer;
use tokio::sync::watch;

use crate::backups::offline::{MergeError, MergeProgress, MergeRequest, MergedBackup, Passphrase};
use crate::backups::{BackupSettings, BackupStorage};
use crate::config::Config;
use crate::former_clusters::{ProbeResult, probe, trusting_dialer};
use crate::keys::SharedKeys;
use crate::start_check::{describe, read_token_keys};

pub use crate::backups::{NewestFiles, bucket_options, bucket_variables, merge_bucket_variables};
pub use crate::config::restore::RestoredSettings;
pub use crate::config::setup::{apply_join_settings, merge_settings};

/// Returns whether `data_dir` belongs to a member of a cluster.
#[must_use]
pub fn has_member_data(data_dir: &Path) -> bool {
    jeton_raft::is_member_dir(data_dir)
}

/// Returns whether the node of `original` has been started since `copy` was made from it.
#[must_use]
pub fn is_older_copy(copy: &Path, original: &Path) -> bool {
    let read = |path: &Path| {
        let dir = DataDir::open_to_read(Arc::new(RealDisk), path).ok()?;
        Some((dir.current_stamp()?.cluster, boot_history::read(&dir).ok()??.boot_ids))
    };
    // The start reports a directory that can't be read.
    let Some(((cluster, boot_ids), (original_cluster, original_ids))) =
        read(copy).zip(read(original))
    else {
        return false;
    };
    cluster == original_cluster && original_ids.last().is_some_and(|id| !boot_ids.contains(id))
}

/// Tests reading and writing the place in `backup_to`, and creates its folder. Does nothing if that
/// setting is empty. Temporary files go into the directory `scratch`.
///
/// # Errors
/// Fails if the destination is invalid or unreachable, or refuses this user.
pub async fn test_destination(
    config: &Config,
    shared: &SharedKeys,
    scratch: &Path,
) -> Result<(), String> {
    match BackupStorage::without_node(&config.backup_settings(Some(shared)), scratch)? {
        Some(storage) => storage.test_access().await,
        None => Ok(()),
    }
}

/// Lists the newest files of each cluster that has backups in `place`.
///
/// # Errors
/// Fails if the storage does.
pub async fn newest_files(
    config: &Config,
    shared: &SharedKeys,
    place: &str,
) -> Result<Vec<NewestFiles>, String> {
    open_place(config, Some(shared), place, &config.keys_dir)?.newest_files().await
}

/// Returns the address of a member of the backup's cluster at which a node still responds.
pub async fn find_running_member(backup: &BackupHeader, shared: &SharedKeys) -> Option<String> {
    let responses = backup.members.iter().map(async |address| {
        // Any node with this CA accepts the same connection strings, whatever its cluster's id is.
        let with_tls = async { probe(trusting_dialer(shared)?, address, backup.cluster).await };
        let (with_tls, plain) =
            tokio::join!(with_tls, probe(Dialer::plain(), address, backup.cluster));
        let responds =
            with_tls.is_some() || plain.is_some_and(|node| node != ProbeResult::OtherCluster);
        responds.then(|| address.clone())
    });
    join_all(responses).await.into_iter().flatten().next()
}

/// Makes one backup from the newest stored backup and all later change files. `config` and `shared`
/// have the settings and the credentials for a bucket.
///
/// # Errors
/// [`MergeError`].
pub async fn merge_stored(
    config: &Config,
    shared: Option<&SharedKeys>,
    request: &MergeRequest<'_>,
    progress: &watch::Sender<MergeProgress>,
) -> Result<MergedBackup, MergeError> {
    let storage = open_place(config, shared, request.place, request.scratch_dir)
        .map_err(MergeError::Request)?;
    storage.merge_newest(request, progress).await
}

/// Returns the settings that the cluster of `backup` has stored in `place`, if there are any.
/// Downloads go into the empty directory `scratch`.
///
/// # Errors
/// Fails if the storage does, or if the newest settings are damaged.
pub async fn fetch_settings(
    config: &Config,
    shared: &SharedKeys,
    place: &str,
    backup: &MergedBackup,
    scratch: &Path,
) -> Result<Option<String>, String> {
    let passphrase = Passphrase::new(shared.backup_passphrase.as_bytes().to_vec())
        .ok_or("the cluster's keys have no passphrase for backups")?;
    let storage = open_place(config, Some(shared), place, scratch)?;
    storage.newest_settings(&backup.full_backup, &passphrase).await
}

/// Applies the `text` from [`fetch_settings`] to `config`, except the settings named in `own`.
///
/// # Errors
/// Fails if the resulting settings don't work on this host.
pub fn apply_stored_settings(
    config: &mut Config,
    text: &str,
    own: &[&str],
) -> Result<RestoredSettings, String> {
    let restored = config.restore_settings(text, own)?;
    let with_advice = |problem: String| {
        format!(
            "the old cluster's settings don't work here: {problem}. Fix that, or give another \
             value as a flag"
        )
    };
    config.check().map_err(|error| with_advice(error.to_string()))?;
    read_token_keys(config).map_err(|error| with_advice(describe(&error)))?;
    Ok(restored)
}

fn open_place(
    config: &Config,
    shared: Option<&SharedKeys>,
    place: &str,
    scratch: &Path,
) -> Result<BackupStorage, String> {
    let settings =
        BackupSettings { destination: place.to_owned(), ..config.backup_settings(shared) };
    BackupStorage::without_node(&settings, scratch)?
        .ok_or_else(|| "name a bucket or a folder".to_owned())
}

#[cfg(test)]
mod tests {
    use jeton_pki::RecoverySecret;
    use jeton_storage::disk::{self, RealDisk};

    use super::*;

    #[test]
    fn stored_setting_with_a_missing_file_is_refused_unless_the_host_has_its_own() {
        let text = "access_token_keys = [{ tenant = 'acme', file = '/missing/jwks.json', \
                    issuer = 'https://acme.example' }]";
        let error = apply_stored_settings(&mut Config::default(), text, &[]).unwrap_err();
        assert!(error.contains("/missing/jwks.json"), "{error}");
        apply_stored_settings(&mut Config::default(), text, &["access_token_keys"]).unwrap();
    }

    #[tokio::test]
    async fn new_folder_is_created_and_lists_the_newest_backup_of_each_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("backups");
        let config = Config { backup_to: folder.display().to_string(), ..Config::default() };
        let shared = SharedKeys::derive(&RecoverySecret::generate().unwrap()).unwrap();
        test_destination(&config, &shared, dir.path()).await.unwrap();

        let name = |time: &str| format!("jeton-{}-20261223T{time}Z.backup", "07".repeat(16));
        for name in [name("042640"), name("032640"), "monday.backup".to_owned()] {
            disk::replace(&RealDisk, &folder.join(name), b"content").unwrap();
        }
        let newest = newest_files(&config, &shared, &config.backup_to).await.unwrap();
        let [NewestFiles { made_at, names, .. }] = &newest[..] else { panic!("{newest:?}") };
        assert_eq!((made_at.0, names), (1_798_000_000_000, &[Some(name("042640")), None]));
    }
}
