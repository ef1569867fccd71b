//! Makes backups by itself. The leader makes one whenever the newest is older than
//! `backup_every_s`, reads all of it again, and removes the oldest beyond `backup_keep`. Once a day
//! it restores the newest one, as a trial, into a directory that it removes again.
//!
//! Each [step](steps) that waits for storage has a deadline.
//!
//! A crash leaves
//!
//! - during a backup into a folder: `NAME.partial` there. A later backup removes it after a day.
//! - during a backup into a bucket, or a trial: [`SCRATCH`] in the data directory. The next start
//!   removes it. The storage shows an object only once it is complete.

mod bucket;
mod name;
pub mod offline;
pub mod passphrase;
mod place;
mod settings;
mod steps;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::backup::PROOFS_LIVE;
use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::text::error_chain;
use jeton_raft::{Clock as _, SystemClock};
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::files::text;
use jeton_server_base::metrics::Metrics;
use jeton_server_base::services::Services;
use jeton_storage::background;
use jeton_storage::disk::{Disk as _, RealDisk, check_room};
use jeton_tls::waiting::aside;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::backups::offline::{Incoming, OfflineError, OperatorKeys, Passphrase, Restore};
use crate::backups::passphrase::TypedPassphrase;
use name::Name;
use place::Place;
use steps::Steps;

pub(crate) use settings::BackupSettings;

/// How often a node checks whether it leads, and whether a backup is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long it waits after a failure.
const PAUSE: Duration = Duration::from_secs(60);
/// How long the read barrier may take.
const BARRIER_TIME: Duration = Duration::from_secs(10);
/// How often a backup is restored as a trial.
const TRIAL_EVERY: Duration = Duration::from_secs(24 * 3600);
/// The pause after a failed one.
const TRIAL_PAUSE: Duration = Duration::from_secs(3600);
/// For files that are on their way, and for trials. Nobody else uses this name.
const SCRATCH: &str = "backup-scratch.tmp";
/// What a backup leaves free on the disk: the node needs room, too.
const LEFT_FREE: u64 = 256 << 20;
/// A trial needs this many times the backup's size: the backup, its rows in a base file and a
/// checkpoint, and room for the node itself.
const TRIAL_ROOM: u64 = 4;

/// Why there is no new backup.
type BackupError = String;

fn explain(error: impl std::error::Error) -> BackupError {
    error_chain(&error)
}

/// Makes the backups of this node.
pub(crate) struct Backups {
    place: Place,
    every: DurationMs,
    keep: usize,
    passphrase_file: PathBuf,
    /// The node's own keys. Without a passphrase, it encrypts backups with them.
    keys: OperatorKeys,
    /// For files that are on their way, and for trials.
    own_dir: PathBuf,
    steps: Steps,
}

/// What the leader knows of its backups.
#[derive(Default)]
struct BackupHistory {
    newest: Option<Name>,
    /// The newest one that this node has made while it led: others may have been made with another
    /// node's key.
    own: Option<Name>,
    /// When the next trial is due; `None`: with the next backup.
    trial: Option<Instant>,
    trial_failed: Option<BackupError>,
}

impl Backups {
    /// `None` if the settings name no place.
    pub(crate) fn new(
        settings: &BackupSettings,
        data_dir: &Path,
        keys: OperatorKeys,
        metrics: &Arc<Metrics>,
    ) -> Option<Self> {
        Some(Self {
            place: Place::of(settings).ok()??,
            every: DurationMs::from_secs(settings.every_s),
            keep: settings.keep,
            passphrase_file: settings.passphrase_file.clone(),
            keys,
            own_dir: data_dir.join(SCRATCH),
            steps: Steps::new(Arc::clone(metrics)),
        })
    }

    /// Removes what a crash has left in this data directory.
    pub(crate) fn tidy_up(data_dir: &Path) {
        let left = data_dir.join(SCRATCH);
        match RealDisk.remove_dir_all(&left) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let dir = left.display();
                warn!(%error, %dir, "old temporary files can't be removed: remove them yourself");
            }
            _ => {}
        }
    }

    /// Makes backups while this node leads, until it is dropped.
    pub(crate) async fn run(self, services: Arc<Services>) {
        let mut known = None;
        loop {
            let status = services.node.status();
            let mut pause = LOOK_EVERY;
            let failed = if status.leader == Some(status.node) {
                let known = known.get_or_insert_with(BackupHistory::default);
                let done = self.turn(&services, known).await;
                if done.is_err() {
                    pause = PAUSE;
                    known.newest = None;
                }
                let trial = known.trial_failed.clone();
                done.err().or(trial)
            } else {
                known = None;
                None
            };
            self.steps.report(failed);
            sleep(pause).await;
        }
    }

    async fn turn(
        &self,
        services: &Services,
        known: &mut BackupHistory,
    ) -> Result<(), BackupError> {
        let cluster = services.node.cluster();
        let kept = || async {
            let all = self.place.list(&self.steps).await?;
            let mut names: Vec<_> = all.iter().filter_map(|name| Name::parse(name)).collect();
            names.retain(|name| name.cluster == cluster);
            names.sort();
            Ok::<_, BackupError>(names)
        };
        let now = SystemClock.wall();
        if known.newest.is_none() {
            // Later ones are from a clock that was ahead.
            known.newest = kept().await?.into_iter().rfind(|name| name.at <= now);
            let at = known.newest.as_ref().map_or(0, |name| name.at.0);
            services.metrics.backup_ms.fetch_max(at, Ordering::Relaxed);
        }
        let newest = known.newest.as_ref().map_or(UnixMs(0), |name| name.at);
        if now.since(newest) >= self.every {
            let name = Name { cluster, at: now };
            let at = self.make(services, &name).await?;
            services.metrics.backup_ms.store(at.0, Ordering::Relaxed);
            known.newest = Some(name.clone());
            known.own = Some(name);
            // Later ones are from a clock that was ahead. If they counted, this one would be
            // removed.
            let mut names = kept().await?;
            names.retain(|name| name.at <= now);
            for old in &names[..names.len().saturating_sub(self.keep)] {
                self.place.remove(&self.steps, &old.to_string()).await?;
            }
        }
        let due = known.trial.is_none_or(|at| Instant::now() >= at);
        if let Some(name) = known.own.as_ref().filter(|_| due) {
            let tried = self.try_to_restore(&name.to_string()).await;
            let pause = if tried.is_ok() { TRIAL_EVERY } else { TRIAL_PAUSE };
            known.trial = Some(Instant::now() + pause);
            if tried.is_ok() {
                let now = SystemClock.wall().0;
                services.metrics.backup_trial_ms.store(now, Ordering::Relaxed);
            }
            known.trial_failed = tried.err().map(|why| format!("{name} can't be restored: {why}"));
        }
        Ok(())
    }

    /// Makes a backup, and returns the time up to which it contains everything.
    async fn make(&self, services: &Services, name: &Name) -> Result<UnixMs, BackupError> {
        let caught_up = catch_up(&services.node, Instant::now() + BARRIER_TIME).await;
        let at = caught_up.map_err(|failure| failure.message.into_owned())?;
        let passphrase = self.passphrase().await?.typed();
        let dir = match &self.place {
            Place::Folder(folder) => folder,
            Place::Bucket(_) => &self.own_dir,
        };
        self.tidy(dir, name).await?;
        let backup = services.node.backup(passphrase.is_none()).await.map_err(explain)?;
        let (checked, size) = (dir.to_owned(), backup.bytes);
        let room = move || check_room(&RealDisk, &checked, size + LEFT_FREE);
        self.steps.in_file(dir, 0, room).await?.map_err(explain)?;
        let pieces = backup.stream().map_err(explain)?;
        let file = dir.join(name.to_string());
        let (written, keys) = (file.clone(), self.keys.clone());
        let write = move || write(pieces, &written, passphrase, &keys);
        let bytes = self.steps.in_file(&file, size, write).await?.map_err(explain)?;
        if let Place::Bucket(bucket) = &self.place {
            let stored = self.steps.in_bucket(bytes, bucket.put(&name.to_string(), &file)).await;
            RealDisk.remove_dir_all(&self.own_dir).map_err(explain)?;
            stored?;
        }
        info!(%name, bytes, "made a backup");
        Ok(at)
    }

    /// Creates the directory for a new backup, and removes what earlier attempts have left.
    async fn tidy(&self, dir: &Path, new: &Name) -> Result<(), BackupError> {
        let (own, named, dir) = (self.own_dir.clone(), dir, dir.to_owned());
        let (new, day) = (new.clone(), DurationMs::from_secs(24 * 3600));
        let work = move || {
            if RealDisk.exists(&own)? {
                RealDisk.remove_dir_all(&own)?;
            }
            if !RealDisk.exists(&dir)? {
                RealDisk.create_dir_all(&dir)?;
                RealDisk.make_private(&dir)?;
            }
            for partial in RealDisk.list(&dir)? {
                let name = partial.strip_suffix(".partial").and_then(Name::parse);
                // A younger one may be another leader's, which still writes it.
                if name.is_some_and(|it| it.cluster == new.cluster && new.at.since(it.at) > day) {
                    RealDisk.remove(&dir.join(partial))?;
                }
            }
            Ok::<_, io::Error>(())
        };
        self.steps.in_file(named, 0, work).await?.map_err(explain)
    }

    /// Restores a backup like an operator would, and removes the result.
    async fn try_to_restore(&self, name: &str) -> Result<(), BackupError> {
        let tried = self.restore(name).await;
        if RealDisk.exists(&self.own_dir).map_err(explain)? {
            RealDisk.remove_dir_all(&self.own_dir).map_err(explain)?;
        }
        tried
    }

    async fn restore(&self, name: &str) -> Result<(), BackupError> {
        let own_dir = self.own_dir.clone();
        RealDisk.create_dir_all(&own_dir).map_err(explain)?;
        let file = match &self.place {
            Place::Folder(folder) => folder.join(name),
            Place::Bucket(bucket) => {
                let file = own_dir.join(name);
                let (bytes, pieces) = self.steps.in_bucket(0, bucket.get(name)).await?;
                check_room(&RealDisk, &own_dir, TRIAL_ROOM * bytes).map_err(explain)?;
                let saved = file.clone();
                let saving = async { aside(steps::THREADS, move || save(pieces, &saved)).await? };
                self.steps.in_bucket(bytes, saving).await?;
                file
            }
        };
        let passphrase = self.passphrase().await?;
        let plan = Restore {
            data_dir: own_dir.join("trial"),
            peer_addr: "localhost:7402".to_owned(),
            client_addr: "localhost:7401".to_owned(),
            keep: std::collections::BTreeSet::new(),
            ends_credentials: false,
            proofs_live: PROOFS_LIVE,
            encryption_keys: self.keys.clone(),
        };
        let (named, measured) = (file.clone(), file.clone());
        let measure = move || RealDisk.open_to_read(&measured).and_then(|file| file.len());
        let bytes = self.steps.in_file(&named, 0, measure).await?.map_err(explain)?;
        let restore = move || {
            background::let_others_first();
            check_room(&RealDisk, &own_dir, TRIAL_ROOM * bytes).map_err(explain)?;
            let open = |it: Option<&Passphrase>| offline::restore(&file, it, &plan);
            passphrase.open(&plan.encryption_keys, open).map_err(explain)
        };
        let restored = self.steps.in_file(&named, TRIAL_ROOM * bytes, restore).await??;
        info!(name, rows = restored.backup.survey.rows, "restored a backup as a trial");
        Ok(())
    }

    async fn passphrase(&self) -> Result<TypedPassphrase, BackupError> {
        if self.passphrase_file.as_os_str().is_empty() {
            return Ok(TypedPassphrase::default());
        }
        let named = |why: BackupError| format!("{}: {why}", self.passphrase_file.display());
        let file = self.passphrase_file.clone();
        let read = self.steps.in_file(&self.passphrase_file, 0, move || text::bytes_of(&file));
        let bytes = read.await?.map_err(explain).map_err(named)?;
        TypedPassphrase::parse(&bytes).map_err(named)
    }
}

/// Writes a backup, checks it, and returns its length.
fn write(
    mut pieces: mpsc::Receiver<io::Result<Bytes>>,
    to: &Path,
    passphrase: Option<Passphrase>,
    keys: &OperatorKeys,
) -> Result<u64, OfflineError> {
    let mut incoming = Incoming::create(to, passphrase)?;
    let mut all = || {
        while let Some(piece) = pieces.blocking_recv() {
            let read = |source| OfflineError::Io { what: "read", path: "the state".into(), source };
            incoming.write(&piece.map_err(read)?)?;
        }
        Ok(incoming.bytes())
    };
    let written = all().and_then(|bytes| incoming.finish(keys).map(|_| bytes));
    if written.is_err() {
        // It is of no use, and the next attempt has another name.
        let _ = RealDisk.remove(&to.with_added_extension("partial"));
    }
    written
}

fn save(mut pieces: mpsc::Receiver<io::Result<Bytes>>, to: &Path) -> io::Result<()> {
    let (file, mut at) = (RealDisk.create_new(to)?, 0);
    while let Some(piece) = pieces.blocking_recv() {
        let piece = piece?;
        file.write_at(&piece, at)?;
        at += piece.len() as u64;
    }
    Ok(())
}
