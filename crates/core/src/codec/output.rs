//! Sinks for encoded bytes: a buffer, and a counter that only measures the size.
//!
//! Default values encode as all zeros, and the serializer may omit them. So even the counter has to
//! know whether a range of the output is all zeros.

/// A sink for the encoded bytes of a value.
pub(super) trait ByteSink: Default {
    /// An offset in the output. The default is the beginning.
    type Offset: Copy + Default;

    /// Creates an output with enough capacity for most values.
    fn preallocated() -> Self;

    /// Returns the offset of the current end of the output.
    fn end(&self) -> Self::Offset;

    fn push(&mut self, byte: u8);

    fn extend(&mut self, bytes: &[u8]);

    /// Appends the bytes of `other`, from the offset `start` to its end.
    fn append(&mut self, other: &Self, start: Self::Offset);

    /// Overwrites the byte at `offset`.
    ///
    /// Call this only if a nonzero byte follows `offset`. [`ByteCounter`] ignores the call, so
    /// without such a byte it could wrongly report that the output is all zeros.
    fn replace(&mut self, offset: Self::Offset, byte: u8);

    /// Removes all bytes from `offset` on.
    fn truncate(&mut self, offset: Self::Offset);

    /// Returns the number of bytes from `start` to the end, or `None` if any of them is nonzero.
    fn zeros_since(&self, start: Self::Offset) -> Option<usize>;
}

impl ByteSink for Vec<u8> {
    type Offset = usize;

    fn preallocated() -> Self {
        Self::with_capacity(512)
    }

    fn end(&self) -> usize {
        self.len()
    }

    fn push(&mut self, byte: u8) {
        self.push(byte);
    }

    fn extend(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn append(&mut self, other: &Self, start: usize) {
        self.extend_from_slice(&other[start..]);
    }

    fn replace(&mut self, offset: usize, byte: u8) {
        self[offset] = byte;
    }

    fn truncate(&mut self, offset: usize) {
        self.truncate(offset);
    }

    fn zeros_since(&self, start: usize) -> Option<usize> {
        let bytes = &self[start..];
        bytes.iter().all(|byte| *byte == 0).then_some(bytes.len())
    }
}

/// An output that counts bytes without storing them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ByteCounter {
    pub(super) bytes: usize,
    /// The number of writes that contained a nonzero byte.
    nonzero_writes: usize,
}

impl ByteSink for ByteCounter {
    /// A copy of both counters, so that `truncate` can restore them and `zeros_since` can compare
    /// them.
    type Offset = Self;

    fn preallocated() -> Self {
        Self::default()
    }

    fn end(&self) -> Self {
        *self
    }

    fn push(&mut self, byte: u8) {
        self.bytes += 1;
        self.nonzero_writes += usize::from(byte != 0);
    }

    fn extend(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        self.nonzero_writes += usize::from(bytes.iter().any(|byte| *byte != 0));
    }

    fn append(&mut self, other: &Self, start: Self) {
        self.bytes += other.bytes - start.bytes;
        self.nonzero_writes += other.nonzero_writes - start.nonzero_writes;
    }

    fn replace(&mut self, _: Self, _: u8) {}

    fn truncate(&mut self, offset: Self) {
        *self = offset;
    }

    fn zeros_since(&self, start: Self) -> Option<usize> {
        (self.nonzero_writes == start.nonzero_writes).then(|| self.bytes - start.bytes)
    }
}
