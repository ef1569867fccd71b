//! The cluster from whose data a restore or a recovery has made this directory.
//!
//! The file `<data>/FORMER` is one line of text: that cluster's id, and its members' client
//! addresses. It is written while the file `RESTORE` keeps nodes from starting, and never changes.

use std::io;
use std::path::Path;

use jeton_core::ids::ClusterId;
use jeton_core::text::hex;

use crate::data_dir::DataDir;
use crate::data_dir::files::FORMER;
use crate::disk::{self, Disk};

/// A cluster that a restore or a recovery has replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormerCluster {
    /// The cluster's id.
    pub id: ClusterId,
    /// The client addresses of its members.
    pub members: Vec<String>,
}

impl FormerCluster {
    /// Writes the file, durably.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn write(&self, dir: &DataDir) -> io::Result<()> {
        let _guard = dir.write_guard()?;
        let line = format!("{} {}\n", self.id, self.members.join(" "));
        disk::replace(dir.disk().as_ref(), &dir.path().join(FORMER), line.as_bytes())
    }

    /// Reads the file in `data_dir`, if it exists.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, and the operating system's errors.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<Self>> {
        let file = data_dir.join(FORMER);
        if !disk.exists(&file)? {
            return Ok(None);
        }
        let bytes = disk.open_to_read(&file)?.read_all()?;
        Self::parse(&bytes).map(Some).ok_or_else(|| {
            let advice = "remove it if the cluster that this one has replaced can't return";
            let message = format!("{} is damaged: {advice}", file.display());
            io::Error::new(io::ErrorKind::InvalidData, message)
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_whitespace();
        let id = ClusterId(hex::decode_array(words.next()?)?);
        Some(Self { id, members: words.map(str::to_owned).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_stable_and_a_truncated_file_is_damaged() {
        let line = b"07070707070707070707070707070707 a:1 [::1]:2\n";
        let members = vec!["a:1".to_owned(), "[::1]:2".to_owned()];
        let expected = FormerCluster { id: ClusterId([7; 16]), members };
        assert_eq!(FormerCluster::parse(line), Some(expected));
        assert!((0..line.len()).all(|len| FormerCluster::parse(&line[..len]).is_none()));
    }
}
