//! The boot history of a data directory. It lets a node and its peers distinguish the node's
//! directory from an old copy.
//!
//! Each start draws a random *boot id*, which files and peer messages call a *life*. The node
//! appends it to `<data>/LIVES` before reporting it to any peer. Each member stores the latest boot
//! id that it has seen from every peer. A directory whose history contains that id descends from
//! that boot. An older copy never contains it, however often the copy is started.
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

use crate::data_dir::{DataDir, Incarnation, LIVES};
use crate::disk;

const MAGIC: [u8; 8] = *b"JETONLIV";
const FORMAT: u32 = 1;
/// Maximum number of stored boot ids. A member that misses this many restarts of a peer treats the
/// peer's directory as a copy.
const LIVES_MAX: usize = 1024;
/// Encoded size of a peer's node id, incarnation and latest boot id.
const MET_BYTES: usize = 8 + 16 + 8;

/// The last known identity of a peer's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Met {
    /// The incarnation of the directory.
    pub incarnation: Incarnation,
    /// The directory's latest boot id.
    pub life: u64,
}

/// The boot ids of this directory, and the latest boot id of each peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lives {
    /// This directory's boot ids, with the current one last. Never empty.
    pub own: Vec<u64>,
    /// The peers that this node has been in contact with, by node id.
    pub met: BTreeMap<u64, Met>,
}

impl Lives {
    /// Durably appends `boot_id`, which must be random, and returns the updated history.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, and the operating system's errors.
    pub fn begin(dir: &DataDir, life: u64) -> io::Result<Self> {
        let before = read(dir)?;
        let mut lives = before.clone().unwrap_or_default();
        if lives.own.len() >= LIVES_MAX {
            lives.own.remove(0);
        }
        lives.own.push(life);
        match lives.write(dir) {
            Err(error) if disk::is_full(&error) => Ok(before.unwrap_or(lives)),
            written => written.map(|()| lives),
        }
    }

    /// Durably replaces the `LIVES` file.
    ///
    /// # Errors
    /// The operating system's error. The old content is still there.
    pub fn write(&self, dir: &DataDir) -> io::Result<()> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(&(self.own.len() as u64).to_le_bytes());
        self.own.iter().for_each(|life| bytes.extend_from_slice(&life.to_le_bytes()));
        for (node, met) in &self.met {
            bytes.extend_from_slice(&node.to_le_bytes());
            bytes.extend_from_slice(&met.incarnation.0);
            bytes.extend_from_slice(&met.life.to_le_bytes());
        }
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        let _held = dir.hold()?;
        disk::replace(dir.disk().as_ref(), &dir.path().join(LIVES), &bytes)
    }
}

fn read(dir: &DataDir) -> io::Result<Option<Lives>> {
    let file = dir.path().join(LIVES);
    if !dir.disk().exists(&file)? {
        return Ok(None);
    }
    let bytes = dir.disk().open(&file)?.read_all()?;
    let lives = decode(&bytes).ok_or_else(|| {
        let words = format!(
            "{} is damaged: the disk may be failing. Replace this node by a new one with an empty \
             directory",
            file.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, words)
    });
    lives.map(Some)
}

fn decode(bytes: &[u8]) -> Option<Lives> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let rest = body.strip_prefix(&MAGIC)?.strip_prefix(&FORMAT.to_le_bytes())?;
    let (count, rest) = rest.split_first_chunk::<8>()?;
    let count = usize::try_from(u64::from_le_bytes(*count)).ok()?;
    let (own, rest) = rest.split_at_checked(count.checked_mul(8)?)?;
    let own = own.as_chunks::<8>().0;
    let met = rest.as_chunks::<MET_BYTES>();
    let (met, []) = met else { return None };
    let met = met.iter().map(|bytes| {
        let (node, rest) = bytes.split_first_chunk::<8>()?;
        let (incarnation, life) = rest.split_first_chunk::<16>()?;
        let life = u64::from_le_bytes(life.try_into().ok()?);
        Some((u64::from_le_bytes(*node), Met { incarnation: Incarnation(*incarnation), life }))
    });
    let own = own.iter().map(|life| u64::from_le_bytes(*life)).collect();
    Some(Lives { own, met: met.collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::data_dir::Expect;
    use crate::disk::{Loss, MemDisk};

    fn open(disk: &MemDisk) -> DataDir {
        DataDir::open(Arc::new(disk.clone()), Path::new("/data"), Expect::default()).unwrap()
    }

    #[test]
    fn lives_and_members_outlast_a_crash() {
        let disk = MemDisk::new();
        let met = Met { incarnation: Incarnation([8; 16]), life: 5 };
        for life in 1..4 {
            let dir = open(&disk);
            let mut lives = Lives::begin(&dir, life).unwrap();
            assert_eq!(lives.own, (1..=life).collect::<Vec<_>>());
            assert_eq!(lives.met.get(&2), (life > 1).then_some(&met));
            lives.met.insert(2, met);
            lives.write(&dir).unwrap();
            drop(dir);
            disk.crash(Loss::Unsynced);
        }
    }

    #[test]
    fn a_node_without_room_for_another_life_goes_on_in_the_one_that_it_had() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        let first = Lives::begin(&dir, 1).unwrap();
        disk.limit(Some(0));
        assert_eq!(Lives::begin(&dir, 2).unwrap(), first);
        disk.limit(None);
        assert_eq!(Lives::begin(&dir, 3).unwrap().own, [1, 3]);
    }

    #[test]
    fn a_directory_that_is_started_for_ever_keeps_its_latest_lives() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        let lives = Lives { own: (0..LIVES_MAX as u64).collect(), ..Lives::default() };
        lives.write(&dir).unwrap();
        let own = Lives::begin(&dir, 7_777).unwrap().own;
        assert_eq!((own.len(), own[0], own.last()), (LIVES_MAX, 1, Some(&7_777)));
    }

    #[test]
    fn a_node_that_has_stopped_writes_nothing_into_the_directory_of_the_next() {
        let disk = MemDisk::new();
        let stopped = open(&disk);
        let mut late = Lives::begin(&stopped, 1).unwrap();
        stopped.release();
        let next = open(&disk);
        let lives = Lives::begin(&next, 2).unwrap();
        late.met.insert(2, Met { incarnation: Incarnation([8; 16]), life: 5 });
        late.write(&stopped).unwrap_err();
        assert_eq!(read(&next).unwrap(), Some(lives));
    }

    #[test]
    fn a_damaged_file_is_reported() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        Lives::begin(&dir, 1).unwrap();
        disk.flip_bit(&dir.path().join(LIVES), 100);
        let error = Lives::begin(&dir, 2).unwrap_err();
        assert!(error.to_string().contains("LIVES is damaged"), "{error}");
    }
}
