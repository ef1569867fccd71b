//! The boot history of a data directory. It lets a node and its peers distinguish the node's
//! directory from an old copy.
//!
//! At each start, the node generates a random *boot id*, which files and peer messages call a
//! *life*. The node appends it to `<data>/LIVES` before reporting it to any peer. Each member
//! stores the latest boot id that it has seen from every peer. The peer's real directory has that
//! id in its history. A copy that was made before that boot never has it, however often the copy is
//! started. No id is ever dropped: a member may know only the oldest one, after any number of
//! crashes.
//!
//! | a crash after | leaves |
//! |---|---|
//! | a new boot id was written | an extra boot id that no peer has seen |
//! | a peer reported its boot id, before it is written | the peer's previous boot id |
//!
//! A copy made since the latest start can't be distinguished from its original. If the disk is too
//! full to record a new boot id, the node keeps its previous one.

use std::collections::BTreeMap;
use std::io;

use jeton_core::planted::PlantedFault;

use crate::data_dir::files::LIVES;
use crate::data_dir::{DataDir, Incarnation};
use crate::disk;

const MAGIC: [u8; 8] = *b"JETONLIV";
const FORMAT: u32 = 1;
/// Encoded size of a peer's node id, incarnation and latest boot id.
const PEER_BYTES: usize = 8 + 16 + 8;

/// The ids that identify a peer's data directory, as the peer last reported them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerBoot {
    /// The random id that ties the peer's log and state to its data directory.
    pub incarnation: Incarnation,
    /// The random id that the peer generated at its latest start.
    pub boot_id: u64,
}

/// The boot ids of this directory, and the latest boot id of each peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootHistory {
    /// The random ids that were generated at each start of the node in this directory. The id of
    /// the current start is last. Never empty.
    pub boot_ids: Vec<u64>,
    /// The peers that this node has been in contact with, by node id.
    pub peers: BTreeMap<u64, PeerBoot>,
}

impl BootHistory {
    /// Durably appends `boot_id`, which must be random, and returns the updated history.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, and the operating system's errors.
    pub fn record_boot(dir: &DataDir, boot_id: u64) -> io::Result<Self> {
        let previous_history = read(dir)?;
        let mut history = previous_history.clone().unwrap_or_default();
        if PlantedFault::ForgottenStarts.is_planted() && history.boot_ids.len() >= 1_000 {
            history.boot_ids.remove(0);
        }
        history.boot_ids.push(boot_id);

        // A full disk must not prevent the start, so keep the previous boot id in that case.
        match history.write(dir) {
            Ok(()) => Ok(history),
            Err(error) if disk::is_full(&error) => Ok(previous_history.unwrap_or(history)),
            Err(error) => Err(error),
        }
    }

    /// Durably replaces the `LIVES` file.
    ///
    /// # Errors
    /// The operating system's error. The file then has either its old or its new content.
    pub fn write(&self, dir: &DataDir) -> io::Result<()> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(&(self.boot_ids.len() as u64).to_le_bytes());
        for boot_id in &self.boot_ids {
            bytes.extend_from_slice(&boot_id.to_le_bytes());
        }
        for (node, peer) in &self.peers {
            bytes.extend_from_slice(&node.to_le_bytes());
            bytes.extend_from_slice(&peer.incarnation.0);
            bytes.extend_from_slice(&peer.boot_id.to_le_bytes());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());

        let _guard = dir.write_guard()?;
        disk::replace(dir.disk().as_ref(), &dir.path().join(LIVES), &bytes)
    }
}

/// Reads the directory's boot history. Returns `None` if it has none.
///
/// # Errors
/// Fails if the file is unreadable or damaged.
pub fn read(dir: &DataDir) -> io::Result<Option<BootHistory>> {
    let file = dir.path().join(LIVES);
    if !dir.disk().exists(&file)? {
        return Ok(None);
    }

    let bytes = dir.disk().open(&file)?.read_all()?;
    let history = decode(&bytes).ok_or_else(|| {
        let message = format!(
            "{} is damaged: the disk may be failing. Replace this node, and keep its data until \
             the cluster has removed it (see docs/operate/members.md#replace-a-node)",
            file.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    });
    history.map(Some)
}

/// Parses the `LIVES` file: magic, format version, number of boot ids, the boot ids, the peer
/// entries, and a CRC-32 of all that. Integers are little-endian. Returns `None` if it is invalid.
fn decode(bytes: &[u8]) -> Option<BootHistory> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return None;
    }

    let rest = body.strip_prefix(&MAGIC)?.strip_prefix(&FORMAT.to_le_bytes())?;
    let (count, rest) = rest.split_first_chunk::<8>()?;
    let count = usize::try_from(u64::from_le_bytes(*count)).ok()?;
    let (boot_ids, rest) = rest.split_at_checked(count.checked_mul(8)?)?;
    let (boot_ids, _) = boot_ids.as_chunks::<8>();
    let boot_ids = boot_ids.iter().map(|boot_id| u64::from_le_bytes(*boot_id)).collect();

    // The rest of the file must consist of whole peer entries.
    let (peer_entries, remainder) = rest.as_chunks::<PEER_BYTES>();
    if !remainder.is_empty() {
        return None;
    }
    let mut peers = BTreeMap::new();
    for entry in peer_entries {
        let (node, rest) = entry.split_first_chunk::<8>()?;
        let (incarnation, boot_id) = rest.split_first_chunk::<16>()?;
        let boot_id = u64::from_le_bytes(boot_id.try_into().ok()?);
        let peer = PeerBoot { incarnation: Incarnation(*incarnation), boot_id };
        peers.insert(u64::from_le_bytes(*node), peer);
    }
    Some(BootHistory { boot_ids, peers })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::data_dir::ExpectedOwner;
    use crate::disk::{CrashLoss, MemDisk};

    fn open(disk: &MemDisk) -> DataDir {
        DataDir::open(Arc::new(disk.clone()), Path::new("/data"), ExpectedOwner::default()).unwrap()
    }

    #[test]
    fn boot_history_survives_a_crash() {
        let disk = MemDisk::new();
        let peer = PeerBoot { incarnation: Incarnation([8; 16]), boot_id: 5 };
        for boot_id in 1..4 {
            let dir = open(&disk);
            let mut history = BootHistory::record_boot(&dir, boot_id).unwrap();
            assert_eq!(history.boot_ids, (1..=boot_id).collect::<Vec<_>>());
            assert_eq!(history.peers.get(&2), (boot_id > 1).then_some(&peer));

            history.peers.insert(2, peer);
            history.write(&dir).unwrap();
            drop(dir);
            disk.crash(CrashLoss::Unsynced);
        }
    }

    #[test]
    fn node_keeps_its_previous_boot_id_if_the_disk_is_too_full_to_store_a_new_one() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        let first = BootHistory::record_boot(&dir, 1).unwrap();

        disk.limit(Some(0));
        assert_eq!(BootHistory::record_boot(&dir, 2).unwrap(), first);
        disk.limit(None);
        assert_eq!(BootHistory::record_boot(&dir, 3).unwrap().boot_ids, [1, 3]);
    }

    #[test]
    fn no_boot_id_is_ever_dropped() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        let history = BootHistory { boot_ids: (0..100_000).collect(), ..BootHistory::default() };
        history.write(&dir).unwrap();
        let boot_ids = BootHistory::record_boot(&dir, 100_000).unwrap().boot_ids;
        assert!(boot_ids.into_iter().eq(0..=100_000));
    }

    #[test]
    fn stopped_node_cannot_write_to_its_data_directory_after_unlocking_it() {
        let disk = MemDisk::new();
        let released_dir = open(&disk);
        let mut stale_history = BootHistory::record_boot(&released_dir, 1).unwrap();
        released_dir.release();

        let reopened_dir = open(&disk);
        let history = BootHistory::record_boot(&reopened_dir, 2).unwrap();

        // A late write through the released directory handle must not overwrite the boot history
        // that the restarted node has written.
        stale_history.peers.insert(2, PeerBoot { incarnation: Incarnation([8; 16]), boot_id: 5 });
        stale_history.write(&released_dir).unwrap_err();
        assert_eq!(read(&reopened_dir).unwrap(), Some(history));
    }

    #[test]
    fn damaged_boot_history_file_causes_an_error_that_names_it() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        BootHistory::record_boot(&dir, 1).unwrap();
        disk.flip_bit(&dir.path().join(LIVES), 100);
        let error = BootHistory::record_boot(&dir, 2).unwrap_err();
        assert!(error.to_string().contains("LIVES is damaged"), "{error}");
    }
}
