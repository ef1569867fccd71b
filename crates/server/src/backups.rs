//! Automatic backups. The leader runs a round whenever a backup is due, and once a minute:
//!
//! 1. It lists its cluster's backups.
//! 2. It makes a new one, unless a recent one opens with the current key.
//! 3. It deletes old ones, **but only those older than a backup that it has read back and opened**.
//! 4. It checks that it has the keys of the others.
//! 5. Once a day it restores a backup as a trial.
//!
//! Each round derives its problems from the stored backups, so a problem is reported until it is
//! fixed, even across restarts and leader changes.

mod archive;
mod bucket;
mod inventory;
mod keys;
mod name;
pub mod offline;
pub mod passphrase;
mod place;
mod settings;
mod steps;

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::text::error_chain;
use jeton_raft::{Clock as _, Node, SystemClock, TroubleKind};
use jeton_server_base::files::text;
use jeton_server_base::metrics::Metrics;
use jeton_server_base::services::Services;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use archive::Archive;
use inventory::{Finding, Inventory};
use keys::BackupKeys;
use name::Name;
use offline::OperatorKeys;
use passphrase::TypedPassphrase;
use place::Place;
use steps::Steps;

pub(crate) use settings::BackupSettings;

/// How often a node checks whether it leads, and whether a round is due.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The default interval between rounds.
const ROUND_EVERY: Duration = Duration::from_secs(60);
/// How often a backup is restored as a trial.
const TRIAL_EVERY: Duration = Duration::from_secs(24 * 3600);
/// The delay after a failed trial restore, and the maximum backoff after damaged uploads.
const FAILURE_PAUSE: Duration = Duration::from_secs(3600);
/// Maximum number of backups on which a step may fail before it gives up.
const FAILURES_MAX: usize = 3;
/// Maximum key checks per round. Each check costs as much as one passphrase guess.
const KEY_CHECKS_MAX: usize = 8;

/// The error message of a failed step.
type BackupError = String;

fn explain(error: impl std::error::Error) -> BackupError {
    error_chain(&error)
}

/// Schedules and runs this node's automatic backups.
pub(crate) struct Backups {
    archive: Archive,
    steps: Steps,
    metrics: Arc<Metrics>,
    every: DurationMs,
    /// Number of backups to retain. 0 retains all.
    keep: usize,
    passphrase_file: PathBuf,
    keys: BackupKeys,
    inventory: Inventory,
    /// When the next trial is due, and the result of the last one.
    trial: (Instant, Result<(), BackupError>),
    /// The delay between rounds. It backs off while uploads are damaged, since a bucket may retain
    /// every upload.
    pause: Duration,
}

impl Backups {
    /// Returns `None` if no destination is configured. An error names the invalid setting.
    pub(crate) fn new(
        settings: &BackupSettings,
        data_dir: &Path,
        keys: OperatorKeys,
        metrics: &Arc<Metrics>,
    ) -> Result<Option<Self>, (&'static str, String)> {
        let steps = Steps::new(Arc::clone(metrics));
        Ok(Place::of(settings)?.map(|place| Self {
            archive: Archive::new(place, data_dir, steps.clone()),
            steps,
            metrics: Arc::clone(metrics),
            every: DurationMs::from_secs(settings.every_s),
            keep: settings.keep,
            passphrase_file: settings.passphrase_file.clone(),
            keys: BackupKeys { passphrase: TypedPassphrase::default(), of_node: keys },
            inventory: Inventory::default(),
            trial: (Instant::now(), Ok(())),
            pause: ROUND_EVERY,
        }))
    }

    /// Removes the temporary files that a crash left in the data directory.
    pub(crate) fn tidy_up(data_dir: &Path) {
        if let Err(error) = archive::remove_scratch(data_dir) {
            warn!(%error, "old temporary files can't be removed: remove them yourself");
        }
    }

    /// Runs backup rounds whenever this node is the leader. Never returns.
    pub(crate) async fn run(mut self, services: Arc<Services>) {
        let mut next = Instant::now();
        loop {
            let status = services.node.status();
            if status.leader != Some(status.node) {
                self.metrics.backup_troubles.lock().clear();
                next = Instant::now();
            } else if Instant::now() >= next {
                // `object_store` panics on some malformed addresses and credentials.
                let done = AssertUnwindSafe(self.round(&services.node)).catch_unwind().await;
                let done = done.unwrap_or_else(|_| Err("a step panicked: see its log".to_owned()));
                let age = done.as_ref().map_or(0, |name| SystemClock.wall().since(name.at).0);
                let due_in = Duration::from_millis(self.every.0.saturating_sub(age));
                next = Instant::now() + due_in.min(self.pause);
                self.report(done.err());
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Runs one round, and returns the name of the newest backup.
    async fn round(&mut self, node: &Node) -> Result<Name, BackupError> {
        let listed = self.archive.list(node.cluster()).await;
        if listed.as_ref().is_err_and(|error| bucket::is_missing(error)) {
            self.inventory = Inventory::default();
        }
        self.inventory.update(listed?);
        self.read_passphrase().await?;
        let recent = self.recent_backup(node).await;
        match &recent {
            Ok(name) => {
                self.pause = ROUND_EVERY;
                self.delete_old(*name).await;
                self.try_to_restore(node, *name).await;
            }
            Err(_) => self.find_one_that_opens(node).await,
        }
        self.check_keys().await;
        recent
    }

    async fn read_passphrase(&mut self) -> Result<(), BackupError> {
        if self.passphrase_file.as_os_str().is_empty() {
            return Ok(());
        }
        let named = |why: BackupError| format!("{}: {why}", self.passphrase_file.display());
        let file = self.passphrase_file.clone();
        let read = self.steps.in_file(&self.passphrase_file, 0, move || text::bytes_of(&file));
        let bytes = read.await?.map_err(explain).map_err(named)?;
        let passphrase = TypedPassphrase::parse(&bytes).map_err(named)?;
        if passphrase != self.keys.passphrase {
            self.keys.passphrase = passphrase;
            self.inventory.forget_findings();
        }
        Ok(())
    }

    /// Finds or makes a backup of the last `backup_every_s` that opens with the current key.
    async fn recent_backup(&mut self, node: &Node) -> Result<Name, BackupError> {
        let now = SystemClock.wall();
        for name in self.inventory.newest_first() {
            // Ignore backups dated in the future: they come from a clock that was ahead.
            let is_recent = name.at <= now && now.since(name.at) < self.every;
            if !is_recent {
                continue;
            }
            match self.read_back(node, name).await? {
                finding if finding.opens_with_current_key() => return Ok(name),
                // Make a new backup, since an operator would restore the newest one, which is
                // damaged.
                Finding::Damaged { .. } => break,
                _ => {}
            }
        }
        let mut name = Name::new(node.cluster(), SystemClock.wall());
        while self.inventory.finding(name).is_some() {
            sleep(LOOK_EVERY).await;
            name = Name::new(node.cluster(), SystemClock.wall());
        }
        let finding = self.archive.add(node, name, &self.keys).await?;
        // Without this listing, the next round reads the backup again.
        if let Ok(listed) = self.archive.list(name.cluster).await {
            self.inventory.update(listed);
        }
        self.inventory.note(name, finding.clone());
        if finding.opens_with_current_key() {
            return Ok(name);
        }
        self.pause = (2 * self.pause).min(FAILURE_PAUSE);
        // Delete the damaged backup, or the next leader would count it towards `backup_keep`.
        if self.keep > 0
            && let Err(why) = self.archive.remove(name).await
        {
            warn!(why, "a damaged backup can't be deleted");
        }
        Err(format!("{name} was stored, but what the storage returns for it {finding}"))
    }

    /// Verifies a whole backup, unless a cached result is still valid.
    async fn read_back(&mut self, node: &Node, name: Name) -> Result<Finding, BackupError> {
        let every = Duration::from_millis(self.every.0);
        if let Some(known) = self.inventory.finding(name).filter(|it| it.holds_for(every)) {
            return Ok(known.clone());
        }
        let finding = self.archive.read_back(node, name, &self.keys).await?;
        if !matches!(finding, Finding::Opens { .. }) {
            warn!("the backup {name} {finding}");
        }
        self.inventory.note(name, finding.clone());
        Ok(finding)
    }

    /// Looks for a readable backup after a new one has failed, so that the operator learns whether
    /// the older backups are lost, too.
    async fn find_one_that_opens(&mut self, node: &Node) {
        let mut names = self.inventory.newest_first();
        names.retain(|name| self.inventory.finding(*name).is_some_and(Finding::may_open));
        for name in names.into_iter().take(FAILURES_MAX) {
            match self.read_back(node, name).await {
                // Deleting old backups may free the space that a new one needs.
                Ok(Finding::Opens { .. }) => return self.delete_old(name).await,
                Ok(_) => {}
                Err(why) => debug!(why, "an older backup can't be read back"),
            }
        }
    }

    async fn delete_old(&mut self, opened: Name) {
        let mut failures = Vec::new();
        for name in self.inventory.superseded(opened, self.keep) {
            match self.archive.remove(name).await {
                Ok(()) => self.inventory.remove(name),
                Err(why) => failures.push(why),
            }
            if failures.len() == FAILURES_MAX {
                break;
            }
        }
        let advice = "let the node delete there, or set backup_keep = 0 and let the storage's own \
                      rules delete: old backups contain the data of erased users";
        let what = failures.first().map(|why| format!("old backups pile up: {why}"));
        self.steps.report(TroubleKind::BackupNotDeleted, what, advice);
    }

    async fn try_to_restore(&mut self, node: &Node, name: Name) {
        if Instant::now() < self.trial.0 {
            return;
        }
        let tried = self.archive.try_to_restore(node, name, &self.keys).await;
        if tried.is_ok() {
            self.metrics.backup_trial_ms.store(SystemClock.wall().0, Ordering::Relaxed);
        }
        let next = Instant::now() + if tried.is_ok() { TRIAL_EVERY } else { FAILURE_PAUSE };
        self.trial = (next, tried.map_err(|why| format!("{name} can't be restored: {why}")));
    }

    async fn check_keys(&mut self) {
        for name in self.inventory.unread().into_iter().take(KEY_CHECKS_MAX) {
            let finding = self.archive.check_key(name, &self.keys).await;
            let finding = finding.inspect_err(|why| debug!(why, "a backup's key can't be checked"));
            if let Ok(damage @ Finding::Damaged { .. }) = &finding {
                warn!("the backup {name} {damage}");
            }
            let is_unreadable = finding.is_err();
            // A lifecycle rule may have moved this backup to cold storage. Check the others first.
            self.inventory.note(name, finding.unwrap_or(Finding::Unread(Some(Instant::now()))));
            if is_unreadable {
                return;
            }
        }
    }

    fn report(&self, failure: Option<BackupError>) {
        let trusted_for = match failure {
            Some(_) => 2 * Duration::from_millis(self.every.0).max(ROUND_EVERY),
            None => Duration::MAX,
        };
        self.steps.report_failure(failure.or(self.trial.1.clone().err()));
        let opens = self.inventory.newest_that_opened(trusted_for);
        self.metrics.backup_ms.fetch_max(opens.map_or(UnixMs(0), |it| it.at).0, Ordering::Relaxed);
        let what = opens.is_none().then(|| "it knows of no backup that opens".to_owned());
        let advice = "make one by hand (jeton backup create), and mend the automatic ones";
        self.steps.report(TroubleKind::BackupMissing, what, advice);
        let advice = "add their keys to the end of encryption_keys on all nodes, or move these \
                      backups elsewhere together with their keys";
        self.steps.report(TroubleKind::BackupKeyMissing, self.inventory.missing_keys(), advice);
    }
}
