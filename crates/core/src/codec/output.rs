//! Sinks for encoded bytes: a buffer, and a counter that only measures the size.

/// Receives the bytes of a value.
pub(super) trait Output: Default {
    /// An offset in the output. The default is the beginning.
    type Mark: Copy + Default;

    /// Creates an output with enough capacity for most values.
    fn roomy() -> Self;

    /// Returns a mark for the current end of the output.
    fn end(&self) -> Self::Mark;

    fn push(&mut self, byte: u8);

    fn extend(&mut self, bytes: &[u8]);

    /// Adds what `other` has received since a mark.
    fn append(&mut self, other: &Self, since: Self::Mark);

    /// Replaces the byte at a mark. At least one later byte must be nonzero.
    fn replace(&mut self, at: Self::Mark, byte: u8);

    /// Removes everything after a mark.
    fn truncate(&mut self, at: Self::Mark);

    /// Returns the number of bytes since a mark, if all of them are zero.
    fn zeros(&self, since: Self::Mark) -> Option<usize>;
}

impl Output for Vec<u8> {
    type Mark = usize;

    fn roomy() -> Self {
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

    fn append(&mut self, other: &Self, since: usize) {
        self.extend_from_slice(&other[since..]);
    }

    fn replace(&mut self, at: usize, byte: u8) {
        self[at] = byte;
    }

    fn truncate(&mut self, at: usize) {
        self.truncate(at);
    }

    fn zeros(&self, since: usize) -> Option<usize> {
        let bytes = &self[since..];
        bytes.iter().all(|byte| *byte == 0).then_some(bytes.len())
    }
}

/// An output that counts bytes without storing them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) bytes: usize,
    /// The number of writes that contained a nonzero byte.
    content: usize,
}

impl Output for Count {
    type Mark = Self;

    fn roomy() -> Self {
        Self::default()
    }

    fn end(&self) -> Self {
        *self
    }

    fn push(&mut self, byte: u8) {
        self.bytes += 1;
        self.content += usize::from(byte != 0);
    }

    fn extend(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        self.content += usize::from(bytes.iter().any(|byte| *byte != 0));
    }

    fn append(&mut self, other: &Self, since: Self) {
        self.bytes += other.bytes - since.bytes;
        self.content += other.content - since.content;
    }

    fn replace(&mut self, _: Self, _: u8) {}

    fn truncate(&mut self, at: Self) {
        *self = at;
    }

    fn zeros(&self, since: Self) -> Option<usize> {
        (self.content == since.content).then(|| self.bytes - since.bytes)
    }
}
