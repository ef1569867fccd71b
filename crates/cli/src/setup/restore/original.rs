//! Keeps a restored copy from acting as the original while that still runs.
//!
//! The copy would tell the real receivers that all users are logged out, and would store its
//! backups beside the original's. So a restore either finds no sign of the original, or is a drill.

use std::time::Duration;

use anyhow::Result;
use jeton_core::backup::BackupHeader;
use jeton_core::ids::{ClusterId, DurationMs};
use jeton_server::Config;
use jeton_server::keys::SharedKeys;
use jeton_server::offline::MergeError;
use jeton_server::setup::{self, NewestFiles};
use tokio::time::{Instant, sleep_until};

use crate::setup::host::Host;
use jeton_cli_base::output::exit::UsageError;
use jeton_cli_base::output::{escape, print_stderr, progress, time};

/// Longer than the default interval between the change files of a busy cluster.
const WATCH_DURATION: Duration = Duration::from_secs(7);
/// A cluster whose newest file is older stores no change files, so a short watch would see nothing.
const WATCHED_AGE_MAX: DurationMs = DurationMs::from_secs(600);

const ADVICE: &str = "To practise a restore, add --drill. To replace the old cluster, first stop \
    all its nodes. If one of them has its disk, jeton recover loses less than a restore";

/// The files in a place of backups when a restore began.
pub struct PlaceWatch<'a> {
    config: &'a Config,
    shared: &'a SharedKeys,
    place: &'a str,
    first_files: Vec<NewestFiles>,
    began_at: Instant,
}

impl<'a> PlaceWatch<'a> {
    /// Lists `place` for the first time.
    pub async fn begin(config: &'a Config, shared: &'a SharedKeys, place: &'a str) -> Result<Self> {
        let first_files =
            setup::newest_files(config, shared, place).await.map_err(MergeError::Storage)?;
        Ok(Self { config, shared, place, first_files, began_at: Instant::now() })
    }

    /// Fails if `cluster` stores another file before the watch ends.
    pub async fn check_no_new_files(self, cluster: ClusterId) -> Result<()> {
        let Self { config, shared, place, first_files, began_at } = self;
        let find =
            |files: Vec<NewestFiles>| files.into_iter().find(|files| files.cluster == cluster);
        let first = find(first_files);
        if first.as_ref().is_some_and(|first| time::now().since(first.made_at) < WATCHED_AGE_MAX) {
            progress("watching whether the old cluster still stores backups");
            sleep_until(began_at + WATCH_DURATION).await;
        }

        let last = setup::newest_files(config, shared, place).await.map_err(MergeError::Storage)?;
        if find(last) == first {
            return Ok(());
        }
        Err(UsageError::error(format!(
            "nothing was restored, because cluster {cluster} still runs: it has just stored a new \
             file in {place}. {ADVICE}"
        )))
    }
}

/// Fails if a node responds at the address of one of the backup's members.
pub async fn check_no_member_responds(backup: &BackupHeader, shared: &SharedKeys) -> Result<()> {
    if backup.members.is_empty() {
        print_stderr(&format!(
            "warning: a backup from release {} doesn't name its cluster's members. So neither this \
             command nor the new cluster notices if they still run, and accept tokens after their \
             logout. Make sure that they are stopped for good.",
            escape::line(&backup.release)
        ));
    }
    match setup::find_running_member(backup, shared).await {
        Some(address) => Err(UsageError::error(format!(
            "nothing was restored, because a node still runs at {address}, the address of a member \
             of cluster {}. {ADVICE}",
            backup.cluster
        ))),
        None => Ok(()),
    }
}

/// Fails if the settings of a drill would reach the original's receivers, and keeps the stored
/// settings from changing that.
pub fn isolate_drill(host: &mut Host) -> Result<()> {
    if !host.config.receiver_hosts.is_empty() {
        return Err(UsageError::error(
            "a drill sends no events: remove the setting receiver_hosts",
        ));
    }
    if host.config.backup_to.is_empty() {
        host.own_settings.push("backup_changes_every_s");
    }
    host.own_settings.push("receiver_hosts");
    Ok(())
}
