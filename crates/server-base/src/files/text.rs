//! Reads text files in UTF-8 or UTF-16, with or without a byte-order mark, as some Windows editors
//! and shells save them. Any other encoding is refused with the number of the first invalid line,
//! because a code page can't be detected from the bytes.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::path::Path;

use jeton_tls::waiting::SlowCallGuard;

/// Maximum size of a file that is read. Without a limit, reading a device or a pipe might never
/// end.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// An error in decoding a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TextError {
    /// Invalid UTF-8, without the byte-order mark of another encoding.
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    Utf8 {
        /// The number of the first invalid line, counted from 1.
        line: usize,
    },
    /// The file is UTF-16, but is invalid or truncated.
    #[error("it is UTF-16, and broken or cut off: save the file as UTF-8")]
    Utf16,
}

/// Reads a whole file. Fails if it can't be read, or is larger than 16 MiB.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    // This guard causes a warning in the log if the read blocks for long.
    let _wait = SlowCallGuard::for_file(path);
    let mut bytes = Vec::new();
    let file = std::fs::OpenOptions::new().read(true).open(path)?;
    let bytes_read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes_read as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it has more than 16 MiB: check that it is the right file"));
    }
    Ok(bytes)
}

/// Decodes the text, without its byte-order mark.
///
/// # Errors
/// [`TextError`] with the reason and the line.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    match bytes {
        // The byte-order marks of UTF-8, UTF-16LE and UTF-16BE.
        [0xef, 0xbb, 0xbf, text @ ..] => decode_utf8(text),
        [0xff, 0xfe, text @ ..] => decode_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decode_utf16(text, u16::from_be_bytes),
        // UTF-8 text contains no zero bytes, so this must be UTF-16 without a byte-order mark.
        [1..=255, 0, ..] if bytes.len().is_multiple_of(2) => {
            decode_utf16(bytes, u16::from_le_bytes)
        }
        [0, 1..=255, ..] if bytes.len().is_multiple_of(2) => {
            decode_utf16(bytes, u16::from_be_bytes)
        }
        text => decode_utf8(text),
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
        let valid_prefix = &bytes[..error.valid_up_to()];
        TextError::Utf8 { line: valid_prefix.iter().filter(|byte| **byte == b'\n').count() + 1 }
    })
}

fn decode_utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(TextError::Utf16);
    }
    let units: Vec<u16> = pairs.iter().map(|pair| to_code_unit(*pair)).collect();
    String::from_utf16(&units).map(Cow::Owned).map_err(|_| TextError::Utf16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn utf8_and_utf16_decode_with_or_without_bom() {
        let text = "pass 1: é😀\n";
        let with_bom = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            with_bom.as_bytes().to_vec(),
            encode_utf16(&with_bom, u16::to_le_bytes),
            encode_utf16(&with_bom, u16::to_be_bytes),
            encode_utf16(text, u16::to_le_bytes),
            encode_utf16(text, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:02x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_encodings_are_refused() {
        assert_eq!(decode(b"a\nb\ncaf\xe9\n"), Err(TextError::Utf8 { line: 3 }));
        assert_eq!(decode(b"\xff\xfea"), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(TextError::Utf16), "an unpaired surrogate");
    }
}
