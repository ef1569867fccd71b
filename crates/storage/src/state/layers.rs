//! The layers that readers search: overlays, changes and base, plus the pinned rows.
//!
//! ```text
//!   key < PINNED_END ──► pinned (all of them, current)
//!   other keys ────────► active ──► frozen ──► changes ──► sealed ──► base
//!                        newest                                       oldest
//!                        the first layer with the key decides
//! ```
//!
//! Pinned rows are also written to the active overlay, because checkpoints write that overlay to
//! disk. They are never read from there. A checkpoint merges the frozen overlay into the changes. A
//! base is built from the sealed changes, while new changes collect above them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use jeton_core::tables::PINNED_END;
use parking_lot::{Mutex, RwLock};

use super::error::RowsError;
use super::frames::{Frames, Reach};
use super::gaps::Gaps;
use super::marker::Marker;
use super::packed::Row;
use super::page::Page;
use super::sorted::{Sorted, Write};
use super::touched::Touched;

/// The writes of one entry; `None` is a removal.
pub(super) type Writes = BTreeMap<Bytes, Option<Bytes>>;

/// An overlay that accepts no more writes, while a checkpoint writes it to a redo file.
pub(super) struct Frozen {
    pub(super) overlay: Sorted,
    /// The size of that file, once it was estimated.
    pub(super) file_bytes: OnceLock<u64>,
    /// Marker of the state when the overlay was frozen.
    pub(super) marker: Marker,
}

/// Changes that accept no more writes, while they are written to a base.
pub(super) struct Sealed {
    pub(super) changes: Sorted,
    /// Marker of the state when the changes were sealed.
    pub(super) marker: Marker,
}

/// All layers, under one lock.
pub(super) struct Layers {
    /// Recent writes that are in the log, but not in any redo file yet.
    active: Sorted,
    /// Number of writes to the active overlay. Repeated writes of one key all count.
    writes_since_freeze: usize,
    frozen: Option<Arc<Frozen>>,
    /// Changes of the checkpoints since the sealed ones, or since the base.
    changes: Arc<RwLock<Sorted>>,
    sealed: Option<Arc<Sealed>>,
    base: Arc<Frames>,
    pinned: BTreeMap<Bytes, Bytes>,
    pinned_bytes: usize,
    /// Marker of the last merged entry; `None` before the first.
    marker: Option<Marker>,
    gaps: Mutex<Gaps>,
    touched: Mutex<Touched>,
}

/// Whether the row with this key is pinned, that is, always in memory.
pub(super) fn is_pinned(key: &[u8]) -> bool {
    key < [PINNED_END].as_slice()
}

/// Approximate memory of a pinned row.
fn pinned_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + 200
}

impl Layers {
    pub(super) fn new(
        base: Frames,
        changes: Sorted,
        pinned: BTreeMap<Bytes, Bytes>,
        marker: Option<Marker>,
    ) -> Self {
        debug_assert!(pinned.keys().all(|key| is_pinned(key)));
        Self {
            active: Sorted::default(),
            writes_since_freeze: 0,
            frozen: None,
            changes: Arc::new(RwLock::new(changes)),
            sealed: None,
            base: Arc::new(base),
            pinned_bytes: pinned.iter().map(|(key, value)| pinned_bytes(key, value)).sum(),
            pinned,
            marker,
            gaps: Mutex::default(),
            touched: Mutex::default(),
        }
    }

    pub(super) fn touched(&self) -> &Mutex<Touched> {
        &self.touched
    }

    pub(super) fn marker(&self) -> Option<&Marker> {
        self.marker.as_ref()
    }

    pub(super) fn base(&self) -> &Arc<Frames> {
        &self.base
    }

    pub(super) fn changes(&self) -> &Arc<RwLock<Sorted>> {
        &self.changes
    }

    /// Memory of the changes, including sealed ones.
    pub(super) fn changes_bytes(&self) -> usize {
        let sealed = self.sealed.as_ref().map_or(0, |sealed| sealed.changes.bytes());
        self.changes.read().bytes() + sealed
    }

    /// Seals the changes for the next base. They end at `marker`, the last checkpoint. If an
    /// earlier attempt left sealed changes, returns those.
    pub(super) fn seal(&mut self, marker: &Marker) -> Arc<Sealed> {
        let sealed = self.sealed.get_or_insert_with(|| {
            let changes = std::mem::take(&mut *self.changes.write());
            Arc::new(Sealed { changes, marker: marker.clone() })
        });
        Arc::clone(sealed)
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.sealed.is_some()
    }

    /// Replaces the base by one that includes the sealed changes. Returns the old parts, so that
    /// the caller frees them outside the lock.
    pub(super) fn rebase(&mut self, base: Frames) -> (Option<Arc<Sealed>>, Arc<Frames>) {
        (self.sealed.take(), std::mem::replace(&mut self.base, Arc::new(base)))
    }

    /// Memory of the pinned rows.
    pub(super) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    /// Memory of both overlays.
    pub(super) fn bytes(&self) -> usize {
        self.active.bytes() + self.frozen.as_ref().map_or(0, |frozen| frozen.overlay.bytes())
    }

    pub(super) fn writes_since_freeze(&self) -> usize {
        self.writes_since_freeze
    }

    /// Merges the writes of an entry. From here on, readers see them.
    pub(super) fn merge(&mut self, writes: Writes, marker: Marker) {
        self.touched.get_mut().add(writes.keys().map(|key| &**key));
        let gaps = self.gaps.get_mut();
        for (key, value) in &writes {
            self.active.put(key, value.as_deref());
            if value.is_some() {
                gaps.filled(key);
            }
            if is_pinned(key) {
                let old = match value {
                    Some(value) => self.pinned.insert(key.clone(), value.clone()),
                    None => self.pinned.remove(key),
                };
                self.pinned_bytes += value.as_ref().map_or(0, |value| pinned_bytes(key, value));
                self.pinned_bytes -= old.map_or(0, |old| pinned_bytes(key, &old));
            }
        }
        self.writes_since_freeze += writes.len();
        self.marker = Some(marker);
    }

    /// Freezes the active overlay and starts a new one. There must be no frozen overlay yet.
    /// Returns `None` before the first entry.
    pub(super) fn freeze(&mut self) -> Option<Arc<Frozen>> {
        assert!(self.frozen.is_none(), "one overlay is frozen at a time");
        let marker = self.marker.clone()?;
        let overlay = std::mem::take(&mut self.active);
        self.writes_since_freeze = 0;
        let frozen = Arc::new(Frozen { overlay, file_bytes: OnceLock::new(), marker });
        self.frozen = Some(Arc::clone(&frozen));
        Some(frozen)
    }

    pub(super) fn frozen(&self) -> Option<&Arc<Frozen>> {
        self.frozen.as_ref()
    }

    /// Removes the frozen overlay, once the changes contain it. Returns it, so that the caller
    /// frees it outside the lock.
    pub(super) fn thaw(&mut self) -> Option<Arc<Frozen>> {
        self.frozen.take()
    }

    pub(super) fn get(&self, key: &[u8], reach: Reach) -> Result<Option<Bytes>, RowsError> {
        if is_pinned(key) {
            return Ok(self.pinned.get(key).cloned());
        }
        if let Some(write) = self.active.get(key) {
            return Ok(write.map(Bytes::copy_from_slice));
        }
        if let Some(write) = self.frozen.as_ref().and_then(|frozen| frozen.overlay.get(key)) {
            return Ok(write.map(Bytes::copy_from_slice));
        }
        if let Some(write) = self.changes.read().get(key) {
            return Ok(write.map(Bytes::copy_from_slice));
        }
        if let Some(write) = self.sealed.as_ref().and_then(|sealed| sealed.changes.get(key)) {
            return Ok(write.map(Bytes::copy_from_slice));
        }
        self.base.get(key, reach)
    }

    /// Returns up to `rows_max` rows with `from <= key < to`; the writes in `own` override all
    /// layers.
    pub(super) fn scan(
        &self,
        own: Option<&Writes>,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
        reach: Reach,
    ) -> Result<Vec<(Bytes, Bytes)>, RowsError> {
        if from >= to || rows_max == 0 {
            return Ok(Vec::new());
        }
        // Skip a range that is known to be empty.
        let start = self.gaps.lock().skip(from, to);
        let mut merged = CommittedRows::new(self, &start, to, rows_max, reach);
        let mut next = merged.next()?;
        let first_live = next.as_ref().map_or(to, |(key, _)| key);
        self.gaps.lock().found(from, first_live, merged.skipped);

        let mut own = own.map(|own| own.range::<[u8], _>(span(from, to))).into_iter().flatten();
        let mut own_next = own.next();
        let mut found = Vec::new();
        while found.len() < rows_max {
            let own_first = match (&own_next, &next) {
                (None, None) => break,
                (Some((own_key, _)), Some((key, _))) => *own_key <= key,
                (own_next, _) => own_next.is_some(),
            };
            if own_first {
                let Some((key, value)) = own_next.take() else { break };
                if next.as_ref().is_some_and(|(shadowed, _)| shadowed == key) {
                    next = merged.next()?;
                }
                if let Some(value) = value {
                    found.push((key.clone(), value.clone()));
                }
                own_next = own.next();
            } else {
                found.extend(next.take());
                if found.len() < rows_max {
                    next = merged.next()?;
                }
            }
        }
        Ok(found)
    }
}

/// The existing rows of all committed layers, in order of key.
struct CommittedRows<'a> {
    pinned: std::collections::btree_map::Range<'a, Bytes, Bytes>,
    /// Layers, newest first.
    layers: Vec<Pager<'a>>,
    /// Number of removals passed so far.
    skipped: usize,
}

impl<'a> CommittedRows<'a> {
    fn new(layers: &'a Layers, from: &[u8], to: &[u8], rows_hint: usize, reach: Reach) -> Self {
        let end = [PINNED_END];
        let unpinned = from.max(end.as_slice());
        let to_pinned = to.min(end.as_slice());
        let pager = |read: ReadPage<'a>| Pager::new(read, unpinned, to, rows_hint);
        let mut pagers =
            vec![pager(Box::new(|from, to, most| Ok(page_of(&layers.active, from, to, most))))];
        if let Some(frozen) = &layers.frozen {
            pagers.push(pager(Box::new(|from, to, most| {
                Ok(page_of(&frozen.overlay, from, to, most))
            })));
        }
        pagers.push(pager(Box::new(|from, to, most| {
            Ok(page_of(&layers.changes.read(), from, to, most))
        })));
        if let Some(sealed) = &layers.sealed {
            pagers.push(pager(Box::new(|from, to, most| {
                Ok(page_of(&sealed.changes, from, to, most))
            })));
        }
        pagers.push(pager(Box::new(move |from, to, most| layers.base.page(from, to, most, reach))));
        Self {
            pinned: layers.pinned.range::<[u8], _>(span(from.min(to_pinned), to_pinned)),
            layers: pagers,
            skipped: 0,
        }
    }

    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RowsError> {
        if let Some((key, value)) = self.pinned.next() {
            return Ok(Some((key.clone(), value.clone())));
        }
        loop {
            let mut first: Option<(usize, Bytes)> = None;
            for (nth, layer) in self.layers.iter_mut().enumerate() {
                let Some(key) = layer.peek()? else { continue };
                match &first {
                    Some((_, least)) if least < key => {}
                    // The newer layer's row hides this one.
                    Some((_, least)) if least == key => drop(layer.page.next()),
                    _ => first = Some((nth, key.clone())),
                }
            }
            let Some((nth, _)) = first else { return Ok(None) };
            match self.layers[nth].page.next() {
                Some((key, Some(value))) => return Ok(Some((key, value))),
                _ => self.skipped += 1,
            }
        }
    }
}

fn span<'k>(from: &'k [u8], to: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    // `BTreeMap::range` panics if the range is inverted.
    (Bound::Included(from), Bound::Excluded(to.max(from)))
}

fn page_of(writes: &Sorted, from: &[u8], to: &[u8], rows_max: usize) -> Page {
    let found = writes.from(from).take_while(|row| row.cmp_key(to).is_lt());
    Page::of(rows_max, found.map(Row::to_write))
}

/// Reads a page of up to this many writes with `from <= key < to`.
type ReadPage<'a> = Box<dyn Fn(&[u8], &[u8], usize) -> Result<Page, RowsError> + 'a>;

/// One layer, read a page at a time.
struct Pager<'a> {
    read: ReadPage<'a>,
    page: std::vec::IntoIter<Write>,
    from: Vec<u8>,
    to: Vec<u8>,
    page_rows: usize,
    /// Whether the layer has no rows after this page.
    done: bool,
}

impl<'a> Pager<'a> {
    fn new(read: ReadPage<'a>, from: &[u8], to: &[u8], rows_hint: usize) -> Self {
        Self {
            read,
            page: Vec::new().into_iter(),
            from: from.to_vec(),
            to: to.to_vec(),
            page_rows: rows_hint.clamp(16, 256),
            done: from >= to,
        }
    }

    fn peek(&mut self) -> Result<Option<&Bytes>, RowsError> {
        if self.page.as_slice().is_empty() && !self.done {
            let page = (self.read)(&self.from, &self.to, self.page_rows)?;
            self.done = !page.is_full();
            if let Some((last, _)) = page.writes.last() {
                self.from.clear();
                self.from.extend_from_slice(last);
                self.from.push(0);
            }
            self.page = page.writes.into_iter();
        }
        Ok(self.page.as_slice().first().map(|(key, _)| key))
    }
}
