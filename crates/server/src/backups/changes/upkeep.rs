//! The slow work on change files, which the rounds of full backups do: deleting old files, and the
//! daily trial.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_raft::{Clock as _, Node, SystemClock};
use tokio::time::Instant;
use tracing::{debug, info};

use super::RETENTION;
use super::coverage::Coverage;
use crate::backups::access::BackupAccess;
use crate::backups::inventory::Inventory;
use crate::backups::name::BackupName;
use crate::backups::offline::ChangeSpan;
use crate::backups::place::folder::PARTIAL_SUFFIX;
use crate::backups::{BackupError, FAILURE_BACKOFF_MAX, TRIAL_RESTORE_INTERVAL};

/// The number of files that one round deletes, so that a backlog can't delay a full backup.
const DELETIONS_MAX: usize = 1_000;

/// Remembers which upkeep is done.
pub(in crate::backups) struct Upkeep {
    coverage: Arc<Coverage>,
    /// The full backup after which the files were last listed and pruned.
    pruned_after: Option<BackupName>,
    /// The last full backup to which no change files led, so that a trial compared nothing.
    incomparable: Option<BackupName>,
    next_trial_at: Instant,
    /// The error of the previous trial, if it failed.
    pub(in crate::backups) trial_failure: Option<BackupError>,
}

impl Upkeep {
    pub(in crate::backups) fn new(coverage: Arc<Coverage>) -> Self {
        Self {
            coverage,
            pruned_after: None,
            incomparable: None,
            next_trial_at: Instant::now(),
            trial_failure: None,
        }
    }

    /// Once for each `verified` backup, deletes the files that have expired.
    /// That goes on after continuous backups are turned off, because the files hold personal data.
    pub(in crate::backups) async fn prune(
        &mut self,
        access: &BackupAccess,
        verified: BackupName,
        verified_index: u64,
    ) -> Result<(), BackupError> {
        if self.pruned_after == Some(verified) {
            return Ok(());
        }

        let mut names = match access.storage.list_change_folder(verified.cluster).await {
            Ok(names) => names,
            // Credentials that were made for full backups alone may not allow this listing.
            Err(reason) if access.settings.changes_every_s == 0 => {
                debug!(why = reason, "change files can't be listed");
                Vec::new()
            }
            Err(reason) => return Err(reason),
        };

        let now = SystemClock.wall();
        let may_delete = access.settings.backups_to_keep > 0;
        names.retain(|name| may_delete && has_expired(name, verified_index, now));
        names.sort();
        for name in names.iter().take(DELETIONS_MAX) {
            access.storage.remove(name).await?;
        }
        self.pruned_after = (names.len() <= DELETIONS_MAX).then_some(verified);
        Ok(())
    }

    /// Once a day, checks that a full backup and its change files give the rows of the next backup.
    pub(in crate::backups) async fn run_trial_if_due(
        &mut self,
        node: &Node,
        access: &BackupAccess,
        inventory: &Inventory,
    ) {
        let pair = self.coverage.chain_end().and_then(|end| inventory.newest_pair_until(end));
        let Some((older, newer)) = pair else { return };
        if Instant::now() < self.next_trial_at || self.incomparable == Some(newer) {
            return;
        }

        match access.storage.compare_changes(node, older, newer, &access.keys).await {
            Ok(false) => self.incomparable = Some(newer),
            Ok(true) => {
                info!(%older, %newer, "merged change files as a trial");
                self.next_trial_at = Instant::now() + TRIAL_RESTORE_INTERVAL;
                self.trial_failure = None;
            }
            Err(reason) => {
                self.next_trial_at = Instant::now() + FAILURE_BACKOFF_MAX;
                self.trial_failure =
                    Some(format!("the change files after {older} failed their trial: {reason}"));
            }
        }
    }
}

/// Returns whether `name` is an old change file, whole or partial, that ends before the backup.
fn has_expired(name: &str, backup_index: u64, now: UnixMs) -> bool {
    ChangeSpan::parse(name.trim_end_matches(PARTIAL_SUFFIX)).is_some_and(|span| {
        let age = Duration::from_millis(now.since(span.complete_until).0);
        span.to < backup_index && age > RETENTION
    })
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{ClusterId, millis};

    use super::*;

    #[test]
    fn change_file_expires_after_a_day_and_only_before_a_verified_backup() {
        let cluster = ClusterId([7; 16]);
        let name = ChangeSpan { cluster, to: 9, from: 5, complete_until: UnixMs(0) }.to_string();
        let next_day = UnixMs(millis(RETENTION) + 1);

        assert!(has_expired(&name, 10, next_day));
        assert!(has_expired(&format!("{name}.partial"), 10, next_day));
        assert!(!has_expired(&name, 9, next_day));
        assert!(!has_expired(&name, 10, UnixMs(millis(RETENTION))));
        assert!(!has_expired(&format!("{name}.copy"), 10, next_day));
    }
}
