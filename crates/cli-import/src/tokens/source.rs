//! The text of an export, which can be read several times without being in memory.
//!
//! A regular UTF-8 file is read in place. Any other input is copied first. Large copies spill to an
//! unnamed temporary file, so a crash leaves no tokens behind.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek, SeekFrom, Write as _};
use std::path::Path;

use jeton_server::text::TextError;
use jeton_server::waiting::SlowCallGuard;
use tempfile::SpooledTempFile;

/// The size above which a copy of the input spills from memory to a temporary file.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// Decodes a UTF-16 code unit in a particular byte order.
type Utf16UnitDecoder = fn([u8; 2]) -> u16;

/// A seekable stream of UTF-8 text.
pub trait SeekableText: Read + Seek + Send {}

impl<T: Read + Seek + Send> SeekableText for T {}

/// An export that can be read repeatedly.
pub struct ExportReader {
    text: Box<dyn SeekableText>,
    /// The offset of the text after the byte-order mark.
    start_offset: u64,
}

impl ExportReader {
    /// Opens a file; `-` is standard input.
    pub fn open(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            return Self::from_reader(spool(io::stdin())?);
        }
        // This guard logs a warning if the file blocks for long, as a named pipe can.
        let _wait = SlowCallGuard::for_file(path);
        let file = std::fs::OpenOptions::new().read(true).open(path)?;
        Self::from_reader(if file.metadata()?.is_file() { Box::new(file) } else { spool(file)? })
    }

    /// Wraps `text`, converting it to UTF-8 if necessary. Detects the encoding as
    /// [`jeton_server::text::decode`] does, and rejects gzip and zip files.
    pub fn from_reader(mut text: Box<dyn SeekableText>) -> io::Result<Self> {
        let mut first_bytes = Vec::new();
        text.rewind()?;
        text.by_ref().take(4).read_to_end(&mut first_bytes)?;

        let binary_error =
            |description: &str| Err(io::Error::other(format!("it is {description}")));
        let (start_offset, decode_unit): (_, Option<Utf16UnitDecoder>) = match first_bytes[..] {
            // The magic numbers of gzip and zip.
            [0x1f, 0x8b, ..] => {
                return binary_error("compressed: unpack it, or pipe it through zcat");
            }
            [b'P', b'K', 3, 4] => return binary_error("a workbook or an archive: save it as CSV"),
            // The byte-order marks of UTF-8, UTF-16LE and UTF-16BE.
            [0xef, 0xbb, 0xbf, ..] => (3, None),
            [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
            [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
            // Without a byte-order mark, a zero byte in the first character indicates UTF-16.
            [1..=255, 0, ..] => (0, Some(u16::from_le_bytes)),
            [0, 1..=255, ..] => (0, Some(u16::from_be_bytes)),
            _ => (0, None),
        };

        let mut source = Self { text, start_offset };
        match decode_unit {
            Some(decode_unit) => {
                Ok(Self { text: utf16_to_utf8(source.read()?, decode_unit)?, start_offset: 0 })
            }
            None => Ok(source),
        }
    }

    /// Reads the text from its beginning.
    pub fn read(&mut self) -> io::Result<BufReader<&mut dyn SeekableText>> {
        self.text.seek(SeekFrom::Start(self.start_offset))?;
        Ok(BufReader::with_capacity(64 * 1024, &mut *self.text))
    }
}

/// Copies a stream that can be read only once, such as a pipe, into a seekable buffer.
fn spool(mut reader: impl Read) -> io::Result<Box<dyn SeekableText>> {
    let mut spool_file = SpooledTempFile::new(MEMORY_BYTES_MAX);
    io::copy(&mut reader, &mut spool_file)?;
    Ok(Box::new(spool_file))
}

/// Converts UTF-16 to UTF-8.
fn utf16_to_utf8(
    mut reader: BufReader<impl Read>,
    decode_unit: Utf16UnitDecoder,
) -> io::Result<Box<dyn SeekableText>> {
    let mut spool_file = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
    // The iterator below can't return I/O errors, so it stores them in this variable.
    let mut read_result = Ok(());
    let utf16_units = std::iter::from_fn(|| {
        let mut byte_pair = [0; 2];
        if reader.fill_buf().is_ok_and(<[u8]>::is_empty) {
            return None;
        }
        read_result = reader.read_exact(&mut byte_pair);
        read_result.is_ok().then(|| decode_unit(byte_pair))
    });

    let encoding_error = || io::Error::other(TextError::Utf16);
    for character in char::decode_utf16(utf16_units) {
        spool_file.write_all(
            character.map_err(|_| encoding_error())?.encode_utf8(&mut [0; 4]).as_bytes(),
        )?;
    }

    read_result.map_err(|_| encoding_error())?;
    Ok(Box::new(spool_file.into_inner().map_err(io::IntoInnerError::into_error)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_source(bytes: &[u8]) -> io::Result<String> {
        let mut source = ExportReader::from_reader(Box::new(io::Cursor::new(bytes.to_vec())))?;
        // Read the source twice, to check that the second read starts from the beginning again.
        source.read()?.fill_buf()?;
        io::read_to_string(source.read()?)
    }

    #[test]
    fn utf8_and_utf16_decode_with_or_without_bom() {
        let plain_text = "token\né😀\n";
        for saved in [plain_text.to_owned(), format!("\u{feff}{plain_text}")] {
            assert_eq!(decode_source(saved.as_bytes()).unwrap(), plain_text);
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                let utf16: Vec<u8> = saved.encode_utf16().flat_map(unit).collect();
                assert_eq!(decode_source(&utf16).unwrap(), plain_text);
                assert!(decode_source(&utf16[..utf16.len() - 1]).is_err());
                assert!(decode_source(&utf16[..utf16.len() - 4]).is_err(), "unpaired surrogate");
            }
        }

        assert!(decode_source(b"PK\x03\x04").unwrap_err().to_string().contains("save it as CSV"));
    }
}
