//! Names and writes change files, which continue a backup.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use jeton_core::backup;
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::text::hex;
use jeton_storage::disk::DiskFile;
use jeton_storage::encrypted_backup::ChangeKey;
use jeton_storage::state::{ChangeFilter, State, StateMarker};

use super::header::build_header;
use super::{BackupWriter, OfflineError};
use crate::peer::handler::NodeIdentity;

/// The part of a cluster's log that a change file covers. It is also the file's name,
/// `changes-<cluster>/<to>-<from>-<time>`, and sorts as that name does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeSpan {
    /// The cluster whose rows have changed.
    pub cluster: ClusterId,
    /// The log index of the state after the changes.
    pub to: u64,
    /// The log index of the state before the changes.
    pub from: u64,
    /// The state at `to` has every write that was acknowledged before this time.
    pub complete_until: UnixMs,
}

impl ChangeSpan {
    /// What precedes the cluster's id in the name of a folder.
    pub const FOLDER_PREFIX: &str = "changes-";

    /// Returns the folder of a cluster's change files, with a final slash.
    #[must_use]
    pub fn folder(cluster: ClusterId) -> String {
        format!("{}{cluster}/", Self::FOLDER_PREFIX)
    }

    /// Parses a name with its folder. Returns `None` if it is not the name of a change file.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (cluster, numbers) = name.strip_prefix(Self::FOLDER_PREFIX)?.split_once('/')?;
        let mut numbers = numbers.split('-');
        let mut next_number = || numbers.next()?.parse::<u64>().ok();
        let span = Self {
            cluster: hex::decode_array(cluster).map(ClusterId)?,
            to: next_number()?,
            from: next_number()?,
            complete_until: UnixMs(next_number()?),
        };
        (span.from <= span.to && span.to_string() == name).then_some(span)
    }

    /// Returns whether the file applies to the state at the log index `index`. A file that begins
    /// earlier repeats some changes, which is harmless.
    #[must_use]
    pub fn continues(self, index: u64) -> bool {
        (self.from..=self.to).contains(&index)
    }
}

impl fmt::Display for ChangeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, to, from, complete_until } = *self;
        write!(f, "{}{to:020}-{from:020}-{}", Self::folder(cluster), complete_until.0)
    }
}

/// A change file that was just written.
#[derive(Debug, Clone, Copy)]
pub struct WrittenChanges {
    /// What the file covers.
    pub span: ChangeSpan,
    /// The number of rows that it changes or removes.
    pub rows: u64,
}

/// Writes the changes from the log index `from` to the last checkpoint into an empty file. Returns
/// `None` if the redo files with those changes are gone or damaged.
pub(crate) fn write_changes(
    state: &State,
    identity: NodeIdentity,
    from: u64,
    complete_until: UnixMs,
    key: Option<&ChangeKey>,
    file: Arc<dyn DiskFile>,
) -> Result<Option<WrittenChanges>, OfflineError> {
    let path = Path::new("a change file");
    let encode_header = |marker: &StateMarker| {
        build_header(marker, path, identity, complete_until, 0).map(|header| header.encode())
    };
    let keeps_removal = |key: &[u8]| !backup::omits(key);
    let filter = ChangeFilter { value: &backup::strip, keeps_removal: &keeps_removal };

    let mut writer = BackupWriter::for_changes(path, file, key)?;
    let mut sink = |bytes: &[u8]| writer.write(bytes).map_err(io::Error::other);
    let (to, rows) = match state.write_changes(from, &filter, &encode_header, &mut sink) {
        Err(error) if error.is_damage() => return Ok(None),
        result => result.map_err(OfflineError::File)?,
    };
    writer.finish()?;
    let span = ChangeSpan { cluster: identity.cluster, to, from, complete_until };
    Ok(Some(WrittenChanges { span, rows }))
}
