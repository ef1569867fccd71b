//! Automatic backups. The leader runs a round whenever a backup is due, and once a minute:
//!
//! 1. It lists its cluster's backups, and stores its settings beside them if it has `keys_dir`.
//! 2. It creates a backup, unless a recent one can be decrypted with the current key, and any
//!    [change files](changes) continue it without a gap.
//! 3. It deletes old backups, **but only those older than one that it has read back and verified**.
//! 4. It checks that it has the keys to decrypt the remaining backups.
//! 5. Once a day it restores a backup as a trial.
//!
//! Each round detects problems anew by examining the stored backups. A problem is therefore
//! reported until it is fixed, even across restarts and leader changes.

mod access;
mod archive;
mod changes;
mod inventory;
mod keys;
mod name;
pub mod offline;
pub mod passphrase;
mod place;
mod settings;
mod steps;

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jeton_core::ids::DurationMs;
use jeton_core::text::error_chain;
use jeton_raft::{Clock as _, Node, ProblemKind, SystemClock};
use jeton_server_base::metrics::Metrics;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::keys::KeyStore;
use access::BackupAccess;
use changes::{ChangesTask, Coverage, RepairBackoff, Upkeep, check_chain};
use inventory::{BackupCheckResult, Inventory};
use keys::BackupKeys;
use name::BackupName;
use offline::OperatorKeys;
use passphrase::TypedPassphrase;
use place::PlaceError;
use steps::StepRunner;

pub(crate) use archive::BackupStorage;
pub use archive::NewestFiles;
pub use place::bucket::{bucket_options, bucket_variables, merge_bucket_variables};
pub(crate) use settings::BackupSettings;

/// The pause before each further round of backups, and before a new leader's first one.
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Backoff while the name of a new backup is taken.
const NAME_RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long the leader waits for its next log entry, and how often it looks.
const NEXT_ENTRY_TIMEOUT: Duration = Duration::from_secs(10);
const NEXT_ENTRY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the leader normally checks the stored backups, and creates or deletes backups as
/// needed. One such pass is called a round.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// How often a backup is restored as a trial.
const TRIAL_RESTORE_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The delay after a failed trial restore, and the maximum backoff after damaged or lost files.
const FAILURE_BACKOFF_MAX: Duration = Duration::from_secs(3600);
/// Deleting or reading a series of backups stops after this many failures.
const FAILURES_MAX: usize = 3;
/// The maximum number of stored backups for which one pass checks that this node has the decryption
/// key. A check is expensive, because it may have to derive a key from the passphrase.
const KEY_CHECKS_MAX: usize = 8;

/// The error message of a failed step.
type BackupError = String;

fn to_backup_error(error: impl std::error::Error) -> BackupError {
    error_chain(&error)
}

/// Turns a panic into an error. `object_store` panics on some malformed addresses and credentials.
async fn catch_panic<T>(
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|_| Err("a step panicked: see its log".to_owned()))
}

/// Schedules and runs this node's automatic backups.
pub(crate) struct Backups {
    access: BackupAccess,
    step_runner: StepRunner,
    metrics: Arc<Metrics>,
    interval: DurationMs,
    coverage: Arc<Coverage>,
    upkeep: Upkeep,
    repair_backoff: RepairBackoff,
    inventory: Inventory,
    /// When the next trial restore is due.
    next_trial_at: Instant,
    /// The error of the previous trial restore, if it failed.
    trial_failure: Option<BackupError>,
    /// The delay until the leader next checks whether a backup is needed. It doubles after each
    /// corrupt upload, so that retries don't fill a bucket that retains every uploaded object.
    round_delay: Duration,
}

impl Backups {
    /// Creates the scheduler, or returns `None` if no destination is configured. An error contains
    /// the name of the invalid setting and a message.
    pub(crate) fn new(
        settings: BackupSettings,
        data_dir: &Path,
        keys: OperatorKeys,
        key_store: Option<Arc<KeyStore>>,
        metrics: &Arc<Metrics>,
    ) -> Result<Option<Self>, (&'static str, String)> {
        let step_runner = StepRunner::new(Arc::clone(metrics));
        let coverage = Arc::new(Coverage::new(Arc::clone(metrics)));
        Ok(place::open(&settings)?.map(|place| Self {
            interval: DurationMs::from_secs(settings.every_s),
            access: BackupAccess {
                storage: BackupStorage::new(place, data_dir, step_runner.clone()),
                keys: BackupKeys { passphrase: TypedPassphrase::default(), node_keys: keys },
                settings,
                key_store,
            },
            step_runner,
            metrics: Arc::clone(metrics),
            upkeep: Upkeep::new(Arc::clone(&coverage)),
            coverage,
            repair_backoff: RepairBackoff::default(),
            inventory: Inventory::default(),
            next_trial_at: Instant::now(),
            trial_failure: None,
            round_delay: ROUND_INTERVAL,
        }))
    }

    /// Removes the temporary files that a crash left in the data directory.
    pub(crate) fn remove_temporary_files(data_dir: &Path) {
        if let Err(error) = archive::remove_scratch(data_dir) {
            warn!(%error, "old temporary files can't be removed: remove them yourself");
        }
    }

    /// Starts continuous backups, unless they are off.
    pub(crate) fn start_changes(&self, node: &Node) -> Option<ChangesTask> {
        if self.access.settings.changes_every_s == 0 {
            return None;
        }
        let mut access = self.access.clone();
        access.storage.step_runner = StepRunner::for_changes();
        Some(ChangesTask::start(node.clone(), access, Arc::clone(&self.coverage)))
    }

    /// Runs backup rounds whenever this node is the leader. Never returns.
    pub(crate) async fn run(&mut self, node: &Node) {
        // The leader's round reports a folder that can't be used.
        let _ = self.locate_folder().await;
        loop {
            if node.leader_term().is_none() {
                // Only the leader reports backup problems.
                self.metrics.backup_alarms.lock().clear();
                node.wait_until_leader().await;
            } else {
                self.run_round_and_wait(node).await;
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Notes for the status whether the backups share the data's disk.
    async fn locate_folder(&self) -> Result<(), BackupError> {
        let is_on_data_disk = self.access.storage.is_on_data_disk().await?;
        self.metrics.has_backups_on_data_disk.store(is_on_data_disk, Ordering::Relaxed);
        Ok(())
    }

    /// Runs one round, and waits until the next is due or this node's term has ended.
    async fn run_round_and_wait(&mut self, node: &Node) {
        let Some(term) = node.leader_term() else { return };
        let rekey = self.wait_for_rekey();
        let result = catch_panic(self.run_round(node)).await;

        // Run again when the next backup is due, but after `round_delay` at the latest.
        let newest_age_ms =
            result.as_ref().map_or(0, |name| SystemClock.wall().since(name.started_at).0);
        let due_in = Duration::from_millis(self.interval.0.saturating_sub(newest_age_ms));
        let delay = due_in.min(self.round_delay);
        self.report_round(result.err());
        tokio::select! {
            biased;
            _ = tokio::time::timeout(delay, node.wait_for_end_of_term(term)) => {}
            // The new recovery secret opens no backup yet, so make one at once.
            () = rekey => {}
            () = self.coverage.wait_for_new_chain() => {}
        }
    }

    /// Returns a future that completes when the shared keys change, and never without `keys_dir`.
    fn wait_for_rekey(&self) -> BoxFuture<'static, ()> {
        match &self.access.key_store {
            Some(store) => store.wait_for_rekey().boxed(),
            None => std::future::pending().boxed(),
        }
    }

    /// Runs one round, and returns the name of the newest backup.
    async fn run_round(&mut self, node: &Node) -> Result<BackupName, BackupError> {
        self.access.reload_credentials()?;
        self.update_inventory(node).await?;
        self.locate_folder().await?;
        if self.access.reload_passphrase().await? {
            self.inventory.forget_check_results();
            // The first backup with a new key must not wait.
            self.repair_backoff = RepairBackoff::default();
        }

        // The settings come first, so that they exist once a backup does.
        let settings_result = self.access.store_settings(node).await;
        let check_result = check_chain(&self.access.storage, node.cluster(), &self.coverage).await;
        let recent_backup_result = self.ensure_recent_backup(node).await;
        match &recent_backup_result {
            Ok(name) => {
                self.round_delay = ROUND_INTERVAL;
                self.coverage.set_backup(self.inventory.index_with_current_key(*name));
                self.delete_old(*name).await;
                self.run_trial_restore_if_due(node, *name).await;
                self.upkeep.run_trial_if_due(node, &self.access, &self.inventory).await;
            }
            Err(_) => self.find_readable_backup(node).await,
        }

        self.check_keys().await;
        recent_backup_result.and_then(|name| settings_result.and(check_result).map(|()| name))
    }

    /// Lists the backups, and tells the coverage if the newest verified one is gone or has changed.
    async fn update_inventory(&mut self, node: &Node) -> Result<(), BackupError> {
        let previous = self.inventory.newest_verified(Duration::MAX);
        let list_result = self.access.storage.list(node.cluster()).await;
        // If the bucket no longer exists, the backups that were known are gone, too.
        if matches!(list_result, Err(PlaceError::MissingBucket(_))) {
            self.inventory = Inventory::default();
        }
        let result = list_result.map(|listing| self.inventory.update(listing));

        let newest = self.inventory.newest_verified(Duration::MAX);
        if newest != previous {
            self.coverage.lose_backup(newest.map(|name| name.started_at));
        }
        Ok(result?)
    }

    /// Returns a backup that is younger than `backup_every_s`, can be decrypted with the current
    /// key, and has no gap in its change files. Creates such a backup if none exists.
    async fn ensure_recent_backup(&mut self, node: &Node) -> Result<BackupName, BackupError> {
        let now = SystemClock.wall();
        for name in self.inventory.newest_first() {
            // Ignore backups dated in the future: they come from a clock that was ahead.
            let is_recent = name.started_at <= now && now.since(name.started_at) < self.interval;
            if !is_recent {
                continue;
            }

            match self.read_back(node, name).await? {
                BackupCheckResult::Intact { index, .. } if self.coverage.has_gap_after(index) => {
                    // This backup counts while the next one is being made.
                    self.metrics.backup_ms.fetch_max(name.started_at.0, Ordering::Relaxed);
                    break;
                }
                check_result if check_result.opens_with_current_key() => return Ok(name),
                // This backup is corrupt. Create a new backup even if an older one is intact,
                // because an operator would pick the newest backup for a restore.
                BackupCheckResult::Damaged { .. } => break,
                _ => {}
            }
        }

        if self.coverage.has_loss() {
            return self.repair_loss(node).await;
        }
        self.create_backup(node).await
    }

    /// Creates a backup that makes up for a lost file, unless the last such backup is too recent.
    async fn repair_loss(&mut self, node: &Node) -> Result<BackupName, BackupError> {
        let started_at = Instant::now();
        self.repair_backoff.check(started_at)?;
        let name = self.create_backup(node).await?;
        self.repair_backoff.record(started_at, Duration::from_millis(self.interval.0));
        Ok(name)
    }

    /// Creates a backup, and verifies what the storage returns for it.
    async fn create_backup(&mut self, node: &Node) -> Result<BackupName, BackupError> {
        if self.access.settings.changes_every_s > 0 {
            // The backup must lie after all stored change files, which may have another key.
            wait_for_entry_after(node, node.status().checkpoint).await;
        }

        // A backup's name contains its start time in whole seconds. If that name is taken, wait for
        // the clock to advance.
        let mut name = BackupName::new(node.cluster(), SystemClock.wall());
        while self.inventory.check_result(name).is_some() {
            sleep(NAME_RETRY_DELAY).await;
            name = BackupName::new(node.cluster(), SystemClock.wall());
        }

        let check_result = self.access.storage.add(node, name, &self.access.keys).await?;
        // List the backups again to record the new backup's version, which includes its size and
        // modification time. Otherwise the next listing would make the backup look overwritten, and
        // it would be verified again.
        if let Ok(listed) = self.access.storage.list(name.cluster).await {
            self.inventory.update(listed);
        }
        self.inventory.record(name, check_result.clone());

        if check_result.opens_with_current_key() {
            return Ok(name);
        }

        self.round_delay = (2 * self.round_delay).min(FAILURE_BACKOFF_MAX);
        // Delete the damaged backup, or the next leader would count it towards `backup_keep`.
        if self.access.settings.backups_to_keep > 0
            && let Err(reason) = self.access.storage.remove(name).await
        {
            warn!(why = reason, "a damaged backup can't be deleted");
        }
        Err(format!("{name} was stored, but what the storage returns for it {check_result}"))
    }

    /// Verifies a whole backup, unless a cached result is still valid.
    async fn read_back(
        &mut self,
        node: &Node,
        name: BackupName,
    ) -> Result<BackupCheckResult, BackupError> {
        let interval = Duration::from_millis(self.interval.0);
        if let Some(cached) =
            self.inventory.check_result(name).filter(|entry| entry.is_fresh(interval))
        {
            return Ok(cached.clone());
        }

        let check_result = self.access.storage.read_back(node, name, &self.access.keys).await?;
        if !matches!(check_result, BackupCheckResult::Intact { .. }) {
            warn!("the backup {name} {check_result}");
        }
        self.inventory.record(name, check_result.clone());
        Ok(check_result)
    }

    /// Searches for an intact older backup after creating a new backup has failed, so that the
    /// operator learns whether any usable backup is left.
    async fn find_readable_backup(&mut self, node: &Node) {
        let mut names = self.inventory.newest_first();
        names.retain(|name| {
            self.inventory.check_result(*name).is_some_and(BackupCheckResult::may_be_restorable)
        });
        for name in names.into_iter().take(FAILURES_MAX) {
            match self.read_back(node, name).await {
                // Deleting old backups may free the space that a new one needs.
                Ok(BackupCheckResult::Intact { .. }) => return self.delete_old(name).await,
                Ok(_) => {}
                Err(reason) => debug!(why = reason, "an older backup can't be read back"),
            }
        }
    }

    /// Deletes the backups that exceed `backup_keep` and are older than the `verified` backup, and
    /// the change files that have expired.
    async fn delete_old(&mut self, verified: BackupName) {
        let mut failures = Vec::new();
        for name in
            self.inventory.superseded_backups(verified, self.access.settings.backups_to_keep)
        {
            match self.access.storage.remove(name).await {
                Ok(()) => self.inventory.remove(name),
                Err(reason) => failures.push(reason),
            }
            if failures.len() == FAILURES_MAX {
                break;
            }
        }
        if let Some(index) = self.inventory.index_with_current_key(verified) {
            failures.extend(self.upkeep.prune(&self.access, verified, index).await.err());
        }

        let problem = failures.first().map(|reason| format!("old backups pile up: {reason}"));
        self.step_runner.report(ProblemKind::BackupNotDeleted, problem);
    }

    /// Restores the backup `name` into a scratch directory, if a trial restore is due.
    async fn run_trial_restore_if_due(&mut self, node: &Node, name: BackupName) {
        if Instant::now() < self.next_trial_at {
            return;
        }

        match self.access.storage.run_trial_restore(node, name, &self.access.keys).await {
            Ok(()) => {
                self.metrics.backup_trial_ms.store(SystemClock.wall().0, Ordering::Relaxed);
                self.next_trial_at = Instant::now() + TRIAL_RESTORE_INTERVAL;
                self.trial_failure = None;
            }
            Err(reason) => {
                self.next_trial_at = Instant::now() + FAILURE_BACKOFF_MAX;
                self.trial_failure = Some(format!("{name} can't be restored: {reason}"));
            }
        }
    }

    /// For the stored backups that this node has not read yet, checks that it has the keys to
    /// decrypt them.
    async fn check_keys(&mut self) {
        for name in self.inventory.unchecked_backups().into_iter().take(KEY_CHECKS_MAX) {
            match self.access.storage.check_key(name, &self.access.keys).await {
                Ok(check_result) => {
                    if matches!(check_result, BackupCheckResult::Damaged { .. }) {
                        warn!("the backup {name} {check_result}");
                    }
                    self.inventory.record(name, check_result);
                }
                Err(reason) => {
                    debug!(why = reason, "a backup's key can't be checked");
                    // A lifecycle rule may have moved the backup to cold storage. Record the time
                    // of the attempt, so that the next round checks other backups first.
                    self.inventory.record(name, BackupCheckResult::Unread(Some(Instant::now())));
                    return;
                }
            }
        }
    }

    /// Updates the backup metrics and the reported problems after a round.
    fn report_round(&self, failure: Option<BackupError>) {
        // After a failure, the storage may have lost backups unnoticed. In that case, count a
        // backup as intact only if it was verified recently.
        let max_age = match failure {
            Some(_) => 2 * Duration::from_millis(self.interval.0).max(ROUND_INTERVAL),
            None => Duration::MAX,
        };
        let trial_failure = self.trial_failure.as_ref().or(self.upkeep.trial_failure.as_ref());
        self.step_runner.report_failure(failure.or(trial_failure.cloned()));

        let newest_verified = self.inventory.newest_verified(max_age);
        if let Some(name) = newest_verified {
            self.metrics.backup_ms.fetch_max(name.started_at.0, Ordering::Relaxed);
        } else {
            self.coverage.set_backup(None);
        }

        let problem =
            newest_verified.is_none().then(|| "it knows of no backup that opens".to_owned());
        self.step_runner.report(ProblemKind::BackupMissing, problem);

        // After a rekey, older backups need the older recovery secret, which no node may keep.
        let since = newest_verified.filter(|_| self.access.key_store.is_some());
        let problem = self.inventory.missing_keys(since);
        self.step_runner.report(ProblemKind::BackupKeyMissing, problem);
    }
}

/// Waits until the node has applied a later entry. Even an idle leader writes one every second.
async fn wait_for_entry_after(node: &Node, index: u64) {
    let deadline = Instant::now() + NEXT_ENTRY_TIMEOUT;
    while node.status().applied <= index && Instant::now() < deadline {
        sleep(NEXT_ENTRY_POLL_INTERVAL).await;
    }
}
