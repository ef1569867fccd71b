//! Collects the keys of recent writes, so that a reader on another thread can track changes to the
//! state incrementally.
//!
//! The apply thread only copies the keys, and never waits for the reader. If the reader lags too
//! far behind, the buffered keys are dropped, and the reader must rescan the whole state.

/// The maximum total size of the written keys that are buffered until the reader fetches them.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// Decides from a write's key and value whether to report the write to the reader. Returns `None`
/// to skip the write, or a tag that the reader receives with the key.
pub type WriteFilter = fn(&[u8], Option<&[u8]>) -> Option<u32>;

/// The keys that were written between two calls of [`super::StateView::touched`].
#[derive(Debug, Default)]
pub struct TouchedKeys {
    /// The encoded keys, each preceded by its length and its tag.
    bytes: Vec<u8>,
    /// Whether the list has the keys of all selected writes. If false, the reader must rescan the
    /// whole state.
    pub complete: bool,
}

impl TouchedKeys {
    /// Returns the keys and their tags, in log order. A key may occur several times.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u32)> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (len, more) = rest.split_first_chunk::<2>()?;
            let (tag, more) = more.split_first_chunk()?;
            let (key, more) = more.split_at_checked(usize::from(u16::from_ne_bytes(*len)))?;
            rest = more;
            Some((key, u32::from_ne_bytes(*tag)))
        })
    }

    fn add(&mut self, key: &[u8], tag: u32) {
        let Ok(len) = u16::try_from(key.len()) else { return self.drop_all() };
        if self.bytes.len() + key.len() > BUFFER_BYTES_MAX {
            return self.drop_all();
        }

        self.bytes.extend_from_slice(&len.to_ne_bytes());
        self.bytes.extend_from_slice(&tag.to_ne_bytes());
        self.bytes.extend_from_slice(key);
    }

    /// Drops the buffered keys, and marks the list as incomplete.
    fn drop_all(&mut self) {
        *self = Self::default();
    }
}

/// Buffers the keys of the writes that a [`WriteFilter`] selects. Collection starts when a reader
/// first calls `take`.
#[derive(Debug, Default)]
pub(super) struct TouchedKeyCollector {
    filter: Option<WriteFilter>,
    keys: TouchedKeys,
}

impl TouchedKeyCollector {
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self.keys.complete
            && let Some(filter) = self.filter
            && let Some(tag) = filter(key, value)
        {
            self.keys.add(key, tag);
        }
    }

    /// Returns the collected keys, and starts a new list. The result is marked as incomplete on the
    /// first call, and after the buffer has overflowed.
    pub(super) fn take(&mut self, filter: WriteFilter) -> TouchedKeys {
        self.filter = Some(filter);
        let next = TouchedKeys { bytes: Vec::new(), complete: true };
        std::mem::replace(&mut self.keys, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(touched: &mut TouchedKeyCollector, keys: &[&[u8]]) {
        keys.iter().for_each(|key| touched.add(key, None));
    }

    #[test]
    fn collector_returns_all_matching_keys_or_reports_an_incomplete_list() {
        let mut key_collector = TouchedKeyCollector::default();
        let take = |touched: &mut TouchedKeyCollector| {
            touched.take(|key, _| (key[0] == b'a').then_some(7))
        };

        add(&mut key_collector, &[b"a0"]);
        assert!(!take(&mut key_collector).complete, "keys are not collected before the first take");

        add(&mut key_collector, &[b"a1", b"b1"]);
        add(&mut key_collector, &[b"a", b"a1"]);
        let keys = take(&mut key_collector);
        assert!(keys.complete);
        assert_eq!(keys.iter().collect::<Vec<_>>(), [(&b"a1"[..], 7), (b"a", 7), (b"a1", 7)]);
        assert!(take(&mut key_collector).iter().next().is_none(), "take must empty the buffer");

        // Overflow the buffer. All keys are dropped, and collecting resumes after the next take.
        let long_key = vec![b'a'; 60_000];
        (0..=BUFFER_BYTES_MAX / long_key.len()).for_each(|_| add(&mut key_collector, &[&long_key]));
        add(&mut key_collector, &[b"a2"]);
        let keys = take(&mut key_collector);
        assert!(!keys.complete && keys.bytes.is_empty());
        assert!(take(&mut key_collector).complete);
    }
}
