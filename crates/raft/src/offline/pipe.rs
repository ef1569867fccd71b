//! Streams a backup into a pipe, and encrypts it if there is a passphrase. A separate thread
//! verifies the same bytes, and reports at the end whether the backup was complete. It can't verify
//! a backup that the node has encrypted.
//!
//! Nothing is stored locally. A crash or a broken transfer leaves a truncated backup at the
//! receiver, which `verify` always rejects.

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use jeton_storage::background;
use jeton_storage::disk::DiskFile;
use jeton_storage::encrypted_backup::{Passphrase, has_encryption_magic};
use parking_lot::Mutex;

use super::file::{BackupInput, BackupSecret, BackupWriter};
use super::{OfflineError, ReceivedBackup, VerifiedBackup, io_error, read_and_verify};

/// Maximum number of chunks that the verifier thread may lag behind.
const VERIFIER_QUEUE_CAPACITY: usize = 64;

/// A backup that is being written into a pipe, and verified as it passes.
pub struct BackupPipe {
    out: Arc<PipeOutput>,
    writer: BackupWriter,
    chunks: SyncSender<Bytes>,
    verifier: JoinHandle<()>,
    /// Whether the incoming bytes were already encrypted by the node, and so can't be verified.
    is_encrypted_by_node: bool,
    result_receiver: Receiver<Result<VerifiedBackup, OfflineError>>,
}

impl BackupPipe {
    /// Starts writing a backup of `total_bytes` to `out`. Error messages refer to `out` as `name`.
    ///
    /// # Errors
    /// [`OfflineError::Io`].
    pub fn begin(
        out: Box<dyn Write + Send>,
        name: &str,
        total_bytes: u64,
        passphrase: Option<&Passphrase>,
    ) -> Result<Self, OfflineError> {
        let path = PathBuf::from(name);
        let out = Arc::new(PipeOutput(Mutex::new(OutputState { out, written: 0 })));
        let secret = passphrase.map(BackupSecret::Passphrase);
        let writer = BackupWriter::new(path.clone(), Arc::clone(&out) as _, secret)?;

        // The verifier thread reads a copy of each chunk, as if the chunks were a file.
        let (chunks, receiver) = sync_channel(VERIFIER_QUEUE_CAPACITY);
        let file =
            Arc::new(ChunkReader { total_bytes, chunks: Mutex::new((receiver, Bytes::new())) });
        let encrypted = passphrase.is_some();
        let source =
            BackupInput { path: path.clone(), file, bytes: total_bytes, encrypted, key: None };

        let (result_sender, result_receiver) = sync_channel(1);
        let verify = move || {
            // Sending fails if the `BackupPipe` was dropped before it was finished.
            let _ = result_sender.send(read_and_verify(&source));
        };
        let verifier =
            background::thread("jeton-verify", verify).map_err(io_error("verify", &path))?;

        Ok(Self { out, writer, chunks, verifier, is_encrypted_by_node: false, result_receiver })
    }

    /// Writes the next bytes of the backup to the pipe, and passes a copy to the verifier thread.
    ///
    /// # Errors
    /// [`OfflineError::Io`], of the kind `BrokenPipe` if the pipe's reader is gone.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), OfflineError> {
        let is_first_chunk = self.writer.bytes == 0;
        if is_first_chunk && has_encryption_magic(bytes) {
            self.is_encrypted_by_node = true;
        }
        self.writer.write(bytes)?;
        // Sending fails if the verifier has detected corruption and stopped. `finish` reports that
        // error.
        let _ = self.chunks.send(Bytes::copy_from_slice(bytes));
        Ok(())
    }

    /// Bytes of the backup written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.writer.bytes
    }

    /// Flushes the output, and returns how much of the backup was verified.
    ///
    /// # Errors
    /// Returns an [`OfflineError`] if the output is not a valid backup.
    pub fn finish(self) -> Result<ReceivedBackup, OfflineError> {
        let Self { out, writer, chunks, verifier, is_encrypted_by_node, result_receiver } = self;
        let path = writer.finish()?;
        let bytes_written = out.flush().map_err(io_error("write", &path))?;

        // Closing the channel signals the end of the file to the verifier.
        drop(chunks);
        let result =
            result_receiver.recv().map_err(|_| io::Error::other("the reader has panicked"));
        let verified_backup = result.map_err(io_error("verify", &path))?;
        // The thread has sent its result, and is ending.
        let _ = verifier.join();

        if is_encrypted_by_node {
            return Ok(ReceivedBackup::MissingKey);
        }
        // The verifier has seen the backup before its encryption, which makes it longer.
        let mut received = ReceivedBackup::from_verification(verified_backup)?;
        match &mut received {
            ReceivedBackup::Verified(backup) => backup.bytes = bytes_written,
            ReceivedBackup::NewerLevel(backup) => backup.bytes = bytes_written,
            ReceivedBackup::NewerFormat | ReceivedBackup::MissingKey => {}
        }
        Ok(received)
    }
}

/// Presents the pipe as an append-only file.
struct PipeOutput(Mutex<OutputState>);

struct OutputState {
    out: Box<dyn Write + Send>,
    /// The number of bytes written so far.
    written: u64,
}

impl fmt::Debug for PipeOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PipeOutput")
    }
}

impl PipeOutput {
    /// Flushes the pipe, and returns the total number of bytes written.
    fn flush(&self) -> io::Result<u64> {
        let OutputState { out, written } = &mut *self.0.lock();
        out.flush()?;
        Ok(*written)
    }
}

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

impl DiskFile for PipeOutput {
    fn read_at(&self, _: &mut [u8], _: u64) -> io::Result<usize> {
        unsupported()
    }

    /// Appends `bytes`. Fails unless `offset` is the end of the output.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let OutputState { out, written } = &mut *self.0.lock();
        if offset != *written {
            return unsupported();
        }

        out.write_all(bytes)?;
        *written += bytes.len() as u64;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.flush().map(drop)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().written)
    }
}

/// Presents the streamed chunks as a file that can be read once, sequentially.
struct ChunkReader {
    total_bytes: u64,
    /// The incoming chunks, and the unread remainder of the current chunk.
    chunks: Mutex<(Receiver<Bytes>, Bytes)>,
}

impl fmt::Debug for ChunkReader {
    /// Omits the data, which contains tenants' keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkReader").field("total", &self.total_bytes).finish_non_exhaustive()
    }
}

impl DiskFile for ChunkReader {
    fn read_at(&self, buffer: &mut [u8], _: u64) -> io::Result<usize> {
        let (chunks, remaining) = &mut *self.chunks.lock();
        while remaining.is_empty() {
            match chunks.recv() {
                Ok(chunk) => *remaining = chunk,
                Err(_) => return Ok(0),
            }
        }

        let data = remaining.split_to(remaining.len().min(buffer.len()));
        buffer[..data.len()].copy_from_slice(&data);
        Ok(data.len())
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        unsupported()
    }

    fn sync(&self) -> io::Result<()> {
        unsupported()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.total_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_backup_data() {
        let (_sender, chunks) = sync_channel(1);
        let chunks = Mutex::new((chunks, Bytes::from_static(b"a tenant's key")));
        let debug_output = format!("{:?}", ChunkReader { total_bytes: 14, chunks });
        assert!(debug_output.contains("14") && !debug_output.contains("key"), "{debug_output}");
    }
}
