//! Parses a backup passphrase from a text file.

use jeton_raft::offline::{OfflineError, OperatorKeys, Passphrase, with_keys};
use jeton_server_base::files::text;

/// Length of the longest passphrase in bytes.
const PASSPHRASE_BYTES_MAX: usize = 1024;
/// Maximum size of a passphrase file. It allows for UTF-16, a byte-order mark and a line ending.
pub const FILE_BYTES_MAX: usize = 2 * (PASSPHRASE_BYTES_MAX + 3);

/// A passphrase as the operator typed it into a text file, without byte-order mark or line ending.
/// Older releases treated a byte-order mark as part of the passphrase, so that form is kept, too,
/// to decrypt their backups.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct TypedPassphrase {
    without_bom: Option<Passphrase>,
    with_bom: Option<Passphrase>,
}

impl TypedPassphrase {
    /// Finds the passphrase in the content of a file.
    ///
    /// # Errors
    /// Fails if the passphrase is empty, too long, or can't be decoded.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        // The byte-order marks of UTF-8, UTF-16LE and UTF-16BE.
        let byte_order_marks = [&[0xef, 0xbb, 0xbf][..], &[0xff, 0xfe], &[0xfe, 0xff]];
        let has_bom = byte_order_marks.iter().any(|mark| bytes.starts_with(mark));

        let parse_line = |bytes: &[u8]| {
            let line = without_line_end(bytes);
            if line.len() > PASSPHRASE_BYTES_MAX {
                return Err(format!("longer than {PASSPHRASE_BYTES_MAX} bytes"));
            }
            Passphrase::new(line.to_vec()).ok_or_else(|| "it is empty".to_owned())
        };

        if !has_bom {
            return Ok(Self { without_bom: Some(parse_line(bytes)?), with_bom: None });
        }

        let text = text::decode(bytes).map_err(|error| error.to_string())?;
        Ok(Self {
            without_bom: Some(parse_line(text.as_bytes())?),
            with_bom: parse_line(bytes).ok(),
        })
    }

    /// Returns the passphrase without any byte-order mark, which is the form that encrypts new
    /// backups.
    pub fn typed(self) -> Option<Passphrase> {
        self.without_bom
    }

    /// Returns the passphrase without a byte-order mark, then the legacy form with one, if any.
    pub(super) fn candidate_passphrases(&self) -> impl Iterator<Item = &Passphrase> {
        self.without_bom.iter().chain(&self.with_bom)
    }

    /// Calls `open` with the passphrase, and retries with its legacy form if it is rejected. If
    /// there is no passphrase, tries the node's `keys` instead.
    pub fn open<T>(
        &self,
        keys: &OperatorKeys,
        open: impl Fn(Option<&Passphrase>) -> Result<T, OfflineError>,
    ) -> Result<T, OfflineError> {
        match (with_keys(self.without_bom.as_ref(), keys, &open), &self.with_bom) {
            (Err(error), Some(with_bom)) if error.is_wrong_passphrase() => {
                open(Some(with_bom)).map_err(|_| error)
            }
            (opened, _) => opened,
        }
    }
}

fn without_line_end(bytes: &[u8]) -> &[u8] {
    let line = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    line.strip_suffix(b"\r").unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_or_overlong_passphrase_is_refused() {
        for empty in [&b""[..], b"\r\n", b"\xef\xbb\xbf", b"\xff\xfe\n\0"] {
            assert!(TypedPassphrase::parse(empty).err().unwrap().contains("empty"), "{empty:?}");
        }

        assert!(
            TypedPassphrase::parse(&[b'x'; PASSPHRASE_BYTES_MAX + 1])
                .err()
                .unwrap()
                .contains("longer")
        );
        assert!(TypedPassphrase::parse(&[b'x'; PASSPHRASE_BYTES_MAX]).is_ok());
    }
}
