//! Writes, reads and deletes the backups at a [`Destination`]. Each step has a deadline, and leaves
//! enough disk space for the node's log and base files.
//!
//! A crash leaves
//!
//! - during a backup into a folder: `NAME.partial` there. A later backup removes it after a day.
//! - during work with a bucket, or a trial: [`SCRATCH_DIR`] in the data directory. The next start
//!   removes it. The storage shows an object only once it is complete, but keeps the parts of an
//!   unfinished upload until a rule of the bucket deletes them.
//! - after an upload: a backup that was not read back. The next leader reads it before it counts.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use jeton_core::backup::PROOFS_LIVE;
use jeton_core::ids::{ClusterId, DurationMs};
use jeton_raft::Node;
use jeton_server_base::calls::local_state::catch_up;
use jeton_storage::background;
use jeton_storage::disk::{Disk as _, RealDisk, check_room, remove_if_exists};
use jeton_storage::encrypted_backup::HEADER_BYTES;
use jeton_storage::log::LogOptions;
use jeton_tls::waiting::aside;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

use super::inventory::{Finding, Listing};
use super::keys::BackupKeys;
use super::name::Name;
use super::offline::{self, Incoming, Restore, Verified};
use super::place::Place;
use super::steps::{Steps, THREADS};
use super::{BackupError, explain};

/// Timeout for the read barrier before a backup.
const BARRIER_TIME: Duration = Duration::from_secs(10);
/// The directory reserved for uploads, downloads and trial restores.
const SCRATCH: &str = "backup-scratch.tmp";
/// Disk space for a trial restore, as a multiple of the backup size. It covers a base file and a
/// checkpoint.
const TRIAL_ROOM: u64 = 3;

/// The chunks of a file, in order. An error ends the stream.
type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// The stored backups.
pub(super) struct Archive {
    place: Place,
    data_dir: PathBuf,
    scratch: PathBuf,
    steps: Steps,
}

impl Archive {
    pub(super) fn new(place: Place, data_dir: &Path, steps: Steps) -> Self {
        Self { place, data_dir: data_dir.to_owned(), scratch: data_dir.join(SCRATCH), steps }
    }

    pub(super) async fn list(&self, cluster: ClusterId) -> Result<Listing, BackupError> {
        let all = match &self.place {
            Place::Bucket(it) => self.steps.in_bucket(0, it.list(&Name::prefix(cluster))).await?,
            Place::Folder(folder) => self.on_disk(folder, list).await?,
        };
        let named = all.into_iter().filter_map(|(name, it)| Some((Name::parse(&name)?, it)));
        Ok(named.filter(|(name, _)| name.cluster == cluster).collect())
    }

    pub(super) async fn remove(&self, name: Name) -> Result<(), BackupError> {
        let name = name.to_string();
        match &self.place {
            Place::Bucket(bucket) => self.steps.in_bucket(0, bucket.remove(&name)).await,
            Place::Folder(folder) => {
                self.on_disk(&folder.join(name), |file| remove_if_exists(&RealDisk, file)).await
            }
        }
    }

    /// Makes a backup, stores it, and reads it back.
    pub(super) async fn add(
        &self,
        node: &Node,
        name: Name,
        keys: &BackupKeys,
    ) -> Result<Finding, BackupError> {
        let (made, finding) = match &self.place {
            Place::Folder(folder) => {
                let made = self.make(node, folder, name, keys).await?;
                (made, Finding::Opens { at: Instant::now(), with_current_key: true })
            }
            Place::Bucket(bucket) => {
                let upload = async {
                    let made = self.make(node, &self.scratch, name, keys).await?;
                    let name = name.to_string();
                    let file = self.scratch.join(&name);
                    self.steps.in_bucket(made.bytes, bucket.put(&name, &file)).await?;
                    Ok(made)
                };
                let made = self.with_scratch(upload).await?;
                let made_at = made.header.made_at;
                (made, self.verify(node, name, keys, move |it| it.header.made_at == made_at).await?)
            }
        };
        if finding.opens_with_current_key() {
            let key = made.key.map(tracing::field::display);
            info!(%name, bytes = made.bytes, key, "made a backup");
        }
        Ok(finding)
    }

    /// Reads and verifies a whole stored backup.
    pub(super) async fn read_back(
        &self,
        node: &Node,
        name: Name,
        keys: &BackupKeys,
    ) -> Result<Finding, BackupError> {
        // A backup is named before it is made, so content older than the name belongs to another
        // backup.
        let fits =
            move |it: &Verified| it.header.cluster == name.cluster && it.header.made_at >= name.at;
        self.verify(node, name, keys, fits).await
    }

    /// Checks that this node has a backup's key, reading only the header.
    pub(super) async fn check_key(
        &self,
        name: Name,
        keys: &BackupKeys,
    ) -> Result<Finding, BackupError> {
        let name = name.to_string();
        let keys = keys.clone();
        let begin = match &self.place {
            Place::Bucket(it) => self.steps.in_bucket(0, it.beginning(&name, HEADER_BYTES)).await?,
            Place::Folder(folder) => self.on_disk(&folder.join(&name), beginning).await?,
        };
        let check = move || keys.find(&begin).err().unwrap_or(Finding::HasKey);
        self.steps.in_file(Path::new(&name), 0, check).await
    }

    /// Restores a backup like an operator would, and removes the result.
    pub(super) async fn try_to_restore(
        &self,
        node: &Node,
        name: Name,
        keys: &BackupKeys,
    ) -> Result<(), BackupError> {
        let plan = Restore {
            data_dir: self.scratch.join("trial"),
            peer_addr: "localhost:7402".to_owned(),
            client_addr: "localhost:7401".to_owned(),
            keep: BTreeSet::new(),
            ends_credentials: false,
            proofs_live: PROOFS_LIVE,
            encryption_keys: keys.of_node.clone(),
        };
        let trial = async {
            let (file, bytes) = self.fetch(node, name).await?;
            let log = 2 * LogOptions::default().segment_bytes;
            self.check_room(node, &self.scratch, TRIAL_ROOM * bytes + log).await?;
            let read = file.clone();
            let keys = keys.clone();
            let restore = move || {
                background::let_others_first();
                offline::restore(&read, keys.current(), &plan).map_err(explain)
            };
            self.steps.in_file(&file, TRIAL_ROOM * bytes, restore).await?
        };
        let restored = self.with_scratch(trial).await?;
        info!(%name, rows = restored.backup.survey.rows, "restored a backup as a trial");
        Ok(())
    }

    /// Writes a backup into a directory, and verifies it.
    async fn make(
        &self,
        node: &Node,
        dir: &Path,
        name: Name,
        keys: &BackupKeys,
    ) -> Result<Verified, BackupError> {
        let caught_up = catch_up(node, Instant::now() + BARRIER_TIME).await;
        caught_up.map_err(|failure| failure.message.into_owned())?;
        self.on_disk(dir, move |dir| prepare(dir, name)).await?;
        let with_own_key = keys.passphrase.forms().next().is_none();
        let backup = node.backup(with_own_key).await.map_err(explain)?;
        let file = dir.join(name.to_string());
        let bytes = backup.bytes;
        self.check_room(node, dir, bytes).await?;
        let pieces = backup.stream().map_err(explain)?;
        let to = file.clone();
        let keys = keys.clone();
        let write = move || {
            // A partial file is useless, and the next attempt uses another name.
            let abandon = |_: &_| drop(RealDisk.remove(&to.with_added_extension("partial")));
            write(pieces, &to, keys).inspect_err(abandon)
        };
        self.steps.in_file(&file, bytes, write).await?
    }

    async fn verify(
        &self,
        node: &Node,
        name: Name,
        keys: &BackupKeys,
        is_expected: impl Fn(&Verified) -> bool + Send + 'static,
    ) -> Result<Finding, BackupError> {
        self.with_scratch(async {
            let (file, bytes) = self.fetch(node, name).await?;
            let begin = self.on_disk(&file, beginning).await?;
            let read = file.clone();
            let keys = keys.clone();
            self.steps
                .in_file(&file, bytes, move || keys.verify(&read, &begin, is_expected))
                .await?
        })
        .await
    }

    /// Returns the local path and size of a backup, downloading it if necessary.
    async fn fetch(&self, node: &Node, name: Name) -> Result<(PathBuf, u64), BackupError> {
        let name = name.to_string();
        let bucket = match &self.place {
            Place::Bucket(bucket) => bucket,
            Place::Folder(folder) => {
                let file = folder.join(name);
                let bytes = self.on_disk(&file, |file| RealDisk.open_to_read(file)?.len()).await?;
                return Ok((file, bytes));
            }
        };
        let (bytes, mut download) = self.steps.in_bucket(0, bucket.get(&name)).await?;
        self.check_room(node, &self.scratch, bytes).await?;
        let file = self.scratch.join(&name);
        let (sender, pieces) = mpsc::channel(4);
        let receive = async move {
            while let Some(piece) = download.next().await
                && sender.send(piece).await.is_ok()
            {}
        };
        let to = file.clone();
        let save = aside(THREADS, move || save(pieces, &to, bytes));
        self.steps.in_bucket(bytes, async { tokio::join!(receive, save).1? }).await?;
        Ok((file, bytes))
    }

    /// Gives `work` an empty scratch directory, and removes it afterwards.
    async fn with_scratch<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        self.on_disk(&self.data_dir, remove_scratch).await?;
        self.on_disk(&self.scratch, |dir| RealDisk.create_dir_all(dir)).await?;
        let done = work.await;
        self.on_disk(&self.data_dir, remove_scratch).await?;
        done
    }

    async fn check_room(&self, node: &Node, dir: &Path, bytes: u64) -> Result<(), BackupError> {
        let data_dir = self.data_dir.clone();
        let needed = node.needed_space();
        self.on_disk(dir, move |dir| leave_room(dir, bytes, &data_dir, needed)).await
    }

    /// Runs a short blocking operation on `path`. Errors include the path.
    async fn on_disk<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let own = path.to_owned();
        let done = self.steps.in_file(path, 0, move || work(&own)).await?;
        done.map_err(|error| format!("{}: {}", path.display(), explain(error)))
    }
}

pub(super) fn remove_scratch(data_dir: &Path) -> io::Result<()> {
    match RealDisk.remove_dir_all(&data_dir.join(SCRATCH)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| io::Error::other(format!("{SCRATCH}: {error}"))),
    }
}

/// Checks that `bytes` fit into `dir` and leave `needed` bytes free for the data directory.
fn leave_room(dir: &Path, bytes: u64, data_dir: &Path, needed: u64) -> io::Result<()> {
    let is_shared = dir.metadata()?.dev() == data_dir.metadata()?.dev();
    let beside = if is_shared { " beside the node's log" } else { "" };
    check_room(&RealDisk, dir, bytes.saturating_add(if is_shared { needed } else { 0 }))
        .map_err(|error| io::Error::other(format!("a backup has no room{beside}: {error}")))
}

/// Lists the files in a folder, each with its size and modification time.
fn list(folder: &Path) -> io::Result<Vec<(String, String)>> {
    let names = match RealDisk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    let described = |name: String| {
        let version =
            folder.join(&name).metadata().map(|it| (it.len(), it.mtime(), it.mtime_nsec()));
        (name, format!("{version:?}"))
    };
    Ok(names.into_iter().map(described).collect())
}

/// Creates the directory for a new backup, and removes what earlier attempts have left.
fn prepare(dir: &Path, new: Name) -> io::Result<()> {
    if !RealDisk.exists(dir)? {
        RealDisk.create_dir_all(dir)?;
        RealDisk.make_private(dir)?;
    }
    let day = DurationMs::from_secs(24 * 3600);
    for partial in RealDisk.list(dir)? {
        let name = partial.strip_suffix(".partial").and_then(Name::parse);
        // Another leader may still be writing a more recent file.
        if name.is_some_and(|it| it.cluster == new.cluster && new.at.since(it.at) > day) {
            RealDisk.remove(&dir.join(partial))?;
        }
    }
    Ok(())
}

fn write(mut pieces: Pieces, to: &Path, keys: BackupKeys) -> Result<Verified, BackupError> {
    let mut incoming = Incoming::create(to, keys.passphrase.typed()).map_err(explain)?;
    while let Some(piece) = pieces.blocking_recv() {
        let piece = piece.map_err(|error| format!("can't read the state: {error}"))?;
        incoming.write(&piece).map_err(explain)?;
    }
    let verified = incoming.finish(&keys.of_node).map_err(explain)?;
    verified.ok_or_else(|| format!("{} doesn't open with this node's keys", to.display()))
}

/// Saves a download to a file. Fails if it exceeds `bytes`.
fn save(mut pieces: Pieces, to: &Path, bytes: u64) -> io::Result<()> {
    let file = RealDisk.create_new(to)?;
    let mut at = 0;
    while let Some(piece) = pieces.blocking_recv().transpose()? {
        if at + piece.len() as u64 > bytes {
            return Err(io::Error::other("the storage sends more than the backup has"));
        }
        file.write_at(&piece, at)?;
        at += piece.len() as u64;
    }
    Ok(())
}

fn beginning(file: &Path) -> io::Result<Vec<u8>> {
    let file = RealDisk.open_to_read(file)?;
    let mut begin = vec![0; file.len()?.min(HEADER_BYTES as u64) as usize];
    file.read_exact_at(&mut begin, 0).map(|()| begin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_leaves_the_log_its_room_only_on_the_same_file_system() {
        let dir = &std::env::temp_dir();
        leave_room(dir, 1, dir, 1).unwrap();
        leave_room(dir, 1, Path::new("/dev"), u64::MAX).unwrap();
        let error = leave_room(dir, 1, dir, u64::MAX).unwrap_err();
        assert!(error.to_string().contains("no room beside the node's log"), "{error}");
    }
}
