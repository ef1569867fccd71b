//! A node's data directory. One process uses it at a time, and it belongs to one node of one
//! cluster forever.
//!
//! [`files`] has the table of its entries.
//!
//! The *stamp* is the file `STAMP`, which names the cluster and the node that own the directory. A
//! directory without a stamp must be empty, so that a wrong path is noticed before anything is
//! written.
//!
//! The node writes the stamp when it gets its id. Just before it first takes part in consensus, it
//! adds the *incarnation*: a random number that is also stored with the log and the state, and ties
//! them to this directory ([`crate::ownership`]). Neither the ids nor the incarnation ever change.
//!
//! Each write creates a temporary file, fsyncs it, renames it, and fsyncs the directory. A crash
//! leaves
//!
//! - before the rename: the old content, perhaps with a temporary file, which is ignored;
//! - after the rename, before the directory is synced: the complete old or new content. The new
//!   content has not been reported yet, and writing it again gives the same result. The next start
//!   syncs the directory before it returns the stamp.
//!
//! Incarnation and stamp share one file, so that neither can be lost without the other.

pub mod boot_history;
pub mod files;
pub mod former_cluster;
pub mod init_plan;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use jeton_core::ids::ClusterId;
use parking_lot::{Mutex, MutexGuard};

use crate::disk::{self, Disk, Lock};
use files::{
    DIVERGED, DOUBLES, LOCK, OUTDATED, PROMOTE, RESTORE, STAMP, TLS, YIELDED,
    is_allowed_before_stamp,
};

const MAGIC: [u8; 8] = *b"JETONDIR";
/// The format of everything in a data directory. Raise it when older binaries can't read the new
/// one.
///
/// Format 1, from before the first release, did not record that a node had taken part in consensus.
pub const FORMAT: u32 = 2;
/// The format of a directory whose files are encrypted. Older releases refuse it.
pub const ENCRYPTED_FORMAT: u32 = 3;
/// Size of the `STAMP` file: magic, format, cluster id, node id, incarnation and checksum.
const STAMP_BYTES: usize = 8 + 4 + 16 + 8 + 16 + 4;

/// A random id that ties a node's log and state to its data directory. The node generates it just
/// before it first takes part in consensus. It is never all zeros, which encodes "no incarnation".
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Incarnation(pub [u8; 16]);

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The content of the `STAMP` file, which names the cluster and node that own a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The id of the owning cluster.
    pub cluster: ClusterId,
    /// The id of the owning node.
    pub node: u64,
    /// The random id that ties the log and state to this directory. It is set before the node first
    /// votes or accepts a log entry. Once it is set, an empty log means that the log was lost.
    pub incarnation: Option<Incarnation>,
}

/// The cluster and node that a data directory must belong to. A field that is `None` is not
/// checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExpectedOwner {
    /// The cluster that the directory must belong to, if it already has an owner.
    pub cluster: Option<ClusterId>,
    /// The node that the directory must belong to, if it already has an owner.
    pub node: Option<u64>,
}

/// Why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process has locked the directory.
    #[error(
        "{} is in use by another process: stop it first, or give this node another data directory",
        dir.display()
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, not to {expected}: check the path and the configured \
         cluster; to join as a new node, move the data aside",
        dir.display()
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The id of the cluster that owns the directory, according to its `STAMP` file.
        found: ClusterId,
        /// The expected cluster.
        expected: ClusterId,
    },
    /// The directory belongs to another node of the cluster.
    #[error(
        "{} belongs to node {found}, not to node {expected}: a directory can't be used for another \
         node; check the path, or give this node an empty directory",
        dir.display()
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The id of the node that owns the directory, according to its `STAMP` file.
        found: u64,
        /// The expected node.
        expected: u64,
    },
    /// A newer release wrote the directory.
    #[error(
        "{} has format {found}, but this release reads formats up to {ENCRYPTED_FORMAT}: start \
         the newer release that wrote it",
        dir.display()
    )]
    NewerFormat {
        /// The directory.
        dir: PathBuf,
        /// The format of the directory.
        found: u32,
    },
    /// An older version wrote the directory, without information that this release needs.
    #[error(
        "{} has format {found}, which no release used and which doesn't record votes; this release \
         needs {FORMAT}. Continue with the version that wrote it, or replace the node: remove it \
         from its cluster, move its data aside, and add it as a new one",
        dir.display()
    )]
    OlderFormat {
        /// The directory.
        dir: PathBuf,
        /// The format of the directory.
        found: u32,
    },
    /// The directory contains files, but not the `STAMP` file that identifies a Jeton data
    /// directory.
    #[error(
        "{} is not empty and not a jeton data directory (it contains {example:?}, but no STAMP): \
         name an empty directory, or one that a node has used",
        dir.display()
    )]
    NotJeton {
        /// The directory.
        dir: PathBuf,
        /// The name of one file in the directory.
        example: String,
    },
    /// A restore from a backup was not finished.
    #[error(
        "{} contains an unfinished restore from a backup (the file RESTORE): empty the directory \
         and restore again",
        dir.display()
    )]
    HalfRestored {
        /// The directory.
        dir: PathBuf,
    },
    /// A restore was attempted into a directory that already belongs to a node.
    #[error("{} belongs to a node already: restore into an empty directory", dir.display())]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
    },
    /// The `STAMP` file, which names the directory's owner, is corrupt.
    #[error(
        "{}: {reason}; the disk may be failing: replace the node, and keep its data until the \
         cluster has removed it (see docs/operate/members.md#replace-a-node)",
        file.display()
    )]
    DamagedStamp {
        /// The path of the stamp file.
        file: PathBuf,
        /// A description of the corruption.
        reason: &'static str,
    },
    /// The caller tried to store an [`Incarnation`] before the directory was assigned to a cluster
    /// and node.
    #[error("{} has no stamp: its node has not joined a cluster yet", dir.display())]
    Unstamped {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory already stores a different [`Incarnation`], the id that ties it to one log.
    /// That means that the node has taken part in consensus with another log before.
    #[error("{} was already started with another log: a node starts only once", dir.display())]
    OtherIncarnation {
        /// The directory.
        dir: PathBuf,
    },
    /// An operation on the disk failed.
    #[error("can't {operation} {}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// A locked data directory. The lock ends with [`DataDir::release`], or when the last reference is
/// dropped.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    stamp: Mutex<Option<Stamp>>,
    /// Whether files may be encrypted. If so, the `STAMP` file is written with
    /// [`ENCRYPTED_FORMAT`].
    is_encrypted: AtomicBool,
    /// The lock on the `LOCK` file. `None` if it was released, or if this handle is read-only.
    lock: Mutex<Option<Lock>>,
}

impl fmt::Debug for DataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDir")
            .field("path", &self.path)
            .field("stamp", &self.current_stamp())
            .finish()
    }
}

impl DataDir {
    /// Opens and locks the directory `path`, creating it if it is missing. Also restricts its
    /// permissions to the user who owns it.
    ///
    /// # Errors
    /// [`DataDirError`] describes the problem and what to do. Nothing is written to a directory
    /// with foreign files.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        expected_owner: ExpectedOwner,
    ) -> Result<Self, DataDirError> {
        disk.create_dir_all(path).map_err(io_error("create", path))?;
        reject_foreign_files(disk.as_ref(), path)?;
        disk.make_private(path).map_err(io_error("change the permissions of", path))?;

        let lock_path = path.join(LOCK);
        let lock = disk.lock(&lock_path).map_err(io_error("lock", &lock_path))?;
        let lock = lock.ok_or_else(|| DataDirError::InUse { dir: path.to_owned() })?;

        let (stamp, format) = read_stamp(disk.as_ref(), path)?.unzip();
        if let Some(stamp) = stamp {
            check_owner(path, stamp, expected_owner)?;
            // The process that wrote the `STAMP` file may have crashed after renaming it into
            // place, but before the fsync of the directory. Make the file durable before anything
            // relies on it.
            disk.sync_dir(path).map_err(io_error("sync", path))?;
        }

        Ok(Self {
            disk,
            path: path.to_owned(),
            stamp: Mutex::new(stamp),
            is_encrypted: AtomicBool::new(format == Some(ENCRYPTED_FORMAT)),
            lock: Mutex::new(Some(lock)),
        })
    }

    /// Opens an existing directory without locking it, so a node may be using it. Writes through
    /// the returned handle fail.
    ///
    /// # Errors
    /// As [`DataDir::open`], but never [`DataDirError::InUse`].
    pub fn open_to_read(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, DataDirError> {
        reject_foreign_files(disk.as_ref(), path)?;
        let (stamp, format) = read_stamp(disk.as_ref(), path)?.unzip();
        Ok(Self {
            disk,
            path: path.to_owned(),
            stamp: Mutex::new(stamp),
            is_encrypted: AtomicBool::new(format == Some(ENCRYPTED_FORMAT)),
            lock: Mutex::new(None),
        })
    }

    /// Returns the cluster and node that own the directory, or `None` if it has not been assigned
    /// yet.
    #[must_use]
    pub fn current_stamp(&self) -> Option<Stamp> {
        *self.stamp.lock()
    }

    /// Assigns the directory to this node, durably and forever. Repeating the call changes nothing.
    ///
    /// # Errors
    /// [`DataDirError::OtherCluster`] or [`DataDirError::OtherNode`] if the directory already has a
    /// different owner, and [`DataDirError::Io`].
    pub fn stamp(&self, cluster: ClusterId, node: u64) -> Result<(), DataDirError> {
        let mut stamp = self.stamp.lock();
        if let Some(stamp) = *stamp {
            return check_owner(
                &self.path,
                stamp,
                ExpectedOwner { cluster: Some(cluster), node: Some(node) },
            );
        }

        let new_stamp = Stamp { cluster, node, incarnation: None };
        self.write_stamp(new_stamp)?;
        *stamp = Some(new_stamp);
        Ok(())
    }

    /// Durably adds `incarnation` to the stamp. This records forever that the node has begun to
    /// take part in consensus. Repeating the call changes nothing.
    ///
    /// Call this only through `NodeDirs::claim`, which first stores the incarnation with the log
    /// and the state.
    ///
    /// # Errors
    /// [`DataDirError::Unstamped`], [`DataDirError::OtherIncarnation`] and [`DataDirError::Io`].
    pub fn set_incarnation(&self, incarnation: Incarnation) -> Result<(), DataDirError> {
        let mut stamp = self.stamp.lock();
        let dir = || self.path.clone();
        let old_stamp = (*stamp).ok_or_else(|| DataDirError::Unstamped { dir: dir() })?;

        match old_stamp.incarnation {
            Some(existing) if existing == incarnation => Ok(()),
            Some(_) => Err(DataDirError::OtherIncarnation { dir: dir() }),
            None => {
                let new_stamp = Stamp { incarnation: Some(incarnation), ..old_stamp };
                self.write_stamp(new_stamp)?;
                *stamp = Some(new_stamp);
                Ok(())
            }
        }
    }

    /// Returns the directory's format version, which the `STAMP` file records.
    #[must_use]
    pub fn format(&self) -> u32 {
        if self.is_encrypted() { ENCRYPTED_FORMAT } else { FORMAT }
    }

    /// Whether files of the directory may be encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted.load(Ordering::Acquire)
    }

    /// Records, durably, whether files of the directory may be encrypted.
    pub(crate) fn set_encrypted(&self, is_encrypted: bool) -> Result<(), DataDirError> {
        let stamp = self.stamp.lock();
        let was_encrypted = self.is_encrypted.swap(is_encrypted, Ordering::AcqRel);

        // If the `STAMP` file exists, rewrite it with the new format version. If that fails,
        // restore the previous value of `is_encrypted`.
        if let Some(stamp) = *stamp
            && was_encrypted != is_encrypted
            && let Err(error) = self.write_stamp(stamp)
        {
            self.is_encrypted.store(was_encrypted, Ordering::Release);
            return Err(error);
        }
        Ok(())
    }

    /// Durably records that a restore has started. The directory must not belong to a node yet, and
    /// can't be opened again until [`DataDir::end_restore`] is called.
    ///
    /// # Errors
    /// [`DataDirError::NotEmpty`] and [`DataDirError::Io`].
    pub fn begin_restore(&self) -> Result<(), DataDirError> {
        if self.current_stamp().is_some() {
            return Err(DataDirError::NotEmpty { dir: self.path.clone() });
        }

        let file = self.path.join(RESTORE);
        disk::replace(self.disk.as_ref(), &file, b"unfinished").map_err(io_error("write", &file))
    }

    /// Durably records that the restore has finished, so that the directory can be opened again.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn end_restore(&self) -> Result<(), DataDirError> {
        let file = self.path.join(RESTORE);
        self.disk.remove(&file).map_err(io_error("remove", &file))?;
        self.disk.sync_dir(&self.path).map_err(io_error("sync", &self.path))
    }

    /// Returns whether this learner should be promoted to a voter once it has caught up.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn wants_vote(&self) -> Result<bool, DataDirError> {
        let file = self.path.join(PROMOTE);
        self.disk.exists(&file).map_err(io_error("look for", &file))
    }

    /// Records, durably, whether the node becomes a voter once it has caught up. If so, the node
    /// must ask the leader to promote it.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn set_wants_vote(&self, wanted: bool) -> Result<(), DataDirError> {
        self.set_marker(PROMOTE, b"when it has caught up", wanted)
    }

    /// Durably records that the directory lacks log entries that its node has acknowledged.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn mark_outdated(&self) -> Result<(), DataDirError> {
        self.set_marker(OUTDATED, b"acknowledged entries are missing", true)
    }

    /// Durably records that the directory has committed log entries that its cluster lacks.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn mark_diverged(&self) -> Result<(), DataDirError> {
        self.set_marker(DIVERGED, b"the cluster lacks committed entries", true)
    }

    /// Whether the node was set to refuse peers without TLS at its last start.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn requires_tls(&self) -> Result<bool, DataDirError> {
        let file = self.path.join(TLS);
        self.disk.exists(&file).map_err(io_error("look for", &file))
    }

    /// Records, durably, whether the node refuses peers without TLS.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn require_tls(&self, required: bool) -> Result<(), DataDirError> {
        self.set_marker(TLS, b"of all peers", required)
    }

    /// Returns the name from [`Self::record_certificate_name`], if it can be read.
    #[must_use]
    pub fn certificate_name(&self) -> Option<String> {
        let bytes = self.disk.open_to_read(&self.path.join(TLS)).ok()?.read_all().ok()?;
        String::from_utf8(bytes).ok()?.strip_prefix("name: ").map(str::to_owned)
    }

    /// Records the node's registered certificate name for checks that can't open the state. Does
    /// nothing unless the node requires TLS.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn record_certificate_name(&self, name: &str) -> Result<(), DataDirError> {
        if !self.requires_tls()? || self.certificate_name().as_deref() == Some(name) {
            return Ok(());
        }
        let file = self.path.join(TLS);
        let _guard = self.write_guard().map_err(io_error("write", &file))?;
        let result = disk::replace(self.disk.as_ref(), &file, format!("name: {name}").as_bytes());
        result.map_err(io_error("write", &file))
    }

    /// Durably records that the node refuses all calls because the cluster `older` takes precedence
    /// over its own. `None` removes the record.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn yield_to(&self, older: Option<ClusterId>) -> Result<(), DataDirError> {
        let Some(older_cluster) = older else { return self.set_marker(YIELDED, b"", false) };
        let file = self.path.join(YIELDED);
        let _guard = self.write_guard().map_err(io_error("write", &file))?;
        let result =
            disk::replace(self.disk.as_ref(), &file, format!("{older_cluster}\n").as_bytes());
        result.map_err(io_error("write", &file))
    }

    /// Durably records the older clusters that belong to the same deployment as this node.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn record_older_clusters(&self, clusters: &[ClusterId]) -> Result<(), DataDirError> {
        let file = self.path.join(DOUBLES);
        let _guard = self.write_guard().map_err(io_error("write", &file))?;
        let lines: Vec<String> = clusters.iter().map(|cluster| format!("{cluster}\n")).collect();
        let result = disk::replace(self.disk.as_ref(), &file, lines.concat().as_bytes());
        result.map_err(io_error("write", &file))
    }

    /// Creates or removes a marker file. Only its existence matters: `note`, its content, is for
    /// human readers. A crash leaves the old or the new state.
    fn set_marker(&self, name: &str, note: &[u8], should_exist: bool) -> Result<(), DataDirError> {
        let file = self.path.join(name);
        if self.disk.exists(&file).map_err(io_error("look for", &file))? == should_exist {
            return Ok(());
        }

        let _guard = self.write_guard().map_err(io_error("write", &file))?;
        if should_exist {
            let result = disk::replace(self.disk.as_ref(), &file, note);
            return result.map_err(io_error("write", &file));
        }

        self.disk.remove(&file).map_err(io_error("remove", &file))?;
        self.disk.sync_dir(&self.path).map_err(io_error("sync", &self.path))
    }

    fn write_stamp(&self, stamp: Stamp) -> Result<(), DataDirError> {
        let file = self.path.join(STAMP);
        let _guard = self.write_guard().map_err(io_error("write", &file))?;
        let bytes = encode(stamp, self.format());
        disk::replace(self.disk.as_ref(), &file, &bytes).map_err(io_error("write", &file))
    }

    /// Waits for any write in progress, and then releases the lock, so that another process can
    /// open the directory. Tasks that outlive the node, such as those of open connections, may
    /// still have this handle; their writes fail from now on.
    pub fn release(&self) {
        self.lock.lock().take();
    }

    /// Prevents [`DataDir::release`] during a write. Every writer to the directory must hold this
    /// guard.
    ///
    /// # Errors
    /// The directory was [released](Self::release): another node may use it now.
    pub(crate) fn write_guard(&self) -> io::Result<MutexGuard<'_, Option<Lock>>> {
        let lock = self.lock.lock();
        match &*lock {
            Some(_) => Ok(lock),
            None => Err(io::Error::other("the node of this directory has stopped")),
        }
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk that holds the directory.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }
}

fn check_owner(
    dir: &Path,
    stamp: Stamp,
    expected_owner: ExpectedOwner,
) -> Result<(), DataDirError> {
    let dir = dir.to_owned();
    if let Some(expected) = expected_owner.cluster
        && expected != stamp.cluster
    {
        return Err(DataDirError::OtherCluster { dir, found: stamp.cluster, expected });
    }
    if let Some(expected) = expected_owner.node
        && expected != stamp.node
    {
        return Err(DataDirError::OtherNode { dir, found: stamp.node, expected });
    }
    Ok(())
}

/// Fails if `dir` holds an unfinished restore. Also fails if it contains unknown files, but not the
/// `STAMP` file that identifies a Jeton data directory.
fn reject_foreign_files(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    let names = disk.list(dir).map_err(io_error("list", dir))?;
    if names.iter().any(|name| name == RESTORE) {
        return Err(DataDirError::HalfRestored { dir: dir.to_owned() });
    }
    if names.iter().any(|name| name == STAMP) {
        return Ok(());
    }

    match names.into_iter().find(|name| !is_allowed_before_stamp(name)) {
        Some(example) => Err(DataDirError::NotJeton { dir: dir.to_owned(), example }),
        None => Ok(()),
    }
}

/// Returns the stamp and its format version, or `None` if the directory has no `STAMP` file.
fn read_stamp(disk: &dyn Disk, dir: &Path) -> Result<Option<(Stamp, u32)>, DataDirError> {
    let file = dir.join(STAMP);
    if !disk.exists(&file).map_err(io_error("look for", &file))? {
        return Ok(None);
    }

    let bytes =
        disk.open(&file).and_then(|file| file.read_all()).map_err(io_error("read", &file))?;
    decode(&bytes, dir).map(Some)
}

fn encode(stamp: Stamp, format: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(STAMP_BYTES);
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&format.to_le_bytes());
    bytes.extend_from_slice(&stamp.cluster.0);
    bytes.extend_from_slice(&stamp.node.to_le_bytes());
    bytes.extend_from_slice(&stamp.incarnation.map_or([0; 16], |incarnation| incarnation.0));
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Decodes a `STAMP` file, and returns the stamp and its format version.
///
/// In every format, the file starts with the magic and the version, and ends with the checksum of
/// everything before it. That lets this release distinguish a newer format from corruption.
fn decode(bytes: &[u8], dir: &Path) -> Result<(Stamp, u32), DataDirError> {
    let corruption_error = |reason| DataDirError::DamagedStamp { file: dir.join(STAMP), reason };
    let (body, crc) =
        bytes.split_last_chunk::<4>().ok_or_else(|| corruption_error("the stamp is too short"))?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return Err(corruption_error("the stamp's checksum does not match"));
    }

    let rest = body
        .strip_prefix(&MAGIC)
        .ok_or_else(|| corruption_error("the stamp's magic bytes are invalid"))?;
    let (format, rest) = rest
        .split_first_chunk::<4>()
        .ok_or_else(|| corruption_error("the stamp has no format version"))?;
    let format = u32::from_le_bytes(*format);
    match format {
        0 => return Err(corruption_error("the stamp has format 0")),
        FORMAT | ENCRYPTED_FORMAT => {}
        found if found < FORMAT => {
            return Err(DataDirError::OlderFormat { dir: dir.to_owned(), found });
        }
        found => return Err(DataDirError::NewerFormat { dir: dir.to_owned(), found }),
    }

    let (cluster, rest) = rest
        .split_first_chunk::<16>()
        .ok_or_else(|| corruption_error("the stamp has no cluster id"))?;
    let (node, rest) = rest
        .split_first_chunk::<8>()
        .ok_or_else(|| corruption_error("the stamp has no node id"))?;
    let incarnation: [u8; 16] =
        rest.try_into().map_err(|_| corruption_error("the stamp has no incarnation"))?;
    let incarnation = if incarnation == [0; 16] { None } else { Some(Incarnation(incarnation)) };
    let node = u64::from_le_bytes(*node);
    Ok((Stamp { cluster: ClusterId(*cluster), node, incarnation }, format))
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| DataDirError::Io { operation, path: path.to_owned(), source }
}
