//! Creates and streams a backup of this node's state: a snapshot (base) file at one log position,
//! without the data that must not be exported. Entries continue to be applied while it is built.
//!
//! If the caller requests encryption and the node's files are encrypted, the backup is encrypted
//! into a second, unlinked file. The operator's key serves as its passphrase.
//!
//! The backup module of `jeton_storage::state` describes which files a crash can leave behind.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use jeton_core::backup::{self, BackupHeader};
use jeton_core::ids::UnixMs;
use jeton_storage::background;
use jeton_storage::data_dir::files::STATE;
use jeton_storage::disk::{Disk, DiskFile, check_free_space};
use jeton_storage::encrypted_backup::Passphrase;
use jeton_storage::state::{StateMarker, write_backup};
use tokio::sync::mpsc;

use crate::host::worker;
use crate::offline::header::build_header;
use crate::offline::{self, BackupSecret, BackupWriter, ChangeKey, WrittenChanges};
use crate::replica::Replica;

/// Size of the chunks in which a backup is streamed.
const CHUNK_BYTES: usize = 256 << 10;
/// Number of chunks that are buffered for the receiver.
const CHUNK_QUEUE_CAPACITY: usize = 4;
/// A counter that gives the temporary files of concurrent backups distinct names.
static NEXT_BACKUP_ID: AtomicU64 = AtomicU64::new(0);

/// A backup that is ready to be sent.
pub struct Backup {
    /// The backup's header, but with a row count of 0. Only the header in the file has the count.
    pub header: BackupHeader,
    /// The size of the backup in bytes.
    pub bytes: u64,
    file: Arc<dyn DiskFile>,
}

impl Backup {
    /// Encrypts the backup into a temporary file at `path`, which must not exist.
    fn encrypt(self, disk: &dyn Disk, path: PathBuf, key: &Passphrase) -> io::Result<Self> {
        let file = disk.create_new(&path)?;
        // Unlink the file at once, so that its space is freed when the handle is dropped.
        disk.remove(&path)?;

        let writer_result =
            BackupWriter::new(path, Arc::clone(&file), Some(BackupSecret::NodeKey(key)));
        let mut writer = writer_result.map_err(io::Error::other)?;
        while writer.bytes < self.bytes {
            let remaining = usize::try_from(self.bytes - writer.bytes).unwrap_or(usize::MAX);
            let mut chunk = vec![0; remaining.min(CHUNK_BYTES)];
            self.file.read_exact_at(&mut chunk, writer.bytes)?;
            writer.write(&chunk).map_err(io::Error::other)?;
        }

        writer.finish().map_err(io::Error::other)?;
        Ok(Self { bytes: file.len()?, file, ..self })
    }

    /// Returns a channel that delivers the backup in chunks. After a read error, the channel
    /// delivers the error and closes.
    ///
    /// # Errors
    /// Fails if the reader thread can't be started.
    pub fn stream(self) -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
        stream_file(self.file, self.bytes)
    }
}

/// Returns a channel that delivers the first `bytes` bytes of `file` in chunks. After a read error,
/// the channel delivers the error and closes.
///
/// # Errors
/// Fails if the reader thread can't be started.
pub fn stream_file(
    file: Arc<dyn DiskFile>,
    bytes: u64,
) -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
    let (sender, receiver) = mpsc::channel(CHUNK_QUEUE_CAPACITY);
    background::thread("jeton-backup-send", move || {
        let mut offset = 0;
        while offset < bytes {
            let remaining = usize::try_from(bytes - offset).unwrap_or(usize::MAX);
            let mut chunk = vec![0; remaining.min(CHUNK_BYTES)];
            let read_result = file.read_exact_at(&mut chunk, offset);
            offset += chunk.len() as u64;

            let failed = read_result.is_err();
            // Stop if the receiver was dropped, or after sending an error.
            if sender.blocking_send(read_result.map(|()| chunk.into())).is_err() || failed {
                return;
            }
        }
    })?;
    Ok(receiver)
}

/// Creates a backup of this node's applied state. If `encrypt` is set and the node has a key,
/// encrypts the backup with that key.
pub(crate) async fn create(replica: &Replica, encrypt: bool) -> io::Result<Backup> {
    // The backup lacks the writes that are applied while its base file is built.
    let created_at = replica.wall_clock();
    // After the disk was full, the first checkpoint stores only what the failed one had left.
    replica.machine().checkpoint().await?;
    if !replica.machine().build_base().await? {
        let message = "too much changed while the base file was made: try again";
        return Err(io::Error::other(message));
    }
    let base = replica.state().base().ok_or_else(|| io::Error::other("there is no base file"))?;

    let identity = replica.identity();
    let backup_id = NEXT_BACKUP_ID.fetch_add(1, Ordering::Relaxed);
    let name = format!("outgoing-{backup_id}.tmp");
    let path = replica.config().data_dir.join(STATE).join(name);
    let disk = Arc::clone(replica.disk());
    let dir = replica.config().data_dir.clone();
    // The backup must leave this much space free, or the log would report a full disk.
    let log_reserve = replica.state().reserved_disk_bytes().load(Ordering::Relaxed)
        + replica.config().segment_bytes;

    let create_file = move || {
        // A backup's header is built from the base file's metadata (its marker) and the number of
        // rows.
        let header_for = |marker: &StateMarker, rows| {
            build_header(marker, Path::new("base"), identity, created_at, rows)
        };
        let encode_header = |marker: &StateMarker, rows: u64| {
            header_for(marker, rows).map(|header| header.encode())
        };

        let disk = disk.as_ref();
        let encryption_change = disk.encryption().and_then(|encrypted| encrypted.change());
        let key = match encryption_change {
            Some(change) if encrypt => change.operator_key(),
            _ => None,
        };
        // Encryption writes a second copy of the backup.
        let copies = if key.is_some() { 2 } else { 1 };
        check_free_space(disk, &dir, copies * base.bytes + log_reserve).map_err(|error| {
            let message = format!("{} lacks space for a backup and the log", dir.display());
            io::Error::new(error.kind(), format!("{message}: {error}"))
        })?;

        let (file, bytes) = write_backup(disk, &base.path, &path, &backup::strip, &encode_header)
            .map_err(io::Error::other)?;
        let header = header_for(&base.marker, 0).map_err(io::Error::other)?;
        let backup = Backup { header, bytes, file };
        match key {
            Some(key) => backup.encrypt(disk, path, key),
            None => Ok(backup),
        }
    };
    worker::run("jeton-backup", create_file).await?
}

/// Writes a change file on a thread with a low priority: see [`crate::Node::write_changes`].
pub(crate) async fn write_changes(
    replica: &Replica,
    from: u64,
    complete_until: UnixMs,
    key: Option<Arc<ChangeKey>>,
    file: Arc<dyn DiskFile>,
) -> io::Result<Option<WrittenChanges>> {
    let state = replica.state().clone();
    let identity = replica.identity();
    let write = move || {
        background::lower_priority();
        offline::write_changes(&state, identity, from, complete_until, key.as_deref(), file)
    };
    worker::run("jeton-changes", write).await?.map_err(io::Error::other)
}
