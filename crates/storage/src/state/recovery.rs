//! Opens the state from the newest intact base and the redo files that follow it. The parent module
//! lists the files that a crash can leave.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use jeton_core::tables::PINNED_END;
use jeton_core::tables::digest::row_digest;

use super::error::{RowsError, StateError};
use super::files::{self, Found, base_path, incoming_path, index_path, remove};
use super::frames::Frames;
use super::import::{self, OpenKept};
use super::marker::Marker;
use super::redo::{Redone, Unreadable};
use super::row_file::{Kind, Reader, base_rows, disk_error};
use super::{Location, base_index, redo};
use crate::disk::Disk;

/// The result of opening the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// Marker of the opened state. `None`: it is empty, and the log must start at its first entry.
    pub applied: Option<Marker>,
    /// Something was damaged, and the state was rebuilt from other files.
    pub rebuilt: bool,
    /// Number of rows. `None` if the base was opened by its index, so that they were not read.
    pub rows: Option<u64>,
    /// Unusual findings, in the order of their discovery.
    pub findings: Vec<Finding>,
}

/// An anomaly found in the files during recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// An earlier release was interrupted during a checkpoint. The checkpoint is now finished.
    CheckpointFinished {
        /// Index of the rows now.
        index: u64,
    },
    /// A redo file can't be read. The log still has its content.
    RedoDamaged {
        /// The log index of the redo file.
        index: u64,
        /// A description of the damage.
        why: String,
    },
    /// The rows in a sled database can't be used.
    RowsDamaged {
        /// A description of the damage.
        why: String,
    },
    /// The base is ahead of the rows of an earlier release. Either that release was interrupted
    /// while it installed another node's base, or the end of its rows was lost.
    BaseAhead {
        /// The base's index.
        base: u64,
        /// The rows' index.
        rows: Option<u64>,
    },
    /// A base can't be read.
    BaseDamaged {
        /// The log index of the base.
        index: u64,
        /// A description of the damage.
        why: String,
    },
}

/// A state that is ready for use.
pub(super) struct Recovered {
    pub(super) loaded: LoadedBase,
    pub(super) changes: Redone,
    /// If the base were damaged, it could not be rebuilt from other files.
    pub(super) lonely: bool,
    pub(super) report: OpenReport,
}

pub(super) fn recover(
    place: &Location,
    open_kept: OpenKept<'_>,
    uses_index: bool,
) -> Result<Recovered, StateError> {
    let disk = place.disk.as_ref();
    let dir = place.dir.as_path();
    disk.create_dir_all(dir).map_err(disk_error("create", dir))?;
    for name in files::find(disk, dir)?.unfinished {
        remove(disk, &dir.join(name))?;
    }
    // The log may be purged because of a base found here, so its name must survive a power cut.
    disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
    let mut findings = Vec::new();
    import::run(disk, dir, open_kept, &mut findings)?;
    let found = files::find(disk, dir)?;
    let report = OpenReport { findings, ..OpenReport::default() };
    let recovered = Recovery { place, uses_index, disk, dir, found, report }.run()?;
    for finding in &recovered.report.findings {
        tracing::warn!(?finding, "opening the state");
    }
    Ok(recovered)
}

struct Recovery<'p> {
    place: &'p Location,
    uses_index: bool,
    disk: &'p dyn Disk,
    dir: &'p Path,
    found: Found,
    report: OpenReport,
}

impl Recovery<'_> {
    fn run(mut self) -> Result<Recovered, StateError> {
        let mut damaged = None;
        for base in self.found.bases.clone().into_iter().rev() {
            match self.from(Some(base)) {
                Ok((loaded, changes)) => return self.done(loaded, changes),
                Err(error) => {
                    let Some(why) = damage(&error) else { return Err(error) };
                    self.report.findings.push(Finding::BaseDamaged { index: base, why });
                    damaged.get_or_insert(error);
                }
            }
        }
        // Replay from the beginning. This is possible as long as there was at most one base.
        let (loaded, changes) = self.from(None)?;
        match damaged {
            Some(base) if loaded.marker.is_none() => {
                let rows = "the changes before it are missing".to_owned();
                Err(StateError::Lost { rows, base: Box::new(base) })
            }
            _ => self.done(loaded, changes),
        }
    }

    /// Builds the state from a base and the redo files after it.
    fn from(&mut self, base: Option<u64>) -> Result<(LoadedBase, Redone), StateError> {
        let path = base.map(|base| base_path(self.dir, base));
        let (changes, last) = self.follow(base)?;
        if let Some(mut loaded) = base.and_then(|base| self.by_index(base, &changes)) {
            loaded.marker = last.or(loaded.marker);
            return Ok((loaded, changes));
        }
        let mut loaded = LoadedBase::read(self.disk, path.as_deref(), &changes)?;
        let (Some(last), Some(sums)) = (last, loaded.sums) else { return Ok((loaded, changes)) };
        match last.check(sums.digest) {
            Ok(()) => {
                loaded.marker = Some(last);
                Ok((loaded, changes))
            }
            Err(error) => {
                // The log still has the content of these redo files.
                let index = last.index;
                let why = error.to_string();
                self.report.findings.push(Finding::RedoDamaged { index, why });
                let changes = Redone::default();
                let loaded = LoadedBase::read(self.disk, path.as_deref(), &changes)?;
                Ok((loaded, changes))
            }
        }
    }

    /// Opens a base through its index file, if that is usable. Otherwise the caller reads the whole
    /// base, which reveals whether the base is damaged, too.
    fn by_index(&self, base: u64, changes: &Redone) -> Option<LoadedBase> {
        if !self.uses_index || !self.found.indexes.contains(&base) {
            return None;
        }
        let frames = base_index::read(self.place, base);
        let loaded = frames.and_then(|frames| LoadedBase::of(frames, changes, None));
        loaded.inspect_err(|error| tracing::warn!(%error, "the whole base file must be read")).ok()
    }

    /// Reads the redo files that continue from `index`, up to the first damaged one. Also returns
    /// the marker of the last one.
    fn follow(&mut self, mut index: Option<u64>) -> Result<(Redone, Option<Marker>), StateError> {
        let mut chain = Vec::new();
        let mut markers = Vec::new();
        for redo in self.found.redos.clone() {
            if Some(redo) <= index {
                continue;
            }
            match redo::head(self.disk, self.dir, redo) {
                Ok(head) if redo::leads_on(&head, index) => {
                    index = Some(head.marker.index);
                    chain.push(redo);
                    markers.push(head.marker);
                }
                // A redo file that does not continue from here is useless, and so are those after
                // it.
                Ok(_) => break,
                Err(error) => {
                    self.note_damaged_redo(redo, error)?;
                    break;
                }
            }
        }
        loop {
            match redo::read(self.disk, self.dir, &chain) {
                Ok(changes) => return Ok((changes, markers[..chain.len()].last().cloned())),
                Err(Unreadable { index: damaged, error }) => {
                    self.note_damaged_redo(damaged, error)?;
                    chain.retain(|redo| *redo < damaged);
                }
            }
        }
    }

    /// Records a finding for a damaged redo file. Returns `error` if it has another cause.
    fn note_damaged_redo(&mut self, index: u64, error: StateError) -> Result<(), StateError> {
        let finding = Finding::RedoDamaged { index, why: damage(&error).ok_or(error)? };
        if !self.report.findings.contains(&finding) {
            self.report.findings.push(finding);
        }
        Ok(())
    }

    fn done(mut self, loaded: LoadedBase, changes: Redone) -> Result<Recovered, StateError> {
        let applied = loaded.marker.as_ref().map(|marker| marker.index);
        let used = loaded.base.info().map(|info| info.marker.index);
        // Redo files beyond the opened state were damaged or don't continue it. The log has their
        // content, and the next checkpoints write it again.
        for redo in self.found.redos.iter().filter(|redo| Some(**redo) > applied) {
            remove(self.disk, &files::redo_path(self.dir, *redo))?;
        }
        for damaged in self.found.bases.iter().filter(|base| Some(**base) > used) {
            if Some(*damaged) <= applied {
                remove(self.disk, &base_path(self.dir, *damaged))?;
            }
        }
        for incoming in self.found.incoming.iter().filter(|index| Some(**index) <= applied) {
            remove(self.disk, &incoming_path(self.dir, *incoming))?;
        }
        let used_index = used.filter(|_| loaded.sums.is_none());
        for index in self.found.indexes.iter().filter(|index| Some(**index) != used_index) {
            remove(self.disk, &index_path(self.dir, *index))?;
        }
        let lonely = used.is_some_and(|used| !self.can_do_without(used));
        self.report.rebuilt = self.report.findings.iter().any(|finding| {
            matches!(finding, Finding::BaseDamaged { .. } | Finding::RowsDamaged { .. })
        });
        self.report.rows = loaded.sums.map(|sums| sums.rows);
        self.report.applied.clone_from(&loaded.marker);
        Ok(Recovered { loaded, changes, lonely, report: self.report })
    }

    /// Whether the state could be rebuilt without the base at `index`: redo files lead to it from
    /// an older base or from the beginning.
    fn can_do_without(&self, index: u64) -> bool {
        let mut at = self.found.bases.iter().copied().filter(|older| *older < index).max();
        for redo in &self.found.redos {
            if Some(*redo) <= at || at >= Some(index) {
                continue;
            }
            match redo::head(self.disk, self.dir, *redo) {
                Ok(head) if redo::leads_on(&head, at) => at = Some(head.marker.index),
                _ => return false,
            }
        }
        at >= Some(index)
    }
}

/// An open base, combined with the changes above it.
pub(super) struct LoadedBase {
    pub(super) base: Frames,
    pub(super) pinned: BTreeMap<Bytes, Bytes>,
    /// The marker of base and changes; `None` if there are neither.
    pub(super) marker: Option<Marker>,
    /// The row count and digest of base and changes combined, if all rows were read.
    sums: Option<Sums>,
}

/// The count and the summed digest of a set of rows.
#[derive(Clone, Copy, Default)]
struct Sums {
    rows: u64,
    digest: u128,
}

impl Sums {
    fn add(&mut self, digest: u128) {
        self.rows += 1;
        self.digest = self.digest.wrapping_add(digest);
    }
}

impl LoadedBase {
    /// Reads the whole base at `path`. Without a path, the base is empty.
    pub(super) fn read(
        disk: &dyn Disk,
        path: Option<&Path>,
        changes: &Redone,
    ) -> Result<Self, StateError> {
        let mut sums = Sums::default();
        let mut news = changes.table.range((&[], None)).peekable();
        let each = |key: &[u8], digest| {
            while news.next_if(|new| new.cmp_key(key).is_lt()).is_some() {}
            if news.next_if(|new| new.cmp_key(key).is_eq()).is_none() {
                sums.add(digest);
            }
        };
        let base = match path {
            Some(path) => Frames::read(Reader::open(disk, path, Kind::Base)?, each)?,
            None => Frames::default(),
        };
        let mut key = Vec::new();
        for new in changes.table.range((&[], None)) {
            if let Some(value) = new.value {
                sums.add(row_digest(new.key_in(&mut key), value));
            }
        }
        Self::of(base, changes, Some(sums))
    }

    /// Reads the pinned rows.
    fn of(base: Frames, changes: &Redone, sums: Option<Sums>) -> Result<Self, StateError> {
        let mut pinned = BTreeMap::new();
        let frames = base.frames();
        let end = [PINNED_END].as_slice();
        let copy = Bytes::copy_from_slice;
        for at in frames.from(b"").take_while(|at| frames.edge(*at) < end) {
            let payload = base.payload(at)?;
            let rows = base_rows(&payload)?.into_iter().take_while(|(key, _)| *key < end);
            pinned.extend(rows.map(|(key, value)| (copy(key), copy(value))));
        }
        for row in changes.table.range((&[], Some(end))) {
            match row.value {
                Some(value) => pinned.insert(row.key().into(), copy(value)),
                None => pinned.remove(&row.key()[..]),
            };
        }
        let marker = base.info().map(|info| info.marker.clone());
        Ok(Self { base, pinned, marker, sums })
    }
}

/// Describes the corruption that `error` reports. Returns `None` for other errors, such as I/O
/// failures.
pub(super) fn damage(error: &StateError) -> Option<String> {
    let damaged = match error {
        StateError::Rows(RowsError::Disk(_)) => false,
        StateError::Rows(_)
        | StateError::Damaged { .. }
        | StateError::Digest { .. }
        | StateError::Marker(_) => true,
        _ => false,
    };
    damaged.then(|| jeton_core::text::error_chain(error))
}
