//! The seal: a file with a checksum of all files of a cleanly closed sled database.
//!
//! sled may panic, hang or lose rows if its files are torn or corrupt. So the node opens a database
//! only if its files match their seal.
//!
//! On disk, big endian: digest of the rows `u128` ‖ XXH3 of that digest and all files `u128`.

use std::io;
use std::path::Path;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use crate::disk::{self, Disk as _, RealDisk};

pub(super) const SEAL_FILE: &str = "SEAL";
/// sled's only subdirectory, which holds its large pages.
const BLOBS_DIR: &str = "blobs";
const LOCK_ATTEMPTS: u32 = 1_000;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until sled has released the closed database in `dir`, fsyncs its files, and writes the
/// seal file. `digest` is the sum of the rows' digests.
pub(super) fn write(dir: &Path, digest: u128) -> io::Result<()> {
    for _ in 0..LOCK_ATTEMPTS {
        // Wait until the lock on sled's `db` file is free. sled's background threads hold it for as
        // long as they may still write.
        if RealDisk.lock(&dir.join("db"))?.is_some() {
            return disk::replace(
                &RealDisk,
                &dir.join(SEAL_FILE),
                &sync_and_compute_seal(dir, digest)?,
            );
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }

    Err(io::ErrorKind::TimedOut.into())
}

/// Verifies a closed sled database against its checksum file (the seal), and removes that file
/// durably. Returns the digest of the rows that the file recorded, or `None` if there is no such
/// file. Fails if the database's files don't match the checksum.
pub(super) fn take(dir: &Path) -> io::Result<Option<u128>> {
    let path = dir.join(SEAL_FILE);
    if !RealDisk.exists(&path)? {
        return Ok(None);
    }

    let stored_seal = RealDisk.open_to_read(&path)?.read_all()?;
    RealDisk.remove(&path)?;
    RealDisk.sync_dir(dir)?;

    match stored_seal.first_chunk().copied().map(u128::from_be_bytes) {
        Some(digest) if sync_and_compute_seal(dir, digest)? == stored_seal => Ok(Some(digest)),
        _ => Err(io::Error::other("the files have changed since the node stopped")),
    }
}

/// Fsyncs and hashes the sled database's files. Returns the content of the checksum file (the seal)
/// with which the next start verifies them.
fn sync_and_compute_seal(dir: &Path, digest: u128) -> io::Result<Vec<u8>> {
    let mut hasher = Xxh3::new();
    hasher.update(&digest.to_be_bytes());

    let mut buffer = vec![0; 256 << 10];
    for dir in [dir, &dir.join(BLOBS_DIR)] {
        for name in RealDisk.list(dir)?.iter().filter(|name| *name != BLOBS_DIR) {
            hasher.update(name.as_bytes());
            let file = RealDisk.open(&dir.join(name))?;
            let mut offset = 0;
            while let length @ 1.. = file.read_at(&mut buffer, offset)? {
                hasher.update(&buffer[..length]);
                offset += length as u64;
            }
            file.sync()?;
        }
        RealDisk.sync_dir(dir)?;
    }

    Ok([digest.to_be_bytes(), hasher.digest128().to_be_bytes()].concat())
}
