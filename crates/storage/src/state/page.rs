//! What a scan reads ahead in one layer. Nobody pays for rows that a scan reads and doesn't return,
//! so a page is small in bytes, too.

use super::sorted::Write;

/// A page ends with the value that reaches this many bytes.
const PAGE_BYTES: usize = 32 << 10;

/// Consecutive writes of a layer.
pub(super) struct Page {
    pub(super) writes: Vec<Write>,
    rows_max: usize,
    bytes: usize,
}

impl Page {
    /// The first of these writes, up to `rows_max`.
    pub(super) fn of(rows_max: usize, writes: impl IntoIterator<Item = Write>) -> Self {
        let mut page = Self { writes: Vec::new(), rows_max, bytes: 0 };
        page.fill(writes);
        page
    }

    /// Takes writes until the page is full.
    pub(super) fn fill(&mut self, writes: impl IntoIterator<Item = Write>) {
        let mut writes = writes.into_iter();
        while !self.is_full()
            && let Some(write) = writes.next()
        {
            self.bytes += write.1.as_ref().map_or(0, |value| value.len());
            self.writes.push(write);
        }
    }

    /// Whether the layer may have more writes than fitted.
    pub(super) fn is_full(&self) -> bool {
        self.writes.len() >= self.rows_max || self.bytes >= PAGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_page_ends_at_its_rows_or_with_one_large_value() {
        let rows = |bytes| std::iter::repeat((Bytes::new(), Some(vec![0; bytes].into())));
        assert_eq!(Page::of(16, rows(100)).writes.len(), 16);
        assert_eq!(Page::of(16, rows(PAGE_BYTES)).writes.len(), 1);
        assert!(Page::of(16, rows(PAGE_BYTES).take(1)).is_full());
        assert!(!Page::of(16, rows(100).take(15)).is_full());
    }
}
