//! The plan of an operator's `cluster init`, on the node that received the command.
//!
//! The file `<data>/INIT` names the new cluster and its initial members. After a crash, it tells
//! this node to continue forming the cluster.
//!
//! The node writes the plan first, and then the `STAMP` file that assigns its directory to the
//! cluster. The plan is valid only if both files name the same cluster. A crash between the two
//! writes leaves a plan that no other node has seen, and the next plan overwrites it.

use std::io;

use jeton_core::ids::ClusterId;

use crate::data_dir::DataDir;
use crate::data_dir::files::INIT;
use crate::disk;

const MAGIC: [u8; 8] = *b"JETONINI";
const FORMAT: u32 = 1;

/// The id and the initial members of a cluster that is being formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitPlan {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// The peer addresses of the initial members, sorted.
    pub members: Vec<String>,
}

impl InitPlan {
    /// Writes the plan into the directory, durably.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write(&self, dir: &DataDir) -> io::Result<()> {
        let _guard = dir.write_guard()?;
        disk::replace(dir.disk().as_ref(), &dir.path().join(INIT), &self.encode())
    }

    /// Reads the plan. Returns `None` if there is no plan, or if the directory has not been
    /// assigned to the plan's cluster.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, and the operating system's errors.
    pub fn read(dir: &DataDir) -> io::Result<Option<Self>> {
        let Some(stamp) = dir.current_stamp() else { return Ok(None) };
        let file = dir.path().join(INIT);
        if !dir.disk().exists(&file)? {
            return Ok(None);
        }

        let bytes = dir.disk().open(&file)?.read_all()?;
        let plan = decode(&bytes).ok_or_else(|| {
            let message = format!("{} is damaged: move the node's data aside", file.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        if plan.cluster == stamp.cluster { Ok(Some(plan)) } else { Ok(None) }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(&self.cluster.0);
        bytes.extend_from_slice(self.members.join("\n").as_bytes());
        bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }
}

fn decode(bytes: &[u8]) -> Option<InitPlan> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return None;
    }

    let rest = body.strip_prefix(&MAGIC)?.strip_prefix(&FORMAT.to_le_bytes())?;
    let (cluster, rest) = rest.split_first_chunk::<16>()?;
    let members = std::str::from_utf8(rest).ok()?.split('\n').map(str::to_owned).collect();
    Some(InitPlan { cluster: ClusterId(*cluster), members })
}
