//! Reads a text by lines or by bytes, and counts its lines.

use std::io::{self, BufRead, Read};

/// The maximum size of a line, or of a multi-line row.
pub const LINE_BYTES_MAX: usize = 16 << 20;

/// A reader that tracks the line number. An error from it aborts the whole file, not just one row.
pub struct LineReader<R> {
    reader: R,
    /// The byte that ends a line.
    terminator: u8,
    /// The number of the line that is read next.
    pub number: usize,
}

impl<R: BufRead> LineReader<R> {
    pub fn new(mut reader: R) -> Result<Self, String> {
        let first_bytes = reader.fill_buf().map_err(|error| error.to_string())?;
        // Old Mac programs end lines with a carriage return alone.
        let terminator = if first_bytes.contains(&b'\r') && !first_bytes.contains(&b'\n') {
            b'\r'
        } else {
            b'\n'
        };
        Ok(Self { reader, terminator, number: 1 })
    }

    /// Returns the next line. It ends with `\n`, unless the text ends without a line break.
    pub fn next_line(&mut self) -> Result<Option<String>, String> {
        let mut line = Vec::new();
        let number = self.number;
        let mut limited_reader = self.reader.by_ref().take(LINE_BYTES_MAX as u64);
        match limited_reader
            .read_until(self.terminator, &mut line)
            .map_err(|error| error.to_string())?
        {
            0 => return Ok(None),
            LINE_BYTES_MAX => return Err(format!("line {number} has more than 16 MiB")),
            _ => {}
        }

        // Normalise the line ending to `\n`.
        if line.pop_if(|last| *last == self.terminator).is_some() {
            line.pop_if(|last| *last == b'\r');
            line.push(b'\n');
            self.number += 1;
        }

        let encoding_error = |_| format!("line {number} is not UTF-8: save the file as UTF-8");
        String::from_utf8(line).map(Some).map_err(encoding_error)
    }

    /// Skips whitespace and the bytes in `separators`. Returns the next byte without consuming it.
    pub fn skip(&mut self, separators: &[u8]) -> Result<Option<u8>, String> {
        loop {
            match self.buffered()?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() || separators.contains(&byte) => {
                    self.skip_byte()?;
                }
                next => return Ok(next),
            }
        }
    }

    pub fn skip_byte(&mut self) -> Result<(), String> {
        self.read_exact(&mut [0]).map_err(|error| error.to_string())
    }

    /// Returns the buffered bytes without consuming them.
    pub fn buffered(&mut self) -> Result<&[u8], String> {
        self.reader.fill_buf().map_err(|error| error.to_string())
    }
}

/// Lets the JSON parser read bytes directly, while the line number stays correct.
impl<R: BufRead> Read for LineReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        self.number += buffer[..count].iter().filter(|byte| **byte == self.terminator).count();
        Ok(count)
    }
}
